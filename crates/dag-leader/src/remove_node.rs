//! Taking a node out of the DAG. `active_manager::removal` says whether it may leave.
//!
//! ```text
//!  dagctl ──► control leader: checks, plan             (plan only: that was all)
//!               ├──► the node is leaving; its site's old and new list on more than half of both
//!               ├──► the control group's voters without it, by a joint change
//!               ├──► its copy of the directory is taken away
//!               ├──► its record and its copy of the control group are gone
//!               ▼
//! ```
//! All steps are orders of the control log, and each may be given again: a later leader finds by
//! the record which one was begun, and by the state whether it was carried out.

use active_manager::control::command::{RemoveCopy, RetireNode};
use active_manager::control::{ControlState, NodeRecord, Operation, Order};
use active_manager::course::{Next, Row, UNDO};
use active_manager::removal::{NOT_CONTROL_LEADER, plan_removal};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_types::{DatabaseId, NodeId};
use replication::GroupStatus;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::members::{PATIENCE, control_voters, has_left, on_both_lists};
use super::operation::{Execution, StepError, StepResult, Steps, begun_by, list};
use super::orders::{Leadership, refuse, show_checks};
use super::{Caller, Leader, Plan};

/// A node that leaves the DAG.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leave {
    /// The request that began it; a repetition finds the operation by it.
    pub request: String,
    pub node: u64,
    pub name: String,
    /// The nodes that vote in the control group without it; empty: they stay.
    pub voters: Vec<u64>,
    /// Those that voted before.
    pub earlier_voters: Vec<u64>,
    /// Its whole site is being removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_site: bool,
}

/// A step of a departure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaveStep {
    /// The node is leaving, and its site's list of nodes says so.
    Retire,
    /// It stays after all.
    Stay,
    /// These nodes vote in the control group.
    Voters(Vec<u64>),
    /// Its copy of the directory goes.
    Directory,
    /// It is gone.
    Remove,
}

impl Leave {
    fn forward(&self) -> Vec<LeaveStep> {
        let mut steps = vec![LeaveStep::Retire];
        if !self.voters.is_empty() {
            steps.push(LeaveStep::Voters(self.voters.clone()));
        }
        steps.extend([LeaveStep::Directory, LeaveStep::Remove]);
        steps
    }

    /// What takes a step back. A copy of the directory is not built anew for that: lint names the
    /// node that lacks it, and the command that makes one.
    fn back(&self, step: &LeaveStep) -> Option<LeaveStep> {
        match step {
            LeaveStep::Retire => Some(LeaveStep::Stay),
            LeaveStep::Voters(_) => Some(LeaveStep::Voters(self.earlier_voters.clone())),
            LeaveStep::Stay | LeaveStep::Directory | LeaveStep::Remove => None,
        }
    }

    pub(super) fn step_words(&self, step: &LeaveStep, undoes: bool) -> String {
        let name = &self.name;
        let undo = if undoes { UNDO } else { "" };
        match step {
            LeaveStep::Retire => format!("{undo}remove {name} from its site's member list"),
            LeaveStep::Stay => format!("{undo}keep {name} on its site's member list"),
            LeaveStep::Voters(nodes) => {
                format!("{undo}make nodes {} the voters of the control group", list(nodes))
            }
            LeaveStep::Directory => format!("{undo}remove the directory's copy from {name}"),
            LeaveStep::Remove => format!("{undo}remove {name}"),
        }
    }

    /// All steps for people, in their order.
    pub fn all_words(&self) -> Vec<String> {
        self.forward().iter().map(|step| self.step_words(step, false)).collect()
    }

    pub(super) fn course(&self, known: &Operation) -> Next<LeaveStep> {
        let back = |step: &LeaveStep| self.back(step);
        let row = Row { forward: self.forward(), back, halves: true };
        row.next(known, format!("{} is removed", self.name), format!("{} stays", self.name))
    }
}

impl Steps for Leave {
    type Step = LeaveStep;

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<LeaveStep>, Problem> {
        Ok(self.course(known))
    }

    fn describe(&self, step: &LeaveStep, undoes: bool) -> (u64, String) {
        (self.node, self.step_words(step, undoes))
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        _: u32,
        step: &LeaveStep,
    ) -> StepResult {
        let node = NodeId(self.node);
        match step {
            LeaveStep::Retire | LeaveStep::Stay => {
                let stays = *step == LeaveStep::Stay;
                let order =
                    RetireNode { node: node.0, stays, with_site: self.with_site, term: at.term };
                leader.order_at(at, Order::RetireNode(order)).await?;
                let own = leader.node.id();
                let listed = |lead: &Leadership, status: &GroupStatus| {
                    stays || list_is_on_disk(&lead.state, status, node, own)
                };
                let what = "a majority of the site's nodes have the new member list";
                leader.until(at, what, PATIENCE, listed).await
            }
            LeaveStep::Voters(nodes) => leader.place_control_voters(at, nodes).await,
            LeaveStep::Directory => leader.remove_directory(at, node).await,
            LeaveStep::Remove => leader.remove_member(at, node).await,
        }
    }
}

impl Leader {
    /// Takes a node out, or says whether and how it would leave.
    pub async fn remove_node(
        &self,
        request: api::RemoveNodeRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::RemoveNodeResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        if let Some(operation) = begun_by(&lead.state, &request.request_id) {
            return Ok(api::RemoveNodeResponse { operation, ..Default::default() });
        }
        let node = lead.state.node(NodeId(request.node_id)).ok_or_else(|| {
            let text = format!("there is no node {}", request.node_id);
            Problem::new(Reason::NodeNotFound, text).next("dagctl status")
        })?;
        let reports = self.node.ask_all(STALE).await;
        let mut removal = plan_removal(&lead.state, &reports, node, request.with_site);
        removal.checks.extend(self.node.check_postfix_queue(node.node));
        let voters = removal.voters.unwrap_or_default();
        let plan = Leave {
            request: request.request_id.clone(),
            node: node.node,
            name: node.name.clone(),
            voters: voters.into_iter().map(|node| node.0).collect(),
            earlier_voters: control_voters(&lead.state),
            with_site: request.with_site,
        };
        let checks = show_checks(&removal.checks);
        let response = api::RemoveNodeResponse { checks, steps: plan.all_words(), operation: 0 };
        if request.plan_only {
            return Ok(response);
        }
        // The site's copies are gone by now, so its removal does not stop for this: the caller repeats the request.
        let failed = removal.checks.iter().filter(|it| !it.passed).map(|it| it.name);
        if request.with_site
            && failed.eq([NOT_CONTROL_LEADER])
            && let Err(error) = self.node.group(DatabaseId::CONTROL)?.give_way().await
        {
            tracing::error!(%error, "failed to step down as leader");
        }
        refuse(&removal.checks, &node.name)?;
        let request_id = request.request_id;
        let operation = self.start(&request_id, Plan::Leave(plan), lead.term, caller).await?;
        Ok(api::RemoveNodeResponse { operation, ..response })
    }

    /// Its copy of the directory goes, and the directory's group is one member less.
    async fn remove_directory(&self, at: &Execution, node: NodeId) -> StepResult {
        let (lead, _) = self.record(at).await?;
        let directory = lead.state.database(DatabaseId::DIRECTORY);
        if directory.is_some_and(|directory| directory.replica_on(node).is_some()) {
            let voters = || self.node.cluster_reports(STALE).settled_voters(DatabaseId::DIRECTORY);
            let what = "the directory's voters are not being changed";
            self.until(at, what, PATIENCE, |_, _| voters().is_some()).await?;
            let voters =
                voters().ok_or_else(|| StepError::failed("its voters are changing again"))?;
            let order = RemoveCopy { database: DatabaseId::DIRECTORY.0, node: node.0, voters };
            self.order_at(at, Order::RemoveCopy(order)).await?;
        }
        // A witness that leads has no copy of the directory to look at; the record is enough.
        let gone = |_: &Leadership, _: &GroupStatus| {
            let group = self.node.group(DatabaseId::DIRECTORY);
            group.is_err() || group.is_ok_and(|group| has_left(&group.status(), node))
        };
        self.until(at, "the directory has no copy there", PATIENCE, gone).await
    }
}

/// Whether more than half of the site's old list, and of the new one, have the departure on disk.
fn list_is_on_disk(
    state: &ControlState,
    status: &GroupStatus,
    leaving: NodeId,
    own: NodeId,
) -> bool {
    let leaves = |record: &&NodeRecord| record.leaving_since > 0;
    let record = state.node(leaving).filter(leaves);
    record
        .is_some_and(|record| on_both_lists(state, status, &record.site, record.leaving_since, own))
}

#[cfg(test)]
#[path = "remove_node_test.rs"]
mod tests;
