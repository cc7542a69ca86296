//! A database whose mailboxes are restored into another one never serves again. From DAG version 4.
//!
//! As with a reform, the order names the last opening of every gate that its proposer took for closed, and has no
//! effect if one was opened since. A node that returns opens its gate only with a later entry, so it knows the fence
//! before any of its copies can serve.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::Change;
use dag_types::{DagVersion, DatabaseId, LogId, NodeId, StateView};

use super::apply::operation::check_term;
use super::apply::reform::give_up;
use super::apply::{Ruling, Verdict, put_database, read_state};
use super::command::{Command, SeenOpening};
use super::record::{DatabaseRecord, number_key};
use super::response::FailedCheck;
use super::{ControlState, last_opening};

pub(crate) const FENCES: u8 = 0x33;

/// A fenced database. The record outlives the database, so that a node that returns late still saves its mail.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Fence {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub database: u64,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// See [`Order::FenceDatabase`](super::Order::FenceDatabase).
#[derive(Clone, PartialEq, prost::Message)]
pub struct FenceDatabase {
    /// Its id.
    #[prost(uint64, tag = "1")]
    pub database: u64,
    /// The generation that was found to be lost.
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    /// The last openings of the gates of its nodes.
    #[prost(message, repeated, tag = "3")]
    pub openings: Vec<SeenOpening>,
    /// The term of the leader that made the checks.
    #[prost(uint64, tag = "4")]
    pub term: u64,
}

impl ControlState {
    /// The fence of a database, which may have been removed since.
    pub fn fence(&self, database: DatabaseId) -> Option<&Fence> {
        self.fences.iter().find(|fence| fence.database == database.0)
    }

    /// Whether a database must never serve again.
    pub fn is_fenced(&self, database: DatabaseId) -> bool {
        self.fence(database).is_some()
    }
}

pub(super) fn apply<V: StateView>(
    change: &mut Change<'_, V>,
    at: LogId,
    command: &Command,
    order: &FenceDatabase,
) -> Ruling<V> {
    let (id, subject) = (DatabaseId(order.database), format!("database {}", order.database));
    check_term(&subject, at, order.term)?;
    let state = read_state(change)?;
    if state.is_fenced(id) {
        return Ok(Verdict::was_so());
    }
    let failed = |check, found: &str, needed: &str| {
        Err(FailedCheck::new(check, subject.as_str(), found, needed).into())
    };
    if state.dag.version() < DagVersion::FENCES {
        return failed("dag-version", "an earlier version", "version 4");
    }
    let Some(database) = state.database(id).filter(|it| it.is_mailbox_database()) else {
        return failed("database-exists", "none", "a mailbox database of this DAG");
    };
    if database.generation != order.generation {
        return failed("generation", "it was reformed meanwhile", "the same generation");
    }
    if order.openings.iter().any(|seen| *seen != last_opening(&state, NodeId(seen.node))) {
        return failed("gates-closed", "a gate was opened since", "no opening since the checks");
    }
    let fence = Fence { database: id.0, name: database.name.clone() };
    change.put(number_key(FENCES, id.0), &fence);
    // A reform that never served, or a seed, would keep the database from being removed.
    put_database(change, &DatabaseRecord { reforming: 0, ..database.clone() });
    for seed in state.seeds.iter().filter(|seed| seed.database == id.0) {
        give_up(change, command, seed, "its database was fenced")?;
    }
    Ok(Verdict::changed())
}

#[cfg(test)]
mod tests {
    use dag_types::Generation;

    use super::*;
    use crate::control::command::{ReformDatabase, RemoveDatabase};
    use crate::control::{Order, openings_of};
    use crate::eligibility::is_superseded;
    use crate::scene::{Scene, TERM};

    const DB1: DatabaseId = DatabaseId(16);

    fn order(scene: &Scene) -> FenceDatabase {
        let openings = openings_of(&scene.control, &[1, 2, 3].map(NodeId));
        FenceDatabase { database: DB1.0, generation: 1, openings, term: TERM }
    }

    #[test]
    fn a_fenced_database_neither_serves_nor_is_reformed_and_its_fence_outlives_it() {
        let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
        assert!(!is_superseded(Some(&scene.control), DB1, Generation::FIRST));
        scene.done(Order::FenceDatabase(order(&scene)));
        assert!(is_superseded(Some(&scene.control), DB1, Generation::FIRST));
        let copy = scene.database("DB1").replicas[0].clone();
        scene.refused(Order::ReformDatabase(ReformDatabase {
            database: DB1.0,
            generation: 1,
            node: copy.node,
            replica: copy.replica,
            operation: 7,
            term: TERM,
            ..ReformDatabase::default()
        }));
        scene.done(Order::RemoveDatabase(RemoveDatabase { database: DB1.0 }));
        assert_eq!(scene.control.fence(DB1).map(|it| it.name.as_str()), Some("DB1"));
        assert!(is_superseded(Some(&scene.control), DB1, Generation::FIRST));
    }

    #[test]
    fn a_fence_has_no_effect_if_anything_has_changed_since_its_checks() {
        let changes: [fn(&mut FenceDatabase); 4] = [
            |order| order.openings[2].grant_number += 1,
            |order| order.generation += 1,
            |order| order.term += 1,
            |order| order.database = DatabaseId::DIRECTORY.0,
        ];
        for change in changes {
            let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
            let mut order = order(&scene);
            change(&mut order);
            scene.refused(Order::FenceDatabase(order));
        }
        let mut scene = Scene::of_version(3, "A1 A2 A3", &["DB1"]);
        scene.refused(Order::FenceDatabase(order(&scene)));
    }
}
