//! A database loses rows, or gets earlier values of them back, and is made consistent again.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use dag_types::{Millis, Write, gap};
use mailbox::command::{ChangeScript, FlagAction, ScriptChange};
use mailbox::flags::SEEN;
use mailbox::keys::{self, table};
use mailbox::map_view::MapView;
use mailbox::records::FilterAction::{Redirect, Reply};
use mailbox::salvage::{self, Losses, SalvageStore};
use mailbox::view::Row;
use mailbox::{Fault, MailboxView, backup, lost_numbers};

use crate::filters::{filtered, outbox, script, settle};
use crate::world::*;

struct Store(RefCell<MapView>);

impl MailboxView for Store {
    type Error = Fault;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        self.0.borrow().get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, Fault> {
        self.0.borrow().scan(from, to, limit)
    }
}

impl SalvageStore for Store {
    fn write(&self, writes: Vec<Write>) -> Result<(), Fault> {
        self.0.borrow_mut().write(writes);
        Ok(())
    }
}

/// A database, and its rows at an earlier time.
pub fn with_history() -> (World, BTreeMap<Bytes, Bytes>) {
    let mut world = anna_and_ben();
    world.run(create_folder(ANNA, 0, "Work"));
    world.run(create_folder(ANNA, 2, "Old"));
    world.fill_inbox(4);
    let earlier = world.view.rows().clone();
    world.append(append(ANNA, 3, "filed"));
    world.deliver(deliver("d1", &[ANNA, BEN], "shared"));
    world.run(store(ANNA, &[(1, 2)], FlagAction::Add, SEEN));
    world.run(expunge(ANNA, &[(3, 3)]));
    (world, earlier)
}

pub fn salvaged(world: &World, damage: Vec<Write>, random: u32) -> (World, Losses) {
    let store = Store(RefCell::new(world.view.clone()));
    store.write(damage).unwrap();
    let mut losses = match salvage::is_complete(&store).unwrap() {
        true => Losses::default(),
        false => salvage::repair(&store, Millis(world.now_ms)).unwrap(),
    };
    let (writes, next) = lost_numbers::jump(&store, random, None).unwrap();
    assert_eq!(next, None);
    store.write(writes).unwrap();
    salvage::finish(&store, &mut losses).unwrap();
    assert!(salvage::is_complete(&store).unwrap());
    (World { view: store.0.into_inner(), ..world.clone() }, losses)
}

pub fn delete(key: &Bytes) -> Write {
    Write::Delete { key: key.clone() }
}

#[test]
fn whatever_rows_are_lost_or_outdated_commands_work_and_no_number_is_reused() {
    let (mut world, earlier) = with_history();
    world.run(ChangeScript { activates: true, ..script(ScriptChange::Save, "rules", "keep;") });
    world.run(filtered("passed", &[(Redirect, "far@example.net"), (Reply, "s@example.net")]));
    let keys: Vec<&Bytes> = world.view.rows().keys().collect();
    let outdated = |key: &&Bytes| match earlier.get(*key) {
        Some(value) => Write::Put { key: (*key).clone(), value: value.clone() },
        None => delete(key),
    };
    let mut cases: Vec<Vec<Write>> = Vec::new();
    for lost in [1, 2, 5, 12].into_iter().flat_map(|length| keys.windows(length)) {
        cases.push(lost.iter().map(|key| delete(key)).collect());
        cases.push(lost.iter().map(outdated).collect());
    }
    cases.push(earlier.clone().into_iter().map(|(key, value)| Write::Put { key, value }).collect());
    for damage in cases {
        let case = format!("{damage:?}");
        let (mut after, _) = salvaged(&world, damage, 7);
        let is_annas = |(key, _): &(&Bytes, &Bytes)| {
            keys::OF_MAILBOXES.contains(&key[0]) && key[1..17] == id(ANNA).0
        };
        let checked = backup::check(id(ANNA), after.view.rows().iter().filter(is_annas));
        assert!(checked.is_ok(), "{checked:?} after {case}");
        if after.view.rows().iter().any(|(key, value)| gap::is_gap(key, value)) {
            // The test's world compares the digest with the lengths of the rows.
            continue;
        }
        let new = after.append(append(ANNA, INBOX, "new"));
        assert!(new.uid >= world.folder(ANNA, INBOX).uid_next, "{case}");
        assert!(new.modseq > world.mailbox(ANNA).highest_modseq, "{case}");
        for row in outbox(&after) {
            after.run(settle(&row, "refused"));
        }
        after.run(expunge(ANNA, &[(1, u32::MAX)]));
        after.run(delete_mailbox(ANNA));
        after.sweep_all();
        after.check_digest();
    }
}

#[test]
fn a_salvage_states_what_each_mailbox_loses() {
    let (world, _) = with_history();
    assert_eq!(salvaged(&world, Vec::new(), 7).1.mailboxes, BTreeMap::new());

    let email = world.message(ANNA, INBOX, 1).unwrap().email_id;
    let (content, flags) = (keys::email(id(ANNA), email), keys::message(id(ANNA), INBOX, 2));
    let (after, losses) = salvaged(&world, vec![delete(&content), delete(&flags)], 7);
    let loss = &losses.mailboxes[&id(ANNA)];
    assert_eq!((losses.mailboxes.len(), loss.lost_messages, loss.reset_messages), (1, 1, 1));
    assert_eq!(after.uids(ANNA, INBOX), world.uids(ANNA, INBOX)[1..]);

    let is_shared =
        |(key, value): &(&Bytes, &Bytes)| key[0] == table::BODY && &value[..] == b"shared";
    let (row, _) = world.view.rows().iter().find(is_shared).unwrap();
    let (after, losses) = salvaged(&world, vec![delete(row)], 7);
    assert!(gap::is_gap(row, &after.view.rows()[row]));
    assert_eq!([ANNA, BEN].map(|name| losses.mailboxes[&id(name)].bad_bodies), [1, 1]);
}
