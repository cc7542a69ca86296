//! What would go wrong in the next failure: weaknesses of the layout, the backups and their drills.

use askama::Template;
use dag_api::admin::v1::LintFinding;

use super::backups::{self, Backup};
use super::dag::Dag;
use crate::layout::{Fragments, Frame, Icon, Mark, words};
use crate::watch::{Lint, Snapshot};
use crate::web::{Markup, Outcome, Visit};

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
    /// None while the state of the DAG is not known.
    backups: Option<Vec<Backup>>,
    backups_age: String,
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
    /// The further subjects, with what was found.
    others: Vec<Markup>,
    other_count: usize,
}

pub async fn page(visit: Visit) -> Outcome {
    let watch = &visit.console.watch;
    let page = |frame, snapshot: &Snapshot| Ok(Readiness::of(frame, snapshot, &watch.lint()));
    Fragments::serve(&visit, |_| "Readiness".to_owned(), page).await
}

impl Readiness {
    fn of(frame: Frame, snapshot: &Snapshot, lint: &Lint) -> Self {
        let dag = Dag::of(snapshot);
        let mut by_code: Vec<Vec<&LintFinding>> = Vec::new();
        for finding in lint.findings.iter() {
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
        Self {
            frame,
            state,
            source,
            failure: lint.failure.as_deref().filter(|_| snapshot.is_live()).map(words::prose),
            weaknesses: by_code.iter().map(|it| Weakness::of(dag.as_ref(), it)).collect(),
            backups: dag.as_ref().map(backups::of),
            backups_age: dag.map(|dag| format!("Reported {}", dag.ago(0))).unwrap_or_default(),
        }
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
            subject: crate::web::printable(&first.subject),
            found: words::prose(&first.found),
            why: sentence(&first.why),
            advice: match first.advice.starts_with("`dagctl ") {
                true => sentence(&format!("Run {}", first.advice)),
                false => sentence(&first.advice),
            },
            others: alike[1..].iter().take(LISTED).map(other).collect(),
            other_count: alike.len() - 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use dag_api::admin::v1::{BackupDrill, BackupProgress, BackupStatus};

    use super::*;
    use crate::watch::sample::{self, text};

    #[test]
    fn a_dag_that_was_not_checked_is_not_called_ready() {
        let snapshot = sample::snapshot(vec![sample::healthy(3, 1)]);
        let page = text(&Readiness::of(Frame::default(), &snapshot, &Lint::default()));
        assert!(page.contains("Not checked") && !page.contains("No weakness"), "{page}");
        assert!(page.contains("No backup agent has reported"), "{page}");
    }

    #[test]
    fn findings_of_one_kind_are_folded_and_a_backup_shows_its_age_and_drill() {
        let finding = |number| LintFinding {
            code: "EVEN_VOTERS".into(),
            subject: format!("DB{number}"),
            ..Default::default()
        };
        let source = Some(("b1".to_owned(), Instant::now()));
        let lint = Lint { findings: (1..=500).map(finding).collect(), source, failure: None };
        let mut status = sample::healthy(3, 1);
        status.backups.push(BackupStatus {
            progress: Some(BackupProgress { location: "s3://<b>".into(), ..Default::default() }),
            age_ms: Some(180_000),
            drill: Some(BackupDrill { failure: "a key is missing".into(), ..Default::default() }),
            drill_age_ms: 3 * 86_400_000,
            ..Default::default()
        });
        let page = Readiness::of(Frame::default(), &sample::snapshot(vec![status]), &lint);
        assert!(!page.render().unwrap().contains("s3://<b>"));
        let page = text(&page);
        for wanted in ["1 weakness", "499 more", "3 min old", "Failed 3 days ago", "key is missing"]
        {
            assert!(page.contains(wanted), "{wanted}: {page}");
        }
        assert!(page.contains("DB11:") && !page.contains("DB12:"), "{page}");
    }
}
