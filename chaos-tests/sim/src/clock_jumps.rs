//! Wall clocks jump by days or years: first a minority that includes the active node, then a majority or all, then
//! any. The seed draws the nodes, the jumps and the restarts.
//!
//! | rule | what must hold |
//! | --- | --- |
//! | T1 | A recoverable item and a deleted mailbox outlast every jump. |
//! | T2 | While most clocks are correct, a delivery has the real date. |
//! | T3 | A minority does not advance the database's time, and that time recovers after a majority has. |

use bytes::Bytes;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use mailbox::command::{
    Content, CreateMailbox, DeleteMailbox, Deliver, Expunge, Parsed, Recipient, SettingsChange,
    UidRange, UpdateMailbox, id_bytes,
};
use mailbox::response::StoredAt;
use mailbox::{Operation, Outcome, query};

use crate::dice::Dice;
use crate::host::EPOCH;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::server::{INBOX, Reply, Request};
use crate::shape::{FIRST_DATABASE, NODES};
use crate::stale::ask;
use crate::work::{address, mailbox_id};
use crate::world::World;

const DATABASE: DatabaseId = DatabaseId(FIRST_DATABASE);
const DAY: i64 = 24 * 60 * 60 * 1_000;
const FORWARD: [i64; 2] = [400 * DAY, 3_650 * DAY];
const ANY: [i64; 6] = [3 * DAY, 400 * DAY, 3_650 * DAY, -3 * DAY, -400 * DAY, -3_650 * DAY];
/// Longer than the time between two sweeps.
const SWEPT_MS: u64 = 65_000;
/// How long nodes get to compare their clocks and to correct a database.
const SETTLED_MS: u64 = 8_000;
/// How far from real time a time may be: what the agreed time tolerates, and what retention times gain in a jump.
const NEAR_MS: u64 = 60_000;

/// What was found; empty where nothing expired and no wrong date was left.
pub fn run(seed: u64) -> Vec<String> {
    let mut schedule = calm(seed);
    schedule.weather.pair = false;
    play(&schedule, scene)
}

fn scene(world: &mut World) -> Result<(), Missing> {
    if !setup(world) {
        return Err("the cluster does not come up");
    }
    let mut dice = world.dice("clock jumps");
    let (kept, deleted) = (mailbox_id(DATABASE, 8), mailbox_id(DATABASE, 9));
    prepare(world, kept, deleted)?;
    for round in 0..3 {
        let (count, jump) = match round {
            0 => (dice.between(1, NODES / 2), *dice.pick(&FORWARD)),
            1 => (dice.between(NODES / 2 + 1, NODES), *dice.pick(&FORWARD)),
            _ => (dice.between(1, NODES), *dice.pick(&ANY)),
        };
        let active = active(world)?;
        let nodes: Vec<u64> = (0..count).map(|step| (active - 1 + step) % NODES + 1).collect();
        set_clocks(world, &nodes, jump);
        // The first round leaves the database where it is, so that a wrong clock is the one that sweeps.
        if round > 0 {
            restart_some(world, &mut dice, &nodes);
        }
        world.advance(SWEPT_MS);
        check_kept(world, kept, deleted)?;
        if !world.findings.is_empty() {
            return Ok(());
        }
        if count <= NODES / 2 {
            check_dates(world, kept)?;
        } else {
            deliver(world, kept)?;
        }
        set_clocks(world, &nodes, 0);
        restart_some(world, &mut dice, &nodes);
        world.advance(SETTLED_MS);
        check_dates(world, kept)?;
    }
    check_kept(world, kept, deleted)
}

fn prepare(world: &mut World, kept: MailboxId, deleted: MailboxId) -> Result<(), Missing> {
    for mailbox in [kept, deleted] {
        write(world, CreateMailbox::new(mailbox, vec![address(mailbox)]))?;
    }
    let retention = SettingsChange { retention_ms: Some(DAY as u64), ..SettingsChange::default() };
    write(world, UpdateMailbox::new(kept, retention))?;
    let uid = deliver(world, kept)?.uid;
    let (mailbox_id, uids) = (id_bytes(kept), vec![UidRange::new(uid, uid)]);
    write(world, Expunge { mailbox_id, folder: INBOX, uids, ..Expunge::default() })?;
    write(world, DeleteMailbox::new(deleted)).map(drop)
}

fn set_clocks(world: &mut World, nodes: &[u64], offset_ms: i64) {
    for node in nodes {
        world.nodes.get_mut(node).expect("a node").set_wall_offset(offset_ms);
    }
}

/// Restarts none, the first or all of these nodes.
fn restart_some(world: &mut World, dice: &mut Dice, nodes: &[u64]) {
    let restarted = &nodes[..*dice.pick(&[0, 1, nodes.len()])];
    restarted.iter().for_each(|node| world.stop(*node, false));
    world.advance(dice.between(100, 5_000));
    restarted.iter().for_each(|node| world.start(*node));
}

fn active(world: &mut World) -> Result<u64, Missing> {
    world.until(100_000, |world| world.serving(DATABASE).is_some());
    world.serving(DATABASE).ok_or("nobody serves")
}

fn write(world: &mut World, operation: impl Into<Operation>) -> Result<Outcome, Missing> {
    let (request_id, operation) = (format!("at {}", world.now_ms), Box::new(operation.into()));
    for _ in 0..20 {
        let (node, request_id, operation) = (active(world)?, request_id.clone(), operation.clone());
        let request = Request::Write { database: DATABASE, request_id, operation };
        if let Some(Reply::Written(response)) = ask(world, node, request) {
            let outcome = response.outcome.filter(|it| !matches!(it, Outcome::Rejected(_)));
            return outcome.ok_or("a write is rejected");
        }
        world.advance(1_000);
    }
    Err("a write is not answered")
}

fn deliver(world: &mut World, mailbox: MailboxId) -> Result<StoredAt, Missing> {
    let delivery_id = format!("clock-{}", world.now_ms);
    let content = Content::new(Bytes::from(delivery_id.clone()), 0, Parsed::default());
    let recipients = vec![Recipient::new(address(mailbox), mailbox)];
    let delivery = Deliver { delivery_id, recipients, content, ..Deliver::default() };
    let stored = match write(world, delivery)? {
        Outcome::Delivered(mut delivered) => delivered.results.pop().and_then(|it| it.stored),
        _ => None,
    };
    stored.ok_or("a delivery is not stored")
}

fn read<T>(world: &mut World, query: impl FnOnce(&View<'_>) -> Option<T>) -> Result<T, Missing> {
    let node = active(world)?;
    let group = world.nodes[&node].group(DATABASE).ok_or("nobody serves")?;
    query(&View(&*group.view())).ok_or("the active copy cannot be read")
}

fn check_dates(world: &mut World, mailbox: MailboxId) -> Result<(), Missing> {
    let email = deliver(world, mailbox)?.email_id;
    let date = read(world, |view| query::get_email(view, mailbox, email).ok()?)?.internal_date;
    if date.0.abs_diff(EPOCH + world.now_ms) > NEAR_MS {
        world.find(format!("T2: a message is dated {date} at {}", EPOCH + world.now_ms));
    }
    world.advance(SETTLED_MS);
    let stamp = read(world, |view| query::get_database(view).ok())?.stamp;
    if stamp.0 > EPOCH + world.now_ms + NEAR_MS {
        world.find(format!("T3: the database's time is {stamp} at {}", EPOCH + world.now_ms));
    }
    Ok(())
}

fn check_kept(world: &mut World, kept: MailboxId, deleted: MailboxId) -> Result<(), Missing> {
    if read(world, |view| query::list_items(view, kept, None, 10).ok())?.items.is_empty() {
        world.find("T1: a recoverable item expired early".to_owned());
    }
    if read(world, |view| query::get_mailbox(view, deleted).ok())?.is_none() {
        world.find("T1: a deleted mailbox expired early".to_owned());
    }
    Ok(())
}
