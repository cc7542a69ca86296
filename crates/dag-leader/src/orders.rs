//! Orders to the control group, which is led here, and its state as a quorum confirms it.

use std::time::Duration;

use active_manager::check::{Check, refusal};
use active_manager::control::command::RecordMove;
use active_manager::control::describe::describe;
use active_manager::control::{
    Command, ControlState, DatabaseRecord, MoveCause, Order, Outcome, Rejection, Response,
};
use active_manager::quorum::lost_majority;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::proposals::Answer;
use dag_node::cluster::reports::STALE;
use dag_node::mailboxes::anywhere::Anywhere;
use dag_node::request::admission::Kind;
use dag_node::request::status;
use dag_node::store::machine::View;
use dag_types::NodeId;
use prost::Message as _;
use replication::Role;
use tokio::time::Instant;

use super::{CONTROL, Caller, ELECTION, Leader};

/// How long one order may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// Characters of a reason that another node gives.
const REASON: usize = 500;

/// The control state at a read index of the leader, and the leader's term.
pub(super) struct Leadership {
    pub state: ControlState,
    pub term: u64,
}

impl Leader {
    /// The control state as a quorum confirms it; refused elsewhere than at the control leader.
    pub(super) async fn confirm(&self, deadline: Instant) -> Result<Leadership, Problem> {
        let reading = self.node.read(CONTROL, deadline).await?;
        let state = match &self.dry_run {
            Some(dry_run) => ControlState::read(&View(&dry_run.view(CONTROL, &*reading.view))),
            None => ControlState::read(&View(&*reading.view)),
        };
        let state = state.map_err(|fault| {
            Problem::new(Reason::RecordCorrupt, fault.to_string()).database(CONTROL)
        })?;
        let state = state.ok_or_else(status::starting)?;
        match self.node.group(CONTROL)?.role() {
            (Role::Leader, term) => Ok(Leadership { state, term }),
            _ => Err(status::not_active(CONTROL, self.node.hint(CONTROL))),
        }
    }

    /// As [`Self::confirm`]. For a plan while the control group has no majority, returns this node's own state
    /// instead, with the failed check that says so.
    pub(super) async fn confirm_unless_lost(
        &self,
        is_plan: bool,
        deadline: Instant,
    ) -> Result<(Leadership, Option<Check>), Problem> {
        let problem = match self.confirm(deadline).await {
            Ok(lead) => return Ok((lead, None)),
            Err(problem) => problem,
        };
        let Some(state) = self.node.control().filter(|_| is_plan) else { return Err(problem) };
        let lost = lost_majority(&state, &self.node.cluster_reports(STALE)).ok_or(problem)?;
        Ok((Leadership { state: ControlState::clone(&state), term: 0 }, Some(lost)))
    }

    /// An order with what the audit log keeps of it.
    pub(super) fn command(&self, order: Order, caller: &Caller) -> Command {
        let change = self.node.control().map(|state| describe(&state, &order)).unwrap_or_default();
        let role = caller.role_name();
        let Caller { who, from, reason, .. } = caller.clone();
        Command { at_ms: self.node.wall().0, who, from, reason, role, change, order: Some(order) }
    }

    /// Appends an order to the control log, or evaluates it if this is a plan.
    pub(super) async fn propose(
        &self,
        request_id: &str,
        order: Order,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        if self.dry_run.is_none() {
            self.raise_to_serving_version(deadline).await?;
        }
        self.append(request_id, order, caller, deadline).await
    }

    /// As [`Self::propose`], at any DAG version.
    pub(super) async fn append(
        &self,
        request_id: &str,
        order: Order,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        let command = self.command(order, caller).encode_to_vec();
        let _permit = self.node.admit(CONTROL, Kind::Write, command.len() as u64)?;
        match &self.dry_run {
            Some(dry_run) => dry_run.propose(&self.node, CONTROL, command.into(), deadline).await,
            None => self.node.propose(CONTROL, request_id, command, deadline).await,
        }
    }

    /// For commands to other databases, which a plan only evaluates.
    pub(super) fn anywhere(&self) -> Anywhere {
        let anywhere = Anywhere::new(&self.node);
        if self.dry_run.is_some() { anywhere.with_dry_run() } else { anywhere }
    }

    /// Has an order carried out by the control group, which must be led here.
    pub async fn order(&self, order: Order, caller: &Caller) -> Result<Outcome, Problem> {
        let answer = self.propose("order", order, caller, Instant::now() + PATIENCE).await?;
        outcome(answer)
    }

    /// The same of an order that changes a setting or a policy. Gives whether it was so before.
    pub(super) async fn change(&self, order: Order, caller: &Caller) -> Result<bool, Problem> {
        let Outcome::Changed(changed) = self.order(order, caller).await? else {
            return Err(unreadable());
        };
        self.await_other_site().await?;
        Ok(changed.was_so)
    }

    /// Holds the response to a person's order back until it would survive the loss of this site.
    pub(super) async fn await_other_site(&self) -> Result<(), Problem> {
        match self.dry_run {
            Some(_) => Ok(()),
            None => self.node.pair_applied(CONTROL, Instant::now() + 2 * PATIENCE).await,
        }
    }

    /// Writes a failover into the control log. Told again, because the answer was lost, it is not written again.
    pub async fn record_failover(
        &self,
        failover: &api::NoteFailoverRequest,
    ) -> Result<(), Problem> {
        let from = format!("database {} term {}", failover.database_id, failover.term);
        if self.node.audit()?.iter().any(|row| row.who == ELECTION && row.from == from) {
            return Ok(());
        }
        let reason: String = failover.reason.chars().take(REASON).collect();
        let caller = Caller { from, ..Caller::named(ELECTION, reason) };
        // This order changes nothing but the audit log.
        let order = RecordMove {
            database: failover.database_id,
            from: failover.from_node,
            to: failover.to_node,
            cause: MoveCause::Failover.into(),
            acknowledged: false,
            operation: 0,
        };
        self.order(Order::RecordMove(order), &caller).await.map(drop)
    }
}

/// What the control group has responded to an order. A rejection is an error.
pub(super) fn outcome(answer: Answer) -> Result<Outcome, Problem> {
    match Response::decode(answer.reply).map(|response| response.outcome) {
        Ok(Some(Outcome::Rejected(rejected))) => {
            Err(rejected.reason.map_or_else(unreadable, |reason| status::control(&reason)))
        }
        Ok(Some(outcome)) => Ok(outcome),
        Ok(None) | Err(_) => Err(unreadable()),
    }
}

pub(super) fn unreadable() -> Problem {
    let text = "the request was executed, but its response cannot be read; retry with the same \
                request ID";
    Problem::new(Reason::OutcomeUnknown, text).database(CONTROL)
}

/// A request to another node, which has this long to respond.
pub(super) fn timed<T>(message: T, limit: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(limit);
    request
}

/// The response of another node, or its [`peer_error`].
pub(super) fn from_peer<T>(
    node: NodeId,
    result: Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, Problem> {
    result.map(tonic::Response::into_inner).map_err(|refused| peer_error(node, &refused))
}

/// What another node said, with its name. No answer is no refusal.
pub(super) fn peer_error(node: NodeId, refused: &tonic::Status) -> Problem {
    let text = format!("node {node}: {}", refused.message());
    match Problem::from_status(refused) {
        Some(problem) => Problem { message: text, ..problem },
        None => Problem::new(Reason::OutcomeUnknown, text).check("active-node-answers"),
    }
}

/// All checks of a plan, with advice at those that refuse.
pub(super) fn show_checks(checks: &[Check]) -> Vec<api::MoveCheck> {
    let shown = |check: &Check| api::MoveCheck {
        name: check.name.to_owned(),
        value: check.value.clone(),
        limit: check.limit.clone(),
        passed: check.passed,
        skippable: check.skippable,
        skipped: check.skipped,
        advice: if check.passed || check.skipped { String::new() } else { check.advice.clone() },
    };
    checks.iter().map(shown).collect()
}

/// The refusal of a plan that a check forbids.
pub(super) fn refuse(checks: &[Check], subject: &str) -> Result<(), Problem> {
    match refusal(checks, subject) {
        Some(refused) => Err(status::control(&Rejection::Check(refused))),
        None => Ok(()),
    }
}

/// A copy as people write it.
pub(super) fn copy_name(state: &ControlState, database: &DatabaseRecord, node: NodeId) -> String {
    format!("{}@{}", database.name, state.name_of(node))
}
