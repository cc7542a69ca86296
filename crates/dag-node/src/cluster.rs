//! A node's membership in its DAG: the other nodes, their reports, the gate, and the way to the Raft groups.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `joining`, [`identity`] | Starts the membership, and describes this node |
//! | [`peers`], [`peer_calls`] | Knows the other nodes and calls them |
//! | [`duplicates`] | Keeps a clone from taking the place of a running node |
//! | [`gate`] | Holds the lease without which no database serves |
//! | `routing`, [`missing_copy`] | Finds the group of a database, or the node that has it |
//! | [`proposals`], [`events`] | Proposes commands, reads, and receives the events of groups |
//! | `jump` | Raises UIDs and MODSEQs above those of an abandoned branch |
//! | [`access`] | Decides who may call what, and records what operators did |
//! | [`reports`] | Keeps what the other nodes have reported |
//! | [`backups`], [`consoles`], [`machines`] | Keeps the reports of backup agents, consoles and upkeep services |
//! | [`drift`] | Gathers and exchanges the inventories of nodes and gateways |
//! | [`absences`], [`outages`] | Records when this node did not run, and when another one was unreachable |
//! | [`startup`], [`control_rebuild`] | Knows whether this node's control state can be trusted yet |
//! | [`time`], [`timing`] | Compares the nodes' clocks, and adopts changed timeouts |
//! | [`version`] | Rejects work while the DAG or a client is too old |
//! | [`steps`], [`waits`] | Executes each step of a long operation once, and reports what it waits for |
//! | [`notes`], [`failovers`] | Queues events for the control leader |

pub mod absences;
pub mod access;
pub mod backups;
pub mod consoles;
pub mod control_rebuild;
pub mod drift;
pub mod duplicates;
pub mod events;
pub mod failovers;
pub mod gate;
pub mod identity;
mod joining;
pub(crate) mod jump;
pub mod machines;
pub mod missing_copy;
pub mod notes;
pub mod outages;
pub mod peer_calls;
pub mod peers;
pub mod proposals;
pub mod reports;
mod routing;
pub mod startup;
pub mod steps;
pub mod time;
pub mod timing;
pub mod version;
pub mod waits;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};

use active_manager::control::ControlState;
use active_manager::control::timing::Timing;
use dac::LeaseTimes;
use dag_api::Problem;
use dag_types::{DatabaseId, Generation, Lineage};
use replication::Registry;

use crate::base::BaseNode;
use crate::formation::Formation;
use crate::request::status;

/// A node with its knowledge of the DAG.
pub struct ClusterNode {
    base: Arc<BaseNode>,
    member: OnceLock<Member>,
    /// The generation of each copy, for the events of its group.
    generations: Arc<Mutex<HashMap<DatabaseId, Generation>>>,
    pub access: Arc<access::Access>,
    /// What operators did on this node, until the control log has it.
    pub outbox: access::audit_outbox::Outbox,
    pub reports: reports::PeerReports,
    pub backups: backups::OwnReports,
    pub consoles: consoles::Consoles,
    pub absences: absences::Absences,
    pub machines: machines::Machines,
    pub drift: drift::Drift,
    pub startup: startup::Startup,
    pub control_rebuild: control_rebuild::ControlRebuild,
    pub time: time::Timekeeper,
    pub steps: steps::Steps,
    pub waits: waits::Waits,
    /// The open connections of clients that reach this node through another one.
    pub relayed_connections: AtomicU64,
    /// Until this running time, in milliseconds, the node reports that a sending limit has deferred mail.
    pub limits_sending_until: AtomicU64,
    /// The failovers to this node that the control log does not have yet.
    pub failovers: Arc<notes::Notes<failovers::Failover>>,
}

/// What a node has once it belongs to a DAG.
pub struct Member {
    /// What was agreed when the DAG was formed.
    pub formation: Formation,
    pub peers: Arc<peers::Peers>,
    pub gate: Arc<gate::NodeGate>,
    /// The Raft groups of this node's copies.
    pub registry: Registry,
    /// The timeouts that are on disk and in effect.
    timing: Mutex<Timing>,
}

impl Member {
    pub fn timing(&self) -> Timing {
        *self.timing.lock().expect(UNPOISONED)
    }

    pub fn lease_times(&self) -> LeaseTimes {
        self.gate.times()
    }
}

impl ClusterNode {
    pub(crate) fn new(base: BaseNode) -> Self {
        let store = &base.store;
        Self {
            member: OnceLock::new(),
            generations: Arc::default(),
            access: Arc::new(access::Access::open(store)),
            outbox: access::audit_outbox::Outbox::open(store),
            reports: Default::default(),
            backups: Default::default(),
            consoles: Default::default(),
            absences: Default::default(),
            machines: Default::default(),
            drift: drift::Drift::open(store),
            startup: Default::default(),
            control_rebuild: control_rebuild::ControlRebuild::of(store),
            time: time::Timekeeper::open(store, &*base.host),
            steps: steps::Steps::of(&store.root),
            relayed_connections: AtomicU64::new(0),
            limits_sending_until: AtomicU64::new(0),
            failovers: Arc::default(),
            waits: waits::Waits::default(),
            base: Arc::new(base),
        }
    }

    /// Fails until the node belongs to a DAG.
    pub fn member(&self) -> Result<&Member, Problem> {
        self.member.get().ok_or_else(status::unprovisioned)
    }

    /// The newest lineage that this node knows.
    pub fn lineage(&self) -> Lineage {
        self.member.get().map(|member| member.peers.lineage()).unwrap_or_default()
    }

    /// Publishes the state of the applied control log.
    pub fn publish(&self, state: ControlState) {
        self.startup.note_state();
        if !state.backups.is_empty() {
            self.journal_changes();
        }
        self.set_control(state);
    }
}

impl Deref for ClusterNode {
    type Target = Arc<BaseNode>;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
