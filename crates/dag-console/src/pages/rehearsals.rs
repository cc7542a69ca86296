//! The card of the page Readiness that shows the latest rehearsals.

use askama::Template;
use dag_admin::view::rehearsals::{RehearsalCheckLine, RehearsalLine};
use dag_api::admin::v1::{RehearsalReport, RehearsalResult};

use super::dag::Dag;
use crate::layout::{Icon, Mark};
use crate::watch::Snapshot;
use crate::web::Markup;
use crate::words;

/// It renders as a `section`.
#[derive(Template)]
#[template(path = "view/rehearsals.html")]
pub struct Rehearsals {
    /// None while the state of the DAG is not known.
    reports: Option<Vec<Report>>,
}

struct Report {
    title: String,
    state: Mark,
    facts: Vec<(&'static str, Markup)>,
}

impl Rehearsals {
    /// The newest report comes first.
    pub fn of(snapshot: &Snapshot) -> Self {
        let reports = |dag: Dag<'_>| dag.status.rehearsals.iter().rev().map(Report::of).collect();
        Self { reports: Dag::of(snapshot).map(reports) }
    }
}

impl Report {
    fn of(report: &RehearsalReport) -> Self {
        let line = RehearsalLine::of(report);
        let (icon, word) = match report.result() {
            RehearsalResult::Passed => (Icon::OK, "Passed"),
            RehearsalResult::Failed => (Icon::WARN, "Failed"),
            RehearsalResult::Running => (Icon::UNKNOWN, "In progress; started"),
            RehearsalResult::Cancelled => (Icon::UNKNOWN, "Cancelled"),
            RehearsalResult::Superseded => (Icon::UNKNOWN, "Ended by a site activation"),
            RehearsalResult::Inconclusive | RehearsalResult::Unspecified => {
                (Icon::UNKNOWN, "Inconclusive")
            }
        };
        let open = |check: &RehearsalCheckLine| {
            ("Check", format!("{}: {}; {}", check.name, check.found, check.advice))
        };
        let mut facts = Vec::new();
        if line.operation.is_none() {
            facts.extend(line.checks.iter().filter(|check| check.is_open()).map(open));
        } else if line.ended.is_some() && report.result() != RehearsalResult::Passed {
            facts.push(("Why", line.outcome.clone()));
        }
        facts.extend(line.measurements());
        Self {
            title: words::sentence(&line.title(), |_| false).trim_end_matches('.').to_owned(),
            state: icon.with(format!("{word} {}", words::ago(report.age_ms))),
            facts: facts.into_iter().map(|(term, value)| (term, words::prose(&value))).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::RehearsalLevel;

    use super::*;
    use crate::watch::sample::{self, text};

    #[test]
    fn a_failure_shows_its_cause_as_text_and_no_rehearsal_is_not_a_pass() {
        let mut status = sample::healthy(3, 1);
        let card = Rehearsals::of(&sample::snapshot(vec![status.clone()]));
        assert!(text(&card).contains("No site has been rehearsed"));
        status.rehearsals.push(RehearsalReport {
            site: "beta".into(),
            level: RehearsalLevel::Full.into(),
            result: RehearsalResult::Failed.into(),
            outcome: "probes of gateway <i> failed".into(),
            operation: 7,
            end_ms: 1,
            age_ms: 3 * 86_400_000,
            switch_ms: Some(1_700),
            ..Default::default()
        });
        let card = Rehearsals::of(&sample::snapshot(vec![status]));
        assert!(!card.render().unwrap().contains("<i>"));
        for wanted in ["Full rehearsal of beta", "Failed 3 days ago", "probes of", "1.7 s"] {
            assert!(text(&card).contains(wanted), "{wanted}: {}", text(&card));
        }
    }
}
