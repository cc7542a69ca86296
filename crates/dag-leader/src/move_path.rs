//! Moving a database to another folder while it goes on: copy by copy, each built in the new folder
//! from the one that it replaces, the active one last and after another took over.
//!
//! ```text
//!  dagctl ──► control leader ──► every node concerned: could it be there?      nothing is changed
//!               ├──► seed of a passive copy from itself, awaited     one operation each
//!               ├──► one move of the database
//!               ├──► seed of the copy that was active
//!               ▼
//! ```
//! What comes next follows from where the copies are, and every part is asked for under an id that a
//! later leader knows too.

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::control::command::{EndOperation, Ending, SeedCopy};
use active_manager::control::{
    ControlState, DatabaseRecord, Operation, OperationState, Order, ReplicaRecord, SeedPhase,
};
use active_manager::course::Next;
use active_manager::report::Reports;
use active_manager::seed;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::node::Node;
use dag_node::request::named::named;
use dag_node::store::paths::PathRefusal;
use dag_types::{DatabaseId, Mutant, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::operation::{Execution, StepError, StepResult, Steps, begun_by, list, step_of};
use super::orders::{copy_name, from_peer, refuse, timed, unreadable};
use super::{Caller, Leader, Plan};

/// How long a node may take to look at a folder.
const CHECK: Duration = Duration::from_secs(5);
/// How long handing the database over may take.
const HAND_OVER: Duration = Duration::from_secs(15);
const LOOK: Duration = Duration::from_millis(200);

/// The copies of a database that move to another folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paths {
    /// The request that began it; a repetition finds the operation by it.
    #[serde(default)]
    pub request: String,
    pub database: u64,
    pub name: String,
    /// The database's folder from then on.
    pub path: String,
    /// The nodes whose copies move.
    pub nodes: Vec<u64>,
    /// Bytes per second; 0: no limit.
    pub limit: u64,
}

/// A step of it, with its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathStep {
    /// The copy is built in the new folder, in the place of the one there is.
    Build(u64),
    /// Another copy takes over from this one.
    HandOver(u64),
}

/// Where the copies of a database are while their folder changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Whereabouts {
    /// Node and folder of each copy.
    copies: Vec<(u64, String)>,
    active: Option<u64>,
}

impl Paths {
    const BUILD: &str = "build ";

    pub(super) fn words(&self) -> String {
        format!("{} to {} on nodes {}", self.name, self.path, list(&self.nodes))
    }

    /// Passive copies first, the active one after it was handed over. A failover on the way changes only the
    /// order.
    fn course(&self, known: &Operation, now: &Whereabouts) -> Next<PathStep> {
        let send = |number, step| Next::Send { number, step, undoes: false };
        if let Some(open) = known.steps.last().filter(|step| !step.ended()) {
            return match open.what.starts_with(Self::BUILD) {
                true => send(open.step, PathStep::Build(open.node)),
                false => send(open.step, PathStep::HandOver(open.node)),
            };
        }
        let lies = |node: &u64| now.copies.iter().find(|(on, _)| on == node);
        let there = |node: &&u64| lies(node).is_none_or(|(_, path)| *path == self.path);
        let moved = self.nodes.iter().filter(there).count();
        let outcome = format!(
            "{} is stored in {} on {moved} of {} nodes",
            self.name,
            self.path,
            self.nodes.len()
        );
        let cancelled = known.state() == OperationState::Cancelling;
        let failed = known.steps.iter().find(|step| step.ended() && !step.succeeded);
        if let Some(failed) = failed.filter(|_| !cancelled) {
            let outcome = format!("{outcome}; {}: {}", failed.what, failed.outcome);
            return Next::End { state: OperationState::Failed, outcome };
        }
        if moved == self.nodes.len() {
            return Next::End { state: OperationState::Done, outcome };
        }
        if cancelled {
            return Next::End { state: OperationState::Cancelled, outcome };
        }
        let number = known.steps.last().map_or(1, |last| last.step + 1);
        let Some(active) = now.active else { return Next::Wait };
        let mut left = self.nodes.iter().filter(|node| !there(node));
        match left.find(|node| **node != active) {
            Some(node) => send(number, PathStep::Build(*node)),
            None => send(number, PathStep::HandOver(active)),
        }
    }
}

/// The operation that the same request began. Planning again would not find it: some copies have moved by now.
fn repeated(
    state: &ControlState,
    database: &DatabaseRecord,
    request: &api::MovePathRequest,
) -> Option<u64> {
    let operation = begun_by(state, &request.request_id).filter(|_| !request.plan_only)?;
    let known = state.operations.iter().find(|known| known.operation == operation)?;
    let Plan::Paths(planned) = Plan::of(known)? else { return None };
    (planned.database == database.database && planned.path == request.path).then_some(operation)
}

impl Steps for Paths {
    type Step = PathStep;

    async fn next(
        &self,
        leader: &Leader,
        state: &ControlState,
        known: &Operation,
    ) -> Result<Next<PathStep>, Problem> {
        // What was heard before the last step is of before it.
        let reports = leader.node.ask_all(STALE).await;
        Ok(self.course(known, &whereabouts(state, &reports, DatabaseId(self.database))))
    }

    fn describe(&self, step: &PathStep, _: bool) -> (u64, String) {
        match step {
            PathStep::HandOver(node) => {
                (*node, format!("move the active copy of {} off node {node}", self.name))
            }
            PathStep::Build(node) => {
                (*node, format!("{}{} in {}", Self::BUILD, self.name, self.path))
            }
        }
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        number: u32,
        step: &PathStep,
    ) -> StepResult {
        let request = step_of(at.operation, self.database, number);
        match step {
            PathStep::HandOver(_) => leader.hand_over(at, self, request).await,
            PathStep::Build(node) => leader.relocate(at, self, *node, request).await,
        }
    }
}

impl Leader {
    /// Moves a database to another folder, or says what would move.
    pub async fn move_path(
        &self,
        request: api::MovePathRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::MovePathResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let database = named(&lead.state, &request.database_name)?.clone();
        if let Some(operation) = repeated(&lead.state, &database, &request)
            && !Mutant::PathMovePlannedAgain.planted()
        {
            return Ok(api::MovePathResponse { operation, moves: Vec::new() });
        }
        let reports = self.node.ask_all(STALE).await;
        let nodes = concerned(&database, &request, &reports)?;
        let (mut moves, mut places) = (Vec::new(), BTreeMap::new());
        for node in &nodes {
            let checks = seed::check_relocation(&lead.state, &reports, &database, *node);
            refuse(&checks, &copy_name(&lead.state, &database, *node))?;
            let found = self.check_path_at(*node, &database, &request.path, false).await?;
            if let Some(other) = places.insert(found.place.clone(), *node)
                && !found.place.is_empty()
            {
                return Err(one_folder(&lead.state, &database, (other, *node), &request.path));
            }
            moves.push(api::PathMove {
                node_id: node.0,
                from: found.from,
                bytes: found.bytes,
                linked: found.linked,
                active: reports.active(database.id()) == Some(*node),
            });
        }
        let mut response = api::MovePathResponse { operation: 0, moves };
        if request.plan_only || nodes.is_empty() {
            return Ok(response);
        }
        for node in &nodes {
            self.check_path_at(*node, &database, &request.path, true).await?;
        }
        let plan = Plan::Paths(Paths {
            request: request.request_id.clone(),
            database: database.database,
            name: database.name.clone(),
            path: request.path,
            nodes: nodes.iter().map(|node| node.0).collect(),
            limit: request.bytes_per_second,
        });
        response.operation = self.start(&request.request_id, plan, lead.term, caller).await?;
        Ok(response)
    }

    /// Asks a node whether its copy could be in a folder.
    pub(super) async fn check_path_at(
        &self,
        node: NodeId,
        database: &DatabaseRecord,
        path: &str,
        begins: bool,
    ) -> Result<api::CheckPathResponse, Problem> {
        let (database_id, path) = (database.database, path.to_owned());
        let request = api::CheckPathRequest { database_id, path, begins };
        if node == self.node.id() {
            return check_path(&self.node, request).await;
        }
        from_peer(node, self.node.admin_client(node)?.check_path(timed(request, CHECK)).await)
    }

    async fn hand_over(&self, at: &Execution, planned: &Paths, request_id: String) -> StepResult {
        let wish = api::MoveDatabaseRequest {
            database_name: planned.name.clone(),
            request_id,
            reason: at.caller.reason.clone(),
            // A person asked for the path, and for what it takes.
            skip: vec!["move-block-time".into()],
            ..api::MoveDatabaseRequest::default()
        };
        let moved = self.move_database(wish, at.caller.clone(), Instant::now() + HAND_OVER).await;
        moved.map(|_| "another copy is active".into()).map_err(StepError::Failed)
    }

    /// Begins the seed and waits for its end.
    async fn relocate(
        &self,
        at: &Execution,
        planned: &Paths,
        node: u64,
        request_id: String,
    ) -> StepResult {
        let order = SeedCopy {
            request_id,
            database: planned.database,
            node,
            from: node,
            limit: planned.limit,
            path: planned.path.clone(),
            adds: false,
            whole: false,
        };
        let begun = self.begin(Order::SeedCopy(order), &at.caller).await;
        let (part, _) = begun.map_err(StepError::of_order)?;
        let mut cancelled = false;
        loop {
            let (lead, whole) = self.record(at).await?;
            let known = lead.state.operations.iter().find(|known| known.operation == part);
            match known.map(|known| (known.state(), known.outcome.clone())) {
                Some((OperationState::Done, outcome)) => return Ok(outcome),
                Some((OperationState::Failed | OperationState::Cancelled, outcome)) => {
                    return Err(StepError::failed(outcome));
                }
                Some(_) if may_cancel(&lead.state, &whole, planned, node) && !cancelled => {
                    let (ending, outcome) = (Ending::Cancel.into(), whole.outcome);
                    let end = EndOperation { operation: part, ending, outcome };
                    self.order(Order::EndOperation(end), &at.caller).await?;
                    cancelled = true;
                }
                Some(_) => self.report_wait(at, &format!("operation {part} builds the copy"), None),
                None => return Err(StepError::failed("its operation record no longer exists")),
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// Says whether this node's copy could be in a folder.
pub async fn check_path(
    node: &std::sync::Arc<Node>,
    request: api::CheckPathRequest,
) -> Result<api::CheckPathResponse, Problem> {
    let owner = node.clone();
    let database = DatabaseId(request.database_id);
    let looking = move || {
        let reserve = owner.settings.budget.disk_reserve.0;
        let found = owner.store.check_path(database, &request.path, reserve)?;
        if request.begins {
            owner.store.begin_anew(database, &request.path)?;
        }
        Ok(found)
    };
    let found = node.blocking(looking).await.ok_or_else(unreadable)?;
    let found = found.map_err(|refused: PathRefusal| {
        let problem = Problem::new(Reason::CheckFailed, refused.to_string()).check("path");
        let problem = problem.database(database).next("specify another directory");
        match refused {
            PathRefusal::TooSmall { free, needed, .. } => problem.limit(free, needed),
            _ => problem,
        }
    })?;
    Ok(api::CheckPathResponse {
        from: found.from.display().to_string(),
        bytes: found.bytes,
        linked: found.linked,
        place: found.place,
    })
}

/// Two nodes of one machine, as those of a local cluster, cannot share a folder.
fn one_folder(
    state: &ControlState,
    database: &DatabaseRecord,
    (one, other): (NodeId, NodeId),
    path: &str,
) -> Problem {
    let (one, other) = (state.name_of(one), state.name_of(other));
    let text =
        format!("{one} and {other} run on one machine, and {path} would be the directory of both");
    let next = format!("dagctl db move-path {} --node {one} --to {path}", database.name);
    Problem::new(Reason::CheckFailed, text).check("path").database(database.id()).next(next)
}

/// The nodes whose copies are not in the folder yet, passive ones first.
fn concerned(
    database: &DatabaseRecord,
    request: &api::MovePathRequest,
    reports: &Reports,
) -> Result<Vec<NodeId>, Problem> {
    for node in &request.node_ids {
        if database.replica_on(NodeId(*node)).is_none() {
            let text = format!(
                "copy-exists: {0} has no copy on node {node}; `dagctl copies {0}` lists its \
                 copies",
                database.name
            );
            return Err(Problem::new(Reason::CheckFailed, text).check("copy-exists"));
        }
    }
    let named = |node: NodeId| request.node_ids.is_empty() || request.node_ids.contains(&node.0);
    let copies = database.replicas.iter();
    let copies = copies.filter(|copy| named(copy.node()) && copy.path != request.path);
    let mut nodes: Vec<NodeId> = copies.map(|copy| copy.node()).collect();
    nodes.sort_by_key(|node| (reports.active(database.id()) == Some(*node), *node));
    Ok(nodes)
}

/// Whether the seed is ended with the operation. One that has taken its place goes on: the old copy is out of it
/// already.
fn may_cancel(state: &ControlState, whole: &Operation, planned: &Paths, node: u64) -> bool {
    let seed = state.seed(DatabaseId(planned.database), NodeId(node));
    let builds = seed.is_some_and(|seed| seed.phase() == SeedPhase::Building);
    builds && whole.state() == OperationState::Cancelling
}

fn whereabouts(state: &ControlState, reports: &Reports, id: DatabaseId) -> Whereabouts {
    // A copy that has taken its place and is not admitted yet has not moved.
    let path = |copy: &ReplicaRecord| match state.seed(id, copy.node()) {
        Some(_) => String::new(),
        None => copy.path.clone(),
    };
    let copies = state.database(id).into_iter().flat_map(|record| &record.replicas);
    let copies = copies.map(|copy| (copy.node, path(copy))).collect();
    Whereabouts { copies, active: reports.active(id).map(|node| node.0) }
}

#[cfg(test)]
#[path = "move_path_test.rs"]
mod tests;
