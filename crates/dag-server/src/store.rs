//! Opening a node's store on a real disk: its log thread, its flusher, RocksDB.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dag_node::store::{Store, StoreError, StoreParts, start_root, system};
use dag_types::Millis;
use storage::disk::{Disk, GuardedDisk, RealDisk};
use storage::flusher::{FlushRules, Flusher};
use storage::identity::RootFault;
use storage::log::EntryCache;
use storage::resources::{open_files_per_copy, raise_open_files};
use storage::state::rocks::{SharedResources, StateBudget};
use storage::volume::{Volume, VolumeOptions};

use crate::capacity::Capacity;
use crate::settings::Settings;

/// Copies that open files are reckoned for; with more of them, files are opened more often.
const COPIES_RECKONED: u64 = 128;
/// A killed process keeps its lock until the kernel has finished its writes.
const LOCK_WAIT: Duration = Duration::from_secs(5);

/// Opens a node's root, or formats an empty folder, and counts this start.
pub fn open(settings: &Settings) -> Result<Store, StoreError> {
    let disk: Arc<dyn Disk> = Arc::new(GuardedDisk::new(Arc::new(RealDisk::default())));
    let random = || uuid::Uuid::new_v4().as_u128();
    let lock_deadline = Instant::now() + LOCK_WAIT;
    let root = loop {
        match start_root(disk.clone(), &settings.root, settings.node(), random) {
            Err(StoreError::Root(RootFault::InUse { .. })) if Instant::now() < lock_deadline => {
                std::thread::sleep(LOCK_WAIT / 100);
            }
            started => break started?,
        }
    };
    let began = Instant::now();
    let clock = move || Millis(began.elapsed().as_millis() as u64);
    let volume = Volume::start(disk, VolumeOptions::default(), Arc::new(clock))
        .map_err(|e| system("start the log thread", e))?;
    let memory = settings.budget.memory.0;
    let flusher = Flusher::start(FlushRules::for_budget(memory), clock)
        .map_err(|e| system("start the flusher", e))?;
    let engine = SharedResources::new(StateBudget {
        block_cache_bytes: settings.budget.cache.0 as usize,
        unflushed_bytes: memory as usize,
        open_files_per_copy: files_per_copy()?,
        compaction_threads: Capacity::detect().compaction_threads(),
    });
    let parts = StoreParts {
        volume,
        engine: Arc::new(engine.map_err(|e| system("set up the state engine", e))?),
        flusher: Arc::new(flusher),
        cache_bytes: EntryCache::BUDGET_BYTES.min(memory as usize / 4),
    };
    Store::open(root, parts)
}

fn files_per_copy() -> Result<i32, StoreError> {
    let limit = raise_open_files().map_err(|e| system("raise the open file limit", e))?;
    let files = open_files_per_copy(limit, COPIES_RECKONED).or_else(|too_few| {
        tracing::warn!(%too_few, "the open file limit is low");
        open_files_per_copy(limit, 1)
    });
    let files = files.map_err(|e| system("allocate open files to the copies", e))?;
    Ok(files.min(storage::resources::COPY_MAX) as i32)
}
