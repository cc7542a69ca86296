//! A control leader that is cut off from a database hands over to a voter that is not; see [`active_manager::reach`].

use std::collections::BTreeSet;
use std::time::Duration;

use active_manager::control::ReplicaRecord;
use active_manager::reach::{Applicants, candidates, serves_more, sustained};
use active_manager::report::Reports;
use dag_api::admin::v1 as api;
use dag_node::cluster::reports::{INTERVAL, PATIENCE, STALE};
use dag_types::{Millis, NodeId};
use futures::future::join_all;
use tokio::time::Instant;

use super::{CONTROL, Leader, Look};

/// The first and the last look since this node took office or was paused. The leases that ran down during a pause say
/// nothing about its links.
#[derive(Debug, Default)]
pub(super) struct Tenure(Option<(Instant, Instant)>);

impl Tenure {
    fn extend(&mut self) -> Duration {
        let now = Instant::now();
        // Looks are at most two intervals apart.
        let unbroken = self.0.filter(|(_, last)| now - *last < 3 * INTERVAL);
        let first = unbroken.map_or(now, |(first, _)| first);
        self.0 = Some((first, now));
        now - first
    }
}

/// What this leader has learnt about its links from earlier looks.
struct Evidence {
    lease: Millis,
    tenure: Millis,
    overdue: BTreeSet<NodeId>,
}

impl Evidence {
    /// Returns `None` during a fork, which only an operator ends.
    fn sustained(&self, reports: &Reports) -> Option<BTreeSet<NodeId>> {
        let nodes = || &sustained(reports, self.lease, self.tenure) - &self.overdue;
        (!reports.is_forked()).then(nodes)
    }
}

pub(super) fn look(look: &Look<'_>, tenure: &mut Tenure, applicants: &mut Applicants) {
    let (leader, tenure) = (look.leader.clone(), Millis(tenure.extend().as_millis() as u64));
    let Ok(lease) = leader.node.member().map(|it| it.lease_times().lease) else { return };
    let overdue = applicants.overdue(look.reports, lease, leader.node.running());
    let evidence = Evidence { lease, tenure, overdue };
    let Some(sustained) = evidence.sustained(look.reports) else { return };
    let rounds = candidates(look.state, &sustained, leader.node.id());
    if rounds.iter().all(Vec::is_empty) {
        return;
    }
    let rounds = rounds.map(|voters| Vec::from_iter(voters.into_iter().cloned()));
    look.under_way.once(&look.leader.node, "reach".into(), async move {
        for voters in rounds {
            let attempts = voters.iter().map(|it| leader.hand_over_if_better(it, &evidence));
            if join_all(attempts).await.contains(&Some(())) {
                break;
            }
        }
        leader.node.pause(INTERVAL).await;
    });
}

impl Leader {
    /// Returns `None` if this node still leads.
    async fn hand_over_if_better(&self, voter: &ReplicaRecord, evidence: &Evidence) -> Option<()> {
        let reached = recently_heard(&self.status_at(voter.node()).await.ok()?);
        let is_better = || {
            let state = self.node.control()?;
            let sustained = evidence.sustained(&self.node.cluster_reports(STALE))?;
            serves_more(&state, &sustained, &reached).then_some(())
        };
        is_better()?;
        // The voter may only have been the first to hear nodes that have just returned.
        self.node.ask_all(STALE).await;
        is_better()?;
        let (group, peer) = (self.node.group(CONTROL).ok()?, voter.node());
        if let Err(error) = group.transfer(voter.id(), Instant::now() + PATIENCE).await {
            tracing::debug!(%peer, %error, "the control group was not handed over");
            return None;
        }
        tracing::warn!(
            %peer,
            "handed the control group over, because this node cannot reach servers that the \
             peer reaches; check the network between the sites"
        );
        Some(())
    }
}

/// A node that has died still counts as reachable for a moment after another node has noticed it.
fn recently_heard(status: &api::GetStatusResponse) -> BTreeSet<NodeId> {
    let is_recent = |it: &&api::NodeStatus| {
        it.reachable && u128::from(it.last_heard_ms) < STALE.as_millis() / 2
    };
    let nodes = status.nodes.iter().filter(is_recent).filter_map(|it| it.node.as_ref());
    nodes.map(|it| NodeId(it.node_id)).collect()
}
