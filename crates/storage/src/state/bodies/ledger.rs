//! Decides which bodies become pointers. Every write to the engine goes through here.
//!
//! The log offers a body before it is applied, or after, where the other copies were quicker than this one's disk.
//! Then the body is a row for a moment, and the pointer replaces it while it is still in memory.

use std::collections::{BTreeMap, HashMap};
use std::mem;

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_types::Write;

use super::rows;
use crate::state::{StateError, StateStore};

/// Never walked in a way that shows its order.
type ByKey<T> = HashMap<Bytes, T, foldhash::fast::RandomState>;

#[derive(Default)]
pub(super) struct Ledger {
    /// The files, each with the end of the last body that a pointer ever named.
    pub(super) files: BTreeMap<u64, u64>,
    /// Bytes that became garbage since the files were last surveyed; none: they never were.
    pub(super) freed_bytes: Option<u64>,
    /// Offers since the last flush, and before it. Those of duplicates and of entries that were cut stay untaken.
    offered: [ByKey<BodyPointer>; 2],
    /// The lengths of the bodies that were written as rows since the last flush.
    inline: ByKey<usize>,
    /// Bodies that are being copied, and to which file.
    moving: ByKey<u64>,
}

impl Ledger {
    pub(super) fn with_files(files: BTreeMap<u64, u64>) -> Self {
        Self { files, ..Self::default() }
    }

    /// Writes a batch; gives the bytes of the bodies that became pointers.
    pub(super) fn write(
        &mut self,
        engine: &dyn StateStore,
        batch: Vec<Write>,
    ) -> Result<u64, StateError> {
        let mut writes = Vec::with_capacity(batch.len() + 1);
        let mut pointers = ByKey::default();
        for write in batch {
            let key = write.key();
            if !rows::is_body(key) {
                writes.push(write);
                continue;
            }
            self.moving.remove(key);
            if let Write::Put { value, .. } = &write
                && let Some(pointer) = self.take_offer(key, value)
            {
                pointers.insert(key.clone(), pointer);
                continue;
            }
            pointers.remove(key);
            match &write {
                Write::Put { value, .. } => self.inline.insert(key.clone(), value.len()),
                Write::Delete { .. } => self.inline.remove(key),
            };
            if !self.files.is_empty()
                && let Some(old) = rows::pointer(engine, key)?
            {
                self.free(&old);
                writes.push(Write::Delete { key: rows::pointer_key(key) });
            }
            writes.push(write);
        }
        let pointed = pointers.values().map(|pointer| u64::from(pointer.bytes)).sum();
        self.commit(engine, writes, pointers.into_iter().collect())?;
        Ok(pointed)
    }

    fn take_offer(&mut self, key: &[u8], body: &[u8]) -> Option<BodyPointer> {
        let offer = self.offered.iter_mut().find_map(|offered| offered.remove(key));
        offer.filter(|pointer| pointer.matches(body))
    }

    pub(super) fn take_offers(
        &mut self,
        engine: &dyn StateStore,
        offers: Vec<(Bytes, BodyPointer)>,
    ) -> Result<(), StateError> {
        let mut late = Vec::new();
        for (key, pointer) in offers {
            self.files.entry(pointer.file).or_default();
            if self.inline.contains_key(&key)
                && engine.get(&key)?.is_some_and(|it| pointer.matches(&it))
            {
                late.push((key, pointer));
            } else if let Some(repeated) = self.offered[0].insert(key, pointer) {
                self.free(&repeated);
            }
        }
        self.replace(engine, late)
    }

    /// Makes sure that the next write of this body does not point into the log's file, which may be damaged too.
    pub(super) fn drop_offer(&mut self, key: &[u8]) {
        for offered in &mut self.offered {
            offered.remove(key);
        }
    }

    /// Makes sure that no new pointer names these files.
    pub(super) fn drop_offers(&mut self, files: &[u64]) {
        for offered in &mut self.offered {
            offered.retain(|_, pointer| !files.contains(&pointer.file));
        }
    }

    /// Forgets old offers; gives the keys of the unflushed rows of at least so many bytes.
    pub(super) fn begin_flush(&mut self, bytes_min: usize) -> Vec<Bytes> {
        let [mut young, old] = mem::take(&mut self.offered);
        young.shrink_to_fit();
        self.offered[1] = young;
        old.values().for_each(|pointer| self.free(pointer));
        let large =
            mem::take(&mut self.inline).into_iter().filter(|(_, bytes)| *bytes >= bytes_min);
        let mut keys: Vec<Bytes> = large.map(|(key, _)| key).collect();
        keys.sort_unstable();
        keys
    }

    pub(super) fn begin_move(&mut self, keys: &[Bytes], file: u64) {
        self.moving.extend(keys.iter().map(|key| (key.clone(), file)));
    }

    /// Points to the copies of the bodies that nobody touched meanwhile; gives whether there were any.
    pub(super) fn finish_move(
        &mut self,
        engine: &dyn StateStore,
        file: u64,
        copies: &[(Bytes, BodyPointer)],
    ) -> Result<bool, StateError> {
        let untouched = copies.iter().filter(|(key, _)| self.moving.get(key) == Some(&file));
        let untouched: Vec<_> = untouched.cloned().collect();
        self.moving.retain(|_, to| *to != file);
        self.moving.shrink_to_fit();
        let is_used = !untouched.is_empty();
        self.replace(engine, untouched)?;
        Ok(is_used)
    }

    /// Takes files out of the state that no pointer names.
    pub(super) fn forget_files(
        &mut self,
        engine: &dyn StateStore,
        files: &[u64],
    ) -> Result<(), StateError> {
        self.files.retain(|number, _| !files.contains(number));
        engine.write(
            files.iter().map(|number| Write::Delete { key: rows::file_key(*number) }).collect(),
        )
    }

    fn replace(
        &mut self,
        engine: &dyn StateStore,
        pointers: Vec<(Bytes, BodyPointer)>,
    ) -> Result<(), StateError> {
        if pointers.is_empty() {
            return Ok(());
        }
        let deletions =
            pointers.iter().map(|(key, _)| Write::Delete { key: key.clone() }).collect();
        self.commit(engine, deletions, pointers)
    }

    /// Writes a batch, and behind it pointers with what they need of their files.
    fn commit(
        &mut self,
        engine: &dyn StateStore,
        mut writes: Vec<Write>,
        mut pointers: Vec<(Bytes, BodyPointer)>,
    ) -> Result<(), StateError> {
        pointers.sort_unstable_by_key(|(_, pointer)| (pointer.file, pointer.offset));
        for of_file in pointers.chunk_by(|(_, one), (_, next)| one.file == next.file) {
            let file = of_file[0].1.file;
            let needed = self.files.entry(file).or_default();
            for (key, pointer) in of_file {
                self.inline.remove(key);
                *needed = pointer.end().max(*needed);
                writes.push(rows::pointer_write(key, pointer));
            }
            writes.push(rows::file_write(file, *needed));
        }
        engine.write(writes)
    }

    fn free(&mut self, pointer: &BodyPointer) {
        self.freed_bytes = self.freed_bytes.map(|freed| freed + u64::from(pointer.bytes));
    }
}
