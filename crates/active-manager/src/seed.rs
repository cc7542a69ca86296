//! Whether a copy may be built, removed or laid to rest, from where it is built, and which are built
//! without anybody asking.
//!
//! A copy is built from any sound copy: best from a passive one of the same site, last from the
//! active one, which has other things to do.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::{CopyStatus, DatabaseId, NodeId};

use crate::check::{Check, refusal};
use crate::control::{
    ControlState, DatabaseRecord, OperationKind, OperationState, SeedPhase, SeedRecord,
};
use crate::report::Reports;
use crate::tolerance;
use crate::{both_sites, movement, witness};

/// How long a copy is Failed before it is built anew by itself.
pub const DELAY_MS: u64 = 10_000;
/// How long after a seed that failed the next one is begun by itself.
pub const AGAIN_MS: u64 = 60_000;
/// Copies that are built on one node at a time.
pub const PER_NODE: usize = 2;

/// What is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeedKind {
    /// Fill a copy that failed or is missing.
    Seed,
    /// Build a copy anew, sound or not.
    Reseed,
    /// Make a copy more.
    Add,
}

/// All checks of a seed, also those that hold.
pub fn check_seed(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
    kind: SeedKind,
    from: Option<NodeId>,
) -> Vec<Check> {
    let mut checks = alloc::vec![control_majority(reports), data_node(state, node)];
    checks.push(target_copy(state, database, node, kind));
    if kind == SeedKind::Seed {
        checks.push(not_sound(state, reports, database, node));
    }
    checks.push(not_active(state, reports, database, node));
    checks.push(mounted(state, reports, database));
    let reached = reports.reaches(node);
    let value = if reached { "reachable" } else { "unreachable" };
    checks.push(Check::new("target-reachable", reached, value.into(), "a reachable node"));
    if kind != SeedKind::Add {
        checks.push(majority_without(state, reports, database, node));
        checks.push(at_work(state, database, node));
    }
    checks.push(idle(state, database, node));
    checks.extend(source(state, reports, database, node, from));
    checks
}

/// All checks of moving a copy to another path of its node, which is a seed of it from itself; the
/// active one is handed over before.
pub fn check_relocation(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Vec<Check> {
    let mut checks = check_seed(state, reports, database, node, SeedKind::Reseed, Some(node));
    if reports.active(database.id()) == Some(node) {
        checks.retain(|check| !["not-active", "majority"].contains(&check.name));
        let others = sources(state, reports, database, node, None).len();
        let value = format!("{others} healthy copies elsewhere");
        checks.push(
            Check::new("another-copy", others > 0, value, "at least 1 to take over").advice(
                format!(
                    "repair another copy, or add one with `dagctl copy add {}@NODE`",
                    database.name
                ),
            ),
        );
        // Its vote may go with the database to the other site.
        let after = movement::handed_over(state, reports, database);
        checks.push(majority_without(state, reports, after.as_ref().unwrap_or(database), node));
    }
    checks
}

/// The checks of a built copy that is to take its place, which stops the one that stands there.
pub fn place_checks(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    seed: &SeedRecord,
) -> Vec<Check> {
    let mut checks = alloc::vec![
        mounted(state, reports, database),
        not_active(state, reports, database, seed.node()),
        none_joins(state, database),
    ];
    if seed.replaces != 0 {
        checks.push(majority_without(state, reports, database, seed.node()));
    }
    checks
}

/// All checks of suspending a copy whole, so that it takes no log.
pub fn check_suspension(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Vec<Check> {
    let mut checks = alloc::vec![control_majority(reports)];
    checks.push(target_copy(state, database, node, SeedKind::Reseed));
    checks.push(not_active(state, reports, database, node));
    checks.push(majority_without(state, reports, database, node));
    checks.push(idle(state, database, node));
    checks
}

/// All checks of removing a copy.
pub fn check_removal(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Vec<Check> {
    let mut checks = alloc::vec![control_majority(reports)];
    checks.push(target_copy(state, database, node, SeedKind::Reseed));
    checks.push(not_active(state, reports, database, node));
    checks.extend(witness::mail_is_passed_on(state, reports, [database], node));
    let tolerance = tolerance::of_database(state, reports, database);
    let others = tolerance.without(Some(node));
    let value = format!("{others} healthy copies without it");
    checks.push(
        Check::new("last-healthy-copy", others >= 1, value, "at least 1")
            .advice("repair or seed another copy first"),
    );
    checks.push(none_joins(state, database));
    checks.push(majority_after(state, reports, database, node));
    checks.push(idle(state, database, node));
    checks.extend(site_keeps_changes(state, reports, database, node));
    checks.extend(bodies_whole(reports, database, node));
    let nodes = || database.replicas.iter().map(|copy| copy.node());
    if both_sites::site_without_copy(state, nodes()).is_none() {
        checks.push(both_sites::has_copies(state, nodes().filter(|other| *other != node)));
    }
    checks
}

/// While the other copies of its site are behind, a copy may be the only one there with acknowledged changes.
fn site_keeps_changes(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Option<Check> {
    let is_level = |node: NodeId| {
        let copy = reports.copy(database.id(), node).filter(|_| reports.reaches(node));
        copy.is_some_and(|it| it.is_sound() && it.copy_queue <= state.settings.copy_queue_max)
    };
    let site = state.site_of(node);
    let nodes = database.replicas.iter().map(|copy| copy.node());
    let others = Vec::from_iter(nodes.filter(|it| *it != node && state.site_of(*it) == site));
    if !state.is_paired(database.id()) || !is_level(node) || others.is_empty() {
        return None;
    }
    let level = others.into_iter().filter(|it| is_level(*it)).count();
    let value = format!("{level} other copies in {site} are up to date");
    let check = Check::new("site-keeps-changes", level > 0, value, "at least 1");
    Some(check.advice("wait until one has caught up, or remove the copies that are behind first"))
}

/// A check of a removal that may be skipped.
pub const BODIES_WHOLE: &str = "bodies-whole";

/// A copy stays while another may need its message bodies. One whose node does not respond can be given up.
fn bodies_whole(reports: &Reports, database: &DatabaseRecord, node: NodeId) -> Option<Check> {
    let others = database.replicas.iter().map(|copy| copy.node()).filter(|other| *other != node);
    let damage = others.filter_map(|other| reports.copy(database.id(), other)?.damage.as_ref());
    let unrepaired: u64 = damage.map(|damage| damage.unrepaired).sum();
    let value = format!("{unrepaired} unrepaired message bodies on the other copies");
    let check = Check::new(BODIES_WHOLE, unrepaired == 0, value, "none that this copy may have").advice(
        "wait for the repair, which needs every copy to answer, or use `--skip bodies-whole` and \
         risk those messages",
    );
    (database.is_mailbox_database() && reports.reaches(node))
        .then_some(Check { skippable: true, ..check })
}

pub(crate) fn control_majority(reports: &Reports) -> Check {
    let leader = reports.control.leader;
    let value = leader.map_or_else(|| "none known".into(), |node| format!("node {node}"));
    Check::new("control-leader", leader.is_some(), value, "a leader of the control group")
}

fn data_node(state: &ControlState, node: NodeId) -> Check {
    let known = state.node(node);
    let value = match known {
        None => format!("no node {node}"),
        Some(known) if known.witness => format!("{} is a witness", known.name),
        Some(known) if known.is_joining() => format!("{} is joining", known.name),
        Some(known) if known.is_leaving() => format!("{} is leaving", known.name),
        Some(known) => known.name.clone(),
    };
    let holds =
        known.is_some_and(|known| !known.witness && !known.is_joining() && !known.is_leaving());
    Check::new("data-node", holds, value, "a node that holds databases").advice(
        "`dagctl status` lists the nodes; `dagctl ops list` shows whether one is joining or \
         leaving",
    )
}

fn target_copy(
    state: &ControlState,
    database: &DatabaseRecord,
    node: NodeId,
    kind: SeedKind,
) -> Check {
    let has = database.replica_on(node).is_some();
    let places: Vec<String> =
        database.replicas.iter().map(|copy| state.name_of(copy.node())).collect();
    let value = format!("copies on {}", places.join(", "));
    match kind {
        SeedKind::Add => {
            Check::new("copy-absent", !has, value, "no copy on that node yet").advice(format!(
                "use `dagctl copy reseed {}@{}` to rebuild the existing copy",
                database.name,
                state.name_of(node)
            ))
        }
        SeedKind::Seed | SeedKind::Reseed => {
            Check::new("copy-exists", has, value, "a copy on that node").advice(format!(
                "use `dagctl copy add {}@{}` to create a copy there",
                database.name,
                state.name_of(node)
            ))
        }
    }
}

fn not_sound(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Check {
    let name = format!("{}@{}", database.name, state.name_of(node));
    let copy = reports.copy(database.id(), node);
    let value = copy.map_or_else(|| "no status received".into(), |copy| copy.status.to_string());
    let sound = copy.is_some_and(|copy| copy.is_sound());
    Check::new("copy-not-sound", !sound, value, "a copy that failed or is missing")
        .advice(format!("use `dagctl copy reseed {name}` to rebuild a healthy copy"))
}

fn mounted(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Check {
    let active = reports.active(database.id());
    let value = active.map_or_else(|| "nowhere".into(), |active| state.name_of(active));
    Check::new("mounted", active.is_some(), value, "mounted on some node")
        .advice("`dagctl status` shows why; a new copy must be compared with the active one")
}

fn not_active(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Check {
    let active = reports.active(database.id());
    let value = match active {
        Some(active) => format!("active on {}", state.name_of(active)),
        None => "not active on any node".into(),
    };
    Check::new("not-active", active != Some(node), value, "another copy is the active one")
        .advice(format!("move the database first with `dagctl db move {}`", database.name))
}

/// Whether the voters go on without the copy on a node.
pub fn majority_without(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Check {
    let tolerance = tolerance::of_database(state, reports, database);
    let live = tolerance.live_voters.iter().filter(|voter| **voter != node).count();
    majority(live, tolerance.voters, "without it")
}

const MORE_COPIES: &str = "repair another copy, or add one with `dagctl copy add DB@NODE`; \
                           `dagctl status` shows the copies";

fn majority(live: usize, voters: usize, when: &str) -> Check {
    let needed = voters / 2 + 1;
    let value = format!("{live} of {voters} voters live {when}");
    Check::new("majority", live >= needed, value, format!("at least {needed}")).advice(MORE_COPIES)
}

/// Whether the voters that a removal leaves have a majority now.
fn majority_after(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> Check {
    // Both the voters before and those after have to agree to the change.
    let before = majority_without(state, reports, database, node);
    if !before.passed {
        return before;
    }
    match crate::control::without(state, database.database, node) {
        Ok(after) => {
            let tolerance = tolerance::of_database(state, reports, &after);
            majority(tolerance.live_voters.len(), tolerance.voters, "after it")
        }
        Err(check) => Check::new("majority", false, check.value, check.limit).advice(MORE_COPIES),
    }
}

/// Whether nobody's vote depends on a comparison that is under way.
pub(crate) fn none_joins(state: &ControlState, database: &DatabaseRecord) -> Check {
    let joining = state.joining(database.id()).next();
    let value = match joining {
        Some(seed) => format!("operation {} is comparing replica {}", seed.operation, seed.replica),
        None => "no comparison in progress".into(),
    };
    Check::new("seed-joins", joining.is_none(), value, "no new copy of the database being compared")
        .advice("`dagctl ops list` shows the operation; retry when it has finished")
}

/// A copy that rests would not be opened once it was built.
fn at_work(state: &ControlState, database: &DatabaseRecord, node: NodeId) -> Check {
    let rests = state.copy_policy(database.id(), node).suspended;
    let value = if rests { "suspended" } else { "not suspended" };
    Check::new("copy-suspended", !rests, value.into(), "a copy that is replicating")
        .advice(format!("run `dagctl copy resume {}@{}` first", database.name, state.name_of(node)))
}

fn idle(state: &ControlState, database: &DatabaseRecord, node: NodeId) -> Check {
    let seed = state.seed(database.id(), node);
    let value = match seed {
        Some(seed) => format!("operation {} is seeding it", seed.operation),
        None => "no operation is running".into(),
    };
    Check::new("operation-running", seed.is_none(), value, "none on this copy")
        .advice("`dagctl ops list` shows the operation; `dagctl ops cancel` cancels it")
}

fn source(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
    from: Option<NodeId>,
) -> Vec<Check> {
    let Some(from) = from else {
        let sources = sources(state, reports, database, node, None);
        let value = format!("{} healthy copies elsewhere", sources.len());
        return alloc::vec![Check::new("source", !sources.is_empty(), value, "at least 1")];
    };
    // From itself: the copy moves to another path of its node.
    let copy = database.replica_on(from);
    let places = database.replicas.iter();
    let places: Vec<String> = places.map(|copy| state.name_of(copy.node())).collect();
    let limit = format!("a copy on one of {}", places.join(", "));
    let mut checks = alloc::vec![
        Check::new("source-exists", copy.is_some(), state.name_of(from), limit)
            .advice(format!("omit `--from`; `dagctl copies {}` lists the copies", database.name))
    ];
    let lineage = reports.node(from).map(|report| report.lineage).unwrap_or_default();
    let newest = state.last_lineage();
    let same = lineage == newest;
    checks.push(Check::new("source-lineage", same, lineage.to_string(), newest.to_string()));
    let status = reports.copy(database.id(), from).map(|copy| copy.status);
    let value = match reports.reaches(from) {
        false => "its node is unreachable".into(),
        true => status.map_or_else(|| "no status received".into(), |status| status.to_string()),
    };
    let fit = is_source(state, reports, database, from);
    checks.push(Check::new("source-healthy", fit, value, "Healthy or Mounted"));
    checks
}

fn is_source(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    node: NodeId,
) -> bool {
    let heard = reports.node(node);
    let same_lineage = heard.is_some_and(|node| node.lineage == state.last_lineage());
    let copy = reports.copy(database.id(), node);
    let sound = copy.is_some_and(|copy| copy.status.is_well() && copy.digest_equal);
    let fit = database.replica_on(node).is_some_and(|copy| copy.unfit.is_empty());
    let joins = state.seed(database.id(), node);
    let joins = joins.is_some_and(|seed| seed.phase() == SeedPhase::Joining);
    reports.reaches(node) && same_lineage && sound && fit && !joins
}

/// The nodes that a copy may be built from, the best first: the wished one, passive ones of the
/// same site, passive ones elsewhere, the active one.
pub fn sources(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    target: NodeId,
    wish: Option<NodeId>,
) -> Vec<NodeId> {
    let active = reports.active(database.id());
    let site = state.site_of(target);
    let fit = |node: &NodeId| *node != target && is_source(state, reports, database, *node);
    let nodes = database.replicas.iter().map(crate::control::ReplicaRecord::node);
    let mut nodes: Vec<NodeId> = nodes.filter(fit).collect();
    nodes.sort_by_key(|node| {
        (wish != Some(*node), active == Some(*node), state.site_of(*node) != site, *node)
    });
    nodes
}

/// A copy that failed, and since when this was seen, by the watcher's own clock.
pub type FailedSince = BTreeMap<(DatabaseId, NodeId), u64>;

/// The copies to build anew now without anybody asking: failed for a while, on a node that
/// answers, with a source, and within the limit of the node. `since` and `now` are of one clock.
pub fn due_by_itself(
    state: &ControlState,
    reports: &Reports,
    since: &FailedSince,
    now: u64,
) -> Vec<(DatabaseId, NodeId)> {
    let mut building: BTreeMap<NodeId, usize> = BTreeMap::new();
    // The seeds of a database that is down wait for it, and must not hold up those of other databases.
    for seed in state.seeds.iter().filter(|seed| reports.active(seed.database()).is_some()) {
        *building.entry(seed.node()).or_default() += 1;
    }
    let mut due = Vec::new();
    for (&(database, node), &failed_at) in since {
        let running = building.entry(node).or_default();
        // What was left behind does not come back by itself.
        let record = state.database(database).and_then(|record| record.replica_on(node));
        let left_behind = record.is_some_and(|copy| copy.left_behind);
        let late = left_behind || now.saturating_sub(failed_at) >= DELAY_MS;
        if late && *running < PER_NODE && may_begin(state, reports, database, node) {
            *running += 1;
            due.push((database, node));
        }
    }
    due
}

fn may_begin(state: &ControlState, reports: &Reports, database: DatabaseId, node: NodeId) -> bool {
    let Some(record) = state.database(database).filter(|db| db.id() != DatabaseId::CONTROL) else {
        return false;
    };
    let held = state.copy_policy(database, node).suspended;
    let checks = check_seed(state, reports, record, node, SeedKind::Seed, None);
    let object = crate::control::copy_object(database.0, node.0);
    // A seed from before the last reform was ended by it, and says nothing about the next attempt.
    let reformed = state.operations.iter().rfind(|operation| {
        operation.kind() == OperationKind::ReformDatabase
            && operation.state() == OperationState::Done
            && operation.object == crate::reform::object(database.0)
    });
    let failed_just_now = state.operations.iter().any(|operation| {
        operation.object == object
            && reformed.is_none_or(|reform| reform.operation < operation.operation)
            && operation.kind() == OperationKind::SeedCopy
            && matches!(operation.state(), OperationState::Failed | OperationState::Cancelled)
            && reports.at_ms.abs_diff(operation.ended_ms) < AGAIN_MS
    });
    // A node without its control copy would never learn of the seed.
    let learns = reports.node(node).is_some_and(|report| report.control_copy_runs);
    learns && !held && !failed_just_now && refusal(&checks, "").is_none()
}

/// Every copy that its own node reports as failed.
pub fn failed_copies(reports: &Reports) -> impl Iterator<Item = (DatabaseId, NodeId)> {
    let failed = reports.copies.iter().filter(|copy| copy.status == CopyStatus::Failed);
    failed.map(|copy| (copy.database, copy.node))
}

#[cfg(test)]
#[path = "seed_test.rs"]
mod tests;
