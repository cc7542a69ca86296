//! A drain as a plan and its execution. `active_manager::drain` makes the plan; the moves are those of an evacuation.

use active_manager::control::command::NodeOrder;
use active_manager::control::{ControlState, NodeRecord, Order};
use active_manager::drain::{self, DrainPlan, plan_drain};
use active_manager::movement::StalePlan;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_types::NodeId;
use tokio::time::Instant;

use super::balance::Evacuate;
use super::orders::{refuse, show_checks};
use super::switchover::{self, stale_plan};
use super::{Caller, Leader, Plan};

impl Leader {
    /// Says whether and how a node would be drained.
    pub async fn plan_drain(
        &self,
        request: api::PlanDrainRequest,
        deadline: Instant,
    ) -> Result<api::PlanDrainResponse, Problem> {
        let (lead, lost) = self.confirm_unless_lost(true, deadline).await?;
        if let Some(lost) = lost {
            let checks = show_checks(&[lost]);
            return Ok(api::PlanDrainResponse { checks, ..Default::default() });
        }
        let (node, reports) = (NodeId(request.node_id), self.node.ask_all(STALE).await);
        let plan = plan_drain(&lead.state, &reports, node, &request.skip);
        let moves = plan.moves.iter().map(|(database, decision)| api::MoveDatabaseResponse {
            from_node: node.0,
            ..switchover::show(database, decision)
        });
        let is_possible = plan.checks.iter().all(|check| check.passed);
        let token = format!("{}{}", plan.token, others_drained(&lead.state, node));
        Ok(api::PlanDrainResponse {
            checks: show_checks(&plan.checks),
            steps: if is_possible { steps(&plan, &lead.state.name_of(node)) } else { Vec::new() },
            moves: moves.collect(),
            token: if is_possible { token } else { String::new() },
            was_so: plan.was_so,
        })
    }

    /// Starts a drain. Its end is not awaited.
    pub async fn drain_node(
        &self,
        request: api::DrainNodeRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::DrainNodeResponse, Problem> {
        let api::DrainNodeRequest { node_id, skip, token, request_id, .. } = request;
        dag_api::limits::check_request_id(&request_id)?;
        let (lead, node) = (self.confirm(deadline).await?, NodeId(node_id));
        if let Some(operation) = self.node.operation_of(&request_id)? {
            let known = lead.state.operations.iter().find(|known| known.operation == operation);
            if known.is_some_and(|known| known.object != drain::object(node)) {
                let text = "this request ID was already used for a different request";
                return Err(Problem::new(Reason::RequestIdReused, text));
            }
            return Ok(api::DrainNodeResponse { operation, was_so: false });
        }
        let reports = self.node.ask_all(STALE).await;
        let plan = plan_drain(&lead.state, &reports, node, &skip);
        refuse(&plan.checks, &lead.state.name_of(node))?;
        if !token.is_empty() {
            let (own, others) = token.split_at(token.find('.').unwrap_or(token.len()));
            plan.check_token(own).map_err(stale_plan)?;
            if others != others_drained(&lead.state, node) {
                return Err(stale_plan(StalePlan::Changed("the set of nodes in maintenance")));
            }
        }
        if plan.was_so && plan.moves.is_empty() {
            return Ok(api::DrainNodeResponse { operation: 0, was_so: true });
        }
        let databases = plan.moves.iter().map(|(it, _)| (it.database, it.name.clone()));
        let databases: Vec<_> = databases.collect();
        let was_so = self.change(Order::DrainNode(NodeOrder { node: node_id }), &caller).await?;
        if databases.is_empty() {
            return Ok(api::DrainNodeResponse { operation: 0, was_so });
        }
        let plan = Plan::Evacuate(Evacuate { node: node_id, draining: true, skip, databases });
        let operation = self.start(&request_id, plan, lead.term, caller).await?;
        Ok(api::DrainNodeResponse { operation, was_so })
    }
}

/// The end of a drain's token: the other nodes that are in maintenance, as in `.2.4`. Each of them takes targets
/// away, and a drain that was planned within one site could otherwise move its databases to another.
fn others_drained(state: &ControlState, node: NodeId) -> String {
    let others = state.nodes.iter().map(NodeRecord::id).filter(|other| *other != node);
    let drained = others.filter(|other| state.node_policy(*other).maintenance.is_some());
    drained.fold(String::new(), |text, other| format!("{text}.{}", other.0))
}

fn steps(plan: &DrainPlan<'_>, node: &str) -> Vec<String> {
    let begin = format!("put {node} into maintenance, so that no database becomes active there");
    let moves = match plan.moves.iter().filter(|(_, decision)| decision.plan.is_some()).count() {
        0 => None,
        1 => Some("move 1 database to its best other copy".to_owned()),
        count => Some(format!("move {count} databases, each to its best other copy")),
    };
    (!plan.was_so).then_some(begin).into_iter().chain(moves).collect()
}
