//! A drain: a node enters maintenance, and its active databases move away.

use std::time::Duration;

use dag_api::admin::v1::{
    DrainNodeRequest, DrainNodeResponse, GetStatusResponse, PlanDrainRequest,
};

use super::switchover::MoveLine;
use super::{Approval, command, skips};
use crate::admin::{Admin, Client};
use crate::check::{CheckLine, check};
use crate::failure::Result;
use crate::names::Names;
use crate::operation::ATTEMPT;
use crate::plan::Plan;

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
    /// Plans it.
    pub async fn plan(self, status: &GetStatusResponse, admin: &Admin) -> Result<DrainPlan> {
        let names = Names::of(status);
        let node_id = names.number(self.node)?;
        let request = PlanDrainRequest { node_id, skip: self.skip.to_vec() };
        let admin = admin.clone().changing_nothing(true);
        let mut whole = Plan::new(self.node, "be drained");
        let planned = admin.change("Cannot make a plan.", PLANNING, &request, Client::plan_drain);
        let planned = match planned.await {
            Ok(planned) => planned,
            Err(failure) => {
                let whole = whole.judged(Err(failure))?;
                let is_drained = maintenance(status, node_id) == "drained";
                return Ok(DrainPlan { whole, moves: Vec::new(), is_drained });
            }
        };
        whole.checks = planned.checks.iter().map(check).collect();
        whole.steps = planned.steps;
        whole.token = Some(planned.token).filter(|token| !token.is_empty());
        let line = |it| MoveLine { from: Some(names.name(node_id)), ..MoveLine::of(it, &names) };
        let moves = planned.moves.iter().map(line).collect();
        Ok(DrainPlan { whole, moves, is_drained: planned.was_so })
    }

    /// Starts it. The moves continue without the caller.
    pub async fn start(
        self,
        approval: Approval,
        names: &Names,
        admin: &Admin,
    ) -> Result<DrainNodeResponse> {
        let Approval { token, request_id, reason } = approval;
        let node_id = names.number(self.node)?;
        let request =
            DrainNodeRequest { node_id, skip: self.skip.to_vec(), token, request_id, reason };
        let doing = format!("Cannot drain {}.", self.node);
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
