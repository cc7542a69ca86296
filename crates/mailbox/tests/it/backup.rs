//! A mailbox is saved, checked and restored into another database.

use std::collections::BTreeSet;

use bytes::Bytes;
use mailbox::backup::{self, Counters, Damage, Preparation, Prepared, RowSum, State};
use mailbox::command::{
    AdoptMailbox, AdoptRows, AdoptedRow, Append, CreateFolder, DeleteFolder, FlagAction,
    LeaveMailbox, PurgeMailbox, SealMailbox, SettingsChange, StoreFlags, id_bytes,
};
use mailbox::flags::SEEN;
use mailbox::keys::{self, table};
use mailbox::query::{self, ChangesSince, FeedPosition, Shipment};
use mailbox::records::{FolderProfile, MailboxRecord};
use mailbox::response::{DeliverCode, Merged, Outcome};
use mailbox::view::Row;
use prost::Message as _;

use crate::world::*;

const DAY_MS: u64 = 86_400_000;
/// Folders of [`used`].
const ARCHIVE: u32 = 2;
const OLD: u32 = 3;

/// Anna has a row in most tables.
fn used() -> World {
    let mut world = anna_and_ben();
    world.set(SettingsChange { retention_ms: Some(30 * DAY_MS), ..Default::default() });
    world.fill_inbox(5);
    world.append(append(ANNA, INBOX, ""));
    world.deliver(deliver("d1", &[ANNA, BEN], "to both"));
    let keywords = vec!["work".into()];
    world.run(StoreFlags { keywords, ..store(ANNA, &[(1, 2)], FlagAction::Add, SEEN) });
    world.run(expunge(ANNA, &[(3, 3)]));
    world.run(CreateFolder { special_use: 3, ..create_folder(ANNA, 0, "Archive") });
    for body in ["question", "answer"] {
        let mut content = content(body);
        content.parsed.thread_keys = vec![7; 16].into();
        world.append(Append { content, ..append(ANNA, ARCHIVE, "") });
    }
    world.run(create_folder(ANNA, ARCHIVE, "Old"));
    world.append(append(ANNA, OLD, "in a deleted folder"));
    world
}

/// The same with a folder that is deleted, but not swept yet.
fn with_dead_folder() -> World {
    let mut world = used();
    let delete = DeleteFolder { mailbox_id: id_bytes(id(ANNA)), folder: OLD, ..Default::default() };
    assert!(matches!(world.run(delete), Outcome::FolderDeleted(_)));
    world
}

fn rows(world: &World) -> Vec<Row> {
    backup::page(&world.view, id(ANNA), &[], usize::MAX).unwrap()
}

fn record(world: &World) -> MailboxRecord {
    MailboxRecord::decode(world.view.rows()[&keys::mailbox(id(ANNA))].clone()).unwrap()
}

fn highest(world: &World) -> Counters {
    backup::check(id(ANNA), rows(world)).unwrap().counters
}

fn how(highest: Counters) -> Preparation {
    Preparation { highest, distance: backup::jump_distance(0, 5), ..Preparation::default() }
}

fn prepared(world: &World, how: &Preparation) -> Prepared {
    backup::prepare(id(ANNA), rows(world), how).unwrap()
}

fn empty_database() -> World {
    World { now_ms: 5_000, fresh_id: 1_000_000, ..World::default() }
}

/// Sends a prepared mailbox as the restore service does, with the bodies of `source`.
fn adopt(prepared: &Prepared, source: &World, to: &mut World) {
    let (mailbox_id, move_id) = (id_bytes(id(ANNA)), to.index + 1);
    let row = |(key, value): &Row| AdoptedRow { key: key.clone(), value: Some(value.clone()) };
    let mut shipment = Shipment::of(prepared.rows.iter().map(row).collect());
    while let Some(rows) = shipment.next(&source.view).unwrap() {
        let adopted = to.run(AdoptRows { mailbox_id: mailbox_id.clone(), move_id, ..rows });
        assert!(matches!(adopted, Outcome::Done(_)), "{adopted:?}");
    }
    let (record, last_uid_validity) = (prepared.record.clone(), prepared.last_uid_validity);
    let adopted = to.run(AdoptMailbox { mailbox_id, record, last_uid_validity, move_id, jump: 0 });
    assert!(matches!(adopted, Outcome::Done(_)), "{adopted:?}");
}

fn restored(saved: &World, how: &Preparation) -> World {
    let mut world = empty_database();
    adopt(&prepared(saved, how), saved, &mut world);
    world
}

fn assert_sound(world: &World) {
    backup::check(id(ANNA), rows(world)).unwrap();
    assert_eq!(query::recompute_digest(&world.view), query::database_digest(&world.view));
}

#[test]
fn the_digest_of_known_rows_never_changes() {
    let sum = RowSum::of([(b"\x11key", b"value"), (b"\x23key", b"other")]);
    assert_eq!(u128::from_be_bytes(sum.digest()), 0x242eb44da475f03539ce351a8e0a6dca);
}

#[test]
fn a_sum_that_follows_the_writes_equals_one_of_all_rows() {
    let (before, after) = (used(), restored(&with_dead_folder(), &how(Counters::default())));
    let mut sum = backup::sum(&before.view, id(ANNA)).unwrap().0;
    rows(&before).iter().for_each(|(key, value)| sum.subtract(key, value));
    assert_eq!(sum.digest(), [0; 16]);
    rows(&after).iter().for_each(|(key, value)| sum.add(key, value));
    assert_eq!(after.rows(table::LOST_NUMBERS), 1);
    assert_eq!(backup::sum(&after.view, id(ANNA)), Ok((sum, rows(&after).len() as u64)));
    assert_eq!(RowSum::from_digest(sum.digest()), sum);
}

#[test]
fn pages_of_any_size_hold_exactly_the_rows_of_the_mailbox() {
    let world = with_dead_folder();
    let own = |(key, _): &Row| backup::mailbox_of(key) == Some(id(ANNA));
    let expected: Vec<Row> = world.view.rows().clone().into_iter().filter(own).collect();
    for limit in [1, 2, 7] {
        let mut read: Vec<Row> = Vec::new();
        loop {
            let after = read.last().map(|(key, _)| key.clone()).unwrap_or_default();
            let page = backup::page(&world.view, id(ANNA), &after, limit).unwrap();
            read.extend_from_slice(&page);
            if page.len() < limit {
                break;
            }
        }
        assert_eq!(read, expected);
    }
    let next = |after| backup::next_mailbox(&world.view, after).unwrap();
    assert_eq!(
        [None, Some(id(ANNA)), Some(id(BEN))].map(next),
        [Some(id(ANNA)), Some(id(BEN)), None]
    );
}

#[test]
fn each_email_references_its_body() {
    let world = used();
    let body = |(key, value): Row| backup::body_of(&key, &value).unwrap();
    let bodies: Vec<_> = rows(&world).into_iter().filter_map(body).collect();
    assert_eq!(bodies.len(), 10);
    let both = content("to both");
    let is_both = |it: &&backup::BodyReference| both.blake3 == it.digest[..];
    let found = bodies.iter().find(is_both).unwrap();
    assert_eq!((found.size, found.crc32), (both.size, both.crc32));
}

#[test]
fn a_mailbox_is_complete_only_while_it_is_live_or_deleted() {
    let mut world = used();
    let state = |world: &World| backup::state_of(&record(world));
    world.run(SealMailbox::new(id(ANNA), 17));
    assert_eq!(state(&world), State::Live);
    world.run(LeaveMailbox::new(id(ANNA)));
    assert_eq!(state(&world), State::MovedAway);
    assert!(matches!(backup::check(id(ANNA), rows(&world)), Err(Damage::Structure(_))));
    let mut world = empty_database();
    world.run(AdoptRows { mailbox_id: id_bytes(id(ANNA)), move_id: 1, ..AdoptRows::default() });
    assert_eq!(state(&world), State::Arriving);
}

#[test]
fn a_missing_row_is_found_unless_nothing_depends_on_it() {
    let all = rows(&with_dead_folder());
    let (mut found, mut unnoticed) = (BTreeSet::new(), BTreeSet::new());
    for missing in 0..all.len() {
        let mut rows = all.clone();
        let (key, _) = rows.remove(missing);
        let set = if backup::check(id(ANNA), rows).is_err() { &mut found } else { &mut unnoticed };
        set.insert(key[0]);
    }
    use table::*;
    let needed = [MAILBOX, FOLDER, FOLDER_PROFILE, FOLDER_NAME, KEYWORDS, MESSAGE, EMAIL, CHANGE];
    let needed = needed.into_iter().chain([ITEM, DEAD_FOLDER, SPECIAL_USE, THREAD_KEY, THREAD]);
    assert_eq!(found, needed.collect());
    // Of the change feed these are the rows of vanished messages, and of the threads those of first emails.
    let optional =
        BTreeSet::from([ADDRESS, CHANGE, GONE_FOLDER, THREAD, PROPERTY, REQUEST, DELIVERY]);
    assert!(unnoticed.is_subset(&optional), "{unnoticed:x?}");
}

#[test]
fn rows_that_are_foreign_repeated_or_malformed_are_refused() {
    let all = rows(&used());
    for (key, value) in &all {
        assert_eq!(backup::check_row(id(ANNA), key, value), Ok(()));
        assert!(backup::check_row(id(BEN), key, value).is_err());
        assert!(backup::check_row(id(ANNA), key, b"\xff").is_err());
        assert!(backup::check_row(id(ANNA), &key[..16], value).is_err());
        assert!(backup::check_row(id(ANNA), &[key, &b"\xff"[..]].concat(), value).is_err());
    }
    assert!(backup::check_row(id(ANNA), &keys::body_record(&[0; 32]), &[]).is_err());
    assert!(backup::check(id(ANNA), all.iter().chain(all.last()).cloned()).is_err());
}

#[test]
fn folders_that_are_each_others_parent_are_refused() {
    let mut rows = used().view.rows().clone();
    let key = keys::folder_profile(id(ANNA), ARCHIVE);
    let profile = FolderProfile::decode(rows[&key].clone()).unwrap();
    rows.insert(key, FolderProfile { parent: OLD, ..profile }.encode_to_vec().into());
    let name = rows.remove(&keys::folder_name(id(ANNA), 0, "Archive")).unwrap();
    rows.insert(keys::folder_name(id(ANNA), OLD, "Archive"), name);
    rows.retain(|key, _| backup::mailbox_of(key) == Some(id(ANNA)));
    let expected = Damage::Structure("the name or the parent of a folder is missing");
    assert_eq!(backup::check(id(ANNA), rows), Err(expected));
}

/// Whatever passes the check must be safe to use and to remove.
#[test]
fn a_changed_byte_is_refused_or_stops_no_copy() {
    let saved = with_dead_folder();
    let all = rows(&saved);
    let mut accepted = 0;
    for (at, (key, value)) in all.iter().enumerate().filter(|(_, (key, _))| key[0] < table::REQUEST)
    {
        for byte in 0..value.len() {
            let (mut rows, mut value) = (all.clone(), value.to_vec());
            value[byte] ^= 1;
            // The service compares each email with its body.
            if backup::body_of(key, &value) != backup::body_of(key, &all[at].1) {
                continue;
            }
            rows[at].1 = value.into();
            let Ok(prepared) = backup::prepare(id(ANNA), rows, &Preparation::default()) else {
                continue;
            };
            accepted += 1;
            let mut world = empty_database();
            adopt(&prepared, &saved, &mut world);
            world.deliver(deliver("new", &[ANNA], "new"));
            world.run(expunge(ANNA, &[(1, u32::MAX)]));
            let mailbox_id = id_bytes(id(ANNA));
            world.run(DeleteFolder { mailbox_id, folder: ARCHIVE, ..Default::default() });
            for _ in 0..2 {
                world.now_ms += 100 * DAY_MS;
                world.run(sweep(u64::MAX, 1_000));
            }
            assert_sound(&world);
        }
    }
    assert!(accepted > 20, "{accepted}");
}

#[test]
fn a_restored_mailbox_keeps_its_numbers_and_assigns_none_that_a_later_state_had() {
    let saved = used();
    // Further than any jump that started at the saved state would reach.
    let far = Preparation { distance: u32::MAX / 8, ..Preparation::default() };
    let mut later = restored(&saved, &far);
    let lost = later.append(append(ANNA, INBOX, "lost"));
    let Outcome::FolderCreated(lost_folder) = later.run(create_folder(ANNA, 0, "New")) else {
        panic!()
    };
    let mut world = restored(&saved, &how(highest(&later)));
    assert_eq!(world.uids(ANNA, INBOX), saved.uids(ANNA, INBOX));
    assert_eq!(world.folder(ANNA, INBOX).uid_validity, saved.folder(ANNA, INBOX).uid_validity);
    assert_eq!(world.message(ANNA, INBOX, 1).unwrap().keywords, ["work"]);
    let new = world.append(append(ANNA, INBOX, "new"));
    assert!(new.uid > lost.uid && new.modseq > lost.modseq && new.email_id > lost.email_id);
    let Outcome::FolderCreated(folder) = world.run(create_folder(ANNA, 0, "New")) else { panic!() };
    assert!(folder.folder > lost_folder.folder && folder.uid_validity > lost_folder.uid_validity);
    assert_eq!(world.deliver(deliver("d1", &[ANNA], "to both"))[0].code(), DeliverCode::Duplicate);
    for known in [saved.mailbox(ANNA).highest_modseq + 1, lost.modseq] {
        let changes = query::changes_since(&world.view, id(ANNA), None, FeedPosition::at(known), 9);
        assert!(matches!(changes, Ok(ChangesSince::TooOld { .. })), "{changes:?}");
    }
    assert_sound(&world);
}

/// Schedule 14: the results of the first restore never reached the repository.
#[test]
fn a_restored_folder_without_room_for_the_jump_gets_a_new_uid_validity() {
    use crate::lost_numbers::{nearly_exhausted, validities};
    let (saved, how) = (nearly_exhausted(), how(Counters::default()));
    let world = restored(&saved, &how);
    let ([inbox, imported], was) = (validities(&world), validities(&saved));
    assert!(inbox == was[0] && imported > was[1]);
    assert!(query::get_database(&world.view).unwrap().last_uid_validity >= imported);
    let rerun = prepared(&saved, &Preparation { now_ms: 9 * DAY_MS, ..how.clone() });
    assert_eq!(rerun.digest, prepared(&saved, &how).digest);
}

#[test]
fn a_second_restore_jumps_beyond_the_first() {
    let saved = used();
    let first = backup::jump_distance(0, u32::MAX);
    let uid_after = |distance| {
        let mut world = restored(&saved, &Preparation { distance, ..Preparation::default() });
        world.append(append(ANNA, INBOX, "new")).uid
    };
    assert!(uid_after(backup::jump_distance(first, 0)) > uid_after(first) + 1_000_000);
}

#[test]
fn a_seal_is_lifted_and_a_later_hold_is_kept() {
    let mut saved = used();
    saved.run(SealMailbox { attempt: 99, ..SealMailbox::new(id(ANNA), 17) });
    let mut world = restored(&saved, &Preparation { is_held: true, ..how(Counters::default()) });
    let moved = world.run(SealMailbox { attempt: 1, ..SealMailbox::new(id(ANNA), 0) });
    assert!(matches!(moved, Outcome::Done(_)), "{moved:?}");
    world.now_ms += 100 * DAY_MS;
    world.run(sweep(u64::MAX, 1_000));
    let mailbox = world.mailbox(ANNA);
    assert_eq!((mailbox.settings.litigation_hold, mailbox.items), (true, 1));
    let unheld = restored(&world, &how(Counters::default()));
    assert!(unheld.mailbox(ANNA).settings.litigation_hold, "a saved hold stays too");
}

#[test]
fn a_deleted_mailbox_is_deleted_again_unless_it_is_on_hold() {
    let mut saved = used();
    saved.run(delete_mailbox(ANNA));
    for is_held in [false, true] {
        let prepared = prepared(&saved, &Preparation { is_held, ..Preparation::default() });
        assert_eq!((prepared.saved.state, prepared.is_deleted), (State::Deleted, !is_held));
        let record = (keys::mailbox(id(ANNA)), prepared.record);
        let summary = backup::check(id(ANNA), [record].into_iter().chain(prepared.rows)).unwrap();
        assert_eq!((summary.state, summary.digest), (State::Live, prepared.digest));
    }
}

#[test]
fn a_folder_that_an_earlier_restore_had_as_deleted_keeps_its_messages() {
    let mut world = restored(&with_dead_folder(), &Preparation::default());
    world.run(delete_mailbox(ANNA));
    world.run(PurgeMailbox::new(id(ANNA)));
    let saved = used();
    adopt(&prepared(&saved, &Preparation::default()), &saved, &mut world);
    world.now_ms += 2 * DAY_MS;
    world.run(sweep(u64::MAX, 1_000));
    assert_eq!(world.uids(ANNA, OLD), [1]);
    assert_sound(&world);
}

#[test]
fn a_folder_that_was_deleted_after_a_snapshot_keeps_its_messages() {
    let mut world = restored(&with_dead_folder(), &Preparation::default());
    world.run(delete_mailbox(ANNA));
    world.run(PurgeMailbox::new(id(ANNA)));
    let snapshot = used();
    let record = backup::guarded(id(ANNA), &record(&snapshot).encode_to_vec()).unwrap();
    adopt(
        &Prepared {
            record,
            rows: rows(&snapshot).split_off(1),
            ..prepared(&snapshot, &Preparation::default())
        },
        &snapshot,
        &mut world,
    );
    world.now_ms += 2 * DAY_MS;
    world.run(sweep(u64::MAX, 1_000));
    assert_eq!(world.uids(ANNA, OLD), [1]);
}

#[test]
fn a_mailbox_without_saved_rows_gets_a_new_uid_validity() {
    let highest = Counters { uid_validity: 2_000_000_000, ..Counters::default() };
    let (addresses, how) = (vec!["Anna@example.org".into()], how(highest));
    let empty = backup::empty(id(ANNA), addresses, None, &how).unwrap();
    let mut world = empty_database();
    adopt(&empty, &empty_database(), &mut world);
    let inbox = world.folder(ANNA, INBOX).uid_validity;
    assert!(inbox > 2_000_000_000 && inbox <= empty.last_uid_validity);
    assert_eq!(world.deliver(deliver("d", &[ANNA], "new"))[0].code(), DeliverCode::Stored);
    assert!(backup::empty(id(ANNA), vec![String::new()], None, &how).is_err());
}

/// Transfers all messages of a holding mailbox, whose bodies are all the same.
fn transfer_held(holding: &World, to: &mut World, body: &'static str) -> Vec<Merged> {
    let created_ms = record(holding).created_ms;
    let held = backup::held_messages(&holding.view, id(ANNA), 0, 100).unwrap();
    let merge = |message: &backup::HeldMessage| match to.run(message.merge(
        id(ANNA),
        created_ms,
        message.content(Bytes::from(body)),
    )) {
        Outcome::EmailMerged(email) => email.merged(),
        other => panic!("{other:?}"),
    };
    held.iter().map(merge).collect()
}

#[test]
fn held_messages_arrive_once_whatever_the_quota() {
    let mut saved = used();
    saved.set(SettingsChange { quota_messages: Some(1), ..Default::default() });
    let mut world = restored(&saved, &how(Counters::default()));
    let mut holding = anna_and_ben();
    holding.deliver(deliver("d1", &[ANNA], "to both"));
    let seen =
        mailbox::command::Deliver { system_flags: SEEN, ..deliver("d2", &[ANNA], "to both") };
    holding.deliver(seen);
    assert_eq!(transfer_held(&holding, &mut world, "to both"), [Merged::Known, Merged::Stored]);
    let uid = *world.uids(ANNA, INBOX).last().unwrap();
    assert_eq!(world.message(ANNA, INBOX, uid).unwrap().system_flags, SEEN);
    world.run(expunge(ANNA, &[(uid, uid)]));
    assert_eq!(transfer_held(&holding, &mut world, "to both"), [Merged::Known, Merged::Known]);
    assert_eq!(world.deliver(deliver("d2", &[ANNA], "to both"))[0].code(), DeliverCode::Duplicate);

    // The holding mailbox of another restore has the same email ids.
    let mut second = World { now_ms: 9_000, ..World::default() };
    second.run(mailbox::command::CreateMailbox::new(id(ANNA), vec!["anna@example.org".into()]));
    second.deliver(deliver("d3", &[ANNA], "to both"));
    assert_eq!(transfer_held(&second, &mut world, "to both"), [Merged::Stored]);
    assert_sound(&world);
}
