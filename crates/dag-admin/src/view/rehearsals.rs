//! The reports of rehearsals.

use dag_api::admin::v1::{
    RehearsalCheck, RehearsalInterruption, RehearsalLevel, RehearsalLoad, RehearsalReport,
};
use serde::Serialize;
use units::show::span_in_hours as span;

use crate::time::time;
use crate::words::state_name;

/// One rehearsal.
#[derive(Debug, Clone, Serialize)]
pub struct RehearsalLine {
    /// Null in a plan.
    pub number: Option<u64>,
    pub site: String,
    /// The primary site at its start.
    pub home_site: String,
    /// `CHECK`, `CANARY` or `FULL`.
    pub level: &'static str,
    /// `RUNNING`, `PASSED`, `INCONCLUSIVE`, `FAILED`, `CANCELLED` or `SUPERSEDED`.
    pub result: &'static str,
    pub outcome: String,
    pub who: String,
    /// Null for a check.
    pub operation: Option<u64>,
    pub began: Option<String>,
    pub ended: Option<String>,
    pub checks: Vec<RehearsalCheckLine>,
    pub databases: u32,
    pub hold_ms: u64,
    pub held_ms: u64,
    pub switch_ms: Option<u64>,
    pub return_ms: Option<u64>,
    pub longest_move_ms: u64,
    pub load: Option<LoadLine>,
    /// The first few.
    pub interruptions: Vec<InterruptionLine>,
    pub interruption_count: u32,
}

#[derive(Debug, Clone, Serialize)]
pub struct RehearsalCheckLine {
    pub name: String,
    /// `PASSED`, `FAILED`, `UNKNOWN` or `SKIPPED`.
    pub state: &'static str,
    pub found: String,
    pub advice: String,
}

/// What the site's nodes handled during the hold.
#[derive(Debug, Clone, Serialize)]
pub struct LoadLine {
    pub measured_ms: u64,
    pub deliveries: u64,
    pub requests: u64,
    pub peak_deliveries_per_minute: u64,
    pub slow_deliveries: u64,
    pub overloads: u64,
}

#[derive(Debug, Clone, Serialize)]
pub struct InterruptionLine {
    pub what: String,
    pub began: Option<String>,
    pub duration_ms: u64,
}

impl RehearsalCheckLine {
    /// Whether it neither passed nor was skipped.
    pub fn is_open(&self) -> bool {
        !matches!(self.state, "PASSED" | "SKIPPED")
    }
}

impl RehearsalLine {
    /// As a node reports it.
    pub fn of(report: &RehearsalReport) -> Self {
        let check = |check: &RehearsalCheck| RehearsalCheckLine {
            name: check.name.clone(),
            state: state_name(check.state().as_str_name(), "REHEARSAL_CHECK_STATE_"),
            found: check.found.clone(),
            advice: check.advice.clone(),
        };
        let load = |load: &RehearsalLoad| LoadLine {
            measured_ms: load.measured_ms,
            deliveries: load.deliveries,
            requests: load.requests,
            peak_deliveries_per_minute: load.peak_deliveries_per_minute,
            slow_deliveries: load.slow_deliveries,
            overloads: load.overloads,
        };
        let interruption = |it: &RehearsalInterruption| InterruptionLine {
            what: it.what.clone(),
            began: time(it.start_ms),
            duration_ms: it.duration_ms,
        };
        Self {
            number: Some(report.number).filter(|number| *number > 0),
            site: report.site.clone(),
            home_site: report.home_site.clone(),
            level: state_name(report.level().as_str_name(), "REHEARSAL_LEVEL_"),
            result: state_name(report.result().as_str_name(), "REHEARSAL_RESULT_"),
            outcome: report.outcome.clone(),
            who: report.who.clone(),
            operation: Some(report.operation).filter(|operation| *operation > 0),
            began: time(report.start_ms),
            ended: time(report.end_ms),
            checks: report.checks.iter().map(check).collect(),
            databases: report.databases,
            hold_ms: report.hold_ms,
            held_ms: report.held_ms,
            switch_ms: report.switch_ms,
            return_ms: report.return_ms,
            longest_move_ms: report.longest_move_ms,
            load: report.load.as_ref().map(load),
            interruptions: report.interruptions.iter().map(interruption).collect(),
            interruption_count: report.interruption_count,
        }
    }

    /// Such as `full rehearsal of beta`.
    pub fn title(&self) -> String {
        let kind = match self.level {
            "CANARY" => "canary rehearsal",
            "FULL" => "full rehearsal",
            _ => "rehearsal check",
        };
        format!("{kind} of {}", self.site)
    }

    /// What it measured, each with its term.
    pub fn measurements(&self) -> Vec<(&'static str, String)> {
        let mut facts = Vec::new();
        let databases = databases(self.databases);
        facts.extend(self.switch_ms.map(|ms| ("Switch", format!("{} for {databases}", span(ms)))));
        facts.extend(self.return_ms.map(|ms| ("Return", span(ms))));
        if self.longest_move_ms > 0 {
            facts.push(("Longest move", span(self.longest_move_ms)));
        }
        if let Some(load) = &self.load {
            facts.push((
                "Held",
                format!("{}, of {} planned", span(self.held_ms), span(self.hold_ms)),
            ));
            let words = format!(
                "{} deliveries, at up to {} a minute; {} took over 1 s; {} of {} requests were \
                 rejected as overload; all nodes were measured for {}",
                load.deliveries,
                load.peak_deliveries_per_minute,
                load.slow_deliveries,
                load.overloads,
                load.requests,
                span(load.measured_ms)
            );
            let is_unknown = load.measured_ms == 0 && load.requests == 0;
            facts.push(("Load", if is_unknown { "not measured".into() } else { words }));
        }
        for InterruptionLine { what, began, duration_ms } in &self.interruptions {
            let began = began.as_deref().unwrap_or("an unknown time");
            facts
                .push(("Interruption", format!("{what} for {}, from {began}", span(*duration_ms))));
        }
        match (self.interruption_count as usize).saturating_sub(self.interruptions.len()) {
            0 if self.interruptions.is_empty() && self.held_ms > 0 => {
                facts.push(("Interruptions", "none seen apart from the moves".into()));
            }
            0 => {}
            more => facts.push(("Interruptions", format!("{more} more"))),
        }
        facts
    }
}

/// A count of databases.
pub fn databases(count: u32) -> String {
    format!("{count} database{}", if count == 1 { "" } else { "s" })
}

/// The canary or full rehearsal in progress, as a clause.
pub fn in_progress(reports: &[RehearsalReport]) -> Option<String> {
    let report = reports.iter().find(|it| it.end_ms == 0 && it.level() != RehearsalLevel::Check)?;
    let title = RehearsalLine::of(report).title();
    Some(format!("a {title} is in progress (operation {})", report.operation))
}
