//! Which mailboxes get a retention period in an upgrade.

use dag_types::Millis;
use mailbox::command::{CreateMailbox, SettingsChange, UpdateMailbox};
use mailbox::query;

use crate::world::*;

const PERIOD_MS: u64 = 1_000_000;

fn missing(world: &World, created_before_ms: u64) -> Vec<UpdateMailbox> {
    let before = Millis(created_before_ms);
    query::missing_retention(&world.view, before, PERIOD_MS, None, 10).expect("readable").items
}

#[test]
fn only_older_mailboxes_that_never_had_a_period_get_one() {
    let mut world = anna_and_ben();
    world.run(CreateMailbox::new(id("deleted"), vec![]));
    world.run(delete_mailbox("deleted"));
    for retention_ms in [5, 0] {
        world.set(SettingsChange { retention_ms: Some(retention_ms), ..Default::default() });
    }
    world.now_ms += 1_000;
    let upgraded_ms = world.now_ms;
    world.run(CreateMailbox::new(id("newer"), vec![]));

    for update in missing(&world, upgraded_ms) {
        world.run(update);
    }
    let period = |name| world.mailbox(name).settings.retention_ms;
    assert_eq!([ANNA, BEN, "deleted", "newer"].map(period), [0, PERIOD_MS, 0, 0]);
    assert_eq!(missing(&world, upgraded_ms), []);
}

#[test]
fn a_period_that_an_operator_sets_meanwhile_is_kept() {
    let mut world = anna_and_ben();
    let updates = missing(&world, u64::MAX);
    world.set(SettingsChange { retention_ms: Some(5), ..Default::default() });
    for update in updates {
        world.run(update);
    }
    assert_eq!([ANNA, BEN].map(|name| world.mailbox(name).settings.retention_ms), [5, PERIOD_MS]);
}
