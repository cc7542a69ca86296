//! What the mirror keeps while a DAG is restored, and when a mailbox leaves it.

use backup_rules::{
    Directory, Effects, Kind, Ledger, Listing, Method, Presence, Round, Slot, Step,
};
use bytes::Bytes;
use dag_types::{DagId, DatabaseId, MailboxId};

const ANN: MailboxId = MailboxId([1; 16]);
const REAL: Slot = Slot { mailbox: ANN, kind: Kind::Ordinary };
const HELD: Slot = Slot { mailbox: ANN, kind: Kind::Holding };
const FIRST: DatabaseId = DatabaseId(16);
const SECOND: DatabaseId = DatabaseId(17);

fn directory(dag: u8, databases: &[(DatabaseId, Kind)], ann: Option<DatabaseId>) -> Directory {
    Directory {
        dag: DagId([dag; 16]),
        is_restoring: databases.iter().any(|(_, kind)| *kind == Kind::Holding),
        databases: databases.iter().copied().collect(),
        mailboxes: ann
            .map(|database| (ANN, Listing { database, is_live: true }))
            .into_iter()
            .collect(),
    }
}

/// A round that reaches these databases. Whatever it takes has the round's time as its digest.
fn round(
    ledger: &mut Ledger,
    now_ms: u8,
    directory: &Directory,
    views: &[(DatabaseId, Presence)],
) -> Effects {
    ledger.enter(directory.dag);
    let round = Round::new(now_ms.into(), directory.clone(), ledger.clone());
    let read = |(database, presence): &(DatabaseId, Presence)| {
        let mut capture = round.capture(*database, Bytes::new(), Method::Comparison);
        if round.examine(&mut capture, ANN, *presence) != Step::Keep {
            capture.take(ANN, [now_ms; 16]);
        }
        capture
    };
    ledger.commit(&round, &views.iter().map(read).collect::<Vec<_>>())
}

fn saved() -> Ledger {
    let mut ledger = Ledger::default();
    let old = directory(1, &[(FIRST, Kind::Ordinary)], Some(FIRST));
    round(&mut ledger, 1, &old, &[(FIRST, Presence::Live)]);
    ledger
}

fn state(ledger: &Ledger, slot: Slot) -> Option<(u8, u64)> {
    let entry = ledger.mailboxes.get(&slot)?;
    Some((entry.digest?[0], ledger.complete_until_ms(entry)))
}

#[test]
fn a_holding_mailbox_never_replaces_the_saved_one_and_stays_until_the_restored_one_is_saved() {
    let mut ledger = saved();
    // The holding database has the id that the mailbox's database had in the old DAG.
    let databases = [(FIRST, Kind::Holding), (SECOND, Kind::Ordinary)];
    let views = [(FIRST, Presence::Missing), (SECOND, Presence::Missing)];
    round(&mut ledger, 2, &directory(2, &databases, None), &views);
    assert_eq!(state(&ledger, REAL), Some((1, 1)));

    let holding = directory(2, &databases, Some(FIRST));
    round(&mut ledger, 3, &holding, &[(FIRST, Presence::Live), (SECOND, Presence::Live)]);
    assert_eq!([state(&ledger, REAL), state(&ledger, HELD)], [Some((1, 1)), Some((3, 3))]);
    assert_eq!(ledger.all_complete_until_ms(&holding), 3);

    let switched = directory(2, &databases, Some(SECOND));
    round(&mut ledger, 4, &switched, &[(FIRST, Presence::Missing)]);
    assert_eq!([state(&ledger, REAL), state(&ledger, HELD)], [Some((1, 1)), Some((3, 3))]);
    assert_eq!(ledger.all_complete_until_ms(&switched), 1);

    let effects = round(&mut ledger, 5, &switched, &[(SECOND, Presence::Live)]);
    assert_eq!([state(&ledger, REAL), state(&ledger, HELD)], [Some((5, 5)), None]);
    assert_eq!(effects.removed, [HELD]);
}

#[test]
fn a_mailbox_leaves_only_when_the_directory_and_its_database_have_both_forgotten_it() {
    let databases = [(FIRST, Kind::Ordinary)];
    let (listed, unlisted) =
        (directory(1, &databases, Some(FIRST)), directory(1, &databases, None));
    let mut ledger = saved();
    round(&mut ledger, 2, &listed, &[(FIRST, Presence::Missing)]);
    round(&mut ledger, 3, &unlisted, &[]);
    round(&mut ledger, 4, &unlisted, &[(FIRST, Presence::Partial)]);
    assert_eq!(state(&ledger, REAL), Some((1, 1)));
    round(&mut ledger, 5, &unlisted, &[(FIRST, Presence::Live)]);
    assert_eq!(state(&ledger, REAL), Some((5, 5)));
    assert_eq!(round(&mut ledger, 6, &unlisted, &[(FIRST, Presence::Missing)]).removed, [REAL]);
}

#[test]
fn a_listed_mailbox_of_a_removed_database_keeps_its_state_and_its_time() {
    let (mut ledger, lost) = (saved(), directory(1, &[(SECOND, Kind::Ordinary)], Some(FIRST)));
    round(&mut ledger, 2, &lost, &[(SECOND, Presence::Missing)]);
    assert_eq!((state(&ledger, REAL), ledger.all_complete_until_ms(&lost)), (Some((1, 1)), 1));
}
