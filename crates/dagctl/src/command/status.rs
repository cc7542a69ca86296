//! `dagctl status`: how the DAG is, from any single node, and how many nodes it can still lose.

mod backups;

use std::collections::BTreeMap;
use std::time::Duration;

use dag_admin::verdict::causes::Cause;
use dag_admin::verdict::{State, Verdict};
use dag_admin::view::status::{NodeLine, Shown, shown};
use dag_api::admin::v1::GetStatusResponse;

use crate::admin::{Admin, Survey};
use crate::command::{cert, copies, db, witness_logs};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, span, table};

/// How long a node that is starting is waited for, before the status says only that.
const START: Duration = Duration::from_secs(5);
/// Within this time, the other nodes notice that one has stopped.
const NOTICE: Duration = Duration::from_secs(6);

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
    let started = std::time::Instant::now() + START.min(admin.patience() / 2);
    let mut silent_since = None;
    loop {
        let survey = admin.survey().await;
        if survey.as_ref().is_ok_and(|it| it.responses[0].starting)
            && std::time::Instant::now() < started
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        let mut shown = survey.map(|it| shown(&it));
        if args.wait_healthy {
            if let Ok(shown) = &mut shown {
                shown.healthy &= is_past_doubt(shown, &mut silent_since);
            }
            match &shown {
                Ok(shown) if shown.healthy => return form.print(shown, show),
                _ if std::time::Instant::now() < end => {}
                Ok(shown) => return finish(form, shown),
                Err(failure) => return Err(unanswered(form, failure.clone())),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        let Some(pause) = args.watch else {
            return finish(form, &shown.map_err(|failure| unanswered(form, failure))?);
        };
        if form == Form::Table {
            crate::output::clear_screen();
        }
        match shown {
            Ok(shown) => form.print(&shown, show)?,
            Err(failure) => form.fail(&unanswered(form, failure)),
        }
        tokio::time::sleep(pause.max(Duration::from_secs(1))).await;
    }
}

/// A member that does not respond may have stopped a moment ago, or may only be unreachable from here. It counts as
/// healthy once the others have had time to miss it.
fn is_past_doubt(shown: &Shown, silent_since: &mut Option<std::time::Instant>) -> bool {
    let is_member = |name: &str| shown.nodes.iter().any(|node| node.name == name);
    if !shown.unanswered.iter().any(|silent| is_member(&silent.node)) {
        *silent_since = None;
        return true;
    }
    silent_since.get_or_insert_with(std::time::Instant::now).elapsed() >= NOTICE
}

/// Waits until all is well.
pub async fn wait_healthy(admin: &Admin) -> Result {
    let args = StatusArgs { watch: None, wait_healthy: true };
    run(&args, admin, Form::Quiet).await
}

/// Prints the verdict that a status begins with even if no node has responded.
fn unanswered(form: Form, failure: Failure) -> Failure {
    if form == Form::Table && failure.exit == Exit::Unreachable {
        // The failure is what counts, also if standard output is closed.
        let _ = form.print(&Verdict::of(&Survey::default()), Verdict::headline);
    }
    failure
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
        false => Failure {
            next: shown.verdict.action.command.clone(),
            ..Failure::new(Exit::Unhealthy, "The DAG is not healthy.")
        },
    }
}

/// Whether the node's own message says more than the tables: that it is no member, or that the others refuse it.
fn has_news(shown: &Shown) -> bool {
    !matches!(shown.message.as_str(), "" | GetStatusResponse::NO_NEWS)
}

fn reasons(shown: &Shown) -> Failure {
    let mut failure = unhealthy(shown).why(shown.verdict.headline());
    if shown.verdict.state == State::Unknown {
        return failure.why(&shown.message);
    }
    for warning in shown.warnings.iter().filter(|warning| warning.severity == "ERROR") {
        failure = failure.why(format!("{}: {}", warning.code, warning.message));
    }
    for database in shown.databases.iter().filter(|database| database.active.is_none()) {
        failure = failure.why(format!("database {} is not mounted on any node", database.name));
    }
    for copy in &shown.copies {
        if !copy.status.is_well() {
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
    let mut text = show_verdict(&shown.verdict);
    // The tables of a node that does not know the DAG would show everything as missing.
    if shown.verdict.state == State::Unknown {
        if shown.dag_id.is_empty() {
            let (state, node) = (shown.state, &shown.answered_by);
            text.push_str(&format!("\n\n{state}: node {node} does not belong to a DAG"));
        }
        return format!("{text}{}\n\n{}", show_causes(&shown.verdict.causes), shown.message);
    }
    text.push_str(&format!("\n\n{}", headline(shown)));
    if !shown.nodes.is_empty() {
        text.push_str(&show_programs(&shown.nodes));
        text.push_str(&format!("\n\n{}", show_nodes(&shown.nodes)));
    }
    let is_down = |name: &str| shown.nodes.iter().any(|it| it.name == name && !it.reachable);
    for silent in shown.unanswered.iter().filter(|it| !is_down(&it.node)) {
        text.push_str(&format!("\nNo status from {}: {}", silent.node, silent.why));
    }
    if !shown.databases.is_empty() {
        text.push_str(&format!("\n\n{}", db::show(&shown.databases)));
    }
    if !shown.copies.is_empty() {
        text.push_str(&format!("\n\n{}", copies::show_verified(&shown.copies)));
    }
    text.push_str(&witness_logs::show(&shown.witness_logs));
    text.push_str(&show_queues(&shown.queues));
    text.push_str(&backups::show(&shown.backups));
    if !shown.certificates.is_empty() {
        text.push_str(&format!("\n\n{}", cert::running::show(&shown.certificates)));
    }
    text.push_str(&show_causes(&shown.verdict.causes));
    if has_news(shown) {
        text.push_str(&format!("\n\n{}", shown.message));
    }
    text
}

fn show_queues(queues: &[dag_admin::view::queues::QueueLine]) -> String {
    if queues.is_empty() {
        return String::new();
    }
    let rows = queues.iter().map(|queue| {
        let [messages, deferred, held] =
            [queue.messages, queue.deferred, queue.held].map(units::show::count);
        let oldest = queue.oldest.clone().unwrap_or_else(|| "-".into());
        [queue.server.clone(), messages, deferred, held, oldest, queue.state()]
    });
    format!("\n\n{}", table(["QUEUE", "MESSAGES", "DEFERRED", "HELD", "OLDEST", "STATE"], rows))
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

fn show_verdict(verdict: &Verdict) -> String {
    let mut text = verdict.headline();
    if !verdict.action.advice.is_empty() {
        text.push_str(&format!("\nAdvice: {}", verdict.action.advice));
    }
    let is_interrupted = matches!(verdict.state, State::Outage | State::Issue);
    let outlook = verdict.outlook.iter().filter(|outlook| outlook.unreachable && is_interrupted);
    for (question, answer) in outlook.flat_map(|outlook| outlook.lines()) {
        text.push_str(&format!("\n  {question} {answer}"));
    }
    text
}

/// Each cause with its advice, and one line for each code among its consequences.
fn show_causes(causes: &[Cause]) -> String {
    let mut text = String::from(if causes.is_empty() { "" } else { "\n" });
    for Cause { severity, code, message, findings, .. } in causes {
        text.push_str(&format!("\n{severity} {code}: {message}"));
        for found in findings {
            let more = match found.count {
                1 => String::new(),
                count => format!(" (and {} more)", count - 1),
            };
            text.push_str(&format!("\n  {}: {}{more}", found.code, found.first));
        }
    }
    text
}

fn headline(shown: &Shown) -> String {
    let health = match (shown.healthy, shown.starting) {
        (true, _) => "HEALTHY",
        (false, true) => "STARTING",
        (false, false) => "NOT HEALTHY",
    };
    let last = shown.interruptions.iter().find(|it| it.name == "control");
    let last = last.and_then(|it| Some((it.last_active.as_ref()?, span(it.since_ms))));
    let leader = match (&shown.control_leader, last) {
        (Some(node), _) => format!("led by {node}"),
        (None, Some((node, ago))) => format!("has no leader (the last was {node}, {ago} ago)"),
        (None, None) => "has no leader".to_owned(),
    };
    let age = shown.age_ms.map_or("unknown".to_owned(), span);
    let stopped = shown.databases.iter().filter(|database| database.active.is_none()).count();
    let tolerance = match shown.failure_tolerance {
        _ if stopped > 0 => {
            format!("{stopped} of {} databases are not mounted", shown.databases.len())
        }
        _ if shown.verdict.state == State::Outage => "mail is not served reliably".to_owned(),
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
        let shown = shown(&Survey { responses: vec![status], ..Survey::default() });
        assert!(!shown.healthy);
        assert!(show(&shown).contains("Run dagctl dag create."));
    }
}
