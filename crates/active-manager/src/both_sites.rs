//! What needs both sites, because a merge after the loss of one could not bring it together again.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DagVersion, DatabaseId, Mutant, NodeId};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;
use crate::witness::level_copies;

/// The check of [`has_copies`]. An operator may skip it.
pub const BOTH_SITES: &str = "both-sites";

/// Mailboxes are moved, joined and purged, and databases are removed, only while this holds.
pub fn are_together(state: &ControlState, reports: &Reports) -> Check {
    let applies =
        state.dag.version() >= DagVersion::PAIRING && !Mutant::ChangesWhileApart.planted();
    let obstacle = separation(state, reports).filter(|_| applies);
    let passed = obstacle.is_none();
    let value = obstacle.unwrap_or_else(|| "they are".into());
    Check::new("sites-together", passed, value, "one history, in every site").advice(
        "repeat this when the missing nodes are back and merged, or have been replaced or removed; \
         a mailbox can be deleted meanwhile",
    )
}

fn separation(state: &ControlState, reports: &Reports) -> Option<String> {
    if let Some(site) = state.sites.iter().find(|site| !site.started) {
        return Some(format!("site {} was declared lost", site.name));
    }
    if let Some(merge) = state.pending_merges().next() {
        return Some(format!(
            "the old copies of {} await their merge",
            state.name_of(NodeId(merge.node))
        ));
    }
    let is_alone = |database: &&DatabaseRecord| {
        let is_recorded =
            state.pairing(database.id()).is_some_and(|it| it.alone_since_ms.is_some());
        // An idle database is recorded as running alone only when it is changed.
        let level = level_copies(state, reports, database).map(|copy| copy.node());
        let lacks_site = database.voting_witness().is_none() && sites(state, level).len() == 1;
        database.id() != DatabaseId::CONTROL
            && state.spans_sites(database)
            && (lacks_site || (is_recorded && !state.settings.asynchronous))
    };
    state
        .databases
        .iter()
        .find(is_alone)
        .map(|it| format!("{} runs without the other site", it.name))
}

/// The other one of two data sites, if these nodes are all in the same.
pub fn site_without_copy(
    state: &ControlState,
    nodes: impl Iterator<Item = NodeId>,
) -> Option<&str> {
    let settled =
        state.nodes.iter().filter(|it| !it.witness && !it.is_joining() && !it.is_leaving());
    let all = sites(state, settled.map(|node| node.id()));
    match Vec::from_iter(all.difference(&sites(state, nodes)).copied())[..] {
        [site] if all.len() == 2 => Some(site),
        _ => None,
    }
}

/// With two data sites, a database on these nodes must have a copy in both.
pub fn has_copies(state: &ControlState, nodes: impl Iterator<Item = NodeId>) -> Check {
    let lacking =
        site_without_copy(state, nodes).filter(|_| state.dag.version() >= DagVersion::PAIRING);
    let value = lacking.map_or_else(|| "it has".into(), |site| format!("no copy in {site}"));
    let check = Check::new(BOTH_SITES, lacking.is_none(), value, "a copy in both sites").advice(
        "give it a copy there, or use `--skip both-sites` and risk its mail with the loss of one site",
    );
    Check { skippable: true, ..check }
}

fn sites(state: &ControlState, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<&str> {
    nodes.map(|node| state.site_of(node)).collect()
}

#[cfg(test)]
#[path = "both_sites_test.rs"]
mod tests;
