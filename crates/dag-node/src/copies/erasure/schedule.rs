//! When each copy is erased automatically.
//!
//! The deadline is spent as follows:
//!
//! | part | for |
//! | --- | --- |
//! | 1/3 | the wait for the copy's next pass |
//! | 1/3 | a new copy that was seeded with the files of a source just before its pass |
//! | 1/4 | the trash, which that copy may then enter |
//! | 1/12 | waiting for copies that need the log, and the pass itself |
//!
//! The passes of a database fall on fixed times, so a node that restarts often still makes them. Those of different
//! databases are spread out, because each needs extra space while snapshots link the files that it has replaced.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_types::{DatabaseId, Millis, ReplicaId};

/// How long removed mail may stay in a node's files.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadline(pub(super) Millis);

impl Deadline {
    fn period(self) -> u64 {
        self.0.0 / 3
    }

    /// Whether one of the database's fixed times has passed since its last pass began.
    pub(super) fn is_due(self, database: DatabaseId, since: Millis, now: Millis) -> bool {
        // The golden ratio spreads consecutive numbers evenly.
        let share = u128::from(database.0.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let offset = ((share * u128::from(self.period())) >> 64) as u64;
        let round = |at: Millis| at.0.saturating_add(offset) / self.period();
        round(since) < round(now)
    }

    /// Whether a pass that is due can still be postponed.
    pub(super) fn may_wait(self, since: Millis, now: Millis) -> bool {
        now.saturating_sub(since).0 < self.period() + self.0.0 / 24
    }

    /// Whether a whole period has passed without the pass that was due.
    pub(super) fn is_overdue(self, since: Millis, now: Millis) -> bool {
        now.saturating_sub(since).0 > 2 * self.period()
    }

    pub(super) fn trash_period(self) -> Millis {
        Millis(self.0.0 / 4)
    }

    /// Between two looks for a copy that is due.
    pub(super) fn look(self) -> Duration {
        Duration::from_millis((self.0.0 / 100).min(5_000))
    }

    /// The pause after a pass that failed.
    pub(super) fn retry(self) -> Duration {
        Duration::from_millis(self.0.0 / 100)
            .clamp(Duration::from_secs(1), Duration::from_secs(3_600))
    }
}

/// The content of the node's file.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Records {
    /// By database.
    #[prost(btree_map = "uint64, message", tag = "1")]
    copies: BTreeMap<u64, Record>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Record {
    #[prost(uint64, tag = "1")]
    replica: u64,
    /// When the last successful pass began, or when the copy was first seen.
    #[prost(uint64, tag = "2")]
    pub(super) since_ms: u64,
    /// The last entry that had been applied when that pass began.
    #[prost(uint64, optional, tag = "3")]
    pub(super) erased_index: Option<u64>,
    /// What was removed before this time is gone. It is before the pass if a sweep was outstanding; 0: there was none.
    #[prost(uint64, tag = "4")]
    pub(super) clean_ms: u64,
    /// While passes leave the files of a seed behind: `since_ms` before the first of them.
    #[prost(uint64, optional, tag = "5")]
    seeded_since_ms: Option<u64>,
}

impl Record {
    /// When the last pass began that left no old file behind.
    pub(super) fn complete_since(self) -> Millis {
        Millis(self.seeded_since_ms.unwrap_or(self.since_ms))
    }
}

/// The copy as a pass found it.
#[derive(Debug, Clone, Copy)]
pub(super) struct PassStart {
    pub(super) at: Millis,
    /// Until when everything that was removed had been swept.
    pub(super) clean: Millis,
    pub(super) applied: u64,
}

impl Records {
    pub(super) fn of(&self, database: DatabaseId, replica: ReplicaId) -> Option<Record> {
        self.copies.get(&database.0).copied().filter(|record| record.replica == replica.0)
    }

    /// Adds the copies that are new, and takes back times that are in the future. Returns whether a copy was new.
    pub(super) fn note(&mut self, copies: &[(DatabaseId, ReplicaId)], now: Millis) -> bool {
        let mut is_changed = false;
        for &(database, replica) in copies {
            let known = self.of(database, replica);
            is_changed |= known.is_none();
            let new = Record { replica: replica.0, since_ms: now.0, ..Record::default() };
            let record = known.map_or(new, |it| Record { since_ms: it.since_ms.min(now.0), ..it });
            self.copies.insert(database.0, record);
        }
        is_changed
    }

    pub(super) fn erased(&mut self, database: DatabaseId, replica: ReplicaId, start: PassStart) {
        let PassStart { at, clean, applied } = start;
        let (replica, erased_index) = (replica.0, Some(applied));
        self.copies.insert(
            database.0,
            Record {
                replica,
                since_ms: at.0,
                erased_index,
                clean_ms: clean.0,
                seeded_since_ms: None,
            },
        );
    }

    /// Notes a pass that had to spare the files of a seed. It is not repeated early, since it overtakes the seed.
    pub(super) fn spared_seed(&mut self, database: DatabaseId, start: PassStart) {
        if let Some(record) = self.copies.get_mut(&database.0) {
            record.seeded_since_ms = Some(record.complete_since().0);
            record.since_ms = start.at.0;
        }
    }

    pub(super) fn retain(&mut self, exists: impl Fn(DatabaseId) -> bool) {
        self.copies.retain(|database, _| exists(DatabaseId(*database)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;
    const START: Millis = Millis(20_000 * DAY);

    #[test]
    fn each_database_is_due_once_in_a_third_of_the_deadline_and_they_are_spread_out() {
        let deadline = Deadline(Millis(30 * DAY));
        let due_after = |days: u64| {
            let now = Millis(START.0 + days * DAY);
            (16..116).filter(|id| deadline.is_due(DatabaseId(*id), START, now)).count()
        };
        assert_eq!((due_after(0), due_after(10)), (0, 100));
        assert!((0..10).all(|day| due_after(day + 1) - due_after(day) <= 12));
        assert!(!deadline.may_wait(START, Millis(START.0 + 12 * DAY)));
        assert!(!deadline.is_overdue(START, Millis(START.0 + 20 * DAY)));
        assert!(deadline.is_overdue(START, Millis(START.0 + 21 * DAY)));
    }

    #[test]
    fn passes_during_a_seed_do_not_count_towards_the_deadline() {
        let (db, replica, mut records) = (DatabaseId(16), ReplicaId(1), Records::default());
        let day = |day: u64| {
            let at = Millis(START.0 + day * DAY);
            PassStart { at, clean: at, applied: day }
        };
        records.erased(db, replica, day(0));
        records.spared_seed(db, day(10));
        records.spared_seed(db, day(20));
        let record = records.of(db, replica).unwrap();
        assert_eq!((record.complete_since(), record.clean_ms), (START, START.0));
        assert_eq!(record.since_ms, day(20).at.0);
        records.erased(db, replica, day(30));
        assert_eq!(records.of(db, replica).unwrap().complete_since(), day(30).at);
    }

    #[test]
    fn a_restart_keeps_the_time_and_neither_a_new_copy_nor_a_wrong_clock_does() {
        let (db, mut records) = (DatabaseId(16), Records::default());
        records.erased(db, ReplicaId(1), PassStart { at: START, clean: START, applied: 7 });
        let mut seen = |replica, now| {
            records.note(&[(db, ReplicaId(replica))], Millis(now));
            records.of(db, ReplicaId(replica)).map(|it| (it.since_ms, it.erased_index))
        };
        assert_eq!(seen(1, START.0 + DAY), Some((START.0, Some(7))));
        assert_eq!(seen(1, START.0 - DAY), Some((START.0 - DAY, Some(7))));
        assert_eq!(seen(2, START.0), Some((START.0, None)));
    }
}
