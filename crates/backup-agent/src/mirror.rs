//! The agent's local copy of the rows at the latest restore point, without bodies. It can be rebuilt from the
//! repository.
//!
//! ```text
//! lock       held while an agent runs
//! state/     RocksDB: the rows, and what the latest point records
//! outbox     a segment that may not have been uploaded yet
//! discard    present if the state was found corrupt
//! ```

mod outbox;
mod rows;
mod saved;

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use storage::state::rocks::{SharedResources, StateBudget};
use storage::state::{StateEngine as _, StateError, StateStore};

pub use self::outbox::Outbox;
pub use self::rows::{Batch, Snapshot};
pub use self::saved::{DirectoryRows, Saved, reference, slot};

/// Unflushed rows are written to disk above this size.
const UNFLUSHED_BYTES: usize = 24 << 20;
const BUDGET: StateBudget = StateBudget {
    block_cache_bytes: 32 << 20,
    unflushed_bytes: 2 * UNFLUSHED_BYTES,
    compaction_threads: 1,
    open_files_per_copy: 256,
};

/// The first byte of each key.
mod table {
    /// The ledger and the name of the latest segment.
    pub const HEAD: u8 = 0x10;
    /// Mailbox: its entry in the latest point.
    pub const ENTRY: u8 = 0x11;
    /// The directory's key: its value.
    pub const DIRECTORY: u8 = 0x12;
    /// Mailbox: the digest of the rows that are stored here.
    pub const SUM: u8 = 0x20;
    /// Mailbox, key: the row.
    pub const ROW: u8 = 0x21;
    /// Mailbox, hash: how many of its rows reference that body.
    pub const BODY: u8 = 0x22;
}

/// The open mirror.
pub struct Mirror {
    directory: PathBuf,
    repository: String,
    store: Arc<dyn StateStore>,
    _lock: File,
}

/// The mirror's directory, reserved for this process.
pub struct Claim {
    directory: PathBuf,
    lock: File,
}

impl Claim {
    /// Creates the directory if necessary. It fails if another agent uses it.
    pub fn new(directory: &Path) -> anyhow::Result<Self> {
        let cannot =
            || format!("cannot use the directory {} (setting `mirror`)", directory.display());
        DirBuilder::new().recursive(true).mode(0o700).create(directory).with_context(cannot)?;
        // Root could write there, and the service could not open these files afterwards.
        let owner = fs::metadata(directory).with_context(cannot)?.uid();
        ensure!(
            owner == 0 || !rustix::process::geteuid().is_root(),
            "{} belongs to the user with the id {owner}; run the agent as that user, not as root",
            directory.display()
        );
        let lock = File::create(directory.join("lock")).with_context(cannot)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { directory: directory.to_owned(), lock }),
            Err(TryLockError::WouldBlock) => bail!(daemon::AlreadyRunning(format!(
                "another holdfast-backup is using {}; stop it first, or give this one its own \
                 `mirror` and repository",
                directory.display()
            ))),
            Err(TryLockError::Error(error)) => Err(error).with_context(cannot),
        }
    }
}

impl Mirror {
    /// Opens the mirror of this repository. One that is corrupt or belongs to another starts empty.
    pub fn open(claim: Claim, repository: &str) -> anyhow::Result<(Self, Saved)> {
        let Claim { directory, lock } = claim;
        let (engine, state) = (SharedResources::new(BUDGET)?, directory.join("state"));
        let existing = || {
            ensure!(!directory.join("discard").exists(), "it was found corrupt");
            let store = engine.open(&state)?;
            let saved = Saved::load(&*store, repository)?;
            Ok((store, saved))
        };
        let (store, saved) = match state.exists().then(existing) {
            Some(Ok(opened)) => opened,
            Some(Err(error)) if matches!(error.downcast_ref(), Some(StateError::Full { .. })) => {
                return Err(error);
            }
            other => {
                if let Some(Err(error)) = other {
                    tracing::warn!("the mirror will be rebuilt from the repository: {error:#}");
                }
                files::if_exists(fs::remove_dir_all(&state))?;
                files::if_exists(fs::remove_file(directory.join("discard")))?;
                (engine.create(&state)?, Saved::default())
            }
        };
        Ok((Self { directory, repository: repository.to_owned(), store, _lock: lock }, saved))
    }

    /// Where temporary files go.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn outbox(&self) -> Outbox {
        Outbox::new(&self.directory, &self.repository)
    }

    /// The rows as they are now.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.store.snapshot())
    }

    /// Starts changing rows. Two batches must not change the same mailbox at the same time.
    pub fn batch(&self) -> Batch<'_> {
        Batch::new(&*self.store)
    }

    /// Records the point that the rows now have, and makes everything durable. After a crash before that, the rows are
    /// ahead of the recorded point; [`crate::resume`] repairs this.
    pub fn record(&self, old: &Saved, new: &Saved) -> Result<(), StateError> {
        self.store.write(new.changes_from(old, &self.repository))?;
        self.store.flush()
    }

    /// Has the next start rebuild the mirror, if this error shows that it is corrupt.
    pub fn discard_after(&self, error: &anyhow::Error) {
        if matches!(
            error.downcast_ref(),
            Some(StateError::Corrupt { .. } | StateError::Damaged { .. })
        ) && let Err(error) = File::create(self.directory.join("discard"))
        {
            tracing::error!(%error, "cannot mark the mirror as corrupt; delete its directory");
        }
    }
}

/// The mirror was left between two points, which only a new start repairs.
#[derive(Debug, thiserror::Error)]
#[error("cannot update the mirror; check its disk, and start the agent again")]
pub struct MirrorFault;

/// Whether the agent cannot continue with its mirror after this error.
pub fn is_mirror_fault(error: &anyhow::Error) -> bool {
    error.is::<MirrorFault>() || error.is::<StateError>()
}

/// The least key after `key`.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
