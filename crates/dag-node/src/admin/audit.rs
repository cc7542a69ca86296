//! What was asked of the DAG and what became of it, as this node's applied control log has it.

use active_manager::access::Name;
use active_manager::control::audit::ROWS_MAX;
use active_manager::control::state::audit;
use active_manager::control::{AuditRow, ControlState, Operation};
use active_manager::directory::query;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;

use crate::cluster::reports::seeds;
use crate::leader::ELECTION;
use crate::leader::operation::Plan;
use crate::node::Node;
use crate::request::named::with_names;
use crate::store::machine::View;

const CONTROL: DatabaseId = DatabaseId::CONTROL;
/// Rows of an answer, unless said otherwise.
const SHOWN: usize = 100;

impl Node {
    /// All rows.
    pub fn audit(&self) -> Result<Vec<AuditRow>, Problem> {
        let group = self.group(CONTROL)?;
        audit(&View(&*group.view()), 0, ROWS_MAX as usize).map_err(|fault| {
            Problem::new(Reason::RecordCorrupt, fault.to_string()).database(CONTROL)
        })
    }

    /// The last rows, for people.
    pub fn events(
        &self,
        request: &api::ListEventsRequest,
    ) -> Result<api::ListEventsResponse, Problem> {
        let last = if request.last == 0 { SHOWN } else { request.last as usize };
        let (mut rows, control) = (self.audit()?, self.control());
        let incomplete = rows.len() as u64 == ROWS_MAX && rows[0].index > request.after_index;
        let who =
            Name::parse(&request.who).map_or_else(|_| request.who.clone(), |name| name.to_string());
        rows.retain(|row| row.index > request.after_index && (who.is_empty() || row.who == who));
        let skipped = rows.len().saturating_sub(last);
        let events = rows.into_iter().skip(skipped).map(|row| {
            let mut event = event(control.as_deref(), row);
            event.object_named =
                self.with_address(&event.object_named).unwrap_or(event.object_named);
            event
        });
        Ok(api::ListEventsResponse { events: events.collect(), age: Some(self.age()), incomplete })
    }

    /// A text that begins with `mailbox ID`, with the address that this node's directory has for it.
    fn with_address(&self, text: &str) -> Option<String> {
        let id = text.strip_prefix("mailbox ")?.split(' ').next()?;
        let view = self.group(DatabaseId::DIRECTORY).ok()?.view();
        let record = query::by_id(&View(&*view), id.parse().ok()?).ok()??;
        Some(text.replacen(id, &record.address, 1))
    }

    /// Running operations and the last that are over.
    pub fn operations(&self) -> Result<api::ListOperationsResponse, Problem> {
        self.member()?;
        let (copies, state) = (self.explained_copies(), self.control());
        let operations = state.iter().flat_map(|state| &state.operations);
        let operations = operations.map(|known| operation(known, &copies)).collect();
        Ok(api::ListOperationsResponse { operations, age: Some(self.age()) })
    }
}

fn event(control: Option<&ControlState>, row: AuditRow) -> api::DagEvent {
    let named = |text: &str| match control {
        Some(state) => with_names(state, text),
        None => text.to_owned(),
    };
    let (action, from) = match row.who == ELECTION {
        true => ("failover".to_owned(), String::new()),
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
        change: row.change,
        outcome_unknown: row.outcome_unknown,
        operation_state: String::new(),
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
