//! Letting a node join, a new store take a lost one's place, a witness follow another.
//! `active_manager::joining` says whether it may.
//!
//! ```text
//!  dagctl ──► control leader ──► the new node: who are you?
//!               │  checks, plan                        (plan only: that was all)
//!               ├──► the control log has the node, as joining, with a copy of the control group
//!               ├──► the node: this is your DAG, and this is your copy
//!               ├──► it has the log, and so have more than half of its site's old and new list
//!               ├──► the control group's voters with it, by one joint change
//!               ├──► it is a member like all others; its gate opens by the ordinary grant
//!               ├──► copies: the directory, and those that its lost store had
//!               ▼
//! ```
//! What is sent to the node is the same from every leader, because the control log holds it by then;
//! all other steps are orders of that log. So each may be given again by a later leader.

mod candidate;

use std::time::Duration;

use active_manager::control::command::{AdmitNode, DismissNode, SeedCopy, SeenOpening, SettleNode};
use active_manager::control::definition::NodeDefinition;
use active_manager::control::{
    ControlState, NodeRecord, Operation, OperationKind, OperationState, Order, SiteRecord,
    last_opening,
};
use active_manager::course::{Next, Row, UNDO};
use active_manager::joining::{Joining, Kind, plan_joining};
use active_manager::report::Reports;
use active_manager::salvage;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::identity::VERSION;
use dag_node::cluster::reports::STALE;
use dag_types::{DatabaseId, NodeId, StoreId};
use replication::GroupStatus;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::members::{PATIENCE, control_voters, matched, on_both_lists};
use super::operation::{Execution, StepError, StepResult, Steps, list, step_of};
use super::orders::{Leadership, peer_error, refuse, show_checks};
use super::{CONTROL, Caller, Leader, Plan};
use candidate::{Found, HEARING, formation};

/// How long a node may take to receive the control group's log.
const CATCH_UP: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);
/// Entries that the new copy may lack when it is given a vote: it receives them at once.
const NEAR: u64 = 200;

/// A node that joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The request that began it; a repetition finds the operation by it.
    pub request: String,
    pub place: Place,
    pub node: u64,
    pub name: String,
    pub site: String,
    pub witness: bool,
    pub peer_address: String,
    pub client_address: String,
    pub admin_address: String,
    /// Sixteen bytes.
    pub store: Vec<u8>,
    /// Of the gate of the store that is given up: term and number of its last opening.
    pub opening: (u64, u64),
    /// It is a member already, and only copies are missing.
    pub settled: bool,
    /// The nodes that vote in the control group with it; empty: they stay.
    pub voters: Vec<u64>,
    /// Those that voted before.
    pub earlier_voters: Vec<u64>,
    /// Databases that get a copy there, and their names: the directory, and those that the lost
    /// store had.
    pub copies: Vec<(u64, String)>,
    /// It is the first node of its site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_site: bool,
}

/// Whose place a node takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// Nobody's.
    New,
    /// That of the same node with a lost store.
    Store,
    /// That of this witness.
    Witness(u64),
}

/// A step of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinStep {
    /// The control log has it, as joining.
    Admit,
    /// It does not join after all.
    Dismiss,
    /// It is told which DAG it belongs to.
    Form,
    /// It has the control log, and its site's list counts with it.
    CatchUp,
    /// These nodes vote in the control group.
    Voters(Vec<u64>),
    /// The witness whose place it took is gone.
    Retire(u64),
    /// It is a member like all others.
    Settle,
    /// It has a copy of this database.
    Copy(u64),
}

impl Join {
    /// What it is on record as.
    pub fn kind(&self) -> OperationKind {
        match self.place {
            Place::New => OperationKind::JoinNode,
            Place::Store => OperationKind::ReplaceNode,
            Place::Witness(_) => OperationKind::ReplaceWitness,
        }
    }

    fn forward(&self) -> Vec<JoinStep> {
        let copies = self.copies.iter().map(|(database, _)| JoinStep::Copy(*database));
        if self.settled {
            return copies.collect();
        }
        let mut steps = vec![JoinStep::Admit, JoinStep::Form, JoinStep::CatchUp];
        if !self.voters.is_empty() {
            steps.push(JoinStep::Voters(self.voters.clone()));
        }
        if let Place::Witness(old) = self.place {
            steps.push(JoinStep::Retire(old));
        }
        steps.push(JoinStep::Settle);
        steps.extend(copies);
        steps
    }

    /// What takes a step back. A store that was given up never comes back, and what is settled stays.
    fn back(&self, step: &JoinStep) -> Option<JoinStep> {
        if self.place == Place::Store {
            return None;
        }
        match step {
            JoinStep::Admit => Some(JoinStep::Dismiss),
            JoinStep::Voters(_) => Some(JoinStep::Voters(self.earlier_voters.clone())),
            _ => None,
        }
    }

    /// A step for people, as its record has it.
    fn step_words(&self, step: &JoinStep, undoes: bool) -> String {
        let name = &self.name;
        let undo = if undoes { UNDO } else { "" };
        match step {
            JoinStep::Admit => match self.place {
                Place::Store => format!("give the lost store of {name} up for the new one"),
                Place::New if self.new_site => format!("add site {} with {name}", self.site),
                Place::New => format!("put {name} on the list of site {}", self.site),
                Place::Witness(old) => {
                    format!("admit {name} as the witness that follows node {old}")
                }
            },
            JoinStep::Dismiss => format!("{undo}take {name} off again"),
            JoinStep::Form => format!("tell {name} which DAG it belongs to"),
            JoinStep::CatchUp => format!("wait until {name} has the control group's log"),
            JoinStep::Voters(nodes) => {
                format!("{undo}make nodes {} the voters of the control group", list(nodes))
            }
            JoinStep::Retire(old) => format!("remove the witness, node {old}"),
            JoinStep::Settle => format!("{name} is a member like all others"),
            JoinStep::Copy(database) => {
                let known = self.copies.iter().find(|(known, _)| known == database);
                let copied = known.map_or("?", |(_, name)| name);
                format!("build a copy of {copied} on {name}")
            }
        }
    }

    /// All steps for people, in their order.
    pub fn all_words(&self) -> Vec<String> {
        self.forward().iter().map(|step| self.step_words(step, false)).collect()
    }

    fn course(&self, known: &Operation) -> Next<JoinStep> {
        let settle = [JoinStep::Settle, self.retire()].map(|step| self.step_words(&step, false));
        // Once the old witness is gone, or the node is settled, there is no way back.
        let begun = |what: &String| known.steps.iter().any(|step| step.what == *what);
        let stays = self.settled || settle.iter().any(begun);
        let back = |step: &JoinStep| self.back(step).filter(|_| !stays);
        let row = Row { forward: self.forward(), back, halves: true };
        let name = &self.name;
        let reached = match self.place {
            Place::New => format!("{name} is a member"),
            Place::Store => format!("{name} has rejoined with a new store"),
            Place::Witness(old) => format!("{name} is the witness, replacing node {old}"),
        };
        let unwanted = match stays || self.place == Place::Store {
            true => format!(
                "{name} is left in its current state; run the same command again to \
                 continue"
            ),
            false => format!("{name} did not join"),
        };
        row.next(known, reached, unwanted)
    }

    fn retire(&self) -> JoinStep {
        match self.place {
            Place::Witness(old) => JoinStep::Retire(old),
            Place::New | Place::Store => JoinStep::Settle,
        }
    }
}

impl Steps for Join {
    type Step = JoinStep;

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<JoinStep>, Problem> {
        Ok(self.course(known))
    }

    fn describe(&self, step: &JoinStep, undoes: bool) -> (u64, String) {
        (self.node, self.step_words(step, undoes))
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        number: u32,
        step: &JoinStep,
    ) -> StepResult {
        let (node, term) = (self.node, at.term);
        match step {
            JoinStep::Admit => leader.order_at(at, Order::AdmitNode(admission(self, term))).await,
            JoinStep::Settle => {
                leader.order_at(at, Order::SettleNode(SettleNode { node, term })).await
            }
            JoinStep::Dismiss => leader.dismiss(at, self).await,
            JoinStep::Form => leader.tell_its_dag(at, self).await,
            JoinStep::CatchUp => leader.await_log(at, self).await,
            JoinStep::Voters(nodes) => leader.place_control_voters(at, nodes).await,
            JoinStep::Retire(old) => leader.remove_member(at, NodeId(*old)).await,
            JoinStep::Copy(database) => {
                leader.build_copy(at, self, DatabaseId(*database), number).await
            }
        }
    }
}

impl Leader {
    /// Lets a node join, or says whether and how it would.
    pub async fn join_node(
        &self,
        request: api::JoinNodeRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::JoinNodeResponse, Problem> {
        let mut lead = self.confirm(deadline).await?;
        let already_begun = |operation, node_id, node_name| {
            Ok(api::JoinNodeResponse { operation, node_id, node_name, ..Default::default() })
        };
        let joins = |planned: &Join| planned.request == request.request_id;
        if let Some((operation, planned)) = begun(&lead.state, joins) {
            return already_begun(operation, planned.node, planned.name);
        }
        let found = self.find(&lead.state, &request).await?;
        let node_id = found.candidate.node.node;
        let node_name = found.candidate.node.name.clone();
        // The same command again follows what the first one began.
        let store = found.candidate.answer.as_ref().map(|answer| answer.store.0.to_vec());
        let same = |planned: &Join| planned.node == node_id && Ok(&planned.store) == store.as_ref();
        let running = begun(&lead.state, same);
        let running = running.filter(|(operation, _)| is_running(&lead.state, *operation));
        if let Some((operation, _)) = running.filter(|_| !request.plan_only) {
            return already_begun(operation, node_id, node_name);
        }
        // What another store of the same node waits for never comes.
        let given_up = |planned: &Join| {
            let other = Ok(&planned.store) != store.as_ref();
            found.kind == Kind::Store && planned.node == node_id && other
        };
        let given_up = begun(&lead.state, given_up).map(|(operation, _)| operation);
        let given_up = given_up.filter(|operation| is_running(&lead.state, *operation));
        lead.state.operations.retain(|known| Some(known.operation) != given_up);
        let site = &found.candidate.node.site;
        if request.new_site && lead.state.may_add_site(site) && !found.candidate.node.witness {
            lead.state.sites.push(SiteRecord { name: site.clone(), started: true });
        }
        let reports = self.node.ask_all(STALE).await;
        let joining = self.judge(&reports, &lead, &found);
        let plan = planned(&lead.state, &found, joining.voters.clone(), &request.request_id);
        let was_so = found.settled && plan.copies.is_empty();
        let end = given_up.map(|operation| {
            format!("cancel operation {operation}, which was for the previous disk")
        });
        let response = api::JoinNodeResponse {
            checks: show_checks(&joining.checks),
            steps: end.into_iter().chain(plan.all_words()).collect(),
            operation: 0,
            was_so,
            node_id,
            node_name,
        };
        if request.plan_only || was_so {
            return Ok(response);
        }
        refuse(&joining.checks, &response.node_name)?;
        if let Some(operation) = given_up {
            self.cancel_and_wait(operation, &caller, deadline).await?;
        }
        let operation =
            self.start(&request.request_id, Plan::Join(plan), lead.term, caller).await?;
        Ok(api::JoinNodeResponse { operation, ..response })
    }

    /// Cancels an operation and waits until it is over.
    async fn cancel_and_wait(
        &self,
        operation: u64,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let request = api::CancelOperationRequest { operation, ..Default::default() };
        self.cancel(request, caller.clone(), deadline).await?;
        while is_running(&self.confirm(deadline).await?.state, operation) {
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }

    fn judge(&self, reports: &Reports, lead: &Leadership, found: &Found) -> Joining {
        let node = NodeId(found.candidate.node.node);
        let wait = match found.kind {
            Kind::Store => self.takeover_wait(lead, &[node]),
            Kind::New | Kind::Witness(_) => None,
        };
        let (state, candidate) = (&lead.state, &found.candidate);
        let mut joining = plan_joining(state, reports, found.kind, candidate, VERSION, wait);
        if found.settled {
            // Only copies are missing.
            let matter = ["control-leader", "node-answers", "operation-running"];
            joining.checks.retain(|check| matter.contains(&check.name));
            joining.voters = None;
        }
        joining
    }

    /// Takes a node off again that was joining; whatever else there is stays.
    async fn dismiss(&self, at: &Execution, planned: &Join) -> StepResult {
        let (lead, _) = self.record(at).await?;
        let node = NodeId(planned.node);
        let ours = |known: &NodeRecord| known.is_new() && known.store[..] == planned.store[..];
        if !lead.state.node(node).is_some_and(ours) {
            return Ok("it was not admitted".into());
        }
        let (store, term) = (planned.store.clone().into(), at.term);
        let keeps = planned.place.witness();
        let order = DismissNode { node: node.0, store, keeps, term };
        self.order_at(at, Order::DismissNode(order)).await?;
        self.await_left(at, node).await
    }

    /// Tells the node which DAG it belongs to, until it has it on its disk.
    async fn tell_its_dag(&self, at: &Execution, planned: &Join) -> StepResult {
        let end = Instant::now() + PATIENCE;
        loop {
            let (lead, known) = self.record(at).await?;
            let Some(request) = formation(&lead.state, NodeId(planned.node)) else {
                let text = format!("{} is not in the control log", planned.name);
                return Err(StepError::failed(text));
            };
            let problem = match self.send_formation(planned, request).await {
                Ok(()) => return Ok("it belongs to this DAG".into()),
                Err(problem) => problem,
            };
            let refused = problem.reason != Reason::OutcomeUnknown;
            let cancelled = known.state() == OperationState::Cancelling;
            if refused || cancelled || Instant::now() >= end {
                return Err(StepError::Failed(problem));
            }
            self.report_wait(at, &format!("{}: {}", planned.name, problem.message), Some(end));
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn send_formation(
        &self,
        planned: &Join,
        request: api::JoinDagRequest,
    ) -> Result<(), Problem> {
        let silent = |why: String| Problem::new(Reason::OutcomeUnknown, why);
        let client = self.node.admin_client_at(&planned.admin_address);
        let mut client = client.map_err(silent)?;
        match tokio::time::timeout(HEARING, client.join_dag(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(refused)) => Err(peer_error(NodeId(planned.node), &refused)),
            Err(_) => Err(silent("it does not respond".into())),
        }
    }

    /// Waits until the new copy has the control group's log, and its site's two lists have the entry
    /// that made them on disk.
    async fn await_log(&self, at: &Execution, planned: &Join) -> StepResult {
        let (node, own) = (NodeId(planned.node), self.node.id());
        let has = |lead: &Leadership, status: &GroupStatus| {
            let state = &lead.state;
            let Some(record) = state.node(node) else { return false };
            let Some(matched) = matched(state, status, node) else { return false };
            let last = status.durable.map_or(0, |at| at.index);
            let level = matched >= record.joining_since && matched + NEAR >= last;
            let is_concerned = |site: &&SiteRecord| planned.new_site || site.name == record.site;
            let knows = |site: &SiteRecord| {
                on_both_lists(state, status, &site.name, record.joining_since, own)
            };
            let listed = record.witness || state.sites.iter().filter(is_concerned).all(knows);
            level && listed
        };
        let what = "it has the log, and a majority of its site's nodes have recorded its admission";
        self.until(at, what, CATCH_UP, has).await
    }

    /// Has a copy built there, or waits for the one that is being built. However long it takes.
    async fn build_copy(
        &self,
        at: &Execution,
        planned: &Join,
        database: DatabaseId,
        number: u32,
    ) -> StepResult {
        let node = NodeId(planned.node);
        let request_id = step_of(at.operation, database.0, number);
        loop {
            let (lead, known) = self.record(at).await?;
            let state = &lead.state;
            let Some(record) = state.database(database) else {
                return Ok("the database no longer exists".into());
            };
            if state.is_fenced(database) {
                return Ok("its mailboxes are restored into another database".into());
            }
            let copy = record.replica_on(node);
            let builds = state.seed(database, node).is_some();
            let has = copy.filter(|copy| {
                copy.store().0[..] == planned.store[..] && !builds && !copy.left_behind
            });
            if let Some(copy) = has {
                return match copy.unfit.as_str() {
                    "" => Ok("built".into()),
                    why => Err(StepError::failed(why)),
                };
            }
            if copy.is_none() && !builds && database != DatabaseId::DIRECTORY {
                return Ok("the node no longer has a copy".into());
            }
            if known.state() == OperationState::Cancelling {
                let text = "cancelled; any seed in progress continues in the background";
                return Err(StepError::failed(text));
            }
            if self.node.current_active(database).is_none()
                && salvage::is_awaited(state, &self.node.cluster_reports(STALE), record)
            {
                return Err(StepError::failed(format!(
                    "{} is a member again, but every copy of {} has failed; recover it as `dagctl \
                     status` advises, and the missing copies are then built automatically",
                    planned.name, record.name
                )));
            }
            let cause = match self.node.current_active(database) {
                Some(_) => "is being copied",
                None => "has no active copy, which `dagctl status` explains",
            };
            self.report_wait(at, &format!("{} {cause}", record.name), None);
            if !builds {
                let order = SeedCopy {
                    // A reform ends the seeds of the old generation.
                    request_id: format!("{request_id}-{}", record.generation),
                    database: database.0,
                    node: node.0,
                    adds: copy.is_none(),
                    ..SeedCopy::default()
                };
                match self.begin(Order::SeedCopy(order), &at.caller).await {
                    Ok((part, _)) => {
                        if let Some(why) = given_up(state, part) {
                            return Err(StepError::failed(why));
                        }
                    }
                    // Another one was begun a moment ago.
                    Err(refused) if refused.facts.check.as_deref() == Some("operation-running") => {
                    }
                    Err(problem) => return Err(StepError::of_order(problem)),
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

impl Place {
    /// The witness that leaves; 0: none.
    fn witness(self) -> u64 {
        match self {
            Self::Witness(old) => old,
            Self::New | Self::Store => 0,
        }
    }
}

/// Why an operation came to nothing; none while it runs, or where it did what it should.
fn given_up(state: &ControlState, operation: u64) -> Option<String> {
    let known = state.operations.iter().find(|known| known.operation == operation)?;
    let failed = matches!(known.state(), OperationState::Failed | OperationState::Cancelled);
    failed.then(|| known.outcome.clone())
}

fn is_running(state: &ControlState, operation: u64) -> bool {
    state.running().any(|known| known.operation == operation)
}

/// The last operation of this kind that is as wanted.
fn begun(state: &ControlState, wanted: impl Fn(&Join) -> bool) -> Option<(u64, Join)> {
    let join = |known: &Operation| match Plan::of(known) {
        Some(Plan::Join(planned)) => Some((known.operation, planned)),
        _ => None,
    };
    state.operations.iter().filter_map(join).rfind(|(_, planned)| wanted(planned))
}

fn planned(
    state: &ControlState,
    found: &Found,
    voters: Option<Vec<NodeId>>,
    request: &str,
) -> Join {
    let node = &found.candidate.node;
    let store = found.candidate.answer.as_ref().map_or(StoreId::NIL, |answer| answer.store);
    let opening = last_opening(state, NodeId(node.node));
    Join {
        request: request.to_owned(),
        place: found.place,
        node: node.node,
        name: node.name.clone(),
        site: node.site.clone(),
        witness: node.witness,
        peer_address: node.peer_address.clone(),
        client_address: node.client_address.clone(),
        admin_address: node.admin_address.clone(),
        store: store.0.to_vec(),
        opening: (opening.grant_term, opening.grant_number),
        settled: found.settled,
        voters: voters.unwrap_or_default().into_iter().map(|node| node.0).collect(),
        earlier_voters: control_voters(state),
        copies: missing_copies(state, node, store),
        new_site: found.place == Place::New
            && !node.witness
            && state.data_nodes(&node.site).all(|other| other.0 == node.node),
    }
}

/// The databases that are to have a copy on a node and have none on this store: the directory, and
/// those whose copy was on the store before.
fn missing_copies(
    state: &ControlState,
    node: &NodeDefinition,
    store: StoreId,
) -> Vec<(u64, String)> {
    let missing =
        state.databases.iter().filter(|database| match database.replica_on(NodeId(node.node)) {
            _ if database.id() == CONTROL => false,
            Some(copy) => copy.store() != store,
            None => database.id() == DatabaseId::DIRECTORY && !node.witness,
        });
    missing.map(|database| (database.database, database.name.clone())).collect()
}

fn admission(planned: &Join, term: u64) -> AdmitNode {
    let node = NodeDefinition {
        node: planned.node,
        name: planned.name.clone(),
        site: planned.site.clone(),
        witness: planned.witness,
        peer_address: planned.peer_address.clone(),
        client_address: planned.client_address.clone(),
        admin_address: planned.admin_address.clone(),
    };
    let (grant_term, grant_number) = planned.opening;
    let opening = SeenOpening { node: planned.node, grant_term, grant_number };
    AdmitNode {
        node: Some(node),
        store: planned.store.clone().into(),
        replaces: planned.place == Place::Store,
        opening: Some(opening),
        retires: planned.place.witness(),
        new_site: planned.new_site,
        term,
    }
}

#[cfg(test)]
mod tests {
    use active_manager::control::{OperationState, StepRecord};

    use super::*;

    fn planned(place: Place) -> Join {
        Join {
            request: "r".into(),
            place,
            node: 6,
            name: "a6".into(),
            site: "A".into(),
            witness: false,
            peer_address: String::new(),
            client_address: String::new(),
            admin_address: String::new(),
            store: vec![6; 16],
            opening: (0, 0),
            settled: false,
            voters: vec![1, 2, 6],
            earlier_voters: vec![1, 2, 3],
            copies: vec![(2, "directory".into())],
            new_site: false,
        }
    }

    /// Plays an operation, in which the step with this number fails, to its end.
    fn played(planned: &Join, fails: usize) -> (Vec<String>, OperationState) {
        let mut known = Operation::default();
        loop {
            match planned.course(&known) {
                Next::End { state, .. } => {
                    return (known.steps.into_iter().map(|step| step.what).collect(), state);
                }
                Next::Wait => panic!("nothing to wait for"),
                Next::Send { number, step, undoes } => known.steps.push(StepRecord {
                    step: number,
                    what: planned.step_words(&step, undoes),
                    ended_ms: 1,
                    succeeded: number as usize != fails,
                    ..StepRecord::default()
                }),
            }
        }
    }

    #[test]
    fn steps_go_forward_and_are_written_as_they_are_planned() {
        for (place, count) in [(Place::New, 6), (Place::Store, 6), (Place::Witness(5), 7)] {
            let planned = planned(place);
            let (steps, state) = played(&planned, 0);
            assert_eq!((steps.len(), state), (count, OperationState::Done), "{steps:?}");
            assert_eq!(steps, planned.all_words());
        }
    }

    #[test]
    fn what_fails_before_it_is_settled_is_taken_back_and_nothing_after_that() {
        let (steps, state) = played(&planned(Place::New), 4);
        assert_eq!(state, OperationState::Failed);
        let undone: Vec<&String> = steps.iter().filter(|step| step.starts_with(UNDO)).collect();
        assert_eq!(undone.len(), 2, "voters and admission: {steps:?}");
        assert!(undone[0].contains("1, 2, 3") && undone[1].contains("take a6 off"), "{steps:?}");
        for (place, fails) in [(Place::New, 5), (Place::New, 6), (Place::Witness(5), 5)] {
            let (steps, state) = played(&planned(place), fails);
            assert_eq!(state, OperationState::Failed);
            assert_eq!(steps.len(), fails, "the node stays: {steps:?}");
        }
    }

    #[test]
    fn a_lost_store_is_never_taken_back() {
        for fails in 1..=6 {
            let (steps, state) = played(&planned(Place::Store), fails);
            assert_eq!((steps.len(), state), (fails, OperationState::Failed), "{steps:?}");
        }
    }
}
