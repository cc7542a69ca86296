//! Who belongs to the DAG: the transitions of its list of nodes.
//!
//! ```text
//!   member ── RetireNode ──► leaving ── PlaceControlVoters, RemoveCopy ──► RemoveNode ──► gone
//!      ▲                        │
//!      └───── stays ────────────┘
//! ```
//! While a node leaves, its site has two lists, the old and the new one, and whatever counts nodes
//! counts in both. The leader lets the new one count alone only after more than half of either has
//! the entry on its disk, which it knows from the matches of its followers; the entry's index stands
//! in the node's record for that. Only what the log itself can tell is checked here; whether a
//! majority stays is checked by whoever proposes ([`crate::removal`]).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::change::Change;
use dag_types::{DagVersion, DatabaseId, LogId, NodeId, StateView};

use super::operation::check_term;
use super::{Ruling, Verdict, put_database, read_state, reject_if};
use crate::control::access;
use crate::control::activation::{CopyPolicy, NODE_POLICIES, OPENINGS};
use crate::control::command::{
    Command, PlaceControlVoters, RebuildControlCopy, RemoveNode, RetireNode,
};
use crate::control::record::{
    COUNTERS, Counters, DatabaseRecord, NODES, NodeRecord, ReplicaRecord, SITES, number_key,
    text_key,
};
use crate::control::response::{FailedCheck, Rejection, UnknownNode};
use crate::control::state::ControlState;
use crate::placement::VOTERS_MAX;

/// A node begins to leave, or stays after all.
pub(super) fn retire<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &RetireNode,
) -> Ruling<V> {
    let (state, mut node) = member(change, at, order.node, order.term)?;
    if node.is_leaving() != order.stays {
        return Ok(Verdict::was_so());
    }
    if !order.stays {
        reject_if(cannot_leave(&state, &node, order.with_site))?;
    }
    node.leaving_since = if order.stays { 0 } else { at.index };
    change.put(number_key(NODES, node.node), &node);
    Ok(Verdict::changed())
}

/// These nodes vote in the control group from now on.
pub(super) fn place_voters<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &PlaceControlVoters,
) -> Ruling<V> {
    check_term("control group", at, order.term)?;
    let state = read_state(change)?;
    let before = control(&state);
    let unknown = order.nodes.iter().find(|node| before.replica_on(NodeId(**node)).is_none());
    let count = order.nodes.len();
    if unknown.is_some() || count == 0 || count > VOTERS_MAX {
        let limit = format!("1 to {VOTERS_MAX} nodes of this DAG");
        let value = format!("nodes {:?}", order.nodes);
        let check = FailedCheck::new("control-voters", "control group", value, limit);
        return Err(check.into());
    }
    let mut after = before.clone();
    for copy in &mut after.replicas {
        copy.voter = order.nodes.contains(&copy.node);
    }
    if after.replicas == before.replicas {
        return Ok(Verdict::was_so());
    }
    put_database(change, &after);
    Ok(Verdict::changed())
}

/// A node that was leaving is gone, and everything that was decided about it.
pub(super) fn remove<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &RemoveNode,
) -> Ruling<V> {
    let (state, node) = member(change, at, order.node, order.term)?;
    reject_if(cannot_go(&state, &node))?;
    forget(change, &state, &node);
    if state.dag.version() >= DagVersion::GROWTH {
        access::revoke_server(change, at, command, &node.name)?;
    }
    Ok(Verdict::changed())
}

/// The node's record and its copy of the control group are gone, and all that was decided about it.
pub(super) fn forget<V: StateView>(
    change: &mut Change<'_, V>,
    state: &ControlState,
    node: &NodeRecord,
) {
    let mut group = control(state).clone();
    group.replicas.retain(|copy| copy.node != node.node);
    put_database(change, &group);
    change.delete(number_key(NODES, node.node));
    // Before DAG version 4, a site's last node could not leave.
    if state.data_nodes(&node.site).eq([node.id()]) {
        change.delete(text_key(SITES, &node.site));
    }
    change.delete(number_key(NODE_POLICIES, node.node));
    change.delete(number_key(OPENINGS, node.node));
    for policy in state.copy_policies.iter().filter(|policy| policy.node == node.node) {
        change.delete(CopyPolicy::key(policy.database, policy.node));
    }
}

/// The node that an order of the control leader of this term is about.
pub(super) fn member<V: StateView>(
    change: &Change<'_, V>,
    at: LogId,
    node: u64,
    term: u64,
) -> Ruling<V, (ControlState, NodeRecord)> {
    check_term(&format!("node {node}"), at, term)?;
    let state = read_state(change)?;
    let found = state.node(NodeId(node)).cloned();
    Ok((state, found.ok_or(Rejection::UnknownNode(UnknownNode { node }))?))
}

pub(super) fn control(state: &ControlState) -> &DatabaseRecord {
    state.database(DatabaseId::CONTROL).expect("written with the DAG")
}

/// Why a node cannot begin to leave.
fn cannot_leave(state: &ControlState, node: &NodeRecord, with_site: bool) -> Option<FailedCheck> {
    let failed = |check: &str, value: String, limit: &str| {
        Some(FailedCheck::new(check, node.name.clone(), value, limit))
    };
    if node.witness {
        let check = failed("data-node", "a witness".into(), "a node that holds databases");
        return check.map(|check| {
            check.advice("a witness is replaced, not removed: `dagctl witness replace`")
        });
    }
    let held = held(state, node.id(), |database| database.is_mailbox_database());
    if !held.is_empty() {
        let check = failed("holds-no-copies", format!("copies of {}", held.join(", ")), "none");
        return check.map(|check| check.advice("`dagctl copy remove DB@NODE` takes each away"));
    }
    if let Some(value) = unsettled(state, None) {
        return failed("one-at-a-time", value, "no other node");
    }
    let beside =
        |other: &&NodeRecord| !other.witness && other.site == node.site && other.node != node.node;
    let site_leaves = with_site && state.may_remove_site(&node.site);
    if !site_leaves && !state.nodes.iter().any(|other| beside(&other)) {
        let value = format!("the only data node of site {}", node.site);
        return failed("site-keeps-a-node", value, "another data node in its site");
    }
    None
}

/// A node, other than this one, that is joining or leaving, for people.
pub(crate) fn unsettled(state: &ControlState, but: Option<NodeId>) -> Option<String> {
    let others = state.nodes.iter().filter(|other| Some(other.id()) != but);
    let found = others.into_iter().find(|other| other.is_leaving() || other.is_joining())?;
    let does = if found.is_leaving() { "leaving" } else { "joining" };
    Some(format!("{} is {does}", found.name))
}

/// Why a node that is leaving cannot be gone yet.
fn cannot_go(state: &ControlState, node: &NodeRecord) -> Option<FailedCheck> {
    if !node.is_leaving() {
        let value = "a member that stays";
        let check = FailedCheck::new("leaving", &node.name, value, "a node that is leaving");
        return Some(check);
    }
    is_free(state, node)
}

/// Why a node cannot be taken out: it votes, or holds copies.
pub(super) fn is_free(state: &ControlState, node: &NodeRecord) -> Option<FailedCheck> {
    let failed = |check: &str, value: String, limit: &str| {
        Some(FailedCheck::new(check, node.name.clone(), value, limit))
    };
    if control(state).replica_on(node.id()).is_some_and(|copy| copy.voter) {
        return failed("no-control-vote", "it votes in the control group".into(), "no vote");
    }
    let held = held(state, node.id(), |database| database.id() != DatabaseId::CONTROL);
    if !held.is_empty() {
        return failed("holds-no-copies", format!("copies of {}", held.join(", ")), "none");
    }
    if node.site == state.dag.primary_site && state.data_nodes(&node.site).eq([node.id()]) {
        let value = format!("the only data node of site {}", node.site);
        return failed("site-keeps-a-node", value, "another data node in the primary site");
    }
    None
}

/// The databases that have a copy on a node, or are about to.
fn held(
    state: &ControlState,
    node: NodeId,
    wanted: impl Fn(&DatabaseRecord) -> bool,
) -> Vec<String> {
    let there = |database: &&DatabaseRecord| {
        database.replica_on(node).is_some() || state.seed(database.id(), node).is_some()
    };
    let held = state.databases.iter().filter(|database| wanted(database)).filter(there);
    held.map(|database| database.name.to_string()).collect()
}

/// A node gets a new copy of the control group, with a new id because the failed one has forgotten its votes.
pub(super) fn rebuild_copy<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &RebuildControlCopy,
) -> Ruling<V> {
    let (state, node) = member(change, at, order.node, order.term)?;
    let (found, needed) = (state.dag.version(), DagVersion::CONTROL_COPIES_REBUILD);
    if found < needed {
        let (value, limit) = (format!("version {found}"), format!("version {needed}"));
        return Err(FailedCheck::new("dag-version", &node.name, value, limit).into());
    }
    if node.is_joining() {
        let check = FailedCheck::new("joining", &node.name, "a node that is joining", "a member");
        return Err(check.into());
    }
    let mut group = control(&state).clone();
    let has_failed =
        |copy: &&mut ReplicaRecord| (copy.node, copy.replica) == (order.node, order.replica);
    let Some(copy) = group.replicas.iter_mut().find(has_failed) else {
        return Ok(Verdict::was_so());
    };
    let mut counters = change.pending_or_before::<Counters>(COUNTERS, "the counters")?;
    (copy.replica, copy.rebuilt) = (counters.next_replica, true);
    counters.next_replica += 1;
    change.put(COUNTERS, &counters);
    put_database(change, &group);
    Ok(Verdict::changed())
}

#[cfg(test)]
#[path = "members_test.rs"]
pub(crate) mod tests;
