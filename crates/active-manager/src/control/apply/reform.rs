//! A database whose majority is lost goes on in a new generation: the transitions.
//!
//! ```text
//!   generation 1, no majority ── ReformDatabase ──► generation 2: one voter, made of the copy that
//!                                                   was chosen; all others are left behind
//!                             ── EndReform ───────► it serves; what was left behind is built anew
//!
//!   generation 1, no copy left ── RestoreDatabase ──► the same, made of a snapshot
//!   generation 2, no copy left ── ReformFromOldCopy ──► the same, made of a copy of generation 1
//!   every copy has failed      ── SalvageDatabase ──► the same, made of what is readable of one
//! ```
//! From the first of the two entries on, the old generation is no more: every node that applies it
//! stops its old copy, and a node that was away opens its gate only with a record that stands behind
//! it. So the entry names the last opening of every gate that its proposer took for closed, and has
//! no effect where one of them was opened since.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault};
use dag_types::{DagVersion, DatabaseId, LogId, NodeId, StateView};

use super::operation::{self as operations, check_term};
use super::seed::place_voters;
use super::{Ruling, Verdict, put_database, read_state};
use crate::control::command::{
    Command, EndReform, ReformDatabase, ReformFromOldCopy, RestoreDatabase, SeenOpening,
};
use crate::control::merge::{self, LossRecord};
use crate::control::record::{COUNTERS, Counters, DatabaseRecord, ReplicaRecord};
use crate::control::response::FailedCheck;
use crate::control::seed::SeedRecord;
use crate::control::state::ControlState;

/// What is held against a copy of an earlier generation.
pub const LEFT_BEHIND: &str = "its database went on without it";

pub(super) fn reform<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &ReformDatabase,
) -> Ruling<V> {
    begin(change, at, command, (order, &Origin::Copy))
}

pub(super) fn restore<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &RestoreDatabase,
) -> Ruling<V> {
    let origin = Origin::Snapshot(order.snapshot.clone());
    begin(change, at, command, (&order.reform.clone().unwrap_or_default(), &origin))
}

/// `salvaged`: the copy has failed, and only what is readable of it is used.
pub(super) fn from_old_copy<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    (order, salvaged): (&ReformFromOldCopy, bool),
) -> Ruling<V> {
    let ReformFromOldCopy { generation, replica, missed, .. } = *order;
    let origin = Origin::OldCopy { generation, replica, missed, salvaged };
    begin(change, at, command, (&order.reform.clone().unwrap_or_default(), &origin))
}

/// What the first copy of a generation is made of.
enum Origin {
    /// The copy that its node has.
    Copy,
    /// This snapshot on its node.
    Snapshot(Bytes),
    /// A copy of an earlier generation on its node, as in [`ReformFromOldCopy`], or a failed one.
    OldCopy { generation: u32, replica: u64, missed: u32, salvaged: bool },
}

fn begin<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    (order, origin): (&ReformDatabase, &Origin),
) -> Ruling<V> {
    check_term(&format!("database {}", order.database), at, order.term)?;
    let state = read_state(change)?;
    let Some(database) = reformable(&state, order, origin)? else { return Ok(Verdict::was_so()) };
    let mut counters = change.pending_or_before::<Counters>(COUNTERS, "the counters")?;
    let mut anew = database.clone();
    anew.generation = state.next_generation(database).0;
    anew.reforming = order.operation;
    anew.witness = None;
    if let Origin::OldCopy { missed, .. } = origin {
        anew.abandoned_generations = anew.abandoned_generations.saturating_add(*missed);
    }
    for copy in &mut anew.replicas {
        *copy = next_copy(copy, (order, origin), counters.next_replica, anew.generation);
        counters.next_replica += 1;
    }
    anew.active_site = String::new();
    place_voters(&state, &mut anew);
    change.put(COUNTERS, &counters);
    put_database(change, &anew);
    if let Some(after_ms) = order.missing_after_ms {
        let (round, database) = (counters.next_replica, order.database);
        let loss = LossRecord { round, database, after_ms, until_ms: command.at_ms };
        merge::note_loss(change, &state, loss);
    }
    for seed in state.seeds.iter().filter(|seed| seed.database == order.database) {
        give_up(change, command, seed, "its database was formed anew")?;
    }
    Ok(Verdict::changed())
}

/// The database as it is; none where this very operation did it already.
fn reformable<'a>(
    state: &'a ControlState,
    order: &ReformDatabase,
    origin: &Origin,
) -> Result<Option<&'a DatabaseRecord>, FailedCheck> {
    let id = DatabaseId(order.database);
    let found = state.database(id).filter(|_| id != DatabaseId::CONTROL);
    let database = found.ok_or_else(|| {
        let subject = format!("database {id}");
        FailedCheck::new("database-exists", subject, "none", "a database of this DAG")
    })?;
    let name = || database.name.clone();
    if state.is_fenced(id) {
        return Err(FailedCheck::new("not-fenced", name(), "it is fenced", "no fence"));
    }
    if database.reforming == order.operation && database.generation > order.generation {
        return Ok(None);
    }
    if database.generation != order.generation {
        let value = format!("generation {}", database.generation);
        let limit = format!("generation {}", order.generation);
        return Err(FailedCheck::new("generation", name(), value, limit));
    }
    if let Origin::OldCopy { generation, replica, salvaged, .. } = *origin {
        let found = state.dag.version();
        let needed = if salvaged { DagVersion::SALVAGE } else { DagVersion::OLD_COPIES_SERVE };
        if found < needed {
            let (value, limit) = (format!("version {found}"), format!("version {needed}"));
            return Err(FailedCheck::new("dag-version", name(), value, limit));
        }
        let next = state.next_generation(database);
        if replica == 0 || !(1..next.0).contains(&generation) {
            let value = format!("replica {replica} of generation {generation}");
            let limit = format!("a copy from before generation {next}");
            return Err(FailedCheck::new("old-copy", name(), value, limit));
        }
    }
    let copy = database.replica_on(NodeId(order.node));
    let is_there = |copy: &&ReplicaRecord| {
        copy.replica == order.replica && (!copy.left_behind || !matches!(origin, Origin::Copy))
    };
    if copy.filter(is_there).is_none() {
        let limit = format!("replica {} on node {}", order.replica, order.node);
        return Err(FailedCheck::new("survivor", name(), "another copy", limit));
    }
    let given_up = database.replicas.iter().filter(|copy| copy.node != order.node);
    let opened = given_up.into_iter().find(|copy| {
        let seen = order.openings.iter().find(|seen| seen.node == copy.node);
        seen.is_some_and(|seen| *seen != last_opening(state, copy.node()))
    });
    if let Some(copy) = opened {
        let value = format!("the gate of node {} was opened since", copy.node);
        return Err(FailedCheck::new("gates-closed", name(), value, "no opening since the checks"));
    }
    Ok(Some(database))
}

/// The last opening of a node's gate.
pub fn last_opening(state: &ControlState, node: NodeId) -> SeenOpening {
    let known = state.openings.iter().find(|opening| opening.node == node.0);
    let grant = known.map(|opening| opening.grant()).unwrap_or_default();
    SeenOpening { node: node.0, grant_term: grant.term, grant_number: grant.number }
}

fn next_copy(
    old: &ReplicaRecord,
    (order, origin): (&ReformDatabase, &Origin),
    replica: u64,
    generation: u32,
) -> ReplicaRecord {
    let chosen = old.replica == order.replica;
    let skips = generation != order.generation + 1;
    let (from_replica, from_snapshot) = match origin {
        Origin::Copy if chosen => (old.replica, Bytes::new()),
        Origin::Snapshot(snapshot) if chosen => (0, snapshot.clone()),
        Origin::OldCopy { replica, .. } if chosen => (*replica, Bytes::new()),
        _ => (0, Bytes::new()),
    };
    let from_generation = match origin {
        Origin::OldCopy { generation, .. } if chosen => *generation,
        _ if chosen && skips => order.generation,
        _ => 0,
    };
    ReplicaRecord {
        replica,
        node: old.node,
        store: old.store.clone(),
        voter: chosen,
        seeded: true,
        unfit: match chosen {
            true => String::new(),
            false => format!("{LEFT_BEHIND} in generation {generation}"),
        },
        path: old.path.clone(),
        from_replica,
        left_behind: !chosen,
        from_snapshot,
        from_generation,
        salvaged: chosen && matches!(origin, Origin::OldCopy { salvaged: true, .. }),
        rebuilt: false,
        replaced: None,
    }
}

/// What was being built is of the old generation.
pub(in crate::control) fn give_up<V: StateView>(
    change: &mut Change<'_, V>,
    command: &Command,
    seed: &SeedRecord,
    why: &str,
) -> Result<(), Fault<V::Error>> {
    change.delete(SeedRecord::key(seed.database, seed.node));
    if let Ok(operation) = operations::find(change, seed.operation)? {
        operations::abort(change, command, operation, why.to_string());
    }
    Ok(())
}

pub(super) fn end<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    order: &EndReform,
) -> Ruling<V> {
    check_term(&format!("database {}", order.database), at, order.term)?;
    let state = read_state(change)?;
    let database = state.database(DatabaseId(order.database));
    let same = |database: &&DatabaseRecord| {
        database.generation == order.generation && database.reforming != 0
    };
    let Some(mut database) = database.filter(same).cloned() else { return Ok(Verdict::was_so()) };
    database.reforming = 0;
    put_database(change, &database);
    Ok(Verdict::changed())
}

/// The gates that must not be opened from now on, for an order.
pub fn openings_of(state: &ControlState, nodes: &[NodeId]) -> Vec<SeenOpening> {
    nodes.iter().map(|node| last_opening(state, *node)).collect()
}

#[cfg(test)]
#[path = "reform_test.rs"]
mod tests;
