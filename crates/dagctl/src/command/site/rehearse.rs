//! `dagctl site rehearse` and `dagctl site rehearsals`.

use std::time::Duration;

use dag_admin::view::rehearsals::RehearsalLine;
use dag_api::admin::v1::{
    ListRehearsalsRequest, PlanRehearsalRequest, RehearsalLevel, RehearsalReport,
    RehearseSiteRequest,
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::operation::{ATTEMPT, follow};
use crate::output::{Form, table};

const HOLD_MIN: Duration = Duration::from_secs(5);
const HOLD_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Which site is rehearsed, and how thoroughly.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("moving").args(["canary", "full"]))]
pub struct RehearseArgs {
    /// Site that would take over
    site: String,
    /// Move a temporary database without users to the site and back
    #[arg(long)]
    canary: bool,
    /// Activate the site, serve from it, and move every database back. Without --apply, this only
    /// shows the plan
    #[arg(long, requires = "hold")]
    full: bool,
    /// How long the site serves in a full rehearsal, from 5s to 7d, for example 1h. A number
    /// without a unit means seconds
    #[arg(long = "for", value_name = "TIME", requires = "full", conflicts_with = "canary", value_parser = hold)]
    hold: Option<Duration>,
    /// Start even if this check does not pass. The result is then inconclusive at best, with exit code 3
    #[arg(long, value_name = "CHECK", value_delimiter = ',', requires = "moving", ignore_case = true, value_parser = ["drift", "probes"])]
    skip: Vec<String>,
    /// Execute the plan that printed this token
    #[arg(long, value_name = "TOKEN", requires = "moving", conflicts_with = "plan")]
    apply: Option<String>,
    /// Exit as soon as the rehearsal has started, instead of waiting for its report
    #[arg(long, requires = "moving")]
    detach: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Which reports are shown.
#[derive(Debug, clap::Args)]
pub struct RehearsalsArgs {
    /// Show only the rehearsals of this site
    site: Option<String>,
    /// Show the whole report with this number
    #[arg(long, value_name = "NUMBER")]
    show: Option<u64>,
}

fn hold(text: &str) -> std::result::Result<Duration, String> {
    let span = units::duration::seconds(text).map_err(|error| error.to_string())?;
    if !(HOLD_MIN..=HOLD_MAX).contains(&span) {
        return Err("a full rehearsal holds for 5 seconds to 7 days".into());
    }
    Ok(span)
}

/// A rehearsal that has not started.
#[derive(Debug, Serialize)]
struct Planned {
    #[serde(flatten)]
    report: RehearsalLine,
    steps: Vec<String>,
    token: String,
}

/// Plans or runs a rehearsal.
pub async fn run(args: RehearseArgs, admin: &Admin, form: Form) -> Result {
    let level = match (args.full, args.canary) {
        (true, _) => RehearsalLevel::Full,
        (_, true) => RehearsalLevel::Canary,
        _ => RehearsalLevel::Check,
    };
    let is_plan = args.how.plan || (args.full && args.apply.is_none());
    let request = RehearseSiteRequest {
        site: args.site,
        level: level.into(),
        hold_ms: args.hold.map_or(0, |hold| hold.as_millis() as u64),
        skip: args.skip.iter().map(|name| name.to_ascii_lowercase()).collect(),
        token: args.apply.as_deref().unwrap_or_default().trim().to_owned(),
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: args.how.reason,
    };
    if is_plan {
        return plan(request, admin, form).await;
    }
    let what = format!("Cannot rehearse {}.", request.site);
    let response = admin.change(&what, ATTEMPT, &request, Client::rehearse_site).await?;
    let mut report = response.report.unwrap_or_default();
    if report.end_ms == 0 && !args.detach {
        let operation = report.operation;
        form.say(format!("To return early, run `dagctl ops cancel {operation}`."));
        // The report outlives the record of the operation.
        let followed = follow(operation, None, admin, form).await;
        let mut found = ended(&report, admin).await;
        let end = Instant::now() + ATTEMPT;
        // Nodes list the reports without a barrier, so they can learn of the end after the operation has shown it.
        while found.is_none() && followed.is_ok() && Instant::now() < end {
            sleep(Duration::from_millis(100)).await;
            found = ended(&report, admin).await;
        }
        report = match found {
            Some(ended) => ended,
            None => return Err(followed.err().unwrap_or_else(|| no_report(&report))),
        };
    }
    let line = RehearsalLine::of(&report);
    form.print(&line, page)?;
    judge(&line)
}

async fn plan(request: RehearseSiteRequest, admin: &Admin, form: Form) -> Result {
    let is_check = request.level() == RehearsalLevel::Check;
    let what = format!("Cannot plan a rehearsal of {}.", request.site);
    let request = PlanRehearsalRequest { request: Some(request) };
    let admin = admin.clone().changing_nothing(true);
    let response = admin.change(&what, ATTEMPT, &request, Client::plan_rehearsal).await?;
    let report = RehearsalLine::of(&response.report.unwrap_or_default());
    let report = RehearsalLine { result: "PLANNED", began: None, ..report };
    let planned = Planned { report, steps: response.steps, token: response.token };
    form.print(&planned, |planned| {
        let steps: String = planned.steps.iter().map(|step| format!("  {step}\n")).collect();
        format!("Plan of the {}\n{steps}{}", planned.report.title(), checks(&planned.report))
    })?;
    let title = planned.report.title();
    if planned.report.checks.iter().any(|check| check.is_open()) {
        let verb = if is_check { "pass" } else { "start" };
        let failure = Failure::new(Exit::Refused, format!("The {title} would not {verb}."));
        return Err(with_open_checks(failure, &planned.report));
    }
    let (verb, apply) = if is_check {
        ("pass", typed_command())
    } else {
        ("start", format!("{} --apply {}", typed_command(), planned.token))
    };
    Err(Failure::new(Exit::WouldChange, format!("The {title} would {verb}.")).next(apply))
}

/// The report from any node that has seen its end.
async fn ended(report: &RehearsalReport, admin: &Admin) -> Option<RehearsalReport> {
    let request = ListRehearsalsRequest { site: report.site.clone() };
    let listings = admin.ask_all(ATTEMPT, &request, Client::list_rehearsals).await;
    let mut reports = listings.into_iter().flat_map(|listing| listing.reports);
    reports.find(|it| it.operation == report.operation && it.end_ms > 0)
}

fn no_report(report: &RehearsalReport) -> Failure {
    Failure::new(Exit::Unknown, "The rehearsal has ended, but no node returned its report.")
        .next(format!("dagctl site rehearsals --show {}", report.number))
}

fn judge(line: &RehearsalLine) -> Result {
    let (exit, verb) = match line.result {
        "PASSED" | "RUNNING" => return Ok(()),
        "INCONCLUSIVE" => (Exit::Unhealthy, "is inconclusive"),
        "CANCELLED" => (Exit::Failed, "was cancelled"),
        "SUPERSEDED" => (Exit::Failed, "was ended by a site activation"),
        _ => (Exit::Unhealthy, "failed"),
    };
    let failure = Failure::new(exit, format!("The {} {verb}.", line.title()));
    if line.operation.is_none() {
        return Err(with_open_checks(failure, line));
    }
    let is_stranded = line.level == "FULL" && line.result == "FAILED" && line.return_ms.is_none();
    let next = if is_stranded {
        format!("dagctl site activate {} --plan", line.home_site)
    } else if line.result == "INCONCLUSIVE" {
        format!("dagctl site rehearse {}", line.site)
    } else {
        "dagctl status".into()
    };
    Err(failure.why(&line.outcome).next(next))
}

fn with_open_checks(failure: Failure, line: &RehearsalLine) -> Failure {
    let open = line.checks.iter().filter(|check| check.is_open());
    open.fold(failure, |failure, check| {
        let may_skip = line.level != "CHECK" && matches!(&*check.name, "drift" | "probes");
        let skip =
            if may_skip { format!("; or use `--skip {}`", check.name) } else { String::new() };
        failure.why(format!("{}: {}; {}{skip}", check.name, check.found, check.advice))
    })
}

/// Lists the reports, or shows one.
pub async fn list(args: RehearsalsArgs, admin: &Admin, form: Form) -> Result {
    let request = ListRehearsalsRequest { site: args.site.unwrap_or_default() };
    let reports =
        admin.ask("Cannot read the rehearsals.", &request, Client::list_rehearsals).await?.reports;
    let lines: Vec<RehearsalLine> = reports.iter().map(RehearsalLine::of).collect();
    let Some(number) = args.show else { return form.print(&lines, |lines| overview(lines)) };
    let line = lines.iter().find(|line| line.number == Some(number)).ok_or_else(|| {
        Failure::new(Exit::Failed, format!("There is no report {number}."))
            .why("only the last eight reports of each site and level are kept")
            .next("dagctl site rehearsals")
    })?;
    form.print(line, page)
}

fn overview(lines: &[RehearsalLine]) -> String {
    if lines.is_empty() {
        return "No rehearsal is on record. `dagctl site rehearse SITE` checks a site.".into();
    }
    let row = |line: &RehearsalLine| {
        [
            line.number.unwrap_or_default().to_string(),
            line.began.clone().unwrap_or_default(),
            line.site.clone(),
            line.level.to_lowercase(),
            line.result.to_owned(),
            line.who.clone(),
        ]
    };
    let rows = table(["REPORT", "STARTED", "SITE", "LEVEL", "RESULT", "BY"], lines.iter().map(row));
    format!("{rows}\n`dagctl site rehearsals --show NUMBER` shows a report.")
}

fn page(line: &RehearsalLine) -> String {
    let number = line.number.unwrap_or_default();
    let outcome = match line.operation.filter(|_| line.ended.is_none()) {
        Some(operation) => format!(
            "`dagctl ops wait {operation}` follows it, and `dagctl ops cancel {operation}` returns \
             early"
        ),
        None => line.outcome.clone(),
    };
    let fact = |(term, value): (&str, String)| format!("  {term}: {value}\n");
    let facts: String = line.measurements().into_iter().map(fact).collect();
    format!(
        "Report {number}, {}: {}\n  {outcome}\n{facts}{}",
        line.title(),
        line.result,
        checks(line)
    )
}

fn checks(line: &RehearsalLine) -> String {
    let rows = line.checks.iter().map(|it| [it.name.clone(), it.state.into(), it.found.clone()]);
    table(["CHECK", "RESULT", "FOUND"], rows)
}
