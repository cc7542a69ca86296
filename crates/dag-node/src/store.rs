//! What a node keeps on its disk: the root, the volume with all logs, the states, their flusher.
//!
//! ```text
//!  <root>/node.meta, LOCK      who this node is (storage)
//!  <root>/formation            to which DAG it belongs
//!  <root>/copies/DATABASE/     the copies of one database
//!  <root>/paths                other folders of databases (paths.rs)
//!  <root>/addresses            where the nodes are now (addresses.rs)
//!  <root>/acknowledged         what copies of other nodes acknowledged (turned_back.rs)
//!  <root>/marks                up to when the copies here have everything (marks.rs)
//!  <root>/stopped              the last start that ended with a clean stop
//!  <root>/scrub                how far each copy has been read (scrub.rs)
//!  <root>/takeover             what this node forms a control group of (control_copy.rs)
//!  <root>/control-copy         the copy of the control group that replaced a failed one (control_rebuild.rs)
//! ```
//! Everything here blocks and is called from blocking threads.

pub(crate) mod acknowledged;
pub mod bodies;
pub(crate) mod changes;
pub mod closed;
pub mod failures;
pub mod index;
pub mod machine;
pub mod parsed;
pub mod paths;
pub(crate) mod strays;
pub mod summary;
pub mod watchers;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use dag_types::{DatabaseId, Generation, Millis, NodeId, ReplicaId, StoreId};
use replication::{Machine, MachineFault, OpenCopy};
use seeding::install::{self, InstallOrder};
use seeding::reform::{self, ReformOrder, RestoreOrder};
use seeding::snapshot::SnapshotId;
use seeding::{SeedFault, target};
use storage::copy_directory::{CopyDirectory, CopyPlace, OpenFault};
use storage::disk::{Disk, list_or_empty, read_if_exists, replace_whole};
use storage::durations::Durations;
use storage::flusher::{Attached, Flusher, Pressure};
use storage::identity::{CopyIdentity, NodeRoot, RootFault};
use storage::log::{CopyLog, EntryCache};
use storage::state::bodies::BodyEngine;
use storage::state::map::MapEngine;
use storage::state::{Position, StateEngine, StateStore};
use storage::volume::Volume;
use thiserror::Error;
use tokio::sync::Notify;

use crate::addresses::Addresses;
use crate::store::acknowledged::Acknowledged;
use index::IndexFolder;
use paths::KnownPaths;

const COPIES: &str = "copies";
const STOPPED: &str = "stopped";

/// Why a node's store cannot be used.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The root.
    #[error(transparent)]
    Root(#[from] RootFault),
    /// The root holds something, and not the record that says whose it is.
    #[error(
        "{folder} holds copies or a DAG formation but no node.meta: the data directory is \
         corrupt; restore node.meta, or move the directory aside and let this node rejoin as a new \
         store; docs/runbooks/files-lost.md shows how to rescue its mail first"
    )]
    Headless {
        /// The root.
        folder: PathBuf,
    },
    /// Files, threads, memory.
    #[error("{operation}: {detail}")]
    System {
        /// Verb and object.
        operation: &'static str,
        /// The system's own words.
        detail: String,
    },
}

/// A node's store, open.
pub struct Store {
    /// The root.
    pub root: Arc<NodeRoot>,
    /// The disk below it.
    pub disk: Arc<dyn Disk>,
    volume: Volume,
    cache: Arc<EntryCache>,
    pub(crate) engine: Arc<dyn StateEngine>,
    /// The engine below `engine`, in which a body is only a pointer to its file.
    pub(crate) row_engine: Arc<dyn StateEngine>,
    flusher: Arc<Flusher>,
    paths: KnownPaths,
    /// Up to where copies of other nodes acknowledged what is committed.
    pub acknowledged: Acknowledged,
    /// Where the nodes are now.
    pub addresses: Arc<Addresses>,
    /// Wakes the indexer when a copy was opened, or a reader has found work for it.
    pub(crate) index_wake: Arc<Notify>,
    /// Held while a closed copy is read: it has one owner at a time.
    closed_turn: tokio::sync::Mutex<()>,
    copies: Mutex<HashMap<DatabaseId, Held>>,
}

pub(crate) struct Held {
    pub copy: Arc<OpenCopy>,
    /// Only copies that hold mail have one.
    pub index: Option<Arc<IndexFolder>>,
    pub attached: Attached,
    pub identity: CopyIdentity,
    pub path: PathBuf,
}

/// What a store writes to and is written by.
pub struct StoreParts {
    /// The logs of all copies.
    pub volume: Volume,
    /// What states are opened with.
    pub engine: Arc<dyn StateEngine>,
    /// What flushes them.
    pub flusher: Arc<Flusher>,
    /// For entries that followers ask for soon.
    pub cache_bytes: usize,
}

/// A copy that was opened.
pub struct Opened {
    /// The copy.
    pub copy: Arc<OpenCopy>,
    /// Where it lies.
    pub path: PathBuf,
    /// It is new here, and how it came to be.
    pub born: Option<&'static str>,
}

impl Store {
    /// The store behind a node's root.
    pub fn open(root: NodeRoot, parts: StoreParts) -> Result<Self, StoreError> {
        let StoreParts { volume, engine: row_engine, flusher, cache_bytes } = parts;
        let engine = Arc::new(BodyEngine::new(row_engine.clone(), volume.clone()));
        let (disk, folder) = (volume.disk().clone(), root.folder());
        let paths = KnownPaths::open(disk.clone(), folder).map_err(|e| system("read paths", e))?;
        let acknowledged = Acknowledged::open(disk.clone(), folder)
            .map_err(|e| system("read what other nodes acknowledged", e))?;
        let addresses = Addresses::open(disk.clone(), folder)
            .map_err(|e| system("read the addresses of other nodes", e))?;
        Ok(Self {
            root: Arc::new(root),
            disk,
            volume,
            cache: Arc::new(EntryCache::new(cache_bytes)),
            engine,
            row_engine,
            flusher,
            paths,
            acknowledged,
            addresses: Arc::new(addresses),
            index_wake: Arc::default(),
            closed_turn: tokio::sync::Mutex::default(),
            copies: Mutex::default(),
        })
    }

    /// Opens the copy that this store was given, or makes it where it never was.
    ///
    /// The root remembers every replica id that it ever held, so what is gone is not made again:
    /// it is missing, and the copy has failed.
    pub fn open_copy(
        &self,
        database: DatabaseId,
        generation: Generation,
        replica: ReplicaId,
    ) -> Result<Opened, OpenFault> {
        let (directory, born) = self.open_with(&*self.engine, database, generation, replica)?;
        Ok(self.keep(directory, born))
    }

    /// The same for a witness's log, whose state has two rows.
    pub fn open_witness_log(
        &self,
        database: DatabaseId,
        generation: Generation,
        replica: ReplicaId,
    ) -> Result<Opened, OpenFault> {
        let engine = MapEngine::new(self.disk.clone());
        let (directory, born) = self.open_with(&engine, database, generation, replica)?;
        Ok(self.keep_with(directory, born, None))
    }

    fn open_with(
        &self,
        engine: &dyn StateEngine,
        database: DatabaseId,
        generation: Generation,
        replica: ReplicaId,
    ) -> Result<(CopyDirectory, Option<&'static str>), OpenFault> {
        let place = self.place(database, "");
        let identity = self.root.copy_identity(database, generation, replica);
        let (directory, born) = CopyDirectory::open_or_create(&place, identity, engine)?;
        Ok((directory, born.then_some("create")))
    }

    /// Opens a copy that was built from another one, or puts it in place where it was built and
    /// is not there yet. What was never built is missing, and the copy has failed. `path` as in
    /// [`Self::place`].
    pub fn open_seeded(
        &self,
        database: DatabaseId,
        generation: Generation,
        replica: ReplicaId,
        path: &str,
    ) -> Result<Opened, SeedFault> {
        let place = self.place(database, path);
        let identity = self.root.copy_identity(database, generation, replica);
        let staged = target::seed_folder(&place.folder, replica);
        let installed = install::is_installed(&place, &identity)?;
        if !installed && !self.disk.exists(&staged).unwrap_or(false) {
            let folder = install::copy_folder(&place, &identity).display().to_string();
            return Err(OpenFault::Missing { folder }.into());
        }
        let order = InstallOrder { place, identity, staged, vote: None };
        let directory = install::install(&order, &*self.engine)?;
        Ok(self.keep(directory, (!installed).then_some("seed")))
    }

    /// Opens the first copy of a new generation of its group, or makes it of the copy that this node
    /// had in the generation before, which nobody has open and which stays as it is. `level` makes the
    /// old state the new one.
    pub fn open_reformed(
        &self,
        database: DatabaseId,
        (generation, replica): (Generation, ReplicaId),
        path: &str,
        from: (Generation, ReplicaId),
        level: impl FnOnce(&CopyLog, &dyn StateStore) -> Result<Position, MachineFault>,
    ) -> Result<Opened, SeedFault> {
        let place = self.place(database, path);
        let new = self.root.copy_identity(database, generation, replica);
        let old = self.root.copy_identity(database, from.0, from.1);
        let installed = self.is_installed(&place, &new)?;
        let order = ReformOrder { place, old, new };
        let directory = reform::reform(&order, &*self.engine, |log, state| {
            level(log, state).map_err(|fault| fault.to_string())
        })?;
        Ok(self.keep(directory, (!installed).then_some("reform")))
    }

    /// The same, made of a snapshot that lies beside the database's copies.
    pub fn open_restored(
        &self,
        database: DatabaseId,
        (generation, replica): (Generation, ReplicaId),
        path: &str,
        (snapshot, random, now): (SnapshotId, u32, Millis),
        machine: &dyn Machine,
    ) -> Result<Opened, SeedFault> {
        let place = self.place(database, path);
        let new = self.root.copy_identity(database, generation, replica);
        let installed = self.is_installed(&place, &new)?;
        let order = RestoreOrder { place, snapshot, new, now };
        let own = self.root.identity().node;
        let directory = reform::restore(&order, &*self.engine, |state| {
            let begun = replication::reform::begin_with(machine, state, (replica, own), random);
            begun.map_err(|fault| fault.to_string())
        })?;
        Ok(self.keep(directory, (!installed).then_some("restore")))
    }

    /// Whether the first copy of a generation stands. One that stood once is not made again.
    pub(crate) fn is_installed(
        &self,
        place: &CopyPlace,
        new: &CopyIdentity,
    ) -> Result<bool, SeedFault> {
        let installed = install::is_installed(place, new)?;
        if !installed && self.root.remembered(new.database, new.replica).is_some() {
            let folder = install::copy_folder(place, new).display().to_string();
            return Err(OpenFault::Missing { folder }.into());
        }
        Ok(installed)
    }

    /// Reads a file of the root that [`Self::write_record`] wrote, if there is one.
    pub fn read_record<M: prost::Message + Default>(
        &self,
        name: &str,
    ) -> std::io::Result<Option<M>> {
        let path = self.root.folder().join(name);
        let Some(framed) = read_if_exists(&*self.disk, &path)? else { return Ok(None) };
        let payload = dag_format::value::payload(name.as_bytes(), &framed.into());
        M::decode(payload.map_err(std::io::Error::other)?).map(Some).map_err(std::io::Error::other)
    }

    /// Replaces a file of the root, with a checksum. Durable on return.
    pub fn write_record(&self, name: &str, record: &impl prost::Message) -> std::io::Result<()> {
        let framed = dag_format::value::frame(name.as_bytes(), &record.encode_to_vec());
        replace_whole(&*self.disk, &self.root.folder().join(name), &framed)
    }

    /// The file system that a database's copy is on, if the disk can tell.
    pub fn device_of(&self, database: DatabaseId) -> Option<u64> {
        self.disk.guard()?.pinned_device(&self.folder_of(database)?)
    }

    pub(crate) fn keep(&self, directory: CopyDirectory, born: Option<&'static str>) -> Opened {
        let CopyIdentity { database, generation, .. } = *directory.identity();
        let index = (database >= DatabaseId::FIRST_MAILBOX_DATABASE).then(|| {
            let (disk, wake) = (self.disk.clone(), self.index_wake.clone());
            Arc::new(IndexFolder::new(disk, directory.path(), generation, wake))
        });
        let opened = self.keep_with(directory, born, index);
        self.index_wake.notify_one();
        opened
    }

    fn keep_with(
        &self,
        directory: CopyDirectory,
        born: Option<&'static str>,
        index: Option<Arc<IndexFolder>>,
    ) -> Opened {
        let (path, identity) = (directory.path().to_path_buf(), *directory.identity());
        let copy = OpenCopy::new(directory, self.engine(), self.volume.clone());
        let attached = self.flusher.attach(copy.clone());
        let held = Held { copy: copy.clone(), index, attached, identity, path: path.clone() };
        self.held().insert(identity.database, held);
        Opened { copy, path, born }
    }

    /// Where copies of a database lie. `path`: its folder, as the control log has it; empty: the one
    /// below the root.
    pub fn place(&self, database: DatabaseId, path: &str) -> CopyPlace {
        self.place_in(match path {
            "" => self.root.folder().join(COPIES).join(database.to_string()),
            path => PathBuf::from(path),
        })
    }

    /// The place of copies in a folder.
    pub fn place_in(&self, folder: PathBuf) -> CopyPlace {
        CopyPlace {
            root: self.root.clone(),
            volume: self.volume.clone(),
            cache: self.cache.clone(),
            folder,
        }
    }

    fn is_below_root(&self, folder: &Path) -> bool {
        folder.starts_with(self.root.folder().join(COPIES))
    }

    /// The folder in which the open copy of a database lies.
    pub fn folder_of(&self, database: DatabaseId) -> Option<PathBuf> {
        let held = self.held();
        held.get(&database).and_then(|held| held.path.parent().map(Path::to_path_buf))
    }

    /// The open copy's own folder.
    pub fn path_of(&self, database: DatabaseId) -> Option<PathBuf> {
        self.held().get(&database).map(|held| held.path.clone())
    }

    /// What states are opened with.
    pub fn engine(&self) -> Arc<dyn StateEngine> {
        self.engine.clone()
    }

    /// The folders that databases have or had here, whatever is in them.
    pub fn folders(&self) -> std::io::Result<Vec<(DatabaseId, PathBuf)>> {
        let copies = self.root.folder().join(COPIES);
        let names = list_or_empty(&*self.disk, &copies)?;
        let number = |name: PathBuf| {
            let database = DatabaseId(name.to_str()?.parse().ok()?);
            Some((database, copies.join(name)))
        };
        let mut folders: Vec<_> = names.into_iter().filter_map(number).collect();
        let own = |(database, folder): &(DatabaseId, PathBuf)| self.is_owner(*database, folder);
        folders.extend(self.paths.all().into_iter().filter(own));
        Ok(folders)
    }

    /// Lets go of a copy, to be closed.
    pub(crate) fn release(&self, database: DatabaseId) -> Option<Held> {
        self.held().remove(&database)
    }

    /// An open copy.
    pub fn copy(&self, database: DatabaseId) -> Option<Arc<OpenCopy>> {
        self.held().get(&database).map(|held| held.copy.clone())
    }

    /// An open copy that holds mail, with its index.
    pub(crate) fn index(&self, database: DatabaseId) -> Option<(Arc<OpenCopy>, Arc<IndexFolder>)> {
        self.held().get(&database).and_then(|held| Some((held.copy.clone(), held.index.clone()?)))
    }

    /// All open copies, by database.
    pub fn copies(&self) -> BTreeMap<DatabaseId, Arc<OpenCopy>> {
        self.held().iter().map(|(database, held)| (*database, held.copy.clone())).collect()
    }

    /// Whether proposals to a copy should go slower, or not be taken.
    pub fn pressure(&self, database: DatabaseId) -> Pressure {
        self.held().get(&database).map_or(Pressure::None, |held| held.attached.pressure())
    }

    /// Has a copy's state flushed now. If the copy is not open, `flushed` is dropped without a call.
    pub fn flush(&self, database: DatabaseId, flushed: storage::flusher::Flushed) {
        if let Some(held) = self.held().get(&database) {
            held.attached.flush(flushed);
        }
    }

    /// How long it took to make entries of the logs durable.
    pub fn syncs(&self) -> &Durations {
        self.volume.syncs()
    }

    /// State that is written and not yet flushed, of all copies together.
    pub fn unflushed_bytes(&self) -> u64 {
        self.flusher.unflushed_bytes()
    }

    /// Flushes and closes every copy, then the threads. Groups and views are gone by now. Gives the
    /// copies that were closed.
    pub fn close(&self) -> Vec<(CopyIdentity, PathBuf)> {
        self.flusher.close();
        let held = std::mem::take(&mut *self.held());
        let (mut closed, count) = (Vec::new(), held.len());
        for (database, Held { copy, index, attached, identity, path }) in held {
            if let Some(index) = index {
                index.close();
            }
            drop(attached);
            if close(database, &copy) {
                closed.push((identity, path));
            }
        }
        self.volume.stop();
        if closed.len() == count
            && let Err(error) = self.write_record(STOPPED, &self.root.identity().boot.counter)
        {
            tracing::warn!(%error, "failed to record the clean stop");
        }
        closed
    }

    /// Whether the last run closed every log, so that a damaged end cannot pass for a torn write.
    pub fn was_stopped_cleanly(&self) -> bool {
        let stopped = self.read_record::<u64>(STOPPED).ok().flatten().unwrap_or(0);
        stopped + 1 == self.root.identity().boot.counter
    }

    fn held(&self) -> std::sync::MutexGuard<'_, HashMap<DatabaseId, Held>> {
        self.copies.lock().expect("no panic while the copies are locked")
    }
}

/// Waits until everything asked of a copy is durable; whether it was closed in good order.
fn close(database: DatabaseId, copy: &OpenCopy) -> bool {
    let (done, waiting) = std::sync::mpsc::channel();
    copy.close(Box::new(move |result| drop(done.send(result))));
    match waiting.recv() {
        Ok(Ok(())) => return true,
        Ok(Err(fault)) => tracing::warn!(db = %database, %fault, "failed to close a copy"),
        Err(_) => tracing::warn!(db = %database, "a copy was not closed cleanly"),
    }
    false
}

/// Opens a node's root, or formats an empty folder, and counts this start.
pub fn start_root(
    disk: Arc<dyn Disk>,
    folder: &Path,
    node: NodeId,
    mut random: impl FnMut() -> u128,
) -> Result<NodeRoot, StoreError> {
    format_if_empty(&*disk, folder, node, StoreId(random().to_be_bytes()))?;
    Ok(NodeRoot::start(disk, folder, node, random() as u64)?)
}

/// Formatting says which disk this is, and nothing of any DAG. A folder that holds anything of a
/// node is never formatted again.
fn format_if_empty(
    disk: &dyn Disk,
    folder: &Path,
    node: NodeId,
    store: StoreId,
) -> Result<(), StoreError> {
    let exists = |name: &str| {
        disk.exists(&folder.join(name)).map_err(|e| system("inspect the data directory", e))
    };
    if exists("node.meta")? {
        return Ok(());
    }
    if exists(COPIES)? || exists("formation")? {
        return Err(StoreError::Headless { folder: folder.into() });
    }
    tracing::info!(%store, folder = %folder.display(), "initializing an empty data directory");
    Ok(NodeRoot::format(disk, folder, node, store)?)
}

/// What went wrong with files, threads or memory.
pub fn system(operation: &'static str, detail: impl ToString) -> StoreError {
    StoreError::System { operation, detail: detail.to_string() }
}
