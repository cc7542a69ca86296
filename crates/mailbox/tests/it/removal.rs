//! Mailboxes that are deleted, come back, go for good, and change their addresses.

use mailbox::command::{
    ChangeAddresses, CloseDatabase, DeleteMailbox, PurgeMailbox, SettingsChange, Sweep,
    UndeleteMailbox,
};
use mailbox::keys::{self, table};
use mailbox::response::{DeliverCode, Outcome, Reason};
use mailbox::{Command, query};

use crate::world::*;

const DAY: u64 = 24 * 60 * 60 * 1_000;

/// Deletes by the newest rules.
fn delete(world: &mut World, name: &str) -> Outcome {
    world.fresh_id += 1;
    let request_id = format!("fresh-{}", world.fresh_id);
    let now = dag_types::Millis(world.now_ms);
    let command = Command::new(request_id, now, DeleteMailbox::new(id(name)).into());
    world.apply(&command).0.outcome.expect("an outcome")
}

fn purge_all(world: &mut World, name: &str) -> u32 {
    let mut rows = 0;
    loop {
        let Outcome::MailboxPurged(purged) = world.run(PurgeMailbox::new(id(name))) else {
            panic!("not purged")
        };
        rows += purged.rows;
        if !purged.more {
            return rows;
        }
    }
}

fn rows_of(world: &World, name: &str) -> usize {
    let of = |key: &&bytes::Bytes| {
        keys::OF_MAILBOXES.contains(&key[0]) && key.get(1..17) == Some(&id(name).0[..])
    };
    world.view.rows().keys().filter(of).count()
}

/// Anna's mailbox with messages, expunged ones, a folder with messages, and a deleted folder.
fn lived_in() -> World {
    let mut world = anna_and_ben();
    let retention_ms = Some(14 * DAY);
    world.set(SettingsChange { retention_ms, ..SettingsChange::default() });
    world.fill_inbox(5);
    world.deliver(deliver("d1", &[ANNA, BEN], "to both"));
    world.run(expunge(ANNA, &[(2, 3)]));
    let Outcome::FolderCreated(folder) = world.run(create_folder(ANNA, 0, "Old")) else { panic!() };
    world.append(append(ANNA, folder.folder, "in a folder"));
    let Outcome::FolderCreated(gone) = world.run(create_folder(ANNA, 0, "Gone")) else { panic!() };
    world.append(append(ANNA, gone.folder, "in a folder that goes"));
    let delete = mailbox::command::DeleteFolder {
        mailbox_id: id(ANNA).0.to_vec().into(),
        folder: gone.folder,
        ..Default::default()
    };
    world.run(delete);
    world
}

#[test]
fn a_deleted_mailbox_answers_nothing_and_comes_back_as_it_was() {
    let mut world = lived_in();
    let before = rows_of(&world, ANNA);
    let Outcome::MailboxDeleted(deleted) = delete(&mut world, ANNA) else { panic!() };
    assert_eq!(deleted.kept_until_ms, world.now_ms + 30 * DAY);
    assert_eq!(world.reason(append(ANNA, INBOX, "x")), Reason::MailboxDeleted);
    assert_eq!(world.deliver(deliver("d2", &[ANNA], "x"))[0].code(), DeliverCode::NoMailbox);
    world.now_ms += 30 * DAY - 1;
    for _ in 0..2 {
        assert!(matches!(world.run(UndeleteMailbox::new(id(ANNA))), Outcome::Done(_)));
    }
    assert_eq!(world.uids(ANNA, INBOX), [1, 4, 5, 6]);
    assert!(rows_of(&world, ANNA) >= before);
    assert_eq!(query::get_database(&world.view).expect("readable").mailboxes, 2);
    world.now_ms += 100 * DAY;
    world.sweep_all();
    assert_eq!(world.uids(ANNA, INBOX), [1, 4, 5, 6], "it is not due any more");
    world.check_digest();
}

#[test]
fn a_deleted_mailbox_outlasts_its_time_while_sweeps_keep_it() {
    let mut world = lived_in();
    delete(&mut world, ANNA);
    for days in [30, 100] {
        world.now_ms += days * DAY;
        world.run(Sweep { keeps_mailboxes: true, ..sweep(u64::MAX, 1_000) });
    }
    let mut restored = world.clone();
    assert!(matches!(restored.run(UndeleteMailbox::new(id(ANNA))), Outcome::Done(_)));
    assert_eq!(restored.uids(ANNA, INBOX), [1, 4, 5, 6]);
    world.now_ms += DAY;
    world.sweep_all();
    assert_eq!(rows_of(&world, ANNA), 0);
    world.check_digest();
}

#[test]
fn its_time_over_every_row_of_it_goes_and_none_of_another_mailbox() {
    let mut world = lived_in();
    delete(&mut world, ANNA);
    world.now_ms += 30 * DAY - 1;
    world.sweep_all();
    assert!(rows_of(&world, ANNA) > 0);
    world.now_ms += 1;
    // A few rows at a time, with other work in between.
    while matches!(world.run(sweep(u64::MAX, 3)), Outcome::Swept(swept) if swept.more) {}
    assert_eq!(rows_of(&world, ANNA), 0);
    assert_eq!(world.uids(BEN, INBOX), [1]);
    assert_eq!(world.reason(UndeleteMailbox::new(id(ANNA))), Reason::MailboxNotFound);
    world.check_digest();
    world.now_ms += 1_000 * DAY;
    world.sweep_all();
    assert_eq!(world.rows(table::BODY), 1, "the message that Ben has too");
    assert_eq!(world.rows(table::DUE), 0);
    world.check_digest();
}

#[test]
fn a_purge_ends_it_at_once_and_only_when_it_is_deleted() {
    let mut world = lived_in();
    assert_eq!(world.reason(PurgeMailbox::new(id(ANNA))), Reason::MailboxNotDeleted);
    delete(&mut world, ANNA);
    let rows = rows_of(&world, ANNA) as u32;
    assert_eq!(purge_all(&mut world, ANNA), rows);
    assert_eq!((rows_of(&world, ANNA), purge_all(&mut world, ANNA)), (0, 0));
    world.now_ms += 1_000 * DAY;
    world.sweep_all();
    world.check_digest();
}

#[test]
fn a_large_mailbox_is_purged_in_parts_and_cannot_come_back_half() {
    let mut world = anna_and_ben();
    for first in 0..4 {
        let bodies: Vec<String> = (0..500).map(|n| format!("{first} {n}")).collect();
        let bodies: Vec<&str> = bodies.iter().map(String::as_str).collect();
        world.run(append_many(ANNA, INBOX, &bodies));
    }
    delete(&mut world, ANNA);
    let Outcome::MailboxPurged(purged) = world.run(PurgeMailbox::new(id(ANNA))) else { panic!() };
    assert_eq!((purged.rows, purged.more), (1_000, true));
    assert_eq!(world.reason(UndeleteMailbox::new(id(ANNA))), Reason::MailboxNotFound);
    purge_all(&mut world, ANNA);
    assert_eq!(rows_of(&world, ANNA), 0);
    world.check_digest();
}

#[test]
fn on_hold_a_mailbox_is_not_deleted() {
    let mut world = lived_in();
    world.set(SettingsChange { litigation_hold: Some(true), ..SettingsChange::default() });
    let Outcome::Rejected(refused) = delete(&mut world, ANNA) else { panic!() };
    assert_eq!(refused.reason(), Reason::HoldActive);
    assert_eq!(world.uids(ANNA, INBOX), [1, 4, 5, 6]);
}

#[test]
fn where_expunged_mail_is_kept_longer_a_deleted_mailbox_is_too() {
    let mut world = anna_and_ben();
    world.set(SettingsChange { retention_ms: Some(90 * DAY), ..SettingsChange::default() });
    let Outcome::MailboxDeleted(deleted) = delete(&mut world, ANNA) else { panic!() };
    assert_eq!(deleted.kept_until_ms, world.now_ms + 90 * DAY);
}

#[test]
fn a_mailbox_receives_for_the_addresses_that_it_has_now() {
    let mut world = anna_and_ben();
    let change = |add: &[&str], remove: &[&str]| {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        ChangeAddresses::new(id(ANNA), texts(add), texts(remove))
    };
    for _ in 0..2 {
        let changed = world.run(change(&["Sales@Example.org"], &[]));
        let Outcome::AddressesChanged(changed) = changed else { panic!("{changed:?}") };
        assert_eq!(changed.addresses, ["anna@example.org", "sales@example.org"]);
    }
    let mut to_sales = deliver("d1", &[ANNA], "x");
    to_sales.recipients[0].address = "SALES@example.org".into();
    assert_eq!(world.deliver(to_sales)[0].code(), DeliverCode::Stored);
    world.run(change(&[], &["anna@example.org"]));
    assert_eq!(world.deliver(deliver("d2", &[ANNA], "x"))[0].code(), DeliverCode::NoMailbox);
    assert_eq!(world.reason(change(&[], &["sales@example.org"])), Reason::LastAddress);
    assert_eq!(world.mailbox(ANNA).addresses, ["sales@example.org"]);
}

/// What a first release wrote is carried out as it was then.
#[test]
fn an_old_deletion_has_no_end() {
    let mut world = anna_and_ben();
    let delete =
        mailbox::Command::new("old", dag_types::Millis(world.now_ms), delete_mailbox(ANNA).into());
    let (response, _) = world.apply(&delete.by_rules_of(0));
    let Some(Outcome::MailboxDeleted(deleted)) = response.outcome else { panic!() };
    assert_eq!(deleted.kept_until_ms, 0);
    world.now_ms += 1_000 * DAY;
    world.sweep_all();
    assert!(rows_of(&world, ANNA) > 0);
    assert!(matches!(world.run(UndeleteMailbox::new(id(ANNA))), Outcome::Done(_)));
}

#[test]
fn only_an_empty_database_is_closed_and_then_it_stays_empty() {
    let mut world = anna_and_ben();
    let refused = world.refused(CloseDatabase {});
    assert_eq!((refused.reason(), refused.value), (Reason::DatabaseInUse, 2));
    for name in [ANNA, BEN] {
        delete(&mut world, name);
    }
    let refused = world.refused(CloseDatabase {});
    assert_eq!((refused.reason(), refused.value), (Reason::DatabaseInUse, 0));
    for name in [ANNA, BEN] {
        purge_all(&mut world, name);
    }
    for _ in 0..2 {
        assert!(matches!(world.run(CloseDatabase {}), Outcome::Done(_)));
    }
    let create = mailbox::command::CreateMailbox::new(id("carl"), vec!["carl@example.org".into()]);
    assert_eq!(world.reason(create), Reason::DatabaseClosed);
    world.check_digest();
}
