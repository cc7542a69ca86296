//! What a site's loss left missing, and which nodes may still hold it in their old copies.
//!
//! ```text
//!  a link gives nodes up ──► every data node: pending ── it has merged its old copies ──► done
//!  a database goes on with a loss ──► a loss record, named in every plan until no node is pending
//! ```
//! A node that is removed or replaced took what it had along, and is not waited for.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, read, read_table};
use dag_types::{DagVersion, DatabaseId, Generation, LogId, NodeId, StateView};

use super::apply::{Ruling, Verdict, read_state};
use super::command::{Command, EndMerge};
use super::record::number_key;
use super::response::FailedCheck;
use super::state::ControlState;
use super::{LinkKind, access};

pub(crate) const LOSSES: u8 = 0x21;
pub(crate) const MERGES: u8 = 0x22;
pub(crate) const PAST_LOSSES: u8 = 0x2a;
/// Past losses are kept for as long as a console keeps its measurements, and up to this number.
const PAST_MS: u64 = 398 * 86_400_000;
const PAST_MAX: usize = 4_000;

/// Mail of a database that may be missing.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LossRecord {
    /// The round of merging that began with it.
    #[prost(uint64, tag = "1")]
    pub round: u64,
    /// The database.
    #[prost(uint64, tag = "2")]
    pub database: u64,
    /// Everything that was acknowledged before is there, since 1970; 0: not known.
    #[prost(uint64, tag = "3")]
    pub after_ms: u64,
    /// When the database went on.
    #[prost(uint64, tag = "4")]
    pub until_ms: u64,
}

/// A loss whose merge has ended and that a later one has followed, or the lifetime of a spool that was removed.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PastLoss {
    /// As it was recorded.
    #[prost(message, required, tag = "1")]
    pub loss: LossRecord,
    /// The merge lacked some of the old copies' mail.
    #[prost(bool, tag = "2")]
    pub is_incomplete: bool,
    /// A spool was removed with its shadows and its record of unprotected periods. From DAG version 5.
    #[prost(bool, tag = "3")]
    pub is_of_spool: bool,
}

/// A node's old copies.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MergeRecord {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The store that holds them.
    #[prost(bytes = "bytes", tag = "2")]
    pub store: Bytes,
    /// Grows whenever there may be more of them.
    #[prost(uint64, tag = "3")]
    pub round: u64,
    /// None: they are not merged yet, and are kept.
    #[prost(message, optional, tag = "4")]
    pub result: Option<MergeResult>,
}

/// What came back from a node's old copies.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MergeResult {
    /// Messages that only they had.
    #[prost(uint64, tag = "1")]
    pub messages: u64,
    /// Messages that were flagged, moved or deleted as there.
    #[prost(uint64, tag = "2")]
    pub changes: u64,
    /// Mailboxes with changes that were not taken over; [`Self::LISTED`] at most.
    #[prost(message, repeated, tag = "3")]
    pub conflicts: Vec<Conflicts>,
    /// Such mailboxes beyond that.
    #[prost(uint64, tag = "4")]
    pub unlisted: u64,
    /// Copies that could not be read, and why. Before DAG version 4, also the [notes](KeptCopy::of_note) of kept copies.
    #[prost(string, repeated, tag = "5")]
    pub unreadable: Vec<String>,
    /// The node stopped while it merged, so `messages` and `changes` may be too low. From DAG version 4, like the
    /// fields below.
    #[prost(bool, tag = "6")]
    pub was_interrupted: bool,
    /// The directory lists the changes that were not taken over.
    #[prost(bool, tag = "7")]
    pub has_report: bool,
    /// The copies with mail that could not be merged. They stay out of the trash until they are released.
    #[prost(message, repeated, tag = "8")]
    pub kept: Vec<KeptCopy>,
    /// An operator has released them, and dismissed the report.
    #[prost(bool, tag = "9")]
    pub is_released: bool,
}

/// An old copy with mail that could not be merged.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct KeptCopy {
    /// Its database.
    #[prost(uint64, tag = "1")]
    pub database: u64,
    /// Its generation.
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    /// The messages that are known to be missing; 0 if a part of the copy could not be read.
    #[prost(uint64, tag = "3")]
    pub missing: u64,
}

impl KeptCopy {
    /// Parses the text that stands for a kept copy in the records of DAG versions before 4.
    pub fn of_note(text: &str) -> Option<Self> {
        let (database, rest) = text.strip_prefix("kept: database ")?.split_once(", generation ")?;
        let (generation, missing) = rest.split_once(", known missing ")?;
        Some(Self {
            database: database.parse().ok()?,
            generation: generation.parse().ok()?,
            missing: missing.parse().ok()?,
        })
    }
}

/// See [`Order::ReleaseOldCopies`](super::Order::ReleaseOldCopies). It concerns the nodes that have finished merging.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReleaseOldCopies {}

impl MergeResult {
    /// Mailboxes that one result names.
    pub const LISTED: usize = 1_000;

    /// Whether it waits for an operator.
    pub fn awaits_release(&self) -> bool {
        !self.is_released && (self.has_report || self.kept_copies().next().is_some())
    }

    /// The copies that were kept, in whichever DAG version the merge has ended.
    pub fn kept_copies(&self) -> impl Iterator<Item = KeptCopy> {
        let noted = self.unreadable.iter().filter_map(|text| KeptCopy::of_note(text));
        self.kept.iter().copied().chain(noted)
    }
}

/// Changes of a mailbox that were not taken over.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Conflicts {
    /// Sixteen bytes. The witness holds this log, and is to know no address.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// How many.
    #[prost(uint64, tag = "2")]
    pub changes: u64,
}

impl ControlState {
    /// The nodes whose old copies are not merged yet.
    pub fn pending_merges(&self) -> impl Iterator<Item = &MergeRecord> {
        self.merges.iter().filter(|merge| {
            let node = self.node(NodeId(merge.node));
            merge.result.is_none() && node.is_some_and(|node| node.store == merge.store)
        })
    }

    /// The round in which a node has to merge.
    pub fn pending_merge(&self, node: NodeId) -> Option<u64> {
        self.pending_merges().find(|merge| merge.node == node.0).map(|merge| merge.round)
    }

    /// Whether an old copy may still bring something back.
    pub fn awaits_merge(&self) -> bool {
        self.pending_merges().next().is_some()
    }

    /// Whether a node's copy of a generation is an old one that has to be merged.
    pub fn awaits_copy(&self, node: NodeId, database: DatabaseId, generation: Generation) -> bool {
        let has_accounts =
            database == DatabaseId::DIRECTORY && self.dag.version() >= DagVersion::ACCOUNTS;
        // The database already has everything that is readable of the copy that it was salvaged from.
        let own = self.database(database).and_then(|record| record.replica_on(node));
        let is_source = own.is_some_and(|own| own.salvaged && own.from_generation == generation.0);
        (has_accounts || database >= DatabaseId::FIRST_MAILBOX_DATABASE)
            && !is_source
            && self.pending_merge(node).is_some()
            && self.database(database).is_none_or(|record| record.generation() != generation)
    }

    /// The old copies that a node keeps because mail of them is missing.
    pub fn kept_copies(&self, node: NodeId) -> Vec<KeptCopy> {
        let result =
            self.merges.iter().find(|merge| merge.node == node.0).and_then(|it| it.result.as_ref());
        result.into_iter().filter(|it| !it.is_released).flat_map(MergeResult::kept_copies).collect()
    }

    /// When a database continued without the site whose old copies are merged. None if that is not known, as after a
    /// fork, in which it may have served beside that site for any time before.
    pub fn continued_ms(&self, database: DatabaseId) -> Option<u64> {
        let first = self.open_losses(database).iter().map(|loss| loss.until_ms).min();
        // A paired database continues without a loss, although its old copies may have unacknowledged changes.
        let link = self.lineage.last().filter(|link| link.kind() == LinkKind::ActivateFenced);
        first.or(link.map(|link| link.at_ms)).filter(|_| !self.ignores_eras())
    }

    /// The epoch of the last activation before which the other site had provably stopped. Every change after it is
    /// later than every change that a merge brings from before it.
    pub fn era(&self) -> u64 {
        let fenced = self.lineage.iter().filter(|link| link.kind() == LinkKind::ActivateFenced);
        fenced.map(|link| link.lineage().epoch).max().unwrap_or(0)
    }

    /// Whether two sites have served at the same time, so that only their clocks can order their changes.
    pub fn ignores_eras(&self) -> bool {
        self.lineage.iter().any(|link| link.kind() == LinkKind::Accept)
    }

    /// What is still missing of a database.
    pub fn open_losses(&self, database: DatabaseId) -> Vec<LossRecord> {
        let is_open = |loss: &&LossRecord| loss.database == database.0 && self.awaits_merge();
        self.losses.iter().filter(is_open).copied().collect()
    }
}

/// Has every data node merge its old copies.
pub(super) fn begin<V: StateView>(change: &mut Change<'_, V>, state: &ControlState, round: u64) {
    if !state.awaits_merge() {
        state.losses.iter().for_each(|loss| change.delete(number_key(LOSSES, loss.round)));
        if state.dag.version() >= DagVersion::SUPPORT {
            keep_losses(change, state);
        }
    }
    state.merges.iter().for_each(|merge| change.delete(number_key(MERGES, merge.node)));
    for node in state.nodes.iter().filter(|node| !node.witness) {
        let merge = MergeRecord { node: node.node, store: node.store.clone(), round, result: None };
        change.put(number_key(MERGES, node.node), &merge);
    }
}

fn keep_losses<V: StateView>(change: &mut Change<'_, V>, state: &ControlState) {
    for &loss in &state.losses {
        let lacks_mail = |merge: &MergeRecord| {
            merge.result.as_ref().is_none_or(|result| {
                result.kept_copies().any(|copy| copy.database == loss.database)
                    || result.unreadable.iter().any(|text| KeptCopy::of_note(text).is_none())
            })
        };
        let is_incomplete = state.merges.iter().any(lacks_mail);
        let past = PastLoss { loss, is_incomplete, is_of_spool: false };
        change.put(number_key(PAST_LOSSES, loss.round), &past);
    }
    let newest_ms = state.losses.iter().map(|loss| loss.until_ms).max().unwrap_or(0);
    let excess = (state.past_losses.len() + state.losses.len()).saturating_sub(PAST_MAX);
    for (at, PastLoss { loss, .. }) in state.past_losses.iter().enumerate() {
        if at < excess || newest_ms.saturating_sub(loss.until_ms) > PAST_MS {
            change.delete(number_key(PAST_LOSSES, loss.round));
        }
    }
}

pub(super) fn note_loss<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    loss: LossRecord,
) {
    begin(change, state, loss.round);
    change.put(number_key(LOSSES, loss.round), &loss);
}

pub(super) fn end<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &EndMerge,
) -> Ruling<V> {
    let key = number_key(MERGES, order.node);
    let merge = read::<V, MergeRecord>(change.before(), &key, "a merge")?;
    let Some(merge) = merge.filter(|merge| merge.round == order.round) else {
        let subject = format!("node {}", order.node);
        let value = format!("round {}", order.round);
        return Err(FailedCheck::new("merge-round", subject, value, "the last round").into());
    };
    if merge.result.is_some() {
        return Ok(Verdict::was_so());
    }
    change.put(key, &MergeRecord { result: Some(order.result.clone()), ..merge });
    let state = read_state(change)?;
    access::withdraw(change, at, command, &state, &order.withdrawn)?;
    Ok(Verdict::changed())
}

pub(super) fn release<V: StateView>(change: &mut Change<'_, V>) -> Ruling<V> {
    let mut verdict = Verdict::was_so();
    for mut merge in read_table::<V, MergeRecord>(change.before(), MERGES, "a merge")? {
        if let Some(result) = merge.result.as_mut().filter(|result| result.awaits_release()) {
            result.is_released = true;
            change.put(number_key(MERGES, merge.node), &merge);
            verdict = Verdict::changed();
        }
    }
    Ok(verdict)
}
