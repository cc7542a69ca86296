//! Whether a node may leave the DAG for good, and who votes in the control group without it.
//!
//! A node may be switched off, or dead, when it leaves: then the others have to be enough for
//! everything by themselves. The one thing that may need its own voice is its site's list of nodes,
//! of which more than half must have the change on disk: of two nodes, both. A lost node of two is
//! replaced, not removed.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::check::Check;
use crate::control::{ControlState, NodeRecord};
use crate::report::Reports;
use crate::{recovery, seed, witness};

/// What the departure of a node takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// All checks, also those that hold.
    pub checks: Vec<Check>,
    /// Who votes in the control group afterwards; none: the voters stay.
    pub voters: Option<Vec<NodeId>>,
}

/// Plans a departure. `with_site`: the node's whole site is being removed.
pub fn plan_removal(
    state: &ControlState,
    reports: &Reports,
    node: &NodeRecord,
    with_site: bool,
) -> Removal {
    let voters = voters_after(state, node.id());
    let mut checks = alloc::vec![seed::control_majority(reports), data_node(node)];
    checks.extend(witness::mail_is_passed_on(state, reports, &state.databases, node.id()));
    checks.push(holds_nothing(state, node.id()));
    checks.push(not_control_leader(reports, node));
    checks.extend(match with_site {
        true => leaving_site(state, reports, node),
        false => site(state, reports, node),
    });
    if let Some(after) = &voters {
        checks.extend(control(state, reports, node.id(), after));
    }
    checks.extend(directory(state, reports, node.id()));
    checks.push(nothing_runs(state, node.id()));
    Removal { checks, voters }
}

/// The voters that placement wants without a node that votes; none where it does not vote.
fn voters_after(state: &ControlState, node: NodeId) -> Option<Vec<NodeId>> {
    let control = state.database(DatabaseId::CONTROL)?;
    control.replica_on(node).filter(|copy| copy.voter)?;
    let mut dag = recovery::electorate(state);
    dag.nodes.retain(|other| other.id != node);
    Some(recovery::control_voters(state, &dag))
}

fn data_node(node: &NodeRecord) -> Check {
    let value = if node.witness { "a witness" } else { "a data node" };
    Check::new("data-node", !node.witness, value.into(), "a node that holds databases")
        .advice("a witness can only be replaced; use `dagctl witness replace`")
}

fn holds_nothing(state: &ControlState, node: NodeId) -> Check {
    let mailbox = state.databases.iter().filter(|database| database.is_mailbox_database());
    let held = mailbox.filter(|database| {
        database.replica_on(node).is_some() || state.seed(database.id(), node).is_some()
    });
    let held: Vec<&str> = held.map(|database| database.name.as_str()).collect();
    let value = if held.is_empty() { "none".to_string() } else { held.join(", ") };
    let advice = format!("remove each copy with `dagctl copy remove DB@{}`", state.name_of(node));
    Check::new("holds-no-copies", held.is_empty(), value, "no copy of a mailbox database")
        .advice(advice)
}

/// The name of the check that the node does not lead the control group.
pub const NOT_CONTROL_LEADER: &str = "not-control-leader";

fn not_control_leader(reports: &Reports, node: &NodeRecord) -> Check {
    let leader = reports.control.leader;
    let value = leader.map_or_else(|| "none known".into(), |leader| format!("node {leader}"));
    Check::new(NOT_CONTROL_LEADER, leader != Some(node.id()), value, "another node as leader")
        .advice(format!("restart {} so that another node becomes the leader", node.name))
}

/// Its site keeps a node, and more than half of its list, old and new, takes the change.
fn site(state: &ControlState, reports: &Reports, node: &NodeRecord) -> Vec<Check> {
    let old = state.counted_nodes(&node.site);
    let new: Vec<NodeId> = old.iter().copied().filter(|other| *other != node.id()).collect();
    let value = format!("{} other data nodes in site {}", new.len(), node.site);
    let mut checks = alloc::vec![
        Check::new("site-keeps-a-node", !new.is_empty(), value, "1")
            .advice(format!("to remove the whole site, run `dagctl site remove {}`", node.site))
    ];
    let live = |list: &[NodeId]| list.iter().filter(|other| reports.reaches(**other)).count();
    let (of_old, of_new) = (live(&old), live(&new));
    let enough = of_old > old.len() / 2 && of_new > new.len() / 2;
    let value = format!(
        "{of_old} of {} nodes of site {} respond, and {of_new} of {} without it",
        old.len(),
        node.site,
        new.len()
    );
    checks.push(Check::new("site-list", enough, value, "more than half of both").advice(
        "start the site's unreachable nodes; use `dagctl node replace` to replace a lost one",
    ));
    checks
}

/// A site may lose its last node, which must then record that itself. No gate waits for a site that was declared lost,
/// so the list of that one needs no majority.
fn leaving_site(state: &ControlState, reports: &Reports, node: &NodeRecord) -> Vec<Check> {
    let name = &node.site;
    let is_standby = state.may_remove_site(name) && !reports.is_forked();
    let value = format!("site {} is the primary site", state.dag.primary_site);
    let standby = Check::new("site-is-standby", is_standby, value, "another site, and no fork")
        .advice("activate the site that stays with `dagctl site activate`");
    let mut checks = alloc::vec![standby];
    if state.is_started(name) && state.counted_nodes(name) != [node.id()] {
        checks.extend(site(state, reports, node));
    } else if state.is_started(name) {
        let responds = reports.reaches(node.id());
        let value =
            format!("{} {}", node.name, if responds { "responds" } else { "is unreachable" });
        checks.push(
            Check::new("site-list", responds, value, "a response from the site's last node")
                .advice(format!(
                    "start it, or declare the site lost with `dagctl site activate {} --plan`",
                    state.dag.primary_site
                )),
        );
    }
    checks
}

/// The voters before, without its own voice, and the voters after must both have a majority.
fn control(state: &ControlState, reports: &Reports, node: NodeId, after: &[NodeId]) -> Vec<Check> {
    let group = state.database(DatabaseId::CONTROL);
    let copies = group.into_iter().flat_map(|group| &group.replicas);
    let before: Vec<NodeId> = copies.filter(|copy| copy.voter).map(|copy| copy.node()).collect();
    let lives = |other: NodeId| {
        reports.node(other).is_some_and(|known| known.reachable && known.control_copy_runs)
    };
    let majority = |voters: &[NodeId], when: &str| {
        let live = voters.iter().filter(|voter| **voter != node && lives(**voter)).count();
        let needed = voters.len() / 2 + 1;
        let value = format!("{live} of {} control voters live {when}", voters.len());
        Check::new("control-majority", live >= needed, value, format!("at least {needed}"))
            .advice("restore other control voters first")
    };
    alloc::vec![majority(&before, "without it"), majority(after, "after it")]
}

/// Its copy of the directory goes with it.
fn directory(state: &ControlState, reports: &Reports, node: NodeId) -> Vec<Check> {
    let Some(directory) = state.database(DatabaseId::DIRECTORY) else { return Vec::new() };
    if directory.replica_on(node).is_none() {
        return Vec::new();
    }
    let heal = "repair another copy of the directory first; see `dagctl copies directory`";
    let renamed = |check: Check| {
        let (name, advice) = match check.name {
            "not-active" => ("directory-not-active", "run `dagctl db move directory`"),
            "last-healthy-copy" => ("directory-copy", heal),
            "majority" => ("directory-majority", heal),
            "operation-running" => ("directory-operation", "retry when the operation has finished"),
            _ => return None,
        };
        Some(Check { name, ..check }.advice(advice))
    };
    let checks = seed::check_removal(state, reports, directory, node);
    checks.into_iter().filter_map(renamed).collect()
}

/// Whether no operation on a node, or on the list of nodes, is under way.
pub(crate) fn nothing_runs(state: &ControlState, node: NodeId) -> Check {
    let of_node = format!("node {node}");
    let running = state.running().find(|known| known.object == of_node || known.object == MEMBERS);
    let value: String = match running {
        Some(known) => format!("operation {} on {}", known.operation, known.object),
        None => "no operation is running".into(),
    };
    Check::new("operation-running", running.is_none(), value, "none on it or on the list of nodes")
        .advice("`dagctl ops list` shows the operation; retry when it has finished")
}

/// What operations about the list of nodes are about: one of them at a time.
pub const MEMBERS: &str = "the list of nodes";

/// The name of [`queue_is_empty`].
pub const QUEUE_IS_EMPTY: &str = "postfix-queue-empty";

/// A removed server's gateway loses its roles, so the messages that wait for it would never be delivered.
/// `waiting` is their number, if it is known.
pub fn queue_is_empty(server: &str, waiting: Option<u64>) -> Check {
    let (value, advice) = match waiting {
        Some(count) => (
            format!("{count} waiting"),
            format!("see `postqueue -p` on {server}, start its gateway, and run `postqueue -f`"),
        ),
        None => ("no recent report".into(), format!("start holdfast-upkeep on {server}")),
    };
    Check::new(QUEUE_IS_EMPTY, waiting == Some(0), value, "no mail that waits for its gateway")
        .advice(advice)
}

#[cfg(test)]
#[path = "removal_test.rs"]
mod tests;
