//! Operators and users work on a few colliding addresses, first together and then at two parted sites, which are
//! merged. `ledger` has the rules.
//!
//! The seed also decides whether the sites' clocks disagree, and whether a node is killed or the serving site is lost
//! while the merge runs.

// Public for the tests of its rules.
#[doc(hidden)]
pub mod ledger;
mod operations;

use dag_types::DatabaseId;

use self::ledger::{Ledger, Place, Snapshot};
use self::operations::Operator;
use crate::heal::is_level;
use crate::lost_site::{BACK_MS, Played, Scene, Side};
use crate::network::sides;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::shape::{DATA_NODES, NODES, mailbox_databases};
use crate::world::World;

/// The operations that are drawn for the common past, and for each site.
const OPERATIONS: u64 = 30;
/// The comparison with the directory removes something only if it sees it twice, a minute apart.
const AGREES_MS: u64 = 130_000;

/// Plays the run of a seed.
pub fn run(seed: u64) -> Played {
    let mut schedule = calm(seed);
    schedule.weather.pair = false;
    schedule.weather.is_asynchronous = true;
    schedule.weather.mailboxes = 0;
    let (mut played, mut ledger) = (Played::default(), Ledger::default());
    played.findings = play(&schedule, |world| scene(Scene::new(world, &mut played), &mut ledger));
    Played { operations: ledger.log, ..played }
}

fn scene(mut scene: Scene<'_>, ledger: &mut Ledger) -> Result<(), Missing> {
    if !setup(scene.world) {
        return Err("the cluster does not come up");
    }
    // The first site has the directory, and two of the three databases.
    let with_majority = scene.happens("no majority", 600);
    let (lost, left) = (Side::of(0, with_majority), Side::of(1, !with_majority));
    let both = Side { nodes: (1..=DATA_NODES).collect(), ..lost.clone() };
    let mut work = |scene: &mut Scene<'_>, side: &Side, place| {
        Operator::new(scene, ledger, side, place).work(OPERATIONS)
    };
    work(&mut scene, &both, Place::Common);
    if scene.happens("clocks disagree", 400) {
        let offset_ms = *scene.dice.pick(&[-3_600_000, -50_000, 50_000, 3_600_000]);
        for node in scene.dice.pick(&[&lost, &left]).nodes.clone() {
            scene.world.nodes.get_mut(&node).expect("a node").set_wall_offset(offset_ms);
        }
    }
    let databases = || mailbox_databases().chain([DatabaseId::DIRECTORY]);
    scene.world.until(10_000, |world| databases().all(|database| is_level(world, database)));
    let common = Snapshot::of(scene.world, &both);
    cut(scene.world, &lost);
    work(&mut scene, &lost, Place::Lost);
    let at_lost = Snapshot::of(scene.world, &lost);
    if scene.happens("power", 500) {
        lost.nodes.iter().for_each(|node| scene.world.stop(*node, true));
    }
    scene.activate(&left, &lost.nodes)?;
    work(&mut scene, &left, Place::Serving);
    let at_serving = Snapshot::of(scene.world, &left);

    let serving = bring_back(&mut scene, lost, left)?;
    scene.until_back(&serving)?;
    let world = &mut *scene.world;
    let control = world.control().ok_or("nobody has the control log")?;
    for result in control.merges.iter().filter_map(|merge| merge.result.as_ref()) {
        world.findings.extend(result.unreadable.iter().map(|why| format!("S9: unreadable: {why}")));
    }
    world.until(AGREES_MS, |world| {
        world.now_ms.is_multiple_of(1_000)
            && ledger.disagreements(&Snapshot::of(world, &serving)).is_empty()
    });
    let merged = Snapshot::of(world, &serving);
    let logins = Operator::new(&mut scene, ledger, &serving, Place::Serving).logins(&merged)?;
    scene.played.seen.extend(merged.report.iter().map(|change| change.kind().code()));
    let acknowledged = ledger.acknowledged();
    scene.played.missing =
        acknowledged.filter(|key| !at_serving.has(key) && merged.has(key)).count();
    for what in ledger.check([&common, &at_lost, &at_serving, &merged], &logins) {
        scene.world.find(what);
    }
    Ok(())
}

/// Lets the lost site return, and disturbs its merge. Returns the site that serves in the end.
fn bring_back(scene: &mut Scene<'_>, lost: Side, left: Side) -> Result<Side, Missing> {
    reconnect(scene.world);
    if scene.happens("killed during the merge", 400) {
        let is_merging = |world: &World| {
            let mut nodes = lost.nodes.iter().filter_map(|node| world.nodes[node].running());
            nodes.any(|node| node.lineage().epoch > 1)
        };
        scene.world.until(BACK_MS, is_merging);
        scene.world.advance(scene.dice.below(6_000));
        let node = scene.dice.between(1, DATA_NODES);
        scene.cycle_power(node);
    }
    if !scene.happens("a second loss", 300) {
        return Ok(left);
    }
    // The returning site can take over as soon as its copies are rebuilt. Its own state from before the loss also has
    // every site started.
    let is_ready = |world: &World| {
        let current = world.control().filter(|state| state.last_lineage().epoch > 1);
        current.is_some_and(|state| state.sites.iter().all(|site| site.started))
    };
    scene.world.until(BACK_MS, is_ready);
    if scene.world.control().is_some_and(|state| state.awaits_merge()) {
        scene.played.seen.insert("a second loss during the merge");
    }
    left.nodes.iter().for_each(|node| scene.world.stop(*node, true));
    scene.activate(&lost, &left.nodes)?;
    reconnect(scene.world);
    Ok(lost)
}

pub(crate) fn cut(world: &mut World, side: &Side) {
    for (from, to) in sides(&side.nodes.iter().copied().collect(), 1..=NODES) {
        world.network.cut(from, to);
    }
}

pub(crate) fn reconnect(world: &mut World) {
    world.network.heal();
    (1..=NODES).for_each(|node| world.start(node));
}
