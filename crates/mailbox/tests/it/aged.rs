//! Junk and Trash by age, and what a quota warning needs.

use dag_types::Millis;
use mailbox::command::{CreateFolder, Deliver, Expunge, MoveMessages, SettingsChange};
use mailbox::query::{self, AgeLimits};
use mailbox::response::DeliverCode;
use mailbox::special_use;

use crate::world::*;

const DAY: u64 = 24 * 60 * 60 * 1_000;
const JUNK: u32 = 2;
const TRASH: u32 = 3;
const AGES: AgeLimits = AgeLimits { junk_ms: 2 * DAY, trash_ms: 5 * DAY };

fn with_junk_and_trash() -> World {
    let mut world = anna_and_ben();
    for (name, special_use) in [("Spam", special_use::JUNK), ("Bin", special_use::TRASH)] {
        world.run(CreateFolder { special_use, ..create_folder(ANNA, 0, name) });
    }
    world
}

fn aged(world: &World, ages: AgeLimits, now_ms: u64) -> Vec<Expunge> {
    query::aged_messages(&world.view, ages, Millis(now_ms), None, 10).expect("readable").items
}

fn expunge_aged(world: &mut World, now_ms: u64) {
    world.now_ms = now_ms;
    for command in aged(world, AGES, now_ms) {
        world.run(command);
    }
}

#[test]
fn the_age_of_a_message_counts_from_its_arrival_in_junk_or_trash() {
    let mut world = with_junk_and_trash();
    world.set(SettingsChange { litigation_hold: Some(true), ..SettingsChange::default() });
    world.fill_inbox(2);
    world.now_ms = 100 * DAY;
    world.run(MoveMessages { transfer: transfer(&[(1, 1)], TRASH) });
    world.append(append(ANNA, JUNK, "old"));
    world.now_ms = 101 * DAY;
    world.append(append(ANNA, JUNK, "new"));
    let left = |world: &World| [INBOX, JUNK, TRASH].map(|folder| world.uids(ANNA, folder));

    assert_eq!(aged(&world, AGES, 102 * DAY - 1), []);
    assert_eq!(aged(&world, AgeLimits { junk_ms: 0, trash_ms: 0 }, 999 * DAY), []);
    expunge_aged(&mut world, 102 * DAY);
    assert_eq!(left(&world), [vec![2], vec![2], vec![1]]);
    expunge_aged(&mut world, 105 * DAY);
    assert_eq!(left(&world), [vec![2], vec![], vec![]]);
    assert_eq!(world.mailbox(ANNA).items, 3, "the hold keeps them");
}

#[test]
fn a_large_folder_is_emptied_in_steps() {
    let mut world = with_junk_and_trash();
    for _ in 0..2 {
        world.run(append_many(ANNA, JUNK, &["spam"; 600]));
    }
    expunge_aged(&mut world, 3 * DAY);
    assert_eq!(world.folder(ANNA, JUNK).exists, 200);
    expunge_aged(&mut world, 3 * DAY);
    assert_eq!(world.folder(ANNA, JUNK).exists, 0);
}

#[test]
fn a_delivery_reports_the_use_of_the_quota_and_a_warning_may_exceed_it() {
    let mut world = anna_and_ben();
    world.set(SettingsChange {
        quota_bytes: Some(10),
        quota_messages: Some(2),
        ..SettingsChange::default()
    });
    let warning = Deliver { ignores_quota: true, ..deliver("warning", &[ANNA], "full") };
    let mut result = |command: &Deliver| {
        let result = world.deliver(command.clone()).remove(0);
        (result.code(), result.quota_used_percent)
    };
    assert_eq!(result(&deliver("0", &[BEN], "no quota")), (DeliverCode::Stored, 0));
    assert_eq!(result(&deliver("1", &[ANNA], "12345678")), (DeliverCode::Stored, 80));
    assert_eq!(result(&deliver("2", &[ANNA], "9")), (DeliverCode::Stored, 100));
    assert_eq!(result(&deliver("3", &[ANNA], "0")).0, DeliverCode::OverQuota);
    assert_eq!(result(&warning), (DeliverCode::Stored, 150));
    assert_eq!(result(&warning), (DeliverCode::Duplicate, 150));
}
