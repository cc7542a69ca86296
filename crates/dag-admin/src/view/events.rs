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
    }
}
