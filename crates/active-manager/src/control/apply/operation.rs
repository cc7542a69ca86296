//! Long operations: the transitions of their records.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::{Change, Fault, decode, read};
use dag_types::request::{self, Seen};
use dag_types::{LogId, StateView};
use prost::Message;

use super::activation::decided;
use super::seed::{move_object, none_joins};
use super::{Ruling, Verdict, read_state, reject_if};
use crate::control::command::{BeginOperation, BeginStep, Command, EndOperation, EndStep, Ending};
use crate::control::operation::{
    OPERATIONS, OPERATIONS_KEPT, Operation, OperationKind, OperationState, StepRecord,
};
use crate::control::record::{COUNTERS, Counters, DatabaseRecord, number_key};
use crate::control::rehearsal;
use crate::control::response::{FailedCheck, OperationBegun, Outcome, Rejection, RequestIdReused};
use crate::control::state::ControlState;

type Result<T, V> = core::result::Result<T, Fault<<V as StateView>::Error>>;

pub(in crate::control) fn begin<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &BeginOperation,
) -> Ruling<V> {
    let content = order.encode_to_vec();
    if let Some(verdict) = begun_before(change, &order.request_id, &content)? {
        return Ok(verdict);
    }
    let state = read_state(change)?;
    reject_if(cannot_begin(&state, order))?;
    if rehearsal::is_real_activation(&state, order) {
        rehearsal::supersede(change, &state, command);
    }
    let mut counters = change.pending_or_before::<Counters>(COUNTERS, "the counters")?;
    counters.operations += 1;
    let operation = Operation {
        operation: counters.operations,
        kind: order.kind,
        object: order.object.clone(),
        state: OperationState::Running.into(),
        begun: Some(decided(command)),
        steps: Vec::new(),
        outcome: String::new(),
        ended_ms: 0,
        plan: order.plan.clone(),
    };
    change.put(COUNTERS, &counters);
    put(change, &operation);
    forget_old(change, &state, counters.operations);
    let begun = OperationBegun { operation: operation.operation, replayed: false };
    request::remember(change, command.at_ms, &order.request_id, &content, &begun)?;
    Ok(Verdict::Done(Outcome::OperationBegun(begun)))
}

/// The answer to a request that begins an operation and came before, or whose id is another's.
pub(super) fn begun_before<V: StateView>(
    change: &Change<'_, V>,
    request_id: &str,
    content: &[u8],
) -> Ruling<V, Option<Verdict>> {
    let reused = || Rejection::RequestIdReused(RequestIdReused {}).into();
    if !request::is_request_id(request_id) {
        return Err(reused());
    }
    match request::seen(change.before(), request_id, content)? {
        Seen::Replay(first) => {
            let mut first: OperationBegun = decode::<V::Error, _>("a remembered answer", first)?;
            first.replayed = true;
            Ok(Some(Verdict::AlreadyDone(Outcome::OperationBegun(first))))
        }
        Seen::Reused => Err(reused()),
        Seen::New => Ok(None),
    }
}

/// The operation that a request began within the last day.
pub fn operation_of<V: StateView>(view: &V, request_id: &str) -> Result<Option<u64>, V> {
    let Some(answer) = request::answer(view, request_id)? else { return Ok(None) };
    // The answer to the creation of a database is remembered too. Its first field is no number.
    Ok(OperationBegun::decode(answer).ok().map(|begun| begun.operation))
}

/// Two administrators cannot work on one object at once.
fn cannot_begin(state: &ControlState, order: &BeginOperation) -> Option<FailedCheck> {
    let kind = OperationKind::try_from(order.kind).unwrap_or(OperationKind::Unspecified);
    if kind == OperationKind::Unspecified || order.object.is_empty() {
        return Some(FailedCheck::new("operation-known", "operation", "unknown", "a known kind"));
    }
    let moved = |database: &&DatabaseRecord| move_object(database.database) == order.object;
    if kind == OperationKind::MoveSite
        && let Some(database) = state.databases.iter().find(moved)
        && let Err(check) = none_joins(state, database)
    {
        return Some(check);
    }
    if let Some(check) = rehearsal::cannot_begin(state, order) {
        return Some(check);
    }
    let gives_way = |operation: &Operation| {
        rehearsal::is_real_activation(state, order)
            && rehearsal::is_rehearsed_activation(state, operation)
    };
    let running = state.running().find(|it| it.object == order.object && !gives_way(it))?;
    let who = running.begun.as_ref().map_or("?", |begun| begun.who.as_str());
    Some(
        FailedCheck::new(
            "operation-running",
            order.object.clone(),
            format!("operation {} of {who} is running", running.operation),
            "none",
        )
        .advice(format!(
            "follow it with `dagctl ops show {0}`, and repeat this when it is over",
            running.operation
        )),
    )
}

pub(super) fn forget_old<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    newest: u64,
) {
    let mut old: Vec<&Operation> = state.operations.iter().filter(|op| op.is_over()).collect();
    if state.lineage.len() == 1 {
        old.retain(|op| op.operation <= newest.saturating_sub(OPERATIONS_KEPT));
    } else {
        // Numbers jump at each link, and an activation ends after hundreds of its parts.
        old.sort_by_key(|op| op.ended_ms);
        old.truncate(old.len().saturating_sub(OPERATIONS_KEPT as usize));
    }
    for operation in old {
        change.delete(number_key(OPERATIONS, operation.operation));
    }
}

/// Ends an operation as failed, in the middle of whichever step it is.
pub(in crate::control) fn abort<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    mut operation: Operation,
    outcome: String,
) {
    super::seed::end_step(&mut operation, command, false, &outcome);
    operation.state = OperationState::Failed.into();
    operation.outcome = outcome;
    operation.ended_ms = command.at_ms.max(1);
    put(change, &operation);
}

pub(super) fn put<V: StateView>(change: &mut Change<'_, V>, operation: &Operation) {
    change.put(number_key(OPERATIONS, operation.operation), operation);
}

pub(super) fn find<V: StateView>(
    change: &Change<'_, V>,
    id: u64,
) -> Result<core::result::Result<Operation, FailedCheck>, V> {
    let found: Option<Operation> =
        read(change.before(), &number_key(OPERATIONS, id), "an operation")?;
    Ok(found.ok_or_else(|| {
        FailedCheck::new("operation-exists", format!("operation {id}"), "unknown", "a number")
            .advice("`dagctl ops list` shows them")
    }))
}

/// The term that a step names must be that of the entry: what a deposed leader proposed and a later
/// one committed on its behalf has no effect.
pub(in crate::control) fn check_term(
    subject: &str,
    at: LogId,
    term: u64,
) -> core::result::Result<(), FailedCheck> {
    if term == at.term {
        return Ok(());
    }
    let check =
        FailedCheck::new("control-term", subject, format!("{term}"), format!("{}", at.term));
    Err(check.advice("the sender is no longer the control leader"))
}

pub(super) fn begin_step<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &BeginStep,
) -> Ruling<V> {
    let mut operation = find(change, order.operation)??;
    reject_if(cannot_step(&operation, at, order))?;
    let step = StepRecord {
        step: order.step,
        term: order.term,
        node: order.node,
        what: order.what.clone(),
        begun_ms: command.at_ms,
        ended_ms: 0,
        succeeded: false,
        outcome: String::new(),
    };
    match operation.steps.last_mut().filter(|last| last.step == order.step) {
        // Begun again by a later leader: the same step to the same node, in the new term.
        Some(last) => last.term = order.term,
        None => operation.steps.push(step),
    }
    put(change, &operation);
    Ok(Verdict::changed())
}

fn cannot_step(operation: &Operation, at: LogId, order: &BeginStep) -> Option<FailedCheck> {
    let subject = format!("operation {} step {}", order.operation, order.step);
    let found = |check: &str, value: String, limit: String| {
        Some(FailedCheck::new(check, subject.clone(), value, limit))
    };
    if let Err(check) = check_term(&subject, at, order.term) {
        return Some(check);
    }
    if operation.is_over() {
        return found("operation-running", format!("{:?}", operation.state()), "Running".into());
    }
    if operation.state() == OperationState::Cancelling && !order.undoes {
        return found("operation-running", "Cancelling".into(), "a step that undoes".into());
    }
    let last = operation.steps.last();
    let expected = match last {
        None => 1,
        Some(last) if last.ended() => last.step + 1,
        Some(last) => last.step,
    };
    if order.step != expected {
        return found("step-order", format!("{}", order.step), format!("{expected}"));
    }
    // The last step again: only as a later leader resumes it, to the same node.
    let again = last.filter(|last| !last.ended())?;
    if again.term >= order.term || again.node != order.node {
        return found(
            "step-begun",
            format!("begun in term {} for node {}", again.term, again.node),
            "a later term and the same node".into(),
        );
    }
    None
}

pub(super) fn end_step<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &EndStep,
) -> Ruling<V> {
    let mut operation = find(change, order.operation)??;
    let subject = format!("operation {} step {}", order.operation, order.step);
    check_term(&subject, at, order.term)?;
    let last = operation.steps.last_mut().filter(|last| last.step == order.step);
    let Some(last) = last.filter(|last| last.term == order.term && !last.ended()) else {
        let limit = "begun in this term and not ended";
        return Err(FailedCheck::new("step-begun", subject, "not so", limit).into());
    };
    // Zero would say that it has not ended.
    last.ended_ms = command.at_ms.max(1);
    last.succeeded = order.succeeded;
    last.outcome.clone_from(&order.outcome);
    put(change, &operation);
    Ok(Verdict::changed())
}

pub(super) fn end<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    order: &EndOperation,
) -> Ruling<V> {
    let mut operation = find(change, order.operation)??;
    let ending = Ending::try_from(order.ending).unwrap_or(Ending::Unspecified);
    if operation.kind() == OperationKind::SeedCopy && ending != Ending::Cancel {
        let subject = format!("operation {}", order.operation);
        let check = FailedCheck::new("seed-ends-itself", subject, "a seed", "cancelled only");
        return Err(check.advice("a seed ends with its own records").into());
    }
    let after = match ending {
        Ending::Done => OperationState::Done,
        Ending::Failed => OperationState::Failed,
        Ending::Cancel => OperationState::Cancelling,
        Ending::Cancelled => OperationState::Cancelled,
        Ending::Unspecified => {
            let limit = "done, failed, cancel or cancelled";
            let check = FailedCheck::new("ending-known", "ending", "unknown", limit);
            return Err(check.into());
        }
    };
    if operation.state() == after {
        return Ok(Verdict::was_so());
    }
    let open = operation.steps.last().is_some_and(|step| !step.ended());
    if operation.is_over() || (open && after != OperationState::Cancelling) {
        let value = if open { "a step without an answer" } else { "over" };
        let subject = format!("operation {}", order.operation);
        let check = FailedCheck::new("operation-running", subject, value, "every step answered");
        return Err(check.into());
    }
    operation.state = after.into();
    operation.outcome.clone_from(&order.outcome);
    if operation.is_over() {
        operation.ended_ms = command.at_ms.max(1);
    }
    put(change, &operation);
    Ok(Verdict::changed())
}

#[cfg(test)]
#[path = "operation_test.rs"]
mod tests;
