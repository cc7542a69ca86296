//! Fails the copies whose files were deleted, replaced or unmounted while they are open, or whose state has
//! stopped because of corruption.
//!
//! A log checks the files that it appends to after every sync. This task covers idle copies, all other
//! files, and the data directory. Each file system is checked on a blocking thread of its own, one check at
//! a time, so a disk that hangs holds one thread and delays no other disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dag_types::DatabaseId;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use replication::OpenCopy;
use storage::disk::{FileLoss, expect_file};
use storage::identity::RootFault;
use storage::state::{self, StateError};
use tokio::time::Instant;

use crate::copies::CopyNode;
use crate::formation;

/// The shortest time between two checks of the same files.
const INTERVAL: Duration = Duration::from_secs(1);
/// A check is followed by a pause this many times as long, up to [`PAUSE_MAX`], so that many copies cost little.
const PAUSE_FACTOR: u32 = 500;
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// What one thread checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    DataDirectory,
    /// The copies on one file system.
    Volume(Option<u64>),
}

type Copies = Vec<(DatabaseId, Arc<OpenCopy>)>;

/// Checks until the node is stopped. An unguarded disk, such as the simulation's, is not checked.
pub async fn run(node: Arc<CopyNode>) {
    if node.store.disk.guard().is_none() {
        return;
    }
    let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = node.stopping.cancelled() => return,
            Some(scope) = running.next() => {
                busy.remove(&scope);
            }
            _ = ticks.tick() => {
                for (scope, copies) in scopes(&node) {
                    if busy.insert(scope) {
                        running.push(check(&node, scope, copies).map(move |()| scope));
                    }
                }
            }
        }
    }
}

fn scopes(node: &CopyNode) -> BTreeMap<Scope, Copies> {
    let mut scopes = BTreeMap::from([(Scope::DataDirectory, Copies::new())]);
    for (database, copy) in node.store.copies() {
        if node.failed.of(database).is_none() {
            let device = node.store.device_of(database);
            scopes.entry(Scope::Volume(device)).or_default().push((database, copy));
        }
    }
    scopes
}

async fn check(node: &Arc<CopyNode>, scope: Scope, copies: Copies) {
    let began = Instant::now();
    match scope {
        Scope::DataDirectory => check_data_directory(node).await,
        Scope::Volume(_) => check_copies(node, copies).await,
    }
    tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)).await;
}

async fn check_copies(node: &Arc<CopyNode>, copies: Copies) {
    let checking = node.blocking(move || {
        let lost = copies
            .into_iter()
            .filter_map(|(database, copy)| failure(&copy).map(|loss| (database, copy, loss)));
        lost.collect::<Vec<_>>()
    });
    for (database, copy, loss) in checking.await.unwrap_or_default() {
        // Another copy may have taken its place during the check.
        if node.store.copy(database).is_some_and(|open| Arc::ptr_eq(&open, &copy)) {
            node.fail_copy(database, &loss);
        }
    }
}

/// Blocks. A state defers its writes, so a reader can be the one that gets their error. It then rejects every call,
/// which the Raft group would notice only with its next entry.
fn failure(copy: &OpenCopy) -> Option<String> {
    if let Err(loss) = copy.check_files() {
        return Some(loss.to_string());
    }
    let fault = state::applied(&*copy.state()).err()?;
    matches!(fault, StateError::Damaged { .. } | StateError::Corrupt { .. })
        .then(|| fault.to_string())
}

/// The data directory holds the node's identity and its record of votes, so no copy runs without it,
/// wherever that copy is stored.
async fn check_data_directory(node: &Arc<CopyNode>) {
    let checked = node.clone();
    let Some(Some(loss)) = node.blocking(move || data_directory_loss(&checked)).await else {
        return;
    };
    for database in node.store.copies().into_keys() {
        node.fail_copy(database, &loss.to_string());
    }
}

/// Blocks. A loss stays in effect until the node is restarted, even if the files return.
fn data_directory_loss(node: &CopyNode) -> Option<FileLoss> {
    let root = &node.store.root;
    if let Some(RootFault::Lost(loss)) = root.fault() {
        return Some(loss);
    }
    let formation = || match node.member() {
        Ok(_) => expect_file(&*node.store.disk, &root.folder().join(formation::FILE), None, 1),
        Err(_) => Ok(()),
    };
    let loss = root.check_files().and_then(|()| formation()).err()?;
    tracing::error!(%loss, "the data directory is lost; this node no longer votes or serves mail");
    root.abandon(loss.clone());
    Some(loss)
}
