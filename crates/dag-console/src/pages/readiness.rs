//! What would go wrong in the next failure: weaknesses of the layout, drift, the backups and their drills.

use askama::Template;
use dag_api::admin::v1::{ComparedMachine, DifferenceState, DriftReport, LintFinding};

use super::backups::{self, Backup};
use super::dag::Dag;
use super::rehearsals::Rehearsals;
use crate::console::Visit;
use crate::layout::{Frame, Icon, Mark, fragments};
use crate::watch::{Lint, Snapshot};
use crate::web::{Markup, Outcome, printable};
use crate::words;

/// Of the findings with one code, this many are listed.
const LISTED: usize = 10;

#[derive(Template)]
#[template(path = "view/readiness.html")]
struct Readiness {
    frame: Frame,
    state: Mark,
    /// Who checked, and when.
    source: String,
    failure: Option<Markup>,
    weaknesses: Vec<Weakness>,
    /// None if no node has compared the machines.
    drift: Option<Drift>,
    /// None while the state of the DAG is not known.
    backups: Option<Vec<Backup>>,
    backups_age: String,
    rehearsals: Markup,
}

/// The findings with one code.
struct Weakness {
    icon: Icon,
    kind: &'static str,
    code: String,
    subject: String,
    found: Markup,
    why: Markup,
    advice: Markup,
    /// The id for `dagctl lint accept`; empty if there is none.
    difference: String,
    /// The further subjects, with what was found.
    others: Vec<Markup>,
    other_count: usize,
}

/// The comparison of the machines, apart from its findings.
struct Drift {
    machines: Vec<Machine>,
    has_gateways: bool,
    /// The differences that are within their grace time, and the acceptances.
    notes: Vec<Note>,
    unlisted_notes: usize,
}

struct Machine {
    name: String,
    kind: String,
    program: String,
    inventory: Mark,
}

struct Note {
    icon: Icon,
    found: String,
    state: String,
    code: String,
    id: String,
}

pub async fn page(visit: Visit) -> Outcome {
    let watch = &visit.console.watch;
    let page = |frame, snapshot: &Snapshot| Ok(Readiness::of(frame, snapshot, &watch.lint())?);
    fragments::serve(&visit, |_| "Readiness".to_owned(), page).await
}

impl Readiness {
    fn of(frame: Frame, snapshot: &Snapshot, lint: &Lint) -> askama::Result<Self> {
        let dag = Dag::of(snapshot);
        let mut by_code: Vec<Vec<&LintFinding>> = Vec::new();
        for finding in lint.findings.iter().filter(|it| it.accepted_until_ms == 0) {
            let is_alike = |it: &&mut Vec<&LintFinding>| {
                (&it[0].code, it[0].informational) == (&finding.code, finding.informational)
            };
            match by_code.iter_mut().find(is_alike) {
                Some(alike) => alike.push(finding),
                None => by_code.push(vec![finding]),
            }
        }
        let open = by_code.iter().filter(|it| !it[0].informational).count() as u64;
        let state = match open {
            _ if lint.source.is_none() => Icon::UNKNOWN.with("Not checked"),
            0 if lint.failure.is_some() || !snapshot.is_live() => Icon::UNKNOWN.with("Not current"),
            0 => Icon::OK.with("No weakness found"),
            _ => Icon::WARN.with(words::counted(open, "weakness", "weaknesses")),
        };
        let source = match &lint.source {
            Some((node, at)) => {
                format!("Checked by {node}, {}", words::ago(at.elapsed().as_millis() as u64))
            }
            None => "No node has checked the DAG since this console started".to_owned(),
        };
        Ok(Self {
            frame,
            state,
            source,
            failure: lint.failure.as_deref().filter(|_| snapshot.is_live()).map(words::prose),
            weaknesses: by_code.iter().map(|it| Weakness::of(dag.as_ref(), it)).collect(),
            drift: lint.drift.as_deref().map(|it| Drift::of(it, lint, snapshot)),
            backups: dag.as_ref().map(backups::of),
            rehearsals: Markup::of(&Rehearsals::of(snapshot))?,
            backups_age: dag.map(|dag| format!("Reported {}", dag.ago(0))).unwrap_or_default(),
        })
    }
}

impl Weakness {
    fn of(dag: Option<&Dag>, alike: &[&LintFinding]) -> Self {
        let sentence =
            |it: &str| words::prose(&dag.map_or_else(|| it.to_owned(), |dag| dag.sentence(it)));
        let other = |it: &&LintFinding| words::prose(&format!("{}: {}", it.subject, it.found));
        let first = alike[0];
        let (icon, kind) = match first.informational {
            true => (Icon::INFO, "No action needed"),
            false => (Icon::WARN, "Weakness"),
        };
        Self {
            icon,
            kind,
            code: first.code.clone(),
            subject: printable(&first.subject),
            found: words::prose(&first.found),
            why: sentence(&first.why),
            advice: sentence(&with_verb(&first.advice)),
            difference: printable(&first.difference_id),
            others: alike[1..].iter().take(LISTED).map(other).collect(),
            other_count: alike.len() - 1,
        }
    }
}

impl Drift {
    fn of(report: &DriftReport, lint: &Lint, snapshot: &Snapshot) -> Self {
        let checked_ms = lint.source.as_ref().map_or(0, |(_, at)| at.elapsed().as_millis() as u64);
        let is_current = lint.failure.is_none() && snapshot.is_live();
        let machine = |it: &ComparedMachine| Machine {
            name: printable(&it.name),
            kind: printable([&*it.kind, &it.group].join(", ").trim_end_matches(", ")),
            program: printable(&it.program),
            inventory: match it.age_ms.map(|ms| words::ago(ms.saturating_add(checked_ms))) {
                None => Icon::UNKNOWN.with("Never"),
                Some(ago) if it.unknown || !is_current => Icon::UNKNOWN.with(ago),
                Some(ago) => Icon::OK.with(ago),
            },
        };
        let pending = report.differences.iter().filter(|it| it.state() == DifferenceState::Pending);
        let pending = pending.map(|it| Note {
            icon: Icon::CLOCK,
            found: printable(format!("{}: {}", it.subject, it.found)),
            state: format!("It becomes a weakness in {}.", words::span(it.due_in_ms)),
            code: printable(&it.code),
            id: printable(&it.id),
        });
        let in_effect = report.acceptances.iter().filter(|it| it.matches && !it.expired);
        let accepted = in_effect.map(|it| {
            let until = words::format(it.until_ms, "%Y-%m-%d %H:%M UTC");
            Note {
                icon: Icon::INFO,
                found: printable(&it.description),
                state: printable(format!("Accepted by {} until {until}. {}", it.who, it.reason)),
                code: printable(&it.code),
                id: printable(&it.id),
            }
        });
        let mut notes = pending.chain(accepted);
        Self {
            machines: report.machines.iter().map(machine).collect(),
            has_gateways: report.machines.iter().any(|it| it.kind == "gateway"),
            notes: notes.by_ref().take(3 * LISTED).collect(),
            unlisted_notes: notes.count(),
        }
    }
}

/// Puts "Run" before advice that starts with a bare command. A command that words follow is the sentence's subject.
fn with_verb(advice: &str) -> String {
    match advice.strip_prefix("`dagctl ").and_then(|it| it.split_once('`')) {
        Some((_, rest)) if !rest.starts_with(' ') => format!("Run {advice}"),
        _ => advice.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use dag_api::admin::v1::{
        AcceptedDifference, BackupDrill, BackupProgress, BackupStatus, Difference,
    };

    use super::*;
    use crate::watch::sample::{self, text};

    #[test]
    fn advice_has_exactly_one_verb() {
        assert_eq!(with_verb("`dagctl lint`"), "Run `dagctl lint`");
        assert_eq!(with_verb("`dagctl lint`, and wait"), "Run `dagctl lint`, and wait");
        for complete in ["`dagctl status` shows since when", "start it with `dagctl local up`"] {
            assert_eq!(with_verb(complete), complete);
        }
    }

    #[test]
    fn a_dag_that_was_not_checked_is_not_called_ready() {
        let snapshot = sample::snapshot(vec![sample::healthy(3, 1)]);
        let page = text(&Readiness::of(Frame::default(), &snapshot, &Lint::default()).unwrap());
        assert!(page.contains("Not checked") && !page.contains("No weakness"), "{page}");
        assert!(page.contains("No backup agent has reported"), "{page}");
        assert!(page.contains("Not compared") && !page.contains("section"), "{page}");
    }

    #[test]
    fn accepted_and_pending_differences_are_listed_but_are_no_weakness() {
        let accepted =
            LintFinding { informational: true, accepted_until_ms: 1, ..Default::default() };
        let drift = DriftReport {
            machines: vec![ComparedMachine { name: "<b>b1".into(), ..Default::default() }],
            differences: vec![Difference {
                found: "kernel: 6.1 on a1".into(),
                state: DifferenceState::Pending.into(),
                due_in_ms: 600_000,
                ..Default::default()
            }],
            acceptances: vec![AcceptedDifference {
                who: "ann".into(),
                until_ms: 86_400_000,
                matches: true,
                ..Default::default()
            }],
        };
        let lint = Lint {
            findings: [accepted].into(),
            source: Some(("a1".to_owned(), Instant::now())),
            drift: Some(drift.into()),
            ..Lint::default()
        };
        let snapshot = sample::snapshot(vec![sample::healthy(3, 1)]);
        let page = Readiness::of(Frame::default(), &snapshot, &lint).unwrap();
        assert!(!page.render().unwrap().contains("<b>b1"));
        let page = text(&page);
        for wanted in
            ["No weakness", "Never", "weakness in 10 min", "by ann until 1970-01-02", "No gateway"]
        {
            assert!(page.contains(wanted), "{wanted}: {page}");
        }
    }

    #[test]
    fn findings_of_one_kind_are_folded_and_a_backup_shows_its_age_and_drill() {
        let finding = |number| LintFinding {
            code: "EVEN_VOTERS".into(),
            subject: format!("DB{number}"),
            ..Default::default()
        };
        let source = Some(("b1".to_owned(), Instant::now()));
        let lint = Lint { findings: (1..=500).map(finding).collect(), source, ..Lint::default() };
        let mut status = sample::healthy(3, 1);
        status.backups.push(BackupStatus {
            progress: Some(BackupProgress { location: "s3://<b>".into(), ..Default::default() }),
            age_ms: Some(180_000),
            drill: Some(BackupDrill { failure: "a key is missing".into(), ..Default::default() }),
            drill_age_ms: 3 * 86_400_000,
            ..Default::default()
        });
        let page = Readiness::of(Frame::default(), &sample::snapshot(vec![status]), &lint).unwrap();
        assert!(!page.render().unwrap().contains("s3://<b>"));
        let page = text(&page);
        for wanted in ["1 weakness", "499 more", "3 min old", "Failed 3 days ago", "key is missing"]
        {
            assert!(page.contains(wanted), "{wanted}: {page}");
        }
        assert!(page.contains("DB11:") && !page.contains("DB12:"), "{page}");
    }
}
