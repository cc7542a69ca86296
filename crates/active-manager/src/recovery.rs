//! The way from an outage back to service. The status, the plan and the operation all follow it.
//!
//! ```text
//!  site, command   with which site the DAG continues, and which nodes an operator has to declare lost
//!  plan            for each database, the source that loses least
//!  step            the next step of each database, within what the plan has stated
//! ```
//! This file also says who votes until lost nodes are replaced. [`crate::takeover`] decides whether the control group
//! may be formed anew.

pub mod plan;
mod restriction;
pub mod step;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

pub use self::restriction::{Restriction, overrides, restrictions};
pub(crate) use self::restriction::{restrictions_on, restrictions_with_limit};
use crate::control::{ControlState, voters};
use crate::placement::{self, Dag};
use crate::report::{GateReport, Reports};
use crate::site::{silent_sites, site_answers};
use crate::takeover::{has_half, lost_argument, to_be_named};
use crate::tolerance;

/// The site with which a recovery continues; none where no data node answers.
pub fn site<'s>(state: &'s ControlState, reports: &Reports) -> Option<&'s String> {
    let primary = &state.dag.primary_site;
    let live = |site: &str| state.data_nodes(site).filter(|node| reports.reaches(*node)).count();
    let has_control = !is_needed(state, reports);
    let can_serve = |site: &str| {
        has_control && state.is_started(site) && site_answers(state, reports, site).passed
    };
    let sites = state.sites.iter().map(|site| &site.name).filter(|site| live(site) > 0);
    sites.max_by_key(|site| (can_serve(site), *site == primary, state.is_started(site), live(site)))
}

/// The nodes that an operator has to declare lost, because their silence does not prove that they have stopped.
pub(crate) fn to_declare_lost(state: &ControlState, reports: &Reports, site: &str) -> Vec<NodeId> {
    if is_needed(state, reports) || reports.is_forked() {
        return to_be_named(state, reports, site);
    }
    let silent = silent_sites(state, reports, site);
    let nodes = silent.iter().flat_map(|site| state.data_nodes(site));
    nodes.filter(|_| !has_open_gate(reports)).collect()
}

/// The command that plans to continue with the nodes that answer; none where no data node does.
pub fn command(state: &ControlState, reports: &Reports) -> Option<String> {
    let lost = to_declare_lost(state, reports, site(state, reports)?);
    Some(match lost_argument(state, &lost) {
        lost if lost.is_empty() => "dagctl recover --plan".into(),
        lost => format!("dagctl recover --lost {lost} --plan"),
    })
}

pub(crate) fn has_open_gate(reports: &Reports) -> bool {
    reports.nodes.iter().any(|node| node.reachable && matches!(node.gate, GateReport::Open(_)))
}

/// Whether the nodes that answer cannot serve by themselves. Nodes of a newer lineage have gone on already.
pub(crate) fn is_needed(state: &ControlState, reports: &Reports) -> bool {
    let has_majority = tolerance::of_control(state, reports).is_none_or(|it| it.can_lose.is_some());
    let opens_gates = has_open_gate(reports) || has_half(state, reports, &state.dag.primary_site);
    let is_behind = reports.nodes.iter().any(|it| it.apart == Some(dag_types::Kinship::Newer));
    !(is_behind || (has_majority && opens_gates))
}

/// The nodes that may get a vote in the control group when a node joins or leaves.
pub(crate) fn electorate(state: &ControlState) -> Dag {
    let mut dag = state.electorate();
    dag.nodes.retain(|node| !state.is_lost(node.id));
    dag
}

/// Who should vote in the control group, of these nodes. While lost nodes await their replacement and too few are left
/// for three voters, the only voter keeps its vote: it must not pass to a machine that has just arrived.
pub(crate) fn control_voters(state: &ControlState, dag: &Dag) -> Vec<NodeId> {
    let wanted = placement::control_voters(dag).voters;
    let now = state.database(DatabaseId::CONTROL).map(voters).unwrap_or_default();
    let is_among = |id: NodeId| dag.nodes.iter().any(|node| node.id == id);
    let is_recovering = state.nodes.iter().any(|it| state.is_lost(it.id()) && !is_among(it.id()));
    match now[..] {
        [only] if is_recovering && wanted.len() == 1 && is_among(only) => now,
        _ => wanted,
    }
}

/// Refuses voters of whom half or more have been absent since the control group was re-formed. The change could never
/// commit, and nothing else could commit after it. An operation that was planned before the loss asks for this.
pub fn can_form_majority(state: &ControlState, reports: &Reports, voters: &[NodeId]) -> bool {
    // Right after its start, a node counts peers as reachable that have not said anything yet.
    let has_answered =
        |node| reports.node(node).is_some_and(|it| it.reachable && !it.version.is_empty());
    let gone = voters.iter().filter(|node| state.is_outside(**node) && !has_answered(**node));
    2 * gone.count() < voters.len()
}

#[cfg(test)]
#[path = "recovery_test.rs"]
mod tests;
