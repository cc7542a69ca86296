//! The reports of rehearsals, as the API shows them.

use active_manager::control::ControlState;
use active_manager::control::rehearsal::{CheckRecord, Interruption, Load, RehearsalRecord};
use active_manager::rehearsal;
use dag_api::Problem;
use dag_api::admin::v1 as api;

use crate::node::Node;
use crate::request::named::site_named;

impl Node {
    /// All reports that are kept, by this node's control log.
    pub fn rehearsals(
        &self,
        request: &api::ListRehearsalsRequest,
    ) -> Result<api::ListRehearsalsResponse, Problem> {
        let state = self.control_state()?;
        let site = Some(request.site.trim()).filter(|site| !site.is_empty());
        let site = site.map(|site| site_named(&state, site)).transpose()?;
        let records = state.rehearsals.iter();
        let records = records.filter(|it| site.as_ref().is_none_or(|site| it.site == *site));
        let now_ms = self.wall().0;
        Ok(api::ListRehearsalsResponse { reports: records.map(|it| shown(it, now_ms)).collect() })
    }

    /// The reports for the status.
    pub fn latest_rehearsals(&self, state: &ControlState) -> Vec<api::RehearsalReport> {
        let now_ms = self.wall().0;
        rehearsal::latest(state).map(|record| shown(record, now_ms)).collect()
    }
}

/// The enumerations of the API have the numbers of the stored ones.
pub fn shown(record: &RehearsalRecord, now_ms: u64) -> api::RehearsalReport {
    let record = record.clone();
    let check = |CheckRecord { name, state, found, advice }| api::RehearsalCheck {
        name,
        state,
        found,
        advice,
    };
    let interruption = |Interruption { what, started_ms, duration_ms }| {
        api::RehearsalInterruption { what, start_ms: started_ms, duration_ms }
    };
    let load = |load: Load| api::RehearsalLoad {
        measured_ms: load.measured_ms,
        deliveries: load.deliveries,
        requests: load.requests,
        peak_deliveries_per_minute: load.peak_deliveries_per_minute,
        slow_deliveries: load.slow_deliveries,
        overloads: load.overloads,
    };
    api::RehearsalReport {
        number: record.number,
        site: record.site,
        home_site: record.home_site,
        level: record.level,
        result: record.conclusion,
        outcome: record.outcome,
        who: record.who,
        operation: record.operation,
        start_ms: record.started_ms,
        end_ms: record.ended_ms,
        age_ms: now_ms.saturating_sub(record.started_ms.max(record.ended_ms)),
        checks: record.checks.into_iter().map(check).collect(),
        databases: record.databases,
        hold_ms: record.hold_ms,
        held_ms: record.held_ms,
        switch_ms: record.switch_ms,
        return_ms: record.return_ms,
        longest_move_ms: record.longest_move_ms,
        load: record.load.map(load),
        interruptions: record.interruptions.into_iter().map(interruption).collect(),
        interruption_count: record.interruption_count,
    }
}
