//! Operations that are interrupted at a moment which schedules hit too seldom.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | J1 | a lossless reform changed a UID, or skipped some |
//! | J2 | a retried request did not find the operation that it had started |

use std::time::Duration;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, Generation};
use mailbox::command::{Content, Deliver, Parsed, Recipient};
use tokio::sync::oneshot;

use crate::calls::AdminClient;
use crate::operator::all_over;
use crate::run::{insist, setup};
use crate::scene::{Missing, calm, play};
use crate::server::{Reply, Request};
use crate::shape::{DATA_NODES, FIRST_DATABASE, LAST_DATABASE, name_of};
use crate::stale::ask;
use crate::work::{address, mailbox_id};
use crate::world::World;

/// Longer than any step of these scenes takes.
const LIMIT_MS: u64 = 120_000;

/// A database with two copies loses one, and the other loses its power as soon as the reform has chosen it.
pub fn reform(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        let database = DatabaseId(LAST_DATABASE);
        let lost = world.serving(database).filter(|it| *it == 1).ok_or("it is active elsewhere")?;
        let survivor = 2;
        deliver(world, database, "first")?;
        world.stop(lost, true);
        let is_chosen = |world: &World| {
            let name = format!("chosen-{database}");
            let node = world.nodes[&survivor].running();
            node.is_some_and(|it| {
                matches!(it.store.read_record::<api::HoldCopyRequest>(&name), Ok(Some(_)))
            })
        };
        world.until(LIMIT_MS, is_chosen).then_some(()).ok_or("no copy is chosen")?;
        // The node confirms the choice, but does not learn that the reform is committed.
        (3..=DATA_NODES).for_each(|from| world.network.cut(from, survivor));
        let is_reformed = |world: &World| {
            let state = world.control();
            state.is_some_and(|it| {
                it.database(database).is_some_and(|it| it.generation() > Generation::FIRST)
            })
        };
        world.until(LIMIT_MS, is_reformed).then_some(()).ok_or("the database is not reformed")?;
        if world.nodes[&survivor].group(database).is_some() {
            return Err("the new generation runs before the power fails");
        }
        world.stop(survivor, true);
        world.network.heal();
        world.start(survivor);
        world.start(lost);
        let serves = |world: &World| world.serving(database).is_some();
        world.until(LIMIT_MS, serves).then_some(()).ok_or("the new generation does not serve")?;
        deliver(world, database, "second")?;
        let read = Request::Read { database, mailbox: mailbox_id(database, 1) };
        let seen = world.serving(database).and_then(|node| ask(world, node, read));
        let Some(Reply::Seen(seen, _)) = seen else { return Err("the mailbox cannot be read") };
        let uids = Vec::from_iter(seen.messages.iter().map(|it| it.uid));
        if uids != [1, 2] {
            world.find(format!("J1: the UIDs are {uids:?}"));
        }
        Ok(())
    })
}

/// The response to a path move is lost, and the request is sent again when the copies have moved.
pub fn path_move(seed: u64) -> Vec<String> {
    scene(seed, |world| {
        let first = move_path(world).ok_or("the path move does not start")?;
        all_over(world).then_some(()).ok_or("the path move does not finish")?;
        let again = move_path(world);
        if again != Some(first) {
            world.find(format!("J2: a retry of operation {first} got {again:?}"));
        }
        Ok(())
    })
}

fn scene(seed: u64, then: impl FnOnce(&mut World) -> Result<(), Missing>) -> Vec<String> {
    let mut schedule = calm(seed);
    // A pair with a witness would need no reform.
    schedule.weather.pair = true;
    schedule.weather.has_no_witness = true;
    play(&schedule, |world| {
        setup(world).then_some(()).ok_or("the cluster does not come up")?;
        world.advance(5_000);
        then(world)
    })
}

fn deliver(world: &mut World, database: DatabaseId, id: &str) -> Result<(), Missing> {
    let mailbox = mailbox_id(database, 1);
    let body = Bytes::from(format!("Message-ID: {id}\n\nx\n"));
    let deliver = Deliver {
        delivery_id: id.into(),
        recipients: vec![Recipient::new(address(mailbox), mailbox)],
        content: Content::new(body.clone(), crc32fast::hash(&body), Parsed::default()),
        ..Deliver::default()
    };
    let operation = Box::new(deliver.into());
    let mut pending = insist(world, Request::Write { database, request_id: id.into(), operation });
    world.until(LIMIT_MS, |_| pending.try_is_done()).then_some(()).ok_or("a delivery fails")
}

/// Sends the same request each time. Returns the operation in the response; a rejection is a finding.
fn move_path(world: &mut World) -> Option<u64> {
    let calls = world.calls.clone();
    let (done, mut response) = oneshot::channel();
    world.spawn_client(async move {
        let ask = |mut leader: AdminClient| async move {
            let request = api::MovePathRequest {
                database_name: name_of(DatabaseId(FIRST_DATABASE)),
                path: format!("/volume-1/copies/{FIRST_DATABASE}"),
                request_id: "path-move".into(),
                ..Default::default()
            };
            leader.move_path(request).await
        };
        drop(done.send(calls.at_leader(Duration::from_secs(30), ask).await));
    });
    world.until(LIMIT_MS, |_| !response.is_empty());
    let response = response.try_recv().ok()?;
    response.map(|it| it.operation).map_err(|it| world.find(format!("J2: it got {it:?}"))).ok()
}
