//! Saves the copies of fenced databases as protected snapshots.
//!
//! Such a copy may have mail that the restored mailboxes lack. `MAIL_TO_RESTORE` reports the snapshot until an
//! operator deletes it. A damaged copy is salvaged first. One of which nothing can be read stays where it is until its
//! database is removed, which [`active_manager::restore::copies_readable`] guards.

use std::collections::BTreeSet;
use std::sync::Arc;

use active_manager::control::ControlState;
use active_manager::control::command::SnapshotNote;
use dag_api::admin::v1::SalvageSummary;
use seeding::snapshot::{SnapshotId, SnapshotOrder};
use seeding::{SeedFault, install};

use super::{FENCE, breathe};
use crate::cluster::access::Caller;
use crate::copies::CopyNode;
use crate::copies::readable::ReadFailure;
use crate::store::closed::CopyFolder;

/// Where a copy's log is applied to its state.
const FOLDER: &str = "fenced";
const REASON: &str = "it may have mail that the restored mailboxes lack";

/// Saves every such copy, and then moves it to the trash. `unreadable` remembers those that need no second attempt.
pub(super) async fn save_all(
    node: &Arc<CopyNode>,
    state: &ControlState,
    unreadable: &mut BTreeSet<CopyFolder>,
) {
    if state.fences.is_empty() || node.is_witness() {
        return;
    }
    let Ok(folders) = node.store.folders() else { return };
    let mut unfinished = BTreeSet::new();
    for (database, folder) in folders {
        let Some(fence) = state.fence(database) else { continue };
        let (None, Ok(copies)) =
            (node.store.copy(database), node.store.copies_in(database, &folder))
        else {
            unfinished.insert(database);
            continue;
        };
        for copy in copies {
            if state.keeps_copy(node.id(), database, copy.generation) {
                continue;
            }
            let saved = match unreadable.contains(&copy) {
                true => Ok(false),
                false => save(node, &copy, &fence.name).await,
            };
            drop(node.store.disk.remove_dir_all(&folder.join(FOLDER)));
            let done = match saved {
                Ok(false) if !state.was_removed(database) => {
                    unreadable.insert(copy);
                    continue;
                }
                saved => saved.and_then(|_| retire(node, &copy)),
            };
            if let Err(fault) = done {
                tracing::warn!(db = %database, %fault, "failed to save a fenced copy; retrying");
                unfinished.insert(database);
            }
        }
    }
    let fenced = state.databases.iter().filter(|it| state.is_fenced(it.id()));
    for record in fenced.filter(|it| !unfinished.contains(&it.id())) {
        let Some(own) = record.replica_on(node.id()) else { continue };
        let is_unreadable = unreadable.iter().any(|copy| copy.database == record.id());
        let generation = if is_unreadable { 0 } else { record.generation };
        node.examinations.note(own.id(), SalvageSummary { generation, ..Default::default() });
    }
}

/// Returns false if the copy cannot be read.
async fn save(node: &Arc<CopyNode>, copy: &CopyFolder, name: &str) -> Result<bool, SeedFault> {
    let identity = node.store.root.copy_identity(copy.database, copy.generation, copy.replica);
    // The same after a restart, so that a copy is saved once.
    let digest = blake3::hash(&[&node.store_id().0[..], &copy.replica.0.to_be_bytes()].concat());
    let id = SnapshotId(digest.as_bytes().iter().fold(0, |id, byte| (id << 8) | u128::from(*byte)));
    let shelf = node.snapshots.shelf(node, &copy.within);
    if shelf.find(id)?.is_some() {
        return Ok(true);
    }
    let into = copy.within.join(FOLDER);
    match node.level_readable(copy, &into).await {
        Ok(_) => {}
        Err(ReadFailure::Blank) => return Ok(true),
        Err(ReadFailure::Passing(fault)) => return Err(fault),
        Err(ReadFailure::Unreadable(why)) => {
            tracing::warn!(db = %copy.database, why, "a fenced copy cannot be read");
            return Ok(false);
        }
    }
    let rows = node.store.engine().open(&into)?;
    let order = SnapshotOrder {
        id,
        copy: identity,
        database_name: name.to_owned(),
        lineage: node.lineage(),
        now: node.retention_start(),
        protected: true,
        scheduled: false,
        made_by: FENCE.into(),
        reason: REASON.into(),
    };
    shelf.take(&order, rows, &*node.store.engine(), &mut |_| breathe(node))?;
    let by = Caller::named(FENCE, REASON);
    node.snapshots.note(node, copy.database, id, SnapshotNote::Taken, by);
    tracing::warn!(db = %copy.database, snapshot = %id, "saved a fenced copy as a snapshot");
    Ok(true)
}

fn retire(node: &CopyNode, copy: &CopyFolder) -> Result<(), SeedFault> {
    let identity = node.store.root.copy_identity(copy.database, copy.generation, copy.replica);
    install::retire(&node.store.place_in(copy.within.clone()), &identity, node.retention_start())
}
