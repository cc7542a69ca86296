//! The state as it will be: a batch's writes over the store.
//!
//! Entries of one batch see the effects of those before them, and the store sees the batch as a
//! whole or not at all.
//!
//! A command must cost about the same whether it is applied alone, as on its first run, or late in
//! a large batch, as on replay. Therefore a scan visits only the changes within its range, and a
//! batch ends once it [is full](Overlay::is_full) of deletions, which scans would have to skip.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::OnceLock;

use bytes::Bytes;
use dag_types::Write;
use foldhash::fast::FixedState;
use storage::state::{Row, StateError, StateRead};

/// What to do with each changed key: put a value, or delete. Commands ask for single keys all the
/// time and for a range now and then, so the keys are in no order; but in the same one in each run,
/// which a simulation is repeated by.
type ChangedRows = HashMap<Bytes, Option<Bytes>, FixedState>;

/// What a delivery changes, about.
const ROWS_OF_AN_ENTRY: usize = 12;
/// The most rows that are reserved in advance, because a batch may end early.
const RESERVED_ROWS_MAX: usize = 16 << 10;
/// The most deletions that an entry inherits from the earlier entries of its batch.
const DELETIONS_MAX: usize = 16;

/// A store, and changes that are not written yet.
pub struct Overlay<'a, C = Changes> {
    below: &'a dyn StateRead,
    changes: C,
}

/// Changes that are not written yet.
pub struct Changes {
    rows: ChangedRows,
    /// The same changes in key order. The first scan builds it, so deliveries do not pay for it.
    ordered: OnceLock<BTreeMap<Bytes, Option<Bytes>>>,
    deletions: usize,
}

impl<'a> Overlay<'a> {
    /// With room for what this many entries change: otherwise the map grows eight times in a batch, and
    /// moves what it has each time.
    pub fn new(below: &'a dyn StateRead, entries: usize) -> Self {
        let rows = (entries * ROWS_OF_AN_ENTRY).min(RESERVED_ROWS_MAX);
        let rows = ChangedRows::with_capacity_and_hasher(rows, FixedState::default());
        Self { below, changes: Changes { rows, ordered: OnceLock::new(), deletions: 0 } }
    }

    /// Adds a change, which replaces an earlier one of the same key.
    pub fn write(&mut self, write: Write) {
        let (key, value) = match write {
            Write::Put { key, value } => (key, Some(value)),
            Write::Delete { key } => (key, None),
        };
        self.changes.deletions += usize::from(value.is_none());
        if let Some(ordered) = self.changes.ordered.get_mut() {
            ordered.insert(key.clone(), value.clone());
        }
        self.changes.rows.insert(key, value);
    }

    /// Whether the changes must be written to the store before the next entry is applied.
    pub fn is_full(&self) -> bool {
        self.changes.is_full()
    }

    /// The changes, in no order, one for each key.
    pub fn into_writes(self) -> Vec<Write> {
        self.changes.into_writes()
    }

    pub(crate) fn into_changes(self) -> Changes {
        self.changes
    }
}

impl<'a> Overlay<'a, &'a Changes> {
    /// The state as it will be after changes that were made earlier.
    pub(crate) fn of(below: &'a dyn StateRead, changes: &'a Changes) -> Self {
        Self { below, changes }
    }
}

impl Changes {
    pub(crate) fn is_full(&self) -> bool {
        self.deletions > DELETIONS_MAX
    }

    pub(crate) fn into_writes(self) -> Vec<Write> {
        let write = |(key, value)| match value {
            Some(value) => Write::Put { key, value },
            None => Write::Delete { key },
        };
        // The applied position follows.
        let mut writes = Vec::with_capacity(self.rows.len() + 1);
        writes.extend(self.rows.into_iter().map(write));
        writes
    }

    /// The changes of a range, in key order.
    fn changed(&self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = Change<'_>> {
        let ordered = self.ordered.get_or_init(|| {
            let changes = self.rows.iter().inspect(count_visit);
            changes.map(|(key, value)| (key.clone(), value.clone())).collect()
        });
        ordered.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to))).inspect(count_visit)
    }
}

type Change<'a> = (&'a Bytes, &'a Option<Bytes>);

#[cfg(test)]
thread_local! {
    /// The changes that scans on this thread have visited.
    pub(crate) static VISITED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn count_visit(_: &Change<'_>) {
    #[cfg(test)]
    VISITED.set(VISITED.get() + 1);
}

impl<C: Borrow<Changes> + Send + Sync> StateRead for Overlay<'_, C> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        match self.changes.borrow().rows.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.below.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let below = |from: &[u8], limit| self.below.scan(from, to, limit);
        let after = |key: &Bytes| {
            let mut next = key.to_vec();
            next.push(0);
            Bytes::from(next)
        };
        let all = self.changes.borrow();
        let changes = all.changed(from, to);
        merge(changes, below, Bytes::copy_from_slice(from), after, Bytes::lt, limit, all.deletions)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let below = |to: &[u8], limit| self.below.scan_back(from, to, limit);
        let all = self.changes.borrow();
        let changes = all.changed(from, to).rev();
        // `to` is exclusive, so the last key seen is where the next page ends.
        merge(
            changes,
            below,
            Bytes::copy_from_slice(to),
            Bytes::clone,
            Bytes::gt,
            limit,
            all.deletions,
        )
    }
}

/// Walks the store's pages and the changes together; a change hides the row of its key.
///
/// `page(at, limit)` reads on from `at`, `next(key)` is where the page after `key` begins, and
/// `before(a, b)` says which key comes first in this direction.
fn merge<'a>(
    changes: impl Iterator<Item = Change<'a>>,
    page: impl Fn(&[u8], usize) -> Result<Vec<Row>, StateError>,
    mut at: Bytes,
    next: impl Fn(&Bytes) -> Bytes,
    before: impl Fn(&Bytes, &Bytes) -> bool,
    limit: usize,
    deletions: usize,
) -> Result<Vec<Row>, StateError> {
    let mut changes = changes.peekable();
    let mut rows = Vec::new();
    let mut below = Vec::new().into_iter().peekable();
    let mut below_ended = false;
    // Deletions may hide rows of a page. Pages grow, so that a long run of deleted rows within one
    // entry takes few of them even if the limit is 1.
    let mut spare = deletions.min(DELETIONS_MAX);
    while rows.len() < limit {
        if below.peek().is_none() && !below_ended {
            let wanted = (limit - rows.len()).saturating_add(spare);
            spare *= 2;
            let read = page(&at, wanted)?;
            below_ended = read.len() < wanted;
            if let Some((last, _)) = read.last() {
                at = next(last);
            }
            below = read.into_iter().peekable();
        }
        let change_first = match (changes.peek(), below.peek()) {
            (None, None) => break,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (Some((changed, _)), Some((stored, _))) if *changed == stored => {
                below.next();
                true
            }
            (Some((changed, _)), Some((stored, _))) => before(changed, stored),
        };
        if change_first {
            let (key, value) = changes.next().expect("peeked");
            rows.extend(value.clone().map(|value| (key.clone(), value)));
        } else {
            rows.extend(below.next());
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn key(number: u8) -> Bytes {
        Bytes::copy_from_slice(&[0x10, number])
    }

    fn put(overlay: &mut Overlay<'_>, number: u8, value: &'static str) {
        overlay.write(Write::Put { key: key(number), value: Bytes::from_static(value.as_bytes()) });
    }

    fn numbers(rows: &[Row]) -> Vec<u8> {
        rows.iter().map(|(key, _)| key[1]).collect()
    }

    fn below() -> BTreeMap<Bytes, Bytes> {
        (0..10).map(|n| (key(n * 2), Bytes::from_static(b"old"))).collect()
    }

    #[test]
    fn changes_hide_what_lies_below() {
        let below = below();
        let mut overlay = Overlay::new(&below, 1);
        put(&mut overlay, 4, "new");
        overlay.write(Write::Delete { key: key(6) });
        assert_eq!(overlay.get(&key(4)).unwrap().unwrap(), "new");
        assert_eq!(overlay.get(&key(6)), Ok(None));
        assert_eq!(overlay.get(&key(8)).unwrap().unwrap(), "old");
    }

    #[test]
    fn scans_meet_a_plain_map_in_both_directions_at_every_limit() {
        let below = below();
        let mut overlay = Overlay::new(&below, 1);
        let mut plain = below.clone();
        for number in [0, 3, 4, 9, 18, 19, 25] {
            put(&mut overlay, number, "new");
            plain.insert(key(number), Bytes::from_static(b"new"));
        }
        for number in [2, 6, 8, 10, 12, 19] {
            overlay.write(Write::Delete { key: key(number) });
            plain.remove(&key(number));
        }
        for (from, to) in [(0, 30), (1, 9), (6, 14), (18, 26)] {
            let (from, to) = (key(from), key(to));
            for limit in 0..14 {
                let forth = overlay.scan(&from, &to, limit).unwrap();
                assert_eq!(forth, plain.scan(&from, &to, limit).unwrap());
                let back = overlay.scan_back(&from, &to, limit).unwrap();
                assert_eq!(back, plain.scan_back(&from, &to, limit).unwrap());
            }
        }
        assert_eq!(numbers(&overlay.scan(&key(0), &key(5), 9).unwrap()), [0, 3, 4]);
        for (from, to) in [(9, 9), (9, 3)] {
            assert!(overlay.scan(&key(from), &key(to), 5).unwrap().is_empty());
            assert!(overlay.scan_back(&key(from), &key(to), 5).unwrap().is_empty());
        }
    }

    #[test]
    fn a_scan_sees_what_was_written_after_an_earlier_scan() {
        let below = below();
        let mut overlay = Overlay::new(&below, 1);
        put(&mut overlay, 1, "new");
        assert_eq!(numbers(&overlay.scan(&key(0), &key(5), 9).unwrap()), [0, 1, 2, 4]);
        put(&mut overlay, 3, "new");
        overlay.write(Write::Delete { key: key(1) });
        overlay.write(Write::Delete { key: key(2) });
        assert_eq!(numbers(&overlay.scan(&key(0), &key(5), 9).unwrap()), [0, 3, 4]);
        assert_eq!(numbers(&overlay.scan_back(&key(0), &key(5), 9).unwrap()), [4, 3, 0]);
    }

    #[test]
    fn the_last_change_of_a_key_is_the_one_that_is_written() {
        let below = below();
        let mut overlay = Overlay::new(&below, 1);
        put(&mut overlay, 1, "first");
        put(&mut overlay, 1, "second");
        overlay.write(Write::Delete { key: key(2) });
        let second = Bytes::from_static(b"second");
        let expected =
            vec![Write::Put { key: key(1), value: second }, Write::Delete { key: key(2) }];
        let mut writes = overlay.into_writes();
        writes.sort_unstable_by_key(|write| write.key().clone());
        assert_eq!(writes, expected);
    }
}
