//! Every release reads the repositories under `tests/samples`. A sample is never changed: a new format adds another.

use std::fs;
use std::path::{Path, PathBuf};

use dag_types::DagId;
use mailbox::query::{self, MessageFilter};

use super::world::*;
use crate::{Erasure, Error, FORMAT, Hold, Mark, Repository, Restore, Scope, Settings};

const HELLO: &str = "From: ben@example.org\r\nSubject: Hello\r\n\r\nThe first message.\r\n";
const SHARED: &str = "Subject: To both\r\n\r\nStored once in its segment.\r\n";
const FILED: &str = "Subject: Filed\r\n\r\nIn a subfolder.\r\n";
const LATE: &str = "Subject: Late\r\n\r\nAfter the base.\r\n";

fn folder(format: u64) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/samples/format-{format}"))
}

fn marks() -> (Hold, Erasure, Restore) {
    let (time, dag, scope) = (time_of(6), DagId([7; 16]), Scope::Database("DB1".to_owned()));
    (
        Hold { time, mailbox: ANN, first: 1, last: 6, until: time_of(1_000), contents: None },
        Erasure { time, mailbox: CAT },
        Restore {
            time,
            point: 4,
            dag,
            jump: 1 << 21,
            scope,
            trust_until: None,
            is_finished: false,
        },
    )
}

/// Each message as its folder's name, UID, flags and text.
async fn messages(
    repository: &Repository,
    number: u64,
    address: &str,
) -> Result<Vec<(String, u32, u32, String)>, Error> {
    let point = repository.point_at(Some(time_of(number))).await?;
    let id = point.find(address).unwrap().id();
    let saved = repository.mailbox(&point, id).await?;
    mailbox::backup::check(id, saved.rows()).unwrap();
    let mut messages = Vec::new();
    for folder in query::list_folders(&saved.view, id, None, 99).unwrap().items {
        let page =
            query::list_messages(&saved.view, id, folder.id, &MessageFilter::default(), None, 99);
        for message in page.unwrap().items {
            let key = mailbox::keys::email(id, message.email_id);
            let body = mailbox::backup::body_of(&key, &saved.rows()[&key]).unwrap().unwrap();
            let text =
                String::from_utf8(repository.body(&saved.bodies, &body.digest).await?.into());
            messages.push((folder.name.clone(), message.uid, message.system_flags, text.unwrap()));
        }
    }
    Ok(messages)
}

#[tokio::test]
async fn the_sample_of_format_1_is_read() {
    let repository =
        Settings::read(&folder(1).join("backup.toml")).unwrap().open(None).await.unwrap();
    for object in repository.objects(|_| true) {
        repository.verify(object.name).await.unwrap();
    }
    let message =
        |folder: &str, uid, flags, text: &str| (folder.to_owned(), uid, flags, text.to_owned());
    let (hello, filed) = (message("INBOX", 1, 0, HELLO), message("2027", 1, 0, FILED));
    let (seen, late) = (message("INBOX", 2, 1, SHARED), message("INBOX", 3, 0, LATE));
    let ann = async |number| messages(&repository, number, "usera1@example.org").await.unwrap();
    assert_eq!(ann(1).await, std::slice::from_ref(&hello));
    assert_eq!(ann(4).await, [hello, seen.clone(), filed.clone()]);
    assert_eq!(ann(6).await, [seen, late, filed]);
    let ben = messages(&repository, 6, "userb2@example.org").await;
    assert_eq!(ben, Ok(vec![message("INBOX", 1, 0, SHARED)]));
    assert_eq!(messages(&repository, 2, "userc3@example.org").await, Err(Error::Erased(CAT)));

    let point = repository.point_at(None).await.unwrap();
    assert_eq!((&point.header, point.mailboxes.len()), (&header(6), 2));
    assert_eq!(repository.description(&point).await.unwrap().unwrap(), "at 4");
    let steps = repository.history(ANN, 0, 6).await.unwrap().steps;
    let steps = steps.iter().map(|it| (it.number, it.entry.unwrap().messages, it.removed_messages));
    assert!(steps.eq([(1, 1, 0), (2, 2, 0), (3, 3, 0), (4, 3, 0), (5, 2, 1), (6, 3, 0)]));
    assert_eq!(repository.highest_counters().await.unwrap().of(ANN).uid_next[&INBOX], 4);
    let (read, (hold, erasure, restore)) = (repository.marks().await.unwrap(), marks());
    assert_eq!(
        (read.holds, read.erasures, read.restores),
        (vec![hold], vec![erasure], vec![restore])
    );
    assert_eq!(repository.problems(1), []);
}

#[test]
fn the_current_format_has_a_sample() {
    assert!(folder(FORMAT).is_dir(), "run the ignored test `write_the_sample_of_a_new_format`");
}

#[tokio::test]
#[ignore = "tool: writes into the source tree"]
async fn write_the_sample_of_a_new_format() {
    let root = folder(FORMAT);
    if root.exists() {
        return;
    }
    let mut world = World::new().await;
    world.repository = world.repository.with_object_bytes(5 << 10);
    [ANN, BEN, CAT].into_iter().for_each(|id| world.create(id));
    world.append(ANN, HELLO.as_bytes());
    world.entering.insert(ANN, true);
    world.round().await;
    world.dag().await;
    world.base(ANN).await;
    [ANN, BEN].into_iter().for_each(|id| world.append(id, SHARED.as_bytes()));
    world.round().await;
    world.create_folder(ANN, 0, "Archive");
    world.create_folder(ANN, 2, "2027");
    world.append_to(ANN, 3, FILED.as_bytes());
    world.listed.remove(&CAT);
    world.round().await;
    world.flag(ANN, 2, mailbox::flags::SEEN);
    world.round().await;
    world.dag().await;
    world.base(ANN).await;
    world.expunge(ANN, 1);
    world.round().await;
    world.sends_ahead = true;
    world.append(ANN, LATE.as_bytes());
    world.round().await;
    world.rollups(&[3]).await;
    let (hold, erasure, restore) = marks();
    for mark in [Mark::Hold(hold), Mark::Erasure(erasure), Mark::Restore(restore)] {
        world.repository.write_mark(mark).await.unwrap();
    }
    for name in world.target.names() {
        let path = root.join("repository").join(&name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, world.target.content(&name).unwrap()).unwrap();
    }
    let key = format!("# This key protects only the sample.\n{}", world.key.file_text());
    fs::write(root.join("backup.key"), key).unwrap();
    let settings =
        Settings::new(backup_target::Settings::directory("repository"), "backup.key".into());
    fs::write(root.join("backup.toml"), settings.to_toml().unwrap()).unwrap();
}
