//! Which keys the latest entries changed, so that a backup reads only those.
//!
//! The journal is in memory, and all copies of a node share one limit. It records each batch just before the batch is
//! stored, so it always reaches as far as any view of the state. It proves nothing about the time before a gap, and is
//! therefore emptied at every gap: a replaced state, or a batch that was not recorded.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{BufMut as _, Bytes};
use dag_types::{LogId, Write};

/// The allocations of a record and its place in the queue, about.
const RECORD_OVERHEAD_BYTES: usize = 160;

/// A position in the log, and the content digest there. The digest tells histories apart that share a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    /// The last entry that was applied.
    pub at: LogId,
    /// The machine's digest after it.
    pub digest: [u8; 16],
}

/// The journals of all copies of a node.
#[derive(Default)]
pub(crate) struct ChangeJournals {
    /// 0 until somebody needs the journals, so that a DAG without a backup does not pay for them.
    limit_bytes: AtomicUsize,
    next_id: AtomicU64,
    rings: Mutex<Rings>,
}

#[derive(Default)]
struct Rings {
    by_id: BTreeMap<u64, Ring>,
    bytes: usize,
}

/// Consecutive batches, the oldest first.
#[derive(Default)]
struct Ring {
    records: VecDeque<Arc<Record>>,
    bytes: usize,
}

/// One batch.
struct Record {
    /// The state before each of its entries. Copies batch differently, so any of them may be another copy's view.
    starts: Vec<Cursor>,
    last: LogId,
    /// Each key follows its length, which has four bytes.
    keys: Bytes,
}

/// The journal of one copy.
pub(crate) struct ChangeJournal {
    all: Arc<ChangeJournals>,
    id: u64,
    /// The first bytes of the keys that are recorded.
    tables: &'static [u8],
}

impl ChangeJournals {
    pub fn set_limit(&self, bytes: usize) {
        self.limit_bytes.store(bytes, Relaxed);
    }

    /// An empty journal of these tables.
    pub fn open(self: &Arc<Self>, tables: &'static [u8]) -> ChangeJournal {
        ChangeJournal { all: self.clone(), id: self.next_id.fetch_add(1, Relaxed), tables }
    }

    fn rings(&self) -> MutexGuard<'_, Rings> {
        self.rings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Rings {
    fn remove(&mut self, id: u64) -> Option<Ring> {
        self.by_id.remove(&id).inspect(|ring| self.bytes -= ring.bytes)
    }

    /// The largest journal gives way, so a busy database does not cost the quiet ones their history.
    fn shrink_to(&mut self, limit_bytes: usize) {
        while self.bytes > limit_bytes
            && let Some(ring) = self.by_id.values_mut().max_by_key(|ring| ring.bytes)
            && let Some(oldest) = ring.records.pop_front()
        {
            ring.bytes -= oldest.bytes();
            self.bytes -= oldest.bytes();
            if ring.records.len() < ring.records.capacity() / 4 {
                ring.records.shrink_to_fit();
            }
        }
    }
}

impl Record {
    fn bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + size_of_val(&self.starts[..]) + self.keys.len()
    }

    fn follows(&self, before: &Self) -> bool {
        self.starts.first().is_some_and(|start| start.at == before.last)
    }

    fn keys(&self) -> impl Iterator<Item = Bytes> {
        let mut rest = &self.keys[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (key, after) = after.split_at(u32::from_le_bytes(*length) as usize);
            rest = after;
            Some(self.keys.slice_ref(key))
        })
    }
}

impl ChangeJournal {
    pub fn is_recording(&self) -> bool {
        !self.tables.is_empty() && self.all.limit_bytes.load(Relaxed) > 0
    }

    /// Records committed entries up to `last`. `starts` has the state before each of them.
    pub fn record(&self, mut starts: Vec<Cursor>, last: LogId, writes: &[Write]) {
        let is_recorded = |key: &&Bytes| key.first().is_some_and(|it| self.tables.contains(it));
        let recorded = writes.iter().map(Write::key).filter(is_recorded);
        let mut keys = Vec::with_capacity(recorded.clone().map(|key| 4 + key.len()).sum());
        for key in recorded {
            keys.put_u32_le(key.len() as u32);
            keys.put_slice(key);
        }
        starts.shrink_to_fit();
        let record = Arc::new(Record { starts, last, keys: keys.into() });

        let mut rings = self.all.rings();
        let before = rings.by_id.get(&self.id).and_then(|ring| ring.records.back());
        if before.is_some_and(|before| !record.follows(before)) {
            rings.remove(self.id);
        }
        rings.bytes += record.bytes();
        let ring = rings.by_id.entry(self.id).or_default();
        ring.bytes += record.bytes();
        ring.records.push_back(record);
        rings.shrink_to(self.all.limit_bytes.load(Relaxed));
    }

    pub fn clear(&self) {
        // The records are freed after the lock is released.
        let removed = self.all.rings().remove(self.id);
        drop(removed);
    }

    /// At least the keys that were changed between two states of this copy, with repetitions. None if the journal
    /// does not have `since`, or does not reach `until`.
    pub fn keys_between(&self, since: Cursor, until: LogId) -> Option<Vec<Bytes>> {
        let records: Vec<Arc<Record>> = {
            let rings = self.all.rings();
            let records = &rings.by_id.get(&self.id)?.records;
            let first = records.partition_point(|record| record.last.index <= since.at.index);
            let last = records.partition_point(|record| record.last.index < until.index);
            let has_both =
                records.get(first)?.starts.contains(&since) && records.get(last)?.last == until;
            (has_both && first <= last).then(|| records.range(first..=last).cloned().collect())?
        };
        Some(records.iter().flat_map(|record| record.keys()).collect())
    }
}

impl Drop for ChangeJournal {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    fn cursor(index: u64) -> Cursor {
        Cursor { at: at(index), digest: [index as u8; 16] }
    }

    fn journals(limit_bytes: usize) -> Arc<ChangeJournals> {
        let all = Arc::<ChangeJournals>::default();
        all.set_limit(limit_bytes);
        all
    }

    /// One batch of the entries after `before` up to `last`.
    fn record(journal: &ChangeJournal, before: u64, last: u64, keys: &[&'static str]) {
        let writes: Vec<_> = keys.iter().map(|key| Write::Delete { key: (*key).into() }).collect();
        journal.record((before..last).map(cursor).collect(), at(last), &writes);
    }

    fn between(journal: &ChangeJournal, since: Cursor, until: u64) -> Option<String> {
        let keys = journal.keys_between(since, at(until))?;
        Some(String::from_utf8(keys.concat()).unwrap())
    }

    #[test]
    fn a_cursor_within_a_batch_gets_the_keys_of_the_whole_batch() {
        let journal = journals(1 << 20).open(b"a");
        record(&journal, 4, 5, &["a1", "b1"]);
        record(&journal, 5, 8, &["a2", "a3"]);
        record(&journal, 8, 9, &["a4"]);
        for (since, until, keys) in [
            (4, 9, Some("a1a2a3a4")),
            (4, 5, Some("a1")),
            (5, 8, Some("a2a3")),
            (7, 9, Some("a2a3a4")),
            (3, 9, None),
            (4, 10, None),
            (8, 5, None),
            (8, 8, None),
        ] {
            assert_eq!(between(&journal, cursor(since), until).as_deref(), keys, "{since} {until}");
        }
    }

    #[test]
    fn the_same_position_in_another_history_is_not_accepted() {
        let journal = journals(1 << 20).open(b"a");
        record(&journal, 4, 5, &["a1"]);
        assert_eq!(between(&journal, Cursor { digest: [99; 16], ..cursor(4) }, 5), None);
        let other_term = Cursor { at: LogId { term: 2, index: 4 }, ..cursor(4) };
        assert_eq!(between(&journal, other_term, 5), None);
    }

    #[test]
    fn nothing_leads_across_a_gap() {
        let journal = journals(1 << 20).open(b"a");
        record(&journal, 4, 5, &["a1"]);
        record(&journal, 7, 8, &["a2"]);
        assert_eq!(between(&journal, cursor(4), 8), None);
        assert_eq!(between(&journal, cursor(7), 8).as_deref(), Some("a2"));
    }

    #[test]
    fn the_busiest_copy_loses_its_oldest_records_and_a_closed_one_all() {
        let all = journals(2_000);
        let (quiet, busy) = (all.open(b"a"), all.open(b"a"));
        record(&quiet, 1, 2, &["a1"]);
        for index in 1..100 {
            record(&busy, index, index + 1, &["a2"]);
            assert!(all.rings().bytes <= 2_000);
        }
        assert_eq!(between(&quiet, cursor(1), 2).as_deref(), Some("a1"));
        assert_eq!(between(&busy, cursor(1), 100), None);
        assert_eq!(between(&busy, cursor(98), 100).as_deref(), Some("a2a2"));
        drop((quiet, busy));
        assert_eq!(all.rings().bytes, 0);
    }

    #[test]
    fn nothing_is_recorded_without_a_limit_or_without_tables() {
        assert!(!journals(0).open(b"a").is_recording());
        assert!(!journals(1).open(b"").is_recording());
        assert!(journals(1).open(b"a").is_recording());
    }
}
