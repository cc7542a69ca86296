//! The members of the control group while nodes join and leave: who votes, who has what on disk.

use std::time::Duration;

use active_manager::control::command::{PlaceControlVoters, RemoveNode};
use active_manager::control::{ControlState, Order};
use active_manager::recovery::can_form_majority;
use dag_node::cluster::reports::STALE;
use dag_types::NodeId;
use replication::GroupStatus;

use super::operation::{Execution, StepError, StepResult};
use super::orders::Leadership;
use super::{CONTROL, Leader};

/// How long what a step asked for may take to come about.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

impl Leader {
    /// Exactly these nodes vote in the control group, each by the copy that the control log names.
    pub(super) async fn place_control_voters(&self, at: &Execution, nodes: &[u64]) -> StepResult {
        let voters: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
        // A machine that replaces a lost one may have started only a moment ago.
        let are_heard = |lead: &Leadership, _: &GroupStatus| {
            can_form_majority(&lead.state, &self.node.cluster_reports(STALE), &voters)
        };
        self.until(at, "a majority of the requested voters responds", PATIENCE, are_heard).await?;
        let order = PlaceControlVoters { nodes: nodes.to_vec(), term: at.term };
        self.order_at(at, Order::PlaceControlVoters(order)).await?;
        let vote = |lead: &Leadership, status: &GroupStatus| {
            let Some(control) = lead.state.database(CONTROL) else { return false };
            let mut voters = status.members.iter().filter(|member| member.voter);
            let named = voters.all(|member| {
                control.replica_on(member.node).is_some_and(|copy| copy.id() == member.replica)
            });
            named && votes_of(status) == sorted(nodes)
        };
        self.until(at, "the control group has the requested voters", PATIENCE, vote).await
    }

    /// A node's record goes, and the control group is one member less.
    pub(super) async fn remove_member(&self, at: &Execution, node: NodeId) -> StepResult {
        let (lead, _) = self.record(at).await?;
        if lead.state.node(node).is_some() {
            let order = RemoveNode { node: node.0, term: at.term };
            self.order_at(at, Order::RemoveNode(order)).await?;
        }
        // From here on there is no way back: members follow the record by themselves.
        match self.await_left(at, node).await {
            Err(StepError::Failed(late)) => Ok(late.message),
            left => left,
        }
    }

    /// Waits until the control group has no copy on a node.
    pub(super) async fn await_left(&self, at: &Execution, node: NodeId) -> StepResult {
        let gone = |_: &Leadership, status: &GroupStatus| has_left(status, node);
        self.until(at, "the control group has no copy there", PATIENCE, gone).await
    }
}

/// The nodes that vote in the control group, by its log.
pub(super) fn control_voters(state: &ControlState) -> Vec<u64> {
    let control = state.database(CONTROL).into_iter().flat_map(|group| &group.replicas);
    control.filter(|copy| copy.voter).map(|copy| copy.node).collect()
}

/// Whether more than half of each list of a site has an entry on disk. The lists of a site that was given up
/// count for nothing until it is whole.
pub(super) fn on_both_lists(
    state: &ControlState,
    status: &GroupStatus,
    site: &str,
    entry: u64,
    own: NodeId,
) -> bool {
    let has = |node: NodeId| match node == own {
        true => status.durable.is_some_and(|at| at.index >= entry),
        false => matched(state, status, node).is_some_and(|index| index >= entry),
    };
    !state.is_started(site)
        || state.lists(site).iter().all(|list| {
            let durable = list.iter().filter(|node| has(**node)).count();
            durable > list.len() / 2
        })
}

/// Up to where the copy on a node surely has the leader's log on its disk. That of a store which was
/// given up is a follower too, until the voters are changed: the record says which one counts.
pub(super) fn matched(state: &ControlState, status: &GroupStatus, node: NodeId) -> Option<u64> {
    let copy = state.database(CONTROL)?.replica_on(node)?.id();
    let known = status.followers.iter().find(|follower| follower.replica == copy);
    known.and_then(|follower| follower.matched).map(|at| at.index)
}

/// The nodes that vote, once no change is under way.
fn votes_of(status: &GroupStatus) -> Option<Vec<u64>> {
    let voters: Vec<u64> =
        status.members.iter().filter(|member| member.voter).map(|member| member.node.0).collect();
    sorted(&voters).filter(|_| !status.joint)
}

fn sorted(nodes: &[u64]) -> Option<Vec<u64>> {
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    Some(nodes)
}

pub(super) fn has_left(status: &GroupStatus, node: NodeId) -> bool {
    !status.joint && status.members.iter().all(|member| member.node != node)
}

#[cfg(test)]
#[path = "members_test.rs"]
pub(super) mod tests;
