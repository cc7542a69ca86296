//! Whether a site may serve without the control group's majority: the group is formed anew first, by one node.
//!
//! ```text
//!  every node answers and takes part, or is silent for two lease times and named by a person
//!    ──► the former, which has the best control log, has each participant fsync a promise     can still lapse
//!    ──► it saves the link, and makes the new group of its own copy                           for ever
//!    ──► enough data nodes of the site have the link: gates open, databases go on
//! ```
//! The same ends a fork: the nodes of the other branch count as lost, and follow when they hear the link.
//!
//! Nothing here proves that the lost nodes do not serve. So no plan says that nothing is missing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{ActivationId, Generation, Kinship, NodeId};

use crate::check::Check;
use crate::control::{ControlState, NodeRecord};
use crate::reform::names;
use crate::report::Reports;
use crate::site::{self, Activation};

/// A node that answers and follows this control group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Participant {
    /// Which.
    pub node: NodeId,
    /// The generation of the control state that it has, and up to which entry; none: it has no sound one.
    pub applied: Option<(Generation, u64)>,
    /// Who votes in the control group, by its own log.
    pub voters: Vec<NodeId>,
    /// Why it would not promise now, for people.
    pub objections: Vec<String>,
}

/// The participant that forms the group. What is applied is committed, so no other one knows of more.
pub fn former(participants: &[Participant]) -> Option<&Participant> {
    let sound = participants.iter().filter(|it| it.applied.is_some());
    sound.max_by_key(|it| (it.applied, core::cmp::Reverse(it.node)))
}

/// Whether the control group as it is cannot make a site serve. `reports` reach the participants alone.
pub fn is_needed(state: &ControlState, reports: &Reports, former: &Participant) -> bool {
    let runs = |node: &&NodeId| reports.node(**node).is_some_and(|it| it.control_copy_runs);
    let has_majority = 2 * former.voters.iter().filter(runs).count() > former.voters.len();
    let answers = |node| reports.node(node).is_some_and(|it| it.reachable || it.apart.is_some());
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
    let (here, all) = answering(state, reports, site);
    ActivationId::made_by(former, &nodes, 2 * here <= all && !reports.is_forked(), random)
}

fn answering(state: &ControlState, reports: &Reports, site: &str) -> (usize, usize) {
    let nodes = state.data_nodes(site);
    (nodes.clone().filter(|node| reports.reaches(*node)).count(), nodes.count())
}

/// Plans it. `named`: the nodes that a person says are lost.
pub fn plan(
    state: &ControlState,
    reports: &Reports,
    participants: &[Participant],
    (site, named): (&str, &[NodeId]),
) -> Activation {
    // No first gate opens while less than half of a started site is heard.
    let is_lost = |other: &&String| {
        let (here, all) = answering(state, reports, other);
        *other != site && state.is_started(other) && 2 * here < all
    };
    let lost: Vec<String> =
        state.sites.iter().map(|it| &it.name).filter(is_lost).cloned().collect();
    let databases = site::plan_databases(state, |it| site::fate(state, reports, it, site, false));
    let checks = alloc::vec![
        site::site_answers(state, reports, site),
        site::named_are_silent(state, reports, named),
        site::newer_program(state, reports),
        silence(state, reports, participants),
        silent_are_named(state, reports, named),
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

fn silence(state: &ControlState, reports: &Reports, participants: &[Participant]) -> Check {
    let ahead = reports.nodes.iter().find(|node| node.apart == Some(Kinship::Newer));
    let ahead = ahead.filter(|_| !reports.is_forked());
    let ahead = ahead.map(|it| format!("{} has seen a newer activation", state.name_of(it.node)));
    let objection = participants
        .iter()
        .find_map(|it| Some(format!("{}: {}", state.name_of(it.node), it.objections.first()?)));
    let found = ahead.or(objection);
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

fn silent_are_named(state: &ControlState, reports: &Reports, named: &[NodeId]) -> Check {
    let is_apart = |node: &NodeRecord| reports.node(node.id()).is_some_and(|it| it.apart.is_some());
    let silent =
        absent(state, reports).filter(|node| state.is_started(&node.site) && !is_apart(node));
    let silent: Vec<NodeId> = silent.map(NodeRecord::id).collect();
    let mut typed: Vec<String> = Vec::new();
    for node in &silent {
        let site = state.site_of(*node);
        let mut there = state.nodes.iter().filter(|other| other.site == site);
        let is_whole = there.clone().count() > 1 && there.all(|other| silent.contains(&other.id()));
        let word = if is_whole { site.into() } else { state.name_of(*node) };
        if !typed.contains(&word) {
            typed.push(word);
        }
    }
    let unnamed: Vec<NodeId> = silent.into_iter().filter(|node| !named.contains(node)).collect();
    let list = names(state, &unnamed);
    let value = match unnamed.is_empty() {
        true => "every unreachable node is declared lost".into(),
        false => format!("{list} may still be serving clients that can reach them"),
    };
    Check::new(
        "surely-lost",
        unnamed.is_empty(),
        value,
        "an operator's confirmation for each unreachable node",
    )
    .advice(format!("make sure that {list} is shut down, then add `--lost {}`", typed.join(",")))
}

#[cfg(test)]
#[path = "takeover_test.rs"]
mod tests;
