//! The one way in which long operations are carried out: by the control leader that began them, or by a later
//! one from where they were left.
//!
//! ```text
//!   the record ──► what is next? ──► begin the step (control log) ──► do it
//!        ▲                                                              │
//!        └───────────── end the step (control log) ◄────────────────────┘
//! ```
//! Nothing is kept in memory between two steps. Where this node stops leading the control group, its next
//! order is not committed, it lets go, and its successor resumes the operation.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::DropGuard;
use std::sync::Mutex;
use std::time::Duration;

use active_manager::control::command::{BeginStep, EndOperation, EndStep, Ending};
use active_manager::control::{
    ControlState, Operation, OperationKind, OperationState, Order, Outcome,
};
use active_manager::course::Next;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::status;
use futures::future::BoxFuture;
use replication::GroupStatus;
use tokio::time::Instant;

use super::orders::{Leadership, unreadable};
use super::{CONTROL, Caller, Leader, Look, Plan};

/// How long the control state may take to be confirmed between two steps.
const CONFIRM: Duration = Duration::from_secs(10);
/// How often is looked whether something is reached.
const LOOK: Duration = Duration::from_millis(50);
/// For how long nobody carries out an operation that was left by an earlier leader.
const ORPHANED: Duration = Duration::from_secs(1);

/// The request id of the move of one database inside another operation: the same for every leader
/// that carries it on.
pub(super) fn part_of(operation: u64, database: u64) -> String {
    format!("op{operation}-db{database}")
}

/// The request id of a step that is an operation of its own.
pub(super) fn step_of(operation: u64, database: u64, step: u32) -> String {
    format!("{}-step{step}", part_of(operation, database))
}

/// The operation that a request began, if one did.
pub fn begun_by(state: &ControlState, request: &str) -> Option<u64> {
    let same = |known: &&Operation| {
        !request.is_empty() && Plan::of(known).is_some_and(|planned| planned.request() == request)
    };
    state.operations.iter().rfind(same).map(|known| known.operation)
}

/// Numbers of nodes, for people.
pub(super) fn list(nodes: &[u64]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// An operation that this node carries out.
#[derive(Debug, Clone)]
pub(super) struct Execution {
    pub operation: u64,
    pub plan: Plan,
    /// The control leader's, which is this node's as long as it carries.
    pub term: u64,
    pub caller: Caller,
}

/// Why a step did not succeed.
#[derive(Debug)]
pub(super) enum StepError {
    /// The step failed, which goes on record.
    Failed(Problem),
    /// This node cannot go on, because it does not lead any more or was not answered: a leader resumes it.
    LetGo(Problem),
}

impl StepError {
    /// The step failed because of this.
    pub fn failed(why: impl Into<String>) -> Self {
        Self::Failed(Problem::new(Reason::CheckFailed, why).check("step"))
    }

    /// What the control log itself rejects fails the step. Anything else is no response, or that of another leader.
    pub fn of_order(problem: Problem) -> Self {
        match problem.reason {
            Reason::CheckFailed | Reason::NodeNotFound => Self::Failed(problem),
            _ => Self::LetGo(problem),
        }
    }
}

impl From<Problem> for StepError {
    fn from(problem: Problem) -> Self {
        Self::LetGo(problem)
    }
}

/// What a step came to, in words.
pub(super) type StepResult = Result<String, StepError>;

/// The steps of one kind of operation, what takes them back, and how each is done.
pub(super) trait Steps: Sync {
    /// A step of it.
    type Step: Send + Sync;

    /// What comes next, from the plan and the record; where that is not enough, from how things stand.
    fn next(
        &self,
        leader: &Leader,
        state: &ControlState,
        known: &Operation,
    ) -> impl Future<Output = Result<Next<Self::Step>, Problem>> + Send;

    /// The node that a step is about (0: the leader's own), and its words, as the record has them.
    fn describe(&self, step: &Self::Step, undoes: bool) -> (u64, String);

    /// Does a step. It may have been done before, by an earlier leader.
    fn perform(
        &self,
        leader: &Leader,
        at: &Execution,
        number: u32,
        step: &Self::Step,
    ) -> impl Future<Output = StepResult> + Send;
}

impl Leader {
    /// Gives an order that begins an operation. Returns its number, and whether an equal request began it before.
    pub(super) async fn begin(
        &self,
        begin: Order,
        caller: &Caller,
    ) -> Result<(u64, bool), Problem> {
        match self.order(begin, caller).await? {
            Outcome::OperationBegun(begun) => Ok((begun.operation, begun.replayed)),
            _ => Err(unreadable()),
        }
    }

    /// Begins an operation and carries it on beside the caller. Gives its number.
    pub(super) async fn start(
        &self,
        request: &str,
        plan: Plan,
        term: u64,
        caller: Caller,
    ) -> Result<u64, Problem> {
        let order = Order::BeginOperation(plan.beginning(request));
        let (operation, replayed) = self.begin(order, &caller).await?;
        if !replayed {
            self.carry_beside(Execution { operation, plan, term, caller });
        }
        Ok(operation)
    }

    /// Carries an operation that has just begun on a task of its own.
    pub(super) fn carry_beside(&self, at: Execution) {
        let this = self.clone();
        self.node.spawn(async move { this.carry_on(&at).await });
    }

    async fn carry_on(&self, at: &Execution) {
        if let Err(error) = self.carry(at).await {
            tracing::warn!(op = at.operation, %error, "an operation did not succeed on this node");
        }
    }

    /// Resumes an operation that an earlier leader left. One that cannot be read is ended as failed.
    async fn resume(&self, known: Operation, term: u64) {
        let begun = known.begun.clone().unwrap_or_default();
        let caller = Caller { from: begun.from, ..Caller::named(begun.who, begun.reason) };
        let operation = known.operation;
        let Some(plan) = Plan::of(&known) else {
            let outcome = "the control leader changed, and this version cannot read its plan";
            let end = self.end(operation, OperationState::Failed, outcome.into(), &caller);
            return end
                .await
                .unwrap_or_else(|error| tracing::debug!(%error, "failed to end an operation"));
        };
        tracing::info!(op = operation, plan = plan.words(), "resuming an operation");
        self.carry_on(&Execution { operation, plan, term, caller }).await;
    }

    /// Carries an operation to its end. An error says how it failed, or why this node let go of it.
    ///
    /// Boxed, because an operation on many databases carries out others.
    pub(super) fn carry<'a>(&'a self, at: &'a Execution) -> BoxFuture<'a, Result<(), Problem>> {
        Box::pin(async move {
            let _running = self.state.operations.begin(at.operation);
            match &at.plan {
                Plan::Move(planned) => self.take_steps(at, planned).await,
                Plan::Paths(planned) => self.take_steps(at, planned).await,
                Plan::Leave(planned) => self.take_steps(at, planned).await,
                Plan::Join(planned) => self.take_steps(at, planned).await,
                Plan::Hook(planned) => self.take_steps(at, planned).await,
                Plan::Reform(planned) => self.take_steps(at, planned).await,
                Plan::Activate(planned) => self.take_steps(at, planned).await,
                Plan::StartSite(planned) => self.take_steps(at, planned).await,
                Plan::Rehearse(planned) => self.take_steps(at, planned).await,
                Plan::Evacuate(planned) => self.move_each(at, planned.moves(at)).await,
                Plan::ToSite(planned) => self.move_each(at, planned.moves(at)).await,
                Plan::Rebalance(planned) => self.move_each(at, planned.moves(at)).await,
            }
        })
    }

    async fn take_steps<S: Steps>(&self, at: &Execution, steps: &S) -> Result<(), Problem> {
        let mut failure = None;
        loop {
            let (lead, known) = self.record(at).await?;
            match steps.next(self, &lead.state, &known).await? {
                Next::Wait => tokio::time::sleep(LOOK).await,
                Next::Send { number, step, undoes } => {
                    let (node, what) = steps.describe(&step, undoes);
                    let node = if node == 0 { self.node.id().0 } else { node };
                    let (operation, term) = (at.operation, at.term);
                    let begin = BeginStep { operation, step: number, term, node, what, undoes };
                    if let Some(begin) = known.begin(begin) {
                        self.order(Order::BeginStep(begin), &at.caller).await?;
                    }
                    let performed = steps.perform(self, at, number, &step).await;
                    self.node.waits.end(at.operation);
                    let result = match performed {
                        Err(StepError::LetGo(why)) => return Err(why),
                        Err(StepError::Failed(why)) => Err(why),
                        Ok(outcome) => Ok(outcome),
                    };
                    self.end_step(at, number, &result).await?;
                    failure = result.err().or(failure);
                }
                Next::End { state, outcome } => {
                    self.end(at.operation, state, outcome.clone(), &at.caller).await?;
                    return match state {
                        OperationState::Done => Ok(()),
                        _ => Err(failure.unwrap_or_else(|| ended(at.operation, &outcome))),
                    };
                }
            }
        }
    }

    /// The record as a quorum confirms it.
    pub(super) async fn record(&self, at: &Execution) -> Result<(Leadership, Operation), Problem> {
        let lead = self.confirm(Instant::now() + CONFIRM).await?;
        if lead.term != at.term {
            return Err(status::not_active(CONTROL, self.node.hint(CONTROL)));
        }
        let known = lead.state.operations.iter().find(|op| op.operation == at.operation);
        let known = known.cloned().ok_or_else(unreadable)?;
        // An activation ends what was planned with the lost nodes.
        if known.state() == OperationState::Failed {
            return Err(ended(at.operation, &known.outcome));
        }
        Ok((lead, known))
    }

    async fn end_step(
        &self,
        at: &Execution,
        step: u32,
        result: &Result<String, Problem>,
    ) -> Result<(), Problem> {
        let (operation, term) = (at.operation, at.term);
        let (succeeded, outcome) = match result {
            Ok(outcome) => (true, outcome.clone()),
            Err(why) => (false, why.message.clone()),
        };
        let end = EndStep { operation, step, term, succeeded, outcome };
        self.order(Order::EndStep(end), &at.caller).await.map(drop)
    }

    pub(super) async fn end(
        &self,
        operation: u64,
        state: OperationState,
        outcome: String,
        caller: &Caller,
    ) -> Result<(), Problem> {
        let ending = match state {
            OperationState::Done => Ending::Done,
            OperationState::Cancelled => Ending::Cancelled,
            _ => Ending::Failed,
        };
        let end = EndOperation { operation, ending: ending.into(), outcome };
        self.order(Order::EndOperation(end), caller).await.map(drop)
    }

    /// Gives the operation's number once it is at its end, which another request may have begun.
    pub(super) async fn outcome_of(
        &self,
        operation: u64,
        deadline: Instant,
    ) -> Result<u64, Problem> {
        use OperationState as State;
        loop {
            let lead = self.confirm(deadline).await?;
            let known = lead.state.operations.iter().find(|known| known.operation == operation);
            match known.map(|known| (known.state(), &known.outcome)) {
                Some((State::Done, _)) => return Ok(operation),
                Some((State::Failed | State::Cancelled, outcome)) => {
                    return Err(ended(operation, outcome));
                }
                Some(_) if Instant::now() < deadline => tokio::time::sleep(LOOK).await,
                Some(_) | None => {
                    let text = format!("operation {operation} is running");
                    return Err(Problem::new(Reason::OutcomeUnknown, text).database(CONTROL));
                }
            }
        }
    }

    /// Asks an operation to end.
    pub async fn cancel(
        &self,
        request: api::CancelOperationRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::CancelOperationResponse, Problem> {
        self.confirm(deadline).await?;
        let outcome = format!("cancelled by {}", caller.who);
        let (operation, ending) = (request.operation, Ending::Cancel.into());
        let end = Order::EndOperation(EndOperation { operation, ending, outcome });
        Ok(api::CancelOperationResponse { was_so: self.change(end, &caller).await? })
    }

    // --- What steps are made of -----------------------------------------------------------------

    /// An order of the operation. What the control log refuses is the step's own failure.
    pub(super) async fn order_at(&self, at: &Execution, order: Order) -> StepResult {
        self.order(order, &at.caller).await.map_err(StepError::of_order)?;
        Ok("recorded in the control log".into())
    }

    /// Reports for what the present step waits, and when it gives up.
    pub(super) fn report_wait(&self, at: &Execution, cause: &str, end: Option<Instant>) {
        let left = end.map(|end| end.saturating_duration_since(Instant::now()));
        let end = left.map(|left| self.node.wall().0 + left.as_millis() as u64);
        let text = match end.and_then(|ms| jiff::Timestamp::from_millisecond(ms as i64).ok()) {
            Some(end) => format!("waiting until {end:.0} at most; {cause}"),
            None => format!("waiting without a limit; {cause}"),
        };
        self.node.waits.set(at.operation, text);
    }

    /// Waits until something is reached, while this node leads.
    pub(super) async fn until(
        &self,
        at: &Execution,
        what: &str,
        patience: Duration,
        reached: impl Fn(&Leadership, &GroupStatus) -> bool,
    ) -> StepResult {
        let end = Instant::now() + patience;
        loop {
            let (lead, _) = self.record(at).await?;
            if reached(&lead, &self.node.group(CONTROL)?.status()) {
                return Ok(what.to_owned());
            }
            if Instant::now() >= end {
                let seconds = patience.as_secs();
                let text = format!("timed out after {seconds} s waiting until {what}");
                return Err(StepError::failed(text));
            }
            self.report_wait(at, &format!("it continues when {what}"), Some(end));
            tokio::time::sleep(LOOK).await;
        }
    }
}

fn ended(operation: u64, outcome: &str) -> Problem {
    let text = format!("operation {operation} ended: {outcome}");
    Problem::new(Reason::CheckFailed, text).check("operation")
}

/// Operations that this process carries out.
#[derive(Debug, Default)]
pub struct Operations(Mutex<BTreeSet<u64>>);

impl Operations {
    /// Marks an operation as being under way until the returned guard is dropped.
    fn begin(&self, operation: u64) -> impl Sized {
        self.0.lock().expect(super::UNPOISONED).insert(operation);
        DropGuard::new(operation, |operation| {
            self.0.lock().expect(super::UNPOISONED).remove(&operation);
        })
    }

    fn has(&self, operation: u64) -> bool {
        self.0.lock().expect(super::UNPOISONED).contains(&operation)
    }
}

/// Resumes what an earlier leader left. What was begun a moment ago may not be in the set of this process yet.
pub(super) fn resume_orphaned(look: &Look<'_>, orphans: &mut BTreeMap<u64, Instant>) {
    // A seed is carried on by every leader, from its record.
    let ours = |known: &&Operation| {
        let carried = look.leader.state.operations.has(known.operation);
        known.kind() != OperationKind::SeedCopy && !carried
    };
    let (now, mut seen) = (Instant::now(), BTreeMap::new());
    for known in look.state.running().filter(ours) {
        let since = orphans.get(&known.operation).copied().unwrap_or(now);
        seen.insert(known.operation, since);
        // Mail waits for an activation that began with its link, which no request carries on.
        let is_urgent = matches!(Plan::of(known), Some(Plan::Activate(it)) if it.has_link());
        if is_urgent || now.duration_since(since) >= ORPHANED {
            seen.remove(&known.operation);
            let (leader, known, term) = (look.leader.clone(), known.clone(), look.term);
            let about = format!("operation {}", known.operation);
            let resuming = async move { leader.resume(known, term).await };
            look.under_way.once(&look.leader.node, about, resuming);
        }
    }
    *orphans = seen;
}

#[cfg(test)]
#[path = "operation_test.rs"]
pub(super) mod tests;
