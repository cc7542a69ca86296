//! Copies that replay their log in the background before their groups start.
//!
//! The driver must keep following the control log meanwhile. Otherwise the node's gate stays closed,
//! and one database's replay holds up all others. No group exists during a replay, so the copy
//! neither votes nor serves, and the driver checks afterwards that the copy is still wanted.

use std::collections::BTreeMap;
use std::sync::Arc;

use dag_types::DatabaseId;
use replication::{MachineFault, OpenCopy, Replay};
use tokio::sync::Semaphore;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio_util::sync::CancellationToken;

use super::CopyPlace;
use crate::copies::CopyNode;
use crate::store::Opened;
use crate::store::machine::machine;

/// Batches that are applied concurrently. Copies take turns, so a short replay ends soon.
const CONCURRENT_BATCHES: usize = 2;

/// How a replay ended.
pub(super) enum ReplayOutcome {
    Complete,
    Cancelled,
    Failed(MachineFault),
}

/// The replays in progress on a node.
pub(super) struct Replays {
    tasks: BTreeMap<DatabaseId, ReplayTask>,
    turns: Arc<Semaphore>,
}

struct ReplayTask {
    place: CopyPlace,
    opened: Opened,
    cancel: CancellationToken,
    outcome: oneshot::Receiver<ReplayOutcome>,
}

impl Replays {
    pub fn new() -> Self {
        Self { tasks: BTreeMap::new(), turns: Arc::new(Semaphore::new(CONCURRENT_BATCHES)) }
    }

    /// Starts a replay, which wakes the driver when it ends.
    pub fn begin(
        &mut self,
        node: &Arc<CopyNode>,
        place: CopyPlace,
        opened: Opened,
        replay: Replay,
    ) {
        let (database, cancel) = (place.database, node.stopping.child_token());
        tracing::info!(db = %database, entries = replay.remaining(), "replaying the log");
        let (copy, turns) = (opened.copy.clone(), self.turns.clone());
        let work = run(node.clone(), database, copy, replay, turns, cancel.clone());
        let ((ended, outcome), wake) = (oneshot::channel(), node.wake.clone());
        node.spawn(async move {
            let _ = ended.send(work.await);
            wake.notify_one();
        });
        self.tasks.insert(database, ReplayTask { place, opened, cancel, outcome });
    }

    /// The databases whose copies are open for a replay.
    pub fn databases(&self) -> Vec<DatabaseId> {
        self.tasks.keys().copied().collect()
    }

    /// Cancels the replays of copies that are not wanted, and takes those that have ended. A copy that
    /// is not wanted is never returned as complete.
    pub fn collect(&mut self, wanted: &[CopyPlace]) -> Vec<(CopyPlace, Opened, ReplayOutcome)> {
        let mut ended = Vec::new();
        for (database, mut task) in std::mem::take(&mut self.tasks) {
            if !wanted.contains(&task.place) {
                task.cancel.cancel();
            }
            let outcome = match task.outcome.try_recv() {
                Err(TryRecvError::Empty) => {
                    self.tasks.insert(database, task);
                    continue;
                }
                Ok(outcome) if !task.cancel.is_cancelled() => outcome,
                Ok(_) | Err(TryRecvError::Closed) => ReplayOutcome::Cancelled,
            };
            ended.push((task.place, task.opened, outcome));
        }
        ended
    }

    /// Waits until no replay uses its copy any more. The node is stopping, which cancels them.
    pub async fn join(self) {
        for task in self.tasks.into_values() {
            let _ = task.outcome.await;
        }
    }
}

async fn run(
    node: Arc<CopyNode>,
    database: DatabaseId,
    copy: Arc<OpenCopy>,
    mut replay: Replay,
    turns: Arc<Semaphore>,
    cancel: CancellationToken,
) -> ReplayOutcome {
    // No client watches a copy that does not serve yet.
    let machine = machine(database, &Arc::default());
    while !replay.is_done() {
        let _turn = turns.acquire().await;
        if cancel.is_cancelled() {
            return ReplayOutcome::Cancelled;
        }
        let (machine, copy) = (machine.clone(), copy.clone());
        match node.blocking(move || replay.step(&*machine, &copy).map(|()| replay)).await {
            Some(Ok(rest)) => replay = rest,
            Some(Err(fault)) => return ReplayOutcome::Failed(fault),
            None => return ReplayOutcome::Cancelled,
        }
    }
    ReplayOutcome::Complete
}
