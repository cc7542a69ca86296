//! Copies that no group runs any more, for reading.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dag_types::{DatabaseId, Generation, ReplicaId};
use replication::reform::level;
use seeding::{SeedFault, reform};
use storage::copy_directory::{CopyDirectory, OpenFault};
use storage::log::CopyLog;
use storage::state::map::MapEngine;
use storage::state::{self, StateRead, StateStore};

use super::Store;
use crate::store::machine::machine;

/// A copy's folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyFolder {
    /// The database.
    pub database: DatabaseId,
    /// The incarnation of its group.
    pub generation: Generation,
    /// The copy.
    pub replica: ReplicaId,
    /// The folder that it lies in.
    pub within: PathBuf,
}

/// Which copy a folder of this name holds.
pub fn copy_named(name: &str) -> Option<(Generation, ReplicaId)> {
    let (generation, replica) = name.strip_prefix("gen-")?.split_once('-')?;
    Some((Generation(generation.parse().ok()?), ReplicaId(replica.parse().ok()?)))
}

/// Whether what keeps a copy from opening may be over in a moment.
pub fn passes(fault: &SeedFault) -> bool {
    use OpenFault::{InUse, NoSpace};
    matches!(fault, SeedFault::InUse { .. } | SeedFault::Copy(InUse { .. } | NoSpace { .. }))
}

impl Store {
    /// The copies that lie in a folder, the oldest first.
    pub fn copies_in(
        &self,
        database: DatabaseId,
        within: &Path,
    ) -> std::io::Result<Vec<CopyFolder>> {
        let copy = |name: PathBuf| {
            let (generation, replica) = copy_named(name.to_str()?)?;
            Some(CopyFolder { database, generation, replica, within: within.to_path_buf() })
        };
        let mut copies: Vec<_> = self.disk.list(within)?.into_iter().filter_map(copy).collect();
        copies.sort();
        Ok(copies)
    }

    /// Opens a closed copy with all checks, and lets `read` look at its log. Blocks.
    pub async fn read_closed_log<T>(
        &self,
        copy: &CopyFolder,
        read: impl FnOnce(&CopyLog) -> T,
    ) -> Result<T, SeedFault> {
        self.with_closed_log((copy, false), async |log| read(log)).await
    }

    /// As [`Self::read_closed_log`], for a reader that waits, and also for the log of a witness.
    pub async fn with_closed_log<T>(
        &self,
        (copy, is_log_only): (&CopyFolder, bool),
        read: impl AsyncFnOnce(&CopyLog) -> T,
    ) -> Result<T, SeedFault> {
        let _turn = self.closed_turn.lock().await;
        let place = self.place_in(copy.within.clone());
        let identity = self.root.copy_identity(copy.database, copy.generation, copy.replica);
        let directory = match is_log_only {
            true => CopyDirectory::open(&place, identity, &MapEngine::new(self.disk.clone()))?,
            false => CopyDirectory::open(&place, identity, &*self.engine)?,
        };
        Ok(read(&directory.log).await)
    }

    /// The state of a closed copy with its whole log applied, in the folder `into`: its last seconds stand in the
    /// log alone. The copy stays as it is. Blocks.
    pub async fn read_closed(
        &self,
        copy: &CopyFolder,
        into: &Path,
    ) -> Result<Arc<dyn StateRead>, SeedFault> {
        drop(self.level_closed(copy, into).await?);
        Ok(self.engine.open_read_only(into)?)
    }

    /// The same, still open for writing.
    pub async fn level_closed(
        &self,
        copy: &CopyFolder,
        into: &Path,
    ) -> Result<Arc<dyn StateStore>, SeedFault> {
        let _turn = self.closed_turn.lock().await;
        let place = self.place_in(copy.within.clone());
        let identity = self.root.copy_identity(copy.database, copy.generation, copy.replica);
        // Nobody watches what is applied here.
        let machine = machine(copy.database, &Arc::default());
        let cleared = self.disk.remove_dir_all(into);
        cleared.map_err(|fault| SeedFault::Level { detail: fault.to_string() })?;
        let mut is_blank = false;
        let (state, position) =
            reform::leveled(&place, &identity, &*self.engine, into, |log, state| {
                is_blank = log.bounds().last.is_none() && matches!(state::applied(state), Ok(None));
                let own = (copy.replica, identity.node);
                level(&*machine, log, state, own, None).map_err(|fault| fault.to_string())
            })?;
        if is_blank {
            return Err(SeedFault::Blank);
        }
        position.map_err(|detail| SeedFault::Level { detail })?;
        state.flush()?;
        Ok(state)
    }
}
