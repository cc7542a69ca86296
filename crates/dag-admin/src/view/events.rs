//! Who did what.

use dag_api::admin::v1::DagEvent;
use serde::Serialize;

use crate::time::time;

/// An event's line.
#[derive(Debug, Serialize)]
pub struct EventLine {
    pub index: u64,
    pub time: Option<String>,
    pub who: String,
    pub from: String,
    pub action: String,
    pub object: String,
    pub accepted: bool,
    pub reason: String,
    pub who_named: String,
    pub object_named: String,
    pub role: String,
    pub change: String,
    pub outcome_unknown: bool,
    /// Of the operation or step that the event starts or ends: Running, Cancelling, Done, Failed, Cancelled or
    /// Unknown. Null: it belongs to none.
    pub operation_state: Option<String>,
}

impl EventLine {
    /// What became of it. That a move or an operation was accepted does not mean that it succeeded.
    pub fn outcome(&self) -> &'static str {
        let begins =
            matches!(&*self.action, "move" | "begin operation" | "begin step" | "seed copy");
        let ends = matches!(&*self.action, "end operation" | "end step");
        match self.operation_state.as_deref() {
            _ if self.outcome_unknown => "UNKNOWN",
            _ if !self.accepted => "REFUSED",
            Some("Done") => "done",
            Some("Failed") => "FAILED",
            Some("Cancelled") => "cancelled",
            Some("Running" | "Cancelling") => "running",
            _ if begins => "started",
            _ if ends => "ended",
            _ => "done",
        }
    }
}

/// An event as people see it.
pub fn line(event: &DagEvent) -> EventLine {
    EventLine {
        index: event.index,
        time: time(event.time_ms),
        who: event.who.clone(),
        from: event.from.clone(),
        action: event.action.clone(),
        object: event.object.clone(),
        accepted: event.accepted,
        reason: event.reason.clone(),
        who_named: event.who_named.clone(),
        object_named: event.object_named.clone(),
        role: event.role.clone(),
        change: event.change.clone(),
        outcome_unknown: event.outcome_unknown,
        operation_state: Some(event.operation_state.clone()).filter(|state| !state.is_empty()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_done_only_if_its_operation_is() {
        for (action, state, outcome) in [
            ("move", "Done", "done"),
            ("move", "Failed", "FAILED"),
            ("move", "Running", "running"),
            ("move", "Unknown", "started"),
            ("move", "", "started"),
            ("end operation", "Cancelled", "cancelled"),
            ("end operation", "Unknown", "ended"),
            ("create database", "", "done"),
        ] {
            let (action, operation_state) = (action.into(), state.into());
            let event = DagEvent { action, operation_state, accepted: true, ..Default::default() };
            assert_eq!(line(&event).outcome(), outcome, "{event:?}");
        }
    }
}
