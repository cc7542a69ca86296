//! How far the scrub has read each copy, and which one is next. It is saved, so that a node that restarts more often
//! than a pass takes is still read in full.
//!
//! The times are those of the wall clock, because no other outlasts a restart. A wrong clock can start a pass early,
//! and delays one by a single period at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use dag_types::{DatabaseId, Millis, ReplicaId};
use seeding::scrub::Cursor;

/// The scrub's progress on this node.
#[derive(Debug, Default)]
pub struct Scrubs(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    progress: Progress,
    is_unsaved: bool,
}

/// What `status` shows of one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scrubbed {
    /// Which copy.
    pub replica: ReplicaId,
    /// Bytes of the pass under way; none: there is none.
    pub reading: Option<u64>,
    /// When the last pass ended that found nothing, since 1970.
    pub sound_at: Option<Millis>,
}

/// The content of the file.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Progress {
    /// By database.
    #[prost(btree_map = "uint64, message", tag = "1")]
    copies: BTreeMap<u64, CopyProgress>,
    /// The copies that were built here and have not been in service yet.
    #[prost(uint64, repeated, tag = "2")]
    built: Vec<u64>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CopyProgress {
    #[prost(uint64, tag = "1")]
    replica: u64,
    /// When the last pass ended, or when the copy was first seen.
    #[prost(uint64, tag = "2")]
    since_ms: u64,
    #[prost(uint64, optional, tag = "3")]
    sound_at_ms: Option<u64>,
    /// Present during a pass.
    #[prost(message, optional, tag = "4")]
    position: Option<Position>,
}

/// A [`Cursor`], and the bytes before it. The default is the start.
#[derive(Clone, PartialEq, prost::Message)]
struct Position {
    #[prost(uint64, tag = "1")]
    read_bytes: u64,
    #[prost(uint64, tag = "2")]
    segment: u64,
    #[prost(uint64, tag = "3")]
    offset: u64,
    #[prost(uint64, optional, tag = "4")]
    batch: Option<u64>,
    /// The next key of the state; empty while the log is being read.
    #[prost(bytes = "vec", tag = "5")]
    key: Vec<u8>,
}

impl Scrubs {
    /// How far the copy of a database was read.
    pub fn of(&self, database: DatabaseId) -> Option<Scrubbed> {
        self.table().progress.copies.get(&database.0).map(|copy| Scrubbed {
            replica: ReplicaId(copy.replica),
            reading: copy.position.as_ref().map(|position| position.read_bytes),
            sound_at: copy.sound_at_ms.map(Millis),
        })
    }

    /// A copy was built here, or has lost a part of a file: it is read as soon as it is in service.
    pub fn built(&self, replica: ReplicaId) {
        self.change(|progress| progress.built.push(replica.0));
    }

    /// Continues from what an earlier process saved.
    pub(super) fn restore(&self, mut saved: Progress) {
        let progress = &mut self.table().progress;
        saved.built.append(&mut progress.built);
        *progress = saved;
    }

    /// The place among `copies` of the one to read now: one that was interrupted or never read, or else the one that
    /// has waited longest. Any other copy that is seen for the first time waits like one that has just been read.
    pub(super) fn next(
        &self,
        copies: impl Iterator<Item = (DatabaseId, ReplicaId)>,
        every: Millis,
        now: Millis,
    ) -> Option<usize> {
        let Table { progress, is_unsaved } = &mut *self.table();
        let mut due = BTreeSet::new();
        for (place, (database, ReplicaId(replica))) in copies.enumerate() {
            let new = CopyProgress { replica, since_ms: now.0, ..CopyProgress::default() };
            let before = progress.copies.remove(&database.0);
            let mut copy = before.clone().filter(|it| it.replica == replica).unwrap_or(new);
            copy.since_ms = copy.since_ms.min(now.0);
            if progress.built.contains(&replica) {
                progress.built.retain(|built| *built != replica);
                copy.position = Some(Position::default());
            }
            if copy.position.is_some() || now.0 - copy.since_ms >= every.0 {
                due.insert((copy.position.is_none(), copy.since_ms, place));
            }
            *is_unsaved |= before.as_ref() != Some(&copy);
            progress.copies.insert(database.0, copy);
        }
        due.first().map(|(.., place)| *place)
    }

    /// Where the pass over a copy continues, and the bytes that it has read.
    pub(super) fn position(&self, database: DatabaseId) -> (Cursor, u64) {
        let position = self.table().progress.copies.get(&database.0).cloned();
        let Position { read_bytes, segment, offset, batch, key } =
            position.and_then(|copy| copy.position).unwrap_or_default();
        match key.is_empty() {
            true => (Cursor::Log { segment, position: offset, batch }, read_bytes),
            false => (Cursor::State { from: key }, read_bytes),
        }
    }

    pub(super) fn advance(&self, database: DatabaseId, cursor: &Cursor, read_bytes: u64) {
        let position = match cursor.clone() {
            Cursor::Log { segment, position, batch } => {
                Position { read_bytes, segment, offset: position, batch, key: Vec::new() }
            }
            Cursor::State { from } => Position { read_bytes, key: from, ..Position::default() },
            Cursor::Done => return,
        };
        self.change_copy(database, |copy| copy.position = Some(position));
    }

    pub(super) fn end(&self, database: DatabaseId, now: Millis) {
        self.change_copy(database, |copy| {
            (copy.position, copy.since_ms, copy.sound_at_ms) = (None, now.0, Some(now.0));
        });
    }

    /// What to save, if anything has changed since the last call. Databases that no longer exist are forgotten.
    pub(super) fn take_unsaved(&self, exists: impl Fn(DatabaseId) -> bool) -> Option<Progress> {
        let Table { progress, is_unsaved } = &mut *self.table();
        std::mem::take(is_unsaved).then(|| {
            let mut saved = progress.clone();
            saved.copies.retain(|database, _| exists(DatabaseId(*database)));
            saved
        })
    }

    fn change_copy(&self, database: DatabaseId, change: impl FnOnce(&mut CopyProgress)) {
        self.change(|progress| progress.copies.get_mut(&database.0).map_or((), change));
    }

    fn change(&self, change: impl FnOnce(&mut Progress)) {
        let mut table = self.table();
        change(&mut table.progress);
        table.is_unsaved = true;
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("nothing panics while the progress is held")
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    const DATABASE: DatabaseId = DatabaseId(16);

    /// The copies belong to the databases 16, 17 and so on, and are read every 100 ms.
    fn next(scrubs: &Scrubs, replicas: &[u64], now: u64) -> Option<usize> {
        let copies = (16..).map(DatabaseId).zip(replicas.iter().copied().map(ReplicaId));
        scrubs.next(copies, Millis(100), Millis(now))
    }

    fn restarted(scrubs: &Scrubs) -> Scrubs {
        let file = scrubs.take_unsaved(|_| true).expect("a change").encode_to_vec();
        let restarted = Scrubs::default();
        restarted.restore(Progress::decode(&file[..]).unwrap());
        restarted
    }

    #[test]
    fn a_copy_is_read_after_it_stood_for_so_long_and_a_new_one_begins_from_the_beginning() {
        let scrubs = Scrubs::default();
        let due = |replica, now| next(&scrubs, &[replica], now).is_some();
        assert!(!due(1, 50), "met first");
        assert!(!due(1, 149));
        assert!(due(1, 150));
        assert!(!due(2, 160), "another copy in its place");
        assert!(due(2, 260));
        scrubs.end(DATABASE, Millis(300));
        assert!(!due(2, 399));
        assert!(due(2, 400));
        scrubs.built(ReplicaId(3));
        assert!(!due(2, 399), "the old one serves until the new one has its place");
        assert!(due(3, 401), "built here");
        assert_eq!(scrubs.position(DATABASE), (Cursor::start(), 0));
        scrubs.end(DATABASE, Millis(401));
        assert!(!due(3, 402), "and read");
    }

    #[test]
    fn the_wait_the_position_and_the_result_outlast_a_restart() {
        let mut scrubs = Scrubs::default();
        assert_eq!(next(&scrubs, &[1], 50), None);
        scrubs = restarted(&scrubs);
        assert_eq!(next(&scrubs, &[1], 150), Some(0));
        let in_log = Cursor::Log { segment: 3, position: 4096, batch: Some(9) };
        for cursor in [in_log, Cursor::State { from: vec![0] }] {
            scrubs.advance(DATABASE, &cursor, 77);
            scrubs = restarted(&scrubs);
            assert_eq!(scrubs.position(DATABASE), (cursor, 77));
        }
        scrubs.end(DATABASE, Millis(170));
        scrubs = restarted(&scrubs);
        assert_eq!(scrubs.of(DATABASE).unwrap().sound_at, Some(Millis(170)));
        assert_eq!(next(&scrubs, &[1], 269), None);
        assert_eq!(scrubs.take_unsaved(|_| true), None);
    }

    #[test]
    fn an_interrupted_pass_comes_first_and_then_the_longest_wait() {
        let scrubs = Scrubs::default();
        next(&scrubs, &[1, 2, 3], 0);
        scrubs.end(DATABASE, Millis(20));
        scrubs.end(DatabaseId(18), Millis(30));
        assert_eq!(next(&scrubs, &[1, 2, 3], 200), Some(1));
        scrubs.advance(DatabaseId(18), &Cursor::start(), 0);
        assert_eq!(next(&scrubs, &[1, 2, 3], 200), Some(2));
    }

    #[test]
    fn a_clock_that_was_ahead_delays_a_pass_by_one_period_at_most() {
        let scrubs = Scrubs::default();
        next(&scrubs, &[1], 1_000_000);
        assert_eq!([500, 599, 600].map(|now| next(&scrubs, &[1], now)), [None, None, Some(0)]);
    }
}
