//! Mailboxes from a backup enter the directory.

use std::vec;

use dag_types::{DatabaseId, LogId};
use recorded::State;

use super::*;
use crate::{Command, Move, Order, Reserve, apply, moves};

const NOW: u64 = 1_700_000_000_000;
const DB1: u64 = 16;
const HOLDING: u64 = 17;

#[derive(Default)]
struct Directory(State);

impl Directory {
    fn run(&mut self, order: Order) -> Outcome {
        let (at, command) =
            (LogId::default(), Command { at_ms: NOW, stamp: None, order: Some(order) });
        let applied = apply(&self.0, at, &command).unwrap();
        self.0.write_step(recorded::Machine::Directory, at, &command, applied.writes);
        self.0.check_digest();
        applied.response.outcome.unwrap()
    }

    /// Gives the database of each mailbox afterwards.
    fn place(&mut self, database: u64, mailboxes: &[PlacedMailbox]) -> Vec<u64> {
        match self.run(Order::Place(Place { database, mailboxes: mailboxes.to_vec() })) {
            Outcome::Placed(placed) => placed.mailboxes.iter().map(|it| it.database).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn owner(&self, address: &str) -> Option<u8> {
        let found = query::by_address(&self.0, &Address::parse(address).unwrap()).unwrap();
        found.map(|record| record.mailbox[0])
    }

    fn counts(&self) -> [u64; 2] {
        [DB1, HOLDING].map(|database| query::count(&self.0, DatabaseId(database)).unwrap())
    }
}

fn mailbox(id: u8, addresses: &[&str]) -> PlacedMailbox {
    let addresses = addresses.iter().map(|text| text.to_string()).collect();
    PlacedMailbox { mailbox: vec![id; 16].into(), addresses, ..PlacedMailbox::default() }
}

#[test]
fn a_delayed_order_does_not_point_a_restored_mailbox_back_at_its_holding_database() {
    let mut directory = Directory::default();
    let held =
        [mailbox(1, &["Ann@Example.org", "a@example.org"]), mailbox(2, &["bob@example.org"])];
    assert_eq!(directory.place(HOLDING, &held), [HOLDING, HOLDING]);
    let switch = [PlacedMailbox { from: HOLDING, ..mailbox(1, &["ignored@example.org"]) }];
    for _ in 0..2 {
        assert_eq!(directory.place(DB1, &switch), [DB1]);
        assert_eq!(directory.place(HOLDING, &held), [DB1, HOLDING]);
        assert_eq!(directory.counts(), [1, 1]);
    }
    let ann = listed(&directory.0, MailboxId([1; 16]), NOW).unwrap().unwrap();
    assert!(ann.is_live());
    assert!(ann.texts().eq(["Ann@example.org", "a@example.org"]));
    assert_eq!(directory.owner("ignored@example.org"), None);
}

#[test]
fn a_switch_does_not_revive_a_mailbox_that_was_purged() {
    let mut directory = Directory::default();
    let switch = PlacedMailbox { from: HOLDING, ..mailbox(1, &["ann@example.org"]) };
    assert_eq!(directory.place(DB1, &[switch]), [0]);
    assert_eq!(directory.0.len(), 0);
}

#[test]
fn no_mailbox_loses_an_address_to_a_restored_one() {
    let mut directory = Directory::default();
    directory.run(Order::Reserve(Reserve {
        request_id: "r".into(),
        address: "new@example.org".into(),
        mailbox: vec![9; 16].into(),
        database: DB1,
        candidates: vec![DB1],
    }));
    let batch = [
        mailbox(1, &["new@example.org", "ann@example.org", "ANN@example.org"]),
        mailbox(2, &["Ann@example.org"]),
        mailbox(1, &["again@example.org"]),
    ];
    assert_eq!(directory.place(HOLDING, &batch), [HOLDING, 0, HOLDING]);
    let owners =
        ["new", "ann", "again"].map(|it| directory.owner(&std::format!("{it}@example.org")));
    assert_eq!(owners, [Some(9), Some(1), None]);
    assert_eq!(directory.counts(), [1, 1]);
}

#[test]
fn a_deleted_mailbox_keeps_its_addresses_until_its_time_is_over() {
    let mut directory = Directory::default();
    let deleted = |id, address, deleted_until_ms| PlacedMailbox {
        deleted_until_ms,
        ..mailbox(id, &[address])
    };
    let (kept, over) = (NOW + 1, NOW);
    let old = [
        deleted(1, "kept@example.org", kept),
        deleted(2, "over@example.org", over),
        deleted(3, "own@example.org", over),
    ];
    directory.place(DB1, &old);
    let new = [
        mailbox(4, &["kept@example.org"]),
        mailbox(5, &["over@example.org"]),
        mailbox(3, &["own@example.org"]),
    ];
    assert_eq!(directory.place(HOLDING, &new), [0, HOLDING, HOLDING]);
    assert_eq!(directory.counts(), [1, 2]);
    let ids = |after| {
        let page = query::page_by_id(&directory.0, after, 2).unwrap();
        page.iter().map(|record| record.mailbox[0]).collect::<Vec<_>>()
    };
    assert_eq!((ids(None), ids(Some(MailboxId([3; 16])))), (vec![1, 3], vec![5]));
}

#[test]
fn a_move_out_of_a_lost_database_ends_when_the_mailbox_is_restored() {
    let mut directory = Directory::default();
    let ann = mailbox(1, &["ann@example.org"]);
    directory.place(DB1, std::slice::from_ref(&ann));
    directory.run(Order::Move(Move {
        mailbox: ann.mailbox.clone(),
        database: 18,
        ..Move::default()
    }));
    assert_eq!(moves::all(&directory.0).unwrap().len(), 1);
    assert_eq!(directory.place(HOLDING, &[PlacedMailbox { from: DB1, ..ann }]), [HOLDING]);
    assert_eq!(moves::all(&directory.0).unwrap(), []);
}

#[test]
fn one_invalid_mailbox_rejects_the_whole_order() {
    let short_id = PlacedMailbox { mailbox: vec![1; 3].into(), ..mailbox(2, &["b@example.org"]) };
    for bad in [mailbox(2, &[]), mailbox(2, &["nobody"]), mailbox(0, &["b@example.org"]), short_id]
    {
        let mut directory = Directory::default();
        let mailboxes = vec![mailbox(1, &["ann@example.org"]), bad];
        let outcome = directory.run(Order::Place(Place { database: DB1, mailboxes }));
        assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
        assert_eq!(directory.0.len(), 0);
    }
}
