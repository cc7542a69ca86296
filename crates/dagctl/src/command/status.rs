//! `dagctl status`: how the DAG is, from any single node, and how many nodes it can still lose.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_api::admin::v1::{CopyStatus, GetStatusResponse, NodeState, Severity};
use dag_types::DatabaseId;
use serde::Serialize;

use crate::admin::Admin;
use crate::command::copies::{self, CopyLine};
use crate::command::db::{self, DatabaseLine};
use crate::command::gate;
use crate::command::local::node_state;
use crate::command::witness_logs::{self, WitnessLine};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, hex, span, table};

/// Errors that pass by themselves when all nodes have started.
const OF_A_START: [&str; 9] = [
    "WITNESS_NOT_VOTING",
    "GATE_CLOSED",
    "NO_CONTROL_LEADER",
    "CONTROL_MAJORITY_AT_RISK",
    "DIRECTORY_NOT_MOUNTED",
    "DATABASE_NOT_MOUNTED",
    "DATABASE_MAJORITY_LOST",
    "DATABASE_REDUNDANCY",
    "COPY_DISCONNECTED",
];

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

/// A node's line.
#[derive(Debug, Serialize)]
pub struct NodeLine {
    node_id: u64,
    name: String,
    site: String,
    witness: bool,
    reachable: bool,
    last_heard_ms: u64,
    /// Its gate, as it last said: open, closed, none (a witness), unknown.
    gate: &'static str,
    active_copies: u32,
    copies: u32,
    boot_counter: u64,
    insecure: bool,
    /// Where front ends reach it.
    clients: String,
    /// What keeps active copies away by a person's wish: drained, blocked; empty: nothing.
    maintenance: String,
    /// It started a moment ago and may not serve yet.
    starting: bool,
    /// Its program's; empty: it has not said yet.
    version: String,
    /// What that was built from.
    commit: String,
}

/// Something that is wrong, or soon will be.
#[derive(Debug, Serialize)]
struct WarningLine {
    code: String,
    severity: &'static str,
    message: String,
    node: Option<String>,
}

/// The whole answer.
#[derive(Debug, Serialize)]
pub struct Shown {
    healthy: bool,
    /// It is not healthy yet, and nothing but a start a moment ago is the cause.
    starting: bool,
    answered_by: String,
    state: &'static str,
    age_ms: Option<u64>,
    dag_name: String,
    dag_id: String,
    lineage_epoch: Option<u64>,
    control_leader: Option<String>,
    control_voters: Vec<String>,
    /// How many more nodes may be lost, whichever they are, before a database stops.
    failure_tolerance: Option<u64>,
    nodes: Vec<NodeLine>,
    databases: Vec<DatabaseLine>,
    copies: Vec<CopyLine>,
    witness_logs: Vec<WitnessLine>,
    warnings: Vec<WarningLine>,
    message: String,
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

fn is_well(status: &str) -> bool {
    ["Mounted", "Healthy", "SeedingSource"].contains(&status)
}

/// The leader of the control group. A node remembers the last one, over a restart too: one that it hears neither as
/// a node nor in that group is none.
fn control_leader(status: &GetStatusResponse) -> Option<u64> {
    use CopyStatus::{DisconnectedAndHealthy, DisconnectedAndResynchronizing};
    let leader = status.control.as_ref().map(|it| it.leader_node).filter(|node| *node != 0)?;
    let own = status.answered_by.as_ref().map(|node| node.node_id);
    let is_disconnected = status.copies.iter().any(|copy| {
        (copy.database_id, Some(copy.node_id)) == (DatabaseId::CONTROL.0, own)
            && matches!(copy.status(), DisconnectedAndHealthy | DisconnectedAndResynchronizing)
    });
    let mut silent = status.nodes.iter().filter(|node| !node.reachable).flat_map(|it| &it.node);
    let is_lost = is_disconnected && silent.any(|node| node.node_id == leader);
    (!is_lost).then_some(leader)
}

/// A status as people see it.
pub fn shown(status: &GetStatusResponse) -> Shown {
    let names = Names::of(status);
    let control = status.control.clone().unwrap_or_default();
    let mut shown = Shown {
        healthy: false,
        starting: false,
        answered_by: status.answered_by.as_ref().map_or(String::new(), |node| node.name.clone()),
        state: node_state(status.state()),
        age_ms: status.age.as_ref().map(|age| age.age_ms),
        dag_name: status.dag_name.clone(),
        dag_id: hex(&status.dag_id),
        lineage_epoch: status.lineage.as_ref().map(|lineage| lineage.epoch),
        control_leader: control_leader(status).map(|node| names.name(node)),
        control_voters: names.list(&control.voters),
        failure_tolerance: failure_tolerance(status),
        nodes: node_lines(status),
        databases: status.databases.iter().map(|database| db::line(database, &names)).collect(),
        copies: status.copies.iter().map(|copy| copies::line(copy, &names)).collect(),
        witness_logs: status
            .witness_logs
            .iter()
            .map(|log| witness_logs::line(log, &names))
            .collect(),
        warnings: warning_lines(status, &names),
        message: status.message.clone(),
    };
    shown.healthy = status.state() == NodeState::Member
        && shown.control_leader.is_some()
        && shown.nodes.iter().all(|node| node.reachable)
        && shown.databases.iter().all(|database| database.active.is_some())
        && shown.copies.iter().all(|copy| is_well(&copy.status))
        && status.witness_logs.iter().all(|log| log.running && log.voter)
        && shown.warnings.iter().all(|warning| warning.severity != "ERROR");
    let errors = shown.warnings.iter().filter(|warning| warning.severity == "ERROR");
    shown.starting = !shown.healthy
        && shown.nodes.iter().any(|node| node.starting)
        && shown.nodes.iter().all(|node| node.reachable)
        && errors.map(|error| error.code.as_str()).all(|code| OF_A_START.contains(&code));
    shown
}

/// The smallest number, over all databases, of voting copies that may still be lost.
fn failure_tolerance(status: &GetStatusResponse) -> Option<u64> {
    let spare = |database: &dag_api::admin::v1::Database| {
        let well = status.copies.iter().filter(|copy| {
            let serves = matches!(copy.status(), CopyStatus::Mounted | CopyStatus::Healthy);
            copy.database_id == database.database_id && copy.voter && serves
        });
        let needed = database.voters.len() / 2 + 1;
        let witness = status
            .witness_logs
            .iter()
            .filter(|log| log.database_id == database.database_id && log.running && log.voter);
        (well.count() + witness.count()).saturating_sub(needed) as u64
    };
    status.databases.iter().map(spare).min()
}

/// The nodes as a status has them.
pub fn node_lines(status: &GetStatusResponse) -> Vec<NodeLine> {
    let line = |node: &dag_api::admin::v1::NodeStatus| {
        let identity = node.node.clone().unwrap_or_default();
        NodeLine {
            node_id: identity.node_id,
            name: identity.name,
            site: identity.site,
            witness: node.witness,
            reachable: node.reachable,
            gate: gate_of(status, identity.node_id),
            last_heard_ms: node.last_heard_ms,
            active_copies: node.active_copies,
            copies: node.copies,
            boot_counter: identity.boot_counter,
            insecure: node.insecure,
            clients: node.api_address.clone(),
            maintenance: node.maintenance.clone(),
            starting: status.gates.iter().any(|it| it.node_id == identity.node_id && it.starting),
            version: node.version.clone(),
            commit: node.commit.clone(),
        }
    };
    status.nodes.iter().map(line).collect()
}

fn gate_of(status: &GetStatusResponse, node: u64) -> &'static str {
    let known = status.gates.iter().find(|gate| gate.node_id == node);
    known.map_or("unknown", |gate| gate::state_name(gate::known_state(gate)))
}

fn warning_lines(status: &GetStatusResponse, names: &Names) -> Vec<WarningLine> {
    let line = |warning: &dag_api::admin::v1::Warning| WarningLine {
        code: warning.code.clone(),
        severity: match warning.severity() {
            Severity::Error => "ERROR",
            Severity::Warning | Severity::Unspecified => "WARNING",
        },
        message: warning.message.clone(),
        node: (warning.node_id != 0).then(|| names.name(warning.node_id)),
    };
    status.warnings.iter().map(line).collect()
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
    use super::*;
    use dag_api::admin::v1::{Database, DatabaseCopy};

    fn copy(node: u64, status: CopyStatus) -> DatabaseCopy {
        DatabaseCopy {
            database_id: 16,
            node_id: node,
            status: status.into(),
            voter: true,
            ..DatabaseCopy::default()
        }
    }

    #[test]
    fn failure_tolerance_counts_copies_that_could_take_over() {
        let mut status = GetStatusResponse {
            databases: vec![Database {
                database_id: 16,
                voters: vec![1, 2, 3],
                ..Database::default()
            }],
            copies: vec![
                copy(1, CopyStatus::Mounted),
                copy(2, CopyStatus::Healthy),
                copy(3, CopyStatus::Healthy),
            ],
            ..GetStatusResponse::default()
        };
        assert_eq!(failure_tolerance(&status), Some(1));
        status.copies[2].set_status(CopyStatus::Failed);
        assert_eq!(failure_tolerance(&status), Some(0));
        assert_eq!(failure_tolerance(&GetStatusResponse::default()), None);
    }

    #[test]
    fn a_control_leader_that_is_only_remembered_is_none() {
        use CopyStatus::{DisconnectedAndHealthy, Healthy};
        use dag_api::admin::v1::{ControlGroupStatus, NodeIdentity, NodeStatus};
        let node = |node_id| Some(NodeIdentity { node_id, ..NodeIdentity::default() });
        for (own, reachable, leader) in [
            (DisconnectedAndHealthy, false, None),
            (DisconnectedAndHealthy, true, Some(1)),
            (Healthy, false, Some(1)),
        ] {
            let status = GetStatusResponse {
                answered_by: node(2),
                control: Some(ControlGroupStatus { leader_node: 1, ..Default::default() }),
                nodes: vec![NodeStatus { node: node(1), reachable, ..NodeStatus::default() }],
                copies: vec![DatabaseCopy { database_id: DatabaseId::CONTROL.0, ..copy(2, own) }],
                ..GetStatusResponse::default()
            };
            assert_eq!(control_leader(&status), leader, "{own:?}, {reachable}");
        }
    }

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
    fn a_start_hides_no_error_that_stays() {
        use dag_api::admin::v1::{GateStatus, NodeIdentity, NodeStatus, Warning};
        let error = |code: &str| Warning {
            code: code.into(),
            severity: Severity::Error.into(),
            ..Warning::default()
        };
        let node = NodeIdentity { node_id: 1, name: "a1".into(), ..NodeIdentity::default() };
        let mut status = GetStatusResponse {
            state: NodeState::Member.into(),
            nodes: vec![NodeStatus { node: Some(node), reachable: true, ..NodeStatus::default() }],
            gates: vec![GateStatus { node_id: 1, starting: true, ..GateStatus::default() }],
            warnings: vec![error("GATE_CLOSED")],
            ..GetStatusResponse::default()
        };
        assert!(shown(&status).starting);
        status.warnings.push(error("COPY_FAILED"));
        assert!(!shown(&status).starting);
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
