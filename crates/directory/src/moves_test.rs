//! Moves of mailboxes, and who may end them.

use std::vec;

use bytes::Bytes;
use dag_types::{DatabaseId, LogId, MailboxId};
use recorded::State;

use super::*;
use crate::strays::{MoveMarks, Placement, placement};
use crate::{Command, Confirm, Order, Reserve, Retire, apply, query};

#[derive(Default)]
struct Directory(State);

impl Directory {
    fn run(&mut self, order: Order) -> Outcome {
        self.run_with(None, order)
    }

    fn run_with(&mut self, stamp: Option<dag_types::Stamp>, order: Order) -> Outcome {
        let command = Command { at_ms: 1, stamp, order: Some(order) };
        let applied = apply(&self.0, LogId::default(), &command).unwrap();
        self.0.write_step(recorded::Machine::Directory, LogId::default(), &command, applied.writes);
        self.0.check_digest();
        applied.response.outcome.unwrap()
    }

    fn moving(&mut self, order: Order) -> MoveRecord {
        match self.run(order) {
            Outcome::Moving(moving) => moving,
            other => panic!("no move: {other:?}"),
        }
    }

    fn is_refused(&mut self, order: Order) -> bool {
        matches!(self.run(order), Outcome::Rejected(_))
    }

    fn home(&self) -> (u64, [u64; 2]) {
        let record = query::by_id(&self.0, MailboxId([1; 16])).unwrap().unwrap();
        let count = |database| query::count(&self.0, DatabaseId(database)).unwrap();
        (record.database, [count(16), count(17)])
    }
}

fn ann() -> Bytes {
    vec![1; 16].into()
}

fn with_ann() -> Directory {
    let mut directory = Directory::default();
    directory.run(Order::Reserve(Reserve {
        request_id: "r".into(),
        address: "ann@example.org".into(),
        mailbox: ann(),
        database: 16,
        candidates: vec![16, 17],
    }));
    directory.run(Order::Confirm(Confirm { request_id: "r".into(), mailbox: ann() }));
    directory
}

fn to(database: u64) -> Order {
    Order::Move(Move { mailbox: ann(), database, ..Move::default() })
}

fn claim(move_id: u64, expected: u64) -> Order {
    Order::Claim(Claim { mailbox: ann(), move_id, expected, ..Claim::default() })
}

fn relocate(move_id: u64) -> Order {
    Order::Relocate(Relocate { mailbox: ann(), move_id, at_ms: 0 })
}

#[test]
fn a_mailbox_keeps_its_latest_homes_and_shows_that_it_had_more() {
    let mut directory = with_ann();
    let mut homes_after = |at_ms: u64| {
        directory.run(to(17 - at_ms % 2));
        directory.run(claim(1, 0));
        for _ in 0..2 {
            directory.run(Order::Relocate(Relocate { mailbox: ann(), move_id: 1, at_ms }));
        }
        directory.run(end(1));
        let record = crate::query::all(&directory.0).unwrap().remove(0);
        record.former_homes.iter().map(|it| (it.database, it.until_ms)).collect::<Vec<_>>()
    };
    assert_eq!(homes_after(0), []);
    assert_eq!(homes_after(1), [(17, 1)]);
    let homes = (2..=20).map(homes_after).collect::<Vec<_>>().pop().unwrap();
    assert_eq!((homes.len(), homes[0], homes[1], homes[15]), (16, (0, 5), (16, 6), (16, 20)));
}

fn end(move_id: u64) -> Order {
    Order::EndMove(EndMove { mailbox: ann(), move_id })
}

#[test]
fn a_mailbox_lives_where_the_last_attempt_brought_it() {
    let mut directory = with_ann();
    for _ in 0..2 {
        assert_eq!((directory.moving(to(17)).to, directory.home()), (17, (16, [1, 0])));
    }
    assert!(directory.is_refused(to(18)));
    directory.run(claim(1, 0));
    directory.run(claim(2, 0));
    assert!(directory.is_refused(claim(1, 1)) && directory.is_refused(relocate(1)));
    for _ in 0..2 {
        assert!(directory.moving(relocate(2)).is_relocated);
        assert_eq!(directory.home(), (17, [0, 1]));
    }
    // Too late: it lives there.
    assert!(!directory.moving(to(0)).is_cancelled);
    assert!(directory.is_refused(end(1)));
    directory.run(end(2));
    assert_eq!(all(&directory.0).unwrap(), []);
    assert_eq!(directory.moving(to(17)).to, 17);
    assert_eq!(all(&directory.0).unwrap(), []);
}

#[test]
fn a_cancelled_move_ends_nowhere() {
    let mut directory = with_ann();
    directory.run(to(17));
    directory.run(claim(1, 0));
    assert!(directory.moving(to(0)).is_cancelled);
    assert!(directory.is_refused(relocate(1)) && directory.is_refused(to(17)));
    assert!(directory.moving(claim(2, 0)).is_cancelled);
    directory.run(end(2));
    assert_eq!(directory.home(), (16, [1, 0]));
    assert!(!directory.moving(to(17)).is_cancelled);
}

#[test]
fn a_moving_mailbox_is_not_deleted_and_a_deleted_one_does_not_move() {
    let mut directory = with_ann();
    let retire =
        || Order::Retire(Retire { mailbox: ann(), kept_until_ms: 9, only_if_deleted: false });
    directory.run(to(17));
    assert!(directory.is_refused(retire()));
    directory.run(to(0));
    directory.run(end(0));
    directory.run(retire());
    assert!(directory.is_refused(to(17)));
}

#[test]
fn a_mailbox_whose_database_is_lost_comes_from_a_snapshot_although_it_was_moving() {
    let mut directory = with_ann();
    directory.run(to(17));
    directory.run(claim(1, 0));
    let restore = || {
        let snapshot = Bytes::from_static(&[7; 16]);
        Order::Move(Move { mailbox: ann(), database: 18, snapshot, node: 3 })
    };
    for _ in 0..2 {
        let moving = directory.moving(restore());
        assert_eq!((moving.to, moving.node), (18, 3));
    }
    assert!(directory.is_refused(relocate(1)));
    directory.run(claim(2, 0));
    directory.run(relocate(2));
    assert_eq!(directory.home().0, 18);
}

#[test]
fn rows_are_a_stray_unless_the_directory_or_a_move_accounts_for_them() {
    let (lost, now) = (Generation(1), Generation(2));
    let placed = |directory: &Directory, database, move_id, sealed_by: Option<u64>| {
        let rows = (DatabaseId(database), MailboxId([1; 16]));
        let (attempt, is_sealed) = (sealed_by.unwrap_or(move_id), sealed_by.is_some());
        placement(&directory.0, now, rows, MoveMarks { move_id, attempt, is_sealed }).unwrap()
    };
    let (forgotten, stray) = (lost.move_number(5), Placement::Stray(DatabaseId(16)));
    assert_eq!(placed(&Directory::default(), 17, forgotten, None), Placement::Settled);
    let mut directory = with_ann();
    assert_eq!(placed(&directory, 16, 0, None), Placement::Settled);
    assert_eq!(placed(&directory, 16, 0, Some(forgotten)), Placement::Sealed);
    assert_eq!(placed(&directory, 16, 0, Some(now.move_number(1))), Placement::Settled);
    assert_eq!(placed(&directory, 17, forgotten, None), stray);

    directory.run(to(17));
    assert_eq!(placed(&directory, 17, 0, None), stray);
    assert_eq!(placed(&directory, 16, 0, Some(forgotten)), Placement::Settled);
    directory.run(claim(forgotten, 0));
    assert_eq!(placed(&directory, 17, forgotten, None), Placement::Settled);
    directory.run(claim(now.move_number(6), 0));
    assert_eq!(placed(&directory, 17, forgotten, None), stray);
    assert_eq!(placed(&directory, 17, now.move_number(5), None), Placement::Settled);
    directory.run(relocate(now.move_number(6)));
    assert_eq!(placed(&directory, 16, 0, Some(now.move_number(1))), Placement::Settled);
}

#[test]
fn the_rows_of_a_purged_mailbox_are_left_to_a_restore_unless_a_forgotten_move_brought_them() {
    let mut directory = with_ann();
    directory.run(Order::Retire(Retire { mailbox: ann(), kept_until_ms: 9, ..Retire::default() }));
    let stamp = Some(dag_types::Stamp { era: 1, ms: 2 });
    directory.run_with(stamp, Order::Forget(crate::Forget { mailbox: ann() }));
    let placed = [0, Generation(1).move_number(5), Generation(2).move_number(5)].map(|attempt| {
        let (rows, marks) =
            ((DatabaseId(17), MailboxId([1; 16])), MoveMarks { attempt, ..MoveMarks::default() });
        placement(&directory.0, Generation(2), rows, marks).unwrap()
    });
    assert_eq!(placed, [Placement::Settled, Placement::Purged, Placement::Settled]);
}
