//! `dagctl dag version`: what all nodes can read, and raising it after an upgrade.

use std::time::Duration;

use dag_api::admin::v1::{RaiseDagVersionRequest, RaiseDagVersionResponse};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, plan_result, typed_command};
use crate::checks::{CheckLine, check, show_checks};
use crate::failure::Result;
use crate::names::Names;
use crate::output::{Form, table};

const ATTEMPT: Duration = Duration::from_secs(15);

/// What is done.
#[derive(Debug, clap::Args)]
pub struct VersionArgs {
    /// Raise the DAG version to enable the new release's features. Afterwards, nodes cannot be
    /// downgraded
    #[arg(long)]
    raise: bool,
    /// Raise the version although an older gateway or backup agent has reported within a day
    #[arg(long, value_name = "CHECK", requires = "raise", value_parser = ["newer-clients"])]
    skip: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Versions {
    /// What all nodes can read, and use.
    dag_version: u32,
    /// It can be raised to this one.
    newest_dag_version: u32,
    raised: bool,
    nodes: Vec<NodeLine>,
    checks: Vec<CheckLine>,
}

#[derive(Debug, Serialize)]
struct NodeLine {
    node: String,
    program: String,
    oldest_dag_version: u32,
    newest_dag_version: u32,
    silent: bool,
}

/// Shows the version, or raises it.
pub async fn run(args: VersionArgs, admin: &Admin, form: Form) -> Result {
    let names = Names::of(&admin.get_status().await?);
    let request = RaiseDagVersionRequest {
        plan_only: !args.raise || args.how.plan,
        reason: args.how.reason,
        skip: args.skip,
    };
    let answer = admin
        .change("The DAG's version was not changed.", ATTEMPT, &request, Client::raise_dag_version)
        .await?;
    let shown = shown(&answer, &names);
    let can_rise = shown.newest_dag_version > shown.dag_version;
    form.print(&shown, |shown| page(shown, args.how.plan))?;
    let is_rejected = args.raise && shown.checks.iter().any(CheckLine::fails);
    if args.how.plan && (can_rise || is_rejected) {
        let apply = if args.raise { typed_command() } else { "dagctl dag version --raise".into() };
        return Err(plan_result(&shown.checks, "The DAG's version", "be raised", &apply));
    }
    if !args.raise && shown.can_be_raised() {
        form.say("\nNext: dagctl dag version --raise    (after that, no node can be downgraded)");
    }
    Ok(())
}

impl Versions {
    /// Whether `--raise` would succeed now. All nodes may read a newer version while some still await their upgrade.
    fn can_be_raised(&self) -> bool {
        self.newest_dag_version > self.dag_version
            && self.checks.iter().all(|check| check.passed || check.skipped)
    }
}

fn shown(answer: &RaiseDagVersionResponse, names: &Names) -> Versions {
    let node = |node: &dag_api::admin::v1::NodeVersions| NodeLine {
        node: names.name(node.node_id),
        program: node.program_version.clone(),
        oldest_dag_version: node.oldest_dag_version,
        newest_dag_version: node.newest_dag_version,
        silent: node.silent,
    };
    Versions {
        dag_version: answer.dag_version,
        newest_dag_version: answer.newest_dag_version,
        raised: answer.changed,
        nodes: answer.nodes.iter().map(node).collect(),
        checks: answer.checks.iter().map(check).collect(),
    }
}

fn page(shown: &Versions, with_checks: bool) -> String {
    let Versions { dag_version, newest_dag_version, raised, nodes, checks } = shown;
    let mut text = match (raised, shown.can_be_raised()) {
        (true, _) => format!("The DAG has version {dag_version} now\n\n"),
        (false, true) => {
            format!(
                "The DAG has version {dag_version}; it can be raised to \
                 {newest_dag_version}\n\n"
            )
        }
        (false, false) => format!("The DAG has version {dag_version}\n\n"),
    };
    let rows = nodes.iter().map(|node| {
        let heard = if node.silent { "unreachable" } else { "" };
        let reads = match node.oldest_dag_version == node.newest_dag_version {
            true => node.newest_dag_version.to_string(),
            false => format!("{} to {}", node.oldest_dag_version, node.newest_dag_version),
        };
        [node.node.clone(), node.program.clone(), reads, heard.to_owned()]
    });
    text.push_str(&table(["NODE", "PROGRAM", "DAG VERSIONS", ""], rows));
    let is_blocked = newest_dag_version > dag_version && !shown.can_be_raised();
    if with_checks || is_blocked {
        text.push('\n');
        text.push_str(&show_checks(checks));
    }
    text
}
