//! An old copy that had to be salvaged adds the messages that only it has, and changes nothing else.

use dag_types::{Millis, ReplicaId};
use mailbox::command::FlagAction;
use mailbox::flags::SEEN;
use mailbox::keys;
use mailbox::query::{self, OldMailbox};
use mailbox::response::{EmailMerged, History};
use mailbox::salvage::Fidelity;
use mailbox::{Command, Operation, Outcome};

use crate::lost_numbers::lose;
use crate::salvage::{delete, salvaged, with_history};
use crate::world::*;

fn act(world: &mut World, operation: impl Into<Operation>) {
    world.now_ms += 1;
    let command = Command::new(world.index.to_string(), Millis(world.now_ms), operation.into());
    world.apply(&command);
}

fn history(world: &World) -> History {
    query::history(&world.view, id(ANNA)).unwrap()
}

fn flushed() -> World {
    let mut world = anna_and_ben();
    world.fill_inbox(2);
    world
}

/// What a salvage makes of a log of five messages, of which one is unreadable.
fn without(lost: u32, random: u32) -> World {
    let mut world = flushed();
    for number in 0..5 {
        let name = format!("mail-{number}");
        match number {
            _ if number == lost => lose(&mut world, random),
            1 | 3 => act(&mut world, deliver(&name, &[ANNA], &name)),
            _ => act(&mut world, append(ANNA, INBOX, &name)),
        }
    }
    world
}

/// Returns the number of messages that came back.
fn merge(old: &World, (fidelity, copy): (Fidelity, u64), serving: &mut World) -> u64 {
    let now = history(serving);
    let Some(common) = fidelity.history(history(old), &now, u64::MAX).common_past(&now) else {
        return 0;
    };
    let mailbox = OldMailbox::read(&old.view, (id(ANNA), id(ANNA)), common).unwrap();
    let mailbox = mailbox.with_expunges(&old.view).unwrap();
    let mut mailbox = mailbox.with_lost_rows(&old.view, &now).unwrap();
    while let Some(operation) = mailbox.next(&old.view).unwrap() {
        let outcome = match fidelity.permit(operation, ReplicaId(copy)) {
            Some(operation) => serving.run(operation),
            None => Outcome::EmailMerged(EmailMerged::default()),
        };
        mailbox.answered(&old.view, &outcome).unwrap();
    }
    mailbox.count.messages
}

#[test]
fn logs_that_are_damaged_in_different_places_give_every_message_once() {
    for lost in 0..5 {
        let mut serving = without(lost, 7);
        for other in (0..5).chain(0..5).filter(|other| *other != lost) {
            merge(&without(other, 0), (Fidelity::EntriesLost, other.into()), &mut serving);
            assert_eq!(serving.mailbox(ANNA).messages, 7, "{lost} and {other}");
        }
    }
}

#[test]
fn only_a_copy_that_lacks_nothing_changes_messages() {
    for (fidelity, left) in
        [(Fidelity::Exact, 2), (Fidelity::EntriesLost, 3), (Fidelity::RowsLost, 3)]
    {
        let (mut old, mut serving) = (flushed(), flushed());
        lose(&mut serving, 7);
        act(&mut old, expunge(ANNA, &[(1, 1)]));
        act(&mut old, store(ANNA, &[(2, 2)], FlagAction::Add, SEEN));
        act(&mut old, deliver("new", &[ANNA], "new"));
        lose(&mut old, 0);
        assert_eq!(merge(&old, (fidelity, 1), &mut serving), 1);
        assert_eq!(serving.mailbox(ANNA).messages, left, "{fidelity:?}");
        let is_seen = serving.message(ANNA, INBOX, 2).unwrap().system_flags == SEEN;
        assert_eq!(is_seen, fidelity == Fidelity::Exact);
    }
}

#[test]
fn what_a_salvage_has_made_up_is_no_reason_to_merge() {
    let (old, now) = (history(&without(2, 0)), history(&flushed()));
    for fidelity in [Fidelity::Exact, Fidelity::EntriesLost, Fidelity::RowsLost] {
        assert_eq!(fidelity.history(old.clone(), &now, u64::MAX).common_past(&now), None);
    }
    let repaired = History { created_ms: now.created_ms + 9, uid_validity: 9, ..old };
    let past = |continued_ms| {
        Fidelity::RowsLost.history(repaired.clone(), &now, continued_ms).common_past(&now)
    };
    assert_eq!(past(u64::MAX), None);
    assert_eq!(past(now.created_ms), Some(Default::default()), "a merge has created the mailbox");
}

#[test]
fn whatever_rows_the_serving_copy_has_lost_the_others_bring_each_message_back_once() {
    let (world, _) = with_history();
    let is_annas = |key: &&bytes::Bytes| {
        keys::OF_MAILBOXES.contains(&key[0]) && key.get(1..17) == Some(&id(ANNA).0[..])
    };
    let rows: Vec<_> = world.view.rows().keys().filter(is_annas).collect();
    let without = |lost: &[&bytes::Bytes]| {
        let later = World { now_ms: world.now_ms + 60_000, ..world.clone() };
        salvaged(&later, lost.iter().map(|key| delete(key)).collect(), 7).0
    };
    let (damaged, mut brought) = (salvaged(&world, vec![delete(rows[0])], 0).0, 0);
    for lost in [1, 3, 12].into_iter().flat_map(|length| rows.windows(length)) {
        let copies = [(&world, Fidelity::Whole), (&damaged, Fidelity::RowsLost)];
        for order in [[0, 0, 1], [1, 0, 0]] {
            let mut serving = without(lost);
            for (copy, (old, fidelity)) in (2..).zip(order.map(|it| copies[it])) {
                brought += merge(old, (fidelity, copy), &mut serving);
            }
            let (before, after) = (world.mailbox(ANNA), serving.mailbox(ANNA));
            assert_eq!(
                after.messages + after.items,
                before.messages + before.items,
                "{order:?} {lost:?}"
            );
        }
    }
    assert!(brought > 0);
}

#[test]
fn a_lost_message_gets_its_flags_from_whichever_copy_has_them() {
    let mut world = flushed();
    act(&mut world, deliver("delivered", &[ANNA], "delivered"));
    act(&mut world, append(ANNA, INBOX, "appended"));
    act(&mut world, store(ANNA, &[(3, 4)], FlagAction::Add, SEEN));
    let without = |rows: [bytes::Bytes; 2], random| {
        salvaged(&world, rows.iter().map(delete).collect(), random).0
    };
    let email = |uid| keys::email(id(ANNA), world.message(ANNA, INBOX, uid).unwrap().email_id);
    let flagless = without([3, 4].map(|uid| keys::message(id(ANNA), INBOX, uid)), 0);
    let other = without([1, 2].map(|uid| keys::message(id(ANNA), INBOX, uid)), 0);
    for better in [(&world, Fidelity::Whole), (&other, Fidelity::RowsLost)] {
        let worse = (&flagless, Fidelity::RowsLost);
        for order in [[worse, better], [better, worse]] {
            let mut serving = without([3, 4].map(email), 7);
            for (copy, (old, fidelity)) in (2..).zip(order) {
                merge(old, (fidelity, copy), &mut serving);
            }
            let inbox = serving.folder(ANNA, INBOX);
            assert_eq!((inbox.exists, inbox.unseen), (4, 2), "{:?}", order.map(|it| it.1));
        }
    }
}
