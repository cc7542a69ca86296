//! `dagctl gate explain`: why a node may or may not serve, from any single node, without a quorum.

use dag_admin::verdict::Verdict;
use dag_admin::view::gates::{ConfirmationLine, GateLine, known_state, line};
use dag_api::admin::v1::{GateState, GateStatus};
use serde::Serialize;

use crate::admin::{Admin, Survey};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::{Form, span};

/// The gates.
#[derive(Debug, clap::Subcommand)]
pub enum Gate {
    /// Explain why each node's gate is open or closed, and what to do about it
    Explain {
        /// Explain only this node's gate
        node: Option<String>,
    },
}

/// The whole answer.
#[derive(Debug, Serialize)]
struct Shown {
    answered_by: String,
    gates: Vec<GateLine>,
}

/// Shows the gates; ends with code 3 where one that holds databases is not known to be open.
pub async fn run(gate: Gate, admin: &Admin, form: Form) -> Result {
    let Gate::Explain { node } = gate;
    let status = admin.get_status().await?;
    let names = Names::of(&status);
    let node = node.map(|node| names.number(&node)).transpose()?;
    let wanted = |gate: &&GateStatus| node.is_none_or(|node| node == gate.node_id);
    let gates = status.gates.iter().filter(wanted).map(|gate| line(gate, &names));
    let own = status.answered_by.as_ref().map_or(0, |node| node.node_id);
    let shown = Shown { answered_by: names.name(own), gates: gates.collect() };
    form.print(&shown, show)?;
    let closed = |line: &&GateLine| !matches!(line.state, "open" | "none");
    let closed: Vec<&str> =
        shown.gates.iter().filter(closed).map(|line| line.node.as_str()).collect();
    if closed.is_empty() {
        return Ok(());
    }
    let failure =
        Failure::new(Exit::Unhealthy, format!("Not known to be open: {}.", closed.join(", ")));
    let is_any_open = status.gates.iter().any(|gate| known_state(gate) == GateState::Open);
    let verdict = Verdict::of(&Survey { responses: vec![status], unanswered: Vec::new() });
    Err(match verdict.causes.first().filter(|cause| cause.needs_operator && !is_any_open) {
        Some(cause) => {
            Failure { next: cause.action.command.clone(), ..failure.why(&cause.message) }
        }
        None => failure,
    })
}

fn show(shown: &Shown) -> String {
    let mut text = format!("As seen by {}:\n", shown.answered_by);
    for line in &shown.gates {
        text.push_str(&paragraph(line));
    }
    text
}

fn paragraph(line: &GateLine) -> String {
    let mut text = format!("\n{}: ", line.node);
    match line.state {
        "open" => text.push_str(&format!(
            "open for {}, opening {}, {} left",
            span(line.since_ms),
            line.opening.as_deref().unwrap_or("-"),
            span(line.left_ms.unwrap_or(0))
        )),
        "closed" => text.push_str(&format!("closed for {}", span(line.since_ms))),
        "none" => text.push_str("a witness serves no databases and has no gate"),
        _ => text.push_str(
            "unknown: the node has not reported recently, and its lease has expired unless it was \
             renewed",
        ),
    }
    text.push_str(&format!(" (reported {} ago)\n", span(line.age_ms)));
    for (head, words) in [
        ("why", &line.closed_because),
        ("not requesting a grant", &line.silent_because),
        ("the control leader responded", &line.refused_because),
    ] {
        if let Some(words) = words {
            text.push_str(&format!("  {head}: {words}\n"));
        }
    }
    if let Some(known) = &line.confirmation {
        text.push_str(&confirmed(known));
    }
    text
}

fn confirmed(known: &ConfirmationLine) -> String {
    let may = if known.holds { "may" } else { "may not" };
    let mut text = format!("  leads the control group and {may} grant: {}\n", known.message);
    if let Some(holder) = &known.holder {
        text.push_str(&format!("    {holder} holds a grant of this lineage\n"));
    }
    for site in &known.sites {
        let silent = if site.silent.is_empty() {
            String::new()
        } else {
            format!(", unreachable: {}", site.silent.join(", "))
        };
        let heard = if site.heard.is_empty() { "none".into() } else { site.heard.join(", ") };
        text.push_str(&format!("    site {}: reachable: {heard}{silent}\n", site.site));
    }
    text
}

#[cfg(test)]
mod tests {
    use dag_admin::view::gates::confirmation;
    use dag_api::admin::v1::{GateConfirmation, GateState};

    use super::*;

    #[test]
    fn a_closed_gate_is_explained_with_every_reason() {
        let gate = GateStatus {
            node_id: 2,
            state: GateState::Closed.into(),
            since_ms: 12_000,
            closed_because: "the lease ended".into(),
            silent_because: "it knows no control leader".into(),
            ..GateStatus::default()
        };
        let text = paragraph(&line(&gate, &Names::default()));
        for part in ["closed for 12.0 s", "why: the lease ended", "a grant: it knows"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_control_leader_that_may_not_grant_names_the_silent_nodes() {
        let voice = dag_api::admin::v1::SiteVoice {
            site: "beta".into(),
            heard: vec![],
            silent: vec![3, 4],
            enough: false,
        };
        let known = GateConfirmation { sites: vec![voice], ..GateConfirmation::default() };
        let text = confirmed(&confirmation(&known, &Names::default()));
        assert!(text.contains("may not grant"), "{text}");
        assert!(text.contains("site beta: reachable: none, unreachable: 3, 4"), "{text}");
    }
}
