//! What a node does while it leads the control group: it executes the orders of operators, long operations, and the
//! work that needs no request.
//!
//! ```text
//!  dagctl ──► admin service ──► one file for each operation: checks, plan, steps, undo, description
//!                                  │                     ▲
//!                                  ▼                     │ resumed by the next leader
//!                               operation.rs: begin, step by step, end, all in the control log
//!  duties.rs ──► orphaned operations, seeds, lost databases, versions, hooks, balance
//! ```
//! The control log holds everything that matters, so if a leader dies between two steps, its successor reads the same
//! records and continues.

pub mod access;
mod backups;
mod balance;
mod cut_link;
mod databases;
mod deferral;
mod drain;
pub mod drift;
mod duties;
mod fence;
mod hook;
mod hook_events;
mod hook_health;
mod hook_history;
mod join_node;
mod members;
pub mod move_path;
pub(crate) mod notes;
pub mod operation;
pub(crate) mod orders;
mod pairing;
mod plans;
pub mod policies;
mod raise_version;
mod reach;
mod rebuild;
mod recovery;
mod reform;
mod rehearsal;
mod release;
mod remove_node;
mod salvage;
mod seed;
mod site;
mod site_failover;
mod site_return;
mod source;
mod spool;
mod switchover;
pub mod takeover;
mod timeouts;
pub mod unmerged;
mod upgrade;
mod witness;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::control::command::BeginOperation;
use active_manager::control::operation::parent_of;
use active_manager::control::{ControlState, Order};
use active_manager::control::{Operation, OperationKind};
use active_manager::raising::TentativeRaise;
use active_manager::removal::MEMBERS;
use active_manager::report::Reports;
use active_manager::site::SITES;
use dag_node::cluster::failovers::Failover;
use dag_node::cluster::reports::FOLLOWED;
use dag_node::copies::snapshots::SnapshotEvent;
use dag_node::mailboxes::dry_run::DryRun;
use dag_node::node::Node;
use dag_types::DatabaseId;
use dag_types::NodeId;
use replication::{Group, Role};
use serde::{Deserialize, Serialize};

use self::balance::{Evacuate, Rebalance, ToSite};
use self::hook::HookRun;
use self::join_node::Join;
use self::move_path::Paths;
use self::reform::Reform;
use self::rehearsal::Rehearse;
use self::remove_node::Leave;
use self::site::Activate;
use self::site_return::StartSite;
use self::switchover::Move;

pub use dag_node::cluster::access::Caller;

/// The actor that the audit log names for a failover.
pub const ELECTION: &str = "election";
const CONTROL: DatabaseId = DatabaseId::CONTROL;
/// How long the result of background work may take to reach the applied control log.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// The control leader's part of a node. While the node does not lead, it rejects orders with the leader's address.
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
    /// Held during the raise of an older DAG, which the order of any other raise can start.
    raising_to_serve: tokio::sync::Mutex<()>,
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
        self.node.spawn(duties::run(self.clone()));
        self.node.spawn(pairing::run(self.clone()));
        self.node.spawn(notes::tell::<SnapshotEvent>(self.clone()));
        self.node.spawn(notes::tell::<Failover>(self.clone()));
        self.node.spawn(notes::tell_events(self.clone()));
    }

    /// The term in which this node believes that it leads the control group.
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

/// The kinds of long operations. A plan is stored in the record of its operation, where each later leader reads it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Plan {
    /// One database is made active on another copy.
    Move(Move),
    /// Every database that is active on a node is moved away, each by an operation of its own.
    Evacuate(Evacuate),
    /// Databases go back to their preferred copies, each by an operation of its own.
    Rebalance(Rebalance),
    /// Every database that is active in another site comes to this one, each by an operation of its own.
    ToSite(ToSite),
    /// The copies of a database move to another folder, each by an operation of its own.
    Paths(Paths),
    /// A node leaves the DAG.
    Leave(Leave),
    /// A node joins the DAG, or takes another's place.
    Join(Join),
    /// An executable is run because something happened.
    Hook(HookRun),
    /// A database whose majority is lost goes on from one copy.
    Reform(Reform),
    /// A site becomes the one that serves.
    Activate(Activate),
    /// A site that was given up counts again.
    StartSite(StartSite),
    /// Databases move to a site and back, as a test.
    Rehearse(Rehearse),
}

impl Plan {
    /// As the record holds it.
    fn written(&self) -> String {
        serde_json::to_string(self).expect("texts and numbers can be written")
    }

    /// What puts its operation on record.
    fn beginning(&self, request: &str) -> BeginOperation {
        BeginOperation {
            request_id: request.to_owned(),
            kind: self.kind().into(),
            object: self.object(),
            plan: self.written(),
        }
    }

    /// Reads a record's plan; none for one of another version.
    pub fn of(operation: &Operation) -> Option<Self> {
        serde_json::from_str(&operation.plan).ok()
    }

    fn kind(&self) -> OperationKind {
        match self {
            Self::Move(planned) if planned.voters.is_empty() => OperationKind::MoveDatabase,
            Self::Move(_) | Self::ToSite(_) => OperationKind::MoveSite,
            Self::Evacuate(_) => OperationKind::DrainNode,
            Self::Rebalance(_) => OperationKind::Rebalance,
            Self::Paths(_) => OperationKind::MovePath,
            Self::Leave(_) => OperationKind::RemoveNode,
            Self::Join(planned) => planned.kind(),
            Self::Hook(_) => OperationKind::Hook,
            Self::Reform(_) => OperationKind::ReformDatabase,
            Self::Activate(_) => OperationKind::ActivateSite,
            Self::StartSite(_) => OperationKind::StartSite,
            Self::Rehearse(_) => OperationKind::Rehearse,
        }
    }

    /// The request that began it; empty where the plan holds none.
    fn request(&self) -> &str {
        match self {
            Self::Move(planned) => &planned.request,
            Self::Paths(planned) => &planned.request,
            Self::Leave(planned) => &planned.request,
            Self::Join(planned) => &planned.request,
            Self::Reform(planned) => &planned.request,
            Self::Activate(planned) => &planned.request,
            Self::Rehearse(planned) => &planned.request,
            _ => "",
        }
    }

    /// What it works on; one running operation for each object.
    fn object(&self) -> String {
        match self {
            Self::Move(planned) => active_manager::control::move_object(planned.database),
            Self::Evacuate(planned) => active_manager::drain::object(NodeId(planned.node)),
            Self::Rebalance(_) => "balance".into(),
            Self::ToSite(planned) => format!("site {}", planned.site),
            // Its parts hold the database itself, one after the other.
            Self::Paths(planned) => format!("path of database {}", planned.database),
            Self::Leave(_) | Self::Join(_) => MEMBERS.into(),
            Self::Reform(planned) => active_manager::reform::object(planned.database),
            Self::Activate(_) | Self::StartSite(_) => SITES.into(),
            Self::Rehearse(_) => active_manager::rehearsal::OBJECT.into(),
            Self::Hook(run) => run.object(),
        }
    }

    /// For people.
    pub fn words(&self) -> String {
        match self {
            Self::Move(planned) => planned.words(),
            Self::Evacuate(planned) => planned.words(),
            Self::Rebalance(planned) => planned.words(),
            Self::ToSite(planned) => planned.words(),
            Self::Paths(planned) => planned.words(),
            Self::Leave(planned) => planned.all_words().join(", "),
            Self::Join(planned) => planned.all_words().join(", "),
            Self::Reform(planned) => planned.words(),
            Self::Activate(planned) => planned.words(),
            Self::StartSite(planned) => planned.words(),
            Self::Rehearse(planned) => planned.words(),
            Self::Hook(run) => run.words(),
        }
    }

    /// The operation that this one is a part of; 0: none.
    pub fn parent(&self) -> u64 {
        parent_of(self.request()).unwrap_or(0)
    }

    /// Whether a rehearsal started it.
    fn is_part_of_rehearsal(&self, state: &ControlState) -> bool {
        let parent = self.parent();
        parent != 0 && state.rehearsals.iter().any(|record| record.operation == parent)
    }
}

/// What a leader finds at one check.
struct Look<'a> {
    leader: &'a Leader,
    term: u64,
    state: &'a ControlState,
    reports: &'a Reports,
    /// The background work that is in progress.
    under_way: &'a UnderWay,
}

impl Look<'_> {
    /// Executes one of the node's own orders in the background.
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

/// The subjects of the background work that is in progress.
#[derive(Clone, Default)]
struct UnderWay(Arc<Mutex<BTreeSet<String>>>);

impl UnderWay {
    /// Starts work, unless work on the same subject is in progress.
    fn once(&self, node: &Node, about: String, work: impl Future<Output = ()> + Send + 'static) {
        if !self.0.lock().expect(UNPOISONED).insert(about.clone()) {
            return;
        }
        let under_way = self.clone();
        node.spawn(async move {
            work.await;
            // The next check must see what was recorded, or it would start the work again.
            tokio::time::sleep(SETTLE_TIME).await;
            under_way.0.lock().expect(UNPOISONED).remove(&about);
        });
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
