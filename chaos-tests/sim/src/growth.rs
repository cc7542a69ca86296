//! Scenes of a DAG that grows: its timeouts change, and a site is added and removed.
//!
//! Beside the rules of [`crate::gates`], one more must hold at every moment:
//!
//! | rule | what is broken |
//! | --- | --- |
//! | C3 | a node grants or holds a longer lease than another node would wait for |

use std::collections::BTreeSet;

use active_manager::control::Timeouts;
use dac::LeaseTimes;
use dag_types::DatabaseId;

use crate::network::sides;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::shape::{DATA_NODES, NODES, SPARE};
use crate::world::World;

const PATIENCE_MS: u64 = 180_000;

/// What was found when the lease is shortened and lengthened again, each time with a node that is cut off.
pub fn timeouts(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        for (name, wanted) in [("default", Timeouts::DEFAULT), ("wan", Timeouts::WAN)] {
            let leader = world.serving(DatabaseId::CONTROL).ok_or("nobody leads")?;
            cut_off(world, if leader == 4 { 3 } else { 4 });
            world.change_timeouts(name);
            let has = |world: &World| {
                world.control().is_some_and(|it| it.dag.control_timeouts == Some(wanted))
            };
            if watch(world, 40_000, has) {
                return Err("the change completes without a node that is cut off");
            }
            world.network.heal();
            watch(world, 3_000, |_| false);
            (1..=NODES).for_each(|id| world.stop(id, true));
            (1..=NODES).for_each(|id| world.start(id));
            let is_adopted = |world: &World| times(world).iter().all(|it| it.lease == it.longest);
            if !watch(world, PATIENCE_MS, |world| {
                has(world) && is_adopted(world) && all_open(world)
            }) {
                return Err("the change does not complete");
            }
            // Every lease is now one of the new length.
            watch(world, 2_000, |_| false);
        }
        Ok(())
    })
}

/// What was found when a site is added, is cut off meanwhile, and is removed again.
pub fn site(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        let has_sites =
            |world: &World, count: usize| world.control().is_some_and(|it| it.sites.len() == count);
        let is_calm =
            |world: &World| world.control().is_some_and(|it| it.running().next().is_none());
        world.start(SPARE);
        world.add_site("delta");
        if !world.until(PATIENCE_MS, |world| has_sites(world, 3)) {
            return Err("the site is not added");
        }
        cut_off(world, SPARE);
        if world.until(12_000, |world| !all_open(world)) {
            return Err("a gate closes because the new site is cut off");
        }
        world.network.heal();
        if !world.until(PATIENCE_MS, |world| {
            is_calm(world) && has_sites(world, 3) && world.gate_is_open(SPARE)
        }) {
            return Err("the new site does not serve");
        }
        // A first gate now needs the new site too.
        (1..=SPARE).for_each(|id| world.stop(id, true));
        (1..=NODES).for_each(|id| world.start(id));
        if world.until(30_000, |world| (1..=DATA_NODES).any(|id| world.gate_is_open(id))) {
            return Err("a gate opens although the new site may have been activated");
        }
        world.start(SPARE);
        world.remove_site();
        if !world.until(PATIENCE_MS, |world| is_calm(world) && has_sites(world, 2)) {
            return Err("the site is not removed");
        }
        (1..=SPARE).for_each(|id| world.stop(id, true));
        (1..=NODES).for_each(|id| world.start(id));
        world.until(PATIENCE_MS, all_open).then_some(()).ok_or("the removed site is still awaited")
    })
}

fn scene(seed: u64, then: impl FnOnce(&mut World) -> Result<(), Missing>) -> Vec<String> {
    let mut schedule = calm(seed);
    schedule.weather.timeouts_ms = (300, 1_000, 2_000);
    play(&schedule, |world| match setup(world) && world.until(60_000, all_open) {
        true => then(world),
        false => Err("the cluster does not come up"),
    })
}

/// Like [`World::until`], and checks C3 meanwhile.
fn watch(world: &mut World, limit_ms: u64, holds: impl Fn(&World) -> bool) -> bool {
    let mut broken = None;
    let has_held = world.until(limit_ms, |world| {
        let all = times(world);
        if all.iter().any(|one| all.iter().any(|other| one.lease > other.longest)) {
            broken.get_or_insert(all);
        }
        holds(world)
    });
    if let Some(all) = broken {
        world.find(format!("C3: the nodes have these times at once: {all:?}"));
    }
    has_held
}

fn times(world: &World) -> Vec<LeaseTimes> {
    (1..=NODES).filter_map(|id| Some(world.nodes[&id].gate()?.times())).collect()
}

fn all_open(world: &World) -> bool {
    (1..=DATA_NODES).all(|id| world.gate_is_open(id))
}

fn cut_off(world: &mut World, node: u64) {
    let cuts = sides(&BTreeSet::from([node]), 1..=SPARE);
    cuts.into_iter().for_each(|(from, to)| world.network.cut(from, to));
}
