//! The status for callers that poll: a digest that is cheap to compute tells whether the whole status is worth building.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use active_manager::health::Code;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;

use crate::cluster::Member;
use crate::cluster::reports::STALE;
use crate::copies::reports::copies::judge;
use crate::node::Node;

impl Node {
    /// The whole status if it differs from the one that the caller has, and otherwise its summary.
    pub async fn poll_status(
        self: &Arc<Self>,
        request: api::PollStatusRequest,
    ) -> Result<api::PollStatusResponse, Problem> {
        // Computed first, so that a change in between makes the next poll fetch the status again.
        let (digest, access_revision) = (self.status_digest(), self.access.revision());
        let whole = !request.summary_only && request.known_digest != digest;
        let status = if whole { self.current_status().await? } else { self.status_summary() };
        Ok(api::PollStatusResponse { digest, status: Some(status), whole, access_revision })
    }

    /// The status. Reports from before and after a switchover look like a fault together, so they are renewed first.
    pub async fn current_status(self: &Arc<Self>) -> Result<api::GetStatusResponse, Problem> {
        // Mail does not wait while the status of hundreds of databases is built.
        let build = async || {
            let node = self.clone();
            let stopping = || Problem::new(Reason::ShuttingDown, "this node is shutting down");
            self.blocking(move || node.status()).await.ok_or_else(stopping)
        };
        let status = build().await?;
        let passing = [Code::CopyDisconnected, Code::DatabaseNotMounted, Code::DirectoryNotMounted];
        let may_pass = |it: &api::Warning| passing.iter().any(|code| code.name() == it.code);
        if status.nodes.iter().all(|it| it.reachable) && status.warnings.iter().any(may_pass) {
            self.ask_all(STALE).await;
            return build().await;
        }
        Ok(status)
    }

    fn status_digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.boot().id, self.state(), self.is_starting()).hash(&mut hasher);
        self.admission.disk_is_low().hash(&mut hasher);
        if let Ok(member) = self.member() {
            self.publications.load(Ordering::Acquire).hash(&mut hasher);
            self.hash_nodes(member, &mut hasher);
            hash_own_copies(member, &mut hasher);
            for database in self.store.copies().into_keys() {
                self.copy_damage(database).as_ref().map(damage_findings).hash(&mut hasher);
            }
        }
        hasher.finish().max(1)
    }

    fn hash_nodes(&self, member: &Member, hasher: &mut impl Hasher) {
        for gate in self.gates(member) {
            let epoch = gate.lineage.as_ref().map(|it| (it.epoch, it.activation_id.clone()));
            (gate.node_id, gate.state, gate.starting, gate.control_leader, epoch).hash(hasher);
        }
        for (id, _) in member.peers.members() {
            let Some(report) = self.reports.of(id) else { continue };
            let space = report.facts.as_ref().map(|it| (it.disk_low, it.nearly_full.len()));
            (id.0, report.is_fresh(), space).hash(hasher);
            for copy in &report.copies {
                let seed = copy.seed.as_ref().map(|seed| (seed.phase, seed.failed));
                (copy.replica_id, copy.status, copy.term, copy.ailment, seed).hash(hasher);
                copy.damage.as_ref().map(damage_findings).hash(hasher);
            }
        }
    }
}

/// Without the counters, which change with every repair.
fn damage_findings(damage: &api::CopyDamage) -> impl Hash {
    (
        damage.awaited_bodies,
        damage.lost_bodies,
        &damage.lost_names,
        damage.lost_messages,
        damage.disk_failing,
    )
}

fn hash_own_copies(member: &Member, hasher: &mut impl Hasher) {
    let state = |group: replication::GroupStatus| {
        let (status, _) = judge(&group, group.database == DatabaseId::CONTROL);
        let leader = group.leader.map(|leader| leader.node.0);
        (group.replica.0, status, group.term, leader)
    };
    let mut states: Vec<_> = member.registry.status().into_iter().map(state).collect();
    states.sort_unstable();
    states.hash(hasher);
}
