//! Whether a site may serve without the control group's majority: the group is formed anew first, by one node.
//!
//! ```text
//!  every node answers and takes part, or is silent for two lease times and named by a person
//!    ──► the former, which has the best control log, has each participant fsync a promise     can still lapse
//!    ──► it saves the link, and makes the new group of its own copy                           for ever
//!    ──► enough data nodes of the site have the link: gates open, databases go on
//! ```
//! One data node of the site is enough. The site's other nodes are then recorded as lost, and no longer count towards
//! the half of the site that gates wait for.
//!
//! The same ends a fork: the nodes of the other branch count as lost, and follow when they hear the link.
//!
//! Nothing here proves that the lost nodes do not serve. So no plan says that nothing is missing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{ActivationId, Generation, Kinship, NodeId};

use crate::check::Check;
use crate::control::{ControlState, NodeRecord};
use crate::raising;
use crate::recovery;
use crate::reform::{self, Survivor, names};
use crate::report::Reports;
use crate::site::{self, Activation};

/// A node that answers and follows this control group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Participant {
    /// Which.
    pub node: NodeId,
    /// The generation of its control state, and its copy of that group; none: it has no sound state.
    pub control: Option<(Generation, Survivor)>,
    /// Who votes in the control group, by its own log.
    pub voters: Vec<NodeId>,
    /// Why it would not promise now, for people.
    pub objections: Vec<String>,
}

/// The participant that forms the group: the one with the best log of the newest generation, by the rule of a
/// database reform. The applied position alone would not do, because an entry is acknowledged before the followers
/// apply it.
pub fn former(participants: &[Participant]) -> Option<&Participant> {
    let copies = participants.iter().filter_map(|it| it.control.as_ref());
    let newest = copies.clone().map(|(generation, _)| *generation).max()?;
    let copies = copies.filter(|(generation, _)| *generation == newest);
    let copies: Vec<Survivor> = copies.map(|(_, copy)| copy.clone()).collect();
    let best = reform::best(&copies)?;
    participants.iter().find(|it| it.node == best.node)
}

/// Whether an operator declares so much of the primary site lost that gates could not open again. The control group
/// may still have its majority then, because at most five nodes vote in it.
pub fn declares_most_lost(
    state: &ControlState,
    reports: &Reports,
    (site, named): (&str, &[NodeId]),
) -> bool {
    site == state.dag.primary_site && !named.is_empty() && !has_half(state, reports, site)
}

/// Whether half of the data nodes of a site answer, not counting those that were declared lost earlier.
pub(crate) fn has_half(state: &ControlState, reports: &Reports, site: &str) -> bool {
    let counted = state.counted_nodes(site);
    let here = state.data_nodes(site).filter(|node| reports.reaches(*node)).count();
    here >= counted.iter().filter(|node| !reports.reaches(**node)).count()
}

/// The data nodes that the new control group records as lost: those that take no part, in the sites that stay
/// started.
pub fn lost_nodes(state: &ControlState, reports: &Reports, site: &str) -> Vec<NodeId> {
    let given_up = lost_sites(state, reports, site);
    let stays =
        |other: &String| other == site || (state.is_started(other) && !given_up.contains(other));
    let lost = absent(state, reports).filter(|node| !node.witness && stays(&node.site));
    lost.map(NodeRecord::id).collect()
}

/// The other sites that are given up: no first gate opens while less than half of a started site is heard.
fn lost_sites(state: &ControlState, reports: &Reports, site: &str) -> Vec<String> {
    let is_lost = |other: &&String| {
        *other != site && state.is_started(other) && !has_half(state, reports, other)
    };
    state.sites.iter().map(|it| &it.name).filter(is_lost).cloned().collect()
}

/// Whether the control group as it is cannot make a site serve. `reports` reach the participants alone.
pub fn is_needed(state: &ControlState, reports: &Reports, former: &Participant) -> bool {
    let runs = |node: &&NodeId| reports.node(**node).is_some_and(|it| it.control_copy_runs);
    let has_majority = 2 * former.voters.iter().filter(runs).count() > former.voters.len();
    let answers = |node| reports.node(node).is_some_and(|it| it.reachable || it.answers_apart);
    !has_majority || reports.is_forked() || !is_confirmed(state, answers)
}

/// Whether enough nodes `have` the last link for gates to open: more than half of the site's data nodes, which then
/// never answer the old control group again. Where fewer took part, all of these.
pub fn is_confirmed(state: &ControlState, have: impl Fn(NodeId) -> bool) -> bool {
    let site = state.data_nodes(&state.dag.primary_site);
    2 * site.clone().filter(|node| have(*node)).count() > site.count()
        || state.awaited().iter().all(|node| have(NodeId(*node)))
}

/// The id of the link that `former` makes for a site. Who chooses a branch has seen the other one serve, so that
/// link is no minority's.
pub fn link_id(
    state: &ControlState,
    reports: &Reports,
    (site, former): (&str, NodeId),
    random: u128,
) -> ActivationId {
    let nodes: Vec<NodeId> = state.nodes.iter().map(NodeRecord::id).collect();
    // Nodes that were declared lost count here, so that two links of one site are never both a majority's.
    let all = state.data_nodes(site);
    let here = all.clone().filter(|node| reports.reaches(*node)).count();
    ActivationId::made_by(former, &nodes, 2 * here <= all.count() && !reports.is_forked(), random)
}

/// Plans it. `named`: the nodes that a person says are lost.
pub fn plan(
    state: &ControlState,
    reports: &Reports,
    participants: &[Participant],
    (site, named): (&str, &[NodeId]),
) -> Activation {
    let lost = lost_sites(state, reports, site);
    let databases = site::plan_databases(state, reports, (site, &lost), false);
    let checks = alloc::vec![
        has_survivor(state, reports, site),
        site::named_are_silent(state, reports, named),
        raising::nodes_can_serve(state, reports),
        silence(state, reports, participants),
        absent_are_named(state, reports, (site, named)),
    ];
    let mut given_up = lost.clone();
    given_up.extend(absent(state, reports).map(|node| node.name.clone()));
    let token = site::token(state, site, &given_up, &databases);
    Activation { checks, lost, databases, is_so: false, token }
}

/// The nodes that take no part.
pub fn absent<'a>(
    state: &'a ControlState,
    reports: &'a Reports,
) -> impl Iterator<Item = &'a NodeRecord> {
    state.nodes.iter().filter(|node| !reports.reaches(node.id()))
}

fn has_survivor(state: &ControlState, reports: &Reports, site: &str) -> Check {
    let live: Vec<NodeId> = state.data_nodes(site).filter(|it| reports.reaches(*it)).collect();
    let value = format!("responding in {site}: {}", names(state, &live));
    let advice = match recovery::command(state, reports) {
        Some(command) => format!("start a data node of {site}, or run `{command}`"),
        None => format!("start a data node of {site}"),
    };
    Check::new("site-answers", !live.is_empty(), value, "at least one of its data nodes")
        .advice(advice)
}

fn silence(state: &ControlState, reports: &Reports, participants: &[Participant]) -> Check {
    let ahead = reports.nodes.iter().find(|node| node.apart == Some(Kinship::Newer));
    let ahead = ahead.filter(|_| !reports.is_forked());
    let ahead = ahead.map(|it| format!("{} has seen a newer activation", state.name_of(it.node)));
    let objection = participants
        .iter()
        .find_map(|it| Some(format!("{}: {}", state.name_of(it.node), it.objections.first()?)));
    let found = ahead.or(objection).or_else(|| site::copy_being_opened(state, reports));
    let passed = found.is_none();
    let value = found.unwrap_or_else(|| {
        "every node either responds or has been unreachable for long enough".into()
    });
    Check::new(
        "sites-settled",
        passed,
        value,
        "a response, or two lease periods without contact on any port",
    )
    .advice("retry in a few seconds; a node that is still partly reachable must be shut down")
}

/// The nodes that an operator has to name so that `site` can go on without them. The other side of a fork is among
/// them where it shares the site, because the site's name then does not say which side is chosen. While it is silent,
/// it cannot be told to stop, and counts like any silent node.
pub(crate) fn to_be_named(state: &ControlState, reports: &Reports, site: &str) -> Vec<NodeId> {
    let must_be_named = |node: &&NodeRecord| {
        if reports.node(node.id()).is_some_and(|it| it.answers_apart) {
            return node.site == site && reports.is_forked();
        }
        node.site == site || state.is_started(&node.site)
    };
    absent(state, reports).filter(must_be_named).map(NodeRecord::id).collect()
}

/// The value of `--lost` for these nodes. A site's name stands for all of its nodes.
pub(crate) fn lost_argument(state: &ControlState, nodes: &[NodeId]) -> String {
    lost_names(state, nodes).join(",")
}

fn lost_names(state: &ControlState, nodes: &[NodeId]) -> Vec<String> {
    let mut typed: Vec<String> = Vec::new();
    for node in nodes {
        let site = state.site_of(*node);
        let mut there = state.nodes.iter().filter(|other| other.site == site);
        let is_whole = there.clone().count() > 1 && there.all(|other| nodes.contains(&other.id()));
        let word = if is_whole { site.into() } else { state.name_of(*node) };
        if !typed.contains(&word) {
            typed.push(word);
        }
    }
    typed
}

fn absent_are_named(
    state: &ControlState,
    reports: &Reports,
    (site, named): (&str, &[NodeId]),
) -> Check {
    let absent = to_be_named(state, reports, site);
    let to_declare_lost = lost_names(state, &absent);
    let argument = to_declare_lost.join(",");
    let unnamed: Vec<NodeId> = absent.into_iter().filter(|node| !named.contains(node)).collect();
    let list = names(state, &unnamed);
    let value = match unnamed.is_empty() {
        true => "every unreachable node is declared lost".into(),
        false => format!("{list} may still be serving clients that can reach them"),
    };
    let advice = match reports.is_forked() {
        true => format!("to continue without {list}, add `--lost {argument}`"),
        false => format!("make sure that you have shut down {list}, then add `--lost {argument}`"),
    };
    let limit = "an operator's confirmation for each unreachable node";
    let check = Check::new("surely-lost", unnamed.is_empty(), value, limit).advice(advice);
    Check { to_declare_lost, ..check }
}

#[cfg(test)]
#[path = "takeover_test.rs"]
mod tests;
