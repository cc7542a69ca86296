//! The decisions about the spool that could lose mail: when a shadow may go, and when a queue is abandoned.

use crate::keys::SpoolId;
use crate::records::QueueRecord;

/// A queue without a heartbeat for longer is silent.
const SILENCE_MS: u64 = 30_000;

/// What a server knows about one shadow of its queue.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// Another server has taken the message over.
    pub is_ceded: bool,
    /// The mail server has its entry.
    pub is_queued: bool,
    /// This very queue has had the entry, and has since been neither rolled back nor damaged.
    pub was_queued: bool,
}

/// What a server does about one shadow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Keeps it current.
    Follow,
    /// Removes it from the spool.
    Remove,
    /// Hands the message to the mail server.
    Submit,
    /// Deletes the entry from the mail server's queue.
    DeleteEntry,
}

/// A missing entry proves that the mail server has finished only if this queue is known to have had it.
pub fn decide(seen: Observation) -> Action {
    match seen {
        Observation { is_ceded: true, is_queued: true, .. } => Action::DeleteEntry,
        Observation { is_queued: true, .. } => Action::Follow,
        Observation { is_ceded: true, .. } | Observation { was_queued: true, .. } => Action::Remove,
        Observation { .. } => Action::Submit,
    }
}

/// How far a round got with the entries that have no shadow. A bounce or a requeued message must get its shadow before
/// the message that it came from loses its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Adoption {
    Complete,
    /// An entry has left its place during the round. If it has only moved, the next round finds it.
    Uncertain,
    /// Entries are left for the next round.
    Unfinished,
}

impl Adoption {
    /// Whether a finished shadow may go. A busy queue makes every round uncertain, so that delays it by one round only.
    pub fn permits_removal(self, was_kept_in_previous_round: bool) -> bool {
        self == Self::Complete || (self == Self::Uncertain && was_kept_in_previous_round)
    }

    /// Whether a missing message may be queued. One that had an entry here may be among the requeued ones that are left.
    pub fn permits_submission(self, had_entry: bool) -> bool {
        self != Self::Unfinished || !had_entry
    }
}

/// Whether a queue's heartbeats have stopped. A heartbeat in the future is as old as one in the past.
pub fn is_silent(queue: &QueueRecord, now_ms: u64) -> bool {
    now_ms.abs_diff(queue.heard_ms) > SILENCE_MS
}

/// A queue that `survivor` should take over: one whose node has left the DAG, or that has had no heartbeat for
/// `takeover_ms`. The survivor must have been heard all that time, so that an outage of the spool abandons no queue.
pub fn abandoned<'q>(
    queues: &'q [(SpoolId, QueueRecord)],
    survivor: &SpoolId,
    now_ms: u64,
    takeover_ms: u64,
    is_member: impl Fn(&[u8]) -> bool,
) -> Option<&'q SpoolId> {
    let has_left = |it: &QueueRecord| !it.node_store.is_empty() && !is_member(&it.node_store);
    let (_, own) = queues.iter().find(|(id, _)| id == survivor)?;
    if is_silent(own, now_ms) || has_left(own) {
        return None;
    }
    let has_watched = own.heard_ms.saturating_sub(own.heard_since_ms) >= takeover_ms;
    let is_dead =
        |it: &QueueRecord| has_watched && own.heard_ms.abs_diff(it.heard_ms) >= takeover_ms;
    let mut others = queues.iter().filter(|(id, _)| id != survivor);
    others.find(|(_, it)| has_left(it) || (it.messages > 0 && is_dead(it))).map(|(id, _)| id)
}
