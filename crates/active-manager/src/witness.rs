//! The witness's vote in databases: which change is due, and what must not be done while it holds mail.
//! [`layout`] says who votes when all is well.
//!
//! ```text
//!  no log ──► votes ── its disk fills while it is needed ──► the servers that are left vote alone
//!              ▲  │◄──────────────── the others are level again ────────────────┘
//!              └──┘ failed, wiped or replaced: a new log, once no server needs the old one
//! ```
//! A copy that is left as the only voter votes with the witness, whose log is then the second disk of new mail.

pub mod layout;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::NodeId;

use crate::check::Check;
use crate::control::command::PlaceWitness;
use crate::control::{
    ControlState, DatabaseRecord, NodeRecord, ReplicaRecord, Survive, move_object, place_voters,
    voters,
};
use crate::disks;
use crate::reform::names;
use crate::report::Reports;

/// How long the reachable copies of a new database have to join it before it gets interim voters.
const JOINING_MS: u64 = 5_000;

/// The database as it shall be while it is active on a node. A log that the witness has yet to begin has id 0.
pub fn wanted(
    state: &ControlState,
    database: &DatabaseRecord,
    active: Option<NodeId>,
) -> DatabaseRecord {
    let mut after = database.clone();
    let mut shape = database.clone();
    if active.is_some_and(|node| has_lost_its_partners(state, database, node)) {
        shape.set_survive(Survive::Site);
    }
    let voters = layout::voters(&state.nodes, &shape, |site| state.is_started(site), active);
    match layout::witness_node(&state.nodes).zip(voters) {
        Some((node, voters)) => {
            add_witness(&mut after, node, &voters);
        }
        None if database.witness.is_none() => {}
        None => {
            after.witness = None;
            after.replicas.sort_by_key(|copy| (Some(copy.node()) != active, !copy.voter));
            after.active_site = active.map_or("", |node| state.site_of(node)).to_string();
            place_voters(state, &mut after);
        }
    }
    after
}

fn add_witness(database: &mut DatabaseRecord, node: &NodeRecord, voters: &[NodeId]) {
    let new =
        ReplicaRecord { node: node.node, store: node.store.clone(), ..ReplicaRecord::default() };
    database.witness = database.witness.take().filter(|log| log.store == node.store).or(Some(new));
    layout::vote_with_witness(database, voters);
}

/// Whether the active copy is the only one that votes, and no other is level. A new database is not: no other copy
/// would have the key to the witness's log.
fn is_lone(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    active: NodeId,
) -> bool {
    let mut others = database.replicas.iter().filter(|copy| copy.node() != active);
    disks::needs_two(state, database)
        && others.clone().all(|copy| !copy.voter)
        && others.any(|copy| {
            copy.seeded
                || reports.copy(database.id(), copy.node()).is_some_and(|it| it.last.term > 0)
        })
        && level_copies(state, reports, database)
            .all(|it| it.node() == active || !it.unfit.is_empty())
}

/// Whether the other copies in a node's site all have to be rebuilt, and a witness can stand in for them. The site
/// keeps the majority otherwise, so its last copy would acknowledge mail from one disk.
fn has_lost_its_partners(state: &ControlState, database: &DatabaseRecord, node: NodeId) -> bool {
    let is_partner = |copy: &&ReplicaRecord| {
        copy.node() != node && state.site_of(copy.node()) == state.site_of(node)
    };
    let mut partners = database.replicas.iter().filter(is_partner).peekable();
    partners.peek().is_some()
        && partners.all(|copy| !copy.unfit.is_empty())
        && layout::third_witness(&state.nodes).is_some()
}

/// Whether a database's own group has exactly the voters of this record.
pub fn is_reached(reports: &Reports, database: &DatabaseRecord) -> bool {
    reports.settled_voters(database.id()).is_some_and(|voters| {
        voters.len() == database.voters().count()
            && database.voters().all(|it| voters.contains(&it.replica))
    })
}

/// The change that a database needs now, and why.
pub fn due(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> Option<(PlaceWitness, &'static str)> {
    let node = layout::witness_node(&state.nodes)
        .filter(|_| database.survive() != Survive::Unspecified)?;
    let active = reports.serving(database.id(), database.generation())?;
    let object = move_object(database.database);
    if state.joining(database.id()).next().is_some()
        || state.running().any(|it| it.object == object)
    {
        return None;
    }
    let heard = reports.node(node.id()).filter(|heard| heard.reachable);
    let is_full = heard.is_some_and(|heard| heard.disk_low);
    let keeper = database.witness.as_ref().map_or(0, |log| log.node);
    let order = |after: &DatabaseRecord, witness, renews| PlaceWitness {
        before: database.clone(),
        voters: after.voters().map(|it| it.node).collect(),
        active_site: after.active_site.clone(),
        witness,
        renews,
    };
    if is_full && is_needed(state, reports, database) {
        let voters = level_voters(state, reports, database).map(|it| it.node).collect();
        let why = "the witness's disk is full while a server is away";
        return Some((PlaceWitness { voters, ..order(database, keeper, false) }, why))
            .filter(|(order, _)| order.voters.contains(&active.0));
    }
    let mut after = wanted(state, database, Some(active));
    if is_lone(state, reports, database, active) {
        heard.filter(|_| !is_full)?;
        after = database.clone();
        add_witness(&mut after, node, &[active]);
    } else if !has_level_majority(state, reports, &after) {
        let partner = interim_partner(state, reports, &after, active)?;
        layout::vote_with_witness(&mut after, &[active, partner]);
    }
    let differs = after.voters().count() != database.voters().count()
        || after.voters().any(|it| !database.voters().any(|was| was == it));
    let has_failed = reports.witness(database).is_some_and(|log| !log.failure.is_empty());
    let can_begin = heard.is_some() && !is_full && !is_needed(state, reports, database);
    match &after.witness {
        Some(log) if (log.replica == 0 || has_failed) && can_begin => {
            Some((order(&after, log.node, true), "the witness begins a new log"))
        }
        Some(log) => (log.replica != 0 && differs).then(|| {
            (order(&after, keeper, false), "these servers are level, and vote with the witness")
        }),
        // Its log stays until the group has agreed to do without.
        None if differs => Some((order(&after, keeper, false), "the copies need no witness")),
        None => (keeper != 0 && is_reached(reports, &after))
            .then(|| (order(&after, 0, false), "the witness's log is not needed any more")),
    }
}

/// The copy that votes with the witness and with an active copy that would otherwise stay the only voter, because too
/// many of the `wanted` voters are not level. A copy in another site is preferred.
fn interim_partner(
    state: &ControlState,
    reports: &Reports,
    wanted: &DatabaseRecord,
    active: NodeId,
) -> Option<NodeId> {
    wanted.voting_witness()?;
    reports.settled_voters(wanted.id()).filter(|voters| voters.len() == 1)?;
    let reachable = voters(wanted).into_iter().filter(|node| reports.reaches(*node)).count();
    let is_new = reports.at_ms.abs_diff(wanted.created_at_ms) < JOINING_MS;
    if is_new && reachable > wanted.voters().count() / 2 {
        return None;
    }
    let fit = level_copies(state, reports, wanted).filter(|copy| copy.unfit.is_empty());
    fit.map(ReplicaRecord::node)
        .filter(|node| *node != active && state.is_started(state.site_of(*node)))
        .min_by_key(|node| state.site_of(*node) == state.site_of(active))
}

pub(crate) fn level_copies<'a>(
    state: &ControlState,
    reports: &Reports,
    database: &'a DatabaseRecord,
) -> impl Iterator<Item = &'a ReplicaRecord> {
    database.replicas.iter().filter(|copy| {
        let known =
            reports.copy(database.id(), copy.node()).filter(|_| reports.reaches(copy.node()));
        known.is_some_and(|it| it.is_sound() && it.copy_queue <= state.settings.copy_queue_max)
    })
}

fn level_voters<'a>(
    state: &ControlState,
    reports: &Reports,
    database: &'a DatabaseRecord,
) -> impl Iterator<Item = &'a ReplicaRecord> {
    level_copies(state, reports, database).filter(|copy| copy.voter)
}

pub(crate) fn has_level_majority(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
) -> bool {
    level_voters(state, reports, database).count() > database.voters().count() / 2
}

/// Whether the servers have no majority without the witness.
fn is_needed(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> bool {
    database.voting_witness().is_some() && !has_level_majority(state, reports, database)
}

/// The nodes whose copies the witness holds entries for.
pub fn held_for(state: &ControlState, reports: &Reports, database: &DatabaseRecord) -> Vec<NodeId> {
    let mut behind = voters(database);
    let holds = reports.witness(database).is_some_and(|log| log.held_bytes > 0)
        && is_needed(state, reports, database);
    behind.retain(|node| {
        holds && level_voters(state, reports, database).all(|it| it.node() != *node)
    });
    behind
}

/// Whether all copies run, and each lacks entries that the witness has released. Only a rollback of their disks leads
/// there. The database then stays unmounted for as long as the witness leads it.
pub(crate) fn is_ahead_of_every_copy(reports: &Reports, database: &DatabaseRecord) -> bool {
    let Some(log) = reports.witness(database).filter(|log| log.running) else { return false };
    database.replicas.iter().all(|copy| {
        let known = reports.copy(database.id(), copy.node());
        known.is_some_and(|it| {
            (it.is_sound() || it.is_disconnected()) && it.last.index < log.released
        })
    })
}

/// Microseconds that a change on `active` waits for the network, by that node's measurements.
pub fn round_trip_us(reports: &Reports, database: &DatabaseRecord, active: NodeId) -> Option<u64> {
    let measured = &reports.node(active)?.round_trips_us;
    let trip = |node: NodeId| if node == active { Some(0) } else { measured.get(&node).copied() };
    let mut trips: Vec<u64> = voters(database).into_iter().filter_map(trip).collect();
    trips.sort_unstable();
    trips.get(database.voters().count() / 2).copied()
}

/// Refuses to give a node's copies up while the witness has entries of them that no other server has.
pub(crate) fn mail_is_passed_on<'a>(
    state: &ControlState,
    reports: &Reports,
    databases: impl IntoIterator<Item = &'a DatabaseRecord>,
    node: NodeId,
) -> Option<Check> {
    let value = databases.into_iter().find_map(|database| {
        database.replica_on(node).filter(|_| reports.active(database.id()).is_none())?;
        let others =
            reports.copies.iter().filter(|it| it.database == database.id() && it.node != node);
        let longest = others.map(|copy| copy.last.index).max().unwrap_or(0);
        let more = reports.witness(database)?.last.checked_sub(longest).filter(|more| *more > 0)?;
        Some(format!(
            "apart from {}, only the witness has the last {more} entries of {}",
            state.name_of(node),
            database.name
        ))
    })?;
    let check = Check::new("witness-mail", false, value, "another server has them");
    Some(check.advice(
        "start the other server, and wait for `dagctl status` to show the database mounted",
    ))
}

/// Refuses to give a witness up while it stands in for a server.
pub(crate) fn is_spare(state: &ControlState, reports: &Reports) -> Check {
    let holds = |database: &DatabaseRecord| {
        reports
            .witness(database)
            .filter(|log| log.running && is_needed(state, reports, database))?;
        let mut away = voters(database);
        away.retain(|node| level_voters(state, reports, database).all(|it| it.node() != *node));
        Some(format!("it is standing in for {} in {}", names(state, &away), database.name))
    };
    let value: Option<String> = state.databases.iter().find_map(holds);
    Check::new(
        "witness-mail",
        value.is_none(),
        value.unwrap_or_else(|| "none".into()),
        "no mail that a server is missing",
    )
    .advice("restore that copy first; `dagctl copies` shows why it is unavailable")
}

#[cfg(test)]
#[path = "witness_test.rs"]
mod tests;
