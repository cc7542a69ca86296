//! Deleted rows leave RocksDB's tables and blob files.

use storage::state::StateError;

use super::subject::{Subject, all_rows, delete, files, put};

#[test]
fn deleted_rows_of_every_family_leave_the_files_and_the_others_stay() {
    let subject = Subject::rocks();
    let state = subject.create();
    let large = |word: &str| [word.as_bytes(), &[b'.'; 4_000]].concat();
    let secrets = [
        ([0x18, 1], b"kq7Zp2wX".to_vec()),
        ([0x80, 1], large("Vb4nM9sT")),
        ([0xc0, 1], b"Jd8fR3yL".to_vec()),
    ];
    let kept = [put([0x18, 2], "a row"), put([0x80, 2], large("a body")), put([0xc0, 2], "an id")];
    state.write(secrets.iter().map(|(key, value)| put(key, value)).chain(kept).collect()).unwrap();
    state.flush().unwrap();
    state.write(secrets.iter().map(|(key, _)| delete(key)).collect()).unwrap();
    state.flush().unwrap();
    let found = || {
        let paths = ["sst", "blob"].into_iter().flat_map(|end| files(&subject.folder(), end));
        let stored: Vec<u8> = paths.flat_map(|path| std::fs::read(path).unwrap()).collect();
        secrets.iter().filter(|(_, value)| stored.windows(8).any(|it| it == &value[..8])).count()
    };
    let before = all_rows(&*state);
    assert_eq!((found(), before.len()), (3, 3));

    assert!(matches!(state.erase_rows(0), Err(StateError::Full { .. })));
    assert!(state.erase_rows(u64::MAX).unwrap());
    assert_eq!((found(), all_rows(&*state)), (0, before));
}

#[test]
fn a_deleted_key_that_was_the_last_of_its_table_leaves_the_manifest() {
    for other_family in [None, Some([0xc0, 1])] {
        let subject = Subject::rocks();
        let (state, secret) = (subject.create(), b"\x15kq7Zp2wX");
        let others = other_family.into_iter().chain([[0x10, 1]]).map(|key| put(key, "a row"));
        state.write(others.chain([put(secret, "")]).collect()).unwrap();
        state.flush().unwrap();
        state.write(vec![delete(secret)]).unwrap();
        state.flush().unwrap();
        assert!(state.erase_rows(u64::MAX).unwrap());
        for path in files(&subject.folder(), "") {
            let content = std::fs::read(&path).unwrap();
            assert!(!content.windows(secret.len()).any(|it| it == secret), "{}", path.display());
        }
    }
}
