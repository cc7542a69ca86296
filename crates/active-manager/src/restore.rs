//! Whether a database without a copy that is left may go on from a snapshot.
//!
//! A copy always holds more than a snapshot, so each one whose node answers must have failed or be blank: any other,
//! even without a majority, is what [`crate::reform`] goes on from. Everything else is as there: whoever is given up
//! must be silent with a closed gate, and the node of the snapshot must be able to serve.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{Generation, Millis, NodeId};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord, ReplicaRecord};
use crate::reform::{self, Reform, Survivor};
use crate::report::{Reports, SalvageSummary};

/// A snapshot, and where it lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotPlace {
    /// On which node.
    pub node: NodeId,
    /// Which.
    pub snapshot: u128,
}

/// The nodes that are given up: nobody knows how their copies are. Their gates must be closed.
pub fn missing(reports: &Reports, database: &DatabaseRecord) -> Vec<NodeId> {
    let copies = database.replicas.iter().map(ReplicaRecord::node);
    copies.filter(|node| !reports.reaches(*node)).collect()
}

/// Plans it. `wait`: what is left of the takeover wait for [`missing`]; none where this node cannot say.
pub fn plan_restore(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    wait: Option<Millis>,
    from: SnapshotPlace,
) -> Reform {
    let missing = missing(reports, database);
    let checks = [no_copy_left(state, reports, database), holder(state, database, from.node)];
    let mut reason =
        String::from("mail received and changes made after the snapshot was taken are lost");
    let (away, _) = reports.split_empty(&missing);
    if !away.is_empty() {
        let silent = reform::names(state, &away);
        reason.push_str(&format!(
            "; the copy on {silent} may have them and is merged only if it returns: start that \
             node first if you can"
        ));
    }
    let source = Survivor { node: from.node, ..Survivor::default() };
    let plan = Reform::new((state, reports, database), Some(source), (missing, wait), checks);
    let plan = Reform { reason, merges: !away.is_empty(), ..plan };
    plan.sealed(state, database, &from.snapshot.to_be_bytes())
}

/// The checks before a database is fenced so that its mailboxes can be restored elsewhere. `wait` is as above.
pub fn plan_fence(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    wait: Option<Millis>,
) -> Vec<Check> {
    let missing = missing(reports, database);
    alloc::vec![
        reform::not_mounted(state, reports, database),
        no_copy_left(state, reports, database),
        reform::nothing_runs(state, database),
        reform::takeover_wait(state, &missing, wait),
    ]
}

/// The failed check that keeps a fenced database from being reformed or restored in place.
pub fn fenced(state: &ControlState, database: &DatabaseRecord) -> Option<Check> {
    state.is_fenced(database.id()).then(|| {
        let value = "its mailboxes are being restored into another database".into();
        Check::new("not-fenced", false, value, "a database that is not fenced").advice(
            "finish that restore by repeating `dagctl db restore` with `--to`; the readable mail \
                 of its copies is saved in snapshots, which `dagctl status` reports",
        )
    })
}

/// The name of [`copies_readable`], which can be skipped.
pub const COPIES_READABLE: &str = "copies-readable";

/// The reachable nodes that have a copy, each with what was found in it.
fn findings<'a>(
    state: &'a ControlState,
    reports: &'a Reports,
    database: &'a DatabaseRecord,
) -> impl Iterator<Item = (NodeId, Option<SalvageSummary>)> {
    let has_store = |copy: &&ReplicaRecord| {
        state.node(copy.node()).is_some_and(|it| it.store() == copy.store())
    };
    let nodes = database.replicas.iter().filter(has_store).map(ReplicaRecord::node);
    let found = |node| (node, reports.copy(database.id(), node).and_then(|it| it.salvage));
    nodes.filter(|node| reports.reaches(*node)).map(found)
}

/// The reachable nodes that can read nothing of their copy.
pub(crate) fn unreadable(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Vec<NodeId> {
    let all = findings(state, reports, database);
    let all = all.filter(|(_, found)| found.is_some_and(|it| it.generation == Generation(0)));
    all.map(|(node, _)| node).collect()
}

/// The check before a fenced database is removed. Its nodes save every readable copy, and discard the others.
pub fn copies_readable(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Check {
    let unread = findings(state, reports, database).filter(|(_, found)| found.is_none());
    let unread: Vec<NodeId> = unread.map(|(node, _)| node).collect();
    let unreadable = unreadable(state, reports, database);
    let (value, first) = match (reform::names(state, &unreadable), unreadable.is_empty()) {
        (names, false) => (
            format!("the copy on {names} cannot be read, and may have newer mail"),
            "copy its files elsewhere if you need them",
        ),
        _ if unread.is_empty() => ("no unreadable copy".into(), ""),
        _ => (
            format!("the copy on {} has not been saved yet", reform::names(state, &unread)),
            "retry in a moment",
        ),
    };
    let passed = unread.is_empty() && unreadable.is_empty();
    Check::new(COPIES_READABLE, passed, value, "copies whose mail can be saved").advice(format!(
        "{first}; with `--skip {COPIES_READABLE}`, unreadable copies are moved to the trash"
    ))
}

pub(crate) fn no_copy_left(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Check {
    let stays = |copy: &&ReplicaRecord| {
        reports.reaches(copy.node()) && !reform::cannot_serve(state, reports, database.id(), copy)
    };
    let nodes = database.replicas.iter().filter(stays).map(ReplicaRecord::node);
    let nodes: Vec<NodeId> = nodes.collect();
    let value = match nodes.is_empty() {
        true => "none is left".into(),
        false => format!("not failed: the copy of {}", reform::names(state, &nodes)),
    };
    let advice = format!(
        "a copy holds more mail than a snapshot or the backup; run `dagctl db reform {} --plan`, or resume the \
         suspended copies",
        database.name
    );
    Check::new(
        "no-copy-left",
        nodes.is_empty(),
        value,
        "every reachable copy has failed or is blank",
    )
    .advice(advice)
}

/// The new copy stands where the snapshot lies, and shares its files.
pub(crate) fn holder(state: &ControlState, database: &DatabaseRecord, node: NodeId) -> Check {
    let has_place = database.replica_on(node).is_some();
    let value = match has_place {
        true => format!("{} is assigned a copy", state.name_of(node)),
        false => format!("{} no longer has a copy of it", state.name_of(node)),
    };
    Check::new("snapshot-node", has_place, value, "a node that has a copy of the database")
        .advice("add `--to DATABASE` to restore its mailboxes into another mounted database")
}

#[cfg(test)]
#[path = "restore_test.rs"]
mod tests;
