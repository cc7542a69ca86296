//! A control leader that is cut off from a database hands over to a voter that is not; see [`active_manager::reach`].

use std::collections::BTreeSet;

use active_manager::control::ReplicaRecord;
use active_manager::reach::{candidates, serves_more};
use dag_api::admin::v1 as api;
use dag_types::NodeId;
use futures::future::join_all;
use tokio::time::Instant;

use super::{CONTROL, Leader, Look};
use crate::cluster::reports::{INTERVAL, PATIENCE, STALE};

pub(super) fn look(look: &Look<'_>) {
    let voters = candidates(look.state, look.reports, look.leader.node.id());
    if voters.is_empty() {
        return;
    }
    let (leader, voters) = (look.leader.clone(), Vec::from_iter(voters.into_iter().cloned()));
    look.under_way.once(&look.leader.node, "reach".into(), async move {
        join_all(voters.iter().map(|voter| leader.hand_over_if_better(voter))).await;
        leader.node.pause(INTERVAL).await;
    });
}

impl Leader {
    async fn hand_over_if_better(&self, voter: &ReplicaRecord) -> Option<()> {
        let reached = recently_heard(&self.status_at(voter.node()).await.ok()?);
        let is_better = || {
            let state = self.node.control()?;
            serves_more(&state, &self.node.cluster_reports(STALE), &reached).then_some(())
        };
        is_better()?;
        // The voter may only have been the first to hear nodes that have just returned.
        self.node.ask_all(STALE).await;
        is_better()?;
        let (group, peer) = (self.node.group(CONTROL).ok()?, voter.node());
        match group.transfer(voter.id(), Instant::now() + PATIENCE).await {
            Ok(()) => tracing::warn!(
                %peer,
                "handed the control group over, because this node cannot reach servers that the \
                 peer reaches; check the network between the sites"
            ),
            Err(error) => tracing::debug!(%peer, %error, "the control group was not handed over"),
        }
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
