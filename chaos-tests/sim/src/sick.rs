//! Leaders that keep their heartbeats going and cannot serve: a low disk, a slow disk, or a link that drops large
//! packets.
//!
//! Ordinary schedules [`draw`] them among other faults, and check safety. The scenes check progress: writes succeed
//! again in time, and leadership stays where it is when every copy is equally sick.

use std::time::Duration;

use dag_types::DatabaseId;
use mailbox::command::CreateMailbox;
use serde::{Deserialize, Serialize};

use crate::dice::Dice;
use crate::nemesis::{Fault, Planned};
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::{DATA_NODES, FIRST_DATABASE, LAST_DATABASE, NODES};
use crate::stale::ask;
use crate::work::mailbox_id;
use crate::world::World;

/// Writes must succeed again within this time.
const OUTAGE_MAX_MS: u64 = 15_000;
/// How long copies that are equally sick are watched.
const WATCHED_MS: u64 = 40_000;
/// What each call to a slow disk takes.
const SLOW_CALL: Duration = Duration::from_secs(1);

/// What is wrong with a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sickness {
    /// Its free space is below the reserve.
    LowDisk,
    /// A write and its sync take seconds.
    SlowDisk,
    /// Large frames between it and the other nodes never arrive.
    LargeFramesLost,
}

impl Sickness {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::LowDisk, Self::SlowDisk, Self::LargeFramesLost];

    /// Makes a node sick in this way, or cures it.
    pub fn set(self, world: &World, node: u64, is_sick: bool) {
        let disk = &world.nodes[&node].disk;
        match self {
            Self::LowDisk => disk.report_free(is_sick.then_some(512 << 10)),
            Self::SlowDisk => disk.slow_down(if is_sick { SLOW_CALL } else { Duration::ZERO }),
            Self::LargeFramesLost => world.network.lose_large_frames(node, is_sick),
        }
    }
}

/// A sick leader for every second schedule. Full disks are in the catalogue already.
pub fn draw(dice: &mut Dice, within_ms: u64) -> Option<Planned> {
    let database = dice.between(FIRST_DATABASE, LAST_DATABASE);
    let sickness = *dice.pick(&[Sickness::SlowDisk, Sickness::LargeFramesLost]);
    let (at_ms, for_ms) = (dice.between(1_000, within_ms - 10_000), dice.between(3_000, 12_000));
    let fault = Fault::SickLeader { database, sickness };
    dice.chance(500).then_some(Planned { at_ms, for_ms, fault })
}

/// The leader alone is sick; the seed chooses how. Finds `L1` unless another copy serves writes in time.
pub fn leader(seed: u64) -> Vec<String> {
    with_leader(seed, |world, database, leader, sickness| {
        sickness.set(world, leader, true);
        // Free space is measured at intervals.
        world.advance(1_000);
        let end = world.now_ms + OUTAGE_MAX_MS - 1_000;
        while world.now_ms < end {
            // Two followers can commit without a leader's slow disk, which still delays its reads.
            if write(world, database) && world.serving(database) != Some(leader) {
                return Ok(());
            }
        }
        world.find(format!("L1: a leader with {sickness:?} keeps its office without progress"));
        Ok(())
    })
}

/// Every node is sick in the same way. Finds `L2` if leadership moves.
pub fn everyone(seed: u64) -> Vec<String> {
    with_leader(seed, |world, database, leader, sickness| {
        let term = |world: &World| world.nodes[&leader].group(database).map(|it| it.role().1);
        let before = term(world);
        (1..=NODES).for_each(|node| sickness.set(world, node, true));
        world.advance(1_000);
        let end = world.now_ms + WATCHED_MS;
        while world.now_ms < end {
            write(world, database);
        }
        if term(world) != before || world.serving(database) != Some(leader) {
            world.find(format!("L2: leadership moved although every node has {sickness:?}"));
        }
        (1..=NODES).for_each(|node| sickness.set(world, node, false));
        (0..100).any(|_| write(world, database)).then_some(()).ok_or("writes do not resume")
    })
}

fn with_leader(
    seed: u64,
    scene: impl FnOnce(&mut World, DatabaseId, u64, Sickness) -> Result<(), Missing>,
) -> Vec<String> {
    let sickness = Sickness::ALL[(seed % 3) as usize];
    play(&calm(seed), |world| {
        let database = DatabaseId(FIRST_DATABASE);
        if !setup(world) || !(1..=DATA_NODES).all(|node| world.gate_is_open(node)) {
            return Err("the cluster does not come up");
        }
        world.advance(5_000);
        let leader = world.serving(database).ok_or("nobody serves")?;
        scene(world, database, leader, sickness)
    })
}

/// One attempt at a write that needs a large frame. Takes at least a tenth of a second.
pub(crate) fn write(world: &mut World, database: DatabaseId) -> bool {
    world.advance(100);
    let Some(node) = world.serving(database) else { return false };
    let number = world.now_ms;
    let addresses = (0..40).map(|alias| format!("alias-{alias}-{number}@example.org")).collect();
    let operation = Box::new(CreateMailbox::new(mailbox_id(database, number), addresses).into());
    let request = Request::Write { database, request_id: format!("sick-{number}"), operation };
    matches!(ask(world, node, request), Some(Reply::Written(..)))
}
