//! The records of restores, holds and erasures.

use dag_types::{DagId, MailboxId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Error, MarkKind, text};

/// The content of an object under `marks/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mark {
    Restore(Restore),
    Hold(Hold),
    Erasure(Erasure),
}

impl Mark {
    pub(crate) fn kind(&self) -> MarkKind {
        match self {
            Self::Restore(_) => MarkKind::Restore,
            Self::Hold(_) => MarkKind::Hold,
            Self::Erasure(erasure) => MarkKind::Erasure(erasure.mailbox),
        }
    }
}

/// A restore has started or finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// When the mark was written.
    #[serde(with = "text::string")]
    pub time: Timestamp,
    /// The number of the point that is restored.
    pub point: u64,
    /// The DAG that it is restored to.
    #[serde(with = "text::string")]
    pub dag: DagId,
    /// How far the counters jump: the result of [`mailbox::backup::jump_distance`].
    pub jump: u32,
    /// What is restored.
    pub scope: Scope,
    /// The command's `--trust-until`.
    #[serde(with = "text::optional")]
    pub trust_until: Option<Timestamp>,
    /// False in the mark at the start, and true in the one at the end, which has the same `point`, `dag` and `jump`.
    pub is_finished: bool,
}

impl Restore {
    /// The mark that abandons this restore: the end of a restore of no mailboxes, with the same identity. Earlier
    /// releases too then free the point, and do not take the DAG for one that is completely restored.
    pub fn abandonment(&self, time: Timestamp) -> Self {
        Self { time, scope: Scope::Mailboxes(Vec::new()), is_finished: true, ..self.clone() }
    }

    /// Whether it is the result of [`Self::abandonment`].
    pub fn is_abandonment(&self) -> bool {
        matches!(&self.scope, Scope::Mailboxes(ids) if ids.is_empty())
    }

    /// Whether both are marks of one restore.
    pub fn is_same(&self, other: &Self) -> bool {
        (self.point, self.dag, self.jump) == (other.point, other.dag, other.jump)
    }
}

/// What a restore covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The whole DAG.
    Dag,
    /// The mailboxes of the database with this name.
    Database(String),
    /// These mailboxes.
    Mailboxes(#[serde(with = "text::strings")] Vec<MailboxId>),
}

/// The objects that a mailbox needs at the points `first..=last` must be kept. See [`crate::Repository::needs`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// When the mark was written.
    #[serde(with = "text::string")]
    pub time: Timestamp,
    /// The mailbox.
    #[serde(with = "text::string")]
    pub mailbox: MailboxId,
    /// The first held point.
    pub first: u64,
    /// The last held point.
    pub last: u64,
    /// When the hold ends.
    #[serde(with = "text::string")]
    pub until: Timestamp,
    /// What was there when the hold was placed. Earlier releases did not record it.
    #[serde(default)]
    pub contents: Option<HoldContents>,
}

/// What tells a hold's loss from what had expired before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldContents {
    /// The numbers of the mailbox's bases.
    pub bases: Vec<u64>,
    /// The first and last numbers of each run of segments that was missing.
    pub gaps: Vec<(u64, u64)>,
}

/// A mailbox must not be read any more. The mark is kept forever, so it has no address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    /// When the mark was written.
    #[serde(with = "text::string")]
    pub time: Timestamp,
    /// The mailbox.
    #[serde(with = "text::string")]
    pub mailbox: MailboxId,
}

/// All marks of a repository, each kind oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// The starts and ends of restores.
    pub restores: Vec<Restore>,
    /// Restore marks that arrived after `trust_until`. A rerun finds its own among them, by the id of its DAG.
    pub untrusted_restores: Vec<Restore>,
    /// The holds, including those that have ended.
    pub holds: Vec<Hold>,
    /// The erasures. [`crate::Repository::is_erased`] also knows those whose marks are unreadable.
    pub erasures: Vec<Erasure>,
    /// Why some marks could not be read. Each may be a hold or a restore, so nothing may be deleted meanwhile.
    pub unreadable: Vec<Error>,
}

impl Marks {
    /// The restores that have started and not finished. A later restore of the whole DAG ends all earlier ones.
    pub fn unfinished_restores(&self) -> Vec<&Restore> {
        let mut open: Vec<&Restore> = Vec::new();
        for mark in &self.restores {
            open.retain(|earlier| mark.scope != Scope::Dag && !mark.is_same(earlier));
            open.extend(Some(mark).filter(|mark| !mark.is_finished));
        }
        open
    }
}
