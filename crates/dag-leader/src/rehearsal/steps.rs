//! A canary or a full rehearsal as an operation.
//!
//! Each step brings about a state, and finds out from the DAG what is left to do. Moves and the change of the primary
//! site are operations of their own, so that they finish, and run their hooks, as any others do.

use std::time::Duration;

use active_manager::control::command::RemoveDatabase;
use active_manager::control::rehearsal::{Level, RehearsalRecord};
use active_manager::control::{ControlState, CreateDatabase, Operation, OperationState, Order};
use active_manager::course::{Next, UNDO};
use active_manager::movement::Target;
use active_manager::rehearsal::course::{self, CANCELLED, Step};
use active_manager::rehearsal::journey::{Destination, is_moved, remainder, skipped_checks};
use active_manager::rehearsal::plan::RehearsalPlan;
use active_manager::rehearsal::{CANARY, listed};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Retry};
use dag_node::cluster::reports::STALE;
use dag_types::{DatabaseId, NodeId};
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::balance::{self, AT_A_TIME, STEP};
use crate::operation::{Execution, StepError, StepResult, Steps, begun_by, part_of};
use crate::orders::unreadable;
use crate::site::Activate;
use crate::{Leader, Plan};

/// How long the moves to the site may make no progress.
const OUTWARD: Duration = Duration::from_secs(30);
/// The same for the moves back. It covers a restart of a server.
const HOMEWARD: Duration = Duration::from_secs(300);
/// How long a database that is back in its site waits for its own node. Balancing takes over afterwards.
const OWN_NODE: Duration = Duration::from_secs(15);
/// The pause after a move that failed, which may have made requests wait.
const AFTER_FAILURE: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(200);

/// Databases move to a site and back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearse {
    /// The request that began it; a repetition finds the operation by it.
    pub request: String,
    pub site: String,
    /// The primary site at the start.
    pub home_site: String,
    /// 0 for a canary.
    pub hold_ms: u64,
    /// Each database, and the site and node where it was active. Empty for a canary.
    pub homes: Vec<(u64, String, u64)>,
    /// The nodes of the canary's copies. Empty for a full rehearsal.
    pub canary_nodes: Vec<u64>,
}

impl Rehearse {
    pub(super) fn of(found: &RehearsalPlan, request: &str) -> Self {
        let home = |it: &Destination| (it.database.0, it.site.clone(), it.node.map_or(0, |n| n.0));
        Self {
            request: request.to_owned(),
            site: found.record.site.clone(),
            home_site: found.record.home_site.clone(),
            hold_ms: found.record.hold_ms,
            homes: found.homes.iter().map(home).collect(),
            canary_nodes: found.canary_nodes.iter().map(|node| node.0).collect(),
        }
    }

    fn level(&self) -> Level {
        if self.hold_ms == 0 { Level::Canary } else { Level::Full }
    }

    /// For people.
    pub fn words(&self) -> String {
        format!("{} of site {}", self.level().words(), self.site)
    }

    pub(super) fn step_words(&self, step: Step) -> String {
        let Self { site, home_site, .. } = self;
        match (step, self.level()) {
            (Step::Create, _) => format!("create the database {CANARY} in {home_site}"),
            (Step::Move, Level::Canary) => format!("move it to {site}"),
            (Step::Move, _) => format!("move all databases to {site}"),
            (Step::Activate, _) => format!("make {site} the primary site"),
            (Step::Hold, Level::Canary) => format!("wait for a probe of it in {site}"),
            (Step::Hold, _) => {
                format!("serve from {site} for {} s, unless probes fail", self.hold_ms / 1000)
            }
            (Step::Return, Level::Canary) => format!("move it back to {home_site}"),
            (Step::Return, _) => "move every database back to where it was".into(),
            (Step::Reactivate, _) => format!("make {home_site} the primary site again"),
            (Step::Remove, _) => format!("remove {CANARY}"),
        }
    }

    /// A database that was created during the rehearsal returns to the former primary site.
    fn destinations(&self, state: &ControlState, is_return: bool) -> Vec<Destination> {
        let is_canary = self.level() == Level::Canary;
        let moved =
            state.databases.iter().filter(|it| if is_canary { it.canary } else { is_moved(it) });
        let destination = |database: DatabaseId| {
            let (site, node) = match self.homes.iter().find(|(id, ..)| *id == database.0) {
                _ if !is_return => (&self.site, None),
                Some((_, site, node)) => (site, Some(NodeId(*node))),
                None => (&self.home_site, None),
            };
            Destination { database, site: site.clone(), node }
        };
        moved.map(|database| destination(database.id())).collect()
    }
}

impl Steps for Rehearse {
    type Step = Step;

    async fn next(
        &self,
        leader: &Leader,
        state: &ControlState,
        known: &Operation,
    ) -> Result<Next<Step>, Problem> {
        if let Some((number, step)) = course::next(self.level(), known) {
            return Ok(Next::Send { number, step, undoes: step.undoes() });
        }
        let mut record = report_of(state, known)?;
        if record.is_running() {
            course::conclude(&mut record, known, leader.node.wall().0);
            let caller = crate::Caller::node(&leader.node, "");
            leader.order(Order::NoteRehearsal(record.clone()), &caller).await?;
        }
        Ok(Next::End { state: course::ending(&record), outcome: record.outcome })
    }

    fn describe(&self, step: &Step, undoes: bool) -> (u64, String) {
        (0, format!("{}{}", if undoes { UNDO } else { "" }, self.step_words(*step)))
    }

    async fn perform(&self, leader: &Leader, at: &Execution, _: u32, step: &Step) -> StepResult {
        match step {
            Step::Create => leader.create_canary(at, self).await,
            Step::Move => leader.travel(at, self, false).await,
            Step::Activate => leader.make_primary(at, &self.site, "there").await,
            Step::Hold => leader.hold(at).await,
            Step::Return => leader.travel(at, self, true).await,
            Step::Reactivate => leader.make_primary(at, &self.home_site, "back").await,
            Step::Remove => leader.remove_canary(at).await,
        }
    }
}

/// The report of an operation, with the durations of its steps so far.
pub(super) fn report_of(
    state: &ControlState,
    known: &Operation,
) -> Result<RehearsalRecord, Problem> {
    let found = state.rehearsals.iter().find(|record| record.operation == known.operation);
    let mut record = found.cloned().ok_or_else(unreadable)?;
    course::measure(&mut record, known);
    Ok(record)
}

/// A rejection that a retry cannot change fails the step.
fn step_error(problem: Problem) -> StepError {
    if problem.reason.retry() == Retry::Never {
        StepError::Failed(problem)
    } else {
        StepError::LetGo(problem)
    }
}

impl Leader {
    pub(super) async fn store_report(
        &self,
        at: &Execution,
        record: RehearsalRecord,
    ) -> Result<(), Problem> {
        self.order(Order::NoteRehearsal(record), &at.caller).await.map(drop)
    }

    async fn create_canary(&self, at: &Execution, planned: &Rehearse) -> StepResult {
        let order = CreateDatabase {
            request_id: format!("{}-canary", part_of(at.operation, 0)),
            name: CANARY.into(),
            nodes: planned.canary_nodes.clone(),
            site: planned.home_site.clone(),
            canary: true,
            ..CreateDatabase::default()
        };
        self.order(Order::CreateDatabase(order), &at.caller).await.map_err(step_error)?;
        self.until(at, "the canary is mounted", OUTWARD, |lead, _| {
            let canary = lead.state.databases.iter().find(|database| database.canary);
            canary.is_some_and(|it| self.node.cluster_reports(STALE).active(it.id()).is_some())
        })
        .await
    }

    async fn remove_canary(&self, at: &Execution) -> StepResult {
        let (lead, _) = self.record(at).await?;
        for canary in lead.state.databases.iter().filter(|database| database.canary) {
            let order = RemoveDatabase { database: canary.database };
            self.order_at(at, Order::RemoveDatabase(order)).await?;
        }
        Ok("the canary is removed".into())
    }

    /// Does what is left of a site activation once the databases have moved.
    async fn make_primary(&self, at: &Execution, site: &str, leg: &str) -> StepResult {
        let request = format!("{}-{leg}", part_of(at.operation, 0));
        let done = format!("{site} is the primary site");
        loop {
            let (lead, _) = self.record(at).await?;
            let part = begun_by(&lead.state, &request);
            match lead.state.operations.iter().find(|known| Some(known.operation) == part) {
                Some(part) if part.state() == OperationState::Done => return Ok(done),
                Some(part) if part.is_over() => return Err(StepError::failed(&part.outcome)),
                Some(_) => tokio::time::sleep(LOOK / 4).await,
                None if lead.state.dag.primary_site == site => return Ok(done),
                None => {
                    let plan = Plan::Activate(Activate::after_moves(site, &request));
                    let order = Order::BeginOperation(plan.beginning(&request));
                    let begun = self.begin(order, &at.caller).await;
                    let (operation, replayed) = begun.map_err(step_error)?;
                    if replayed {
                        return Err(StepError::failed(format!("operation {operation} failed")));
                    }
                    self.carry_beside(Execution { operation, plan, ..at.clone() });
                }
            }
        }
    }

    /// Moves the databases until all have arrived, or until none has for too long.
    async fn travel(&self, at: &Execution, planned: &Rehearse, is_return: bool) -> StepResult {
        let patience = if is_return { HOMEWARD } else { OUTWARD };
        let mut fewest = usize::MAX;
        let mut progressed = Instant::now();
        let mut failures = Vec::new();
        loop {
            let (lead, known) = self.record(at).await?;
            if !is_return && known.state() == OperationState::Cancelling {
                return Err(StepError::failed(CANCELLED));
            }
            let reports = self.node.ask_all(STALE).await;
            let destinations = planned.destinations(&lead.state, is_return);
            let left = remainder(&lead.state, &reports, &destinations, is_return);
            let count = 2 * left.away.len() + left.displaced.len();
            if count < fewest {
                fewest = count;
                progressed = Instant::now();
            }
            if count == 0 {
                return Ok("every database has arrived".into());
            }
            if left.away.is_empty() && progressed.elapsed() >= OWN_NODE {
                let others = listed(&left.displaced);
                return Ok(format!(
                    "every database is in its site, some on another node: {others}"
                ));
            }
            if progressed.elapsed() >= patience {
                let why = if failures.is_empty() { &left.away } else { &failures };
                let text =
                    format!("{} of the databases did not move: {}", left.away.len(), listed(why));
                return Err(StepError::failed(text));
            }
            if left.moves.is_empty() {
                failures.clear();
                tokio::time::sleep(LOOK).await;
                continue;
            }
            failures = self.move_some(at, &lead.state, left.moves, is_return).await?;
            if !failures.is_empty() {
                tokio::time::sleep(AFTER_FAILURE).await;
            }
        }
    }

    /// Tries each move once, and records the longest. Returns the failures.
    async fn move_some(
        &self,
        at: &Execution,
        state: &ControlState,
        moves: Vec<(DatabaseId, Target)>,
        is_return: bool,
    ) -> Result<Vec<String>, Problem> {
        let request = |(database, target): (DatabaseId, Target)| {
            let name = state.database(database).map_or("", |it| &it.name);
            let mut request = balance::part(at, database.0, name);
            request.request_id = format!("{}-{}", request.request_id, self.node.new_id());
            request.skip = skipped_checks(is_return);
            match target {
                Target::Node(node) => request.to_node = node.0,
                Target::Site(site) => request.to_site = site,
                Target::Best => {}
            }
            request
        };
        let requests: Vec<api::MoveDatabaseRequest> = moves.into_iter().map(request).collect();
        let parts = stream::iter(requests).map(|request| async move {
            let name = request.database_name.clone();
            let failure = |problem: Problem| format!("{name}: {}", problem.message);
            let (_, known) = self.record(at).await.map_err(failure)?;
            if !is_return && known.state() == OperationState::Cancelling {
                return Ok(0);
            }
            let moved = self.move_database(request, at.caller.clone(), Instant::now() + STEP);
            moved.await.map(|moved| moved.took_ms).map_err(failure)
        });
        let parts: Vec<Result<u64, String>> = parts.buffer_unordered(AT_A_TIME).collect().await;
        let (lead, known) = self.record(at).await?;
        let mut record = report_of(&lead.state, &known)?;
        let longest_ms = parts.iter().flatten().copied().max().unwrap_or(0);
        if longest_ms > record.longest_move_ms {
            record.longest_move_ms = longest_ms;
            self.store_report(at, record).await?;
        }
        Ok(parts.into_iter().filter_map(Result::err).collect())
    }
}
