//! The probe mailbox: bounded, unlisted, untraced, and absent before its version.

use dag_types::{DatabaseId, MailboxId, Millis, probe};
use mailbox::command::FlagAction::Add;
use mailbox::command::{
    Append, ChangeAddresses, CloseDatabase, CopyMessages, CreateFolder, CreateMailbox,
    DeleteMailbox, Deliver, Expunge, Operation, PROBES, Recipient, SettingsChange, StoreFlags,
    Transfer, UpdateMailbox, id_bytes,
};
use mailbox::keys::table;
use mailbox::query::{self, MessageFilter, TraceFilter};
use mailbox::response::{DeliverCode, Outcome, Reason};
use mailbox::{Command, flags};

use crate::invariants::invariant_digest_equals_recomputation;
use crate::world::*;

const DATABASE: DatabaseId = DatabaseId(16);

fn mailbox() -> MailboxId {
    probe::mailbox(DATABASE)
}

/// Applies an operation as a node proposes it, in a DAG whose commands have this version.
fn propose(world: &mut World, version: u32, operation: impl Into<Operation>) -> Outcome {
    world.fresh_id += 1;
    let id = format!("probe-{}", world.fresh_id);
    let command = Command::new(id, Millis(world.now_ms), operation.into());
    let command = command.by_rules_of(version).traced();
    let outcome = world.apply(&command).0.outcome.expect("an outcome");
    invariant_digest_equals_recomputation(world);
    outcome
}

fn delivery(id: &str, users: &[&str], body: &str) -> Deliver {
    let mut delivery = deliver(id, users, body);
    delivery.content.parsed.thread_keys = vec![7; 16].into();
    delivery.recipients.push(Recipient::new(probe::address(DATABASE), mailbox()));
    delivery
}

/// Returns what became of the probe's copy.
fn send(world: &mut World, version: u32, delivery: Deliver) -> DeliverCode {
    let Outcome::Delivered(done) = propose(world, version, delivery) else { panic!("rejected") };
    done.results.last().expect("a result").code()
}

fn remove(world: &mut World, uid: u32) {
    let mailbox_id = id_bytes(mailbox());
    let uids = [(uid, uid)];
    let store = store(ANNA, &uids, Add, flags::DELETED);
    propose(world, PROBES, StoreFlags { mailbox_id: mailbox_id.clone(), ..store });
    propose(world, PROBES, Expunge { mailbox_id, only_deleted: true, ..expunge(ANNA, &uids) });
}

fn uids(world: &World) -> Vec<u32> {
    let all = MessageFilter::default();
    let page = query::list_messages(&world.view, mailbox(), INBOX, &all, None, 1_000);
    page.expect("readable").items.iter().map(|message| message.uid).collect()
}

#[test]
fn finished_probes_leave_nothing_to_sweep_and_do_not_accumulate() {
    let mut world = World::default();
    let mut sizes = Vec::new();
    for uid in 1..=100 {
        let probe = delivery(&format!("d{uid}"), &[], &format!("probe {uid}"));
        assert_eq!(send(&mut world, PROBES, probe.clone()), DeliverCode::Stored);
        assert_eq!(send(&mut world, PROBES, probe), DeliverCode::Duplicate);
        assert_eq!(uids(&world), [uid]);
        remove(&mut world, uid);
        sizes.push(world.view.rows().len());
    }
    assert_eq!(sizes[49], sizes[99]);
    for table in [table::DUE, table::TRACE, table::REQUEST, table::DELIVERY, table::BODY] {
        assert_eq!(world.rows(table), 0, "table {table:x}");
    }
}

#[test]
fn abandoned_probes_are_replaced_by_newer_ones() {
    let mut world = World::default();
    let mut sizes = Vec::new();
    for uid in 1..=200 {
        // The message that is replaced has the same body as the new one, or another.
        let body = if uid < 100 { uid % probe::MESSAGES_MAX } else { uid };
        let probe = delivery(&format!("d{uid}"), &[], &body.to_string());
        assert_eq!(send(&mut world, PROBES, probe), DeliverCode::Stored);
        sizes.push(world.view.rows().len());
    }
    assert_eq!(uids(&world), Vec::from_iter(201 - probe::MESSAGES_MAX..=200));
    assert_eq!(sizes[169], sizes[199]);
    assert_eq!(world.rows(table::DUE), 0);
    let large = "x".repeat(probe::MESSAGE_BYTES_MAX as usize + 1);
    assert_eq!(send(&mut world, PROBES, delivery("large", &[], &large)), DeliverCode::Refused);
}

#[test]
fn a_user_who_shares_a_delivery_keeps_the_body_and_the_trace() {
    let mut world = anna_and_ben();
    send(&mut world, PROBES, delivery("d", &[ANNA], "for both"));
    remove(&mut world, 1);
    assert_eq!((world.uids(ANNA, INBOX), uids(&world)), (vec![1], vec![]));
    assert_eq!(world.rows(table::BODY), 1);
    let (trace, _) = query::search_trace(&world.view, &TraceFilter::default(), None, 9).unwrap();
    let places = trace.iter().flat_map(|it| &it.record.places);
    assert_eq!(Vec::from_iter(places.map(|it| it.address.as_str())), ["anna@example.org"]);
}

#[test]
fn it_is_neither_listed_nor_counted_and_does_not_keep_a_database() {
    let mut world = World::default();
    for _ in 0..2 {
        let created = propose(&mut world, PROBES, CreateMailbox::new(mailbox(), Vec::new()));
        assert!(matches!(created, Outcome::Done(_)), "{created:?}");
    }
    send(&mut world, PROBES, delivery("d", &[], "probe"));
    let mut used = world.clone();
    assert!(matches!(world.run(CloseDatabase {}), Outcome::Done(_)));

    // Its id sorts after that of the probe mailbox.
    used.run(CreateMailbox::new(id("zoe"), vec!["zoe@example.org".into()]));
    assert_eq!(used.reason(CloseDatabase {}), Reason::DatabaseInUse);
    assert_eq!(query::get_database(&used.view).unwrap().mailboxes, 1);
    let first = query::list_mailboxes(&used.view, None, 1).unwrap();
    let second = query::list_mailboxes(&used.view, first.next, 1).unwrap();
    assert_eq!((first.items.len(), second.items[0].id), (0, id("zoe")));
    let digests = query::mailbox_digests(&used.view, None, 1).unwrap();
    assert_eq!(Vec::from_iter(digests.iter().map(|it| it.mailbox)), [id("zoe")]);
}

#[test]
fn nothing_else_changes_it() {
    let mut world = anna_and_ben();
    world.fill_inbox(1);
    send(&mut world, PROBES, delivery("d", &[], "probe"));
    let before = world.view.clone();
    let mailbox_id = id_bytes(mailbox());
    let transfer = Transfer { to_mailbox_id: mailbox_id.clone(), ..transfer(&[(1, 1)], INBOX) };
    let operations: [Operation; 6] = [
        Append { mailbox_id, ..append(ANNA, INBOX, "more") }.into(),
        CopyMessages { transfer }.into(),
        CreateFolder::new(mailbox(), 0, "Junk").into(),
        UpdateMailbox::new(mailbox(), SettingsChange::default()).into(),
        ChangeAddresses::new(mailbox(), vec!["alias@example.org".into()], Vec::new()).into(),
        DeleteMailbox::new(mailbox()).into(),
    ];
    for operation in operations {
        let outcome = propose(&mut world, PROBES, operation);
        let is_denied =
            matches!(&outcome, Outcome::Rejected(it) if it.reason() == Reason::AccessDenied);
        assert!(is_denied, "{outcome:?}");
        assert!(world.view == before);
    }
}

#[test]
fn a_released_version_has_no_probe_mailbox() {
    let mut world = World::default();
    let released = 10;
    assert_eq!(send(&mut world, released, delivery("d", &[], "probe")), DeliverCode::NoMailbox);
    assert_eq!(world.rows(table::MAILBOX), 0);
}
