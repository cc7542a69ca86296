//! The active site is destroyed under load, with default settings, and never returns. Its link may have failed before.
//!
//! In half of the runs the witness stays, and no operator acts. In the others it shares the site's fate, which leaves
//! the survivors as they would be without one.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | A3 | an acknowledged message is there twice, or is missing although its site cannot have run alone |
//! | A4 | a message is missing that was acknowledged before the time that the plan stated |
//! | S9 | the other site does not serve |

use std::collections::BTreeSet;

use dag_api::admin::v1 as api;
use dag_types::DatabaseId;

use crate::host::EPOCH;
use crate::lost_site::{Played, Scene, Side, delivery};
use crate::network::sides;
use crate::run::{Waiting, insist, setup};
use crate::scene::{Missing, calm, play};
use crate::server::Request;
use crate::shape::{NODES, WITNESS, mailbox_databases, name_of};

const MAILBOX: u64 = 20;
/// A link that fails this long before its site is still within the wait for the other site.
const SHORT_CUT_MS: u64 = 4_000;
const ISOLATION_MS: u64 = 30_000;

struct Mail {
    database: DatabaseId,
    key: String,
    sending: Waiting,
    /// Since 1970.
    acknowledged_ms: Option<u64>,
}

/// Plays the run of a seed.
pub fn run(seed: u64) -> Played {
    let mut schedule = calm(seed);
    schedule.weather.pair = false;
    let mut played = Played::default();
    played.findings = play(&schedule, |world| destroy(Scene::new(world, &mut played)));
    played
}

fn destroy(mut scene: Scene<'_>) -> Result<(), Missing> {
    if !setup(scene.world) {
        return Err("the cluster does not come up");
    }
    let has_witness = scene.happens("a witness", 500);
    let (lost, left) = (Side::of(0, !has_witness), Side::of(1, has_witness));
    for side in [&lost, &left] {
        scene.make_mailboxes(side, MAILBOX);
    }
    let mut mail = Vec::new();
    let calm_ms = scene.dice.between(2_000, 4_000);
    send(&mut scene, &mut mail, calm_ms, 30);
    let is_isolated = scene.happens("isolated for long", 200);
    if is_isolated || scene.happens("the link fails first", 500) {
        let keeps_witness = has_witness && !is_isolated && scene.dice.chance(500);
        let cuts = sides(&BTreeSet::from_iter(lost.nodes.iter().copied()), 1..=NODES);
        for (from, to) in cuts {
            if !(keeps_witness && [from, to].contains(&WITNESS)) {
                scene.world.network.cut(from, to);
            }
        }
        let cut_ms = if is_isolated { ISOLATION_MS } else { scene.dice.below(SHORT_CUT_MS) };
        send(&mut scene, &mut mail, cut_ms, if is_isolated { 500 } else { 100 });
    }
    lost.nodes.iter().for_each(|node| scene.world.stop(*node, true));
    // The responses that are still on their way come from the lost site.
    send(&mut scene, &mut mail, 200, 200);
    let plan = match has_witness {
        true => scene.until_serving(&left).map(|()| None)?,
        false => Some(scene.activate(&left, &lost.nodes)?),
    };
    send(&mut scene, &mut mail, 5_000, 500);
    for database in mailbox_databases() {
        let planned =
            plan.iter().flat_map(|it| &it.databases).find(|it| it.name == name_of(database));
        let is_lossy =
            |it: &&api::SiteDatabase| is_isolated && it.missing() != api::LossVerdict::Zero;
        let safe_until_ms = planned.filter(is_lossy).map(|it| it.missing_after_ms);
        let stored = scene.read(&left, database, MAILBOX)?.messages;
        let own = mail.iter().filter(|it| it.database == database);
        for (key, at_ms) in own.filter_map(|it| Some((&it.key, it.acknowledged_ms?))) {
            match (stored.iter().filter(|it| it.key == *key).count(), safe_until_ms) {
                (1, _) => {}
                (0, Some(safe_ms)) if at_ms >= safe_ms => scene.played.missing += 1,
                (0, Some(safe_ms)) => {
                    scene.world.find(format!("A4: {key} of {at_ms} is missing; stated: {safe_ms}"));
                }
                (count, _) => scene.world.find(format!("A3: {key} is there {count} times")),
            }
        }
    }
    let count = mail.iter().filter(|it| it.acknowledged_ms.is_some()).count();
    (count >= 40).then_some(()).ok_or("too little mail was acknowledged")
}

/// Starts a delivery after each interval. Its sender tries every node until one acknowledges it.
fn send(scene: &mut Scene<'_>, mail: &mut Vec<Mail>, for_ms: u64, interval_ms: u64) {
    let databases = Vec::from_iter(mailbox_databases());
    let end_ms = scene.world.now_ms + for_ms;
    let mut next_ms = scene.world.now_ms;
    while scene.world.now_ms < end_ms {
        if scene.world.now_ms >= next_ms {
            next_ms += interval_ms;
            let database = *scene.dice.pick(&databases);
            let key = format!("mail-{}", mail.len());
            let operation = Box::new(delivery(database, MAILBOX, &key).into());
            let request = Request::Write { database, request_id: key.clone(), operation };
            let sending = insist(scene.world, request);
            mail.push(Mail { database, key, sending, acknowledged_ms: None });
        }
        scene.world.tick();
        for sent in mail.iter_mut().filter(|it| it.acknowledged_ms.is_none()) {
            sent.acknowledged_ms = sent.sending.try_is_done().then_some(EPOCH + scene.world.now_ms);
        }
    }
}
