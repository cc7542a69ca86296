//! What only this node's old copies have comes back, after a site was given up. `mailbox::query::OldMailbox` makes
//! the commands, and the database that serves decides on each.
//!
//! ```text
//!  the control log: this node's merge is pending, so no old copy goes to the trash
//!    each old copy, with its whole log ──► where did each mailbox part from the one that serves? ──► what came behind
//!  the result, in this node's answers ──► the control leader notes it
//! ```
//! A mailbox that was moving to another database is merged last, because its target has the newer rows.
//! The directory is merged first, so that changed passwords apply soon, and again at the end if it has mailboxes that
//! only the merge creates.
//!
//! Only counts are written down on the way: after a start it begins again, and what was merged is known to the database.
//!
//! The same task merges the [`strays`] of the databases that are active here.

mod entries;
mod log_entries;
mod mail;
mod progress;
mod settings;
mod strays;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::command::EndMerge;
use active_manager::control::{ControlState, OperationKind};
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use futures::{StreamExt as _, stream};
use mailbox::query::MergeCount;
use mailbox::salvage::Fidelity;
use storage::state::StateRead;
use storage::state::gaps::GapView;

pub(super) use self::strays::{deletes_strays, merge_stray};

use self::entries::OldDirectory;
use self::mail::OldCopy;
use self::progress::{MergeError, Progress, damaged_entry, report};
use crate::cluster::reports::STALE;
use crate::copies::readable::ReadFailure;
use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::store::closed::CopyFolder;
use crate::store::machine::{ReadFault, View};
use crate::store::strays::{is_stray, may_be_ahead};

const LOOK: Duration = Duration::from_secs(1);
/// After an attempt that did not get through.
const AGAIN: Duration = Duration::from_secs(5);
/// Mailboxes that are merged side by side.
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

/// Merges whenever the control log waits for it, until the node is stopped. Blocks its thread at times.
pub async fn run(node: Arc<MailboxNode>) {
    futures::future::join(run_rounds(&node), strays::run(&node)).await;
}

async fn run_rounds(node: &Arc<MailboxNode>) {
    let mut progress = Progress::default();
    while node.pause(LOOK).await {
        let Some(state) = node.control() else { continue };
        let Some(round) = state.pending_merge(node.id()) else {
            (progress, *node.merges.lock()) = (Progress::default(), None);
            settings::note_dismissal(node, &state);
            continue;
        };
        if !is_due(node, &state) {
            continue;
        }
        progress.enter(node, round);
        match node.stopping.run_until_cancelled(merge_all(node, &state, &mut progress)).await {
            Some(true) => {
                let result = progress.end(node);
                let withdrawn = progress.withdrawn.clone();
                *node.merges.lock() =
                    Some(EndMerge { node: node.id().0, round, result, withdrawn });
            }
            _ => {
                progress.save(node);
                node.pause(AGAIN).await;
            }
        }
    }
}

/// Databases go on first. In the site that serves, their second copies are built first, too.
fn is_due(node: &MailboxNode, state: &ControlState) -> bool {
    let is_started = |node| state.is_started(state.site_of(node));
    let builds =
        is_started(node.id()) && state.seeds.iter().any(|it| it.returns && is_started(it.node()));
    state.last_lineage() == node.lineage()
        && !state.running().any(|known| known.kind() == OperationKind::ActivateSite)
        && !builds
        && !node.admission.disk_is_low()
}

/// Whether no old copy is left to merge. One that has to wait keeps no other waiting.
async fn merge_all(node: &Arc<MailboxNode>, state: &ControlState, progress: &mut Progress) -> bool {
    let Ok(mut copies) = old_copies(node, state) else { return false };
    copies.retain(|copy| !progress.done.contains(copy));
    copies.sort_by_key(|copy| copy.database != DatabaseId::DIRECTORY);
    let reads_entries = copies.first().is_some_and(|copy| copy.database == DatabaseId::DIRECTORY);
    progress.lost = (!reads_entries).then(Default::default);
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
                tracing::error!(%db, why, "an old copy cannot be read; it is kept, because it may \
                                           have mail that is missing");
                progress.give_up(copy, why);
                if db == DatabaseId::DIRECTORY {
                    progress.lost.get_or_insert_default();
                }
            }
        }
        progress.done.insert(copy.clone());
    }
    copies.iter().all(|copy| progress.done.contains(copy))
        && !has_forgotten_copy(node, state)
        && report_rest(&Anywhere::new(node), state, progress)
            .await
            .inspect_err(|problem| {
                tracing::warn!(
                    why = problem.reason.as_str(),
                    "a merge's report is not complete yet"
                );
            })
            .is_ok()
}

/// Whether a copy that the control log does not name may be ahead of those that it names. The merge stays pending, so
/// that a reform of the database makes that copy an old one.
fn has_forgotten_copy(node: &MailboxNode, state: &ControlState) -> bool {
    let Ok(copies) = all_copies(node) else { return true };
    let reports = node.cluster_reports(STALE);
    copies.iter().any(|copy| {
        copy.database != DatabaseId::CONTROL
            && is_stray(node.id(), state, copy.database, copy.replica)
            && may_be_ahead(state, &reports, copy.database, copy.generation)
    })
}

/// Lists what concerns no single mailbox.
async fn report_rest(
    anywhere: &Anywhere,
    state: &ControlState,
    progress: &mut Progress,
) -> Result<(), Problem> {
    if progress.has_dag_changes.is_none() {
        let mut changes;
        (changes, progress.withdrawn) = settings::lost(anywhere.node(), state, FOLDER).await?;
        let entry = |copy| damaged_entry(anywhere.node(), state, copy);
        changes.extend(progress.damaged.iter().map(entry));
        report(anywhere, &changes).await?;
        progress.has_dag_changes = Some(!changes.is_empty() || has_open_entries(anywhere.node()));
    }
    Ok(())
}

/// A new round replaces the results of the last one, whose entries stay in the report until they are dismissed.
fn has_open_entries(node: &MailboxNode) -> bool {
    node.group(DatabaseId::DIRECTORY).is_ok_and(|group| {
        let page = directory::report::page(&View(&*group.view()), &[], 1_000);
        !page.is_ok_and(|page| page.changes.is_empty() && page.next.is_empty())
    })
}

fn all_copies(node: &MailboxNode) -> std::io::Result<Vec<CopyFolder>> {
    let mut copies = Vec::new();
    for (database, folder) in node.store.folders()? {
        copies.extend(node.store.copies_in(database, &folder)?);
    }
    Ok(copies)
}

fn old_copies(node: &MailboxNode, state: &ControlState) -> std::io::Result<Vec<CopyFolder>> {
    let mut copies = all_copies(node)?;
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
    /// In the directory: the mailboxes that it did not list in the first pass, with their accounts.
    Unlisted,
}

/// Gives the pass that the copy still needs.
async fn merge_copy(
    node: &Arc<MailboxNode>,
    state: &ControlState,
    (copy, pass): (&CopyFolder, Pass),
    progress: &mut Progress,
) -> Result<Option<Pass>, MergeError> {
    let folder = copy.within.join(FOLDER);
    let fidelity = match node.level_readable(copy, &folder).await {
        Ok(fidelity) => fidelity,
        Err(ReadFailure::Blank) => return Ok(None),
        Err(ReadFailure::Passing(fault)) => {
            return Err(Problem::new(Reason::Overloaded, fault.to_string()).into());
        }
        Err(ReadFailure::Unreadable(why)) => return Err(MergeError::Unreadable(why)),
    };
    if matches!(fidelity, Fidelity::EntriesLost | Fidelity::RowsLost) {
        progress.damaged.insert(copy.clone());
    }
    let rows = node.store.engine().open_read_only(&folder).map_err(ReadFault::from)?;
    let anywhere = &Anywhere::new(node);
    if copy.database == DatabaseId::DIRECTORY {
        let old = OldDirectory { view: View(&*rows), state, anywhere };
        let has_unlisted = old.merge(progress).await?;
        return Ok((pass == Pass::Settled && has_unlisted).then_some(Pass::Unlisted));
    }
    // A bad body is merged as a gap, which is then filled from the old copy of another node.
    let rows: Arc<dyn StateRead> = Arc::new(GapView(rows));
    let (view, lost) = (View(&*rows), progress.lost.clone());
    let old =
        OldCopy { view, database: copy.database, copy, fidelity, node, state, anywhere, lost };
    let mailboxes = old.compare().await?;
    let parted_ms = old.parted_ms(&mailboxes);
    let (mailboxes, others): (Vec<_>, Vec<_>) =
        mailboxes.into_iter().partition(|it| it.is_sealed == (pass == Pass::Sealed));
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
        progress.count(node, (copy, id), count);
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
            progress.give_up(copy, why);
            Ok(next)
        }
        result => result.map(|()| next),
    }
}
