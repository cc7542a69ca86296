//! Gets back the space of deleted bodies in body files.
//!
//! A pass chooses files that are half garbage, or many and small, and moves what lives in them. Counters only say
//! when to look. A file loses its name after all of this, in this order:
//!
//! 1. No new pointer can name it: it is sealed, and its offers are dropped.
//! 2. A walk over all pointers finds none that does.
//! 3. The state is flushed.
//! 4. Every view from before has ended. Checkpoints have names of their own.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_types::Mutant;

use super::rows::{self, POINTERS};
use super::{BodyState, Flushing, lock};
use crate::body_file::BodyRules;
use crate::disk::OpenMode;
use crate::state::{StateError, Tidied};

/// Pointers that are read at a time.
const PAGE_ROWS: usize = 1024;
/// The files are surveyed when this part of their bytes was freed.
const FREED_PART: u64 = 64;
/// A file below this part of a full one is small, and more than so many of them are merged.
const SMALL_PART: u64 = 16;
const SMALL_FILES_MAX: usize = 64;

/// How much of a file lives.
#[derive(Clone, Copy)]
struct Usage {
    number: u64,
    bytes: u64,
    live_bytes: u64,
}

impl BodyState {
    pub(super) fn tidy_files(&self) -> Result<Option<Tidied>, StateError> {
        self.remove_unread(&mut lock(&self.flushing))?;
        let Some(numbers) = self.due()? else { return Ok(None) };
        // A pass that failed is due again.
        self.pass(&numbers).inspect_err(|_| lock(&self.ledger).freed_bytes = None)
    }

    /// All files, if it is time to survey them.
    fn due(&self) -> Result<Option<Vec<u64>>, StateError> {
        let (mut ledger, rules) = (self.ledger()?, self.volume.options().bodies);
        let sizes = ledger.files.values().copied();
        let worth = rules.garbage_bytes_min.max(sizes.clone().sum::<u64>() / FREED_PART);
        let is_due =
            ledger.freed_bytes.is_none_or(|freed| freed >= worth) || too_many_small(sizes, rules);
        if !is_due || ledger.files.is_empty() {
            return Ok(None);
        }
        ledger.freed_bytes = Some(0);
        Ok(Some(ledger.files.keys().copied().collect()))
    }

    fn pass(&self, numbers: &[u64]) -> Result<Option<Tidied>, StateError> {
        let usages = self.survey(numbers)?;
        let wanted = wasteful(&usages, self.volume.options().bodies);
        let free = self.volume.free_bytes(&self.path);
        let room = free.map_err(|error| StateError::io("tidy", &error))? / 2;
        let fitting = wanted.iter().scan(room, |room, usage| {
            *room = room.checked_sub(usage.live_bytes)?;
            Some(usage.number)
        });
        let chosen: Vec<u64> = fitting.collect();
        if chosen.len() < wanted.len() {
            lock(&self.ledger).freed_bytes = None;
        }
        if chosen.is_empty() {
            return Ok(None);
        }
        self.rewrite(chosen)?;
        let files = &self.ledger()?.files;
        let tidied = Tidied {
            bytes_before: usages.iter().map(|usage| usage.bytes).sum(),
            bytes_after: files.values().sum(),
            files_after: files.len() as u64,
        };
        tracing::info!(?tidied, "reclaimed the space of deleted message bodies");
        Ok(Some(tidied))
    }

    /// Moves the live bodies out of these files, and retires them. Returns whether all of them were retired.
    pub(super) fn rewrite(&self, mut chosen: Vec<u64>) -> Result<bool, StateError> {
        chosen.sort_unstable();
        self.seal(&chosen);
        lock(&self.flushing).growing.take_if(|file| chosen.contains(&file.number()));
        self.ledger()?.drop_offers(&chosen);
        self.move_out_of(&chosen)?;
        let empty = self.survey(&chosen)?.into_iter().filter(|usage| usage.live_bytes == 0);
        let empty: Vec<u64> = empty.map(|usage| usage.number).collect();
        let is_complete = empty.len() == chosen.len();
        self.retire(empty).map(|()| is_complete)
    }

    fn survey(&self, numbers: &[u64]) -> Result<Vec<Usage>, StateError> {
        let mut usages = BTreeMap::new();
        for &number in numbers {
            let bytes = self.folder().file_bytes(number);
            let bytes = bytes.map_err(|error| StateError::io("tidy", &error))?.unwrap_or(0);
            usages.insert(number, Usage { number, bytes, live_bytes: 0 });
        }
        self.each_pointer(|_, pointer| {
            if let Some(usage) = usages.get_mut(&pointer.file) {
                usage.live_bytes += u64::from(pointer.bytes).max(1);
            }
            Ok(())
        })?;
        Ok(usages.into_values().collect())
    }

    fn move_out_of(&self, sorted: &[u64]) -> Result<(), StateError> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        self.each_pointer(|key, pointer| {
            if sorted.binary_search(&pointer.file).is_ok() {
                keys.push(key);
                bytes += u64::from(pointer.bytes);
            }
            if bytes >= self.volume.options().bodies.file_bytes {
                self.relocate(&mem::take(&mut keys))?;
                bytes = 0;
            }
            Ok(())
        })?;
        self.relocate(&keys)
    }

    pub(super) fn each_pointer(
        &self,
        mut visit: impl FnMut(Bytes, BodyPointer) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let mut from = vec![POINTERS];
        while !self.ended.load(Ordering::Relaxed) {
            let page = self.rows.scan_once(&from, &[POINTERS + 1], PAGE_ROWS)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            from = [last, &[0][..]].concat();
            for row in &page {
                let (key, pointer) = rows::parse_pointer(row)?;
                visit(key, pointer)?;
            }
        }
        Err(StateError::engine("tidy", "it is being closed"))
    }

    pub(super) fn retire(&self, numbers: Vec<u64>) -> Result<(), StateError> {
        let mut flushing = lock(&self.flushing);
        self.ledger()?.forget_files(&*self.rows, &numbers)?;
        self.flush_locked(&mut flushing)?;
        let readers = Arc::downgrade(&mem::take(&mut *lock(&self.readers)));
        flushing.retired.push_back((readers, numbers));
        self.remove_unread(&mut flushing)
    }

    /// Removes the retired files that no view can read any more.
    pub(super) fn remove_unread(&self, flushing: &mut Flushing) -> Result<(), StateError> {
        let retired = &mut flushing.retired;
        let (folder, io) = (self.folder(), |error| StateError::io("tidy", &error));
        while let Some((readers, numbers)) = retired.front()
            && readers.strong_count() == 0
        {
            for &number in numbers {
                if Mutant::BodyFreedUnderSnapshot.planted() {
                    let file = folder.disk.open(&folder.path_of(number), OpenMode::Stream);
                    file.and_then(|file| file.set_len(0)).map_err(io)?;
                }
                folder.remove(number).map_err(io)?;
            }
            retired.pop_front();
        }
        Ok(())
    }
}

fn too_many_small(sizes: impl Iterator<Item = u64>, rules: BodyRules) -> bool {
    sizes.filter(|bytes| *bytes < rules.file_bytes / SMALL_PART).count() > SMALL_FILES_MAX
}

/// The files that it pays to rewrite, the cheapest first.
fn wasteful(usages: &[Usage], rules: BodyRules) -> Vec<Usage> {
    let merges = too_many_small(usages.iter().map(|usage| usage.bytes), rules);
    let pays = |Usage { bytes, live_bytes, .. }: &Usage| {
        *live_bytes == 0
            || bytes.saturating_sub(*live_bytes) >= rules.garbage_bytes_min.max(*live_bytes)
            || (merges && *bytes < rules.file_bytes / SMALL_PART)
    };
    let mut wasteful: Vec<Usage> = usages.iter().copied().filter(pays).collect();
    wasteful.sort_by_key(|usage| usage.live_bytes);
    wasteful
}
