//! What was asked of a log and is not durable yet.

use dag_format::log::{SplitBody, entry_record_bytes};
use dag_types::Chain;

use super::types::{Done, LogEntry, Position, VoteRecord};

/// An entry with its chain.
#[derive(Debug, Clone)]
pub(super) struct Stamped {
    pub(super) entry: LogEntry,
    pub(super) chain: Chain,
    /// What of its payload went to a body file.
    pub(super) bodies: Vec<SplitBody>,
}

/// What a job writes.
#[derive(Debug)]
pub(super) enum Work {
    Append(Vec<Stamped>),
    Truncate(Option<Position>),
    Vote(VoteRecord),
    Purge {
        point: Position,
        begins_anew: bool,
    },
    /// No record: its batch starts a new segment, and the next bodies a new file.
    Roll,
    /// No record: its batch starts a segment of the smallest size.
    SmallSegment,
    /// Nothing: it is done when everything before it is durable.
    Sync,
}

/// A job; the log's jobs are written in the order in which they came.
pub(super) struct Job {
    pub(super) work: Work,
    pub(super) done: Option<Done>,
}

impl Stamped {
    pub(super) fn record_bytes(&self) -> usize {
        entry_record_bytes(self.entry.payload.len(), &self.bodies)
    }

    pub(super) fn position(&self) -> Position {
        (self.entry.id, self.chain)
    }
}
