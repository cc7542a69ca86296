//! `dagctl status`: how the DAG is, from any single node, and how many nodes it can still lose.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_admin::view::status::{NodeLine, Shown, WarningLine, is_well, shown};

use crate::admin::Admin;
use crate::command::{copies, db, witness_logs};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, span, table};

/// How the status is shown.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct StatusArgs {
    /// Refresh the status at this interval, for example 10s or 1m, or every 2s if no value is
    /// given. A number without a unit means seconds
    #[arg(
        short,
        long,
        value_name = "TIME",
        num_args = 0..=1,
        default_missing_value = "2s",
        value_parser = units::duration::seconds
    )]
    watch: Option<Duration>,
    /// Wait until the DAG is healthy, for at most --timeout, and then exit with code 0
    #[arg(long, alias = "exit-when-healthy")]
    wait_healthy: bool,
}

/// Shows the status once, again and again, or until all is well.
pub async fn run(args: &StatusArgs, admin: &Admin, form: Form) -> Result {
    let end = std::time::Instant::now() + admin.patience();
    loop {
        let shown = admin.get_statuses().await.map(|all| shown(&all[0]));
        if args.wait_healthy {
            match &shown {
                Ok(shown) if shown.healthy => return form.print(shown, show),
                _ if std::time::Instant::now() < end => {}
                Ok(shown) => return finish(form, shown),
                Err(failure) => return Err(failure.clone()),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        let Some(pause) = args.watch else { return finish(form, &shown?) };
        if form == Form::Table {
            crate::output::clear_screen();
        }
        match shown {
            Ok(shown) => form.print(&shown, show)?,
            Err(failure) => form.fail(&failure),
        }
        tokio::time::sleep(pause.max(Duration::from_secs(1))).await;
    }
}

/// Waits until all is well.
pub async fn wait_healthy(admin: &Admin) -> Result {
    let args = StatusArgs { watch: None, wait_healthy: true };
    run(&args, admin, Form::Quiet).await
}

fn finish(form: Form, shown: &Shown) -> Result {
    form.print(shown, show)?;
    match (shown.healthy, form) {
        (true, _) => Ok(()),
        // Why stands on the screen already.
        (false, Form::Table) => Err(unhealthy(shown)),
        (false, Form::Json | Form::Quiet) => Err(reasons(shown)),
    }
}

fn unhealthy(shown: &Shown) -> Failure {
    match shown.starting {
        true => Failure::new(Exit::Unhealthy, "The DAG is starting; this takes a few seconds.")
            .next("dagctl status --wait-healthy"),
        false => Failure::new(Exit::Unhealthy, "The DAG is not healthy."),
    }
}

/// Whether the node's own message says more than the tables: that it is no member, or that the others refuse it.
fn has_news(shown: &Shown) -> bool {
    !matches!(shown.message.as_str(), "" | "Member.")
}

fn reasons(shown: &Shown) -> Failure {
    let mut failure = unhealthy(shown);
    for warning in shown.warnings.iter().filter(|warning| warning.severity == "ERROR") {
        failure = failure.why(format!("{}: {}", warning.code, warning.message));
    }
    for database in shown.databases.iter().filter(|database| database.active.is_none()) {
        failure = failure.why(format!("database {} is not mounted on any node", database.name));
    }
    for copy in &shown.copies {
        if !is_well(&copy.status) {
            failure = failure.why(format!("{}\\{} is {}", copy.database, copy.node, copy.status));
        }
    }
    let lost = shown.nodes.iter().filter(|node| !node.reachable);
    for node in lost {
        failure = failure.why(format!("node {} is not responding", node.name));
    }
    if has_news(shown) {
        failure = failure.why(&shown.message);
    }
    failure
}

/// The status on a screen.
pub fn show(shown: &Shown) -> String {
    let mut text = headline(shown);
    if !shown.nodes.is_empty() {
        text.push_str(&show_programs(&shown.nodes));
        text.push_str(&format!("\n\n{}", show_nodes(&shown.nodes)));
    }
    if !shown.databases.is_empty() {
        text.push_str(&format!("\n\n{}", db::show(&shown.databases)));
    }
    if !shown.copies.is_empty() {
        text.push_str(&format!("\n\n{}", copies::show(&shown.copies)));
    }
    text.push_str(&witness_logs::show(&shown.witness_logs));
    // The state of a node that starts says it.
    let is_start = |warning: &&WarningLine| {
        let node = shown.nodes.iter().find(|node| Some(&node.name) == warning.node.as_ref());
        warning.code == "GATE_CLOSED" && node.is_some_and(|node| node.starting)
    };
    let warnings: Vec<_> = shown.warnings.iter().filter(|it| !is_start(it)).collect();
    text.push_str(&show_warnings(&warnings));
    if has_news(shown) {
        text.push_str(&format!("\n\n{}", shown.message));
    }
    text
}

/// What the nodes run: one version, or each with its nodes while they are upgraded.
fn show_programs(nodes: &[NodeLine]) -> String {
    let mut programs = BTreeMap::<String, Vec<&str>>::new();
    for node in nodes.iter().filter(|node| !node.version.is_empty()) {
        let program = match node.commit.as_str() {
            "" => node.version.clone(),
            commit => format!("{} ({commit})", node.version),
        };
        programs.entry(program).or_default().push(&node.name);
    }
    let told: Vec<String> = match programs.len() {
        0 => return String::new(),
        1 => programs.into_keys().collect(),
        _ => programs.iter().map(|(it, on)| format!("{it} on {}", on.join(" "))).collect(),
    };
    format!("\nholdfastd {}", told.join(", "))
}

/// With a site a hundred databases may be lost, each for the same reason: a few lines tell it.
fn show_warnings(warnings: &[&WarningLine]) -> String {
    const OF_A_CODE: usize = 3;
    let mut text = String::new();
    for alike in warnings.chunk_by(|one, next| one.code == next.code) {
        for WarningLine { severity, code, message, .. } in alike.iter().take(OF_A_CODE) {
            text.push_str(&format!("\n{severity} {code}: {message}"));
        }
        if let Some(more) = alike.len().checked_sub(OF_A_CODE).filter(|more| *more > 0) {
            let code = &alike[0].code;
            text.push_str(&format!(
                "\n  and {more} more {code}; `dagctl status -o json` lists all"
            ));
        }
    }
    text
}

fn headline(shown: &Shown) -> String {
    if shown.dag_id.is_empty() {
        return format!("{}: node {} does not belong to a DAG", shown.state, shown.answered_by);
    }
    let health = match (shown.healthy, shown.starting) {
        (true, _) => "HEALTHY",
        (false, true) => "STARTING",
        (false, false) => "NOT HEALTHY",
    };
    let leader = shown.control_leader.as_ref();
    let leader = leader.map_or("has no leader".to_owned(), |node| format!("led by {node}"));
    let age = shown.age_ms.map_or("unknown".to_owned(), span);
    let tolerance = match shown.failure_tolerance {
        Some(spare) => format!("each database can lose {spare} more of its voting copies"),
        None => "no database yet".to_owned(),
    };
    format!(
        "DAG {} ({}): {health}; {tolerance}\ncontrol group {leader}, voters {}; \
         as seen by {}, {age} old",
        shown.dag_name,
        shown.dag_id.get(..8).unwrap_or(&shown.dag_id),
        shown.control_voters.join(" "),
        shown.answered_by,
    )
}

fn state(node: &NodeLine) -> String {
    let state = match (node.reachable, node.starting) {
        (false, _) => "DOWN",
        (true, true) => "starting",
        (true, false) => "up",
    };
    let also = if node.maintenance.is_empty() { "" } else { ", " };
    format!("{state}{also}{}", node.maintenance)
}

/// Nodes as a table.
pub fn show_nodes(nodes: &[NodeLine]) -> String {
    let rows = nodes.iter().map(|node| {
        [
            node.name.clone(),
            node.site.clone(),
            if node.witness { "witness" } else { "data" }.to_owned(),
            state(node),
            span(node.last_heard_ms),
            node.gate.to_owned(),
            format!("{}/{}", node.active_copies, node.copies),
            node.boot_counter.to_string(),
            node.clients.clone(),
            if node.insecure { "INSECURE" } else { "" }.to_owned(),
        ]
    });
    table(
        ["NODE", "SITE", "KIND", "STATE", "HEARD", "GATE", "ACTIVE/COPIES", "BOOTS", "CLIENTS", ""],
        rows,
    )
}

#[cfg(test)]
mod tests {
    use dag_admin::view::status::node_lines;
    use dag_api::admin::v1::{GetStatusResponse, NodeState};

    use super::*;

    #[test]
    fn what_is_wrong_with_many_databases_is_told_of_a_few() {
        let warning = |code: &str, number: usize| WarningLine {
            code: code.into(),
            severity: "ERROR",
            message: format!("DB{number} is mounted nowhere"),
            node: None,
        };
        let mut warnings: Vec<_> = (1..=3).map(|number| warning("NOT_MOUNTED", number)).collect();
        let show_warnings = |all: &[WarningLine]| show_warnings(&all.iter().collect::<Vec<_>>());
        assert_eq!(show_warnings(&warnings).lines().count(), 4, "an empty one, and three");
        warnings.extend((4..=100).map(|number| warning("NOT_MOUNTED", number)));
        warnings.push(warning("DISK_LOW", 7));
        let text = show_warnings(&warnings);
        assert!(text.contains("DB3 is") && !text.contains("DB4 is"), "{text}");
        assert!(text.contains("and 97 more NOT_MOUNTED") && text.contains("DISK_LOW"), "{text}");
    }

    #[test]
    fn programs_are_told_once_or_with_their_nodes() {
        let node = |name: &str, version: &str, commit: &str| dag_api::admin::v1::NodeStatus {
            node: Some(dag_api::admin::v1::NodeIdentity {
                name: name.into(),
                ..Default::default()
            }),
            version: version.into(),
            commit: commit.into(),
            ..Default::default()
        };
        let told = |nodes: Vec<_>| {
            show_programs(&node_lines(&GetStatusResponse { nodes, ..Default::default() }))
        };
        let (one, two) = (node("n1", "0.2.0", "c0ffee"), node("n2", "0.1.0", ""));
        assert_eq!(told(vec![one.clone(), node("n3", "", "")]), "\nholdfastd 0.2.0 (c0ffee)");
        assert_eq!(told(vec![one, two]), "\nholdfastd 0.1.0 on n2, 0.2.0 (c0ffee) on n1");
        assert_eq!(told(vec![node("n3", "", "")]), "");
    }

    #[test]
    fn a_status_without_a_dag_is_not_healthy_and_shows_what_the_node_says() {
        let status = GetStatusResponse {
            state: NodeState::Unprovisioned.into(),
            message: "Run dagctl dag create.".into(),
            ..GetStatusResponse::default()
        };
        let shown = shown(&status);
        assert!(!shown.healthy);
        assert!(show(&shown).contains("Run dagctl dag create."));
    }
}
