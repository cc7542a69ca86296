//! What a node says happened on it, for the checkers of whole clusters. The lines are documented in
//! `docs/internals/journal.md`.
//!
//! An event is written when the thing happened and before anybody else can see an effect of it; an acknowledgement
//! right before the answer leaves.

use std::path::Path;

use dag_types::{DatabaseId, Generation, Lineage, ReplicaId};
use serde::Serialize;

/// Takes what happens.
pub trait Journal: Send + Sync {
    /// Whether anything is kept; saves making events that nobody reads.
    fn is_kept(&self) -> bool;

    /// The newest lineage known, for all events from here on.
    fn set_lineage(&self, lineage: Lineage);

    /// Something happened.
    fn write(&self, event: &Event<'_>);
}

/// Which copy a line is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct CopyOf {
    database: u64,
    generation: u32,
    replica: u64,
}

impl CopyOf {
    /// Names a copy.
    pub fn new(database: DatabaseId, generation: Generation, replica: ReplicaId) -> Self {
        Self { database: database.0, generation: generation.0, replica: replica.0 }
    }
}

/// A copy's place in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Candidate,
    Follower,
    Learner,
}

/// What happened. Names and fields are those of `docs/internals/journal.md`.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event<'a> {
    Started {
        store: String,
    },
    Stopped,
    GateOpened(GateLease),
    GateExtended(GateLease),
    GateClosed {
        why: &'a str,
    },
    GrantCommitted {
        grant: u64,
        to_node: u64,
        to_boot: BootOf,
        term: u64,
    },
    Role {
        #[serde(flatten)]
        copy: CopyOf,
        term: u64,
        role: Role,
    },
    Voted {
        #[serde(flatten)]
        copy: CopyOf,
        term: u64,
        voted_for: u64,
    },
    Mounted {
        #[serde(flatten)]
        copy: CopyOf,
        term: u64,
        index: u64,
    },
    Dismounted {
        #[serde(flatten)]
        copy: CopyOf,
        why: &'a str,
    },
    Acknowledged(Acknowledged<'a>),
    ReplicaBorn {
        #[serde(flatten)]
        copy: CopyOf,
        store: String,
        path: &'a Path,
        why: &'a str,
    },
    ReplicaOpened {
        #[serde(flatten)]
        copy: CopyOf,
        store: String,
        path: &'a Path,
    },
    ReplicaClosed {
        #[serde(flatten)]
        copy: CopyOf,
        path: &'a Path,
    },
    ReplicaFailed {
        #[serde(flatten)]
        copy: CopyOf,
        why: &'a str,
    },
    ReplicaRemoved {
        #[serde(flatten)]
        copy: CopyOf,
        why: &'a str,
    },
    Step {
        operation: u64,
        kind: &'a str,
        step: u64,
        term: u64,
        state: StepState,
    },
}

/// How far a step of a long operation is on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    Begun,
    Done,
    Failed,
    Refused,
}

/// A lease on an open gate; times in BOOTTIME nanoseconds.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct GateLease {
    pub grant: u64,
    pub granter: u64,
    pub term: u64,
    pub sent: u64,
    pub ttl: u64,
    pub until: u64,
}

/// A write whose answer leaves now.
#[derive(Debug, Clone, Serialize)]
pub struct Acknowledged<'a> {
    #[serde(flatten)]
    pub copy: CopyOf,
    pub term: u64,
    pub index: u64,
    pub chain: String,
    pub durable: u64,
    pub applied: u64,
    pub request: &'a str,
    /// BOOTTIME nanoseconds.
    pub deadline: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checked: Option<u64>,
}

/// A start of a node.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct BootOf {
    pub counter: u64,
    pub id: u64,
}
