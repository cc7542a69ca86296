//! The page of one node.

use askama::Template;
use dag_admin::view::gates;
use dag_api::admin::v1::GateState;

use super::dag::{Action, Dag, Finding, Group, Node};
use super::grid;
use crate::console::Visit;
use crate::layout::{Frame, Icon, Mark, fragments};
use crate::links;
use crate::watch::Snapshot;
use crate::web::{Markup, Outcome, Refusal, link_with, printable};
use crate::words;

/// The page lists this many of the node's databases.
const ROWS: usize = 20;

#[derive(Template)]
#[template(path = "view/node.html")]
struct One {
    frame: Frame,
    name: String,
    condition: Mark,
    intro: String,
    actions: Vec<Action>,
    findings: Vec<Finding>,
    facts: Vec<(&'static str, Markup)>,
    /// The table, and the link to the full list. None on a node without copies.
    databases: Option<(Markup, Action)>,
}

pub async fn one(visit: Visit) -> Outcome {
    let name = visit.parameter("name");
    let page =
        |frame, snapshot: &Snapshot| One::of(frame, snapshot, name, |it| visit.person.may(it));
    fragments::serve(&visit, |_| name.to_owned(), page).await
}

impl One {
    fn of(
        frame: Frame,
        snapshot: &Snapshot,
        name: &str,
        may: impl Fn(&'static str) -> bool,
    ) -> Result<Self, Refusal> {
        let dag = Dag::required(snapshot)?;
        let exact = dag.nodes.iter().find(|node| node.name == name);
        let node = exact.or(dag.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name)));
        let node = node.ok_or_else(|| {
            let known: Vec<&str> = dag.nodes.iter().map(|node| node.name).collect();
            Refusal::not_found(format!("The node {name} is not known."))
                .why(format!("The DAG's nodes were {} {}.", words::listed(&known), dag.ago(0)))
                .next("The overview links to each of them.")
        })?;
        let mut actions = Vec::new();
        let is_drained = node.status.maintenance == "drained";
        let has_active = dag.databases().any(|it| it.active == node.id);
        if may("PlanDrain") && dag.is_live && !node.status.witness && (!is_drained || has_active) {
            actions.push(Action::new("Plan drain…", &links::drain(node.name)));
        }
        if may("ChangeActivation") && dag.is_live && is_drained {
            actions.push(Action::new(
                "Undrain…",
                &links::with_query(links::UNDRAIN, &[("node", node.name)]),
            ));
        }
        let takes_over = dag.status.sites.len() > 1
            && !node.status.witness
            && !dag
                .databases()
                .any(|it| dag.node(it.active).is_some_and(|active| active.site == node.site));
        if may("PlanSiteActivation") && dag.is_live && takes_over && node.status.reachable {
            actions.push(Action::new(
                format!("Plan activation of {}…", node.site),
                &links::activation(node.site),
            ));
        }
        for (method, text, path, key) in [
            ("GetCounters", "Show graphs", "/graphs", "source"),
            ("ListEvents", "Show in the timeline", "/timeline", "q"),
        ] {
            let href = link_with(path, &[(key, node.name)]);
            actions.extend(may(method).then(|| Action { text: text.to_owned(), href }));
        }
        let is_here = |group: &&Group| group.copies.iter().any(|copy| copy.node_id == node.id);
        let groups: Vec<&Group> = dag.groups.iter().filter(is_here).collect();
        let all = Action {
            text: format!("List all {}", words::count(groups.len() as u64)),
            href: link_with("/databases", &[("node", node.name)]),
        };
        let table = || grid::of(&dag, &groups[..groups.len().min(ROWS)]);
        let kind = if node.status.witness { "The witness" } else { "A data node" };
        let facts = facts(&dag, node).into_iter().filter(|(_, value)| !value.is_empty());
        Ok(Self {
            frame,
            name: printable(node.name),
            condition: match dag.condition(node) {
                now if dag.is_live => now,
                last => Icon::UNKNOWN.with(format!("Last known: {}", last.word.to_lowercase())),
            },
            intro: format!("{kind} in {}.", node.site),
            actions,
            findings: dag.findings(dag.status.warnings.iter().filter(|it| it.node_id == node.id)),
            facts: facts.map(|(term, value)| (term, words::prose(&value))).collect(),
            databases: (!groups.is_empty()).then(table).transpose()?.map(|table| (table, all)),
        })
    }
}

/// Those with an empty value do not apply.
fn facts(dag: &Dag, node: &Node) -> Vec<(&'static str, String)> {
    let status = node.status;
    let unanswered = dag.snapshot.unanswered.iter().find(|it| it.node == node.name);
    let votes = dag.status.control.as_ref().is_some_and(|it| it.voters.contains(&node.id));
    let control = match votes {
        _ if dag.leader().is_some_and(|leader| leader.id == node.id) => "leader",
        true => "voter",
        false => "does not vote",
    };
    let mut facts = vec![
        ("Last contact with the DAG", dag.ago(status.last_heard_ms)),
        ("Contact with this console", unanswered.map_or_else(String::new, |it| it.why.clone())),
        ("Control group", control.to_owned()),
    ];
    if let Some(gate) = node.gate.filter(|_| !status.witness) {
        let (since, reported) = (words::span(gate.since_ms), dag.ago(gate.age_ms));
        let state = match gates::known_state(gate) {
            GateState::Open => format!("open for {since}, reported {reported}"),
            GateState::Closed => format!("closed for {since}, reported {reported}"),
            _ => "unknown".to_owned(),
        };
        facts.extend([
            ("Gate (permission to serve)", state),
            ("Why it is closed", gate.closed_because.clone()),
            ("Why it requests no lease", gate.silent_because.clone()),
            ("Why a lease was denied", gate.refused_because.clone()),
        ]);
    }
    if !status.witness {
        let active = dag.databases().filter(|it| it.active == node.id).count() as u64;
        let limit = match status.maximum_active {
            0 => String::new(),
            limit => format!(" (at most {limit})"),
        };
        facts.push(("Active databases", format!("{}{limit}", words::count(active))));
    }
    facts.extend([
        ("Maintenance", status.maintenance.clone()),
        ("Version", status.version.clone()),
        ("Address for operators", status.admin_address.clone()),
        ("Address for gateways", status.api_address.clone()),
        ("Address for nodes", status.peer_address.clone()),
    ]);
    facts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::sample::{self, text};

    #[test]
    fn many_findings_of_one_kind_are_shown_as_one() {
        let mut status = sample::without_alpha(3, 500);
        status.warnings.iter_mut().for_each(|it| it.node_id = 1);
        let page =
            One::of(Frame::default(), &sample::snapshot(vec![status]), "a1", |_| true).unwrap();
        assert_eq!(page.findings.len(), 1);
        assert!(text(&page).contains("There are 499 more like it."));
    }

    #[test]
    fn a_lost_node_shows_its_last_contact_and_a_witness_cannot_be_drained() {
        let snapshot = sample::snapshot(vec![sample::without_alpha(3, 2)]);
        let page = |name| One::of(Frame::default(), &snapshot, name, |_| true);
        let lost = text(&page("A1").unwrap());
        assert!(lost.contains("a1 Unreachable") && lost.contains("Plan drain…"), "{lost}");
        assert!(lost.contains("Last contact with the DAG 6 min ago"), "{lost}");
        assert!(!text(&page("w").unwrap()).contains("Plan drain"));
        assert_eq!(page("a3").err().unwrap().code, "not-found");
    }
}
