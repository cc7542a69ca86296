//! Which copy of a database is active now.
//!
//! A copy remembers its last leader until another one is elected, across restarts too, and a leader keeps its role
//! after it has lost its majority. That is good enough to direct this node's own requests. It is not reported as a fact.

use active_manager::control::ControlState;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, NodeId};
use replication::{GroupStatus, Role};

use crate::cluster::ClusterNode;
use crate::cluster::reports::{FOLLOWED, Report};

/// A leader that has not mounted its database after this time is not about to.
const MOUNT_MS: u64 = 2_000;
/// Longer than the news of a new active copy takes to arrive.
const INTERRUPTION_MS: u128 = 3_000;

impl ClusterNode {
    /// The node where a database is active, or that leads the control group, if that has been confirmed recently.
    pub fn current_active(&self, database: DatabaseId) -> Option<NodeId> {
        let own = self.member().ok()?.registry.get(database).map(|group| group.status());
        if own.as_ref().is_some_and(is_active) {
            return Some(self.id());
        }
        let heard = own.filter(|own| own.leader_silent < FOLLOWED).and_then(|own| {
            let leader = own.leader?.node;
            // The hint leaves out a witness, which may lead and never serves.
            let may_serve = self.hint(database)?.node == leader;
            let is_confirmed =
                self.reports.of(leader).is_none_or(|report| match report.is_fresh() {
                    true => !denies(&report, database, own.term),
                    // The control group works as long as its log flows, even if the leader's admin port is unreachable.
                    false => database == DatabaseId::CONTROL,
                });
            (may_serve && is_confirmed).then_some(leader)
        });
        heard.or_else(|| self.reports.active(database))
    }

    /// Whether this node's copy of a database has recently heard from a leader on another node.
    pub(crate) fn hears_leader(&self, database: DatabaseId) -> bool {
        let group = self.member().ok().and_then(|member| member.registry.get(database));
        let own = group.map(|group| group.status());
        own.is_some_and(|own| own.role != Role::Leader && own.leader_silent < FOLLOWED)
    }

    /// Whether a database has had no active copy for some seconds.
    pub fn is_interrupted(&self, database: DatabaseId) -> bool {
        self.current_active(database).is_none()
            && self.reports.last_active(database).1.as_millis() >= INTERRUPTION_MS
    }

    /// Keeps track of when each database was last active, given the status of this node's groups.
    pub fn note_active_copies(&self, groups: &[GroupStatus]) {
        let active = groups.iter().filter(|group| is_active(group)).map(|group| group.database);
        self.reports.saw_active(self.id(), active);
        for record in self.control().iter().flat_map(|state| &state.databases) {
            self.reports.last_active(record.id());
        }
    }

    /// The groups that have no active copy. `databases` are the mailbox databases as they are reported.
    pub(crate) fn interruptions(
        &self,
        state: &ControlState,
        databases: &[api::Database],
    ) -> Vec<api::Interruption> {
        let others = [DatabaseId::CONTROL, DatabaseId::DIRECTORY].into_iter();
        let others = others.filter(|id| self.current_active(*id).is_none());
        let mail = databases.iter().filter(|it| it.active_node == 0);
        let stopped = others.chain(mail.map(|it| DatabaseId(it.database_id)));
        let shown = stopped.filter_map(|id| state.database(id)).map(|record| {
            let (node, since) = self.reports.last_active(record.id());
            api::Interruption {
                database_id: record.database,
                database_name: record.name.clone(),
                last_active_node: node.map_or(0, |node| node.0),
                since_ms: since.as_millis() as u64,
            }
        });
        shown.collect()
    }

    /// How long ago this node last saw a control leader that had its majority.
    pub(crate) fn control_age_ms(&self) -> u64 {
        let heard = self.current_active(DatabaseId::CONTROL).and_then(|leader| match leader {
            own if own == self.id() => Some(0),
            other => self.reports.of(other).map(|report| report.age_ms()),
        });
        heard.unwrap_or_else(|| match self.reports.last_active(DatabaseId::CONTROL) {
            (Some(_), since) => since.as_millis() as u64,
            (None, _) => self.running().0,
        })
    }
}

fn is_active(own: &GroupStatus) -> bool {
    let serves = own.serving || own.database == DatabaseId::CONTROL;
    own.role == Role::Leader && serves && own.is_followed(FOLLOWED)
}

/// Whether a node has reported that it may not serve, or that it leads in this term or a later one but is not active.
fn denies(report: &Report, database: DatabaseId, term: u64) -> bool {
    let is_closed = report.gate.as_ref().is_some_and(|gate| gate.state() == api::GateState::Closed);
    // The control group opens the gates, so it works behind closed ones.
    if is_closed && database != DatabaseId::CONTROL {
        return true;
    }
    report.copies_of(database).iter().any(|copy| {
        copy.status() == api::CopyStatus::Mounting
            && copy.term >= term
            && copy.leading_ms >= MOUNT_MS
    })
}
