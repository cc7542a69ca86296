//! After a loss no number names anything else than before (RFC 9051 2.3.1.1, RFC 7162 3.1).

use dag_types::{MailboxId, Millis};
use mailbox::command::{
    CreateMailbox, FlagAction, JumpDatabase, JumpMailbox, StoreFlags, id_bytes,
};
use mailbox::lost_numbers::jump;
use mailbox::query::{self, ChangesSince, FeedPosition, FolderChanges, MessageFilter, Search};
use mailbox::{Command, Outcome};

use crate::world::*;

pub fn lose(world: &mut World, random: u32) {
    let mut done: Option<MailboxId> = None;
    loop {
        let (writes, next) = jump(&world.view, random, done).expect("readable");
        world.view.write(writes);
        done = next;
        if done.is_none() {
            break;
        }
    }
    let kept = query::database_digest(&world.view).expect("readable");
    assert_eq!(query::recompute_digest(&world.view), Ok(kept));
}

fn changes(world: &World, since: u64) -> ChangesSince {
    let from = FeedPosition::at(since);
    query::changes_since(&world.view, id(ANNA), None, from, 100).expect("readable")
}

/// Anna lost two mails and a folder that a client has seen.
#[test]
fn what_was_lost_and_what_comes_next_share_no_number() {
    let mut world = anna_and_ben();
    world.fill_inbox(3);
    let kept = world.mailbox(ANNA).highest_modseq;
    let mut lost = world.clone();
    let gone = [lost.append(append(ANNA, INBOX, "4")), lost.append(append(ANNA, INBOX, "5"))];
    lost.run(create_folder(ANNA, 0, "Other"));
    let known = lost.mailbox(ANNA).highest_modseq;

    lose(&mut world, 7);
    let folder = world.folder(ANNA, INBOX);
    assert!(folder.uid_next > gone[1].uid, "a client sees at once that it has to read anew");
    assert_eq!(world.uids(ANNA, INBOX), [1, 2, 3]);
    assert_eq!(folder.uid_validity, lost.folder(ANNA, INBOX).uid_validity);
    let new = world.append(append(ANNA, INBOX, "new"));
    assert!(new.uid > gone[1].uid && new.email_id > gone[1].email_id && new.modseq > known);
    world.run(create_folder(ANNA, 0, "Another"));
    let folders = query::list_folders(&world.view, id(ANNA), None, 10).expect("readable").items;
    let made = folders.iter().find(|folder| folder.name == "Another").expect("the new folder");
    let other = lost.folder(ANNA, 2);
    assert!(made.id > 2 && made.uid_validity > other.uid_validity, "{made:?}");

    for since in kept + 1..=known {
        assert!(matches!(changes(&world, since), ChangesSince::TooOld { .. }), "{since}");
        let folders = query::folder_changes_since(&world.view, id(ANNA), since, 10);
        assert!(matches!(folders, Ok(FolderChanges::TooOld { .. })), "{since}");
    }
    let ChangesSince::Changes(told) = changes(&world, kept) else { panic!("it lost nothing") };
    assert_eq!(told.changes.iter().map(|change| change.uid).collect::<Vec<_>>(), [new.uid]);
    let ChangesSince::Changes(told) = changes(&world, folder.highest_modseq) else {
        panic!("it was told that number after the loss")
    };
    assert_eq!(told.changes.len(), 1);
}

#[test]
fn a_recreated_mailbox_shares_no_number_with_the_lost_one() {
    let mut lost = anna_and_ben();
    let gone = lost.append(append(ANNA, INBOX, "gone"));
    let mut world = World::default();
    world.run(CreateMailbox { jump: 7, ..CreateMailbox::new(id(ANNA), Vec::new()) });
    let new = world.append(append(ANNA, INBOX, "new"));
    assert!(new.email_id > gone.email_id && new.modseq > gone.modseq, "{new:?}");
    assert!(matches!(changes(&world, gone.modseq), ChangesSince::TooOld { .. }));
}

#[test]
fn two_generations_of_one_copy_give_out_different_numbers() {
    let mut dallas = anna_and_ben();
    dallas.fill_inbox(3);
    let mut los_angeles = dallas.clone();
    lose(&mut dallas, 1_000);
    lose(&mut los_angeles, 2_000);
    let new = |world: &mut World| world.append(append(ANNA, INBOX, "new"));
    let (one, other) = (new(&mut dallas), new(&mut los_angeles));
    assert!(one.uid != other.uid && one.modseq != other.modseq && one.email_id != other.email_id);
}

/// The UIDNEXT and HIGHESTMODSEQ of Anna's INBOX, and the last UIDVALIDITY.
fn counters(world: &World) -> [u64; 3] {
    let (inbox, database) = (world.folder(ANNA, INBOX), query::get_database(&world.view));
    let uid_validity = database.expect("readable").last_uid_validity;
    [inbox.uid_next.into(), inbox.highest_modseq, uid_validity.into()]
}

fn assert_above(chosen: &World, other: &World) {
    let (ours, theirs) = (counters(chosen), counters(other));
    assert!(ours.iter().zip(theirs).all(|(ours, theirs)| *ours > theirs), "{ours:?} {theirs:?}");
}

#[test]
fn the_chosen_branch_jumps_above_the_longest_jumps_of_the_other() {
    for foreign_jumps in 1..=3 {
        let mut chosen = anna_and_ben();
        chosen.fill_inbox(3);
        let mut other = chosen.clone();
        for _ in 0..foreign_jumps {
            lose(&mut other, u32::MAX);
            other.fill_inbox(2);
        }
        chosen.run(JumpDatabase { foreign_jumps, random: 0 });
        assert_above(&chosen, &other);
        assert!(matches!(changes(&chosen, counters(&other)[1]), ChangesSince::TooOld { .. }));
        let before = counters(&chosen);
        chosen.run(JumpDatabase { foreign_jumps, random: 9 });
        assert_eq!(counters(&chosen), before, "a repeated command changes nothing");
    }
}

#[test]
fn a_mailbox_jumps_above_an_old_copy_that_is_still_ahead() {
    let mut chosen = anna_and_ben();
    let mut other = chosen.clone();
    for _ in 0..5 {
        lose(&mut other, u32::MAX);
        other.fill_inbox(2);
    }
    let [_, modseq, uid_validity] = counters(&other);
    let (mailbox_id, uid_validity) = (id_bytes(id(ANNA)), uid_validity as u32);
    let jump = JumpMailbox { mailbox_id, modseq, uid_validity, random: 0 };
    chosen.run(jump.clone());
    chosen.run(create_folder(ANNA, 0, "Recreated"));
    assert_above(&chosen, &other);
    let before = counters(&chosen);
    chosen.run(jump);
    assert_eq!(counters(&chosen), before);
}

#[test]
fn a_jump_counts_as_a_change_of_every_message() {
    let mut world = anna_and_ben();
    world.fill_inbox(2);
    let known = world.mailbox(ANNA).highest_modseq;
    lose(&mut world, 7);
    let floor = world.folder(ANNA, INBOX).highest_modseq;
    assert_eq!(world.message(ANNA, INBOX, 1).expect("there").modseq, floor);
    for (changed_since, changed) in [(known, 2), (known + 5, 2), (floor, 0)] {
        let filter = MessageFilter { changed_since, ..MessageFilter::default() };
        let listed = query::list_messages(&world.view, id(ANNA), INBOX, &filter, None, 9);
        assert_eq!(listed.expect("readable").items.len(), changed);
        let search = Search { filter, ..Search::default() };
        let found = query::search_messages(&world.view, id(ANNA), INBOX, &search, None, 9);
        assert_eq!(found.expect("readable").items.len(), changed);

        let add = store(ANNA, &[(1, 2)], FlagAction::Add, 1);
        let store = StoreFlags { unchanged_since: Some(changed_since), ..add };
        let command = Command::new(changed_since.to_string(), Millis(1_000), store.into());
        let (response, _) = world.apply(&command);
        let Some(Outcome::FlagsStored(stored)) = response.outcome else { panic!("{response:?}") };
        assert_eq!(stored.modified.is_empty(), changed == 0);
    }
}

/// However often a database loses its last entries, mail comes in.
#[test]
fn a_hundred_losses_leave_numbers() {
    let mut world = anna_and_ben();
    for _ in 0..100 {
        lose(&mut world, u32::MAX);
    }
    let at = world.append(append(ANNA, INBOX, "x"));
    assert!(at.uid < u32::MAX / 2 && at.modseq < i64::MAX as u64 / 2);
    world.run(create_folder(ANNA, 0, "Other"));
}

#[test]
fn many_mailboxes_jump_in_several_batches_each_once() {
    let mut world = World { now_ms: 1_000, ..World::default() };
    let mailboxes = 4_000_u16;
    for number in 0..mailboxes {
        let mailbox = MailboxId([&[1; 14][..], &number.to_be_bytes()].concat().try_into().unwrap());
        world.run(mailbox::command::CreateMailbox::new(mailbox, vec![]));
    }
    let (_, next) = jump(&world.view, 0, None).expect("readable");
    assert!(next.is_some(), "one batch is too large");
    lose(&mut world, 0);
    assert_eq!(world.rows(mailbox::keys::table::LOST_NUMBERS), usize::from(mailboxes));
    let database = query::get_database(&world.view).expect("readable");
    assert_eq!(database.last_uid_validity, u32::from(mailboxes) + (1 << 20));

    let mut batches = 0;
    while query::foreign_jumps_passed(&world.view) == Ok(0) {
        world.run(JumpDatabase { foreign_jumps: 1, random: batches });
        batches += 1;
    }
    assert_eq!(batches, 2);
    assert_eq!(world.rows(mailbox::keys::table::LOST_NUMBERS), 2 * usize::from(mailboxes));
}

/// Anna's second folder has taken over UIDs that end just below 2^32.
pub fn nearly_exhausted() -> World {
    let mut world = anna_and_ben();
    world.run(create_folder(ANNA, 0, "Imported"));
    let update = mailbox::command::UpdateFolder::new(id(ANNA), 2);
    let update = mailbox::command::UpdateFolder {
        uid_validity: Some(7),
        uid_next: Some(u32::MAX - 95),
        ..update
    };
    // Later versions leave a reserve of UIDs.
    world.apply(&Command::new("import", Millis(world.now_ms), update.into()).by_rules_of(11));
    assert_eq!(validities(&world)[1], 7);
    world
}

/// Those of her INBOX and of that folder.
pub fn validities(world: &World) -> [u32; 2] {
    [INBOX, 2].map(|folder| world.folder(ANNA, folder).uid_validity)
}

#[test]
fn a_folder_without_room_for_the_jump_gets_a_new_uid_validity() {
    let before = nearly_exhausted();
    let is_renewed = |world: &World| {
        let ([inbox, imported], was) = (validities(world), validities(&before));
        assert!(inbox == was[0] && u64::from(imported) <= counters(world)[2]);
        imported > was[1]
    };
    let mut reformed = before.clone();
    lose(&mut reformed, 7);
    assert!(!is_renewed(&reformed), "the rest of the old log expects the old one");
    let (writes, _) = mailbox::lost_numbers::mark_replayed(&reformed.view, None).unwrap();
    reformed.view.write(writes);
    assert!(is_renewed(&reformed));
    for known in [11, 12] {
        let mut chosen = before.clone();
        let jump = JumpDatabase { foreign_jumps: 1, random: 0 };
        chosen.apply(&Command::new("jump", Millis(chosen.now_ms), jump.into()).by_rules_of(known));
        assert_eq!(is_renewed(&chosen), known == 12, "released commands keep their rows");
    }
}
