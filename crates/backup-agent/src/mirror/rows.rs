//! The mailboxes' rows. Each mailbox's digest and references to bodies change in the same write as its rows, so they
//! are right wherever a crash interrupts a change.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use backup::MailboxRef;
use backup_rules::Slot;
use bytes::Bytes;
use dag_types::Write;
use mailbox::Digest;
use mailbox::backup::{RowSum, body_of};
use mailbox::keys::{self, BodyDigest};
use mailbox::records::MailboxRecord;
use storage::state::{Row, StateError, StateRead, StateStore};

use super::{UNFLUSHED_BYTES, after, reference, table};
use crate::source::pages;

const PAGE_ROWS: usize = 1_000;
/// The table and the mailbox.
const PREFIX_BYTES: usize = 18;

fn key(table: u8, slot: Slot, rest: &[u8]) -> Bytes {
    [&[table][..], &reference(slot).to_bytes(), rest].concat().into()
}

/// The rows of a mailbox whose keys are at least `from`.
fn page(store: &dyn StateRead, slot: Slot, from: &[u8]) -> Result<Vec<Row>, StateError> {
    // No table of a mailbox has the byte 0xff.
    let (from, to) = (key(table::ROW, slot, from), key(table::ROW, slot, &[0xff]));
    let rows = store.scan_once(&from, &to, PAGE_ROWS)?;
    Ok(rows.into_iter().map(|(key, value)| (key.slice(PREFIX_BYTES..), value)).collect())
}

/// The rows at one moment.
#[derive(Clone)]
pub struct Snapshot(Arc<dyn StateRead>);

impl Snapshot {
    pub(super) fn new(store: Arc<dyn StateRead>) -> Self {
        Self(store)
    }

    pub fn get(&self, slot: Slot, row: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.0.get(&key(table::ROW, slot, row))
    }

    /// The mailbox's own record.
    pub fn record(&self, slot: Slot) -> anyhow::Result<Option<MailboxRecord>> {
        pages::record(slot.mailbox, self.get(slot, &keys::mailbox(slot.mailbox))?)
    }

    /// Whether a row of the mailbox references this body.
    pub fn references(&self, slot: Slot, body: &BodyDigest) -> Result<bool, StateError> {
        Ok(self.0.get(&key(table::BODY, slot, body))?.is_some())
    }

    /// All rows of a mailbox, in the order of their keys.
    pub fn rows(&self, slot: Slot) -> Cursor {
        Cursor { store: self.0.clone(), slot, page: VecDeque::new(), next: Some(Vec::new()) }
    }

    /// The digest of every mailbox that has rows.
    pub fn digests(&self) -> Result<BTreeMap<Slot, Digest>, StateError> {
        let read = |(key, value): Row| {
            Some((super::slot(MailboxRef::from_bytes(&key[1..])?), value[..].try_into().ok()?))
        };
        let rows = self.0.scan_once(&[table::SUM], &[table::SUM + 1], usize::MAX)?;
        Ok(rows.into_iter().filter_map(read).collect())
    }
}

/// The rows of one mailbox.
pub struct Cursor {
    store: Arc<dyn StateRead>,
    slot: Slot,
    page: VecDeque<Row>,
    next: Option<Vec<u8>>,
}

impl Cursor {
    /// The next row, if its key passes the test.
    pub fn next_if(&mut self, test: impl Fn(&Bytes) -> bool) -> Result<Option<Row>, StateError> {
        if self.page.is_empty() {
            self.page = self.next_page()?.into();
        }
        Ok(self.page.pop_front_if(|(key, _)| test(key)))
    }

    /// The next rows. It is empty at the end.
    pub fn next_page(&mut self) -> Result<Vec<Row>, StateError> {
        let Some(from) = &self.next else { return Ok(Vec::new()) };
        let rows = page(&*self.store, self.slot, from)?;
        self.next = rows.get(PAGE_ROWS - 1).map(|(key, _)| after(key));
        Ok(rows)
    }
}

/// Changes of rows. They reach the store in order and in parts, and the last with [`Self::finish`].
pub struct Batch<'a> {
    store: &'a dyn StateStore,
    pending: HashMap<Bytes, Option<Bytes>>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(store: &'a dyn StateStore) -> Self {
        Self { store, pending: HashMap::new() }
    }

    /// Sets or deletes a row. Repeating this changes nothing.
    pub fn write(&mut self, slot: Slot, write: Write) -> anyhow::Result<()> {
        let (row, new) = match write {
            Write::Put { key, value } => (key, Some(value)),
            Write::Delete { key } => (key, None),
        };
        let stored = key(table::ROW, slot, &row);
        let (old, mut sum) = (self.get(&stored)?, RowSum::from_digest(self.digest(slot)?));
        if let Some(old) = &old {
            sum.subtract(&row, old);
            self.count_body(slot, &row, old, -1)?;
        }
        if let Some(new) = &new {
            sum.add(&row, new);
            self.count_body(slot, &row, new, 1)?;
        }
        let sum = (sum != RowSum::default()).then(|| Bytes::copy_from_slice(&sum.digest()));
        self.pending.extend([(key(table::SUM, slot, &[]), sum), (stored, new)]);
        if self.pending.len() >= PAGE_ROWS {
            self.send()?;
        }
        Ok(())
    }

    /// Deletes all rows of a mailbox.
    pub fn clear(&mut self, slot: Slot) -> anyhow::Result<()> {
        let mut from = Vec::new();
        self.send()?;
        loop {
            let rows = page(self.store, slot, &from)?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            from = after(last);
            rows.into_iter().try_for_each(|(key, _)| self.write(slot, Write::Delete { key }))?;
        }
    }

    /// The digest of the mailbox's rows, with the changes so far.
    pub fn digest(&self, slot: Slot) -> Result<Digest, StateError> {
        let stored = self.get(&key(table::SUM, slot, &[]))?;
        Ok(stored.and_then(|it| it[..].try_into().ok()).unwrap_or_default())
    }

    pub fn finish(mut self) -> Result<(), StateError> {
        self.send()
    }

    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, StateError> {
        self.pending.get(key).map_or_else(|| self.store.get(key), |value| Ok(value.clone()))
    }

    fn count_body(&mut self, slot: Slot, row: &[u8], value: &[u8], by: i64) -> anyhow::Result<()> {
        let Some(body) = body_of(row, value)? else { return Ok(()) };
        let key = key(table::BODY, slot, &body.digest);
        let old =
            self.get(&key)?.and_then(|it| it[..].try_into().ok()).map_or(0, i64::from_le_bytes);
        let new = (old + by > 0).then(|| Bytes::copy_from_slice(&(old + by).to_le_bytes()));
        self.pending.insert(key, new);
        Ok(())
    }

    fn send(&mut self) -> Result<(), StateError> {
        self.store.write(self.pending.drain().map(|(key, value)| write(key, value)).collect())?;
        match self.store.unflushed_bytes() > UNFLUSHED_BYTES as u64 {
            true => self.store.flush(),
            false => Ok(()),
        }
    }
}

pub(super) fn write(key: Bytes, value: Option<Bytes>) -> Write {
    match value {
        Some(value) => Write::Put { key, value },
        None => Write::Delete { key },
    }
}
