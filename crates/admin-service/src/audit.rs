//! What was asked of the DAG and what became of it, as this node's applied control log has it.

use active_manager::access::Name;
use active_manager::control::audit::ROWS_MAX;
use active_manager::control::state::{audit, audit_from, next_audit_number};
use active_manager::control::{AuditRow, ControlState, Operation, OperationState, move_object};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_leader::operation::begun_by;
use dag_leader::{ELECTION, Plan};
use dag_node::cluster::access::caller::involves;
use dag_node::copies::reports::seeds;
use dag_node::node::Node;
use dag_node::request::named::with_names;
use dag_node::store::machine::View;
use dag_types::DatabaseId;
use directory::query;

const CONTROL: DatabaseId = DatabaseId::CONTROL;
/// Rows of an answer, unless said otherwise.
const SHOWN: usize = 100;
/// Rows that are read first when the log is searched from its end.
const FIRST_SPAN: u64 = 4;

/// The last rows, for people.
pub fn events(
    node: &Node,
    request: &api::ListEventsRequest,
) -> Result<api::ListEventsResponse, Problem> {
    let last = if request.last == 0 { SHOWN } else { request.last as usize };
    let (control, view) = (node.control_state()?, node.group(CONTROL)?.view());
    let view = View(&*view);
    let who =
        Name::parse(&request.who).map_or_else(|_| request.who.clone(), |name| name.to_string());
    let next = next_audit_number(&view).map_err(corrupt)?;
    let oldest = next.saturating_sub(ROWS_MAX);
    let first = audit(&view, oldest, 1).map_err(corrupt)?;
    let incomplete = oldest > 0 && first.iter().any(|row| row.index > request.after_index);
    // Read from the end, because consoles ask for the news every second.
    let (mut rows, mut end, mut span) = (Vec::new(), next, FIRST_SPAN);
    while end > oldest && rows.len() < last {
        let begin = end.saturating_sub(span).max(oldest);
        let mut page = audit_from(&view, begin, (end - begin) as usize).map_err(corrupt)?;
        page.retain(|(number, _)| *number < end);
        let is_last_page = page.first().is_none_or(|(_, row)| row.index <= request.after_index);
        rows.extend(page.into_iter().rev().filter(|(_, row)| {
            row.index > request.after_index && (who.is_empty() || involves(&row.who, &who))
        }));
        (end, span) = (if is_last_page { oldest } else { begin }, span * 4);
    }
    rows.truncate(last);
    let events = rows.into_iter().rev().map(|(sequence, row)| {
        let mut event = event(&control, sequence, row);
        event.object_named = with_address(node, &event.object_named).unwrap_or(event.object_named);
        event
    });
    Ok(api::ListEventsResponse {
        events: events.collect(),
        age: Some(node.age()),
        incomplete,
        dag_id: control.dag.dag.clone(),
        lineage: Some(control.last_lineage().into()),
    })
}

/// The same for any request. One that gave a site up is known only from the plan of its operation.
pub(super) fn find_operation(
    node: &Node,
    request_id: &str,
) -> Result<api::FindOperationResponse, Problem> {
    let state = node.control_state()?;
    let found = node.operation_of(request_id)?.or_else(|| begun_by(&state, request_id));
    Ok(api::FindOperationResponse { operation: found.unwrap_or(0), age: Some(node.age()) })
}

/// A text that begins with `mailbox ID`, with the address that this node's directory has for it.
fn with_address(node: &Node, text: &str) -> Option<String> {
    let id = text.strip_prefix("mailbox ")?.split(' ').next()?;
    let view = node.group(DatabaseId::DIRECTORY).ok()?.view();
    let record = query::by_id(&View(&*view), id.parse().ok()?).ok()??;
    Some(text.replacen(id, &record.address, 1))
}

/// Running operations and the last that are over.
pub fn operations(node: &Node) -> Result<api::ListOperationsResponse, Problem> {
    let state = node.control_state()?;
    // Only a running seed takes its progress from the copies, which are costly to list.
    let copies = if state.seeds.is_empty() { Vec::new() } else { node.explained_copies() };
    let mut waits = node.leader_waits();
    let with_wait = |known| {
        let shown = operation(known, &copies);
        let wait = waits.remove(&shown.operation).filter(|_| shown.end_ms == 0);
        api::Operation { outcome: wait.unwrap_or(shown.outcome), ..shown }
    };
    let operations = state.operations.iter().map(with_wait).collect();
    Ok(api::ListOperationsResponse { operations, age: Some(node.age()) })
}

fn corrupt(fault: impl ToString) -> Problem {
    Problem::new(Reason::RecordCorrupt, fault.to_string()).database(CONTROL)
}

/// The state of the operation or step that a row starts or ends. The row itself only says that its order was accepted,
/// and a move is recorded before its first step is sent.
fn operation_state(operations: &[Operation], row: &AuditRow) -> Option<String> {
    let number = |place: usize| row.object.split(' ').nth(place)?.parse::<u64>().ok();
    let numbered = || operations.iter().find(|it| Some(it.operation) == number(1));
    let begun_at = |known: &Operation| known.begun.as_ref().map_or(0, |begun| begun.at_ms);
    let found = match row.action.as_str() {
        _ if !row.accepted || row.who == ELECTION => return None,
        "begin step" | "end step" => {
            let mut steps = numbered().into_iter().flat_map(|known| &known.steps);
            let step = steps.rfind(|step| Some(u64::from(step.step)) == number(3));
            step.map(|step| match (step.ended(), step.succeeded) {
                (false, _) => OperationState::Running,
                (true, true) => OperationState::Done,
                (true, false) => OperationState::Failed,
            })
        }
        _ if is_cancellation(row) => return None,
        "end operation" => numbered().map(Operation::state),
        "begin operation" | "seed copy" => {
            let is_it = |it: &&Operation| it.object == row.object && begun_at(it) == row.at_ms;
            operations.iter().find(is_it).map(Operation::state)
        }
        "move" => {
            let object = move_object(number(1)?);
            let was_running = |it: &&Operation| {
                let ended_at = if it.is_over() { it.ended_ms } else { u64::MAX };
                it.object == object && (begun_at(it)..=ended_at).contains(&row.at_ms)
            };
            operations.iter().rfind(was_running).map(Operation::state)
        }
        _ => return None,
    };
    Some(found.map_or_else(|| "Unknown".to_owned(), |state| format!("{state:?}")))
}

/// Of the orders that end an operation, only a person's request to cancel it describes a change.
fn is_cancellation(row: &AuditRow) -> bool {
    row.action == "end operation" && !row.change.is_empty()
}

fn event(control: &ControlState, sequence: u64, row: AuditRow) -> api::DagEvent {
    let named = |text: &str| with_names(control, text);
    let operation_state = operation_state(&control.operations, &row).unwrap_or_default();
    let change = if is_cancellation(&row) { named(&row.change) } else { row.change.clone() };
    let (action, from) = match row.who == ELECTION {
        true => ("failover".to_owned(), String::new()),
        false if is_cancellation(&row) => ("cancel operation".to_owned(), row.from),
        false => (row.action, row.from),
    };
    api::DagEvent {
        who_named: named(&row.who),
        object_named: named(&row.object),
        index: row.index,
        time_ms: row.at_ms,
        reason: row.reason,
        action,
        from,
        who: row.who,
        object: row.object,
        accepted: row.accepted,
        role: row.role,
        change,
        outcome_unknown: row.outcome_unknown,
        operation_state,
        sequence,
    }
}

fn operation(known: &Operation, copies: &[api::DatabaseCopy]) -> api::Operation {
    let found = copies.iter().filter_map(|copy| copy.seed.as_ref());
    let mut found = found.filter(|seed| seed.operation == known.operation);
    let seed = found.next().filter(|_| !known.is_over()).cloned();
    let live = seed.as_ref().map(seeds::words);
    let begun = known.begun.clone().unwrap_or_default();
    let plan = Plan::of(known);
    let steps = known.steps.iter().map(|step| api::OperationStep {
        step: step.step,
        control_term: step.term,
        node_id: step.node,
        what: step.what.clone(),
        begin_ms: step.begun_ms,
        end_ms: step.ended_ms,
        succeeded: step.succeeded,
        outcome: step.outcome.clone(),
    });
    api::Operation {
        operation: known.operation,
        kind: format!("{:?}", known.kind()),
        object: known.object.clone(),
        state: format!("{:?}", known.state()),
        plan: plan.as_ref().map_or_else(|| known.plan.clone(), Plan::words),
        parent: plan.as_ref().map_or(0, Plan::parent),
        who: begun.who,
        reason: begun.reason,
        begin_ms: begun.at_ms,
        end_ms: known.ended_ms,
        // While it runs: how far it is.
        outcome: live.unwrap_or_else(|| known.outcome.clone()),
        steps: steps.collect(),
        seed,
    }
}

#[cfg(test)]
mod tests {
    use active_manager::control::Decided;

    use super::*;

    #[test]
    fn a_row_gets_the_state_of_the_operation_that_wrote_it() {
        let moved = |operation, at_ms, state: OperationState| Operation {
            operation,
            object: move_object(16),
            state: state.into(),
            begun: Some(Decided { at_ms, ..Decided::default() }),
            ended_ms: at_ms + 50,
            ..Operation::default()
        };
        let operations =
            [moved(7, 100, OperationState::Failed), moved(8, 200, OperationState::Done)];
        let of_move = "database 16 from node 1 to node 2";
        for (action, object, at_ms, state) in [
            ("move", of_move, 110, Some("Failed")),
            ("move", of_move, 210, Some("Done")),
            ("move", of_move, 10, Some("Unknown")),
            ("begin operation", "database 16", 100, Some("Failed")),
            ("end operation", "operation 7", 150, Some("Failed")),
            ("end step", "operation 1 step 1", 10, Some("Unknown")),
            ("drain", "node 1", 110, None),
        ] {
            let (action, object) = (action.into(), object.into());
            let row = AuditRow { action, object, at_ms, accepted: true, ..AuditRow::default() };
            assert_eq!(operation_state(&operations, &row).as_deref(), state, "{row:?}");
        }
    }
}
