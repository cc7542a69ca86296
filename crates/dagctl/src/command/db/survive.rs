//! `dagctl db set --survive`: which loss databases outlast, and what that costs.

use std::time::{Duration, Instant};

use dag_admin::plan::{unreachable_warning, warned};
use dag_api::admin::v1::{self as api, SetSurviveRequest};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::checks::{CheckLine, check};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, table};

const ATTEMPT: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);

/// A loss that takes no mail and no command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Survive {
    /// Survive the loss of any one node. With two copies, the witness votes
    Node,
    /// Survive the loss of any one site. Requires a witness at a third site, and each request waits
    /// for a second site
    Site,
}

impl From<Survive> for api::Survive {
    fn from(survive: Survive) -> Self {
        match survive {
            Survive::Node => Self::Node,
            Survive::Site => Self::Site,
        }
    }
}

/// What is changed.
#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// Databases to change
    #[arg(required_unless_present = "all")]
    names: Vec<String>,
    /// Change every database
    #[arg(long, conflicts_with = "names")]
    all: bool,
    /// Failure to survive without data loss or operator action
    #[arg(long, value_name = "FAILURE", value_enum, ignore_case = true)]
    survive: Survive,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct PlanLine {
    database: String,
    voters: Vec<String>,
    /// What a change waits for the network; null: not measured.
    round_trip_ms_before: Option<f64>,
    round_trip_ms: Option<f64>,
    done: bool,
    checks: Vec<CheckLine>,
}

/// Plans the change, or makes it and waits for the voters.
pub async fn run(args: SetArgs, admin: &Admin, form: Form) -> Result {
    let SetArgs { names, survive, how, .. } = args;
    let mut request = SetSurviveRequest {
        database_names: names,
        survive: api::Survive::from(survive).into(),
        plan_only: how.plan,
        reason: how.reason,
    };
    let mut lines = ask(&request, admin).await?;
    let end = Instant::now() + admin.patience();
    request.plan_only = true;
    while !how.plan && lines.iter().any(|line| !line.done) && Instant::now() < end {
        tokio::time::sleep(LOOK).await;
        for (line, now) in lines.iter_mut().zip(ask(&request, admin).await?) {
            *line = PlanLine { round_trip_ms_before: line.round_trip_ms_before, ..now };
        }
    }
    form.print(&lines, |lines| show(lines))?;
    if lines.iter().all(|line| line.done) {
        return Ok(());
    }
    if how.plan {
        let votes =
            |node: &api::NodeIdentity| lines.iter().any(|it| it.voters.contains(&node.name));
        let warning = unreachable_warning(&admin.get_status().await?, votes);
        let checks: Vec<CheckLine> = lines.into_iter().rev().flat_map(|line| line.checks).collect();
        let result = plan_result(&checks, "The databases", "change", &typed_command());
        return Err(warned(result, warning.as_slice()));
    }
    Err(Failure::new(Exit::Unknown, "The setting was saved, but not all voters have changed yet.")
        .why(
            "they change automatically once the witness is reachable and the copies have caught up",
        )
        .next("dagctl status"))
}

/// What `--survive site` needs and costs for a new database, judged by the directory, which every server has.
pub async fn plan_new(admin: &Admin) -> Result<(Vec<CheckLine>, String)> {
    let request = SetSurviveRequest {
        database_names: vec!["directory".into()],
        survive: api::Survive::Site.into(),
        plan_only: true,
        ..Default::default()
    };
    let line = ask(&request, admin).await?.pop();
    Ok(line.map(|it| (it.checks, milliseconds(it.round_trip_ms))).unwrap_or_default())
}

async fn ask(request: &SetSurviveRequest, admin: &Admin) -> Result<Vec<PlanLine>> {
    let names = Names::of(&admin.get_status().await?);
    let answer = admin
        .change(
            "Cannot set which failures the databases survive.",
            ATTEMPT,
            request,
            Client::set_survive,
        )
        .await?;
    let ms = |us: u64| us as f64 / 1000.0;
    let line = |plan: api::SurvivePlan| PlanLine {
        database: plan.database_name,
        voters: names.list(&plan.voters),
        round_trip_ms_before: plan.round_trip_us_before.map(ms),
        round_trip_ms: plan.round_trip_us.map(ms),
        done: plan.done,
        checks: plan.checks.iter().map(check).collect(),
    };
    Ok(answer.databases.into_iter().map(line).collect())
}

fn milliseconds(ms: Option<f64>) -> String {
    ms.map_or("? ms".to_owned(), |ms| format!("{ms:.1} ms"))
}

fn show(lines: &[PlanLine]) -> String {
    let rows = lines.iter().map(|line| {
        let [after, before] = [line.round_trip_ms, line.round_trip_ms_before].map(milliseconds);
        [
            line.database.clone(),
            line.voters.join(" "),
            after,
            before,
            if line.done { "done" } else { "" }.to_owned(),
        ]
    });
    table(["DATABASE", "VOTERS", "NETWORK PER REQUEST", "BEFORE", ""], rows)
}
