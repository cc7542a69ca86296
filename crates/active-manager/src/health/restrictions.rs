//! Blocks, drains, suspensions and limits that keep a database from failing over, before and after it has to.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{CopyStatus, DatabaseId, NodeId};

use super::{Code, Finding};
use crate::control::{ActivationPolicy, ControlState, DatabaseRecord};
use crate::eligibility::is_full;
use crate::recovery::{self, Restriction};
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

/// Everything that an operator has imposed on a copy and that keeps it from becoming active.
pub(super) fn on_copy(
    state: &ControlState,
    reports: &Reports,
    database: DatabaseId,
    node: NodeId,
) -> Vec<Restriction> {
    let mut found = recovery::restrictions_on(state, database, node);
    let maximum = state.node_policy(node).maximum_active;
    if maximum == 0 {
        return found;
    }
    let served = reports.copies.iter().filter(|copy| {
        (copy.node, copy.status) == (node, CopyStatus::Mounted)
            && copy.database >= DatabaseId::FIRST_MAILBOX_DATABASE
    });
    if is_full(Some(state), node, served.count()) {
        let held = state.databases.iter().filter(|it| it.is_mailbox_database());
        let held = held.filter(|it| it.replica_on(node).is_some());
        // The directory is not counted, but it is not activated on a full node either.
        let (name, enough) = (state.name_of(node), held.count() + 1);
        found.push(Restriction {
            what: format!("{name} is at its limit of active databases ({maximum})"),
            command: format!("dagctl node limit {name} --maximum-active {enough}"),
        });
    }
    found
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
    let restricted: Vec<_> =
        nodes.into_iter().map(|node| (node, on_copy(state, reports, id, node))).collect();
    let (easiest, fewest) = restricted.iter().min_by_key(|(_, found)| found.len())?;
    if fewest.is_empty() {
        return None;
    }
    let causes: Vec<&str> = restricted.iter().flat_map(|it| &it.1).map(|it| &*it.what).collect();
    let message: String = format!("{consequence}: {}", causes.join(", "));
    Some(Finding { code, node: Some(*easiest), database: Some(id), message })
}
