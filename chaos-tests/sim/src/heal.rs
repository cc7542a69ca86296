//! After the faults: everything has power and network again, and must become well.
//!
//! A copy that Failed on a harmed disk is built anew, by the nodes themselves or because somebody asks. The nodes
//! rebuild one of the control group; where they cannot, its node is replaced, as an operator would do it.
//! Within a bounded time every database must serve and every copy must hold everything.

use std::collections::BTreeSet;

use active_manager::control::ReplicaRecord;
use dag_types::{DatabaseId, LogId, NodeId, ReplicaId};

use crate::operator::running;
use crate::seeds::Wished;
use crate::shape::{NODES, SPARE, WITNESS, mailbox_databases};
use crate::world::World;

/// How long it may take until every database serves, in milliseconds.
const SERVE_MS: u64 = 150_000;
/// How long it may take until every copy is built that is to be.
const SEED_MS: u64 = 300_000;
/// So many copies that differ from the active one are enough: the next one will.
const DIFFERING_MAX: usize = 6;
/// After how long it is looked again what is still to be built.
const ROUND_MS: u64 = 5_000;
/// How long a seed that was asked for may take to begin.
const BEGIN_MS: u64 = 1_000;
/// How far a copy may be behind an active one that keeps writing.
const PACE_MS: u64 = 1_000;
/// How long one step may take.
const STEP_MS: u64 = 80_000;

/// Heals what is broken; false where something was found that does not heal.
pub fn heal(world: &mut World) -> bool {
    restart_harmed(world);
    for id in 1..=NODES {
        if world.failed.contains_key(&(id, DatabaseId::CONTROL)) && !join_again(world, id) {
            return false;
        }
    }
    if !content(world) {
        let running = running(world).join("; ");
        world.find(format!("O4: what was asked for is not taken; running: {running}"));
        return false;
    }
    for id in 1..=NODES {
        // What let it join may have ended with its disk, or with the room there.
        if !is_member(world, id) && !join_again(world, id) {
            return false;
        }
    }
    for database in databases(world).collect::<Vec<_>>() {
        if !world.until(SERVE_MS, |world| world.serving(database).is_some()) {
            let how = standing(world, database);
            world.find(format!("L1: database {database} has no leader after healing: {how}"));
            return false;
        }
    }
    if !reseed(world) {
        return false;
    }
    for database in databases(world).collect::<Vec<_>>() {
        if !world.until(SERVE_MS, |world| is_level(world, database)) && !keeps_pace(world, database)
        {
            let how = standing(world, database);
            world.find(format!("L3: copies of database {database} do not catch up: {how}"));
            return false;
        }
    }
    true
}

/// Waits until everything that was asked for is taken. What keeps others waiting is done meanwhile, as whoever
/// reads the refusals would: a copy that is active gives its place, and a node whose joining was cut off joins.
fn content(world: &mut World) -> bool {
    let limit = world.now_ms + SEED_MS;
    while !world.is_content() && world.now_ms < limit {
        world.until(ROUND_MS, World::is_content);
        let seeding = world.seeding();
        hand_over(world, &seeding);
        if world.serving(DatabaseId::DIRECTORY) == Some(SPARE) {
            world.move_away(DatabaseId::DIRECTORY);
        }
        let left = (1..=NODES).find(|id| !is_member(world, *id));
        if let Some(id) = left.filter(|_| running(world).is_empty() && world.replacing.is_none())
            && !join_again(world, id)
        {
            return false;
        }
    }
    world.is_content()
}

/// All databases that the control log names.
pub fn databases(world: &World) -> impl Iterator<Item = DatabaseId> + use<> {
    let state = world.control();
    let known = state.iter().flat_map(|state| &state.databases).map(|record| record.id());
    known.collect::<Vec<_>>().into_iter()
}

/// A full disk has room again, and a process whose copy Failed is started anew: what its disk still
/// holds shows at open. Not for a damaged body, which a start does not read once its entry is purged.
fn restart_harmed(world: &mut World) {
    for id in 1..=NODES {
        let fails =
            world.failed.iter().any(|((node, _), why)| *node == id && !why.contains(".body:"));
        let not_started = world.nodes[&id].running().is_none();
        if (fails || not_started) && world.harmed.contains(&id) {
            world.stop(id, false);
            world.start(id);
        }
    }
    world.advance(500);
}

/// Copies that are Failed, or were never admitted.
fn broken(world: &World) -> BTreeSet<(u64, DatabaseId)> {
    let failed = world.failed.keys().copied();
    failed.chain(world.unfit()).collect()
}

/// Lets every broken copy be built anew, and what is under way come to its end: a built copy may wait for
/// the vote of a broken one.
fn reseed(world: &mut World) -> bool {
    world.stop_wishing();
    let (limit, differing) = (world.now_ms + SEED_MS, world.differing());
    while world.now_ms < limit && world.differing() < differing + DIFFERING_MAX {
        let seeding = world.seeding();
        let mut broken = broken(world);
        if broken.is_empty() && seeding.is_empty() {
            broken.extend(world.still_wished());
        }
        if broken.is_empty() && seeding.is_empty() && is_held(world) {
            return true;
        }
        hand_over(world, &seeding);
        // The witness begins a new log by itself.
        broken.retain(|copy| !seeding.contains(copy) && copy.0 != WITNESS);
        for (at, (node, database)) in broken.into_iter().enumerate() {
            let whole = at % 2 == 1;
            drop(world.ask_for_seed(Wished { database, node, whole, limit: 0 }));
        }
        world.advance(BEGIN_MS);
        world.until(ROUND_MS - BEGIN_MS, |world| world.seeding().is_empty() && is_held(world));
    }
    let (broken, seeding) = (broken(world), world.seeding());
    let how: Vec<String> = mailbox_databases().map(|database| standing(world, database)).collect();
    world.find(format!(
        "L2: copies are not reseeded: broken {broken:?}, under way {seeding:?}; {}",
        how.join("; ")
    ));
    false
}

/// A copy that became active while another one was built in its place gives it only when it is not.
fn hand_over(world: &mut World, seeding: &[(u64, DatabaseId)]) {
    for (node, database) in seeding {
        if world.serving(*database) == Some(*node) {
            world.move_away(*database);
        }
    }
}

/// Whether every node holds the copies that the control log gives it, and no others are members.
fn is_held(world: &World) -> bool {
    let Some(state) = world.control() else { return false };
    mailbox_databases().all(|database| {
        let Some(record) = state.database(database) else { return false };
        let named: BTreeSet<ReplicaId> = record.members().map(ReplicaRecord::id).collect();
        let Some(leader) = world.serving(database) else { return false };
        let members = world.nodes[&leader].group(database).map(|group| group.status().members);
        let members = members.unwrap_or_default();
        let voters = members.iter().filter(|member| member.voter);
        let voting = record.voters();
        members.iter().map(|member| member.replica).collect::<BTreeSet<_>>() == named
            && voters.map(|member| member.replica).collect::<BTreeSet<_>>()
                == voting.map(ReplicaRecord::id).collect()
            && record.members().all(|copy| {
                let group = world.nodes[&copy.node().0].group(database);
                group.is_some_and(|group| group.replica() == copy.id())
            })
    })
}

/// Whether the nodes have to rebuild a node's copy of the control group by themselves.
fn is_rebuildable(world: &World, id: u64) -> bool {
    let Some((node, state)) = world.nodes[&id].running().zip(world.control()) else { return false };
    let known = state.node(NodeId(id)).filter(|known| !known.is_joining());
    known.is_some_and(|known| known.store() == node.store_id()) && node.rebuild_obstacle().is_none()
}

/// A node takes its own place again. If its copy of the control group has failed and cannot be rebuilt, it gets an
/// empty disk. A scrub can find such damage at any time.
fn join_again(world: &mut World, id: u64) -> bool {
    let has_failed = |world: &World| world.failed.contains_key(&(id, DatabaseId::CONTROL));
    if has_failed(world) {
        let is_rebuilt = |world: &World| {
            let has_own = world.nodes[&id].running().is_some_and(|node| node.has_own_control());
            has_own && !has_failed(world) && is_member(world, id)
        };
        if !world.until(SEED_MS, |world| is_rebuilt(world) || !is_rebuildable(world, id)) {
            let how = standing(world, DatabaseId::CONTROL);
            world.find(format!("L2: the control copy of node {id} is not rebuilt: {how}"));
            return false;
        }
        if is_rebuilt(world) {
            return true;
        }
        world.replace(id);
    } else {
        world.take_place(id);
    }
    takes_its_place(world, id)
}

/// Whether a node is a member like all others, with the disk that it has.
fn is_member(world: &World, id: u64) -> bool {
    let node = world.nodes[&id].running();
    let Some((node, state)) = node.zip(world.control()) else { return false };
    let known = state.node(NodeId(id)).filter(|known| !known.is_joining());
    known.is_some_and(|known| known.store() == node.store_id())
        && node.group(DatabaseId::CONTROL).is_ok()
}

/// Asks a second time where the first operation has ended without success: it may have begun under the faults.
fn takes_its_place(world: &mut World, id: u64) -> bool {
    let is_back = |world: &World| world.replacing.is_none() && is_member(world, id);
    if !world.until(STEP_MS, is_back) && running(world).is_empty() {
        world.take_place(id);
    }
    if world.until(SEED_MS, is_back) {
        return true;
    }
    let running = running(world).join("; ");
    world.find(format!("L2: node {id} does not take its place again; running: {running}"));
    false
}

/// Does something at whichever copy leads, until it succeeds or the time is over.
pub fn repeat<F>(
    world: &mut World,
    database: DatabaseId,
    make: impl Fn(replication::Group) -> F,
) -> bool
where
    F: Future<Output = bool> + Send + 'static,
{
    let limit = world.now_ms + STEP_MS;
    while world.now_ms < limit {
        let done = world.serving(database).and_then(|leader| {
            let group = world.nodes[&leader].group(database)?;
            let attempt = make(group);
            world.ask(leader, 30_000, |_| attempt)
        });
        if done == Some(true) {
            return true;
        }
        world.advance(200);
    }
    false
}

/// Whether a copy serves, and all copies that should hold the database hold what it holds.
pub fn is_level(world: &World, database: DatabaseId) -> bool {
    last_entry(world, database).is_some_and(|last| all_have_applied(world, database, last))
}

/// A passive copy learns of a commit with the next entry. While clients write without a pause, the copies are therefore
/// never level, but each applies the active copy's last entry a moment later.
fn keeps_pace(world: &mut World, database: DatabaseId) -> bool {
    last_entry(world, database)
        .is_some_and(|last| world.until(PACE_MS, |world| all_have_applied(world, database, last)))
}

fn last_entry(world: &World, database: DatabaseId) -> Option<LogId> {
    world.nodes[&world.serving(database)?].group(database)?.last()
}

fn all_have_applied(world: &World, database: DatabaseId, last: LogId) -> bool {
    let Some(state) = world.control() else { return false };
    let record = state.database(database);
    record.is_some_and(|record| {
        record.replicas.iter().all(|copy| {
            let node = copy.node().0;
            let level = || {
                let group = world.nodes[&node].group(database);
                group.is_some_and(|group| group.status().applied >= Some(last))
            };
            world.failed.contains_key(&(node, database)) || level()
        })
    })
}

/// How the copies of a database stand, for whoever reads a finding.
pub fn standing(world: &World, database: DatabaseId) -> String {
    let mut words = Vec::new();
    for node in world.nodes.values() {
        let Some(group) = node.group(database) else { continue };
        let status = group.status();
        let index = |at: Option<dag_types::LogId>| at.map(|at| at.index);
        words.push(format!(
            "node {} replica {} {:?} term {} last {:?} durable {:?} committed {:?} applied {:?} \
             purged {:?} failed {:?} voters {:?} followers {:?}",
            node.id,
            status.replica,
            status.role,
            status.term,
            index(status.last),
            index(status.durable),
            index(status.committed),
            index(status.applied),
            index(status.purged),
            status.failed,
            status.members.iter().filter(|m| m.voter).map(|m| m.replica.0).collect::<Vec<_>>(),
            status.followers.iter().map(|f| (f.replica.0, index(f.matched))).collect::<Vec<_>>(),
        ));
    }
    words.join("; ")
}
