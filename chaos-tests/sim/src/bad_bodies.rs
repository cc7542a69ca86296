//! Bodies go bad on all copies at once. In the first round some copies also hold wrong bytes under right checksums.
//! In the second, a copy is reseeded and another loses its power while the repairs run.
//!
//! | rule | what must hold |
//! | --- | --- |
//! | B1 | A body that any copy still has becomes whole on every copy. |
//! | B2 | A body that no copy has is never read, and is reported as lost. |
//! | B3 | No body is bad unless a disk was harmed. |
//!
//! No copy may fail (F1), and every copy keeps the digest of its rows (A2).

use bytes::Bytes;
use dag_types::DatabaseId;
use mailbox::command::{Content, Deliver, Parsed, Recipient};
use mailbox::keys::{self, table};
use storage::state::StateRead as _;
use storage::state::gaps::GapView;
use tokio::time::{Duration, Instant};

use crate::dice::Dice;
use crate::heal::is_level;
use crate::run::{Waiting, check_digest, insist, setup};
use crate::scene::{Missing, calm, play};
use crate::seeds::Wished;
use crate::server::Request;
use crate::shape::{DATA_NODES, FIRST_DATABASE, mailbox_databases};
use crate::work::{address, mailbox_id};
use crate::world::World;

const DATABASE: DatabaseId = DatabaseId(FIRST_DATABASE);
const MESSAGES: usize = 16;
const LIMIT_MS: u64 = 120_000;

struct Message {
    key: Bytes,
    body: Bytes,
    /// The nodes that keep it intact. The first message of a round has none.
    intact: Vec<u64>,
}

/// Plays the scene, and returns what was found.
pub fn run(seed: u64) -> Vec<String> {
    let mut schedule = calm(seed);
    let weather = &mut schedule.weather;
    weather.pair = false;
    weather.witness_votes = false;
    weather.body_bytes_min = Some(64);
    play(&schedule, |world| {
        setup(world).then_some(()).ok_or("the cluster does not come up")?;
        let mut dice = world.dice("bad bodies");
        with_wrong_bytes(world, &mut dice)?;
        with_reseed_and_power_cut(world, &mut dice)
    })
}

fn with_wrong_bytes(world: &mut World, dice: &mut Dice) -> Result<(), Missing> {
    let messages = deliver(world, dice, "wrong")?;
    let mut forged = Vec::new();
    for (number, message) in messages.iter().enumerate() {
        // The first bad copy knows that it is bad, and the others do not.
        for (place, node) in bad_nodes(message).enumerate() {
            if number == 0 || place == 0 {
                damage(world, dice, node, message)?;
                continue;
            }
            let copy = world.nodes[&node].running().and_then(|it| it.store.copy(DATABASE));
            let wrong = vec![b'?'; message.body.len()].into();
            let stored =
                copy.and_then(|copy| copy.state().mend_body(message.key.clone(), wrong).ok());
            (stored == Some(true)).then_some(()).ok_or("a body cannot be forged")?;
            forged.push((node, message.key.clone()));
        }
    }
    await_repairs(world);
    check(world, &messages, &forged);
    for (node, key) in forged {
        world.ask(node, LIMIT_MS, |node| async move {
            let deadline = Instant::now() + Duration::from_millis(LIMIT_MS);
            node.repair_bodies(DATABASE, [key], deadline).await.is_ok()
        });
    }
    check(world, &messages, &[]);
    Ok(())
}

fn with_reseed_and_power_cut(world: &mut World, dice: &mut Dice) -> Result<(), Missing> {
    let messages = deliver(world, dice, "reseed")?;
    for message in &messages {
        bad_nodes(message).try_for_each(|node| damage(world, dice, node, message))?;
    }
    let serving = world.serving(DATABASE).ok_or("no copy serves")?;
    let passive: Vec<u64> = (1..=DATA_NODES).filter(|node| *node != serving).collect();
    let (node, whole) = (*dice.pick(&passive), dice.chance(300));
    drop(world.ask_for_seed(Wished { database: DATABASE, node, whole, limit: 0 }));
    world
        .until(10_000, |world| !world.seeding().is_empty())
        .then_some(())
        .ok_or("no seed begins")?;
    world.advance(dice.between(0, 1_500));
    read_every_body(world);
    let victim = dice.between(1, DATA_NODES);
    world.advance(dice.between(0, 700));
    world.stop(victim, true);
    world.advance(dice.between(100, 3_000));
    world.start(victim);
    let is_calm = |world: &World| world.seeding().is_empty() && is_level(world, DATABASE);
    world.until(LIMIT_MS, is_calm).then_some(()).ok_or("the seed does not end")?;
    await_repairs(world);
    check(world, &messages, &[]);
    Ok(())
}

/// Stores messages in the body files of every copy, and draws which copies keep each.
fn deliver(world: &mut World, dice: &mut Dice, round: &str) -> Result<Vec<Message>, Missing> {
    let (mailbox, mut messages, mut pending) = (mailbox_id(DATABASE, 1), Vec::new(), Vec::new());
    for number in 0..MESSAGES {
        let id = format!("{round}-{number}");
        let body = Bytes::from(format!("Subject: {id}\r\n\r\n{}", "-".repeat(1_200)));
        let content = Content::new(body.clone(), crc32fast::hash(&body), Parsed::default());
        let key = keys::body(content.blake3[..].try_into().expect("a digest"), 0);
        let recipients = vec![Recipient::new(address(mailbox), mailbox)];
        let deliver =
            Deliver { delivery_id: id.clone(), recipients, content, ..Deliver::default() };
        let operation = Box::new(deliver.into());
        pending
            .push(insist(world, Request::Write { database: DATABASE, request_id: id, operation }));
        let intact = (0..number.min(1 + number % 2)).map(|_| dice.between(1, DATA_NODES)).collect();
        messages.push(Message { key, body, intact });
    }
    let is_stored =
        |world: &World| pending.iter_mut().all(Waiting::try_is_done) && is_level(world, DATABASE);
    world.until(LIMIT_MS, is_stored).then_some(()).ok_or("the messages do not reach every copy")?;
    for node in 1..=DATA_NODES {
        let flushed = world.ask(node, LIMIT_MS, |node| async move {
            let (done, flushed) = tokio::sync::oneshot::channel();
            node.store.flush(DATABASE, Box::new(move |result| drop(done.send(result))));
            flushed.await.is_ok_and(|result| result.is_ok())
        });
        (flushed == Some(true)).then_some(()).ok_or("a copy is not flushed")?;
    }
    Ok(messages)
}

fn bad_nodes(message: &Message) -> impl Iterator<Item = u64> {
    (1..=DATA_NODES).filter(|node| !message.intact.contains(node))
}

/// Flips a bit of a body, or zeroes a part of it, in every body file of a node.
fn damage(world: &mut World, dice: &mut Dice, node: u64, message: &Message) -> Result<(), Missing> {
    let (disk, mut found) = (world.nodes[&node].disk.sim(), 0);
    for path in disk.files().iter().filter(|it| it.extension().is_some_and(|it| it == "body")) {
        let content = disk.content(path).unwrap_or_default();
        let start = content.windows(message.body.len()).position(|it| it == message.body);
        let Some(at) = start.map(|start| start as u64 + dice.below(1_000)) else { continue };
        let damaged = match dice.chance(500) {
            true => disk.flip_bit(path, at, dice.below(8) as u8),
            false => disk.replace_bytes(path, at, &[0; 200]),
        };
        found += u64::from(damaged.is_ok());
    }
    world.damaged_body_files += found;
    (found > 0).then_some(()).ok_or("a body is in no file")
}

/// Does what a scrub does.
fn read_every_body(world: &World) {
    for node in world.nodes.values() {
        for group in mailbox_databases().filter_map(|database| node.group(database)) {
            drop(GapView(group.view()).scan(&[table::BODY], &[table::BODY + 1], usize::MAX));
        }
    }
}

/// Lets every copy find its bad bodies, and waits until each is repaired or lost.
pub(crate) fn await_repairs(world: &mut World) {
    if world.damaged_body_files == 0 {
        return;
    }
    read_every_body(world);
    world.advance(1_000);
    let is_settled = |world: &World| {
        let mut nodes = world.nodes.values().filter_map(|node| node.running());
        nodes.all(|node| {
            let open = mailbox_databases().filter(|it| node.group(*it).is_ok());
            open.map(|it| node.bad_bodies.summary(it).unrepaired).sum::<u64>() == 0
        })
    };
    if !world.until(LIMIT_MS, is_settled) {
        world.find("B1: bad bodies are neither repaired nor lost".to_owned());
    }
}

/// Checks B3.
pub(crate) fn watch(world: &mut World) {
    if world.damaged_body_files > 0 || !world.harmed.is_empty() || !world.findings.is_empty() {
        return;
    }
    let has_bad = |node: &&crate::node::Node| {
        let summaries = |it: &std::sync::Arc<dag_node::node::Node>| {
            mailbox_databases()
                .any(|database| it.bad_bodies.summary(database) != Default::default())
        };
        node.running().is_some_and(summaries)
    };
    if let Some(id) = world.nodes.values().find(has_bad).map(|node| node.id) {
        world.find(format!("B3: node {id} has a bad body, although no disk was harmed"));
    }
}

fn check(world: &mut World, messages: &[Message], forged: &[(u64, Bytes)]) {
    for id in 1..=DATA_NODES {
        let (node, group) = (world.nodes[&id].running().cloned(), world.nodes[&id].group(DATABASE));
        let Some((node, group)) = node.zip(group) else {
            return world.find(format!("B1: node {id} has no copy"));
        };
        let (view, verdicts) = (group.view(), node.bad_bodies.verdicts(DATABASE));
        for (number, Message { key, body, intact }) in messages.iter().enumerate() {
            let read = view.get(key).ok().flatten();
            let is_reported = keys::body_of(key).is_some_and(|it| verdicts.contains_key(&it));
            if intact.is_empty() && (read.is_some() || !is_reported) {
                world.find(format!("B2: node {id} does not report message {number} as lost"));
            }
            if !intact.is_empty()
                && read.as_ref() != Some(body)
                && !forged.contains(&(id, key.clone()))
            {
                world.find(format!("B1: node {id} lacks message {number}, which {intact:?} had"));
            }
        }
        check_digest(world, id, &group);
    }
}
