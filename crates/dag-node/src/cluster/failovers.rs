//! Failovers to this node, for `dagctl events`: from where, to where, why, and how long mail waited.

use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_types::fitness::Ailment;
use dag_types::{DatabaseId, NodeId};
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::cluster::gate::show::complaint;

/// A copy of this node took over by an election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failover {
    /// The database.
    pub database: DatabaseId,
    /// The node of the lost copy.
    pub from: NodeId,
    /// When this one began to serve.
    pub at: Instant,
    /// In which term.
    pub term: u64,
    /// How long that one was not heard until this one served; none where nobody knows.
    pub silence: Option<Duration>,
    /// Why that one gave way, if it did.
    pub ailment: Option<Ailment>,
}

impl Failover {
    /// Why, by what the lost copy's node says now.
    pub fn reason(&self, node: &ClusterNode) -> String {
        let name = node
            .control()
            .map_or_else(|| format!("node {}", self.from), |control| control.name_of(self.from));
        if let Some(ailment) = self.ailment {
            return format!("the copy on {name} could not serve: {ailment}");
        }
        let answers = node.reports.of(self.from).filter(|report| report.at >= self.at);
        let gate = node.known_gates().into_iter().find(|gate| gate.node_id == self.from.0);
        let copy = answers.as_ref().and_then(|report| {
            report.copies.iter().find(|copy| copy.database_id == self.database.0)
        });
        let failed = copy.filter(|copy| copy.status() == api::CopyStatus::Failed);
        let starting = gate.as_ref().is_some_and(|gate| gate.starting);
        let why = match (&answers, gate.and_then(|gate| complaint(&gate, &name)), failed) {
            (None, _, _) => format!("{name} does not answer"),
            _ if starting => format!("{name} was started again"),
            (_, Some(closed), _) => closed,
            (_, _, Some(copy)) => format!("the copy on {name} failed: {}", copy.message),
            _ => format!("{name} answers again"),
        };
        match self.silence {
            Some(silence) => format!("{why}; mail waited {:.1} s", silence.as_secs_f64()),
            None => why,
        }
    }
}
