//! Recovery from the permanent loss of most nodes: the command that helps, and who votes until the lost nodes are
//! replaced. [`crate::takeover`] decides whether the recovery may proceed.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::control::{ActivationPolicy, ControlState, voters};
use crate::placement::{self, Dag};
use crate::reform::{survivors, to_resume};
use crate::report::{GateReport, Reports};
use crate::site::{Activation, Fate};
use crate::takeover::{has_half, lost_argument, to_be_named};
use crate::tolerance;

/// The site with which [`command`] continues.
pub(crate) fn next_site<'s>(state: &'s ControlState, reports: &Reports) -> Option<&'s String> {
    let primary = &state.dag.primary_site;
    let live = |site: &str| state.data_nodes(site).filter(|node| reports.reaches(*node)).count();
    let sites = state.sites.iter().map(|site| &site.name).filter(|site| live(site) > 0);
    sites.max_by_key(|site| (*site == primary, state.is_started(site), live(site)))
}

/// The command that plans to continue with the nodes that answer; none where no data node does.
pub fn command(state: &ControlState, reports: &Reports) -> Option<String> {
    let site = next_site(state, reports)?;
    let verb = if *site == state.dag.primary_site {
        "dagctl dag recover".into()
    } else {
        format!("dagctl site activate {site}")
    };
    Some(match lost_argument(state, &to_be_named(state, reports, site)) {
        lost if lost.is_empty() => format!("{verb} --plan"),
        lost => format!("{verb} --lost {lost} --plan"),
    })
}

/// Whether the nodes that answer cannot serve by themselves. Nodes of a newer lineage have gone on already.
pub(crate) fn is_needed(state: &ControlState, reports: &Reports) -> bool {
    let has_majority = tolerance::of_control(state, reports).is_none_or(|it| it.can_lose.is_some());
    let mut answering = reports.nodes.iter().filter(|node| node.reachable);
    let serves = answering.any(|node| matches!(node.gate, GateReport::Open(_)));
    let opens_gates = serves || has_half(state, reports, &state.dag.primary_site);
    let is_behind = reports.nodes.iter().any(|it| it.apart == Some(dag_types::Kinship::Newer));
    !(is_behind || (has_majority && opens_gates))
}

/// Something that an operator has imposed on a copy.
pub(crate) struct Restriction {
    /// For people.
    pub what: String,
    /// The command that lifts it.
    pub command: String,
}

/// The drain or block of a copy's node, and the suspension of the copy.
pub(crate) fn restrictions_on(
    state: &ControlState,
    database: DatabaseId,
    node: NodeId,
) -> Vec<Restriction> {
    let mut found = Vec::new();
    let mut add = |what, command| found.push(Restriction { what, command });
    let (name, policy) = (state.name_of(node), state.node_policy(node));
    if policy.maintenance.is_some() {
        add(format!("{name} is drained"), format!("dagctl node undrain {name}"));
    } else if policy.policy == ActivationPolicy::Blocked as i32 {
        add(format!("{name} is blocked"), format!("dagctl node allow {name}"));
    }
    let copy = state.copy_policy(database, node);
    if let Some(record) = state.database(database)
        && (copy.suspended || copy.activation_suspended)
    {
        let command = format!("dagctl copy resume {}@{name}", record.name);
        add(format!("the copy on {name} is suspended"), command);
    }
    found
}

/// The commands that lift what an operator has imposed on the copies that a recovery or an activation needs. They need
/// the control group, so they cannot run before a recovery that reforms it.
pub fn restrictions(state: &ControlState, reports: &Reports, plan: &Activation) -> Vec<String> {
    let mut commands = Vec::new();
    for planned in &plan.databases {
        let Some(database) = state.database(planned.database) else { continue };
        let to_resume = to_resume(state, reports, database, &survivors(reports, database));
        let is_needed = |node: &NodeId| match planned.fate {
            Fate::GoesOn(from, ..) => from == *node || to_resume.contains(node),
            Fate::Waits => reports.reaches(*node),
            _ => false,
        };
        for node in database.replicas.iter().map(|copy| copy.node()).filter(is_needed) {
            let found = restrictions_on(state, planned.database, node);
            commands.extend(found.into_iter().map(|restriction| restriction.command));
        }
    }
    commands.sort();
    commands.dedup();
    commands
}

/// The steps of a plan that wait for those commands.
pub fn waiting_steps(state: &ControlState, reports: &Reports, plan: &Activation) -> Vec<String> {
    let commands = restrictions(state, reports, plan).into_iter();
    commands.map(|it| format!("wait until you run `{it}` in another terminal")).collect()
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
