//! Snapshots of this node's copies.
//!
//! ```text
//!  keeper (a thread): is one due? which go? is the volume too full?
//!     │                                  ┌── mounts: open for reading, a few at a time
//!     ▼                                  │
//!  seeding::snapshot::Shelf ◄── jobs ────┴── service/snapshots.rs: `dagctl snapshot ...`
//!     files, digests, verdicts    │
//!                                 └► notes: told to the control leader, for the audit
//! ```
//! The bytes are `seeding`'s business, and which node takes one, when, and which one goes is
//! `active_manager::snapshot`'s.

mod arrivals;
mod fenced;
pub mod keeper;
mod mounts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::control::command::SnapshotNote;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Millis, NodeId, ReplicaId};
use replication::{OpenCopy, Role};
use seeding::SeedFault;
use seeding::snapshot::{Kept, Shelf, SnapshotId, SnapshotManifest, SnapshotOrder, Verdict};
use storage::state::StateRead;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::access::Caller;
use crate::cluster::notes::Notes;
use crate::cluster::reports::STALE;
use crate::copies::CopyNode;
use crate::copies::seeds::giver;
use mounts::Mounts;

/// Who takes the snapshot of a copy whose database was restored elsewhere.
const FENCE: &str = "fence";
/// After each mebibyte that is read in the background the disk is left to others for so long.
const BREATH: Duration = Duration::from_millis(4);

/// What a node does with snapshots.
#[derive(Default)]
pub struct Snapshots {
    /// Folders that were tidied since this start.
    tidied: Mutex<BTreeSet<PathBuf>>,
    jobs: Mutex<BTreeMap<SnapshotId, Arc<Job>>>,
    /// Held while many bytes are read: one such work at a time.
    turn: tokio::sync::Mutex<()>,
    mounts: Mounts,
    /// What the control leader was not told yet.
    pub notes: Notes<SnapshotEvent>,
    /// Databases with a snapshot that holds mail which no copy has.
    to_restore: Mutex<Vec<DatabaseId>>,
    /// See [`Self::newest`].
    newest: Mutex<BTreeMap<DatabaseId, (u128, Millis)>>,
}

/// A snapshot that is taken on somebody's word.
struct Job {
    read: AtomicU64,
    outcome: watch::Sender<Option<Result<SnapshotManifest, Problem>>>,
}

/// What a person wants to have taken.
#[derive(Debug, Clone)]
pub struct Wish {
    /// Made by whoever asks.
    pub id: SnapshotId,
    /// Of which database.
    pub database: DatabaseId,
    /// It goes only when a person says so.
    pub protected: bool,
    /// By schedule.
    pub scheduled: bool,
    /// By whom, and why.
    pub by: Caller,
}

/// Something that happened to a snapshot, for the control log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotEvent {
    /// Of which database.
    pub database: DatabaseId,
    /// Where the snapshot lies.
    pub node: NodeId,
    /// Which one.
    pub snapshot: SnapshotId,
    /// What.
    pub what: SnapshotNote,
    /// By whom, and why.
    pub by: Caller,
}

/// A snapshot with the place where it lies.
pub struct Found {
    /// The folder's snapshots.
    pub shelf: Shelf,
    /// Of which database the folder is.
    pub database: DatabaseId,
    /// The snapshot.
    pub kept: Kept,
}

impl Snapshots {
    /// The places where snapshots of databases lie or may lie, also of databases that have no copy
    /// here any more. What an earlier life left unfinished there is removed first.
    pub fn shelves(&self, node: &CopyNode) -> Vec<(DatabaseId, Shelf)> {
        let folders = node.store.folders().unwrap_or_default();
        let of_mail = |(id, _): &(DatabaseId, PathBuf)| *id >= DatabaseId::FIRST_MAILBOX_DATABASE;
        let shelf = |(id, folder): (DatabaseId, PathBuf)| (id, self.shelf(node, &folder));
        folders.into_iter().filter(of_mail).map(shelf).collect()
    }

    fn shelf(&self, node: &CopyNode, folder: &Path) -> Shelf {
        let shelf = Shelf::of(node.store.disk.clone(), folder);
        let mut tidied = self.tidied.lock().expect(UNPOISONED);
        if tidied.insert(folder.to_path_buf()) {
            match shelf.clean() {
                Ok(0) => {}
                Ok(removed) => tracing::info!(removed, "removed unfinished snapshots"),
                Err(fault) => tracing::warn!(%fault, "failed to clean up snapshots"),
            }
        }
        shelf
    }

    /// A snapshot of this node.
    pub fn find(&self, node: &CopyNode, id: SnapshotId) -> Result<Found, Problem> {
        for (database, shelf) in self.shelves(node) {
            if let Some(kept) = shelf.find(id).map_err(|fault| failed(&fault))? {
                return Ok(Found { shelf, database, kept });
            }
        }
        let text = format!("there is no snapshot {id} on this node");
        Err(Problem::new(Reason::SnapshotNotFound, text).next("dagctl snapshot list"))
    }

    /// Has one taken beside whoever asks, or finds the one that was asked for before. Gives it once
    /// it is taken, or how many bytes of it were read by then.
    pub async fn create(
        &self,
        node: &Arc<CopyNode>,
        wish: Wish,
        patience: Duration,
    ) -> Result<Result<SnapshotManifest, u64>, Problem> {
        let id = wish.id;
        let (job, is_new) = self.job(id);
        if is_new {
            let (taking, job) = (node.clone(), job.clone());
            node.spawn_blocking(async move {
                let begun = taking.snapshots.take_once(&taking, &wish, &job).await;
                job.outcome.send_replace(Some(begun));
            });
        }
        let mut outcome = job.outcome.subscribe();
        let ended = tokio::time::timeout(patience, outcome.wait_for(Option::is_some)).await;
        match ended {
            Err(_) => Ok(Err(job.read.load(Ordering::Relaxed))),
            Ok(Err(_)) => {
                Err(Problem::new(Reason::Internal, "the snapshot task stopped without a result"))
            }
            Ok(Ok(ended)) => {
                let ended = ended.clone().expect("just seen");
                self.jobs.lock().expect(UNPOISONED).remove(&id);
                ended.map(Ok)
            }
        }
    }

    fn job(&self, id: SnapshotId) -> (Arc<Job>, bool) {
        let mut jobs = self.jobs.lock().expect(UNPOISONED);
        if let Some(job) = jobs.get(&id) {
            return (job.clone(), false);
        }
        let job = Job { read: AtomicU64::new(0), outcome: watch::Sender::new(None) };
        let job = Arc::new(job);
        jobs.insert(id, job.clone());
        (job, true)
    }

    async fn take_once(
        &self,
        node: &Arc<CopyNode>,
        wish: &Wish,
        job: &Job,
    ) -> Result<SnapshotManifest, Problem> {
        // An answer that was lost is asked for again.
        if let Ok(found) = self.find(node, wish.id) {
            return found.kept.manifest.map_err(|why| Problem::new(Reason::SnapshotDamaged, why));
        }
        let read = |bytes| {
            job.read.fetch_add(bytes, Ordering::Relaxed);
        };
        let taken = self.take(node, wish, read).await?;
        self.note(node, wish.database, wish.id, SnapshotNote::Taken, wish.by.clone());
        Ok(taken)
    }

    /// Databases of which this node keeps a snapshot with mail that no copy has.
    pub fn to_restore(&self) -> Vec<DatabaseId> {
        self.to_restore.lock().expect(UNPOISONED).clone()
    }

    /// The id and time of the newest usable snapshot of each database of which no copy runs here.
    pub fn newest(&self) -> BTreeMap<DatabaseId, (u128, Millis)> {
        self.newest.lock().expect(UNPOISONED).clone()
    }

    fn set_to_restore(&self, databases: Vec<DatabaseId>) {
        *self.to_restore.lock().expect(UNPOISONED) = databases;
    }

    /// Takes a snapshot of this node's copy; blocks its thread.
    pub async fn take(
        &self,
        node: &Arc<CopyNode>,
        wish: &Wish,
        read: impl FnMut(u64) + Send,
    ) -> Result<SnapshotManifest, Problem> {
        check_fit(node, wish.database)?;
        catch_up(node, wish.database).await?;
        self.take_of_open(node, wish, read).await
    }

    /// The same of a copy that has failed and is whole: it holds more than the others.
    pub async fn take_of_failed(
        &self,
        node: &Arc<CopyNode>,
        wish: &Wish,
    ) -> Result<SnapshotManifest, Problem> {
        let taken = self.take_of_open(node, wish, |_| {}).await?;
        self.note(node, wish.database, wish.id, SnapshotNote::Taken, wish.by.clone());
        Ok(taken)
    }

    async fn take_of_open(
        &self,
        node: &Arc<CopyNode>,
        wish: &Wish,
        mut read: impl FnMut(u64) + Send,
    ) -> Result<SnapshotManifest, Problem> {
        let database = wish.database;
        let _turn = self.turn.lock().await;
        let (copy, folder) = self.source(node, database)?;
        let group = node.member()?.registry.get(database).ok_or_else(|| no_copy(database))?;
        let spec = group.spec();
        let name = node.database(database).map(|record| record.name).unwrap_or_default();
        // Without an active copy, this one has all changes only up to the time when it last knew that it had.
        let reports = node.cluster_reports(STALE);
        let own = reports.copy(database, node.id()).filter(|_| reports.active(database).is_none());
        let age = own.and_then(|it| it.whole).map(|(time, _)| node.wall().saturating_sub(time));
        let order = SnapshotOrder {
            id: wish.id,
            copy: node.store.root.copy_identity(database, spec.generation, spec.replica),
            database_name: name,
            lineage: node.lineage(),
            now: node.retention_start().saturating_sub(age.unwrap_or_default()),
            protected: wish.protected,
            scheduled: wish.scheduled,
            made_by: wish.by.who.clone(),
            reason: wish.by.reason.clone(),
        };
        sync_log(&copy, database).await?;
        let mut pace = |bytes| {
            read(bytes);
            breathe(node)
        };
        let shelf = self.shelf(node, &folder);
        let taken = shelf.take(&order, copy.state(), &*node.store.engine(), &mut pace);
        let taken = taken.map_err(|fault| failed(&fault))?;
        let (bytes, index) = (taken.total_bytes(), taken.position.0.index);
        tracing::info!(db = %database, snapshot = %wish.id, index, bytes, "snapshot taken");
        Ok(taken)
    }

    fn check_room(&self, node: &CopyNode, folder: &Path) -> Result<(), Problem> {
        let (free, floor) = (node.store.disk.free_bytes(folder).unwrap_or(u64::MAX), floor(node));
        if free >= floor {
            return Ok(());
        }
        let text = format!(
            "the volume has {} free, and snapshots must leave {} free \
             (budget.snapshot_floor); free disk space, or take the snapshot on another node with \
             --node",
            units::show::bytes(free),
            units::show::bytes(floor)
        );
        Err(Problem::new(Reason::CheckFailed, text).check("snapshot-floor").limit(free, floor))
    }

    /// Makes the checks of [`Self::take`].
    pub fn check_take(&self, node: &CopyNode, database: DatabaseId) -> Result<(), Problem> {
        check_fit(node, database)?;
        self.source(node, database).map(drop)
    }

    /// The open copy that a snapshot is taken of and its folder, if there is room for one.
    fn source(
        &self,
        node: &CopyNode,
        database: DatabaseId,
    ) -> Result<(Arc<OpenCopy>, PathBuf), Problem> {
        let copy = node.store.copy(database).ok_or_else(|| no_copy(database))?;
        let folder = node.store.folder_of(database).ok_or_else(|| no_copy(database))?;
        self.check_room(node, &folder)?;
        Ok((copy, folder))
    }

    /// Makes the checks of [`Self::delete`].
    pub fn check_delete(
        &self,
        node: &CopyNode,
        id: SnapshotId,
        skip_protection: bool,
    ) -> Result<Found, Problem> {
        let found = self.find(node, id)?;
        let protected = found.kept.manifest.as_ref().is_ok_and(|manifest| manifest.protected);
        if protected && !skip_protection {
            let text = "check snapshot-protected failed: the snapshot is protected; to delete it \
                        anyway, add --skip snapshot-protected";
            return Err(Problem::new(Reason::CheckFailed, text).check("snapshot-protected"));
        }
        Ok(found)
    }

    /// Puts a snapshot into the trash.
    pub fn delete(
        &self,
        node: &Arc<CopyNode>,
        id: SnapshotId,
        skip_protection: bool,
        by: Caller,
    ) -> Result<Found, Problem> {
        let found = self.check_delete(node, id, skip_protection)?;
        self.mounts.close(id);
        match found.shelf.discard(id, node.retention_start()).map_err(|fault| failed(&fault))? {
            true => self.note(node, found.database, id, SnapshotNote::Deleted, by),
            // Somebody else was quicker.
            false => drop(self.find(node, id)?),
        }
        Ok(found)
    }

    /// Reads a whole snapshot; blocks. `read` is told how many bytes more were read, and breaks it
    /// off by answering `false`.
    pub fn verify(
        &self,
        node: &Arc<CopyNode>,
        id: SnapshotId,
        read: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Verdict, Problem> {
        let Found { shelf, database, kept } = self.find(node, id)?;
        let _turn = self.turn.blocking_lock();
        let mut pace = |bytes| read(bytes) && breathe(node);
        let verified = shelf.verify(id, &*node.store.engine(), node.wall(), &mut pace);
        let (verdict, damaged) = verified.map_err(|fault| failed(&fault))?;
        if !verdict.is_good() {
            self.mounts.close(id);
        }
        self.fail_sharer(node, database, &shelf, id, &damaged);
        if !verdict.is_good() && kept.bad().is_none() {
            let what = verdict.findings.join("; ");
            tracing::error!(db = %database, snapshot = %id, what, "a snapshot is corrupt");
            self.note(
                node,
                database,
                id,
                SnapshotNote::Damaged,
                Caller::named("verification", what),
            );
        }
        Ok(verdict)
    }

    /// A file of the snapshot that is damaged may be a file of the copy as well: then the copy is
    /// as damaged. In a body file, a scrub finds the affected messages, and has them repaired.
    fn fail_sharer(
        &self,
        node: &Arc<CopyNode>,
        database: DatabaseId,
        shelf: &Shelf,
        id: SnapshotId,
        damaged: &[String],
    ) {
        let Some(state) = node.store.path_of(database).map(|path| path.join("state")) else {
            return;
        };
        let shared = damaged.iter().filter(|file| shelf.shares(id, file, &state));
        let (of_bodies, others): (Vec<_>, Vec<_>) = shared.partition(|it| it.ends_with(".body"));
        if let Some(replica) = runs(node, database).filter(|_| !of_bodies.is_empty()) {
            node.scrubs.built(replica);
        }
        if let Some(file) = others.first() {
            let why = format!(
                "its file {file} is not as it was written: the verification of snapshot {id}, which \
                 has the same file, found it"
            );
            node.fail_copy(database, &why);
        }
    }

    /// A snapshot, open for reading, and of which database it is.
    pub fn open(
        &self,
        node: &CopyNode,
        id: SnapshotId,
    ) -> Result<(DatabaseId, Arc<dyn StateRead>), Problem> {
        let found = self.find(node, id)?;
        if let Some(why) = found.kept.bad() {
            return Err(damaged(id, &why));
        }
        let opened = self.mounts.open(id, || found.shelf.open(id, &*node.store.engine()))?;
        Ok((found.database, opened))
    }

    /// What reading it found: it is marked, and not read from any more.
    pub fn found_bad(&self, node: &Arc<CopyNode>, id: SnapshotId, what: &str) -> Problem {
        self.mounts.close(id);
        if let Ok(found) = self.find(node, id) {
            if let Err(fault) = found.shelf.mark_bad(id, node.wall(), what) {
                tracing::error!(snapshot = %id, %fault, "failed to mark a snapshot as corrupt");
            }
            tracing::error!(db = %found.database, snapshot = %id, what, "a snapshot is corrupt");
            self.note(
                node,
                found.database,
                id,
                SnapshotNote::Damaged,
                Caller::named("reader", what),
            );
        }
        damaged(id, what)
    }

    /// Closes what nobody reads any more.
    pub fn close_idle(&self) {
        self.mounts.close_idle();
    }

    fn note(
        &self,
        node: &CopyNode,
        database: DatabaseId,
        id: SnapshotId,
        what: SnapshotNote,
        by: Caller,
    ) {
        self.notes.add(SnapshotEvent { database, node: node.id(), snapshot: id, what, by });
    }
}

/// Leaves the disk to others for a moment; `false` where the node is being stopped.
fn breathe(node: &CopyNode) -> bool {
    node.host.breathe(BREATH);
    !node.stopping.is_cancelled()
}

/// Below so many free bytes snapshots go.
pub fn floor(node: &CopyNode) -> u64 {
    let budget = &node.settings.budget;
    budget.snapshot_floor.0.max(budget.disk_reserve.0)
}

/// Only what the group's copies are is kept.
fn check_fit(node: &CopyNode, database: DatabaseId) -> Result<(), Problem> {
    let Some(why) = giver::unfit(node, database) else { return Ok(()) };
    let text = format!("check snapshot-copy failed: {why}; choose another node with --node");
    Err(Problem::new(Reason::CheckFailed, text).check("snapshot-copy").database(database))
}

/// Waits until this copy has what the active one has acknowledged, because a passive copy applies entries a moment later.
/// Without an active copy, the snapshot has what this one has.
async fn catch_up(node: &CopyNode, database: DatabaseId) -> Result<(), Problem> {
    const PATIENCE: Duration = Duration::from_secs(30);
    node.ask_all(STALE).await;
    let report = node.reports.active(database).and_then(|active| node.reports.of(active));
    let copies = report.iter().flat_map(|it| it.copies_of(database));
    let Some(wanted) = copies.map(|it| it.applied_index).max() else { return Ok(()) };
    let (group, end) = (node.group(database)?, Instant::now() + PATIENCE);
    while group.status().applied.is_none_or(|at| at.index < wanted) {
        if Instant::now() >= end {
            let text = "check snapshot-copy failed: it is behind the active copy; choose another node with --node";
            return Err(Problem::new(Reason::CheckFailed, text)
                .check("snapshot-copy")
                .database(database));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// A checkpoint flushes the state, and before any flush the log is durable.
async fn sync_log(copy: &OpenCopy, database: DatabaseId) -> Result<(), Problem> {
    let (done, synced) = tokio::sync::oneshot::channel();
    copy.log().sync(Box::new(move |result| drop(done.send(result))));
    match synced.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(fault)) => {
            Err(Problem::new(Reason::CopyFailed, fault.to_string()).database(database))
        }
        Err(_) => Err(no_copy(database)),
    }
}

fn no_copy(database: DatabaseId) -> Problem {
    let text = "this node has no open copy of the database; choose another node with --node";
    Problem::new(Reason::CheckFailed, text).check("snapshot-copy").database(database)
}

fn damaged(id: SnapshotId, why: &str) -> Problem {
    let text = format!("snapshot {id} is corrupt ({why}); use another snapshot");
    Problem::new(Reason::SnapshotDamaged, text).next("dagctl snapshot list")
}

/// What went wrong with files.
pub fn failed(fault: &SeedFault) -> Problem {
    Problem::new(Reason::Internal, fault.to_string())
}

/// Whether a replica's group runs here, for the keeper.
fn runs(node: &CopyNode, database: DatabaseId) -> Option<ReplicaId> {
    let group = node.member().ok()?.registry.get(database)?;
    (group.role().0 != Role::Stopped).then(|| group.replica())
}

const UNPOISONED: &str = "no holder of this lock panics";
