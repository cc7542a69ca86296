//! Moving a database: decided and recorded by the control leader, carried out where it is active.
//!
//! ```text
//!  dagctl ──► control leader: checks, plan, token      (plan only: that was all)
//!               ├──► the active node: voters; hold writes, await match, transfer, repair
//!               ├──► the target: mounted?
//!               ▼
//! ```
//! One operation per database at a time, so two administrators cannot move one at once.

use std::time::Duration;

use active_manager::control::command::{PlaceVoters, RecordMove};
use active_manager::control::{ControlState, DatabaseRecord, MoveCause, Operation, Order};
use active_manager::course::{Next, Row, UNDO};
use active_manager::movement::{
    Goal, Motive, MoveDecision, MovePlan, MoveRequest, PlanToken, StalePlan, Target, decide_move,
};
use active_manager::report::Reports;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::take_step_request::What;
use dag_api::{Problem, Reason};
use dag_node::cluster::peer_calls::HEARING;
use dag_node::cluster::steps::INTERRUPTED;
use dag_node::request::named::{named, site_named};
use dag_types::{DatabaseId, Millis, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::operation::{Execution, StepResult, Steps, begun_by, list};
use super::orders::{Leadership, from_peer, refuse, show_checks, timed, unreadable};
use super::{Caller, Leader, Plan};

/// How often a move is begun if elections interrupt it.
const ATTEMPTS: u32 = 3;
/// How long the end of an operation is awaited that an equal request began.
const REPLAYED: Duration = Duration::from_secs(10);
/// How long a node may take to answer a step.
const STEP: Duration = Duration::from_secs(10);
/// How long the target may take to mount. Half of this is for ten of the longest supported round trips.
const MOUNT: Duration = Duration::from_secs(10);
/// The same where the old active node did not say that it handed over; also how long the target may take to
/// answer the question.
const HANDED_OVER: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(10);
/// From a node's start until a copy there takes over quickly. Measured: just after its start mail waited for up
/// to 1.8 s, after this time for less than 0.7 s.
const SETTLED: Duration = Duration::from_secs(3);

/// One database that is made active on another copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The request that began it; a repetition finds the operation by it.
    pub request: String,
    pub database: u64,
    pub name: String,
    pub from: u64,
    pub to: u64,
    /// The node numbers that become the voters; empty: they stay.
    pub voters: Vec<u64>,
    /// The node numbers that were the voters before.
    pub earlier_voters: Vec<u64>,
    pub cause: Cause,
    /// A person skipped the block time.
    pub acknowledged: bool,
    /// Of the plan as it was shown.
    pub token: String,
}

/// A step of it. The node on which the database is active executes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveStep {
    /// The voters of the database become the copies on these nodes.
    Voters(Vec<u64>),
    /// Leadership goes to the copy on this node.
    Transfer(u64),
}

/// Why a database moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    Operator,
    Balance,
    Drain,
    Site,
}

impl Cause {
    fn recorded(self) -> MoveCause {
        match self {
            Self::Operator => MoveCause::Operator,
            Self::Balance => MoveCause::Balance,
            Self::Drain => MoveCause::Drain,
            Self::Site => MoveCause::Site,
        }
    }
}

impl Move {
    fn of(database: &DatabaseRecord, plan: &MovePlan, request: &api::MoveDatabaseRequest) -> Self {
        let voters: Vec<u64> = plan.voters.iter().map(|node| node.0).collect();
        let cause = match (request.draining, request.balancing, voters.is_empty()) {
            (_, _, false) => Cause::Site,
            (true, _, true) => Cause::Drain,
            (false, true, true) => Cause::Balance,
            (false, false, true) => Cause::Operator,
        };
        let voting = database.replicas.iter().filter(|copy| copy.voter);
        Self {
            request: request.request_id.clone(),
            database: database.database,
            name: database.name.clone(),
            from: plan.from.map_or(0, |node| node.0),
            to: plan.to.0,
            earlier_voters: voting.map(|copy| copy.node).collect(),
            voters,
            cause,
            acknowledged: request.skip.iter().any(|check| check == "move-block-time"),
            token: plan.token.to_string(),
        }
    }

    /// For people.
    pub fn words(&self) -> String {
        let Self { name, from, to, voters, .. } = self;
        let mut words = format!("{name} from node {from} to node {to}");
        if !voters.is_empty() {
            words.push_str(&format!(", voters on nodes {}", list(voters)));
        }
        words
    }

    pub(super) fn course(&self, known: &Operation) -> Next<MoveStep> {
        let Self { name, from, to, voters, earlier_voters, .. } = self;
        let forward = match (voters.is_empty(), from == to) {
            (true, _) => vec![MoveStep::Transfer(*to)],
            (false, true) => vec![MoveStep::Voters(voters.clone())],
            (false, false) => vec![MoveStep::Voters(voters.clone()), MoveStep::Transfer(*to)],
        };
        let back = |step: &MoveStep| match step {
            MoveStep::Voters(_) => Some(MoveStep::Voters(earlier_voters.clone())),
            MoveStep::Transfer(_) => None,
        };
        let row = Row { forward, back, halves: false };
        let reached = format!("{name} is active on node {to}");
        row.next(known, reached, format!("{name} stays on node {from}"))
    }

    fn gone(&self) -> Problem {
        let text = format!("{} no longer has a copy on a node that the plan requires", self.name);
        let problem = Problem::new(Reason::CheckFailed, text).check("copy-exists");
        problem.database(DatabaseId(self.database))
    }
}

impl Steps for Move {
    type Step = MoveStep;

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<MoveStep>, Problem> {
        Ok(self.course(known))
    }

    fn describe(&self, step: &MoveStep, undoes: bool) -> (u64, String) {
        let undo = if undoes { UNDO } else { "" };
        let words = match step {
            MoveStep::Voters(nodes) => {
                format!("{undo}make nodes {} the voters of {}", list(nodes), self.name)
            }
            MoveStep::Transfer(node) => format!("{undo}move {} to node {node}", self.name),
        };
        (self.from, words)
    }

    async fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        number: u32,
        step: &MoveStep,
    ) -> StepResult {
        // Sites and balance: at most one move in the block time, which begins with the move.
        if number == 1 {
            let is_misdated = leader.node.control().is_some_and(|state| {
                let last_ms = state.database_policy(DatabaseId(self.database)).last_move_ms;
                last_ms >= leader.node.wall().0 + state.settings.move_block_ms
            });
            let recorded = RecordMove {
                database: self.database,
                from: self.from,
                to: self.to,
                cause: self.cause.recorded().into(),
                acknowledged: self.acknowledged || is_misdated,
                operation: at.operation,
            };
            leader.order_at(at, Order::RecordMove(recorded)).await?;
        }
        let (lead, _) = leader.record(at).await?;
        let done = match step {
            MoveStep::Voters(nodes) => leader.place_voters(at, self, &lead, number, nodes).await,
            MoveStep::Transfer(to) => {
                leader.transfer_to(at, self, &lead, number, NodeId(*to)).await
            }
        };
        done.map_err(super::operation::StepError::Failed)
    }
}

fn decide(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    request: &api::MoveDatabaseRequest,
) -> Result<MoveDecision, Problem> {
    let target = match (request.to_node, request.to_site.as_str()) {
        (0, "") => Target::Best,
        (0, site) => Target::Site(site_named(state, site)?),
        (node, _) => Target::Node(NodeId(node)),
    };
    let motive = match (request.draining, request.balancing) {
        (true, _) => Motive::Drain,
        (false, true) => Motive::Balance,
        (false, false) => Motive::Operator,
    };
    let wish = MoveRequest { target, motive, skip: request.skip.clone() };
    Ok(decide_move(state, reports, database, &wish))
}

impl Leader {
    /// Moves a database, or says whether and how it would move.
    pub async fn move_database(
        &self,
        request: api::MoveDatabaseRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::MoveDatabaseResponse, Problem> {
        self.move_towards(None, request, caller, deadline).await
    }

    /// The same for a part of a larger operation. A database that is already at the part's goal is not moved.
    ///
    /// A move that an election interrupts is planned again, as an operation of its own.
    pub(super) async fn move_towards(
        &self,
        goal: Option<&Goal>,
        request: api::MoveDatabaseRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::MoveDatabaseResponse, Problem> {
        let mut result = self.move_once(goal, request.clone(), caller.clone(), deadline).await;
        for attempt in 2..=ATTEMPTS {
            if !result.as_ref().is_err_and(|problem| problem.message.contains(INTERRUPTED)) {
                break;
            }
            let state = self.confirm(Instant::now() + STEP).await?.state;
            let database = named(&state, &request.database_name)?;
            let Some(first) = begun_by(&state, &request.request_id) else { break };
            let shown = show_ended(&state, database, first);
            self.await_election(database).await;
            let mut again = request.clone();
            again.request_id = format!("{}-{attempt}", request.request_id);
            again.token.clear();
            again.skip.push("move-block-time".into());
            let own = match request.to_site.as_str() {
                "" => Goal::On(NodeId(shown.to_node)),
                site => Goal::InSite(site_named(&state, site)?),
            };
            if goal.is_none() && request.to_site.is_empty() {
                again.to_node = shown.to_node;
            }
            let moved =
                self.move_once(goal.or(Some(&own)), again, caller.clone(), Instant::now() + STEP);
            result = moved.await.map(|it| {
                if it.moved { it } else { api::MoveDatabaseResponse { moved: true, ..shown } }
            });
        }
        result
    }

    async fn await_election(&self, database: &DatabaseRecord) {
        let end = Instant::now() + MOUNT;
        while self.current_reports().await.active(database.id()).is_none() && Instant::now() < end {
            tokio::time::sleep(HANDED_OVER / 10).await;
        }
    }

    async fn move_once(
        &self,
        goal: Option<&Goal>,
        request: api::MoveDatabaseRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::MoveDatabaseResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let database = named(&lead.state, &request.database_name)?.clone();
        let mut response = match begun_by(&lead.state, &request.request_id) {
            Some(operation) => {
                self.outcome_of(operation, deadline).await?;
                show_ended(&self.confirm(deadline).await?.state, &database, operation)
            }
            None => {
                let reports = self.current_reports().await;
                if goal.is_some_and(|goal| goal.is_reached(&lead.state, &reports, &database)) {
                    return Ok(api::MoveDatabaseResponse::default());
                }
                let decision = decide(&lead.state, &reports, &database, &request)?;
                let response = show(&database, &decision);
                if request.plan_only {
                    return Ok(response);
                }
                let began = Instant::now();
                let operation = self.begin_move(lead, &database, decision, &request, caller);
                let operation = operation.await?;
                let took_ms = began.elapsed().as_millis() as u64;
                api::MoveDatabaseResponse { operation, took_ms, ..response }
            }
        };
        response.moved = true;
        Ok(response)
    }

    /// Says whether and how a database would move, also while the control group has no majority.
    pub async fn plan_move(
        &self,
        request: api::MoveDatabaseRequest,
        deadline: Instant,
    ) -> Result<api::MoveDatabaseResponse, Problem> {
        let (lead, lost) = self.confirm_unless_lost(true, deadline).await?;
        let database = named(&lead.state, &request.database_name)?;
        let decision = match lost {
            Some(lost) => MoveDecision { checks: vec![lost], selection: None, plan: None },
            None => decide(&lead.state, &self.current_reports().await, database, &request)?
                .unless_busy(&lead.state, database),
        };
        Ok(show(database, &decision))
    }

    /// What was heard a second ago may be of before the last move.
    async fn current_reports(&self) -> Reports {
        self.node.ask_all(2 * HEARING).await
    }

    /// Gives the operation's number once it is at its end.
    async fn begin_move(
        &self,
        lead: Leadership,
        database: &DatabaseRecord,
        decision: MoveDecision,
        request: &api::MoveDatabaseRequest,
        caller: Caller,
    ) -> Result<u64, Problem> {
        refuse(&decision.checks, &database.name)?;
        let found = decision.plan.ok_or_else(|| no_plan(database))?;
        check_token(&request.token, &found.token)?;
        if found.from.is_none() {
            return Err(no_plan(database));
        }
        let plan = Plan::Move(Move::of(database, &found, request));
        // The caller may go away; what was begun is brought to its end all the same.
        let this = self.clone();
        let order = Order::BeginOperation(plan.beginning(&request.request_id));
        let (done, carried) = oneshot::channel();
        let carry = async move {
            let (operation, replayed) = this.begin(order, &caller).await?;
            if replayed {
                return this.outcome_of(operation, Instant::now() + REPLAYED).await;
            }
            let at = Execution { operation, plan, term: lead.term, caller };
            this.carry(&at).await.map(|()| operation)
        };
        self.node.spawn(async move { drop(done.send(carry.await)) });
        carried.await.map_err(|_| unreadable())?
    }

    async fn place_voters(
        &self,
        at: &Execution,
        planned: &Move,
        lead: &Leadership,
        step: u32,
        nodes: &[u64],
    ) -> Result<String, Problem> {
        let (database_id, nodes) = (planned.database, nodes.to_vec());
        let replicas = nodes.iter().filter_map(|node| replica(lead, planned, *node)).collect();
        let what = What::Voters(api::VotersStep { database_id, replicas });
        let outcome = self.send_step(at, planned.from, step, what).await?;
        let order = PlaceVoters { database: planned.database, nodes };
        self.order(Order::PlaceVoters(order), &at.caller).await?;
        Ok(outcome)
    }

    async fn transfer_to(
        &self,
        at: &Execution,
        planned: &Move,
        lead: &Leadership,
        step: u32,
        to: NodeId,
    ) -> Result<String, Problem> {
        self.await_settled(to).await;
        let to_replica = replica(lead, planned, to.0).ok_or_else(|| planned.gone())?;
        let what = What::Transfer(api::TransferStep { database_id: planned.database, to_replica });
        let sent = self.send_step(at, planned.from, step, what).await;
        // What the old active node said, or could not say, is no proof: what counts is who serves.
        let lost = sent.err().filter(|problem| problem.reason != Reason::OutcomeUnknown);
        let end = Instant::now() + if lost.is_some() { HANDED_OVER } else { MOUNT };
        let database = DatabaseId(planned.database);
        while !self.is_mounted(database, to).await {
            if Instant::now() >= end {
                return Err(lost.unwrap_or_else(|| not_mounted(database, to)));
            }
            self.report_wait(at, &format!("the copy on node {to} has not mounted yet"), Some(end));
            tokio::time::sleep(LOOK).await;
        }
        Ok(format!("mounted on node {to}"))
    }

    async fn send_step(
        &self,
        at: &Execution,
        to: u64,
        step: u32,
        what: What,
    ) -> Result<String, Problem> {
        let (operation, control_term, what) = (at.operation, at.term, Some(what));
        let request = api::TakeStepRequest { operation, step, control_term, what };
        if to == self.node.id().0 {
            return self.node.take_step(request).await.map(|answer| answer.outcome);
        }
        let answer = self.node.admin_client(NodeId(to))?.take_step(timed(request, STEP)).await;
        Ok(from_peer(NodeId(to), answer)?.outcome)
    }

    /// Lets a node that was started a moment ago settle before it takes over.
    async fn await_settled(&self, node: NodeId) {
        let running =
            match node == self.node.id() {
                true => Some(self.node.running()),
                false => self.node.reports.of(node).and_then(|report| {
                    Some(report.facts.as_ref()?.running + Millis(report.age_ms()))
                }),
            };
        if let Some(Millis(running)) = running {
            tokio::time::sleep(SETTLED.saturating_sub(Duration::from_millis(running))).await;
        }
    }

    /// Whether the target's node says that it serves.
    async fn is_mounted(&self, database: DatabaseId, to: NodeId) -> bool {
        if to == self.node.id() {
            return self.node.group(database).is_ok_and(|group| group.serving().is_ok());
        }
        let copies = self.node.copies_on(to, HANDED_OVER).await.unwrap_or_default();
        copies
            .iter()
            .any(|copy| copy.database_id == database.0 && copy.status() == api::CopyStatus::Mounted)
    }
}

fn replica(lead: &Leadership, planned: &Move, node: u64) -> Option<u64> {
    let record = lead.state.database(DatabaseId(planned.database))?;
    record.replica_on(NodeId(node)).map(|copy| copy.replica)
}

fn not_mounted(database: DatabaseId, to: NodeId) -> Problem {
    let text = format!(
        "the copy on node {to} did not mount within {} s; `dagctl status` shows why",
        MOUNT.as_secs()
    );
    Problem::new(Reason::CheckFailed, text).check("mounted").database(database)
}

pub(super) fn check_token(asked: &str, current: &PlanToken) -> Result<(), Problem> {
    if asked.is_empty() {
        return Ok(());
    }
    asked.parse::<PlanToken>().and_then(|token| token.check(current)).map_err(stale_plan)
}

pub(super) fn stale_plan(stale: StalePlan) -> Problem {
    Problem::new(Reason::CheckFailed, stale.to_string()).check("plan-token")
}

fn no_plan(database: &DatabaseRecord) -> Problem {
    let text = format!("{} is not mounted on any node, so there is nothing to move", database.name);
    Problem::new(Reason::CheckFailed, text).check("active").database(database.id())
}

pub(super) fn show(
    database: &DatabaseRecord,
    decision: &MoveDecision,
) -> api::MoveDatabaseResponse {
    let plan = decision.plan.as_ref();
    let verdicts = decision.selection.iter().flat_map(|selection| &selection.verdicts);
    let verdict = |verdict: &active_manager::best_copy::CopyVerdict| api::CopyVerdict {
        node_id: verdict.node.0,
        words: verdict.words.clone(),
    };
    api::MoveDatabaseResponse {
        database_id: database.database,
        database_name: database.name.clone(),
        from_node: plan.and_then(|plan| plan.from).map_or(0, |node| node.0),
        to_node: plan.map_or(0, |plan| plan.to.0),
        checks: show_checks(&decision.checks),
        steps: plan.map(planned_steps).unwrap_or_default(),
        token: plan.map(|plan| plan.token.to_string()).unwrap_or_default(),
        verdicts: verdicts.map(verdict).collect(),
        ..api::MoveDatabaseResponse::default()
    }
}

/// The response to a request that is repeated after its move has begun.
fn show_ended(
    state: &ControlState,
    database: &DatabaseRecord,
    operation: u64,
) -> api::MoveDatabaseResponse {
    let mut response = api::MoveDatabaseResponse {
        database_id: database.database,
        database_name: database.name.clone(),
        operation,
        ..api::MoveDatabaseResponse::default()
    };
    if let Some(known) = state.operations.iter().find(|it| it.operation == operation)
        && let (Some(Plan::Move(moved)), Some(begun)) = (Plan::of(known), &known.begun)
    {
        (response.from_node, response.to_node) = (moved.from, moved.to);
        response.took_ms = known.ended_ms.saturating_sub(begun.at_ms);
    }
    response
}

/// A plan lists what happens during a transfer, which the operation records as one step.
fn planned_steps(plan: &MovePlan) -> Vec<String> {
    let mut steps = Vec::new();
    if !plan.voters.is_empty() {
        let voters: Vec<u64> = plan.voters.iter().map(|node| node.0).collect();
        steps.push(format!("make nodes {} the voters", list(&voters)));
    }
    if plan.from != Some(plan.to) {
        steps.push("hold new writes".into());
        steps.push(format!("wait until node {} has caught up", plan.to));
        steps.push(format!("transfer leadership to node {}", plan.to));
        steps.push(format!("wait until node {} serves", plan.to));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_changes_the_voters_and_then_holds_awaits_transfers_and_mounts() {
        let steps = |from, voters: &[u64]| {
            planned_steps(&MovePlan {
                from: Some(NodeId(from)),
                to: NodeId(3),
                voters: voters.iter().copied().map(NodeId).collect(),
                token: "p1-00000000-00000000-00000000-00000000".parse().unwrap(),
            })
        };
        let all = [
            "make nodes 3, 4, 1 the voters",
            "hold new writes",
            "wait until node 3 has caught up",
            "transfer leadership to node 3",
            "wait until node 3 serves",
        ];
        assert_eq!(steps(1, &[3, 4, 1]), all);
        assert_eq!(steps(1, &[]), &all[1..]);
        assert_eq!(steps(3, &[3, 4, 1]), &all[..1]);
    }
}
