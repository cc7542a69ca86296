//! Scripts, the plans that they make of deliveries, and the outbox.

use bytes::Bytes;
use mailbox::command::{
    ChangeScript, ClaimOutgoing, CreateFolder, Deliver, FilterPlan, FilterStep, MoveMessages,
    NewMark, ScriptChange, SealMailbox, SettingsChange, SettleOutgoing, id_bytes,
};
use mailbox::keys::table;
use mailbox::query::{self, Outgoing};
use mailbox::records::FilterAction::{self, Discard, Redirect, Reject, Reply, Store, Withheld};
use mailbox::records::{FilterNote, OutgoingKind};
use mailbox::response::{DeliverCode, Outcome, Reason, UnmergedKind};
use mailbox::{COMMAND_VERSION, Command, limits, special_use};

use crate::merge::{ARCHIVE, act, merge_by, parted, shown};
use crate::world::*;

const DAY_MS: u64 = 86_400_000;

pub fn step(action: FilterAction, text: &str) -> FilterStep {
    let note = FilterNote { action: action.into(), text: text.into(), ..FilterNote::default() };
    let path = if action == Store { text.split_terminator('/').collect() } else { vec![] };
    let mark = (action == Reply).then(|| NewMark { id: vec![7; 16].into(), lasts_ms: DAY_MS });
    FilterStep { note, path: path.into_iter().map(Into::into).collect(), mark, ..<_>::default() }
}

/// For Anna. The name is the delivery's ID and its body.
pub fn filtered(name: &str, steps: &[(FilterAction, &str)]) -> Deliver {
    let steps = steps.iter().map(|(action, text)| step(*action, text)).collect();
    let mut delivery = deliver(name, &[ANNA], name);
    delivery.recipients[0].plan = Some(FilterPlan { steps, marks: Vec::new() });
    delivery
}

pub fn script(change: ScriptChange, name: &str, text: &str) -> ChangeScript {
    let (mailbox_id, change) = (id_bytes(id(ANNA)), change.into());
    ChangeScript { mailbox_id, change, name: name.into(), text: text.into(), activates: false }
}

pub fn outbox(world: &World) -> Vec<Outgoing> {
    query::list_outgoing(&world.view, Some(id(ANNA)), None).unwrap().items
}

pub fn claim(row: &Outgoing) -> ClaimOutgoing {
    ClaimOutgoing {
        mailbox_id: id_bytes(id(ANNA)),
        ids: vec![Bytes::copy_from_slice(&row.id)],
        renews: false,
    }
}

pub fn settle(row: &Outgoing, failure: &str) -> SettleOutgoing {
    let (mailbox_id, id) = (id_bytes(id(ANNA)), Bytes::copy_from_slice(&row.id));
    SettleOutgoing { mailbox_id, id, modseq: row.record.modseq, failure: failure.into() }
}

fn scripts(world: &World) -> Vec<String> {
    let all = query::list_scripts(&world.view, id(ANNA)).unwrap();
    all.into_iter().map(|it| format!("{}={}", it.name, it.text)).collect()
}

#[test]
fn a_repeated_delivery_gets_its_first_outcome_whatever_the_script_says_now() {
    let mut world = anna_and_ben();
    for (name, steps, codes) in [
        ("filed", &[(Store, "A/B"), (Store, "A/B"), (Store, "")][..], "Stored Duplicate"),
        ("discarded", &[(Discard, "")], "Filtered Duplicate"),
        ("rejected", &[(Reject, "no")], "Refused Refused"),
        ("passed", &[(Redirect, "far@example.net")], "Filtered Duplicate"),
    ] {
        let first = world.deliver(filtered(name, steps)).remove(0);
        let again = world.deliver(filtered(name, &[(Store, "C"), (Redirect, "x@y")])).remove(0);
        assert_eq!(format!("{:?} {:?}", first.code(), again.code()), codes);
        assert_eq!((first.stored, first.rejection), (again.stored, again.rejection));
    }
    assert_eq!(shown(&world), ["B filed 0", "INBOX filed 0"]);
    assert_eq!((outbox(&world).len(), world.rows(table::BODY)), (1, 2));
    world.check_digest();
}

#[test]
fn a_recipient_who_is_refused_has_none_of_the_plan_and_a_bad_folder_means_the_inbox() {
    let mut world = anna_and_ben();
    world.set(SettingsChange { quota_messages: Some(1), ..SettingsChange::default() });
    let steps = [(Redirect, "x@y"), (Reply, "s@y"), (Store, "A"), (Store, "B")];
    assert_eq!(world.deliver(filtered("two", &steps))[0].code(), DeliverCode::OverQuota);
    for steps in [&[][..], &[(Reply, "s@y")], &[(Store, ""), (Reject, "")]] {
        assert_eq!(world.deliver(filtered("no plan", steps))[0].code(), DeliverCode::Refused);
    }
    assert_eq!([table::OUTBOX, table::MARK, table::DELIVERY].map(|it| world.rows(it)), [0; 3]);
    assert_eq!(world.rows(table::FOLDER), 2);
    let notes = world.deliver(filtered("one", &[(Store, "a\n")])).remove(0).notes;
    assert_eq!((notes[0].action(), shown(&world)), (Withheld, vec!["INBOX one 0".into()]));
}

#[test]
fn a_sender_gets_one_reply_in_a_period_and_the_mark_expires() {
    let mut world = anna_and_ben();
    for (name, later_ms, queued) in [("1", 0, 1), ("2", DAY_MS - 1, 1), ("3", 2, 2)] {
        world.now_ms += later_ms;
        world.deliver(filtered(name, &[(Store, ""), (Reply, "s@example.net")]));
        assert_eq!(outbox(&world).len(), queued);
    }
    for (later_ms, marks) in [(DAY_MS / 2, 1), (DAY_MS, 0)] {
        world.now_ms += later_ms;
        world.run(sweep(world.now_ms, 100));
        assert_eq!(world.rows(table::MARK), marks);
    }
}

#[test]
fn a_row_is_leased_for_ever_longer_and_an_unsent_redirect_goes_into_a_full_inbox() {
    let mut world = anna_and_ben();
    for name in ["sent", "unsent"] {
        world.deliver(filtered(name, &[(Redirect, name)]));
    }
    let mut rows = outbox(&world);
    rows.sort_by_key(|it| it.record.email);
    for (later_ms, leased) in [(0, 1), (29_000, 0), (1_000, 1), (59_000, 0), (1_000, 1)] {
        world.now_ms += later_ms;
        let Outcome::Claimed(claimed) = world.run(claim(&rows[0])) else { panic!() };
        assert_eq!(claimed.ids.len(), leased);
    }
    world.set(SettingsChange { quota_bytes: Some(1), ..SettingsChange::default() });
    for _ in 0..2 {
        world.run(settle(&rows[0], ""));
        world.run(settle(&rows[1], "refused"));
    }
    assert_eq!(shown(&world), ["INBOX unsent 0"]);
    world.now_ms += DAY_MS;
    world.sweep_all();
    assert_eq!((world.rows(table::OUTBOX), world.rows(table::BODY)), (0, 1));
}

#[test]
fn a_renewal_keeps_a_row_from_other_gateways_and_is_no_attempt() {
    let mut world = anna_and_ben();
    world.deliver(filtered("slow", &[(Redirect, "x@y")]));
    let row = outbox(&world).remove(0);
    world.run(claim(&row));
    for _ in 0..5 {
        world.now_ms += 20_000;
        assert_eq!(world.run(claim(&row)), Outcome::Claimed(Default::default()));
        world.run(ClaimOutgoing { renews: true, ..claim(&row) });
    }
    let record = outbox(&world).remove(0).record;
    assert_eq!((record.attempts, record.leased_until_ms), (1, world.now_ms + 30_000));
}

#[test]
fn a_sent_redirect_is_recoverable_for_the_retention_period_unless_a_folder_has_it() {
    let mut world = anna_and_ben();
    world.set(SettingsChange { retention_ms: Some(14 * DAY_MS), ..SettingsChange::default() });
    world.deliver(filtered("only sent", &[(Redirect, "x@y"), (Redirect, "z@y")]));
    world.deliver(filtered("also kept", &[(Redirect, "x@y"), (Store, "")]));
    for row in outbox(&world) {
        world.run(settle(&row, ""));
    }
    for (later_ms, items, bodies) in [(13 * DAY_MS, 1, 2), (2 * DAY_MS, 0, 1)] {
        world.now_ms += later_ms;
        world.sweep_all();
        world.sweep_all();
        assert_eq!([table::ITEM, table::BODY].map(|it| world.rows(it)), [items, bodies]);
    }
    world.check_digest();
}

#[test]
fn a_full_outbox_defers_a_redirect_and_a_sealed_mailbox_sends_nothing() {
    let mut world = anna_and_ben();
    let recipients = Vec::from_iter((0..50).map(|it| format!("r{it}@example.net")));
    let steps = Vec::from_iter(recipients.iter().map(|it| (Redirect, it.as_str())));
    for number in 0..limits::OUTGOING.max / 50 {
        world.deliver(filtered(&number.to_string(), &steps));
    }
    let refused = world.deliver(filtered("late", &steps)).remove(0).rejection;
    assert_eq!(refused.map(|it| it.reason()), Some(Reason::OutboxFull));
    let kept = world.deliver(filtered("late", &[(Store, ""), (Reply, "s@y")])).remove(0);
    assert_eq!((kept.code(), kept.notes[1].action()), (DeliverCode::Stored, Withheld));
    let row = outbox(&world).remove(0);
    world.run(SealMailbox::new(id(ANNA), 17));
    assert_eq!((world.reason(claim(&row)), outbox(&world)), (Reason::MailboxMoving, vec![]));
}

#[test]
fn a_hold_keeps_what_a_script_discards() {
    let mut world = anna_and_ben();
    world.set(SettingsChange { litigation_hold: Some(true), ..SettingsChange::default() });
    world.deliver(filtered("discarded", &[(Discard, "")]));
    world.deliver(filtered("passed", &[(Redirect, "x@y")]));
    world.run(settle(&outbox(&world)[0], ""));
    assert_eq!((world.mailbox(ANNA).items, world.mailbox(ANNA).messages), (2, 0));
}

#[test]
fn junk_teaches_only_if_asked_and_not_on_the_way_to_trash() {
    let mut world = anna_and_ben();
    for (name, special_use) in [("Junk", special_use::JUNK), ("Trash", special_use::TRASH)] {
        world.run(CreateFolder { special_use, ..create_folder(ANNA, 0, name) });
    }
    world.fill_inbox(2);
    let mut moved = |folder, uid, to, teaches| {
        let transfer = mailbox::command::Transfer { folder, ..transfer(&[(uid, uid)], to) };
        let (request, now) = (world.index.to_string(), dag_types::Millis(world.now_ms));
        let command = Command::new(request, now, MoveMessages { transfer }.into());
        world.apply(&Command { teaches, ..command });
        Vec::from_iter(outbox(&world).iter().map(|it| it.record.kind()))
    };
    assert_eq!(moved(INBOX, 1, 2, false), []);
    assert_eq!(moved(2, 1, 3, true), []);
    assert_eq!(moved(INBOX, 2, 2, true), [OutgoingKind::Spam]);
    assert_eq!(moved(2, 2, INBOX, true), [OutgoingKind::Ham]);
}

#[test]
fn scripts_have_limits_and_only_the_owner_changes_them() {
    use ScriptChange::Save;
    let mut world = anna_and_ben();
    let refused = world.run_for(&["ben"], script(Save, "a", ""));
    assert!(matches!(refused, Outcome::Rejected(_)), "{refused:?}");
    let large = "#".repeat(limits::SCRIPT_BYTES.max as usize);
    for number in 0..limits::SCRIPTS.max {
        world.run(script(Save, &number.to_string(), if number < 4 { &large } else { "" }));
    }
    assert_eq!(world.refused(script(Save, "more", "")).subject, "scripts");
    assert_eq!(world.refused(script(Save, "9", "#")).subject, "scripts_bytes");
    assert!(matches!(world.run(script(Save, "0", &large)), Outcome::Done(_)));
}

#[test]
fn a_merge_queues_the_lost_redirects_and_trusts_no_discard() {
    let (mut dallas, mut serving) = parted();
    for name in ["lost", "repeated"] {
        act(&mut dallas, filtered(name, &[(Redirect, name), (Reply, "s@y")]));
    }
    act(&mut dallas, filtered("both", &[(Store, "Archive"), (Redirect, "both")]));
    act(&mut dallas, filtered("kept", &[(Store, "Archive")]));
    act(&mut serving, filtered("repeated", &[(Redirect, "repeated")]));
    act(&mut serving, filtered("kept", &[(Discard, "")]));
    for _ in 0..2 {
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        let mut queued = Vec::from_iter(outbox(&serving).into_iter().map(|it| it.record.recipient));
        queued.sort();
        assert_eq!(queued, ["both", "lost", "repeated"]);
        assert_eq!(shown(&serving), shown(&dallas));
    }
    serving.deliver(filtered("both", &[(Store, "Archive")]));
    for row in outbox(&serving) {
        serving.run(settle(&row, ""));
    }
    merge_by(&dallas, &mut serving, COMMAND_VERSION);
    assert_eq!((outbox(&serving), serving.uids(ANNA, ARCHIVE).len()), (vec![], 2));
}

#[test]
fn a_merge_queues_the_redirect_of_a_message_that_was_restored_meanwhile() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, filtered("saved", &[(Store, ""), (Redirect, "far@example.net")]));
    act(&mut serving, append(ANNA, INBOX, "saved"));
    merge_by(&dallas, &mut serving, COMMAND_VERSION);
    let [row] = &outbox(&serving)[..] else { panic!("{:?}", outbox(&serving)) };
    assert_eq!(row.record.recipient, "far@example.net");
    serving.run(settle(row, ""));
    merge_by(&dallas, &mut serving, COMMAND_VERSION);
    assert_eq!((outbox(&serving), shown(&serving)), (vec![], shown(&dallas)));
}

#[test]
fn the_later_choice_of_a_script_wins_even_if_it_changed_nothing() {
    use ScriptChange::{Activate, Save};
    for chosen in ["rules", ""] {
        let (mut dallas, _) = parted();
        act(&mut dallas, script(Save, "rules", "keep;"));
        act(&mut dallas, script(Activate, chosen, ""));
        let mut serving = dallas.clone();
        crate::lost_numbers::lose(&mut serving, 7);
        act(&mut dallas, script(Save, "away", "new"));
        act(&mut dallas, script(Activate, "away", ""));
        serving.now_ms = dallas.now_ms + 500;
        act(&mut serving, script(Activate, chosen, ""));
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        let active = query::active_script(&serving.view, id(ANNA)).unwrap();
        assert_eq!(active.unwrap_or_default(), chosen);
    }
}

#[test]
fn a_merge_keeps_the_losing_edit_of_a_script() {
    use ScriptChange::{Activate, Save};
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, script(Save, "rules", "earlier"));
    act(&mut dallas, script(Save, "away", "new"));
    act(&mut dallas, script(Activate, "away", ""));
    serving.now_ms += 500;
    act(&mut serving, script(Save, "rules", "later"));
    let unmerged = merge_by(&dallas, &mut serving, COMMAND_VERSION).1;
    assert_eq!(Vec::from_iter(unmerged.iter().map(|it| it.kind())), [UnmergedKind::Script]);
    merge_by(&dallas, &mut serving, COMMAND_VERSION);
    let beside = format!("{}=earlier", mailbox::name_beside("rules", 1));
    assert_eq!(scripts(&serving), ["away=new", "rules=later", &beside]);
    assert_eq!(query::active_script(&serving.view, id(ANNA)), Ok(Some("away".into())));
}
