//! A new state is made from damaged tables.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dag_types::Write;
use storage::state::rocks::{SharedResources, StateBudget};
use storage::state::salvage::END_KEY;
use storage::state::{Row, StateEngine};

/// Writes two generations of tables of every family, with overwritten, deleted and large rows. Returns the rows.
fn fill(engine: &dyn StateEngine, folder: &Path) -> Vec<Row> {
    let state = engine.create(folder).unwrap();
    let key = |n: u32| {
        Bytes::from([&[[0x17, 0x80, 0xc0][n as usize % 3]][..], &n.to_be_bytes()].concat())
    };
    let put = |n: u32, text: &str| {
        let times = if n % 100 == 1 { 400 } else { 3 };
        Write::Put { key: key(n), value: format!("{text} {n}").repeat(times).into() }
    };
    state.write((0..3_000).map(|n| put(n, "first")).collect()).unwrap();
    state.flush().unwrap();
    state.write((0..3_000).step_by(7).map(|n| put(n, "second")).collect()).unwrap();
    state.write((0..3_000).step_by(11).map(|n| Write::Delete { key: key(n) }).collect()).unwrap();
    state.flush().unwrap();
    state.scan(&[0], END_KEY, usize::MAX).unwrap()
}

fn files(folder: &Path, part: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.file_name().unwrap().to_string_lossy().contains(part)).collect()
}

/// Damages every file with `part` in its name. Returns the rows before and after, and whether all was readable.
fn salvage(part: &str, damage: impl Fn(&mut [u8])) -> (Vec<Row>, Vec<Row>, bool) {
    let (place, engine) =
        (tempfile::tempdir().unwrap(), SharedResources::new(StateBudget::default()).unwrap());
    let (from, to) = (place.path().join("from"), place.path().join("to"));
    let before = fill(&engine, &from);
    for file in files(&from, part) {
        let mut bytes = fs::read(&file).unwrap();
        damage(&mut bytes);
        fs::write(file, bytes).unwrap();
    }
    let contents =
        || files(&from, "").into_iter().map(|it| fs::read(it).unwrap()).collect::<Vec<_>>();
    let damaged = contents();
    // The first engine still has the blocks in its cache.
    let engine = SharedResources::new(StateBudget::default()).unwrap();
    let is_whole = engine.salvage(&from, &to, &|_| true).unwrap();
    assert!(contents() == damaged, "the damaged files were changed");
    (before, engine.open(&to).unwrap().scan(&[0], END_KEY, usize::MAX).unwrap(), is_whole)
}

#[test]
fn a_flipped_bit_in_every_table_or_in_the_manifest_costs_no_row() {
    for part in [".sst", "MANIFEST"] {
        let (before, after, is_whole) = salvage(part, |bytes| bytes[20] ^= 0x10);
        assert!(before == after && is_whole, "{part}: {} of {} rows", after.len(), before.len());
    }
}

#[test]
fn a_zeroed_part_of_a_table_costs_at_most_its_block() {
    let (before, after, is_whole) = salvage(".sst", |bytes| bytes[100..140].fill(0));
    let kept = after.iter().filter(|row| before.binary_search(row).is_ok()).count();
    assert!(!is_whole && (before.len() / 3..before.len()).contains(&kept), "{kept} rows");
}
