//! Finds this node's group of a database, or the node to which a caller should turn instead.

use dag_api::Problem;
use dag_types::{DatabaseId, Millis, NodeId};
use replication::Group;
use tokio::time::Instant;

use super::ClusterNode;
use crate::request::status::{self, Hint};

impl ClusterNode {
    /// This node's group of a database, or an error that names the node to ask instead. A witness's log does not count.
    pub fn group(&self, database: DatabaseId) -> Result<Group, Problem> {
        if self.stopping.is_cancelled() {
            return Err(status::shutting_down());
        }
        if let Some(group) = self.member()?.registry.get(database)
            && !group.spec().log_only
        {
            return Ok(group);
        }
        match self
            .failed
            .of(database)
            .filter(|_| database == DatabaseId::CONTROL || !self.is_witness())
        {
            None => Err(status::not_active(database, self.hint(database))),
            Some(reason) => {
                let error = replication::ProposeError::Failed { reason };
                Err(status::propose(&error, database, self.hint(database)))
            }
        }
    }

    /// As [`Self::group`], but the error for a database that does not exist is final.
    pub async fn find_group(
        &self,
        database: DatabaseId,
        deadline: Instant,
    ) -> Result<Group, Problem> {
        match self.group(database) {
            Ok(group) => Ok(group),
            Err(problem) => Err(self.without_copy(database, problem, deadline).await),
        }
    }

    /// Where a database is active, according to the leader of this node's copy, or else to the other nodes' reports.
    pub fn hint(&self, database: DatabaseId) -> Option<Hint> {
        let member = self.member.get()?;
        let led = member.registry.get(database).and_then(|group| group.leader());
        let serves = |node: NodeId| {
            database == DatabaseId::CONTROL
                || member.peers.member(node).is_none_or(|peer| !peer.witness)
        };
        let led = led.map(|leader| leader.node).filter(|node| *node != self.id() && serves(*node));
        let node = led.or_else(|| self.reports.active(database).filter(|n| *n != self.id()))?;
        let silence = match self.reports.of(node) {
            Some(report) => (!report.is_fresh()).then(|| Millis(report.age_ms())),
            None => Some(self.running()),
        };
        // A leader whose log still arrives is alive, even if its reports do not arrive.
        let silence = silence.filter(|_| !self.hears_leader(database));
        self.endpoint(node, database).map(|endpoint| Hint { node, endpoint, silence })
    }

    /// The node to send requests for a database to, this one included. It may only be the last one known; see
    /// [`Self::current_active`].
    pub fn active_node(&self, database: DatabaseId) -> Option<NodeId> {
        let member = self.member.get()?;
        let group = member.registry.get(database);
        if group.is_some_and(|group| group.serving().is_ok()) {
            return Some(self.id());
        }
        self.hint(database).map(|hint| hint.node)
    }

    /// The URL at which a node serves a database: the admin listener for the control group, and otherwise the
    /// listener for front ends.
    pub fn endpoint(&self, node: NodeId, database: DatabaseId) -> Option<String> {
        // A duplicate must not send its clients to the original's DAG.
        let is_original = self.store.addresses.original().is_none();
        let member = self.member.get().filter(|_| is_original)?.peers.member(node)?;
        let address = match database {
            DatabaseId::CONTROL => member.admin_address,
            _ => member.client_address,
        };
        Some(self.host.url(&address))
    }
}
