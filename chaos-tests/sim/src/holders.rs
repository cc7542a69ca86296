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
use mailbox::Operation;
use mailbox::command::CreateMailbox;

use crate::lost_site::delivery;
use crate::run::{insist, setup};
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::{LAST_DATABASE, site};
use crate::stale::ask;
use crate::work::{address, mailbox_id};
use crate::world::World;

const MAILBOX: u64 = 20;
const LIMIT_MS: u64 = 120_000;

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

/// A database with two copies and no witness loses its active copy, continues on the other one, and gets mail.
pub fn last_disk(seed: u64) -> Vec<String> {
    let mut schedule = calm(seed);
    schedule.weather.pair = true;
    schedule.weather.has_no_witness = true;
    play(&schedule, lose_one_of_two)
}

fn lose_one_of_two(world: &mut World) -> Result<(), Missing> {
    let database = DatabaseId(LAST_DATABASE);
    setup(world).then_some(()).ok_or("the cluster does not come up")?;
    world.advance(5_000);
    let lost = world.serving(database).ok_or("nobody serves")?;
    world.stop(lost, true);
    let mailbox = mailbox_id(database, MAILBOX);
    let write = |operation: Operation, id: &str| Request::Write {
        database,
        request_id: id.into(),
        operation: Box::new(operation),
    };
    world.until(LIMIT_MS, |world| world.serving(database).is_some());
    let creation = CreateMailbox::new(mailbox, vec![address(mailbox)]).into();
    let mut creation = insist(world, write(creation, "mailbox"));
    if !world.until(LIMIT_MS, |_| creation.try_is_done()) {
        return Err("the last copy accepts no other change either");
    }
    let last = world.serving(database).ok_or("nobody serves")?;
    match ask(world, last, write(delivery(database, MAILBOX, "alone").into(), "alone")) {
        Some(Reply::Written(_)) => Err("the last copy has acknowledged new mail"),
        _ => Ok(()),
    }
}
