//! What every target promises, the peculiarities of a directory, and the settings.

use std::fs;
use std::time::{Duration, SystemTime};

use super::*;

const DAY: Duration = Duration::from_secs(86_400);
const NONE: &VersionId = &VersionId(String::new());

async fn names(target: &dyn Target, prefix: &str, after: Option<&str>) -> Vec<String> {
    oldest(target.list(prefix, after).await.unwrap()).into_iter().map(|it| it.name).collect()
}

async fn keeps_the_contract(target: &dyn Target) {
    let all = ["config", "s/1-x/a", "s/1/a", "s/1/b", "s/2/a", "t/a"];
    for name in all {
        target.put(name, "0123456789".into()).await.unwrap();
    }
    assert_eq!(names(target, "", None).await, all);
    assert_eq!(names(target, "s/1", None).await, all[1..4]);
    assert_eq!(names(target, "s/1/", None).await, all[2..4]);
    assert!(names(target, "u/", None).await.is_empty());
    for (index, after) in all.iter().enumerate() {
        assert_eq!(names(target, "", Some(after)).await, all[index + 1..]);
    }

    target.put("t/a", "overwritten".into()).await.unwrap();
    let first = find(target, "t/a").await.unwrap().unwrap();
    assert_eq!(first.size, 10);
    assert!(first.received <= target.now().await.unwrap());
    for (range, expected) in [
        (None, "0123456789"),
        (Some(2..4), "23"),
        (Some(8..u64::MAX), "89"),
        (Some(10..12), ""),
        (Some(3..3), ""),
    ] {
        assert_eq!(target.get("t/a", &first.id, range).await.unwrap(), expected);
    }
    assert_eq!(target.retention("t/a", &first.id).await, Ok(None));
    let retained = target.retain("t/a", &first.id, Timestamp::MAX).await;
    assert_eq!(retained.unwrap_err().kind, ErrorKind::Unsupported);

    for _ in 0..2 {
        target.delete("t/a", &first.id).await.unwrap();
    }
    assert_eq!(target.get("t/a", &first.id, None).await.unwrap_err().kind, ErrorKind::NotFound);
    assert_eq!(find(target, "s/1").await, Ok(None));
    for name in ["", "../x", "/x", "s//x", "s/./x", "s/", "s/\n", ".incoming/x"] {
        let error = target.put(name, Bytes::new()).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::Invalid, "{name:?}");
    }
    assert_eq!(target.list("../", None).await.unwrap_err().kind, ErrorKind::Invalid);
}

#[tokio::test]
async fn a_directory_and_the_memory_behave_alike() {
    let root = tempfile::tempdir().unwrap();
    keeps_the_contract(&Directory::new(root.path())).await;
    keeps_the_contract(&Memory::new()).await;
    assert_eq!(fs::read_dir(root.path().join(".incoming")).unwrap().count(), 0);
}

#[tokio::test]
async fn an_unmounted_directory_is_neither_written_nor_reported_as_empty() {
    let mount_point = tempfile::tempdir().unwrap();
    for root in [mount_point.path().to_owned(), mount_point.path().join("below")] {
        let target = Directory::new(&root);
        for error in [
            target.put("segments/1", "x".into()).await.unwrap_err(),
            target.list("segments/", None).await.unwrap_err(),
            target.get("segments/1", NONE, None).await.unwrap_err(),
            target.delete("segments/1", NONE).await.unwrap_err(),
        ] {
            assert_eq!(error.kind, ErrorKind::NoRepository);
            let text = error.to_string();
            assert!(text.contains(root.to_str().unwrap()) && text.contains("mounted"), "{text}");
        }
    }
    assert_eq!(fs::read_dir(mount_point.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn a_directory_that_has_lost_its_config_stays_readable() {
    let root = tempfile::tempdir().unwrap();
    let target = Directory::new(root.path());
    for name in [CONFIG, "segments/1"] {
        target.put(name, "x".into()).await.unwrap();
    }
    target.delete(CONFIG, NONE).await.unwrap();
    assert_eq!(names(&target, "segments/", None).await, ["segments/1"]);
}

#[tokio::test]
async fn a_directory_skips_foreign_files_and_removes_what_a_crash_left() {
    let root = tempfile::tempdir().unwrap();
    let (target, path) = (Directory::new(root.path()), |name: &str| root.path().join(name));
    target.put(CONFIG, "x".into()).await.unwrap();
    for name in [".incoming/old", ".incoming/new", "read me.txt", ".nfs0001"] {
        fs::write(path(name), "x").unwrap();
    }
    let old = fs::File::open(path(".incoming/old")).unwrap();
    old.set_modified(SystemTime::now() - 2 * DAY).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, path("pipe"), rustix::fs::Mode::RWXU).unwrap();

    target.put("bases/ann/1", "x".into()).await.unwrap();
    assert_eq!(names(&target, "", None).await, ["bases/ann/1", CONFIG]);
    assert!(!path(".incoming/old").exists() && path(".incoming/new").exists());
    assert_eq!(target.get("pipe", NONE, None).await.unwrap_err().kind, ErrorKind::NotFound);
    assert!(target.put("bases/ann", "x".into()).await.is_err(), "a directory has that name");
    target.delete("bases/ann/1", NONE).await.unwrap();
    assert!(!path("bases/ann").exists());
}

#[tokio::test]
async fn one_of_several_racing_writes_wins_whole() {
    let root = tempfile::tempdir().unwrap();
    let target = Directory::new(root.path());
    let writes = (0..8).map(|byte| target.put(CONFIG, vec![byte; 100_000].into()));
    futures::future::try_join_all(writes).await.unwrap();
    let content = target.get(CONFIG, NONE, None).await.unwrap();
    assert_eq!(content, vec![content[0]; 100_000]);
}

#[test]
fn a_full_disk_is_reported_as_full() {
    let cause = error::Cause::from(fs::write("/dev/full", "x").unwrap_err());
    let text = cause.of(Operation::Put, "/mnt/backup/", "segments/1").to_string();
    let expected = "Cannot write /mnt/backup/segments/1: No space left on device (os error 28). \
                    Add space to the target or raise its quota.";
    assert_eq!(text, expected);
}

#[tokio::test]
async fn the_memory_locks_versions_and_injects_faults() {
    let target = Memory::locking(DAY);
    target.set_clock(Timestamp::UNIX_EPOCH);
    target.inject(|_, _| Some(Fault::LoseResponse));
    assert_eq!(target.put("a", "1".into()).await.unwrap_err().kind, ErrorKind::TimedOut);
    target.inject(|_, _| Some(Fault::Fail(ErrorKind::Full)));
    assert_eq!(target.put("b", "1".into()).await.unwrap_err().kind, ErrorKind::Full);
    target.heal();
    target.hide("a");
    assert_eq!(target.names(), ["a"]);

    let id = find(&target, "a").await.unwrap().unwrap().id;
    for days in [2, 1] {
        target.retain("a", &id, Timestamp::UNIX_EPOCH + days * DAY).await.unwrap();
    }
    target.advance(DAY);
    assert_eq!(target.delete("a", &id).await.unwrap_err().kind, ErrorKind::Locked);
    target.advance(DAY);
    target.delete("a", &id).await.unwrap();
    assert_eq!(find(&target, "a").await, Ok(None));
}

#[test]
fn a_location_is_a_path_or_a_bucket() {
    for (text, shown) in [
        (" s3://mail/ ", "s3://mail"),
        ("S3://mail/a/b/", "s3://mail/a/b"),
        ("file:///mnt/a b", "/mnt/a b"),
        ("./a:b", "./a:b"),
    ] {
        assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
    }
    let foreign =
        ["s3:mail", "s3:/mail", "host:/backup", "gs://mail", "https://s3.example.org/mail"];
    let invalid = ["", "s3://", "s3://mail/../x", "s3://id:hush@mail", "s3://host:9000/mail"];
    for text in foreign.into_iter().chain(invalid) {
        assert!(!text.parse::<Location>().unwrap_err().contains("hush"), "{text}");
    }
}

#[test]
fn incomplete_settings_are_rejected_with_the_missing_part() {
    let base = tempfile::tempdir().unwrap();
    fs::write(base.path().join("key"), "access_key_id=a\nsecret_access_key=hush").unwrap();
    let open = |text: &str| {
        let mut settings: Settings = toml::from_str(&text.replace(';', "\n")).unwrap();
        settings.resolve(base.path());
        settings.open()
    };
    assert_eq!(open("location='x'").unwrap().location(), base.path().join("x").to_str().unwrap());
    let s3 = "location='s3://mail';credentials='key'";
    let opened = open(&format!("{s3};endpoint='http://127.0.0.1:1'")).unwrap();
    assert_eq!(format!("{opened:?}"), "S3(\"s3://mail\")");
    for (text, expected) in [
        ("location='x';region='r'".to_owned(), "`region` applies only"),
        (s3.to_owned(), "needs an `endpoint`"),
        (format!("{s3};endpoint='127.0.0.1:1'"), "must be a URL"),
        (format!("{s3};endpoint='ftp://127.0.0.1'"), "must be a URL"),
        (format!("{s3};endpoint='https://a:hush@127.0.0.1'"), "without a user"),
        (format!("{s3};endpoint='https://127.0.0.1';ca='key'"), "holds no certificate"),
        (format!("{s3};endpoint='http://127.0.0.1';ca='key'"), "does not start with https"),
        ("location='s3://mail';endpoint='http://127.0.0.1'".to_owned(), "needs `credentials`"),
        (s3.replace("'key'", "'AKIA:hush';endpoint='http://127.0.0.1'"), "not shown"),
    ] {
        let error = open(&text).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
    }
}
