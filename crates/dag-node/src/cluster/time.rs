//! The time as this node uses it. [`active_manager::dag_clock`] decides; this module feeds it, stores its steady
//! time, and keeps the rest of the node from acting on [`Host::wall`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::dag_clock::{ClockReading, DagClock, LocalClocks, SteadyTime, TOLERANCE};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Millis, NodeId};
use mailbox::{Command, Operation};
use tokio::sync::OnceCell;

use crate::cluster::ClusterNode;
use crate::cluster::access::Caller;
use crate::host::{Host, NANOS};
use crate::store::Store;

const FILE: &str = "steady-time";
/// Between two comparisons of the clocks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The steady time is stored when it has moved this far. After a restart, expiry is later by as much at most.
const SAVE_STEP_MS: u64 = 30_000;
/// How long the first write after a start waits for the other nodes' clocks.
const PATIENCE: Duration = Duration::from_millis(500);
/// An acceptance asks the other nodes this often whether they have heard of it, with a pause of [`PATIENCE`].
const ACCEPTANCE_CHECKS: u32 = 12;
const UNPOISONED: &str = "no holder of this lock panics";

/// A node's knowledge of the time.
#[derive(Debug)]
pub struct Timekeeper {
    clock: Mutex<DagClock>,
    /// Set once a write has asked the other nodes for their clocks.
    asked: OnceCell<()>,
    future_times: Mutex<BTreeMap<DatabaseId, Millis>>,
}

impl Timekeeper {
    /// Continues from the stored steady time. If there is none, the other nodes supply it.
    pub fn open(store: &Store, host: &dyn Host) -> Self {
        let saved = store.read_record::<api::SteadyTime>(FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the stored time; using that of the other nodes");
            None
        });
        let clock = DagClock::start(saved.map(decode), local_clocks(host).monotonic);
        Self { clock: Mutex::new(clock), asked: OnceCell::new(), future_times: Mutex::default() }
    }

    /// The times of the databases that are active here and were in the future at the last check.
    pub(crate) fn future_times(&self) -> BTreeMap<DatabaseId, Millis> {
        self.future_times.lock().expect(UNPOISONED).clone()
    }

    pub(crate) fn set_future_times(&self, times: BTreeMap<DatabaseId, Millis>) {
        *self.future_times.lock().expect(UNPOISONED) = times;
    }

    fn lock(&self) -> MutexGuard<'_, DagClock> {
        self.clock.lock().expect(UNPOISONED)
    }
}

fn local_clocks(host: &dyn Host) -> LocalClocks {
    LocalClocks { wall: host.wall(), monotonic: Millis(host.boottime_ns() / NANOS) }
}

fn decode(steady: api::SteadyTime) -> SteadyTime {
    SteadyTime { time: Millis(steady.time_ms), acceptances: steady.acceptances }
}

fn encode(steady: SteadyTime) -> api::SteadyTime {
    api::SteadyTime { time_ms: steady.time.0, acceptances: steady.acceptances }
}

/// Compares the clocks and stores the steady time, until the node is stopped.
pub async fn run(node: Arc<ClusterNode>) {
    let (mut saved, mut was_wrong) = (None::<api::SteadyTime>, false);
    loop {
        node.compare_clocks();
        let skew = node.clock_skew(node.id());
        match (std::mem::replace(&mut was_wrong, skew > TOLERANCE), skew > TOLERANCE) {
            (false, true) => tracing::warn!(
                skew_ms = skew.0,
                "this node's clock disagrees with the majority; using the majority's time"
            ),
            (true, false) => tracing::info!("this node's clock agrees with the majority again"),
            _ => {}
        }
        let has_moved = |steady: &api::SteadyTime| {
            saved.is_none_or(|saved| {
                saved.acceptances != steady.acceptances
                    || saved.time_ms.abs_diff(steady.time_ms) >= SAVE_STEP_MS
            })
        };
        if let Some(steady) = node.steady_time().filter(has_moved) {
            let saving = node.clone();
            let written = node.blocking(move || saving.store.write_record(FILE, &steady)).await;
            if let Some(Err(error)) = written {
                tracing::warn!(%error, "failed to store the time");
            }
            saved = Some(steady);
        }
        if !node.pause(INTERVAL).await {
            return;
        }
    }
}

impl ClusterNode {
    fn read_clock<T>(&self, read: impl FnOnce(&DagClock, LocalClocks) -> T) -> T {
        let clock = self.time.lock();
        read(&clock, local_clocks(&*self.host))
    }

    /// Milliseconds since 1970 by the majority's clocks, to show and to record. Nothing may expire by it: see
    /// [`Self::expiry_horizon`].
    pub fn wall(&self) -> Millis {
        self.read_clock(DagClock::now)
    }

    /// The time from which to count a retention period that starts now.
    pub fn retention_start(&self) -> Millis {
        self.read_clock(DagClock::retention_start)
    }

    /// What was due before this time may be destroyed. It is 0 while the time is unknown.
    pub fn expiry_horizon(&self) -> Millis {
        self.read_clock(DagClock::horizon)
    }

    /// The agreed and the steady time, for a backup agent.
    pub fn dag_time(&self) -> api::DagTime {
        self.read_clock(|clock, local| api::DagTime {
            time_ms: clock.agreed(local).map_or(0, |agreed| agreed.0),
            expiry_time_ms: clock.steady(local.monotonic).map_or(0, |steady| steady.time.0),
        })
    }

    /// For a store that takes one time for both: the start of a period that starts now, and the age at which
    /// something that is kept for `period` has passed the horizon.
    pub(crate) fn retention(&self, period: Millis) -> (Millis, Millis) {
        self.read_clock(|clock, local| {
            let start = clock.retention_start(local);
            (start, period + start.saturating_sub(clock.horizon(local)))
        })
    }

    /// The stamp of a mailbox command, once a majority has confirmed the time.
    pub fn confirmed_stamp(&self) -> Option<Millis> {
        self.read_clock(|clock, local| clock.agreed(local).map(|_| clock.stamp(local)))
    }

    /// The stamp of a directory command. The directory shows its times to nobody, but frees addresses by them.
    pub fn directory_stamp(&self) -> Millis {
        self.read_clock(|clock, local| {
            clock.steady(local.monotonic).map_or_else(|| clock.now(local), |steady| steady.time)
        })
    }

    /// Gives a command the newest rules that every node knows, and the era of the stamps that it writes.
    pub fn by_current_rules(&self, command: Command) -> Command {
        let era = || self.control().map_or(0, |state| state.era());
        command.by_rules_of(mailbox::command::version_in(self.dag_version())).in_era(era)
    }

    /// Stamps a command for a mailbox database.
    pub async fn mailbox_command(
        &self,
        database: DatabaseId,
        request_id: &str,
        mut operation: Operation,
    ) -> Command {
        let read = |clock: &DagClock, local| (clock.agreed(local), clock.stamp(local));
        let (mut agreed, mut stamp) = self.read_clock(read);
        if agreed.is_none() && self.active_node(database).is_some() {
            self.time.asked.get_or_init(|| self.ask_for_clocks()).await;
            (agreed, stamp) = self.read_clock(read);
        }
        // The database's own time may be in the future, so a delivery brings its date along.
        if let (Operation::Deliver(delivery), Some(agreed)) = (&mut operation, agreed)
            && delivery.received_ms == 0
        {
            delivery.received_ms = agreed.0;
        }
        Command::new(request_id, stamp, operation)
    }

    /// A node can be elected before its first round of reports has returned.
    async fn ask_for_clocks(&self) {
        let members = self.member().map(|member| member.peers.members()).unwrap_or_default();
        let others = members.into_iter().filter(|(id, _)| *id != self.id());
        let asking =
            others.map(|(id, _)| self.ask(id, api::ListCopiesRequest::default(), PATIENCE));
        futures::future::join_all(asking).await;
        self.compare_clocks();
    }

    /// Takes in the clocks that another node reported to a request sent at `asked`, by [`Self::boottime`].
    pub(crate) fn hear_clocks(&self, node: NodeId, facts: &api::NodeFacts, asked: Millis) {
        if node == self.id() {
            return;
        }
        let (wall, steady) = (Millis(facts.time_ms), facts.steady_time.map(decode));
        let reading = ClockReading { wall, steady, asked, heard: self.boottime() };
        self.time.lock().hear(node, reading);
        self.compare_clocks();
    }

    fn compare_clocks(&self) {
        let Ok(member) = self.member() else { return };
        let control = self.control();
        let group = control.as_ref().and_then(|state| state.database(DatabaseId::CONTROL));
        let voters = group.map_or_else(|| member.peers.members().len(), |it| it.voters().count());
        let mut clock = self.time.lock();
        clock.update(local_clocks(&*self.host), voters);
    }

    /// This node's own wall clock, for the other nodes to compare.
    pub(crate) fn own_wall_clock(&self) -> Millis {
        self.host.wall()
    }

    /// The steady time, as it is stored and reported.
    pub(crate) fn steady_time(&self) -> Option<api::SteadyTime> {
        self.read_clock(|clock, local| clock.steady(local.monotonic)).map(encode)
    }

    /// How far a node's wall clock is from the majority's.
    pub(crate) fn clock_skew(&self, node: NodeId) -> Millis {
        self.read_clock(|clock, local| match node == self.id() {
            true => clock.own_skew(local),
            false => clock.skew_of(node, local),
        })
    }

    /// Shows the agreed and the steady time, and sets the second to the first if the operator asks for it.
    pub async fn accept_time(
        self: &Arc<Self>,
        plan_only: bool,
        caller: &Caller,
    ) -> Result<api::AcceptTimeResponse, Problem> {
        self.member()?;
        self.ask_for_clocks().await;
        let (now, steady) = (self.wall(), self.steady_time().map_or(0, |steady| steady.time_ms));
        let differs = now.0.abs_diff(steady) > TOLERANCE.0;
        let changed = differs && !plan_only;
        if changed {
            if !self.time.lock().accept() {
                let text = "this node cannot compare its clock with a majority of the nodes; \
                            restore them, then run the command again";
                let problem = Problem::new(Reason::CheckFailed, text).check("clock-majority");
                return Err(problem.next("dagctl status"));
            }
            tracing::warn!(from_ms = steady, to_ms = now.0, "an operator accepted the time");
            self.audit_done(caller, "accept time", &[format!("node {}", self.id())]).await;
        }
        if !plan_only {
            self.await_acceptance().await?;
        }
        Ok(api::AcceptTimeResponse { time_ms: now.0, expiry_time_ms: steady, differs, changed })
    }

    /// The operator's next command, such as an erasure, may go by the time of any node.
    async fn await_acceptance(&self) -> Result<(), Problem> {
        let mut checks = 0;
        loop {
            let Some(node) = self.time.lock().uninformed_node() else { return Ok(()) };
            checks += 1;
            if checks > ACCEPTANCE_CHECKS || !self.pause(PATIENCE).await {
                let text = format!(
                    "node {node} still goes by the old time, because it does not hear this node; \
                     repair their connection, then run the command again"
                );
                let problem = Problem::new(Reason::CheckFailed, text).check("time-accepted");
                return Err(problem.next("dagctl status"));
            }
            self.ask_for_clocks().await;
        }
    }
}
