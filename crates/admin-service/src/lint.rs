//! What is wrong with the layout, the settings and the machines. The rules are those of [`active_manager::lint`].

use std::sync::Arc;

use active_manager::control::ControlState;
use active_manager::lint::drift::inventory::{Inventory, Topic};
use active_manager::lint::drift::ledger::Ledger;
use active_manager::lint::drift::{Difference, Standing};
use active_manager::lint::{CODES, Code, Finding, lint, lint_callers, unreported_front_ends};
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_leader::drift::shown_acceptance;
use dag_node::cluster::drift::Survey;
use dag_node::cluster::reports::STALE;
use dag_node::node::Node;
use dag_node::request::status;

/// All findings, the weightiest first.
pub(super) async fn findings(node: &Arc<Node>) -> Result<api::LintDagResponse, Problem> {
    node.control_state()?;
    if node.is_starting() {
        return Err(status::starting());
    }
    let (survey, (callers, _)) = tokio::join!(node.compare_machines(true), node.caller_reports());
    let Survey { state, now_ms, differences } = survey?;
    let mut found = lint(&state, &node.cluster_reports(STALE));
    found.extend(lint_callers(&node.access.policy().grants, &callers));
    // Nodes of different versions are reported at once, and that finding says it all.
    let is_upgrading = found.iter().any(|it| it.code == Code::VersionsDiffer);
    let mut findings: Vec<_> =
        found.iter().map(|it| (it.code, shown(it, it.is_informational(&state)))).collect();
    findings.extend(unreported_front_ends(&callers).map(|it| (it.code, shown(&it, true))));
    let due = differences.iter().filter(|it| !matches!(it.standing, Standing::Pending(_)));
    let due = due.filter(|it| !is_upgrading || it.finding.code != Code::VersionsDiffer);
    findings.extend(due.map(|it| (it.finding.code, finding_of(it))));
    findings.sort_by_key(|(code, _)| *code);
    let acceptances = state.drift.acceptances.iter();
    let drift = api::DriftReport {
        acceptances: acceptances.map(|it| shown_acceptance(it, &differences, now_ms)).collect(),
        differences: differences.iter().map(|it| shown_difference(it, now_ms)).collect(),
        machines: node.with_ledger(move |_, ledger| machines(&state, ledger, now_ms)).await?,
    };
    Ok(api::LintDagResponse {
        findings: findings.into_iter().map(|(_, finding)| finding).collect(),
        age: Some(node.age()),
        node_id: node.id().0,
        codes: CODES.iter().map(|(_, name, _)| (*name).into()).collect(),
        drift: Some(drift),
    })
}

fn shown(finding: &Finding, informational: bool) -> api::LintFinding {
    api::LintFinding {
        informational,
        code: finding.code.name().into(),
        subject: finding.subject.clone(),
        node_id: finding.node.map_or(0, |node| node.0),
        database_id: finding.database.map_or(0, |database| database.0),
        found: finding.found.clone(),
        why: finding.code.why().into(),
        advice: finding.advice.clone(),
        ..api::LintFinding::default()
    }
}

fn finding_of(difference: &Difference) -> api::LintFinding {
    let mut finding = shown(&difference.finding, difference.standing != Standing::Open);
    if difference.standing != Standing::Informational {
        finding.difference_id.clone_from(&difference.id);
    }
    if let Standing::Accepted(until_ms) = difference.standing {
        finding.accepted_until_ms = until_ms;
    }
    finding
}

fn shown_difference(difference: &Difference, now_ms: u64) -> api::Difference {
    let (state, due_in_ms) = match difference.standing {
        Standing::Pending(due_in_ms) => (api::DifferenceState::Pending, due_in_ms),
        Standing::Open => (api::DifferenceState::Open, 0),
        Standing::Accepted(_) => (api::DifferenceState::Accepted, 0),
        Standing::Informational => (api::DifferenceState::Informational, 0),
    };
    api::Difference {
        id: difference.id.clone(),
        code: difference.finding.code.name().into(),
        subject: difference.finding.subject.clone(),
        found: difference.finding.found.clone(),
        state: state.into(),
        age_ms: now_ms.saturating_sub(difference.since_ms),
        due_in_ms,
    }
}

fn machines(state: &ControlState, ledger: &Ledger, now_ms: u64) -> Vec<api::ComparedMachine> {
    let machine = |name: &str, kind: &str, group: &str, inventory: Option<&Inventory>| {
        let program = inventory.and_then(|it| it.items_of(Topic::Program).next());
        api::ComparedMachine {
            name: name.into(),
            kind: kind.into(),
            group: group.into(),
            age_ms: inventory.map(|it| now_ms.saturating_sub(it.taken_ms)),
            unknown: inventory.is_none_or(|it| it.is_old(now_ms) || it.is_shared(now_ms)),
            program: program.map(|item| item.value.clone()).unwrap_or_default(),
        }
    };
    let nodes = state.nodes.iter().map(|node| {
        let kind = if node.witness { "witness" } else { "data node" };
        machine(&node.name, kind, &node.site, ledger.of_node(node.id()))
    });
    let gateways = ledger.gateways().map(|it| machine(&it.gateway, "gateway", &it.group, Some(it)));
    nodes.chain(gateways).collect()
}
