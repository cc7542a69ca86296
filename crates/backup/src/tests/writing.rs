//! Writers refuse what would make a wrong object, and uploads can be repeated.

use std::io::Read as _;
use std::sync::Arc;

use backup_target::{Fault, Operation};
use dag_types::Write;
use mailbox::keys;

use super::damage::decrypted;
use super::world::*;
use crate::archive::{self, Layout};
use crate::{Config, Error, Key, Kind, MailboxEntry, PointHeader, Repository};

fn refusal<T>(result: Result<T, Error>) -> String {
    result.err().expect("it is refused").to_string()
}

#[tokio::test]
async fn a_segment_refuses_wrong_bodies_foreign_rows_and_changes_without_an_entry() {
    let world = World::with_rounds(1).await;
    let entry = world.truth(1).mailboxes[&ANN.into()].0;
    let start = || world.repository.segment_writer(world.last).unwrap();
    assert!(
        refusal(start().add_body(ANN.into(), &hash(b"one"), b"two")).contains("not have that hash")
    );
    for key in [keys::mailbox(BEN), keys::database(), bytes::Bytes::new()] {
        assert!(
            refusal(start().add_rows(ANN.into(), [Write::Delete { key }])).contains("not belong")
        );
    }
    let mut writer = start();
    writer.add_rows(ANN.into(), [Write::Delete { key: keys::message(ANN, INBOX, 1) }]).unwrap();
    assert!(refusal(writer.finish(header(2))).contains("has changes but no entry"));
    for (entered, is_fresh) in [(0, false), (3, false), (1, true)] {
        let mut writer = start();
        writer.set_mailbox(MailboxEntry { entered, ..entry });
        is_fresh.then(|| writer.start_afresh());
        assert!(refusal(writer.finish(header(2))).contains("must enter between"));
    }
}

#[tokio::test]
async fn a_base_is_finished_only_with_all_its_rows_and_bodies() {
    let world = World::with_rounds(2).await;
    let (entry, rows) = world.truth(2).mailboxes[&ANN.into()].clone();
    let start = |skipped| {
        let mut writer = world.repository.base_writer(world.segment(2), &entry).unwrap();
        writer.add_rows(rows.clone().into_iter().skip(skipped)).map(|()| writer).unwrap()
    };
    assert!(refusal(start(1).finish()).contains("do not have the digest"));
    let mut writer = start(0);
    let missing = writer.missing_bodies();
    writer.add_body(&missing[0], &world.bodies[&missing[0]]).unwrap();
    assert_eq!(writer.missing_bodies(), missing[1..]);
    assert!(refusal(writer.finish()).contains("lacks the body"));
}

#[tokio::test]
async fn a_base_without_its_head_does_not_count() {
    let mut world = World::with_rounds(0).await;
    world.repository = world.repository.with_object_bytes(8 << 10);
    (0..6).for_each(|seed| world.append(ANN, &noise(seed, 3_000)));
    world.entering.insert(ANN, true);
    world.round().await;
    world.target.lose(&world.base(ANN).await.to_string());
    let repository = world.open().await;
    let parts = repository.objects(|name| matches!(name.kind, Kind::Base { .. }));
    assert!(parts.len() > 1 && parts.iter().all(|part| part.size < 12 << 10), "{parts:?}");
    assert_eq!(repository.bases(ANN.into()), []);
    assert_eq!(world.read(&repository, 1, ANN).await.unwrap_err().code(), "MAILBOX_UNPROTECTED");
}

#[tokio::test]
async fn a_shared_body_is_stored_once_in_a_segment_and_a_base_lists_its_messages() {
    let mut world = World::with_rounds(0).await;
    world.create_folder(ANN, 0, "Work");
    world.create_folder(ANN, 2, "Zoë \"x\"");
    world.append_to(ANN, 3, b"other");
    world.append(ANN, b"shared");
    world.append(BEN, b"shared");
    world.flag(ANN, 1, mailbox::flags::SEEN | mailbox::flags::DRAFT);
    let members = |world: &World, name: crate::ObjectName| -> Vec<(String, Vec<u8>)> {
        let plain = decrypted(&world.key, &world.target.content(&name.to_string()).unwrap());
        let read = |entry: std::io::Result<tar::Entry<'_, _>>| {
            let (mut entry, mut stored) = (entry.unwrap(), Vec::new());
            entry.read_to_end(&mut stored).unwrap();
            let content = archive::expand(&stored, archive::declared_size(&stored).unwrap());
            (entry.path().unwrap().display().to_string(), content.unwrap().into())
        };
        tar::Archive::new(&plain[..]).entries().unwrap().map(read).collect()
    };
    let file = |body: &[u8]| format!("{}.eml.zst", blake3::hash(body));
    let segment = world.round().await;
    let names: Vec<_> = members(&world, segment).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names[0], "index.json.zst");
    assert_eq!(names.iter().filter(|name| **name == file(b"shared")).count(), 1);

    let base = members(&world, world.base(ANN).await);
    let (_, list) = base.iter().find(|(name, _)| name.starts_with("messages-")).unwrap();
    let list: serde_json::Value = serde_json::from_slice(list).unwrap();
    let date = time_of(0).to_string();
    let expected = serde_json::json!([
        { "folder": "INBOX", "uid": 1, "flags": ["\\Seen", "\\Draft"], "deleted": false, "date": date, "file": file(b"shared") },
        { "folder": "Work/Zoë \"x\"", "uid": 1, "flags": [], "deleted": false, "date": date, "file": file(b"other") },
    ]);
    assert_eq!((&list["messages"], &list["addresses"][0]), (&expected, &address(ANN).into()));
}

#[tokio::test]
async fn the_time_of_a_point_is_always_after_that_of_the_previous_one() {
    let world = World::with_rounds(2).await;
    let writer = world.repository.segment_writer(world.last).unwrap();
    let objects = writer.finish(PointHeader { time: time_of(0), ..header(3) }).unwrap();
    world.repository.put_all(&objects).await.unwrap();
    let time = time_of(2) + std::time::Duration::from_millis(1);
    assert_eq!(world.repository.latest().unwrap().time, time);
    assert_eq!(world.repository.header(3).await.unwrap().time, time);
}

#[tokio::test]
async fn an_upload_whose_response_was_lost_can_be_repeated() {
    let world = World::with_rounds(1).await;
    let segment = world.repository.segment_writer(world.last).unwrap().finish(header(2)).unwrap();
    world
        .target
        .inject(|operation, _| (operation == Operation::Put).then_some(Fault::LoseResponse));
    assert_eq!(world.repository.put(&segment[0]).await.unwrap_err().code(), "TARGET_TIMED_OUT");
    world.target.heal();
    let first = world.repository.put(&segment[0]).await.unwrap();
    let puts = world.target.calls(Operation::Put);
    assert_eq!(world.open().await.put(&segment[0]).await, Ok(first));
    assert_eq!(world.target.calls(Operation::Put), puts);
    assert_eq!(world.open().await.problems(0), []);

    world.target.corrupt(&segment[0].name.to_string(), segment[0].bytes.slice(..9));
    assert_eq!(world.repository.put(&segment[0]).await.unwrap_err().code(), "OBJECT_TRUNCATED");
}

#[tokio::test]
async fn a_repository_is_created_only_once() {
    let world = World::new().await;
    let again = Repository::create(
        Arc::new(world.target.clone()),
        Key::generate(),
        Config::new(time_of(1)),
    );
    assert_eq!(again.await.unwrap_err().code(), "REPOSITORY_EXISTS");
    assert_eq!(world.open().await.config(), world.repository.config());
}

#[test]
fn every_range_near_the_border_of_a_chunk_is_decrypted_from_its_own_chunks() {
    const CHUNK: u64 = 64 << 10;
    let key = Key::generate();
    for length in [2 * CHUNK, 2 * CHUNK + 1, 3 * CHUNK - 1] {
        let mut plain = Vec::new();
        archive::append(&mut plain, "index", b"index");
        plain.extend(noise(0, length as usize - plain.len()));
        let stored = archive::encrypt(&key, [&plain, &[]]);
        let layout = Layout::read(&key, &stored, stored.len() as u64).unwrap();
        assert_eq!(layout.expected_size(length - 1024), stored.len() as u64);
        let borders = [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK - 1, 2 * CHUNK, length];
        for (start, end) in borders.iter().flat_map(|start| borders.map(|end| (*start, end))) {
            if start < end {
                let window = layout.stored_range(&(start..end)).unwrap();
                let bytes = &stored[window.start as usize..window.end as usize];
                let read = layout.decrypt(&key, start..end, window.start, bytes).unwrap();
                assert!(read == plain[start as usize..end as usize], "{start}..{end} of {length}");
            }
        }
    }
}
