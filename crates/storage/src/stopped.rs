//! Reads the data directory of a stopped node without changing it, so that it may also be mounted read-only.
//!
//! Opening a log or a state writes to it. A copy is therefore opened in a scratch directory, which has a duplicate of
//! each file that can change, and a symbolic link to each table and body file. Those are never written again once they
//! are closed, and deleting one removes only the link.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dag_format::meta::{CopyMeta, NodeMeta};
use dag_types::{DatabaseId, Generation, NodeId, ReadableVersions, ReplicaId, StoreId};
use rustix::fs::FlockOperation;
use thiserror::Error;

use crate::copy_directory::{LOG, OpenFault};
use crate::log::{
    CopyLog, EntryCache, LogExpectations, LogObserver, LogPlace, Position, VoteRecord,
};
use crate::state::{self, StateEngine, StateStore};
use crate::volume::Volume;

/// The extensions of files that never change.
const IMMUTABLE: [&str; 3] = ["sst", "blob", "body"];

/// Why a directory cannot be read.
#[derive(Debug, Error)]
pub enum StoppedFault {
    /// A node has it open.
    #[error("{} is in use by a running node", .0.display())]
    InUse(PathBuf),
    /// A file is missing, unreadable or not what it should be.
    #[error("{}: {detail}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The log or the state is corrupt.
    #[error(transparent)]
    Copy(#[from] OpenFault),
}

/// A data directory in which no node can start while this value exists.
pub struct StoppedRoot {
    /// Whose it is.
    pub node: NodeId,
    /// Its store.
    pub store: StoreId,
    /// Why `node.meta` is unreadable, if the identity is therefore that of a copy.
    pub damage: Option<StoppedFault>,
    _lock: Option<File>,
}

/// The directory of a copy that belongs to a [`StoppedRoot`].
pub struct StoppedCopy {
    /// Its absolute path.
    pub path: PathBuf,
    meta: CopyMeta,
    _lock: Option<File>,
}

impl StoppedRoot {
    /// Reads the identity of a data directory and locks it against a start.
    pub fn open(folder: &Path) -> Result<Self, StoppedFault> {
        let path = folder.join("node.meta");
        let meta = match fs::read(&path).map(|bytes| NodeMeta::decode(&bytes)) {
            Ok(Ok(meta)) => meta,
            Ok(Err(fault)) if fault.is_from_newer_release() => return Err(about(&path)(fault)),
            Ok(Err(fault)) => return Self::of_copies(folder, about(&path)(fault)),
            Err(error) => return Self::of_copies(folder, about(&path)(error)),
        };
        let (found, reads) = (meta.dag_version, ReadableVersions::OURS);
        if !reads.includes(found) {
            let detail =
                format!("the DAG is at version {found}, but this release supports {reads}");
            return Err(StoppedFault::File { path, detail });
        }
        Ok(Self { node: meta.node, store: meta.store, damage: None, _lock: share_lock(folder)? })
    }

    /// Every copy records its node and store too. The first is the control group's.
    fn of_copies(folder: &Path, damage: StoppedFault) -> Result<Self, StoppedFault> {
        let entries =
            |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
        let read = |copy: PathBuf| CopyMeta::decode(&fs::read(copy.join("META")).ok()?).ok();
        let copies = entries(folder.join("copies")).flat_map(entries).filter_map(read);
        let Some(CopyMeta { node, store, .. }) = copies.min_by_key(|it| it.database) else {
            return Err(damage);
        };
        Ok(Self { node, store, damage: Some(damage), _lock: share_lock(folder)? })
    }

    /// The copy in a directory, which must be this store's.
    pub fn copy(&self, folder: &Path) -> Result<StoppedCopy, StoppedFault> {
        let path = fs::canonicalize(folder).map_err(about(folder))?;
        let file = path.join("META");
        let meta = CopyMeta::decode(&fs::read(&file).map_err(about(&file))?);
        let meta = meta.map_err(about(&file))?;
        if meta.store != self.store {
            let detail = format!("it belongs to another data directory, of node {}", meta.node);
            return Err(StoppedFault::File { path, detail });
        }
        Ok(StoppedCopy { _lock: share_lock(&path)?, path, meta })
    }
}

impl StoppedCopy {
    /// The database.
    pub fn database(&self) -> DatabaseId {
        self.meta.database
    }

    /// Its generation and replica ID. Of two copies of a database, the later one has the greater.
    pub fn incarnation(&self) -> (Generation, ReplicaId) {
        (self.meta.generation, self.meta.replica)
    }

    /// Opens the state as it was last flushed, in the new directory `scratch`.
    pub fn open_state(
        &self,
        scratch: &Path,
        engine: &dyn StateEngine,
    ) -> Result<Arc<dyn StateStore>, StoppedFault> {
        // A state that was received from another node replaces the old one at the next start.
        let next = self.path.join("state.next");
        mirror(&if next.is_dir() { next } else { self.path.join("state") }, scratch)?;
        Ok(engine.open(scratch).map_err(OpenFault::from)?)
    }

    /// Opens the log that continues `state`, in the new directory `scratch`.
    pub fn open_log(
        &self,
        scratch: &Path,
        volume: &Volume,
        state: &dyn StateStore,
    ) -> Result<CopyLog, StoppedFault> {
        mirror(&self.path.join(LOG), scratch)?;
        let place = LogPlace {
            volume: volume.clone(),
            cache: Arc::new(EntryCache::new(EntryCache::BUDGET_BYTES)),
            folder: scratch.into(),
            session: self.meta.opens + 1,
            observer: Arc::new(ScratchObserver),
        };
        let flushed = state::applied(state).map_err(OpenFault::from)?;
        let expected = LogExpectations { flushed, purged: self.meta.purged, vote: None };
        Ok(CopyLog::open(place, expected).map_err(OpenFault::from)?)
    }
}

/// A log that is only read neither purges nor votes.
struct ScratchObserver;

impl LogObserver for ScratchObserver {
    fn before_purge(&self, _: Position) -> io::Result<()> {
        Ok(())
    }

    fn vote_saved(&self, _: VoteRecord) {}
}

/// Takes a shared lock, which conflicts with a node's exclusive one. A backup may have left the lock file out.
fn share_lock(folder: &Path) -> Result<Option<File>, StoppedFault> {
    let path = folder.join("LOCK");
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(about(&path))?,
    };
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(file)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(StoppedFault::InUse(folder.into())),
        Err(error) => Err(about(&path)(error)),
    }
}

fn mirror(from: &Path, to: &Path) -> Result<(), StoppedFault> {
    fs::create_dir_all(to).map_err(about(to))?;
    for entry in fs::read_dir(from).map_err(about(from))? {
        let entry = entry.map_err(about(from))?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.extension().is_some_and(|kind| IMMUTABLE.iter().any(|known| kind == *known)) {
            std::os::unix::fs::symlink(&source, &target).map_err(about(&target))?;
        } else if source.is_file() {
            // Unlike `fs::copy`, this does not take over the mode of a file that was made read-only.
            let mut file = File::open(&source).map_err(about(&source))?;
            let copied = File::create_new(&target).and_then(|mut to| io::copy(&mut file, &mut to));
            copied.map_err(|error| about(&source)(format!("cannot copy it: {error}")))?;
        }
    }
    Ok(())
}

fn about<E: ToString>(path: &Path) -> impl Fn(E) -> StoppedFault + '_ {
    move |error| StoppedFault::File { path: path.into(), detail: error.to_string() }
}
