//! What only this node's old copies have comes back, after a site was given up. `mailbox::query::OldMailbox` makes
//! the commands, and the database that serves decides on each.
//!
//! ```text
//!  the control log: this node's merge is pending, so no old copy goes to the trash
//!    each old copy, with its whole log ──► where did each mailbox part from the one that serves? ──► what came behind
//!  the result, in this node's answers ──► the control leader notes it
//! ```
//! A mailbox that was moving to another database is merged last, because its target has the newer rows.
//! The directory is merged first, so that changed passwords apply soon, and again at the end if it has accounts of
//! mailboxes that only the merge creates.
//!
//! Nothing is written down on the way: after a start it begins again, and what was merged is known to the database.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::command::EndMerge;
use active_manager::control::{Conflicts, ControlState, MergeResult, OperationKind};
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId, ReplicaId};
use futures::{StreamExt as _, stream};
use mailbox::command::{
    BRANCHES_CONVERGE, CreateMailbox, JumpMailbox, PROPERTIES_MERGE, ReadHistories, id_bytes,
};
use mailbox::query::{self, MergeCount, OldMailbox};
use mailbox::response::{EmailMerged, History, Presence};
use mailbox::salvage::Fidelity;
use mailbox::{Operation, Outcome};
use tokio::time::Instant;

use crate::mailboxes::accounts;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::register::Place;
use crate::node::Node;
use crate::request::status;
use crate::store::closed::CopyFolder;
use crate::store::machine::{ReadFault, View};
use crate::store::readable::ReadFailure;
use dag_types::DagVersion;
use storage::state::StateRead;
use storage::state::gaps::GapView;

const LOOK: Duration = Duration::from_secs(1);
/// After an attempt that did not get through.
const AGAIN: Duration = Duration::from_secs(5);
/// How long one command may take.
const STEP: Duration = Duration::from_secs(10);
/// Mailboxes of one question, and those that are merged side by side.
const PAGE: usize = 500;
const AT_A_TIME: usize = 8;
/// Where an old copy is read, beside it.
const FOLDER: &str = "merge";

/// The order that ends this node's merge, from when all is merged until the control log has it.
#[derive(Debug, Default)]
pub struct Merges(Mutex<Option<EndMerge>>);

impl Merges {
    /// That order.
    pub fn ended(&self) -> Option<EndMerge> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Option<EndMerge>> {
        self.0.lock().expect("no panic while it is held")
    }
}

/// Why a copy or a mailbox was not merged.
#[derive(Debug, thiserror::Error)]
enum MergeError {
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

/// What came back so far.
#[derive(Default)]
struct Progress {
    /// A later round may follow a loss of what was merged in this one.
    round: u64,
    done: BTreeSet<CopyFolder>,
    result: MergeResult,
    conflicts: BTreeMap<MailboxId, u64>,
    /// Each counts as one more conflict of its mailbox.
    account_conflicts: BTreeSet<MailboxId>,
    unreadable: BTreeMap<CopyFolder, String>,
}

impl Progress {
    fn count(&mut self, mailbox: MailboxId, count: MergeCount) {
        self.result.messages += count.messages;
        self.result.changes += count.changes;
        if count.conflicts > 0 {
            self.conflicts.insert(mailbox, count.conflicts);
        }
    }

    fn result(&self) -> MergeResult {
        let listed = |(id, changes): (&MailboxId, &u64)| Conflicts {
            mailbox: id_bytes(*id),
            changes: *changes,
        };
        let unreadable =
            |(copy, why): (&CopyFolder, _)| format!("database {}: {why}", copy.database);
        let mut conflicts = self.conflicts.clone();
        self.account_conflicts.iter().for_each(|id| *conflicts.entry(*id).or_default() += 1);
        MergeResult {
            conflicts: conflicts.iter().take(MergeResult::LISTED).map(listed).collect(),
            unlisted: conflicts.len().saturating_sub(MergeResult::LISTED) as u64,
            unreadable: self.unreadable.iter().map(unreadable).collect(),
            ..self.result.clone()
        }
    }
}

/// Merges whenever the control log waits for it, until the node is stopped. Blocks its thread at times.
pub async fn run(node: Arc<Node>) {
    let mut progress = Progress::default();
    while node.pause(LOOK).await {
        let Some(state) = node.control() else { continue };
        let Some(round) = state.pending_merge(node.id()) else {
            (progress, *node.merges.lock()) = (Progress::default(), None);
            continue;
        };
        if !is_due(&node, &state) {
            continue;
        }
        if std::mem::replace(&mut progress.round, round) != round {
            progress.done.clear();
        }
        match node.stopping.run_until_cancelled(merge_all(&node, &state, &mut progress)).await {
            Some(true) => {
                let (own, result) = (node.id().0, progress.result());
                *node.merges.lock() = Some(EndMerge { node: own, round, result });
            }
            _ => drop(node.pause(AGAIN).await),
        }
    }
}

/// Databases go on first. In the site that serves, their second copies are built first, too.
fn is_due(node: &Node, state: &ControlState) -> bool {
    let is_started = |node| state.is_started(state.site_of(node));
    let builds =
        is_started(node.id()) && state.seeds.iter().any(|it| it.returns && is_started(it.node()));
    state.last_lineage() == node.lineage()
        && !state.running().any(|known| known.kind() == OperationKind::ActivateSite)
        && !builds
        && !node.admission.disk_is_low()
}

/// Whether no old copy is left to merge. One that has to wait keeps no other waiting.
async fn merge_all(node: &Arc<Node>, state: &ControlState, progress: &mut Progress) -> bool {
    let Ok(mut copies) = old_copies(node, state) else { return false };
    copies.retain(|copy| !progress.done.contains(copy));
    copies.sort_by_key(|copy| copy.database != DatabaseId::DIRECTORY);
    let mut rounds: VecDeque<_> = copies.iter().map(|copy| (copy, Pass::Settled)).collect();
    while let Some((copy, pass)) = rounds.pop_front() {
        let db = copy.database;
        if state.database(db).is_some_and(|record| record.reforming != 0) {
            continue;
        }
        if pass == Pass::Unlisted {
            let is_open = |it: &CopyFolder| {
                it.database != DatabaseId::DIRECTORY && !progress.done.contains(it)
            };
            if copies.iter().any(is_open) {
                if rounds.iter().any(|(it, _)| is_open(it)) {
                    rounds.push_back((copy, pass));
                }
                continue;
            }
        }
        let merged = merge_copy(node, state, (copy, pass), progress).await;
        if let Err(error) = node.store.disk.remove_dir_all(&copy.within.join(FOLDER)) {
            tracing::warn!(%db, %error, "failed to remove the temporary files of an old copy's \
                                         merge");
        }
        match merged {
            Ok(Some(next)) => {
                rounds.push_back((copy, next));
                continue;
            }
            Ok(None) => tracing::info!(%db, replica = %copy.replica, "merged an old copy"),
            Err(MergeError::Passing(problem)) => {
                tracing::warn!(%db, why = problem.reason.as_str(), "an old copy has not been \
                    merged yet");
                continue;
            }
            Err(MergeError::Unreadable(why)) => {
                tracing::error!(%db, why, "an old copy cannot be read: mail that existed only in \
                                           that copy is lost");
                progress.unreadable.insert(copy.clone(), why);
            }
        }
        progress.done.insert(copy.clone());
    }
    copies.iter().all(|copy| progress.done.contains(copy))
}

fn old_copies(node: &Node, state: &ControlState) -> std::io::Result<Vec<CopyFolder>> {
    let mut copies = Vec::new();
    for (database, folder) in node.store.folders()? {
        copies.extend(node.store.copies_in(database, &folder)?);
    }
    copies.retain(|copy| {
        copy.replica.0 < state.next_replica
            && state.awaits_copy(node.id(), copy.database, copy.generation)
    });
    Ok(copies)
}

/// Which mailboxes of an old copy are merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Those that were not moving.
    Settled,
    /// Those that were sealed for a move. They cannot be skipped, because the move may not have finished.
    Sealed,
    /// In the directory: the accounts of mailboxes that it did not list in the first pass.
    Unlisted,
}

/// Gives the pass that the copy still needs.
async fn merge_copy(
    node: &Arc<Node>,
    state: &ControlState,
    (copy, pass): (&CopyFolder, Pass),
    progress: &mut Progress,
) -> Result<Option<Pass>, MergeError> {
    let folder = copy.within.join(FOLDER);
    let fidelity = node.level_readable(copy, &folder).await.map_err(|failure| match failure {
        ReadFailure::Passing(fault) => Problem::new(Reason::Overloaded, fault.to_string()).into(),
        ReadFailure::Unreadable(why) => MergeError::Unreadable(why),
    })?;
    let rows = node.store.engine().open_read_only(&folder).map_err(ReadFault::from)?;
    let anywhere = Anywhere::new(node.clone());
    if copy.database == DatabaseId::DIRECTORY {
        return merge_directory(&anywhere, state, (View(&*rows), pass), progress).await;
    }
    // A bad body is merged as a gap, which is then filled from the old copy of another node.
    let rows: Arc<dyn StateRead> =
        if node.dag_version() >= DagVersion::GAPS { Arc::new(GapView(rows)) } else { rows };
    let CopyFolder { database, replica, .. } = *copy;
    let old = OldCopy { view: View(&*rows), database, replica, fidelity, node, state, anywhere };
    let mailboxes = old.compare().await?;
    let parted_ms = old.parted_ms(&mailboxes);
    let (mailboxes, others): (Vec<_>, Vec<_>) =
        mailboxes.into_iter().partition(|it| it.pass == pass);
    let next = (pass == Pass::Settled && !others.is_empty()).then_some(Pass::Sealed);
    let old = &old;
    let merging = stream::iter(mailboxes).map(|mailbox| async move {
        let (id, mut count) = (mailbox.id, MergeCount::default());
        let merged = old.merge(mailbox, parted_ms, &mut count).await;
        (id, count, merged)
    });
    let (mut merging, mut unreadable) = (merging.buffer_unordered(AT_A_TIME), Ok(()));
    let mut passing = Ok(());
    while let Some((id, count, merged)) = merging.next().await {
        progress.count(id, count);
        match merged {
            Ok(()) => {}
            Err(MergeError::Unreadable(_)) => unreadable = merged,
            Err(MergeError::Passing(_)) => passing = merged,
        }
    }
    passing?;
    match unreadable {
        // The sealed mailboxes may be readable, so this copy is not given up yet.
        Err(MergeError::Unreadable(why)) if next.is_some() => {
            progress.unreadable.insert(copy.clone(), why);
            Ok(next)
        }
        result => result.map(|()| next),
    }
}

async fn merge_directory(
    anywhere: &Anywhere,
    state: &ControlState,
    (old, pass): (View<'_>, Pass),
    progress: &mut Progress,
) -> Result<Option<Pass>, MergeError> {
    let merged = accounts::merge(anywhere, state, old).await?;
    let merged = merged.map_err(|fault| MergeError::Unreadable(fault.to_string()))?;
    for mailbox in merged.conflicts.iter().filter_map(|id| MailboxId::from_slice(id)) {
        progress.account_conflicts.insert(mailbox);
    }
    tracing::info!(
        taken = merged.taken,
        superseded = merged.conflicts.len(),
        without_mailbox = merged.unlisted.len(),
        "merged the accounts, domains and forwards of an old copy"
    );
    Ok((pass == Pass::Settled && !merged.unlisted.is_empty()).then_some(Pass::Unlisted))
}

/// A mailbox in the old copy, and in the database that serves.
struct Compared {
    id: MailboxId,
    old: History,
    now: History,
    pass: Pass,
}

/// An old copy, open for reading.
struct OldCopy<'a> {
    view: View<'a>,
    database: DatabaseId,
    replica: ReplicaId,
    fidelity: Fidelity,
    node: &'a Node,
    state: &'a ControlState,
    anywhere: Anywhere,
}

impl OldCopy<'_> {
    async fn compare(&self) -> Result<Vec<Compared>, MergeError> {
        let (mut all, mut after) = (Vec::new(), None);
        let losses = self.state.open_losses(self.database);
        let continued_ms = losses.first().map_or(u64::MAX, |loss| loss.until_ms);
        loop {
            let page = query::list_mailboxes(&self.view, after, PAGE)?;
            let ids: Vec<MailboxId> = page.items.iter().map(|mailbox| mailbox.id).collect();
            for (id, now) in ids.iter().copied().zip(self.histories(self.database, &ids).await?) {
                let pass =
                    if query::is_sealed(&self.view, id)? { Pass::Sealed } else { Pass::Settled };
                let old =
                    self.fidelity.history(query::history(&self.view, id)?, &now, continued_ms);
                all.push(Compared { id, old, now, pass });
            }
            after = page.next;
            if after.is_none() {
                all.retain(|mailbox| mailbox.old.presence() != Presence::Absent);
                return Ok(all);
            }
        }
    }

    async fn histories(
        &self,
        database: DatabaseId,
        ids: &[MailboxId],
    ) -> Result<Vec<History>, Problem> {
        // Only the lost site knew the database, or it was removed since.
        if ids.is_empty() || (database == self.database && self.state.database(database).is_none())
        {
            return Ok(vec![History::default(); ids.len()]);
        }
        let mailbox_ids = ids.iter().copied().map(id_bytes).collect();
        match self
            .propose(database, ReadHistories { mailbox_ids, emails: Vec::new() }.into())
            .await?
        {
            Outcome::Histories(found) if found.mailboxes.len() == ids.len() => Ok(found.mailboxes),
            _ => Err(Problem::new(
                Reason::Internal,
                "the request for mailbox histories was rejected",
            )),
        }
    }

    /// A mailbox that was made before this stamp and is nowhere now was purged. A later one was lost.
    fn parted_ms(&self, mailboxes: &[Compared]) -> u64 {
        let both = mailboxes.iter().filter(|it| it.old.created_ms == it.now.created_ms);
        let losses = both.filter_map(|it| it.old.first_difference(&it.now));
        let recorded = || self.state.open_losses(self.database).first().map(|loss| loss.after_ms);
        losses.map(|loss| loss.stamp_ms).min().or_else(recorded).unwrap_or(0)
    }

    async fn merge(
        &self,
        Compared { id, old, mut now, .. }: Compared,
        parted_ms: u64,
        count: &mut MergeCount,
    ) -> Result<(), MergeError> {
        let (mut into, mut database) = (id, self.database);
        if now.presence() == Presence::Absent {
            let is_lost = old.presence() == Presence::Live && old.created_ms >= parted_ms;
            let Some(place) = self.find(id, is_lost).await? else {
                count.conflicts = u64::from(is_lost);
                return Ok(());
            };
            (into, database) = place;
            now = self.histories(database, &[into]).await?.remove(0);
            if now.presence() == Presence::Absent {
                // The directory remembers a mailbox whose rows have expired, or it has just moved on.
                let stays = self.find(id, is_lost).await? == Some(place);
                let moved =
                    Problem::new(Reason::MailboxMoved, "the mailbox has moved in the meantime");
                return if stays { Ok(()) } else { Err(moved.into()) };
            }
        }
        let Some(common) = old.common_past(&now) else { return Ok(()) };
        let last_jump = |history: &History| history.losses.last().map_or(0, |loss| loss.end);
        if common.modseq > 0 && last_jump(&old) > last_jump(&now) {
            let modseq = query::get_mailbox(&self.view, id)?.map_or(0, |it| it.highest_modseq);
            self.jump_above((into, database), modseq).await?;
        }
        let mut mailbox = OldMailbox::read(&self.view, (id, into), common)?;
        if self.converges() {
            mailbox = mailbox.with_expunges(&self.view)?;
        }
        if self.node.mailbox_commands() >= PROPERTIES_MERGE {
            mailbox = mailbox.with_properties(&self.view, self.state.ignores_eras())?;
        }
        let deleted_there = (old.presence(), now.presence()) == (Presence::Deleted, Presence::Live);
        mailbox.count.conflicts += u64::from(deleted_there);
        loop {
            *count = mailbox.count;
            let Some(operation) = mailbox.next(&self.view)? else { return Ok(()) };
            let outcome = match self.fidelity.permit(operation, self.replica) {
                Some(operation) => self.propose(database, operation).await?,
                None => Outcome::EmailMerged(EmailMerged::default()),
            };
            mailbox.answered(&self.view, &outcome)?;
        }
    }

    fn converges(&self) -> bool {
        self.node.mailbox_commands() >= BRANCHES_CONVERGE
    }

    /// Raises a mailbox's counters above a mod-sequence of this copy, and new UIDVALIDITYs above all of this copy.
    async fn jump_above(&self, (into, database): Place, modseq: u64) -> Result<(), MergeError> {
        if self.converges() {
            let uid_validity = query::get_database(&self.view)?.last_uid_validity;
            let (mailbox_id, random) = (id_bytes(into), self.node.random() as u32);
            let jump = JumpMailbox { mailbox_id, modseq, uid_validity, random };
            self.propose(database, jump.into()).await?;
        }
        Ok(())
    }

    /// Where a mailbox lives that its database does not have. One that `is_lost` is made again.
    async fn find(&self, id: MailboxId, is_lost: bool) -> Result<Option<Place>, MergeError> {
        let by = Instant::now() + STEP;
        let mut place = self.anywhere.locate(id, by).await?;
        let Some(old) = query::get_mailbox(&self.view, id)?.filter(|_| is_lost) else {
            return Ok(place);
        };
        if place.is_none() {
            let all = self.state.databases.iter().filter(|record| record.accepts_mailboxes());
            let is_gone = self.state.database(self.database).is_none();
            let ids = all.map(|record| record.id()).filter(|id| is_gone || *id == self.database);
            place =
                self.anywhere.register(id, &old.addresses, &ids.collect::<Vec<_>>(), by).await?;
        }
        if let Some((into, database)) = place {
            self.jump_above((into, database), 0).await?;
            let settings = Some(old.settings);
            let create = CreateMailbox { settings, ..CreateMailbox::new(into, old.addresses) };
            // Refused where it is there already.
            self.propose(database, create.into()).await?;
        }
        Ok(place)
    }

    /// A refusal that will pass is an error, any other one an outcome.
    async fn propose(
        &self,
        database: DatabaseId,
        operation: Operation,
    ) -> Result<Outcome, Problem> {
        use mailbox::Reason::{BodyNotStaged, MailboxMoving, MailboxNotFound};
        match self.anywhere.mailbox(database, operation, Instant::now() + STEP).await?.0 {
            Outcome::Rejected(refused)
                if [BodyNotStaged, MailboxMoving, MailboxNotFound].contains(&refused.reason()) =>
            {
                Err(status::mailbox(&refused, database))
            }
            outcome => Ok(outcome),
        }
    }
}
