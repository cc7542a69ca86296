//! A mailbox that moves to another database, while mail flows.

use bytes::Bytes;
use mailbox::command::{
    AdoptMailbox, AdoptRows, LeaveMailbox, PurgeMailbox, SealMailbox, id_bytes,
};
use mailbox::keys::{self, table};
use mailbox::map_view::MapView;
use mailbox::query::{self, FeedPosition, Shipment};
use mailbox::response::{DeliverCode, Outcome, Reason};

use crate::world::*;

const DB2: u64 = 17;

/// Sends what changed between two views; gives how many rows.
fn send(before: Option<&MapView>, from: &World, to: &mut World, name: &str) -> usize {
    send_by(1, before, from, to, name)
}

fn send_by(
    move_id: u64,
    before: Option<&MapView>,
    from: &World,
    to: &mut World,
    name: &str,
) -> usize {
    let (mut next, mut sent) = (None, 0);
    loop {
        let part = query::changed_rows(before, &from.view, id(name), next, 7).expect("readable");
        sent += part.rows.len();
        let mut shipment = Shipment::of(part.rows);
        while let Some(rows) = shipment.next(&from.view).expect("readable") {
            let adopted = to.run(AdoptRows { mailbox_id: id_bytes(id(name)), move_id, ..rows });
            assert!(matches!(adopted, Outcome::Done(_)), "{adopted:?}");
        }
        match part.next {
            Some(from) => next = Some(from),
            None => return sent,
        }
    }
}

fn arrive(from: &World, to: &mut World, name: &str) {
    let move_id = 1;
    let record = from.view.rows()[&keys::mailbox(id(name))].clone();
    let last_uid_validity = query::get_database(&from.view).expect("readable").last_uid_validity;
    let mailbox_id = id_bytes(id(name));
    let adopted = to.run(AdoptMailbox { mailbox_id, record, last_uid_validity, move_id, jump: 0 });
    assert!(matches!(adopted, Outcome::Done(_)), "{adopted:?}");
}

fn own_rows(world: &World, name: &str) -> Vec<(Bytes, Bytes)> {
    let of = |(key, _): &(&Bytes, &Bytes)| {
        key[0] != table::MAILBOX
            && keys::OF_MAILBOXES.contains(&key[0])
            && key.get(1..17) == Some(&id(name).0[..])
    };
    let rows = world.view.rows().iter().filter(of);
    rows.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn used() -> (World, World) {
    let mut from = anna_and_ben();
    from.fill_inbox(20);
    from.append(append(ANNA, INBOX, ""));
    from.deliver(deliver("d1", &[ANNA, BEN], "to both"));
    from.run(expunge(ANNA, &[(3, 5)]));
    let Outcome::FolderCreated(folder) = from.run(create_folder(ANNA, 0, "Old")) else { panic!() };
    from.append(append(ANNA, folder.folder, "in a folder"));
    let to = World { now_ms: from.now_ms, fresh_id: 1_000_000, ..World::default() };
    (from, to)
}

#[test]
fn it_has_the_same_numbers_there_and_loses_nothing_that_came_meanwhile() {
    let (mut from, mut to) = used();
    // Larger than one command may be, and one that comes in chunks.
    for size in [3 << 20, 2 << 20] {
        from.append(append(ANNA, INBOX, &"x".repeat(size)));
    }
    let all = send(None, &from, &mut to, ANNA);
    assert!(all > 60, "{all}");
    // It is not there before it is whole.
    let early = to.deliver(deliver("d9", &[ANNA], "early"));
    assert_eq!(early[0].code(), DeliverCode::NoMailbox);
    let copied = from.view.clone();
    from.deliver(deliver("d2", &[ANNA], "meanwhile"));
    from.run(expunge(ANNA, &[(7, 7)]));
    from.run(SealMailbox::new(id(ANNA), DB2));
    assert_eq!(from.reason(append(ANNA, INBOX, "x")), Reason::MailboxMoving);
    let late = from.run_as("late", append(ANNA, INBOX, "late")).outcome;
    assert!(matches!(late, Some(Outcome::Rejected(_))));
    let rest = send(Some(&copied), &from, &mut to, ANNA);
    assert!((1..20).contains(&rest), "{rest} rows changed");
    arrive(&from, &mut to, ANNA);
    assert_eq!(own_rows(&from, ANNA), own_rows(&to, ANNA));
    assert_eq!(from.uids(ANNA, INBOX), to.uids(ANNA, INBOX));
    assert_eq!(from.folder(ANNA, INBOX), to.folder(ANNA, INBOX));
    let changes =
        |world: &World| query::changes_since(&world.view, id(ANNA), None, FeedPosition::at(1), 100);
    assert_eq!(changes(&from), changes(&to));
    // What was refused there is carried out here under the same id, and the same delivery is none again.
    let late = to.run_as("late", append(ANNA, INBOX, "late")).outcome;
    assert!(matches!(late, Some(Outcome::Appended(_))), "{late:?}");
    let again = to.deliver(deliver("d2", &[ANNA], "meanwhile"));
    assert_eq!(again[0].code(), DeliverCode::Duplicate);
    to.check_digest();
    from.check_digest();
}

#[test]
fn a_large_body_that_the_first_release_stored_as_one_row_moves_in_chunks() {
    let (mut from, mut to) = (anna_and_ben(), World { fresh_id: 1_000_000, ..World::default() });
    let body: String = (0..900_000).map(|line| format!("{line}\n")).collect();
    from.append(append(ANNA, INBOX, &body));
    assert_eq!(from.rows(table::BODY), 1);
    send(None, &from, &mut to, ANNA);
    arrive(&from, &mut to, ANNA);
    let rows = to.view.rows().iter().filter(|(key, _)| key[0] == table::BODY);
    let chunks: Vec<&[u8]> = rows.map(|(_, chunk)| &chunk[..]).collect();
    assert!(chunks.len() == 2 && chunks.concat() == body.as_bytes());
    to.check_digest();
}

#[test]
fn the_place_that_it_left_is_purged_and_it_can_come_back() {
    let (mut from, mut to) = used();
    from.run(SealMailbox::new(id(ANNA), DB2));
    send(None, &from, &mut to, ANNA);
    arrive(&from, &mut to, ANNA);
    from.run(LeaveMailbox::new(id(ANNA)));
    assert_eq!(from.reason(append(ANNA, INBOX, "x")), Reason::MailboxMoving);
    while matches!(from.run(sweep(u64::MAX, 9)), Outcome::Swept(swept) if swept.more) {}
    assert_eq!(own_rows(&from, ANNA), []);
    assert_eq!(from.uids(BEN, INBOX), [1]);
    to.now_ms += 5;
    from.now_ms = to.now_ms;
    to.run(SealMailbox::new(id(ANNA), 16));
    send(None, &to, &mut from, ANNA);
    arrive(&to, &mut from, ANNA);
    assert_eq!(own_rows(&from, ANNA), own_rows(&to, ANNA));
    // What expires does so, however often it is named.
    from.now_ms += 1_000 * 24 * 60 * 60 * 1_000;
    while matches!(from.run(sweep(u64::MAX, 9)), Outcome::Swept(swept) if swept.more) {}
    assert_eq!(from.rows(table::DUE), 0);
    assert_eq!(from.uids(ANNA, INBOX).len(), 19);
    from.check_digest();
}

#[test]
fn a_move_that_is_given_up_leaves_nothing_and_the_mailbox_goes_on() {
    let (mut from, mut to) = used();
    send(None, &from, &mut to, ANNA);
    from.run(SealMailbox::new(id(ANNA), DB2));
    from.run(SealMailbox::new(id(ANNA), 0));
    from.append(append(ANNA, INBOX, "goes on"));
    assert!(matches!(to.run(PurgeMailbox::new(id(ANNA))), Outcome::MailboxPurged(_)));
    assert_eq!(own_rows(&to, ANNA), []);
    to.now_ms += 1_000 * 24 * 60 * 60 * 1_000;
    while matches!(to.run(sweep(u64::MAX, 9)), Outcome::Swept(swept) if swept.more) {}
    assert_eq!((to.rows(table::BODY), to.rows(table::DUE)), (0, 0));
    to.check_digest();
}

#[test]
fn rows_of_another_mailbox_or_without_their_body_are_refused() {
    let (from, mut to) = used();
    let part = query::changed_rows(None, &from.view, id(ANNA), None, 1_000).expect("readable");
    let rows = part.rows.clone();
    let refused = to.reason(AdoptRows {
        mailbox_id: id_bytes(id(BEN)),
        rows,
        move_id: 1,
        ..AdoptRows::default()
    });
    assert_eq!(refused, Reason::FieldInvalid);
    let mut next = part.next;
    while let Some(from_key) = next {
        let part = query::changed_rows(None, &from.view, id(ANNA), Some(from_key), 1_000);
        let part = part.expect("readable");
        if part.rows.iter().any(|row| row.key[0] == table::EMAIL) {
            let rows = part.rows;
            let refused = to.reason(AdoptRows {
                mailbox_id: id_bytes(id(ANNA)),
                rows,
                move_id: 1,
                ..AdoptRows::default()
            });
            assert_eq!(refused, Reason::BodyNotStaged);
            return;
        }
        next = part.next;
    }
    panic!("no emails were sent");
}

/// Two nodes may believe for a moment that they move the mailbox.
#[test]
fn rows_of_two_attempts_are_never_mixed() {
    let (from, mut to) = used();
    send_by(1, None, &from, &mut to, ANNA);
    let mailbox_id = id_bytes(id(ANNA));
    let second = AdoptRows { mailbox_id: mailbox_id.clone(), move_id: 2, ..AdoptRows::default() };
    let refused = to.refused(second.clone());
    assert_eq!((refused.reason(), refused.value), (Reason::MailboxExists, 1));
    // The first one makes it whole all the same, and nobody was sent there.
    arrive(&from, &mut to, ANNA);
    assert_eq!(to.reason(PurgeMailbox::new(id(ANNA))), Reason::MailboxNotDeleted);
    let purge = PurgeMailbox { mailbox_id, move_id: 1 };
    assert!(matches!(to.run(purge), Outcome::MailboxPurged(_)));
    send_by(2, None, &from, &mut to, ANNA);
    let record = from.view.rows()[&keys::mailbox(id(ANNA))].clone();
    let mailbox_id = id_bytes(id(ANNA));
    let late = AdoptMailbox { mailbox_id, record, last_uid_validity: 9, move_id: 1, jump: 0 };
    assert_eq!(to.reason(late), Reason::MailboxNotFound);
    to.check_digest();
}

/// From a snapshot: what came later is lost, and its numbers name nothing else.
#[test]
fn a_mailbox_that_comes_from_an_older_state_gives_no_lost_number_again() {
    let (mut from, mut to) = used();
    let snapshot = from.clone();
    let lost = from.append(append(ANNA, INBOX, "after the snapshot"));
    send(None, &snapshot, &mut to, ANNA);
    let record = snapshot.view.rows()[&keys::mailbox(id(ANNA))].clone();
    let mailbox_id = id_bytes(id(ANNA));
    let adopt = AdoptMailbox { mailbox_id, record, last_uid_validity: 9, move_id: 1, jump: 7 };
    assert!(matches!(to.run(adopt), Outcome::Done(_)));
    assert_eq!(to.uids(ANNA, INBOX), snapshot.uids(ANNA, INBOX));
    let new = to.append(append(ANNA, INBOX, "new"));
    assert!(new.uid > lost.uid && new.modseq > lost.modseq && new.email_id > lost.email_id);
    assert_eq!(new.uid_validity, lost.uid_validity);
    to.check_digest();
}

#[test]
fn an_earlier_attempt_opens_nothing_that_a_later_one_sealed() {
    let mut world = anna_and_ben();
    let seal = |moving_to, attempt| {
        let seal = SealMailbox::new(id(ANNA), moving_to);
        SealMailbox { attempt, ..seal }
    };
    world.run(seal(DB2, 7));
    assert_eq!(world.reason(seal(0, 6)), Reason::MailboxMoving);
    assert_eq!(world.reason(append(ANNA, INBOX, "x")), Reason::MailboxMoving);
    world.run(seal(0, 8));
    world.append(append(ANNA, INBOX, "x"));
    assert_eq!(world.reason(seal(DB2, 7)), Reason::MailboxMoving);
    world.append(append(ANNA, INBOX, "x"));
}

#[test]
fn a_mailbox_jumps_when_a_later_directory_opens_its_seal() {
    let mut world = anna_and_ben();
    let mut jumps_after = |moving_to, generation, index| {
        let attempt = dag_types::Generation(generation).move_number(index);
        let jump = u32::from(moving_to == 0);
        world.run(SealMailbox { attempt, jump, ..SealMailbox::new(id(ANNA), moving_to) });
        query::history(&world.view, id(ANNA)).expect("readable").losses.len()
    };
    jumps_after(DB2, 1, 7);
    assert_eq!(jumps_after(0, 1, 8), 0, "this directory knows that the move did not finish");
    assert_eq!(jumps_after(0, 2, 1), 0, "it was not sealed");
    jumps_after(DB2, 2, 9);
    assert_eq!([jumps_after(0, 3, 0), jumps_after(0, 3, 0)], [1, 1]);
    assert!(world.append(append(ANNA, INBOX, "new")).uid > 1 << 20);
    world.check_digest();
}

#[test]
fn rows_that_come_late_change_nothing() {
    let (_, mut to) = used();
    let key = keys::address(id(ANNA), "anna@example.org");
    let mut adopt = |step, value: Option<Bytes>| {
        let rows = vec![mailbox::command::AdoptedRow { key: key.clone(), value }];
        let mailbox_id = id_bytes(id(ANNA));
        to.run(AdoptRows { mailbox_id, rows, move_id: 1, step, ..AdoptRows::default() });
        to.view.rows().contains_key(&key)
    };
    assert!(adopt(1, Some(Bytes::new())));
    assert!(!adopt(2, None));
    assert!(!adopt(1, Some(Bytes::new())), "it was repeated, and the first one took its time");
}
