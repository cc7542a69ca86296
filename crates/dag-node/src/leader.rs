//! What a node does while it leads the control group: the orders of operators, long operations, and what
//! nobody has to ask for.
//!
//! ```text
//!  dagctl ──► admin service ──► one file for each operation: checks, plan, steps, undo, words
//!                                  │                     ▲
//!                                  ▼                     │ resumed by the next leader
//!                               operation.rs: begin, step by step, end, all in the control log
//!  one loop ──► orphaned operations, seeds, lost databases, versions, hooks, balance
//! ```
//! Nothing here is the only copy of anything: a leader that dies between two steps is followed by one that
//! reads the same records.

pub(crate) mod access;
mod backups;
mod balance;
mod databases;
mod deferral;
mod drain;
pub(crate) mod drift;
mod fence;
mod hook;
mod hook_events;
mod hook_health;
mod hook_history;
mod join_node;
mod members;
pub mod move_path;
pub(crate) mod notes;
mod old_copy;
pub(crate) mod operation;
pub(crate) mod orders;
mod plans;
pub mod policies;
mod raise_version;
mod reach;
mod rebuild;
mod reform;
mod rehearsal;
mod release;
mod remove_node;
mod restore;
mod salvage;
mod seed;
mod site;
mod site_failover;
mod site_return;
mod source;
mod switchover;
pub mod takeover;
mod timeouts;
mod upgrade;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::control::{ControlState, Order};
use active_manager::raising::TentativeRaise;
use active_manager::report::Reports;
use dag_types::{DagVersion, DatabaseId};
use replication::{Group, Role};
use tokio::time::Instant;

pub use crate::cluster::access::Caller;
use crate::cluster::failovers::Failover;
use crate::cluster::reports::{FOLLOWED, INTERVAL, STALE};
use crate::copies::snapshots::SnapshotEvent;
use crate::mailboxes::dry_run::DryRun;
use crate::node::Node;

/// Who moves a database in a failover.
pub const ELECTION: &str = "election";
const CONTROL: DatabaseId = DatabaseId::CONTROL;
/// How often is looked for what is due.
const LOOK: Duration = Duration::from_millis(500);
/// The same while a copy is built anywhere.
const SOON: Duration = Duration::from_millis(100);

/// The control leader's part of a node. Where the node does not lead, its orders are refused with the leader's
/// address.
#[derive(Clone)]
pub struct Leader {
    node: Arc<Node>,
    state: Arc<State>,
    /// Set for a plan, whose commands go here instead of into a log.
    dry_run: Option<Arc<DryRun>>,
}

/// What all clones of a [`Leader`] share. The control log has everything that must outlive the process.
#[derive(Default)]
struct State {
    /// The long operations that this process is executing.
    operations: operation::Operations,
    /// The raise of the DAG's version that its leader may still withdraw.
    tentative_raise: Mutex<TentativeRaise>,
    /// Held during a raise, so that one that fails does not withdraw another.
    raising: tokio::sync::Mutex<()>,
    /// Held while this node re-forms the control group.
    forming: tokio::sync::Mutex<()>,
}

impl Leader {
    /// Create one for each node, and clone it for each service.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, state: Arc::default(), dry_run: None }
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Starts the leader's duties, and the tasks that pass this node's events to whichever node leads.
    pub fn start_tasks(&self) {
        self.node.spawn(run(self.clone()));
        self.node.spawn(notes::tell::<SnapshotEvent>(self.clone()));
        self.node.spawn(notes::tell::<Failover>(self.clone()));
        self.node.spawn(notes::tell_events(self.clone()));
    }

    /// The term in which this node leads the control group, by its own word.
    fn term(&self) -> Option<u64> {
        let group = self.node.group(CONTROL).ok()?;
        match group.role() {
            (Role::Leader, term) if !self.is_excluded(&group) => Some(term),
            _ => None,
        }
    }

    /// Whether this node is a duplicate or was removed. Raft never deposes such a leader, because no member
    /// accepts its streams, so it would retry operations and run hooks forever.
    fn is_excluded(&self, control: &Group) -> bool {
        let is_rejected = self.node.member().is_ok_and(|it| it.peers.not_counted().is_some());
        self.node.store.addresses.original().is_some()
            || (is_rejected && !control.status().is_followed(FOLLOWED))
    }
}

/// What a leader finds at one look.
struct Look<'a> {
    leader: &'a Leader,
    term: u64,
    state: &'a ControlState,
    reports: &'a Reports,
    /// Work that is under way, by what it is about.
    under_way: &'a UnderWay,
}

impl Look<'_> {
    /// Has an order of the node itself carried out beside the loop.
    fn order(&self, about: String, order: Order, reason: String) {
        let leader = self.leader.clone();
        let caller = Caller::node(&leader.node, reason);
        self.under_way.once(&self.leader.node, about, async move {
            if let Err(problem) = leader.order(order, &caller).await {
                tracing::debug!(
                    problem = problem.message,
                    "a control command from this node was rejected"
                );
            }
        });
    }
}

/// What a leader remembers from look to look, in one term.
#[derive(Default)]
struct Duties {
    term: u64,
    orphans: BTreeMap<u64, Instant>,
    seeds: seed::Waiting,
    lost: active_manager::reform::LostSince,
    whole: site_return::WholeSince,
    balance: balance::Waiting,
    in_office: rehearsal::InOffice,
    tenure: reach::Tenure,
    applicants: active_manager::reach::Applicants,
    adoption: active_manager::control::timing::Adoption,
    hooks: hook_events::Cursor,
    under_way: UnderWay,
}

/// Does what is due while this node leads the control group, until the node is stopped.
async fn run(leader: Leader) {
    let node = leader.node.clone();
    let mut duties = Duties::default();
    let mut control = node.control_changes();
    while !node.stopping.is_cancelled() {
        let term = leader.term().unwrap_or_default();
        if term != duties.term {
            duties = Duties { term, ..Duties::default() };
        }
        if let Some(state) = node.control().filter(|_| term > 0) {
            duties.look(&leader, &state).await;
        }
        let pause = if node.is_seeding() { SOON } else { node.paced(LOOK).min(2 * INTERVAL) };
        let due = Instant::now() + pause;
        tokio::select! {
            () = tokio::time::sleep_until(due) => {}
            _ = control.changed() => {}
            () = node.stopping.cancelled() => {}
        }
        // After a pause of this node, its reports are old through no fault of the others.
        if term > 0 && due.elapsed() > INTERVAL {
            node.ask_all(STALE).await;
        }
    }
}

impl Duties {
    async fn look(&mut self, leader: &Leader, state: &ControlState) {
        let reports = &leader.node.cluster_reports(STALE);
        let look = Look { leader, term: self.term, state, reports, under_way: &self.under_way };
        if state.dag.version() < DagVersion::SERVING {
            return upgrade::look(&look);
        }
        operation::resume_orphaned(&look, &mut self.orphans);
        seed::look(&look, &mut self.seeds);
        reform::look(&look, &mut self.lost);
        rebuild::look(&look);
        raise_version::look(&look);
        timeouts::look(&look, &mut self.adoption);
        witness::look(&look);
        access::look(&look);
        backups::look(&look);
        reach::look(&look, &mut self.tenure, &mut self.applicants);
        site_failover::look(&look);
        rehearsal::look(&look, &mut self.in_office);
        site_return::look(&look, &mut self.whole);
        balance::look(&look, &mut self.balance).await;
        hook_events::look(&look, &mut self.hooks).await;
    }
}

/// Work that tasks do beside the loop, each thing at most once.
#[derive(Clone, Default)]
struct UnderWay(Arc<Mutex<BTreeSet<String>>>);

impl UnderWay {
    /// Has work done, unless the same is under way.
    fn once(&self, node: &Node, about: String, work: impl Future<Output = ()> + Send + 'static) {
        if !self.0.lock().expect(UNPOISONED).insert(about.clone()) {
            return;
        }
        let under_way = self.clone();
        node.spawn(async move {
            work.await;
            // What was recorded is seen at the next look, and not asked for twice.
            tokio::time::sleep(SOON).await;
            under_way.0.lock().expect(UNPOISONED).remove(&about);
        });
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
