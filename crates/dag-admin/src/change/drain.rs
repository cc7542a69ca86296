//! A drain: a node enters maintenance, and its active databases move away.

use std::time::Duration;

use dag_api::admin::v1::start_operation_request::What;
use dag_api::admin::v1::{
    DrainNodeRequest, DrainNodeResponse, EvacuateNode, GetStatusResponse, MoveDatabaseRequest,
    PlanDrainRequest, StartOperationRequest,
};

use super::switchover::{MoveLine, plan_all};
use super::{Approval, command, skips};
use crate::admin::{Admin, Client};
use crate::check::{CheckLine, check};
use crate::failure::Result;
use crate::names::Names;
use crate::operation::ATTEMPT;
use crate::plan::{Plan, explain_unsupported, is_unsupported};

/// How long the control leader may take to plan all moves.
const PLANNING: Duration = Duration::from_secs(20);

/// Which node is drained.
#[derive(Debug, Clone, Copy)]
pub struct Drain<'a> {
    /// Its name or number.
    pub node: &'a str,
    /// Checks whose failure is ignored.
    pub skip: &'a [String],
}

/// What a drain would do.
#[derive(Debug)]
pub struct DrainPlan {
    /// The drain as a whole. If one of its checks fails, nothing happens.
    pub whole: Plan,
    /// One for each database that is active on the node. One that cannot move stays there.
    pub moves: Vec<MoveLine>,
    /// The node is in maintenance already.
    pub is_drained: bool,
}

impl Drain<'_> {
    /// Plans it. Nodes of an earlier release judge only the single moves, and give no token.
    pub async fn plan(self, status: &GetStatusResponse, admin: &Admin) -> Result<DrainPlan> {
        let (names, skip) = (Names::of(status), self.skip.to_vec());
        let node_id = names.number(self.node)?;
        let request = PlanDrainRequest { node_id, skip: skip.clone() };
        let call = async |client: &mut Client, request: PlanDrainRequest| {
            client.plan_drain(request).await.map_err(explain_unsupported)
        };
        let admin = &admin.clone().changing_nothing(true);
        let mut whole = Plan::new(self.node, "be drained", Vec::new());
        let failure = match admin.change("Cannot make a plan.", PLANNING, &request, call).await {
            Ok(planned) => {
                whole.checks = planned.checks.iter().map(check).collect();
                whole.steps = planned.steps;
                whole.token = Some(planned.token).filter(|token| !token.is_empty());
                let line =
                    |it| MoveLine { from: Some(names.name(node_id)), ..MoveLine::of(it, &names) };
                let moves = planned.moves.iter().map(line).collect();
                return Ok(DrainPlan { whole, moves, is_drained: planned.was_so });
            }
            Err(failure) => failure,
        };
        let order = MoveDatabaseRequest { draining: true, skip, ..Default::default() };
        let moves = match is_unsupported(&failure) {
            true => plan_all(Some(node_id), &order, status, admin).await?,
            false => Vec::new(),
        };
        let is_drained = maintenance(status, node_id) == "drained";
        Ok(DrainPlan { whole: whole.judged(Err(failure))?, moves, is_drained })
    }

    /// Starts it. The moves continue without the caller. Without a token, every release accepts the call.
    pub async fn start(
        self,
        approval: Approval,
        names: &Names,
        admin: &Admin,
    ) -> Result<DrainNodeResponse> {
        let Approval { token, request_id, reason } = approval;
        let (node_id, skip) = (names.number(self.node)?, self.skip.to_vec());
        let doing = format!("Cannot drain {}.", self.node);
        if token.is_empty() {
            let what = Some(What::Evacuate(EvacuateNode { node_id, draining: true, skip }));
            let request = StartOperationRequest { request_id, reason, what };
            let begun = admin.change(&doing, ATTEMPT, &request, Client::start_operation).await?;
            return Ok(DrainNodeResponse { operation: begun.operation, was_so: begun.was_so });
        }
        let request = DrainNodeRequest { node_id, skip, token, request_id, reason };
        admin.change(&doing, ATTEMPT, &request, Client::drain_node).await
    }

    /// The command that executes a plan.
    pub fn command(self, plan: &DrainPlan) -> String {
        let apply = ("apply", plan.whole.token.as_deref().unwrap_or_default());
        command(&["node", "drain", self.node], skips(self.skip).chain([apply]))
    }
}

impl DrainPlan {
    /// Whether the drain as a whole would be rejected.
    pub fn is_rejected(&self) -> bool {
        self.whole.checks.iter().any(CheckLine::fails)
    }
}

/// A node's maintenance state: `drained`, `blocked`, or nothing.
pub fn maintenance(status: &GetStatusResponse, node_id: u64) -> &str {
    let mut nodes = status.nodes.iter();
    let found = nodes.find(|known| known.node.as_ref().is_some_and(|it| it.node_id == node_id));
    found.map_or("", |known| &known.maintenance)
}
