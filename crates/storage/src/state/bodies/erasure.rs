//! Rewrites every body file that holds anything but live bodies and padding, however little it is.
//!
//! What is live follows from the pointers, and the rest of a file is examined, so no count of deletions has to be
//! right, and files that came with a seed or from an earlier release are covered too.

use std::collections::BTreeMap;
use std::ops::Range;

use super::BodyState;
use crate::disk::{BLOCK, OpenMode};
use crate::state::{StateError, StateRead};

const OPERATION: &str = "erase deleted mail from";
/// The files that are rewritten before their space is released.
const FILES_AT_ONCE: usize = 32;

impl BodyState {
    pub(super) fn erase_files(&self, reserve_bytes: u64) -> Result<(), StateError> {
        let mut dirty = self.dirty_files()?;
        while let Some(&(_, next_bytes)) = dirty.last() {
            let free = self.volume.free_bytes(&self.path);
            let free = free.map_err(|error| StateError::io(OPERATION, &error))?;
            // Mail keeps arriving meanwhile, and gets the other half.
            let mut room = free.saturating_sub(reserve_bytes) / 2;
            let mut chosen = Vec::new();
            while chosen.len() < FILES_AT_ONCE
                && let Some((number, live_bytes)) = dirty.pop_if(|(_, live)| *live <= room)
            {
                room -= live_bytes;
                chosen.push(number);
            }
            if chosen.is_empty() {
                return Err(StateError::no_room(next_bytes, room));
            }
            if !self.rewrite(chosen.clone())? {
                // What could not be read was left behind, and fails again here.
                self.each_pointer(|key, at| match chosen.contains(&at.file) {
                    true => self.get(&key).map(drop),
                    false => Ok(()),
                })?;
                return Err(StateError::engine(OPERATION, "a body file is still in use"));
            }
        }
        // Even without a file, the views from before must end before the engine can drop what they see.
        self.retire(Vec::new())
    }

    /// The files with deleted bodies, and their live bytes. The cheapest comes last.
    fn dirty_files(&self) -> Result<Vec<(u64, u64)>, StateError> {
        let numbers: Vec<u64> = self.ledger()?.files.keys().copied().collect();
        let mut files = BTreeMap::new();
        for number in numbers {
            let bytes = self.folder().file_bytes(number);
            if let Some(bytes) = bytes.map_err(|error| StateError::io(OPERATION, &error))? {
                files.insert(number, (bytes, Vec::new()));
            }
        }
        self.each_pointer(|_, pointer| {
            if let Some((_, extents)) = files.get_mut(&pointer.file) {
                extents.push(pointer.offset..pointer.end());
            }
            Ok(())
        })?;
        let mut dirty = Vec::new();
        for (number, (bytes, mut extents)) in files {
            extents.sort_unstable_by_key(|extent| extent.start);
            if !self.is_padding(number, &gaps(&extents, bytes))? {
                dirty.push((number, extents.iter().map(|it| it.end - it.start).sum()));
            }
        }
        dirty.sort_unstable_by_key(|(number, live_bytes)| (u64::MAX - live_bytes, *number));
        Ok(dirty)
    }

    /// An append is padded with zeroes to the end of its last block. A small body can fill the same place.
    fn is_padding(&self, number: u64, gaps: &[Range<u64>]) -> Result<bool, StateError> {
        let block = BLOCK as u64;
        if !gaps.iter().all(|gap| gap.end - gap.start < block && gap.end.is_multiple_of(block)) {
            return Ok(false);
        }
        let (folder, io) = (self.folder(), |error| StateError::io(OPERATION, &error));
        let file = folder.disk.open(&folder.path_of(number), OpenMode::Read).map_err(io)?;
        let mut buffer = [0; BLOCK];
        for gap in gaps {
            let bytes = &mut buffer[..(gap.end - gap.start) as usize];
            if file.read_at(bytes, gap.start).is_err() || bytes.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// What sorted extents leave of a file. Those beyond its length were appended after it was measured.
fn gaps(extents: &[Range<u64>], file_bytes: u64) -> Vec<Range<u64>> {
    let ends = [0].into_iter().chain(extents.iter().map(|extent| extent.end));
    let starts = extents.iter().map(|extent| extent.start.min(file_bytes)).chain([file_bytes]);
    ends.zip(starts).map(|(end, start)| end..start).filter(|gap| !gap.is_empty()).collect()
}
