//! What lies in the folders of databases and is of no use any more: copies that were replaced go to
//! the trash, seeds that nobody wants and checkpoints that nobody reads are removed, the trash is
//! emptied when its time has come.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::{ControlState, SeedPhase};
use dag_types::{DatabaseId, Generation, Millis, ReplicaId};
use seeding::source::Source;
use seeding::{SeedFault, disk_fault, install, relocate, trash};

use super::{CHECKPOINTS, UNPOISONED, giver};
use crate::cluster::reports::STALE;
use crate::copies::{CopyNode, lost_tail};
use crate::journal::{CopyOf, Event};
use crate::store::closed::CopyFolder;
use crate::store::strays::{Folder, is_stray, may_be_ahead, parse};

const ROUND: Duration = Duration::from_secs(2);
/// Rounds between two looks at what only time makes useless.
const SLOW: u32 = 30;

/// Keeps the folders in order until the node is stopped.
pub async fn keep_house(node: Arc<CopyNode>) {
    let mut rounds = 0_u32;
    let mut seen: Option<Seen> = None;
    while !node.stopping.is_cancelled() {
        let slow = rounds.is_multiple_of(SLOW);
        rounds = rounds.wrapping_add(1);
        let (tidied, before) = (node.clone(), seen.clone());
        let round = node.blocking(move || round(&tidied, slow, before.as_ref()));
        seen = round.await.flatten();
        node.pause(ROUND).await;
    }
}

/// What decides which folders are of use: the copies, the seeds and the merge of this node.
type Seen = (Vec<(DatabaseId, ReplicaId)>, Vec<(ReplicaId, i32)>, Option<u64>, usize);

fn seen(node: &CopyNode, state: &ControlState) -> Seen {
    let copies = state
        .databases
        .iter()
        .filter_map(|record| record.member_on(node.id()).map(|copy| (record.id(), copy.id())));
    let seeds = state.seeds.iter().filter(|seed| seed.node() == node.id());
    (
        copies.collect(),
        seeds.map(|seed| (seed.replica(), seed.phase)).collect(),
        state.pending_merge(node.id()),
        state.kept_copies(node.id()).len(),
    )
}

/// One round; gives what it saw where everything is in order now.
fn round(node: &CopyNode, slow: bool, before: Option<&Seen>) -> Option<Seen> {
    let state = node.control()?;
    let now = seen(node, &state);
    if !slow && before == Some(&now) {
        return Some(now);
    }
    let _turn = node.seeds.housekeeping.lock().expect(UNPOISONED);
    let folders = node.store.folders().unwrap_or_default();
    let mut clean = true;
    for (database, folder) in folders.into_iter().filter(|(id, _)| *id != DatabaseId::CONTROL) {
        let mut tidied = discard_strays(node, &state, database, &folder).map(|all| clean &= all);
        if (slow || node.is_witness()) && tidied.is_ok() {
            tidied = expire(node, &state, database, &folder);
        }
        if let Err(fault) = tidied {
            tracing::warn!(
                db = %database, folder = %folder.display(), %fault,
                "failed to clean up a database directory"
            );
            clean = false;
        }
    }
    clean.then_some(now)
}

/// Does now what the rounds would do in time, for a database without a seed: moves replaced copies to the trash, and
/// removes abandoned seeds and all checkpoints.
pub fn discard_unused(
    node: &CopyNode,
    database: DatabaseId,
    folder: &Path,
) -> Result<(), SeedFault> {
    let _turn = node.seeds.housekeeping.lock().expect(UNPOISONED);
    if let Some(state) = node.control() {
        discard_strays(node, &state, database, folder)?;
    }
    node.seeds.close_source(database);
    remove(node, &folder.join(CHECKPOINTS))
}

/// Returns a copy from the trash that the control log names again, as after an activation that has undone the removal
/// of the copy or its database. For its group, that is a member that was slow to hear of its removal. The copy stays in
/// the trash if this node has one of a later generation, which its own group knows nothing of.
pub fn take_back(node: &CopyNode, database: DatabaseId, replica: ReplicaId) -> io::Result<bool> {
    let _turn = node.seeds.housekeeping.lock().expect(UNPOISONED);
    let (store, mut copies) = (&node.store, Vec::new());
    for (_, folder) in store.folders()?.into_iter().filter(|(id, _)| *id == database) {
        for within in [folder.join(trash::TRASH), folder] {
            if store.disk.exists(&within)? {
                copies.extend(store.copies_in(database, &within)?);
            }
        }
    }
    let newest = copies.iter().map(|it| it.generation).max();
    copies.retain(|it| it.replica == replica && it.within.ends_with(trash::TRASH));
    let Some(copy) = copies.pop().filter(|it| Some(it.generation) == newest) else {
        return Ok(false);
    };
    let mut folder = copy.within.clone();
    folder.pop();
    let identity = store.root.copy_identity(database, copy.generation, replica);
    let path = |within: &Path| install::copy_folder(&store.place_in(within.into()), &identity);
    store.disk.rename(&path(&copy.within), &path(&folder))?;
    store.disk.sync_dir(&folder)?;
    store.disk.sync_dir(&copy.within)?;
    tracing::info!(db = %database, %replica, "took the copy back from the trash");
    Ok(true)
}

/// Returns false if a copy has to wait for its database to serve.
fn discard_strays(
    node: &CopyNode,
    state: &ControlState,
    database: DatabaseId,
    folder: &Path,
) -> Result<bool, SeedFault> {
    let mut is_done = true;
    let place = node.store.place_in(folder.to_path_buf());
    let open = node.member().ok().and_then(|member| member.registry.get(database));
    let open = open.map(|group| group.replica());
    for name in list(node, &place.folder)? {
        match parse(&name) {
            Some(Folder::Copy(generation, replica))
                if open != Some(replica)
                    && is_stray(node.id(), state, database, replica)
                    // The keeper of the snapshots saves it first.
                    && (node.is_witness() || !state.is_fenced(database))
                    && !state.keeps_copy(node.id(), database, generation) =>
            {
                let reports = node.cluster_reports(STALE);
                let copy = CopyFolder { database, generation, replica, within: folder.into() };
                if (!node.is_witness() && may_be_ahead(state, &reports, database, generation))
                    || lost_tail::awaits_offer(node, state, &copy)
                {
                    is_done = false;
                    continue;
                }
                let old = node.store.root.copy_identity(database, generation, replica);
                install::retire(&place, &old, node.retention_start())?;
                let copy = CopyOf::new(database, generation, replica);
                let why = "the control log does not name it any more; it lies in the trash";
                node.journal.write(&Event::ReplicaRemoved { copy, why });
                tracing::info!(db = %database, %replica, "moved the old copy to the trash");
            }
            None if name.as_os_str() == relocate::SOURCE && !relocates(node, state, database) => {
                remove(node, &place.folder.join(name))?;
            }
            None if state.database(database).is_none_or(|record| record.reforming == 0)
                && node.examinations.has_left(database, generation_of(state, database), &name) =>
            {
                remove(node, &place.folder.join(name))?;
            }
            Some(Folder::Seed(replica)) if is_stray(node.id(), state, database, replica) => {
                install::clean(&place, &place.folder.join(name))?;
                tracing::info!(db = %database, %replica, "removed an abandoned seed");
            }
            _ => {}
        }
    }
    Ok(is_done)
}

fn generation_of(state: &ControlState, database: DatabaseId) -> Generation {
    state.database(database).map_or(Generation(0), |record| record.generation())
}

fn list(node: &CopyNode, folder: &Path) -> Result<Vec<std::path::PathBuf>, SeedFault> {
    node.store.disk.list(folder).map_err(disk_fault("list a database's directory", folder))
}

/// Whether a copy of this node is built from itself, so that its checkpoint is of use.
fn relocates(node: &CopyNode, state: &ControlState, database: DatabaseId) -> bool {
    let seed = state.seed(database, node.id());
    seed.is_some_and(|seed| seed.relocates() && seed.phase() == SeedPhase::Building)
}

fn remove(node: &CopyNode, folder: &Path) -> Result<(), SeedFault> {
    node.store.disk.remove_dir_all(folder).map_err(disk_fault("remove checkpoints", folder))
}

/// Checkpoints without readers, and what lay in the trash for its time.
fn expire(
    node: &CopyNode,
    state: &ControlState,
    database: DatabaseId,
    folder: &Path,
) -> Result<(), SeedFault> {
    let checkpoints = folder.join(CHECKPOINTS);
    let kept = node.store.disk.exists(&checkpoints).unwrap_or(false);
    let open = node.store.folder_of(database);
    // The checkpoints of a copy that has yet to open stay, so that their seeds can resume.
    let is_removed = state.database(database).is_none_or(|it| it.member_on(node.id()).is_none());
    if kept && open.as_ref().map_or(is_removed, |open| open != folder) {
        remove(node, &checkpoints)?;
    } else if kept && open.is_some() {
        let source = giver::source(node, database)?;
        let mut source = source.lock().expect(UNPOISONED);
        let gone = Source::expire(&mut source, node.seeds.now())?;
        if gone > 0 {
            tracing::info!(db = %database, gone, "removed unused checkpoints");
        }
    }
    let disk = &*node.store.disk;
    let (now, keep) = node.retention(node.trash_period());
    // Nobody can read an old log of the witness, and its disk is small.
    let keep = if node.is_witness() { Millis(0) } else { keep };
    for name in trash::empty(disk, folder, now, keep, 0)? {
        tracing::info!(db = %database, name = %name.display(), "removed from the trash");
    }
    Ok(())
}
