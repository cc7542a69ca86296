//! What a node's merge has brought back so far, and why a part of it can fail.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use active_manager::control::access::GrantRecord;
use active_manager::control::{Conflicts, ControlState, KeptCopy, MergeResult};
use dag_api::Problem;
use dag_types::MailboxId;
use directory::merge::OldEntry;
use directory::report::{ChangeKind, OldCopyPlace, ReportChanges, UnmergedChange};
use mailbox::command::id_bytes;
use mailbox::query::MergeCount;
use seeding::install;
use storage::state::StateError;
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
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
    /// The round in which they were saved.
    #[prost(uint64, tag = "5")]
    round: u64,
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
    /// Whether the report has an entry for a domain or a forward.
    pub has_forward_conflicts: bool,
    /// Whether the report has an entry for the whole DAG or of an earlier round. None until the settings have been compared.
    pub has_dag_changes: Option<bool>,
    /// The revocations and blocks among those changes.
    pub withdrawn: Vec<GrantRecord>,
    /// The messages of each copy that are known to be missing. These copies are kept.
    missing: BTreeMap<CopyFolder, BTreeMap<MailboxId, u64>>,
    /// The copies that could not be read in full. They are kept too, because any of their mail may be missing.
    pub damaged: BTreeSet<CopyFolder>,
    unreadable: BTreeMap<CopyFolder, String>,
}

impl Progress {
    /// Starts or continues a round.
    pub fn enter(&mut self, node: &MailboxNode, round: u64) {
        if self.round == 0
            && let Ok(Some(saved)) = node.store.read_record::<Tally>(FILE)
            && [0, round].contains(&saved.ended_round)
        {
            // An earlier round that had merged nothing was only waiting when its node stopped.
            let had_begun = saved.round == round || saved.messages + saved.changes > 0;
            let was_interrupted = saved.was_interrupted || (saved.ended_round == 0 && had_begun);
            self.tally = Tally { was_interrupted, ..saved };
        }
        if std::mem::replace(&mut self.round, round) != round {
            self.done.clear();
            self.missing.clear();
            self.damaged.clear();
            self.has_dag_changes = None;
            (self.tally.ended_round, self.tally.round) = (0, round);
            self.save(node);
        }
    }

    pub fn count(
        &mut self,
        node: &MailboxNode,
        (copy, mailbox): (&CopyFolder, MailboxId),
        count: MergeCount,
    ) {
        self.tally.messages += count.messages;
        self.tally.changes += count.changes;
        if count.conflicts > 0 {
            self.conflicts.insert(mailbox, count.conflicts);
        }
        if count.missing > 0 {
            self.missing.entry(copy.clone()).or_default().insert(mailbox, count.missing);
        }
        if count.messages + count.changes > 0
            && self.saved_at.is_none_or(|at| at.elapsed() >= SAVE_EVERY)
        {
            self.save(node);
        }
    }

    /// Notes that all or a part of a copy cannot be read.
    pub fn give_up(&mut self, copy: &CopyFolder, why: String) {
        self.damaged.insert(copy.clone());
        self.unreadable.insert(copy.clone(), why);
    }

    /// The copies that stay out of the trash.
    fn kept(&self) -> impl Iterator<Item = KeptCopy> {
        let counted = self.missing.iter().filter(|(copy, _)| !self.damaged.contains(copy));
        let counted = counted.map(|(copy, missing)| (copy, missing.values().sum()));
        counted.chain(self.damaged.iter().map(|copy| (copy, 0))).map(|(copy, missing)| KeptCopy {
            database: copy.database.0,
            generation: copy.generation.0,
            missing,
        })
    }

    pub fn save(&mut self, node: &MailboxNode) {
        self.saved_at = Some(Instant::now());
        if let Err(error) = node.store.write_record(FILE, &self.tally) {
            tracing::warn!(%error, "failed to save the counts of the merge");
        }
    }

    /// Ends the round.
    pub fn end(&mut self, node: &MailboxNode) -> MergeResult {
        if std::mem::replace(&mut self.tally.ended_round, self.round) != self.round {
            self.save(node);
        }
        let listed = |(id, changes): (&MailboxId, &u64)| Conflicts {
            mailbox: id_bytes(*id),
            changes: *changes,
        };
        let unreadable =
            |(copy, why): (&CopyFolder, _)| format!("database {}: {why}", copy.database);
        let mut conflicts = self.conflicts.clone();
        for id in self.account_conflicts.iter().chain(&self.entry_conflicts) {
            *conflicts.entry(*id).or_default() += 1;
        }
        MergeResult {
            messages: self.tally.messages,
            changes: self.tally.changes,
            conflicts: conflicts.iter().take(MergeResult::LISTED).map(listed).collect(),
            unlisted: conflicts.len().saturating_sub(MergeResult::LISTED) as u64,
            unreadable: self.unreadable.iter().map(unreadable).collect(),
            was_interrupted: self.tally.was_interrupted,
            has_report: self.has_dag_changes == Some(true)
                || self.has_forward_conflicts
                || !conflicts.is_empty(),
            kept: self.kept().collect(),
            ..MergeResult::default()
        }
    }
}

/// Adds changes to the directory's report.
pub(super) async fn report(anywhere: &Anywhere, changes: &[UnmergedChange]) -> Result<(), Problem> {
    for some in changes.chunks(REPORTED_AT_ONCE) {
        let order = directory::Order::ReportChanges(ReportChanges { changes: some.to_vec() });
        anywhere.directory(order, by()).await?;
    }
    Ok(())
}

/// Where an operator finds one of this node's old copies.
pub(super) fn place(node: &MailboxNode, state: &ControlState, copy: &CopyFolder) -> OldCopyPlace {
    let shown =
        |path: &Path| std::path::absolute(path).as_deref().unwrap_or(path).display().to_string();
    let identity = node.store.root.copy_identity(copy.database, copy.generation, copy.replica);
    let folder = install::copy_folder(&node.store.place_in(copy.within.clone()), &identity);
    OldCopyPlace {
        node: state.name_of(node.id()),
        data_directory: shown(node.store.root.folder()),
        directory: shown(&folder),
    }
}

/// The report's entry for a copy that could not be read in full.
pub(super) fn damaged_entry(
    node: &MailboxNode,
    state: &ControlState,
    copy: &CopyFolder,
) -> UnmergedChange {
    let place = place(node, state, copy);
    UnmergedChange {
        number: copy.database.0,
        text: format!("{} on {}", place.directory, place.node),
        old_copy: Some(place),
        ..UnmergedChange::new(MailboxId::NIL, ChangeKind::DamagedCopy)
    }
}
