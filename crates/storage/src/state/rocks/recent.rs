//! The rows that were written last, and those that are read again and again.
//!
//! The engine's memory is a sorted list of half a million rows, cold for the processor, and each
//! row that is put there or looked up costs a search in it. So what is written waits here until
//! there is much of it: sorted, each search begins where the last one ended, and what was written
//! several times meanwhile (counters, the applied position) is written once. Nothing is less safe
//! for it, because both places are memory: what is in neither a file nor Raft's log is lost either
//! way.
//!
//! Four of ten reads of a delivery are of rows that the deliveries before it read as well: a
//! mailbox's counters, an address. Such a row is kept when it was read from the engine, and renewed
//! when it is written; what is only written does not push it out.
//!
//! A read of one key asks here first. Whoever needs all rows in order settles first.

use std::collections::HashMap;

use bytes::Bytes;
use dag_types::Write;

use super::super::{Family, StateError, cost};

/// As many rows are enough for the list's search to be cheap, and settle within milliseconds: that
/// long a reader may have to wait who needs a snapshot.
const ROWS_MAX: usize = 8192;
/// Bodies are slices of the log's entries, which stay in memory meanwhile.
const BYTES_MAX: u64 = 8 << 20;
/// Rows that are kept after they were read; beyond them it begins anew.
const KEPT_ROWS_MAX: usize = 1024;
/// A row with a larger value is not worth it.
const KEPT_VALUE_MAX: usize = 1 << 10;

/// A key, and its value where it has one.
pub(super) type Change = (Bytes, Option<Bytes>);
type Rows = HashMap<Bytes, Option<Bytes>, foldhash::fast::RandomState>;

/// What was written or read last, by key.
#[derive(Default)]
pub(super) struct Recent {
    /// What the engine does not have yet.
    pending: Rows,
    /// What was added to `pending`, rows that a later one replaced included.
    pending_bytes: u64,
    /// Rows that were read, as they are in the engine; one that is pending counts as it is there.
    kept: Rows,
    /// How often rows went to the engine.
    settlements: u64,
    failed: Option<StateError>,
}

/// What is known about a row here.
pub(super) enum Found {
    /// It is this, or is not there.
    Row(Option<Bytes>),
    /// The engine knows. Its answer may be [kept](Recent::keep) with this number.
    InEngine(u64),
}

impl Recent {
    /// Adds a batch; returns the bytes that this takes. An error where something failed before:
    /// what was written then is nowhere.
    pub fn add(&mut self, batch: Vec<Write>) -> Result<u64, StateError> {
        self.ensure_well()?;
        let before = self.pending_bytes;
        for write in batch {
            let (key, value) = match write {
                Write::Put { key, value } => (key, Some(value)),
                Write::Delete { key } => (key, None),
            };
            assert!(!key.is_empty(), "a key begins with its table byte");
            self.pending_bytes += cost(key.len(), value.as_ref());
            self.pending.insert(key, value);
        }
        Ok(self.pending_bytes - before)
    }

    /// Looks for a row.
    pub fn find(&self, key: &[u8]) -> Result<Found, StateError> {
        self.ensure_well()?;
        let row = self.pending.get(key).or_else(|| self.kept.get(key));
        Ok(row.map_or(Found::InEngine(self.settlements), |row| Found::Row(row.clone())))
    }

    /// Keeps a row that was read from the engine, unless rows went there since it was looked for.
    pub fn keep(&mut self, key: &[u8], value: &Bytes, looked_for: u64) {
        if looked_for != self.settlements || !is_kept(key, value) {
            return;
        }
        if self.kept.len() >= KEPT_ROWS_MAX {
            self.kept.clear();
        }
        self.kept.insert(Bytes::copy_from_slice(key), Some(value.clone()));
    }

    /// Whether it is time to settle.
    pub fn is_full(&self) -> bool {
        self.pending.len() >= ROWS_MAX || self.pending_bytes >= BYTES_MAX
    }

    /// Takes all that is pending, in no order, and the bytes it takes at most. The caller puts it into
    /// the engine before anybody else reads.
    pub fn settle(&mut self) -> Result<(Vec<Change>, usize), StateError> {
        self.ensure_well()?;
        // Every scan settles, and draining even an empty map costs as much as its capacity, which is
        // that of the largest batch since the last flush.
        if self.pending.is_empty() {
            return Ok((Vec::new(), 0));
        }
        self.settlements += 1;
        let changes: Vec<Change> = self.pending.drain().collect();
        for (key, value) in &changes {
            if let Some(kept) = self.kept.get_mut(key) {
                kept.clone_from(value);
            }
        }
        let bytes = usize::try_from(std::mem::take(&mut self.pending_bytes)).unwrap_or(0);
        Ok((changes, bytes))
    }

    /// Gives back the room for what was pending: a copy that nobody uses takes none.
    pub fn shrink(&mut self) {
        self.pending.shrink_to_fit();
    }

    /// From here on nothing is read or written: rows may be missing.
    pub fn fail(&mut self, error: &StateError) {
        self.failed.get_or_insert_with(|| error.clone());
    }

    fn ensure_well(&self) -> Result<(), StateError> {
        self.failed.clone().map_or(Ok(()), Err)
    }
}

/// Changes in the order of their keys. Most are told apart by how they begin, as numbers that lie side
/// by side; the keys themselves are all over the memory.
pub(super) fn in_order(changes: &[Change]) -> impl Iterator<Item = &Change> {
    let beginning = |(key, _): &Change| {
        let mut first = [0; 32];
        let length = key.len().min(first.len());
        first[..length].copy_from_slice(&key[..length]);
        let (high, low) = first.split_at(16);
        [high, low].map(|half| u128::from_be_bytes(half.try_into().expect("16 bytes")))
    };
    let mut changes: Vec<_> = changes.iter().map(|change| (beginning(change), change)).collect();
    changes.sort_unstable_by(|(one, (key, _)), (other, (other_key, _))| {
        one.cmp(other).then_with(|| key.cmp(other_key))
    });
    changes.into_iter().map(|(_, change)| change)
}

fn is_kept(key: &[u8], value: &Bytes) -> bool {
    value.len() <= KEPT_VALUE_MAX && Family::of(key) != Family::Bodies
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// What stands for the engine.
    type Engine = BTreeMap<Bytes, Bytes>;

    fn key(number: u64) -> Bytes {
        [&[0x10][..], &number.to_be_bytes()].concat().into()
    }

    fn put(number: u64, value: &Bytes) -> Write {
        Write::Put { key: key(number), value: value.clone() }
    }

    fn read(recent: &mut Recent, engine: &Engine, key: &[u8]) -> Option<Bytes> {
        let looked_for = match recent.find(key).unwrap() {
            Found::Row(row) => return row,
            Found::InEngine(looked_for) => looked_for,
        };
        let row = engine.get(key).cloned();
        if let Some(value) = &row {
            recent.keep(key, value, looked_for);
        }
        row
    }

    fn settle(recent: &mut Recent, engine: &mut Engine) {
        for (key, value) in recent.settle().unwrap().0 {
            match value {
                Some(value) => engine.insert(key, value),
                None => engine.remove(&key),
            };
        }
    }

    #[test]
    fn random_writes_and_reads_meet_a_plain_map() {
        let mut recent = Recent::default();
        let (mut engine, mut plain) = (Engine::new(), Engine::new());
        let mut dice = 1_u64;
        for round in 0..300_000_u64 {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(round | 1);
            let number = (dice >> 33) % 20_000;
            match dice >> 61 {
                0 => {
                    recent.add(vec![Write::Delete { key: key(number) }]).unwrap();
                    plain.remove(&key(number));
                }
                1 | 2 => {
                    let value = Bytes::from(vec![round as u8; round as usize % 1_100]);
                    recent.add(vec![put(number, &value)]).unwrap();
                    plain.insert(key(number), value);
                }
                _ => {
                    let row = read(&mut recent, &engine, &key(number));
                    assert_eq!(row.as_ref(), plain.get(&key(number)));
                }
            }
            if recent.is_full() {
                settle(&mut recent, &mut engine);
            }
        }
        assert!(recent.settlements > 5, "rows went to the engine several times");
        settle(&mut recent, &mut engine);
        assert_eq!(engine, plain);
    }

    #[test]
    fn nothing_is_settled_while_nothing_is_pending() {
        let (mut recent, mut engine) = (Recent::default(), Engine::new());
        recent.add(vec![put(1, &Bytes::new())]).unwrap();
        (0..3).for_each(|_| settle(&mut recent, &mut engine));
        assert_eq!((recent.settlements, engine.len()), (1, 1));
    }

    #[test]
    fn what_was_read_before_rows_were_settled_is_not_kept_after() {
        let (mut recent, mut engine) = (Recent::default(), Engine::new());
        let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
        engine.insert(key(1), old.clone());
        let Found::InEngine(looked_for) = recent.find(&key(1)).unwrap() else { panic!() };
        recent.add(vec![put(1, &new)]).unwrap();
        settle(&mut recent, &mut engine);
        recent.keep(&key(1), &old, looked_for);
        assert_eq!(read(&mut recent, &engine, &key(1)), Some(new));
    }
}
