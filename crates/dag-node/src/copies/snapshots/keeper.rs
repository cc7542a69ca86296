//! Snapshots by schedule: takes what is due, removes what is kept no longer, and makes room.

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::command::SnapshotNote;
use active_manager::control::{ControlState, DatabaseRecord};
use active_manager::snapshot::{self, Candidate, MOVE};
use dag_types::{CopyStatus, DatabaseId, Millis};
use seeding::snapshot::{Kept, Shelf, SnapshotId};
use seeding::trash;

use super::arrivals::Arrivals;
use super::{FENCE, Wish, fenced, floor, runs};
use crate::cluster::access::Caller;
use crate::cluster::reports::STALE;
use crate::copies::CopyNode;
use crate::copies::lost_tail::KEEPER;

/// Between two rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// How often the running copies are counted in that time.
const LOOKS: u32 = 10;
/// The creator of a scheduled snapshot.
const SCHEDULE: &str = "schedule";

/// Looks after snapshots until the node is stopped; blocks its thread.
pub async fn run(node: Arc<CopyNode>) {
    let mut unreadable = std::collections::BTreeSet::new();
    let (mut looks, mut running) = (0_u32, None);
    let mut arrivals = Arrivals::default();
    while node.pause(INTERVAL / LOOKS).await {
        // A recovery's plan has to know the snapshots as soon as a copy has stopped, or has failed to start.
        let now = node.member().ok().map(|member| member.registry.groups().len());
        if std::mem::replace(&mut running, now) != now {
            note_newest(&node, &node.snapshots.shelves(&node));
        }
        looks = (looks + 1) % LOOKS;
        if looks != 0 {
            continue;
        }
        node.snapshots.close_idle();
        if let Some(state) = node.control() {
            fenced::save_all(&node, &state, &mut unreadable).await;
            arrivals.refresh(&node);
            round(&node, &state, &arrivals).await;
        }
        node.disk_took().await;
    }
}

async fn round(node: &Arc<CopyNode>, state: &ControlState, arrivals: &Arrivals) {
    let shelves = node.snapshots.shelves(node);
    let holds_lost = |shelf: &Shelf| {
        let kept = shelf.list().unwrap_or_default();
        kept.iter().any(has_lost_mail)
    };
    let to_restore = shelves.iter().filter(|(_, shelf)| holds_lost(shelf));
    node.snapshots.set_to_restore(to_restore.map(|(database, _)| *database).collect());
    for (database, shelf) in &shelves {
        if let Err(fault) = thin(node, state, *database, shelf) {
            tracing::warn!(db = %database, %fault, "failed to remove old snapshots");
        }
    }
    make_room(node, &shelves);
    note_newest(node, &shelves);
    for record in state.databases.iter().filter(|it| it.is_mailbox_database() && !it.spool) {
        if node.stopping.is_cancelled() {
            return;
        }
        if let Some(creator) = due_here(node, state, record, &shelves, arrivals) {
            take(node, record, creator).await;
        }
    }
}

/// A snapshot of lost mail is left out, because its content is older than its time says.
fn note_newest(node: &Arc<CopyNode>, shelves: &[(DatabaseId, Shelf)]) {
    let mut usable = Vec::new();
    for (database, shelf) in shelves.iter().filter(|(id, _)| runs(node, *id).is_none()) {
        let kept = shelf.list().unwrap_or_default();
        let kept = kept.iter().filter(|it| !has_lost_mail(it)).map(known).filter(|it| !it.bad);
        usable.extend(kept.map(|it| (*database, (it.id.0, it.taken))));
    }
    usable.sort_by_key(|(_, (_, taken))| *taken);
    let mut newest = node.snapshots.newest.lock().expect(super::UNPOISONED);
    newest.clear();
    newest.extend(usable);
}

fn has_lost_mail(kept: &Kept) -> bool {
    kept.manifest.as_ref().is_ok_and(|it| [KEEPER, FENCE].contains(&it.made_by.as_str()))
}

/// What the pure choice wants to know of a snapshot. One that cannot be read is as old as can be.
fn known(kept: &Kept) -> snapshot::Kept<SnapshotId> {
    let manifest = kept.manifest.as_ref().ok();
    snapshot::Kept {
        id: kept.id,
        taken: manifest.map_or(Millis(0), |manifest| manifest.taken),
        protected: manifest.is_some_and(|manifest| manifest.protected),
        scheduled: manifest.is_some_and(|manifest| manifest.scheduled),
        interim: manifest.is_some_and(|manifest| manifest.made_by == MOVE),
        bad: kept.bad().is_some(),
    }
}

fn thin(
    node: &CopyNode,
    state: &ControlState,
    database: DatabaseId,
    shelf: &Shelf,
) -> Result<(), seeding::SeedFault> {
    let kept: Vec<_> = shelf.list()?.iter().map(known).collect();
    let (every, keep) = (state.settings.snapshot_every(), state.settings.snapshot_keep());
    for id in snapshot::expired(&kept, Millis(every), keep, node.expiry_horizon()) {
        // What cannot be read is left for a person to look at, until the space is needed.
        if kept.iter().any(|kept| kept.id == id && kept.taken == Millis(0)) {
            continue;
        }
        node.snapshots.mounts.close(id);
        if shelf.remove(id)? {
            tracing::info!(db = %database, snapshot = %id, "removed a snapshot whose retention \
                period expired");
        }
    }
    Ok(())
}

/// Below the floor the trash goes first, and then the oldest snapshot; one a round, because what it
/// frees is known only afterwards.
fn make_room(node: &Arc<CopyNode>, shelves: &[(DatabaseId, Shelf)]) {
    let floor = floor(node);
    let short = |shelf: &Shelf| {
        let folder = shelf.folder().parent()?;
        let free = node.store.disk.free_bytes(folder).ok()?;
        (free < floor).then(|| (folder.to_path_buf(), floor - free))
    };
    let mut due: Vec<(snapshot::Kept<SnapshotId>, DatabaseId, &Shelf)> = Vec::new();
    for (database, shelf) in shelves {
        let Some((folder, wanted)) = short(shelf) else { continue };
        let (now, keep) = node.retention(trash::KEEP);
        match trash::empty(&*node.store.disk, &folder, now, keep, wanted) {
            Ok(gone) if gone.is_empty() => {}
            Ok(gone) => {
                tracing::warn!(db = %database, ?gone, floor, "emptied the trash because free \
                    disk space is below budget.snapshot_floor")
            }
            Err(fault) => tracing::warn!(db = %database, %fault, "failed to empty the trash"),
        }
        if short(shelf).is_some() {
            let kept = shelf.list().unwrap_or_default();
            due.extend(kept.iter().map(|kept| (known(kept), *database, shelf)));
        }
    }
    let kept: Vec<_> = due.iter().map(|(kept, ..)| *kept).collect();
    let Some(id) = snapshot::squeezed(&kept) else { return };
    let place = due.iter().find(|(kept, ..)| kept.id == id);
    let Some(&(_, database, shelf)) = place else { return };
    node.snapshots.mounts.close(id);
    match shelf.remove(id) {
        Ok(true) => {
            let floor = units::show::bytes(floor);
            let why = format!("its volume has less than {floor} free (budget.snapshot_floor)");
            tracing::warn!(db = %database, snapshot = %id, why, "removed a snapshot early to \
                free disk space");
            node.snapshots.note(
                node,
                database,
                id,
                SnapshotNote::Dropped,
                Caller::named(SCHEDULE, why),
            );
        }
        Ok(false) => {}
        Err(fault) => {
            tracing::warn!(db = %database, %fault, "failed to remove a snapshot to free disk space")
        }
    }
}

/// The creator of the snapshot that this node has to take now, if any.
fn due_here(
    node: &Arc<CopyNode>,
    state: &ControlState,
    record: &DatabaseRecord,
    shelves: &[(DatabaseId, Shelf)],
    arrivals: &Arrivals,
) -> Option<&'static str> {
    let database = record.id();
    let is_served = node.current_active(database).is_some();
    if !is_served || runs(node, database).is_none() || record.replica_on(node.id()).is_none() {
        return None;
    }
    let own = shelves.iter().filter(|(id, _)| *id == database);
    let kept = own.flat_map(|(_, shelf)| shelf.list().unwrap_or_default());
    let kept: Vec<_> = kept.map(|kept| known(&kept)).collect();
    let (every, since) = (Millis(state.settings.snapshot_every()), Millis(record.created_at_ms));
    let now = node.retention_start();
    let creator = match arrivals.last_into(database) {
        _ if snapshot::is_due(&kept, since, every, now) => SCHEDULE,
        Some(arrived) if snapshot::is_interim_due(&kept, arrived, every, now) => MOVE,
        _ => return None,
    };
    let taker = snapshot::taker(state, record, &candidates(node, record));
    (taker == Some(node.id())).then_some(creator)
}

/// The nodes of a database as they were heard.
fn candidates(node: &Arc<CopyNode>, record: &DatabaseRecord) -> Vec<Candidate> {
    let reports = node.cluster_reports(STALE);
    let active = node.active_node(record.id());
    let candidate = |copy: &active_manager::report::CopyReport| {
        let reachable = reports.nodes.iter().any(|n| n.node == copy.node && n.reachable);
        let well = copy.status.is_well();
        let active = active == Some(copy.node) || copy.status == CopyStatus::Mounted;
        Candidate { node: copy.node, sound: reachable && well, active }
    };
    let of_it = reports.copies.iter().filter(|copy| copy.database == record.id());
    of_it.map(candidate).collect()
}

async fn take(node: &Arc<CopyNode>, record: &DatabaseRecord, creator: &str) {
    let wish = Wish {
        id: SnapshotId(node.random()),
        database: record.id(),
        protected: false,
        scheduled: creator == SCHEDULE,
        by: Caller::named(creator, ""),
    };
    if let Err(problem) = node.snapshots.take(node, &wish, |_| {}).await {
        tracing::warn!(db = %record.id(), why = problem.message, "failed to take a scheduled \
            snapshot");
    }
}
