//! What an operator has imposed on a copy, and what of that a recovery lifts.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{CopyStatus, DatabaseId, NodeId};

use crate::control::command::{CopySuspension, NodeOrder, SetNodePolicy};
use crate::control::{ActivationPolicy, ControlState, DatabaseRecord, NodePolicy, Order};
use crate::eligibility::is_full;
use crate::reform::{has_majority, survivors, suspended, to_resume};
use crate::report::Reports;
use crate::site::{Activation, Fate};

/// Something that keeps a copy from becoming active.
#[derive(Debug, Clone, PartialEq)]
pub struct Restriction {
    /// For people.
    pub what: String,
    /// The command that lifts it.
    pub command: String,
    /// What that command orders.
    pub order: Order,
}

/// The drain or block of a copy's node, and the suspension of the copy.
pub(crate) fn restrictions_on(
    state: &ControlState,
    database: DatabaseId,
    node: NodeId,
) -> Vec<Restriction> {
    let mut found = Vec::new();
    let mut add = |what, command, order| found.push(Restriction { what, command, order });
    let (name, policy) = (state.name_of(node), state.node_policy(node));
    if policy.maintenance.is_some() {
        let order = Order::UndrainNode(NodeOrder { node: node.0 });
        add(format!("{name} is drained"), format!("dagctl node undrain {name}"), order);
    } else if policy.policy == ActivationPolicy::Blocked as i32 {
        let policy = Some(ActivationPolicy::Unrestricted.into());
        let order =
            Order::SetNodePolicy(SetNodePolicy { node: node.0, policy, ..Default::default() });
        add(format!("{name} is blocked"), format!("dagctl node allow {name}"), order);
    }
    let copy = state.copy_policy(database, node);
    if let Some(record) = state.database(database)
        && (copy.suspended || copy.activation_suspended)
    {
        let command = format!("dagctl copy resume {}@{name}", record.name);
        let order = CopySuspension { database: database.0, node: node.0, ..Default::default() };
        add(format!("the copy on {name} is suspended"), command, Order::ResumeCopy(order));
    }
    found
}

/// The same, and the node's limit of active databases if that is reached.
pub(crate) fn restrictions_with_limit(
    state: &ControlState,
    reports: &Reports,
    database: DatabaseId,
    node: NodeId,
) -> Vec<Restriction> {
    let mut found = restrictions_on(state, database, node);
    let maximum = state.node_policy(node).maximum_active;
    if maximum == 0 {
        return found;
    }
    let served = reports.copies.iter().filter(|copy| {
        (copy.node, copy.status) == (node, CopyStatus::Mounted)
            && copy.database >= DatabaseId::FIRST_MAILBOX_DATABASE
    });
    if is_full(Some(state), node, served.count()) {
        found.push(limit(state, node));
    }
    found
}

fn limit(state: &ControlState, node: NodeId) -> Restriction {
    let held = state.databases.iter().filter(|it| it.is_mailbox_database());
    // The directory is not counted, but it is not activated on a full node either.
    let enough = held.filter(|it| it.replica_on(node).is_some()).count() as u32 + 1;
    let (name, maximum) = (state.name_of(node), state.node_policy(node).maximum_active);
    let raise = SetNodePolicy { node: node.0, maximum_active: Some(enough), ..Default::default() };
    Restriction {
        what: format!("{name} is at its limit of active databases ({maximum})"),
        command: format!("dagctl node limit {name} --maximum-active {enough}"),
        order: Order::SetNodePolicy(raise),
    }
}

/// What has to be lifted before a database can meet this fate.
pub(super) fn in_the_way(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    fate: &Fate,
) -> Vec<Restriction> {
    let Some(source) = fate.source_node() else { return Vec::new() };
    let (id, left) = (database.id(), survivors(reports, database));
    if has_majority(reports, database, &left) {
        let voters = left.iter().filter(|copy| database.voters().any(|it| it.id() == copy.replica));
        let each = voters.map(|copy| restrictions_on(state, id, copy.node));
        return each.min_by_key(Vec::len).unwrap_or_default();
    }
    let mut nodes = to_resume(state, reports, database, &left);
    nodes.retain(|node| *node != source);
    let is_resumption = |it: &Restriction| matches!(it.order, Order::ResumeCopy(_));
    let others = nodes.into_iter().flat_map(|node| restrictions_on(state, id, node));
    restrictions_on(state, id, source).into_iter().chain(others.filter(is_resumption)).collect()
}

/// Everything that the execution of a plan may have to lift.
pub fn restrictions(
    state: &ControlState,
    reports: &Reports,
    plan: &Activation,
) -> Vec<Restriction> {
    let mut found = Vec::new();
    for planned in &plan.databases {
        let Some(database) = state.database(planned.database) else { continue };
        let needed = in_the_way(state, reports, database, &planned.fate);
        // A resumed copy may turn out to be the best one.
        let resumed =
            suspended(state, reports, database).into_iter().filter(|_| !needed.is_empty());
        found.extend(resumed.flat_map(|it| restrictions_on(state, database.id(), it.node())));
        found.extend(needed);
    }
    found.sort_by(|one, other| one.command.cmp(&other.command));
    found.dedup();
    found
}

/// The steps by which a plan says what it overrides.
pub fn overrides(state: &ControlState, reports: &Reports, plan: &Activation) -> Vec<String> {
    let lifted = restrictions(state, reports, plan).into_iter();
    let mut steps: Vec<String> =
        lifted.map(|it| format!("run `{}`, because {}", it.command, it.what)).collect();
    let is_limited = |it: &NodePolicy| it.maximum_active > 0 && reports.reaches(it.id());
    if plan.databases.iter().any(|it| it.fate.source_node().is_some())
        && state.node_policies.iter().any(is_limited)
    {
        steps.push("exceed the nodes' limits of active databases if necessary".into());
    }
    steps
}
