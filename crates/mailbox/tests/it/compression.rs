//! Bodies in their compressed form. The core never runs a codec, so any shorter bytes can stand for one.

use bytes::Bytes;
use dag_types::Millis;
use mailbox::command::{Append, CompressBodies, Content, Parsed, StageChunk, bodies};
use mailbox::keys::table;
use mailbox::response::{Outcome, Reason};
use mailbox::{Command, Operation, limits, query};

use crate::world::*;

const TEXT: &str = "a message that is longer than its compressed form";
const CHUNK: usize = limits::BODY_CHUNK_BYTES.max as usize;

fn compressed(form: &'static str) -> Append {
    let content = Content { body: form.into(), compressed: true, ..content(TEXT) };
    Append { content, ..append(ANNA, INBOX, TEXT) }
}

/// The stored length of each row of a message, and whether it is compressed. Also checks the running digest.
fn forms(world: &World, uid: u32) -> Vec<(usize, bool)> {
    assert_digest(world);
    let email = world.email(ANNA, world.message(ANNA, INBOX, uid).expect("there").email_id);
    let form = |row: query::BodyRow| {
        let length = world.view.rows()[&row.key].len();
        assert_eq!(length as u64, row.compressed_bytes.unwrap_or(row.bytes));
        (length, row.compressed_bytes.is_some())
    };
    query::body_rows(&world.view, &email).expect("readable").into_iter().map(form).collect()
}

fn assert_digest(world: &World) {
    assert_eq!(query::database_digest(&world.view), query::recompute_digest(&world.view));
}

fn remove_all(world: &mut World) {
    world.run(expunge(ANNA, &[(1, u32::MAX)]));
    world.run(sweep(u64::MAX, 1_000));
    assert_eq!((world.rows(table::BODY), world.rows(table::BODY_RECORD)), (0, 0));
    assert_digest(world);
}

fn replacement(world: &World, chunk: u32, form: &'static str) -> CompressBodies {
    let body = query::list_bodies(&world.view, None, 1).expect("readable").remove(0);
    CompressBodies { rows: vec![body.chunk(chunk, form.into(), true)] }
}

#[test]
fn the_first_form_stays_and_sizes_are_those_of_the_message() {
    let mut world = anna_and_ben();
    world.append(compressed("short"));
    world.append(compressed("another form"));
    world.append(append(ANNA, INBOX, TEXT));
    assert_eq!(forms(&world, 3), [(5, true)]);
    assert_eq!(world.rows(table::BODY), 1);
    assert_eq!(world.message(ANNA, INBOX, 1).expect("there").size, TEXT.len() as u64);
    remove_all(&mut world);
}

#[test]
fn a_retry_through_a_node_that_does_not_compress_is_the_same_request() {
    let mut world = anna_and_ben();
    world.run_as("r", compressed("short"));
    assert!(world.run_as("r", append(ANNA, INBOX, TEXT)).replayed);
}

#[test]
fn a_stored_body_is_compressed_once_and_a_removed_one_does_not_come_back() {
    let mut world = anna_and_ben();
    world.append(append(ANNA, INBOX, TEXT));
    let (first, second) = (replacement(&world, 0, "short"), replacement(&world, 0, "other form"));
    for command in [first.clone(), second] {
        assert!(matches!(world.run(command), Outcome::Done(_)));
        assert_eq!((forms(&world, 1), world.rows(table::BODY)), (vec![(5, true)], 1));
    }
    remove_all(&mut world);
    world.run(first);
    assert_eq!(world.rows(table::BODY), 0);
}

#[test]
fn each_chunk_of_a_large_body_has_its_own_form() {
    let mut world = anna_and_ben();
    let mut content = Content::new(vec![7; 2 * CHUNK + 100].into(), 1, Parsed::default());
    let mut chunks = content.stage();
    chunks[1] = StageChunk { bytes: "short".into(), compressed: true, ..chunks[1].clone() };
    for chunk in chunks {
        world.run(chunk);
    }
    world.append(Append { content, ..append(ANNA, INBOX, "") });
    assert_eq!(forms(&world, 1), [(CHUNK, false), (5, true), (100, false)]);
    world.run(replacement(&world, 0, "tiny"));
    assert_eq!(forms(&world, 1), [(4, true), (5, true), (100, false)]);
    remove_all(&mut world);
}

#[test]
fn a_form_that_is_empty_no_shorter_or_of_several_chunks_is_rejected() {
    let mut world = anna_and_ben();
    assert_eq!(world.reason(compressed("")), Reason::SizeMismatch);
    assert_eq!(world.reason(compressed(TEXT)), Reason::SizeMismatch);
    let mut large = compressed("short");
    large.content.size = CHUNK as u64 + 1;
    assert_eq!(world.reason(large), Reason::LimitExceeded);

    world.append(append(ANNA, INBOX, TEXT));
    assert_eq!(world.reason(replacement(&world, 0, TEXT)), Reason::SizeMismatch);
    assert_eq!(forms(&world, 1), [(TEXT.len(), false)]);
}

#[test]
fn commands_with_compressed_bodies_need_the_version_and_name_the_rows_that_they_write() {
    let mut world = anna_and_ben();
    let mut delivery = deliver("d", &[ANNA], TEXT);
    delivery.content = compressed("short").content;
    let chunk = delivery.content.clone().stage_any_size().remove(0);
    world.run(delivery.clone());
    let rows = world.view.rows().iter().filter(|(key, _)| key[0] == table::BODY);
    let rows: Vec<(Bytes, Bytes)> = rows.map(|(key, value)| (key.clone(), value.clone())).collect();
    let operations: [Operation; 4] = [
        delivery.into(),
        compressed("short").into(),
        chunk.clone().into(),
        CompressBodies { rows: vec![chunk] }.into(),
    ];
    for operation in operations {
        let command = Command::new("r", Millis(1), operation);
        assert_eq!(bodies(&command.encode_to_bytes()), rows);
    }
}
