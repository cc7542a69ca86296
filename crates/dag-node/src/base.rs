//! The part of a node that every room uses: its configuration, machine, disk and limits, and the applied control log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use active_manager::control::{ControlState, DatabaseRecord};
use dag_types::{Boot, DagVersion, DatabaseId, Millis, NodeId, StoreId};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::formation::{Own, Refusal, Stage};
use crate::host::{Clock, Host, NANOS, Threads};
use crate::journal::Journal;
use crate::request::admission::Admission;
use crate::request::calls::Calls;
use crate::request::lanes::Lanes;
use crate::request::turns::Turns;
use crate::settings::NodeSettings;
use crate::store::Store;
use crate::store::failures::Failures;
use crate::store::watchers::Watchers;

/// A node by itself, without any knowledge of the others.
pub struct BaseNode {
    pub settings: NodeSettings,
    pub host: Arc<dyn Host>,
    pub journal: Arc<dyn Journal>,
    pub store: Store,
    /// The reasons why copies of this node have failed.
    pub failed: Failures,
    /// The callers that wait for changes of mailboxes.
    pub watchers: Arc<Watchers>,
    pub admission: Admission,
    pub lanes: Lanes,
    pub calls: Arc<Calls>,
    /// The requests of operators that are in progress, by their IDs.
    pub turns: Turns,
    /// The time of the start, in milliseconds since 1970.
    pub started_at: Millis,
    pub started: Instant,
    /// Wakes the driver of the copies.
    pub wake: Arc<Notify>,
    /// The node has been asked to stop, and hands over what it serves.
    pub leaving: AtomicBool,
    pub stopping: CancellationToken,
    stage: watch::Sender<Stage>,
    control: watch::Sender<Option<Arc<ControlState>>>,
    /// Counts the changes of `control`.
    pub(crate) publications: AtomicU64,
}

impl BaseNode {
    pub(crate) fn new(
        settings: NodeSettings,
        store: Store,
        stage: Stage,
        journal: Arc<dyn Journal>,
        host: Arc<dyn Host>,
    ) -> Self {
        Self {
            admission: Admission::new(settings.budget.clone()),
            lanes: Lanes::default(),
            calls: Arc::new(Calls::new(settings.slow_call)),
            turns: Turns::default(),
            failed: Failures::default(),
            watchers: Arc::default(),
            started_at: host.wall(),
            started: Instant::now(),
            wake: Arc::default(),
            leaving: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            stage: watch::Sender::new(stage),
            control: watch::Sender::new(None),
            publications: AtomicU64::new(0),
            settings,
            host,
            journal,
            store,
        }
    }

    pub fn id(&self) -> NodeId {
        self.settings.node
    }

    pub fn store_id(&self) -> StoreId {
        self.store.root.identity().store
    }

    /// Identifies this start of the node.
    pub fn boot(&self) -> Boot {
        self.store.root.identity().boot
    }

    /// The time since the node started.
    pub fn running(&self) -> Millis {
        Millis(self.started.elapsed().as_millis() as u64)
    }

    /// Whether the node belongs to a DAG, or is prepared to.
    pub fn stage(&self) -> Stage {
        self.stage.borrow().clone()
    }

    /// Changes the stage as `next` decides. The new stage is durable before it is visible. Returns whether it differs.
    pub(crate) fn change_stage(
        &self,
        next: impl FnOnce(&Stage, &Own) -> Result<Stage, Refusal>,
    ) -> Result<bool, Refusal> {
        let listen = self.settings.listen.peers;
        let peer_address =
            if listen.ip().is_unspecified() { String::new() } else { listen.to_string() };
        let own = Own { node: self.id(), store: self.store_id(), peer_address };
        let mut result = Ok(false);
        self.stage.send_if_modified(|stage| {
            result = next(stage, &own).and_then(|next| {
                if next == *stage {
                    return Ok(false);
                }
                next.save(&*self.store.disk, self.store.root.folder())?;
                *stage = next;
                Ok(true)
            });
            matches!(result, Ok(true))
        });
        result
    }

    /// The state of the applied control log, unless that is empty.
    pub fn control(&self) -> Option<Arc<ControlState>> {
        self.control.borrow().clone()
    }

    /// Notifies of every change of [`Self::control`].
    pub fn control_changes(&self) -> watch::Receiver<Option<Arc<ControlState>>> {
        self.control.subscribe()
    }

    pub(crate) fn set_control(&self, state: ControlState) {
        self.control.send_replace(Some(Arc::new(state)));
        self.publications.fetch_add(1, Ordering::Release);
    }

    /// Whether the control log lists this node as the witness.
    pub fn is_witness(&self) -> bool {
        self.control().is_some_and(|state| state.node(self.id()).is_some_and(|own| own.witness))
    }

    /// Whether the control log lists a seed on any node.
    pub fn is_seeding(&self) -> bool {
        self.control.borrow().as_ref().is_some_and(|state| !state.seeds.is_empty())
    }

    /// The record of a database, if this node's control log has it yet.
    pub fn database(&self, id: DatabaseId) -> Option<DatabaseRecord> {
        self.control()?.database(id).cloned()
    }

    /// The version in this node's control log. The DAG may have been raised since.
    pub fn dag_version(&self) -> DagVersion {
        DagVersion::of(self.control().map_or(0, |state| state.dag.version))
    }
}

impl BaseNode {
    /// Milliseconds since the machine started, sleep included.
    pub fn boottime(&self) -> Millis {
        Millis(self.host.boottime_ns() / NANOS)
    }

    /// Reads [`Self::boottime`] without the node.
    pub(crate) fn clock(&self) -> Clock {
        let host = self.host.clone();
        Arc::new(move || Millis(host.boottime_ns() / NANOS))
    }

    /// A random number that is large enough to be unique.
    pub fn random(&self) -> u128 {
        self.host.random()
    }

    /// A new unique ID.
    pub fn new_id(&self) -> String {
        uuid::Uuid::from_u128(self.random()).to_string()
    }

    /// Starts a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.host.spawn(Box::pin(task));
    }

    /// Runs work on a thread that may wait for the disk. The result is `None` if the process is ending.
    pub fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        self.blocking_on(Threads::Mail, work)
    }

    /// As [`Self::blocking`], on threads with a lower priority than mail.
    pub fn background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        self.blocking_on(Threads::Background, work)
    }

    fn blocking_on<T: Send + 'static>(
        &self,
        threads: Threads,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        let (done, result) = tokio::sync::oneshot::channel();
        let working = self.host.blocking(threads, Box::new(move || drop(done.send(work()))));
        async move {
            working.await;
            result.await.ok()
        }
    }

    /// Runs a task that may block its thread, in the background.
    pub fn spawn_blocking(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.host.spawn_blocking(Box::pin(task));
    }

    /// Waits as long as the last calls of a simulated disk took.
    pub async fn disk_took(&self) {
        if let Some(took) = self.host.disk_took() {
            took.await;
        }
    }

    /// The pause of a chore that visits every database and is not urgent. It grows with their number, up to eight times.
    pub fn paced(&self, pause: Duration) -> Duration {
        pause * self.control().map_or(1, |state| (state.databases.len() / 16).clamp(1, 8) as u32)
    }

    /// Sleeps. Returns `false` early if the node is being stopped.
    pub async fn pause(&self, pause: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(pause) => true,
            () = self.stopping.cancelled() => false,
        }
    }
}
