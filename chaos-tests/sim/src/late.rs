//! Nodes that are late, paused or distant, and nodes that have really gone.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | E1 | a term rose, although every node was alive and could reach the others |
//! | E2 | service stopped, or did not resume in time |
//! | E3 | a crash was not followed by a failover at once, or a power cut was |
//! | E4 | a leader that waited behind a closed gate served, proposed or vouched for a copy when it must not |
//! | E5 | a candidate started another election while the votes that it needed were on their way |

use std::collections::BTreeSet;
use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_node::cluster::peer_calls::AdminClient;
use dag_types::{DatabaseId, Generation};
use history::journal::Event;
use replication::Role;

use crate::heal::databases;
use crate::network::sides;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::{CLIENTS, DATA_NODES, FIRST_DATABASE, NODES, mailbox_databases, name_of};
use crate::sick::write;
use crate::stale::ask;
use crate::work::mailbox_id;
use crate::world::World;

/// Its voters are the nodes 1 and 2 in the first site, and node 3.
const DATABASE: DatabaseId = DatabaseId(FIRST_DATABASE);
/// One way of a round trip of 400 ms. The ticks of the simulation add the rest.
const ONE_WAY_MS: u64 = 180;
/// A vote waits for several such calls, which together take longer than an election timeout.
const SLOW_DISK_CALL: Duration = Duration::from_millis(150);

/// All nodes are paused together, for less than a lease, about a lease and much longer.
pub fn paused(seed: u64) -> Vec<String> {
    without_elections(seed, |world| {
        for pause_ms in [3_000, 7_700, 10_000, 60_000] {
            pause_all(world, pause_ms);
            world.advance(3_000);
            expect_service(world, &format!("3 s after a pause of {pause_ms} ms"));
            world.advance(5_000);
        }
    })
}

/// All nodes get a tenth of their time, in short slices.
pub fn starved(seed: u64) -> Vec<String> {
    without_elections(seed, |world| {
        for _ in 0..100 {
            pause_all(world, 450);
            world.advance(50);
        }
        expect_service(world, "after starvation");
    })
}

/// Every message of one node is late, for each node in turn, and then every message of all.
pub fn distant(seed: u64) -> Vec<String> {
    without_elections(seed, |world| {
        for late in (1..=NODES).map(|node| vec![node]).chain([(1..=NODES).collect()]) {
            world.network.delay_nodes(&late, ONE_WAY_MS);
            let end = world.now_ms + 12_000;
            while world.now_ms < end {
                expect_service(world, &format!("while {late:?} are late"));
            }
        }
    })
}

/// Connections between living nodes are reset 200 times.
pub fn reset(seed: u64) -> Vec<String> {
    without_elections(seed, |world| {
        let mut dice = world.dice("resets");
        for _ in 0..200 {
            world.network.reset(dice.between(1, NODES));
            world.advance(dice.between(100, 600));
        }
        world.advance(1_000);
        expect_service(world, "after the resets");
    })
}

/// The active node's process ends, then its successor loses power, and then a crash happens at a distance.
pub fn crashed(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        for (power_loss, delay_ms, expected_ms) in
            [(false, 0, 0..600), (true, 0, 1_200..2_000), (false, ONE_WAY_MS, 0..6_000)]
        {
            world.network.delay_nodes(&Vec::from_iter(1..=NODES), delay_ms);
            let (lost, start) = (world.serving(DATABASE).ok_or("nobody serves")?, world.now_ms);
            world.stop(lost, power_loss);
            world.until(20_000, |world| world.serving(DATABASE).is_some());
            let took = world.now_ms - start;
            if !expected_ms.contains(&took) {
                world.find(format!("E3: a failover took {took} ms instead of {expected_ms:?}"));
            }
            world.start(lost);
            if !world.until(30_000, |world| world.gate_is_open(lost)) {
                return Err("the gate of a restarted node does not open");
            }
            world.advance(5_000);
        }
        Ok(())
    })
}

/// The active node's process ends, and its successor needs the vote of a node with a slow disk.
pub fn slow_votes(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        let term = |world: &World, node| world.nodes[&node].group(DATABASE).map(|it| it.role().1);
        let lost = world.serving(DATABASE).filter(|it| *it <= 2).ok_or("it is active elsewhere")?;
        let before = term(world, lost).ok_or("the copy does not run")?;
        world.nodes[&3].disk.slow_down(SLOW_DISK_CALL);
        world.stop(lost, false);
        world.until(30_000, |world| world.serving(DATABASE).is_some());
        let after = world.serving(DATABASE).and_then(|node| term(world, node));
        if after != Some(before + 1) {
            world.find(format!("E5: term {before} was followed by service in term {after:?}"));
        }
        Ok(())
    })
}

/// A leader keeps its majority and its term behind a closed gate, the database is reformed without it, and the gate
/// reopens. [`crate::lost_site`] has the same with a site activation.
pub fn reformed(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        let leader =
            world.serving(DATABASE).filter(|it| *it <= 2).ok_or("it is active elsewhere")?;
        let cuts = sides(&BTreeSet::from([1, 2]), 1..=NODES);
        cuts.into_iter().for_each(|(from, to)| world.network.cut(from, to));
        world.advance(world.schedule.weather.outlasting_ms());
        let status = |world: &World| world.nodes[&leader].group(DATABASE).map(|it| it.status());
        let (before, closed_ms) = (status(world).ok_or("the copy does not run")?, world.now_ms);
        reform(world)?;
        let after = status(world).filter(|it| it.role == Role::Leader && it.term == before.term);
        let after = after.ok_or("the leader did not keep its term")?;
        let whole = world.ask(leader, 1_000, |node| async move {
            let status = node.group(DATABASE).ok()?.status();
            node.whole_until(&status, node.store.copy(DATABASE)?.log())
        });
        let vouches = whole.flatten().is_some_and(|it| it.ago_ms + 100 < world.now_ms - closed_ms);
        let lines = world.journal.len();
        world.network.heal();
        if !world.until(60_000, |world| world.gate_is_open(leader)) {
            return Err("the gate does not reopen");
        }
        world.advance(5_000);
        let served = world.journal[lines..].iter().any(|line| {
            matches!(&line.event, Event::Mounted { copy, .. } if copy.replica == before.replica.0)
        });
        if served || vouches || after.last != before.last {
            world.find(format!("E4: served {served}, vouched {vouches}, log {:?}", after.last));
        }
        Ok(())
    })
}

fn reform(world: &mut World) -> Result<(), Missing> {
    world.advance(world.schedule.weather.outlasting_ms());
    let leads = |id: &u64| {
        world.nodes[id].group(DatabaseId::CONTROL).is_some_and(|it| it.serving().is_ok())
    };
    let leader = (3..=NODES).find(leads).ok_or("the other site has no control leader")?;
    let mut client = AdminClient::new(world.calls.connection(CLIENTS, leader));
    world.spawn_client(async move {
        let request = |plan_only, token| {
            let database_name = name_of(DATABASE);
            let mut request = tonic::Request::new(api::ReformDatabaseRequest {
                database_name,
                request_id: "reform".to_owned(),
                plan_only,
                token,
                ..Default::default()
            });
            request.set_timeout(Duration::from_secs(30));
            request
        };
        if let Ok(plan) = client.reform_database(request(true, String::new())).await {
            drop(client.reform_database(request(false, plan.into_inner().token)).await);
        }
    });
    let is_reformed = |world: &World| {
        let group = world.serving(DATABASE).and_then(|node| world.nodes[&node].group(DATABASE));
        group.is_some_and(|group| group.spec().generation > Generation::FIRST)
    };
    world.until(120_000, is_reformed).then_some(()).ok_or("the database is not reformed")
}

fn scene(seed: u64, then: impl FnOnce(&mut World) -> Result<(), Missing>) -> Vec<String> {
    let mut schedule = calm(seed);
    let weather = &mut schedule.weather;
    (weather.between_sites_ms, weather.delay_ms) = (0, (1, 5));
    (weather.timeouts_ms, weather.disk_pause_permille) = ((150, 600, 1_200), 100);
    play(&schedule, |world| {
        let all_open = |world: &World| (1..=DATA_NODES).all(|id| world.gate_is_open(id));
        if !setup(world) || !world.until(60_000, all_open) {
            return Err("the cluster does not come up");
        }
        world.advance(5_000);
        then(world)
    })
}

fn without_elections(seed: u64, then: impl FnOnce(&mut World)) -> Vec<String> {
    scene(seed, |world| {
        let before = terms(world);
        then(world);
        let after = terms(world);
        if after != before {
            world.find(format!("E1: the terms rose from {before:?} to {after:?}"));
        }
        Ok(())
    })
}

/// The greatest term of each group, the control group included.
fn terms(world: &World) -> Vec<Option<u64>> {
    let term = |id| world.nodes.values().filter_map(|it| Some(it.group(id)?.role().1)).max();
    databases(world).chain([DatabaseId::CONTROL]).map(term).collect()
}

fn pause_all(world: &mut World, ms: u64) {
    world.nodes.values_mut().for_each(|node| node.paused_ms = Some(0));
    world.advance(ms);
    world.nodes.values_mut().for_each(|node| node.resume());
}

/// Every database takes a write and answers a read at the first attempt.
fn expect_service(world: &mut World, when: &str) {
    for database in mailbox_databases() {
        let read = Request::Read { database, mailbox: mailbox_id(database, 1) };
        let seen = world.serving(database).and_then(|node| ask(world, node, read));
        if !write(world, database) || !matches!(seen, Some(Reply::Seen(..))) {
            world.find(format!("E2: database {database} does not serve {when}: {seen:?}"));
        }
    }
}
