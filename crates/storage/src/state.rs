//! The seam to a copy's state: an ordered map whose batches are atomic.
//!
//! Two implementations: RocksDB with its own log switched off ([`rocks`]), and an ordered map for
//! simulations ([`map`]). Both lose everything that was not flushed when the process or the power
//! ends; Raft's log brings it back. What comes back is always what the first so many batches made,
//! never a part of a batch.
//!
//! The first byte of a key names its table, and the table decides how its records are kept
//! ([`Family`]). The first table belongs to this crate and to `replication`; its first row is the
//! applied position ([`applied`]), which is written in the same batch as its effects: that row is
//! how a state says which entries it holds.
//!
//! ```text
//!  write ──► memory ──(flush: the log first, then this, then "flushed")──► files
//!               │                                                            │
//!              get, scan, snapshot                                        checkpoint
//! ```
//!
//! Every value carries a frame with a checksum over its key and itself, added when it is written
//! and checked whenever it is read, so that a value that rotted, or came back under another key,
//! is a [`StateError::Corrupt`] and never an answer.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_types::Write;
use thiserror::Error;

use crate::body_file::BodyFile;
use crate::disk::FileLoss;

mod applied;
pub mod bodies;
mod family;
pub mod gaps;
pub mod map;
pub mod rocks;
pub mod salvage;
mod tree;

pub use applied::{APPLIED_KEY, Position, applied, applied_write};
pub use bodies::{Damage, DamageKind};
pub use family::Family;
pub use rocks::Tidied;

/// A key and its value, as a scan gives them.
pub type Row = (Bytes, Bytes);

/// A fault of the state, never of what was asked. Except for a bad body, the copy fails and is reseeded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum StateError {
    /// One row of a body cannot be read. The rest of the state is not affected.
    #[error("a message body is damaged: {detail}")]
    BadBody {
        /// The row's key.
        key: Bytes,
        /// Why it cannot be read.
        kind: DamageKind,
        /// Where it is stored, and what is wrong.
        detail: String,
    },
    /// A record's checksum or frame does not fit its key.
    #[error("record {key} is corrupt: {detail}")]
    Corrupt {
        /// The key, in hexadecimal.
        key: String,
        /// What does not fit.
        detail: String,
    },
    /// A file of the state is damaged or missing.
    #[error("{operation} the state: its files are corrupt: {detail}")]
    Damaged {
        /// Verb, as in "read".
        operation: &'static str,
        /// The engine's own words.
        detail: String,
    },
    /// The volume is full. Writes should have been refused long before.
    #[error(
        "{operation} the state: the volume is full ({detail}); free up space, then restart holdfastd"
    )]
    Full {
        /// Verb, as in "flush".
        operation: &'static str,
        /// The engine's own words.
        detail: String,
    },
    /// The engine failed.
    #[error("{operation} the state: {detail}")]
    Engine {
        /// Verb, as in "read".
        operation: &'static str,
        /// The engine's own words.
        detail: String,
    },
}

impl StateError {
    fn corrupt(key: &[u8], detail: impl ToString) -> Self {
        Self::Corrupt { key: hex(key), detail: detail.to_string() }
    }

    fn damaged(operation: &'static str, detail: impl ToString) -> Self {
        Self::Damaged { operation, detail: detail.to_string() }
    }

    fn engine(operation: &'static str, detail: impl ToString) -> Self {
        Self::Engine { operation, detail: detail.to_string() }
    }

    fn no_room(needed_bytes: u64, room_bytes: u64) -> Self {
        let detail = format!(
            "rewriting its files needs {} MiB, and {} MiB are available",
            needed_bytes.div_ceil(1 << 20),
            room_bytes >> 20
        );
        Self::Full { operation: "erase deleted mail from", detail }
    }

    fn io(operation: &'static str, error: &std::io::Error) -> Self {
        if crate::disk::is_full(error) {
            return Self::Full { operation, detail: error.to_string() };
        }
        Self::engine(operation, error)
    }
}

/// Reads at one moment: of the store itself, or of a snapshot.
pub trait StateRead: Send + Sync {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;
    /// As much of a range as the value of a key has. Of a body in a body file the rest is not read.
    fn get_range(&self, key: &[u8], range: Range<usize>) -> Result<Option<Bytes>, StateError> {
        Ok(self.get(key)?.map(|value| part_of(&value, range)))
    }
    /// Rows with `from <= key < to` in order, at most `limit`.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError>;
    /// The same for a reader that comes by once, and reads everything: it leaves nothing in caches,
    /// where it would find it again instead of on the disk.
    fn scan_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.scan(from, to, limit)
    }
    /// The same from the end: the greatest keys first.
    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError>;
    /// Notes a row of a body that was read without an error, and then failed a check of its reader.
    fn note_bad_body(&self, _key: &Bytes) {}
}

/// Plain rows without frames, for the tests of what reads a state.
impl StateRead for BTreeMap<Bytes, Bytes> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        let rows = self.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        Ok(rows.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        Ok(self.scan(from, to, usize::MAX)?.into_iter().rev().take(limit).collect())
    }
}

/// The state of one copy.
pub trait StateStore: StateRead + 'static {
    /// Writes all of it or nothing. Not durable before [`StateStore::flush`]. Never waits for disk.
    fn write(&self, batch: Vec<Write>) -> Result<(), StateError>;
    /// Tells of bodies that are durable in a file of the log, by the keys that they may be written under. A state
    /// may point there instead of writing them again; what it answers does not change. May wait for the disk.
    fn offer_bodies(&self, _file: &Arc<BodyFile>, _bodies: Vec<(Bytes, BodyPointer)>) {}
    /// Returns the bad bodies that the readers of this state and of its snapshots have met since the last call.
    fn take_damage(&self) -> Damage {
        Damage::default()
    }
    /// Stores other bytes for a row of a body that the state has. Returns false, and does nothing, if it has no such
    /// row. The caller has verified the bytes. They are not durable before [`StateStore::flush`].
    fn mend_body(&self, _key: Bytes, _value: Bytes) -> Result<bool, StateError> {
        Ok(false)
    }
    /// Makes everything written before this call durable; blocks, so it runs on the flusher.
    ///
    /// After an error the store takes no more writes: a flush that failed is never tried again.
    fn flush(&self) -> Result<(), StateError>;
    /// Bytes that a flush would write now; 0 exactly where there is nothing to flush.
    fn unflushed_bytes(&self) -> u64;
    /// The state as it is now, unchanged by later writes.
    ///
    /// A snapshot keeps the store open: a copy's folder can be opened again, or given away, only
    /// after its store and all its snapshots were dropped.
    fn snapshot(&self) -> Arc<dyn StateRead>;
    /// Flushes, then makes a second copy of the files in `folder` (hard links where possible).
    /// The folder must not exist yet. The copy holds at least what was written before this call.
    fn checkpoint(&self, folder: &Path) -> Result<(), StateError>;
    /// Gets back the space of deleted bodies where that pays, and says what it did. It may block
    /// for minutes while the rest of the state goes on as usual, so it runs on a thread that has
    /// nothing else to do, now and then, for one copy of a volume at a time.
    fn tidy_if_due(&self) -> Result<Option<Tidied>, StateError> {
        Ok(None)
    }
    /// The first step of an erasure: rewrites every body file that holds a deleted body, and leaves at least
    /// `reserve_bytes` free on the volume. Blocks like [`StateStore::tidy_if_due`]. It fails with
    /// [`StateError::BadBody`] if such a file also holds a live body that cannot be read.
    fn erase_bodies(&self, _reserve_bytes: u64) -> Result<(), StateError> {
        Ok(())
    }
    /// The second step: rewrites the engine's files without the rows that were deleted before the first, using at most
    /// `room_bytes` of extra space. Returns false, and does nothing, while an older snapshot can still read them.
    fn erase_rows(&self, _room_bytes: u64) -> Result<bool, StateError> {
        Ok(true)
    }
    /// Roughly the bytes of its files.
    fn stored_bytes(&self) -> u64 {
        0
    }
    /// Checks that every file that the state needs is still stored under its path. May wait for the disk.
    fn check_files(&self) -> Result<(), FileLoss> {
        Ok(())
    }
    /// Breaks off a pass of [`StateStore::tidy_if_due`], because the state is to be closed. Nothing
    /// is flushed or tidied any more afterwards.
    fn end_work(&self) {}
}

/// Makes and opens the states of a node's copies: RocksDB, or maps on a simulated disk.
pub trait StateEngine: Send + Sync + 'static {
    /// Makes an empty state in a folder that holds none, and opens it.
    fn create(&self, folder: &Path) -> Result<Arc<dyn StateStore>, StateError>;
    /// Opens the state in a folder. Where there is none it is an error: a state that is gone must
    /// never come back as an empty one.
    fn open(&self, folder: &Path) -> Result<Arc<dyn StateStore>, StateError>;
    /// Opens the state in a folder for reading, as often at a time as wanted, and changes nothing
    /// there. Only for a folder that nobody writes to: a checkpoint.
    fn open_read_only(&self, folder: &Path) -> Result<Arc<dyn StateRead>, StateError> {
        Ok(self.open(folder)?)
    }
    /// Makes a new state in `to` from whatever is readable in `from`, which nobody has open and which stays as it is.
    /// Where a row is unreadable, the new state lacks it or has an earlier value. It is flushed and closed on return.
    /// Returns false if anything unreadable was met.
    fn salvage(&self, from: &Path, to: &Path, pace: salvage::Pace<'_>) -> Result<bool, StateError> {
        salvage::copy_rows(&*self.open_read_only(from)?, &*self.create(to)?, pace).map(|()| true)
    }
}

/// As much of a range as a value has.
fn part_of(value: &Bytes, range: Range<usize>) -> Bytes {
    let end = range.end.min(value.len());
    value.slice(range.start.min(end)..end)
}

/// A key as people see it.
fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold(String::with_capacity(bytes.len() * 2), |text, byte| text + &format!("{byte:02x}"))
}

/// Checks the frame of what was found under a key.
fn unframe(key: &[u8], framed: &Bytes) -> Result<Bytes, StateError> {
    dag_format::value::payload(key, framed).map_err(|error| StateError::corrupt(key, error))
}

/// What a row costs in memory beside its key and value: a node of the list and the allocator.
const ROW_OVERHEAD: u64 = 64;

/// Bytes that a row, or the deletion of one, adds to what a flush would write.
fn cost(key_bytes: usize, value: Option<&Bytes>) -> u64 {
    (key_bytes + value.map_or(0, Bytes::len)) as u64 + ROW_OVERHEAD
}
