//! A database whose time is in the future is corrected.

use dag_types::Millis;
use mailbox::command::{CorrectTime, DeleteFolder, DeleteMailbox, SettingsChange};
use mailbox::keys::{self, Due, table};
use mailbox::response::Outcome;
use mailbox::{Command, query};
use proptest::prelude::*;

use crate::commands::a_step;
use crate::invariants::invariant_digest_equals_recomputation;
use crate::world::*;

const DAY: u64 = 24 * 60 * 60 * 1_000;
const TODAY: u64 = 20_000 * DAY;
const FUTURE: u64 = TODAY + 4_000 * DAY;

fn with_retention() -> World {
    let mut world = anna_and_ben();
    world.now_ms = TODAY;
    world.set(SettingsChange { retention_ms: Some(14 * DAY), ..SettingsChange::default() });
    world
}

fn database(world: &World) -> query::Database {
    query::get_database(&world.view).expect("readable")
}

fn correct(world: &mut World) {
    world.run(CorrectTime { future_ms: database(world).stamp.0 });
    while database(world).is_correcting_time {
        world.run(CorrectTime { future_ms: 0 });
    }
    invariant_digest_equals_recomputation(world);
}

fn sweep_at(world: &mut World, now_ms: u64) {
    world.now_ms = now_ms;
    while matches!(world.run(sweep(now_ms, 1_000)), Outcome::Swept(swept) if swept.more) {}
}

/// The folder's message exceeds the quota of the items, which moves their row of the due table during the sweep.
#[test]
fn a_sweep_skips_a_due_row_that_it_has_moved_itself() {
    let mut world = with_retention();
    world.set(SettingsChange { quota_items_bytes: Some(20), ..SettingsChange::default() });
    world.fill_inbox(1);
    world.run(expunge(ANNA, &[(1, 1)]));
    world.run(create_folder(ANNA, 0, "Work"));
    world.append(append(ANNA, 2, "a message of more than twenty bytes"));
    let mailbox_id = id(ANNA).0.to_vec().into();
    world.run(DeleteFolder { mailbox_id, folder: 2, ..DeleteFolder::default() });
    for _ in 0..2 {
        sweep_at(&mut world, TODAY + 15 * DAY);
    }
    assert_eq!(world.rows(table::ITEM), 0);
    invariant_digest_equals_recomputation(&world);
}

#[test]
fn after_a_correction_messages_have_the_real_date_and_retention_works() {
    let mut world = with_retention();
    world.fill_inbox(3);
    world.run(expunge(ANNA, &[(1, 1)]));
    world.now_ms = FUTURE;
    world.run(expunge(ANNA, &[(2, 2)]));
    world.now_ms = TODAY + DAY;
    correct(&mut world);
    let stored = world.append(append(ANNA, INBOX, "new"));
    assert_eq!(world.email(ANNA, stored.email_id).internal_date, Millis(TODAY + DAY));
    world.now_ms = TODAY + 2 * DAY;
    world.run(expunge(ANNA, &[(3, 3)]));
    for (day, left) in [(14, 2), (15, 1), (16, 0)] {
        sweep_at(&mut world, TODAY + day * DAY - 1);
        assert_eq!(world.rows(table::ITEM), left + 1, "just before day {day}");
        sweep_at(&mut world, TODAY + day * DAY);
        assert_eq!(world.rows(table::ITEM), left, "on day {day}");
    }
}

#[test]
fn a_correction_continues_page_by_page() {
    let mut world = with_retention();
    world.now_ms = FUTURE;
    world.fill_inbox(1_200);
    world.run(expunge(ANNA, &[(1, 600)]));
    world.run(expunge(ANNA, &[(601, 1_200)]));
    world.now_ms = TODAY;
    correct(&mut world);
    sweep_at(&mut world, TODAY + 14 * DAY);
    assert_eq!(world.rows(table::ITEM), 0);
    sweep_at(&mut world, TODAY + 90 * DAY);
    assert_eq!((world.rows(table::DUE), world.rows(table::BODY)), (0, 0));
}

#[test]
fn a_delayed_correction_changes_nothing_and_a_deleted_mailbox_keeps_its_date() {
    let mut world = with_retention();
    let delete = Command::new("delete", Millis(FUTURE), DeleteMailbox::new(id(BEN)).into());
    world.apply(&delete);
    world.run(CorrectTime { future_ms: FUTURE - 1 });
    assert_eq!(database(&world).stamp, Millis(FUTURE));
    correct(&mut world);
    assert_eq!(database(&world).stamp, Millis(TODAY));
    sweep_at(&mut world, FUTURE);
    assert!(world.mailbox(BEN).deleted.is_some());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// Times repeat exactly here, which would expose rows of the due table that collide.
    #[test]
    fn whatever_was_written_in_the_future_expires_after_a_correction(
        steps in prop::collection::vec((a_step(), 0..8_u8), 0..120),
    ) {
        let mut world = with_retention();
        for ((operation, ..), choice) in steps {
            world.now_ms = if choice == 0 { FUTURE } else { TODAY };
            world.run(operation);
            if choice == 1 {
                correct(&mut world);
            }
        }
        world.now_ms = TODAY;
        correct(&mut world);
        for (key, _) in world.view.rows().iter().filter(|(key, _)| key[0] == table::DUE) {
            let (due_ms, what) = keys::parse_due(key).expect("a known row");
            prop_assert!(due_ms < FUTURE || matches!(what, Due::Mailbox(_)), "{what:?}");
        }
        sweep_at(&mut world, 2 * FUTURE);
        invariant_digest_equals_recomputation(&world);
    }
}
