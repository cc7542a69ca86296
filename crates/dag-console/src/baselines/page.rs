//! The page Baselines, and the call behind `dagctl baseline reset`.

use askama::Template;
use axum::http::StatusCode;
use dag_admin::console::BaselineReset;
use serde::Deserialize;
use service_health::baseline::{Deliveries, WEEKS_NEEDED};

use crate::console::Visit;
use crate::layout::{Frame, Icon, Mark};
use crate::settings::baselines::Settings;
use crate::state::baselines::learned::{DAG, Learned, expunged, received, subject};
use crate::watch::now_ms;
use crate::web::{Outcome, Refusal, Reply, printable};
use crate::words;

/// The databases that the page lists.
const LISTED: usize = 50;

#[derive(Template)]
#[template(path = "view/baselines.html")]
struct Page {
    frame: Frame,
    is_personal: bool,
    time_zone: String,
    troubles: Vec<String>,
    deliveries: Vec<Line>,
    deletions: Vec<Line>,
    unlisted: usize,
}

struct Line {
    name: String,
    state: Mark,
    usual: String,
    /// The range of an hour, or the limit of a database.
    bound: String,
    detail: String,
}

pub async fn page(visit: Visit) -> Outcome {
    let settings = &visit.console.settings.baselines;
    let now = now_ms() / 1_000;
    let frame = Frame::new(&visit, "Baselines");
    let state = visit.console.baselines.state();
    let damage = state.damage.iter().map(|why| {
        format!("baselines.json was corrupt when this console started, so it learns again: {why}.")
    });
    let failure = state.write_failure.iter().map(|why| {
        format!(
            "This console cannot write baselines.json: {why}. Check its directory's free space."
        )
    });
    let mut deletions = deletions(&state.learned, now);
    let unlisted = deletions.len().saturating_sub(LISTED);
    deletions.truncate(LISTED);
    Reply::html(&Page {
        frame,
        is_personal: visit.console.is_personal(),
        time_zone: settings.zone_name().to_owned(),
        troubles: damage.chain(failure).collect(),
        deliveries: deliveries(&state.learned, settings, now),
        deletions,
        unlisted,
    })
}

fn deliveries(learned: &Learned, settings: &Settings, now: u64) -> Vec<Line> {
    let hour = settings.hour(now);
    let lines = learned.deliveries.iter().map(|(name, baseline)| {
        let usual = baseline.usual(hour);
        let (state, detail) = if let Some(quiet) = baseline.quiet() {
            (Icon::WARN.with("Quiet"), sentence(&received(name, quiet.found)))
        } else if settings.is_holiday(now) {
            (Icon::INFO.with("Holiday"), "Today is neither judged nor learned.".to_owned())
        } else if usual.is_none() {
            let weeks = baseline.weeks(hour);
            let detail =
                format!("This hour was measured in {weeks} of the {WEEKS_NEEDED} weeks needed.");
            (Icon::CLOCK.with("Learning"), detail)
        } else if learned.measured.contains(name) {
            (Icon::OK.with("No warning"), String::new())
        } else {
            let why = "A database has no service, or its active node gives this console no counts.";
            (Icon::UNKNOWN.with("Not measured"), why.to_owned())
        };
        let range =
            usual.map(|it| format!("{} to {}", words::count(it.low), words::count(it.high)));
        Line {
            name: if name == DAG { "Whole DAG".to_owned() } else { printable(name) },
            state,
            usual: usual.map(|it| words::count(it.median)).unwrap_or_default(),
            bound: range.unwrap_or_default(),
            detail,
        }
    });
    lines.collect()
}

/// Warnings come first, then the databases that are being learned.
fn deletions(learned: &Learned, now: u64) -> Vec<Line> {
    let mut databases: Vec<_> =
        learned.deletions.values().filter(|(name, _)| !name.is_empty()).collect();
    databases.sort_by_key(|(_, it)| (it.warning().is_none(), it.limit(now).is_some()));
    let lines = databases.into_iter().map(|(name, baseline)| {
        let limit = baseline.limit(now);
        let (state, detail) = match (baseline.warning(), limit) {
            (Some(it), _) => (Icon::WARN.with("Mass deletion"), sentence(&expunged(name, it))),
            (None, Some(_)) => (Icon::OK.with("No warning"), String::new()),
            (None, None) => {
                (Icon::CLOCK.with("Learning"), format!("It needs {WEEKS_NEEDED} weeks."))
            }
        };
        Line {
            name: name.clone(),
            state,
            usual: baseline.usual(now).map(words::count).unwrap_or_default(),
            bound: limit.map(words::count).unwrap_or_default(),
            detail,
        }
    });
    lines.collect()
}

fn sentence(clause: &str) -> String {
    words::sentence(clause, |_| false)
}

/// Which baseline is reset.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Target {
    Dag,
    Group(String),
    Database(String),
}

#[derive(Deserialize)]
struct Request {
    target: Target,
    #[serde(default)]
    plan: bool,
}

pub async fn reset(visit: Visit) -> Outcome {
    let console = &visit.console;
    let Request { target, plan } = visit.json("The request names no baseline.")?;
    let (ended_warning, message) = if plan {
        accept(&mut console.baselines.state().learned.clone(), &target)?
    } else {
        accept(&mut console.baselines.state().learned, &target)?
    };
    if !plan {
        super::signal(console);
        let remark = format!("{message}, by {}", visit.person.name);
        console.history.remark("Baseline reset", &remark).await;
        super::save(console).await.map_err(|error| {
            let what = "The baseline was reset, but a restart of the console would undo that.";
            Refusal::new(StatusCode::INSUFFICIENT_STORAGE, "baseline-not-stored", what)
                .why(error)
                .next("Free space in the console's directory.")
        })?;
    }
    Ok(Reply::json(&BaselineReset { console: console.name.clone(), ended_warning, message }))
}

/// Returns whether a warning has ended, and what is different now.
fn accept(learned: &mut Learned, target: &Target) -> Result<(bool, String), Refusal> {
    let unknown = |what: String| {
        Refusal::not_found(format!("This console has no baseline for {what}."))
            .next("The console's page Baselines lists those that it has.")
    };
    let is_named = |name: &str, typed: &str| name.to_lowercase() == typed.trim().to_lowercase();
    let group = match target {
        Target::Dag => DAG,
        Target::Group(name) | Target::Database(name) if name.trim().is_empty() => {
            return Err(unknown("an empty name".into()));
        }
        Target::Group(name) => name,
        Target::Database(typed) => {
            let now = now_ms() / 1_000;
            let found = learned.deletions.values_mut().find(|(name, _)| is_named(name, typed));
            let (name, baseline) = found.ok_or_else(|| unknown(format!("the database {typed}")))?;
            let had_warning = baseline.warning().is_some();
            baseline.accept(now);
            let message = match baseline.limit(now).map(words::count) {
                Some(limit) => {
                    format!("{name} may now have {limit} expunges in a quarter of an hour")
                }
                None => format!("the expunges of {name} are still being learned"),
            };
            return Ok((had_warning, message));
        }
    };
    let found = learned.deliveries.iter_mut().find(|(name, _)| is_named(name, group));
    let (name, baseline) = found.ok_or_else(|| unknown(subject(group)))?;
    let was_quiet = baseline.quiet().is_some();
    *baseline = Deliveries::default();
    let whose = subject(name);
    Ok((was_quiet, format!("the deliveries of {whose} are learned again for {WEEKS_NEEDED} weeks")))
}
