//! Blocks, drains, suspensions and limits that keep a database from failing over, before and after it has to.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{CopyStatus, NodeId};

use super::{Code, Finding};
use crate::control::{ActivationPolicy, ControlState, DatabaseRecord};
use crate::recovery::restrictions_with_limit;
use crate::report::Reports;
use crate::tolerance::Tolerance;

/// The nodes that are blocked outside of maintenance.
pub(super) fn blocked_nodes(state: &ControlState) -> impl Iterator<Item = Finding> {
    let blocked = state.node_policies.iter().filter(|policy| {
        policy.policy == ActivationPolicy::Blocked as i32 && policy.maintenance.is_none()
    });
    blocked.filter_map(|policy| state.node(policy.id())).map(|node| {
        let message = format!("{} is blocked, so no database fails over to it", node.name);
        super::about_node(Code::NodeBlocked, node.id(), message)
    })
}

/// The finding's node is the one whose restrictions to lift.
pub(super) fn of_database(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    tolerance: &Tolerance,
) -> Option<Finding> {
    let (id, name, active) = (database.id(), &database.name, reports.active(database.id()));
    let is_suspended = |node: &NodeId| state.copy_policy(id, *node).suspended;
    let is_intact = |node: &NodeId| {
        let runs = reports.copy(id, *node).is_some_and(|copy| {
            copy.is_sound() || copy.is_disconnected() || copy.status == CopyStatus::Initializing
        });
        reports.reaches(*node) && (runs || is_suspended(node))
    };
    let voters = database.replicas.iter().filter(|copy| copy.voter).map(|copy| copy.node());
    let others = voters.filter(|node| Some(*node) != active);
    let (code, consequence, nodes): (_, _, Vec<NodeId>) = match active {
        Some(_) if !database.is_mailbox_database() => return None,
        Some(active) => {
            let consequence = format!("{name} stops if {} fails", state.name_of(active));
            (Code::NoFailoverTarget, consequence, others.collect())
        }
        None if tolerance.is_majority_lost() => {
            let suspended: Vec<NodeId> = others.filter(is_intact).filter(is_suspended).collect();
            if tolerance.lacks_majority_with(suspended.len()) {
                return None;
            }
            (Code::ActivationBlocked, format!("{name} lacks a vote for a majority"), suspended)
        }
        None => {
            let consequence = format!("no copy of {name} may become active");
            (Code::ActivationBlocked, consequence, others.filter(is_intact).collect())
        }
    };
    let restricted: Vec<_> = nodes
        .into_iter()
        .map(|node| (node, restrictions_with_limit(state, reports, id, node)))
        .collect();
    let (easiest, fewest) = restricted.iter().min_by_key(|(_, found)| found.len())?;
    if fewest.is_empty() {
        return None;
    }
    let causes: Vec<&str> = restricted.iter().flat_map(|it| &it.1).map(|it| &*it.what).collect();
    let message: String = format!("{consequence}: {}", causes.join(", "));
    Some(Finding { code, node: Some(*easiest), database: Some(id), message })
}
