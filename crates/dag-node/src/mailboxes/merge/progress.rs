//! What a node's merge has brought back so far, and why a part of it can fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use active_manager::control::{Conflicts, KeptCopy, MergeResult};
use dag_api::Problem;
use dag_types::{DagVersion, MailboxId};
use directory::merge::OldEntry;
use directory::report::{ReportChanges, UnmergedChange};
use mailbox::command::id_bytes;
use mailbox::query::MergeCount;
use storage::state::StateError;
use tokio::time::Instant;

use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::node::Node;
use crate::store::closed::CopyFolder;
use crate::store::machine::ReadFault;

/// The file in the data directory that has the [`Tally`].
const FILE: &str = "merge";
/// Between two writes of that file.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// The entries of the report in one order. A name can have 8 KiB.
const REPORTED_AT_ONCE: usize = 100;

/// Why a copy or a mailbox was not merged.
#[derive(Debug, thiserror::Error)]
pub(super) enum MergeError {
    /// It is tried again.
    #[error(transparent)]
    Passing(#[from] Problem),
    /// It never will be.
    #[error("{0}")]
    Unreadable(String),
}

impl From<ReadFault> for MergeError {
    fn from(fault: ReadFault) -> Self {
        Self::Unreadable(fault.to_string())
    }
}

impl From<dag_types::change::Fault<StateError>> for MergeError {
    fn from(fault: dag_types::change::Fault<StateError>) -> Self {
        Self::Unreadable(fault.to_string())
    }
}

/// The counts that a restart could not find again, because a merge does not repeat what it has applied.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Tally {
    #[prost(uint64, tag = "1")]
    messages: u64,
    #[prost(uint64, tag = "2")]
    changes: u64,
    /// The node has stopped while it merged, and its last counts may not have been saved.
    #[prost(bool, tag = "3")]
    was_interrupted: bool,
    /// The round that has ended with these counts, or 0.
    #[prost(uint64, tag = "4")]
    ended_round: u64,
}

/// What came back so far.
#[derive(Default)]
pub(super) struct Progress {
    /// A later round may follow a loss of what was merged in this one.
    round: u64,
    pub done: BTreeSet<CopyFolder>,
    /// The mailboxes that only an old copy of the directory lists. None until that copy has been read.
    pub lost: Option<BTreeMap<MailboxId, OldEntry>>,
    tally: Tally,
    saved_at: Option<Instant>,
    conflicts: BTreeMap<MailboxId, u64>,
    /// Each counts as one more conflict of its mailbox.
    pub entry_conflicts: BTreeSet<MailboxId>,
    /// So does each of these.
    pub account_conflicts: BTreeSet<MailboxId>,
    /// Whether the report has an entry for a forward.
    pub has_forward_conflicts: bool,
    /// Whether the report has an entry for the whole DAG. None until the settings have been compared.
    pub has_dag_changes: Option<bool>,
    /// The copies that have to be kept, with the messages that are known to be missing.
    pub kept: BTreeMap<CopyFolder, BTreeMap<MailboxId, u64>>,
    pub unreadable: BTreeMap<CopyFolder, String>,
}

impl Progress {
    /// Starts or continues a round.
    pub fn enter(&mut self, node: &Node, round: u64) {
        if self.round == 0
            && let Ok(Some(saved)) = node.store.read_record::<Tally>(FILE)
            && [0, round].contains(&saved.ended_round)
        {
            self.tally =
                Tally { was_interrupted: saved.was_interrupted || saved.ended_round == 0, ..saved };
        }
        if std::mem::replace(&mut self.round, round) != round {
            self.done.clear();
            self.kept.clear();
            self.has_dag_changes = None;
            self.tally.ended_round = 0;
            self.save(node);
        }
    }

    pub fn count(
        &mut self,
        node: &Node,
        (copy, mailbox): (&CopyFolder, MailboxId),
        count: MergeCount,
    ) {
        self.tally.messages += count.messages;
        self.tally.changes += count.changes;
        if count.conflicts > 0 {
            self.conflicts.insert(mailbox, count.conflicts);
        }
        if count.missing > 0 {
            self.kept.entry(copy.clone()).or_default().insert(mailbox, count.missing);
        }
        if count.messages + count.changes > 0
            && self.saved_at.is_none_or(|at| at.elapsed() >= SAVE_EVERY)
        {
            self.save(node);
        }
    }

    pub fn save(&mut self, node: &Node) {
        self.saved_at = Some(Instant::now());
        if node.dag_version() >= DagVersion::PROPERTIES
            && let Err(error) = node.store.write_record(FILE, &self.tally)
        {
            tracing::warn!(%error, "failed to save the counts of the merge");
        }
    }

    /// Ends the round.
    pub fn end(&mut self, node: &Node) -> MergeResult {
        if std::mem::replace(&mut self.tally.ended_round, self.round) != self.round {
            self.save(node);
        }
        let listed = |(id, changes): (&MailboxId, &u64)| Conflicts {
            mailbox: id_bytes(*id),
            changes: *changes,
        };
        let unreadable =
            |(copy, why): (&CopyFolder, _)| format!("database {}: {why}", copy.database);
        let kept = |(copy, missing): (&CopyFolder, &BTreeMap<MailboxId, u64>)| KeptCopy {
            database: copy.database.0,
            generation: copy.generation.0,
            missing: missing.values().sum(),
        };
        let mut conflicts = self.conflicts.clone();
        for id in self.account_conflicts.iter().chain(&self.entry_conflicts) {
            *conflicts.entry(*id).or_default() += 1;
        }
        let result = MergeResult {
            messages: self.tally.messages,
            changes: self.tally.changes,
            conflicts: conflicts.iter().take(MergeResult::LISTED).map(listed).collect(),
            unlisted: conflicts.len().saturating_sub(MergeResult::LISTED) as u64,
            unreadable: self.unreadable.iter().map(unreadable).collect(),
            ..MergeResult::default()
        };
        if node.dag_version() < DagVersion::PROPERTIES {
            return result;
        }
        MergeResult {
            was_interrupted: self.tally.was_interrupted,
            has_report: self.has_dag_changes == Some(true)
                || self.has_forward_conflicts
                || !conflicts.is_empty(),
            kept: self.kept.iter().map(kept).collect(),
            ..result
        }
    }
}

/// Adds changes to the directory's report. Before DAG version 4 there is none, and they are only counted.
pub(super) async fn report(anywhere: &Anywhere, changes: &[UnmergedChange]) -> Result<(), Problem> {
    let has_report = anywhere.node().dag_version() >= DagVersion::PROPERTIES;
    for some in changes.chunks(REPORTED_AT_ONCE).filter(|_| has_report) {
        let order = directory::Order::ReportChanges(ReportChanges { changes: some.to_vec() });
        anywhere.directory(order, by()).await?;
    }
    Ok(())
}
