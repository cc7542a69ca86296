//! Applies entries of a copy's log to its state while no group runs on the copy.
//!
//! After a crash, the state lacks everything since its last flush. A group that is started on such a
//! copy catches up by itself, but its start then takes as long and cannot be interrupted. A caller
//! with other duties runs a [`Replay`] first, one batch at a time.

use bytes::Bytes;
use dag_types::LogId;
use openraft::EntryPayload;
use storage::log::{CopyLog, LogEntry, LogFault, StoredEntry};
use storage::state::{self, StateStore};

use crate::copy_store::OpenCopy;
use crate::log_store::committed_in_log;
use crate::machine::{Machine, MachineFault};
use crate::offload::caught;
use crate::state_machine::{Seen, apply_batch};
use crate::types::{Payload, RaftEntry, raft_log_id};
use crate::wire::payload_of;

/// Bytes of log that are held in memory at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// A range of log entries that remain to be applied.
pub struct Replay {
    /// The index of the next entry to apply.
    next: u64,
    /// The index after the last entry to apply.
    end: u64,
    /// The entries that were read last, of which the first `consumed` are applied.
    chunk: Vec<RaftEntry>,
    consumed: usize,
}

impl Replay {
    /// The entries that a copy knows to be committed and that its state lacks.
    pub fn of_committed(copy: &OpenCopy) -> Result<Self, MachineFault> {
        let next = state::applied(&*copy.state())?.map_or(0, |(at, _)| at.index + 1);
        let end = committed_in_log(copy.log()).map_or(0, |committed| committed.index + 1);
        Ok(Self::between(next, end))
    }

    pub(crate) fn between(next: u64, end: u64) -> Self {
        Self { next, end, chunk: Vec::new(), consumed: 0 }
    }

    /// The number of entries that are not applied yet.
    pub fn remaining(&self) -> u64 {
        self.end.saturating_sub(self.next)
    }

    /// Whether every entry is applied.
    pub fn is_done(&self) -> bool {
        self.remaining() == 0
    }

    /// Applies the next batch, and blocks meanwhile. After an error, the copy is Failed.
    pub fn step(&mut self, machine: &dyn Machine, copy: &OpenCopy) -> Result<(), MachineFault> {
        caught(|| self.apply_next(machine, copy.log(), &*copy.state()))
            .map_err(MachineFault::new)?
    }

    pub(crate) fn apply_next(
        &mut self,
        machine: &dyn Machine,
        log: &CopyLog,
        state: &dyn StateStore,
    ) -> Result<(), MachineFault> {
        if self.consumed == self.chunk.len() {
            let read = log.read_stored(self.next, self.end, CHUNK_BYTES);
            let entries = read.map_err(|fault| MachineFault::new(fault.to_string()))?;
            self.chunk = entries.into_iter().map(decode_stored).collect::<Result<_, _>>()?;
            self.consumed = 0;
        }
        let entries = &self.chunk[self.consumed..];
        if entries.is_empty() {
            return Err(MachineFault::new(format!("the log has no entry {}", self.next)));
        }
        let (replies, _) =
            apply_batch(Some(machine), log, state, Seen::read(state)?, entries, None)?;
        self.consumed += replies.len();
        self.next += replies.len() as u64;
        Ok(())
    }
}

pub(crate) fn decode(entry: LogEntry) -> Result<RaftEntry, MachineFault> {
    let payload = payload_of(u32::from(entry.kind), entry.payload).map_err(|detail| {
        MachineFault::new(format!("entry {} of the log: {detail}", entry.id.index))
    })?;
    Ok(RaftEntry { log_id: raft_log_id(entry.id), payload })
}

/// Decodes an entry that is to be applied. One with a bad body becomes a placeholder without a payload, so that its
/// zeroes can reach nothing but [`apply_batch`], which turns them into gaps.
pub(crate) fn decode_stored(stored: StoredEntry) -> Result<RaftEntry, MachineFault> {
    if stored.bad_body.is_none() {
        return decode(stored.entry);
    }
    Ok(placeholder(stored.entry.id))
}

/// Stands for a normal entry whose payload has to be read from the log.
pub(crate) fn placeholder(id: LogId) -> RaftEntry {
    RaftEntry { log_id: raft_log_id(id), payload: EntryPayload::Normal(Payload(Bytes::new())) }
}

pub(crate) fn is_placeholder(entry: &RaftEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(Payload(payload)) if payload.is_empty())
}

/// Reads the entry behind a placeholder, and says whether it still has zeroes for bodies.
pub(crate) fn read_again(log: &CopyLog, index: u64) -> Result<(RaftEntry, bool), MachineFault> {
    let failed = |fault: LogFault| MachineFault::new(fault.to_string());
    let stored = log.read_stored(index, index + 1, 0).map_err(failed)?.pop();
    let StoredEntry { entry, bad_body } = stored.ok_or_else(|| failed(LogFault::Gone { index }))?;
    Ok((decode(entry)?, bad_body.is_some()))
}

#[cfg(test)]
#[path = "replay_test.rs"]
mod tests;
