//! Begins and completes a change of the timeouts. [`active_manager::control::timing`] has the rules.

use active_manager::control::timing::{Adoption, Timing};
use active_manager::control::{ControlState, NodeRecord, Order};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::timing::lease_times;
use dag_node::formation::{shape, timeouts};
use tokio::time::Instant;

use super::{Caller, Leader, Look};

pub(super) fn look(look: &Look<'_>, adoption: &mut Adoption) {
    let all_have_it = look.leader.awaited_nodes(look.state).is_empty();
    let wait = lease_times(&Timing::of(&look.state.dag)).takeover_wait();
    if let Some(order) = adoption.due(look.state, all_have_it, (look.leader.node.boottime(), wait))
    {
        let reason = "every node has adopted the change, and older leases have ended";
        look.order("timeouts".into(), Order::SettleTimeouts(order), reason.into());
    }
}

impl Leader {
    /// Shows the timeouts, or begins to change them.
    pub async fn change_timeouts(
        &self,
        request: api::ChangeTimeoutsRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ChangeTimeoutsResponse, Problem> {
        let mut state = self.confirm(deadline).await?.state;
        let Timing { database, control, next, .. } = Timing::of(&state.dag);
        let wanted = request.timeouts.as_ref().map(|shape| timeouts(Some(shape)));
        let wanted =
            wanted.filter(|it| next.map_or([database, control], |next| [next; 2]) != [*it; 2]);
        if let Some(wanted) = wanted {
            if let Some(problem) = wanted.problems().into_iter().next() {
                return Err(Problem::new(Reason::InvalidRequest, problem).check("timeouts"));
            }
            if !request.plan_only {
                self.change(Order::ChangeTimeouts(wanted), &caller).await?;
                state = self.confirm(deadline).await?.state;
            }
        }
        Ok(api::ChangeTimeoutsResponse {
            timeouts: state.dag.database_timeouts.map(shape),
            next_timeouts: state.dag.next_timeouts.map(shape),
            awaited_nodes: self.awaited_nodes(&state),
            was_so: wanted.is_none(),
        })
    }

    /// The nodes whose present store has not reported that it has the last step.
    fn awaited_nodes(&self, state: &ControlState) -> Vec<String> {
        let index = |node: &NodeRecord| match node.id() == self.node.id() {
            true => Some(self.node.timeouts_index()),
            // The last report of a node that is being replaced may be that of its old store.
            false if node.is_joining() => None,
            false => Some(self.node.reports.of(node.id())?.facts.as_ref()?.timeouts_index),
        };
        let wanted = state.dag.timeouts_index;
        let awaited = state.nodes.iter().filter(|node| wanted != 0 && index(node) != Some(wanted));
        awaited.map(|node| node.name.clone()).collect()
    }
}
