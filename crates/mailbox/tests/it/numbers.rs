//! UIDs and UIDVALIDITY that another server gave out: RFC 9051 2.3.1.1.

use mailbox::command::{AppendMany, NUMBERS_TAKEN_OVER, UpdateFolder};
use mailbox::response::{Outcome, Reason};
use mailbox::{Command, Operation};

use crate::world::*;

/// The second in which all this happens.
const NOW: u32 = 1_790_000_000;
const THEIRS: u32 = 1_672_560_000;

fn run(world: &mut World, operation: impl Into<Operation>) -> Result<Outcome, Reason> {
    world.fresh_id += 1;
    let (request, now) = (format!("numbers-{}", world.fresh_id), u64::from(NOW) * 1_000);
    let command = Command::new(request, dag_types::Millis(now), operation.into());
    match world.apply(&command.by_rules_of(NUMBERS_TAKEN_OVER)).0.outcome.expect("an outcome") {
        Outcome::Rejected(refused) => Err(refused.reason()),
        done => Ok(done),
    }
}

fn take_over(uid_validity: u32, uid_next: u32) -> UpdateFolder {
    UpdateFolder {
        uid_validity: Some(uid_validity),
        uid_next: Some(uid_next),
        ..UpdateFolder::new(id(ANNA), INBOX)
    }
}

/// Appends messages with these wishes, and gives the UIDs that they got.
fn append(world: &mut World, uids: &[u32]) -> Vec<u32> {
    let bodies: Vec<String> = uids.iter().map(|uid| format!("{uid}-{}", world.fresh_id)).collect();
    let bodies: Vec<&str> = bodies.iter().map(String::as_str).collect();
    let mut many: AppendMany = append_many(ANNA, INBOX, &bodies);
    many.messages.iter_mut().zip(uids).for_each(|(message, uid)| message.uid = *uid);
    let Ok(Outcome::AppendedMany(done)) = run(world, many) else { panic!("not appended") };
    let uids: Vec<u32> = done.uids.iter().flat_map(|range| range.first..=range.last).collect();
    if uids.is_empty() { (done.first.uid..).take(done.messages as usize).collect() } else { uids }
}

#[test]
fn messages_keep_the_uids_that_mail_programs_know_and_others_come_behind_them() {
    let mut world = anna_and_ben();
    assert!(run(&mut world, take_over(THEIRS, 9)).is_ok());
    let folder = world.folder(ANNA, INBOX);
    assert_eq!((folder.uid_validity, folder.uid_next), (THEIRS, 9));
    assert_eq!(append(&mut world, &[2, 5]), [2, 5]);
    assert_eq!(append(&mut world, &[0]), [9], "one of its own");
    assert_eq!(append(&mut world, &[7]), [7], "the import goes on");
    assert_eq!(append(&mut world, &[7]), [10], "another message has it");
    assert_eq!(append(&mut world, &[10, 40]), [11, 12], "nobody there gave these out");
}

#[test]
fn a_later_look_makes_room_only_while_nothing_else_came() {
    let mut world = anna_and_ben();
    assert!(run(&mut world, take_over(THEIRS, 9)).is_ok());
    assert!(run(&mut world, take_over(THEIRS, 12)).is_ok());
    assert_eq!(append(&mut world, &[11]), [11]);
    assert_eq!(append(&mut world, &[0]), [12]);
    assert!(run(&mut world, take_over(THEIRS, 20)).is_ok());
    assert_eq!(append(&mut world, &[12]), [13], "12 is somebody else's by now");
}

#[test]
fn the_other_servers_clock_may_be_ahead() {
    let mut world = anna_and_ben();
    assert!(run(&mut world, take_over(NOW + 600, 9)).is_ok());
    assert_eq!(world.folder(ANNA, INBOX).uid_validity, NOW + 600);
}

#[test]
fn a_folder_with_numbers_of_its_own_keeps_them() {
    let mut world = anna_and_ben();
    assert_eq!(run(&mut world, take_over(u32::MAX - 1, 9)), Err(Reason::FieldInvalid));
    assert_eq!(run(&mut world, take_over(0, 9)), Err(Reason::FieldInvalid));
    append(&mut world, &[0]);
    assert_eq!(run(&mut world, take_over(THEIRS, 9)), Err(Reason::UidValidityChanged));
    assert_eq!(append(&mut world, &[5]), [2]);
}
