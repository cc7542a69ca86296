//! Which databases have a second disk for new mail, and which have an operator's consent to do without.
//!
//! The active copy enforces the rule, by [`dag_types::pairing::Policy`]. A consent lasts for one outage: the control
//! leader ends it as soon as the database has a second disk again.

use alloc::vec::Vec;

use dag_types::{DagVersion, NodeId};

use crate::control::pairing::AcceptOneDisk;
use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;
use crate::witness::{layout, level_copies};

/// Whether the rule applies to a database. One with a single copy has one disk by its operator's choice.
pub fn needs_two(state: &ControlState, database: &DatabaseRecord) -> bool {
    state.dag.version() >= DagVersion::TWO_DISKS
        && database.is_mailbox_database()
        && database.replicas.len() > 1
}

/// Whether a database is served with a second voter or a level learner. `None` if it is not served.
fn has_second(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Option<bool> {
    let active = reports.serving(database.id(), database.generation())?;
    let voters = &reports.copy(database.id(), active)?.group.voters;
    let mut level = level_copies(state, reports, database);
    Some(voters.len() > 1 || level.any(|copy| copy.node() != active && copy.unfit.is_empty()))
}

/// Whether two servers have the whole database, so that it needs nothing that a witness has kept.
pub fn is_on_two_servers(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> bool {
    level_copies(state, reports, database).count() >= database.replicas.len().min(2)
}

/// Whether a database is served, and has only one disk although it should have two.
pub fn lacks_second(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> bool {
    needs_two(state, database) && has_second(state, reports, database) == Some(false)
}

/// Whether a database that is formed anew on `node` would find no second disk: no other copy's node and no witness.
pub fn finds_no_second(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> bool {
    let witness = layout::witness_node(&state.nodes).map(|it| it.id());
    let mut others = database.replicas.iter().map(|copy| copy.node()).chain(witness);
    needs_two(state, database) && !others.any(|other| other != node && reports.reaches(other))
}

/// The voters that are nearly full, if the others are no majority. New mail would then fill their disks, fail their
/// copies and stop the database altogether, so it is deferred.
pub fn needed_but_full(reports: &Reports, database: &DatabaseRecord) -> Vec<NodeId> {
    let nodes = database.voters().filter_map(|voter| reports.node(voter.node()));
    let (full, others): (Vec<_>, Vec<_>) =
        nodes.filter(|it| it.reachable).partition(|it| it.nearly_full.contains(&database.id()));
    let is_needed = 2 * others.len() <= database.voters().count();
    full.into_iter().filter(|_| is_needed).map(|it| it.node).collect()
}

/// An operator's consent. It includes the databases that are down, because they may come back with one disk.
pub fn consent(state: &ControlState, reports: &Reports) -> AcceptOneDisk {
    let is_affected = |database: &&DatabaseRecord| {
        needs_two(state, database) && has_second(state, reports, database) != Some(true)
    };
    let databases = state.databases.iter().filter(is_affected).map(|it| it.database).collect();
    AcceptOneDisk { databases, accepts: true }
}

/// The order that ends the consents which are no longer needed.
pub fn ended_consents(state: &ControlState, reports: &Reports) -> Option<AcceptOneDisk> {
    let is_over = |database: &&DatabaseRecord| {
        // An active copy that has just lost its majority still reports its voters.
        state.accepts_one_disk(database.id())
            && (!needs_two(state, database)
                || (has_second(state, reports, database) == Some(true)
                    && crate::site::serving(reports, database).is_some()))
    };
    let databases: Vec<u64> =
        state.databases.iter().filter(is_over).map(|it| it.database).collect();
    (!databases.is_empty()).then_some(AcceptOneDisk { databases, accepts: false })
}

#[cfg(test)]
#[path = "disks_test.rs"]
mod tests;
