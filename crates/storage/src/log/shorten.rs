//! Makes a log cheap to open after a clean stop.
//!
//! An opening reads every segment in full, because a claim anywhere in it can prove that entries are lost. A log that is
//! about to be closed therefore continues in a small segment, and gives up the others if nobody needs their entries.

use super::job::Work;
use super::{CopyLog, Done};

/// Smaller logs are read in less time than it takes to create a segment.
const LONG_BYTES: u64 = 1 << 20;

impl CopyLog {
    /// Continues in a small segment if the log is long. Entries can still be appended.
    pub fn begin_small_segment(&self, done: Done) {
        let bytes: u64 = self.shared.memory().segments.values().map(|it| it.bytes).sum();
        if bytes <= LONG_BYTES {
            return done(Ok(()));
        }
        self.limit_recycled(0);
        self.shared.request(done, |memory| {
            memory.shortened_after = memory.last.map(|(id, _)| id.index);
            Work::SmallSegment
        });
    }

    /// Lets [`Self::close`] purge through this entry, if [`Self::begin_small_segment`] has found the log to be long.
    /// Returns false if that would still keep a large segment.
    pub fn purge_at_close(&self, through: u64) -> bool {
        let mut memory = self.shared.memory();
        memory.expendable = memory.shortened_after.map(|_| through);
        memory.shortened_after <= Some(through)
    }

    pub(super) fn purge_expendable(&self) {
        let flushed = self.flushed().map(|(id, _)| id.index);
        let through = self.shared.memory().expendable.min(flushed);
        if let Some(id) = through.and_then(|index| self.id_at(index)) {
            self.limit_recycled(0);
            // The close reports a fault of the log.
            let _ = self.purge(id);
        }
    }
}
