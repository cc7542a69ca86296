//! Whether a node that has just started can tell what exists and who is reachable.
//!
//! Until it has replayed its control log, it would deny that databases exist. Until the other nodes have had time to
//! respond, it would report them as lost. In both cases it says that it is starting instead.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use active_manager::control::ControlState;
use dag_api::Problem;
use dag_types::DatabaseId;
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::cluster::reports::STALE;
use crate::formation::Stage;
use crate::request::status;

/// How far this start of the node has come.
#[derive(Debug, Default)]
pub struct Startup {
    /// When it first had a control state.
    state_since: OnceLock<Instant>,
    /// That state has covered the whole control log at least once.
    is_replayed: AtomicBool,
}

impl Startup {
    /// Notes that a control state is published.
    pub fn note_state(&self) {
        self.state_since.get_or_init(Instant::now);
    }

    /// Notes that the published state includes the last entry of the control log.
    pub fn note_replayed(&self) {
        self.is_replayed.store(true, Relaxed);
    }

    /// Without a leader, the end of the log is never applied, and a lost node never responds. So both waits end.
    fn is_waiting(&self) -> bool {
        self.state_since.get().is_none_or(|since| since.elapsed() < STALE)
    }
}

impl ClusterNode {
    /// The control state, for an answer about what exists.
    pub fn control_state(&self) -> Result<Arc<ControlState>, Problem> {
        let is_replayed = self.startup.is_replayed.load(Relaxed) || !self.startup.is_waiting();
        self.control().filter(|_| is_replayed).ok_or_else(|| self.without_control_state())
    }

    /// Why this node has no control state to answer from.
    pub fn without_control_state(&self) -> Problem {
        if !matches!(self.stage(), Stage::Member(_)) {
            return status::unprovisioned();
        }
        match self.failed.of(DatabaseId::CONTROL) {
            Some(reason) => {
                let error = replication::ProposeError::Failed { reason };
                status::propose(&error, DatabaseId::CONTROL, None)
            }
            None => status::starting(),
        }
    }

    /// Whether this node is a member that cannot judge the DAG yet.
    pub fn is_starting(&self) -> bool {
        if self.control_state().is_err() {
            let is_member = matches!(self.stage(), Stage::Member(_));
            return is_member && self.failed.of(DatabaseId::CONTROL).is_none();
        }
        let members = self.member().ok().filter(|_| self.startup.is_waiting());
        let mut members = members.into_iter().flat_map(|member| member.peers.members());
        members.any(|(id, _)| id != self.id() && self.reports.of(id).is_none())
    }
}
