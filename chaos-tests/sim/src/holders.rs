//! Counts who has a change on disk when it is acknowledged.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | A8 | fewer than two sites have it, although its node knows the database as paired |
//! | A9 | one disk has new mail, although the database has several copies and no operator has consented |

use std::collections::BTreeSet;

use active_manager::disks;
use dag_types::{DatabaseId, Generation};
use history::op::Token;

use crate::lost_site::{Played, Scene, Side, delivery};
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::{LAST_DATABASE, WITNESS, copies_of, site};
use crate::stale::ask;
use crate::world::World;

const MAILBOX: u64 = 20;
/// The group has dropped a lost voter by then.
const SETTLED_MS: u64 = 30_000;

impl World {
    /// Call it once the notes of all nodes have been gathered.
    pub(crate) fn count_sites(&mut self, node: u64, database: DatabaseId, term: u64, index: u64) {
        let control = self.nodes[&node].running().and_then(|it| it.control());
        if database == DatabaseId::CONTROL || !control.is_some_and(|it| it.is_paired(database)) {
            return;
        }
        let holders = self.holders(database, Generation::of_term(term), index);
        let sites = BTreeSet::from_iter(holders.into_iter().map(site));
        if sites.len() < 2 {
            self.find(format!(
                "A8: node {node} acknowledged entry {index} of database {database}, which only the \
                 sites {sites:?} have"
            ));
        }
    }

    /// The same for an entry with new mail.
    pub(crate) fn count_disks(&mut self, node: u64, token: &Token) {
        let (database, index) = (DatabaseId(token.database), token.index);
        let control = self.nodes[&node].running().and_then(|it| it.control());
        let needs_two = control.is_some_and(|state| {
            state.database(database).is_some_and(|it| disks::needs_two(&state, it))
                && !state.accepts_one_disk(database)
        });
        let holders = self.holders(database, Generation(token.generation), index);
        if needs_two && holders.len() < 2 {
            self.find(format!(
                "A9: node {node} acknowledged the mail in entry {index} of database {database}, \
                 which only the nodes {holders:?} have"
            ));
        }
    }

    fn holders(&self, database: DatabaseId, generation: Generation, index: u64) -> BTreeSet<u64> {
        let holders = self.promises.iter().filter(|(copy, promise)| {
            let is_current = self.held.get(copy) == Some(&generation);
            copy.1 == database && is_current && promise.kept() >= Some(index)
        });
        holders.map(|(copy, _)| copy.0).collect()
    }
}

/// A database with two copies loses the witness and then its passive copy, and gets mail.
pub fn last_disk(seed: u64) -> Vec<String> {
    let mut schedule = calm(seed);
    schedule.weather.pair = true;
    play(&schedule, |world| lose_all_but_one(Scene::new(world, &mut Played::default())))
}

fn lose_all_but_one(mut scene: Scene<'_>) -> Result<(), Missing> {
    let database = DatabaseId(LAST_DATABASE);
    if !setup(scene.world) {
        return Err("the cluster does not come up");
    }
    let copies = copies_of(database, &scene.world.schedule.weather);
    scene.make_mailboxes(&Side::of(site(copies[0]), false), MAILBOX);
    let world = scene.world;
    let active = world.serving(database).ok_or("nobody serves")?;
    for node in [WITNESS].into_iter().chain(copies).filter(|node| *node != active) {
        world.stop(node, true);
        world.advance(SETTLED_MS);
    }
    if world.serving(database) != Some(active) {
        return Err("the last copy does not serve");
    }
    let operation = Box::new(delivery(database, MAILBOX, "alone").into());
    match ask(world, active, Request::Write { database, request_id: "alone".into(), operation }) {
        Some(Reply::Written(_)) => Err("one disk has acknowledged"),
        _ => Ok(()),
    }
}
