//! What only an old copy has comes back: once, and never against what was done since.

use dag_types::Millis;
use mailbox::command::{
    CommonPast, CopyMessages, CreateFolder, CreateMailbox, DeleteFolder, Deliver, Expunge,
    FlagAction, JumpDatabase, MoveMessages, PROPERTIES_MERGE, REQUESTS_IDENTIFY, SettingsChange,
    StoreFlags, Sweep, Transfer, id_bytes,
};
use mailbox::flags::{DELETED, FLAGGED, SEEN};
use mailbox::query::{self, MergeCount, OldMailbox};
use mailbox::response::{DeliverCode, Unmerged};
use mailbox::{COMMAND_VERSION, Command, Operation, limits, special_use};

use crate::invariants::invariant_digest_equals_recomputation;
use crate::lost_numbers::lose;
use crate::world::*;

pub const ARCHIVE: u32 = 2;

/// Dallas and Los Angeles right after the loss. Anna has the messages 1 to 4, and an empty archive.
pub fn parted() -> (World, World) {
    let mut dallas = anna_and_ben();
    dallas.fill_inbox(4);
    dallas.run(create_folder(ANNA, 0, "Archive"));
    let mut serving = dallas.clone();
    lose(&mut serving, 7);
    (dallas, serving)
}

/// Applies by the newest rules, a moment later.
pub fn act(world: &mut World, operation: impl Into<Operation>) {
    world.now_ms += 1;
    let command = Command::new(world.index.to_string(), Millis(world.now_ms), operation.into());
    world.apply(&command);
}

fn archive(uid: u32) -> MoveMessages {
    MoveMessages { transfer: transfer(&[(uid, uid)], ARCHIVE) }
}

fn flag(uid: u32, flags: u32) -> StoreFlags {
    store(ANNA, &[(uid, uid)], FlagAction::Add, flags)
}

/// Gives messages, changes and conflicts. The messages must end the same in a DAG without properties.
fn merge(old: &World, serving: &mut World) -> (u64, u64, u64) {
    let mut earlier = serving.clone();
    merge_by(old, &mut earlier, PROPERTIES_MERGE - 1);
    let MergeCount { messages, changes, conflicts, missing } =
        merge_by(old, serving, COMMAND_VERSION).0;
    assert_eq!((shown(&earlier), missing), (shown(serving), 0));
    (messages, changes, conflicts)
}

/// Merges Anna's mailbox with the commands of a version.
pub fn merge_by(old: &World, serving: &mut World, version: u32) -> (MergeCount, Vec<Unmerged>) {
    let [theirs, ours] = [old, &*serving].map(|it| query::history(&it.view, id(ANNA)).unwrap());
    let Some(common) = theirs.common_past(&ours) else { return Default::default() };
    merge_into(old, (serving, ANNA), common, version)
}

pub fn merge_into(
    old: &World,
    (serving, into): (&mut World, &str),
    common: CommonPast,
    version: u32,
) -> (MergeCount, Vec<Unmerged>) {
    let mailbox = OldMailbox::read(&old.view, (id(ANNA), id(into)), common).unwrap();
    let mut mailbox = mailbox.with_expunges(&old.view).unwrap();
    if version >= PROPERTIES_MERGE {
        mailbox = mailbox.with_properties(&old.view, false).unwrap();
    }
    if version >= REQUESTS_IDENTIFY {
        mailbox = mailbox.with_requests(&old.view).unwrap();
    }
    while let Some(operation) = mailbox.next(&old.view).unwrap() {
        let command =
            Command::new(format!("merge-{}", serving.index), Millis(serving.now_ms), operation);
        let command = command.by_rules_of(version);
        mailbox.answered(&old.view, &serving.apply(&command).0.outcome.unwrap()).unwrap();
    }
    invariant_digest_equals_recomputation(serving);
    (mailbox.count, mailbox.unmerged)
}

/// Every message as `folder body flags keywords`, sorted.
pub fn shown(world: &World) -> Vec<String> {
    let mut lines = Vec::new();
    for folder in query::list_folders(&world.view, id(ANNA), None, 100).unwrap().items {
        for uid in world.uids(ANNA, folder.id) {
            let message = world.message(ANNA, folder.id, uid).unwrap();
            let rows = query::body_rows(&world.view, &world.email(ANNA, message.email_id)).unwrap();
            let body = &world.view.rows()[&rows[0].key];
            let body = String::from_utf8_lossy(&body[..body.len().min(9)]);
            let (flags, keywords) = (message.system_flags, message.keywords.join(","));
            lines.push(format!("{} {body} {flags} {keywords}", folder.name).trim().to_owned());
        }
    }
    assert_eq!(lines.len() as u64, world.mailbox(ANNA).messages);
    lines.sort();
    lines
}

#[test]
fn lost_messages_come_back_once_under_new_uids_whatever_the_quota() {
    let (mut dallas, mut serving) = parted();
    for name in ["lost", "repeated"] {
        act(&mut dallas, deliver(name, &[ANNA], name));
    }
    act(&mut dallas, StoreFlags { keywords: vec!["work".into()], ..flag(5, SEEN) });
    act(&mut dallas, create_folder(ANNA, ARCHIVE, "New"));
    for body in ["twice", "twice", "retried", &"large".repeat(1 << 20)] {
        act(&mut dallas, append(ANNA, if body == "retried" { INBOX } else { 3 }, body));
    }
    serving.now_ms += 500;
    act(&mut serving, deliver("repeated", &[ANNA], "repeated"));
    act(&mut serving, append(ANNA, INBOX, "retried"));
    serving.set(SettingsChange { quota_messages: Some(1), ..SettingsChange::default() });
    let next = serving.folder(ANNA, INBOX).uid_next;
    assert_eq!(merge(&dallas, &mut serving), (4, 0, 0));
    assert_eq!(shown(&serving), shown(&dallas));
    let back = serving.message(ANNA, INBOX, next).expect("at the end of its folder");
    assert_eq!(
        serving.email(ANNA, back.email_id).internal_date,
        dallas.email(ANNA, 5).internal_date
    );
    assert_eq!(serving.mailbox(ANNA).settings.quota_messages, 1);
    assert_eq!(merge(&dallas, &mut serving), (0, 0, 0));
    assert_eq!(serving.deliver(deliver("lost", &[ANNA], "lost"))[0].code(), DeliverCode::Duplicate);
}

#[test]
fn a_repeated_append_is_recognised_behind_any_number_of_newer_messages() {
    let (mut dallas, mut serving) = parted();
    for body in ["retried", "retried", "lost"] {
        act(&mut dallas, append(ANNA, INBOX, body));
    }
    for number in 0..2_100 {
        act(&mut serving, append(ANNA, ARCHIVE, &number.to_string()));
    }
    act(&mut serving, append(ANNA, INBOX, "retried"));
    assert_eq!(merge_by(&dallas, &mut serving, COMMAND_VERSION).0.messages, 2);
    assert_eq!(merge_by(&dallas, &mut serving, COMMAND_VERSION).0.messages, 0);
}

#[test]
fn changes_count_where_nobody_touched_the_message_since() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, flag(1, SEEN));
    act(&mut dallas, archive(2));
    act(&mut dallas, expunge(ANNA, &[(3, 4)]));
    act(&mut serving, flag(4, FLAGGED));
    assert_eq!(merge(&dallas, &mut serving), (0, 3, 1));
    assert_eq!(shown(&serving), ["Archive 2 0", "INBOX 1 1", "INBOX 4 4"]);
}

#[test]
fn the_replayed_end_of_the_lost_log_is_no_conflicting_change() {
    let (mut dallas, mut serving) = parted();
    for world in [&mut dallas, &mut serving] {
        act(world, flag(1, SEEN));
        act(world, flag(2, SEEN));
    }
    let (writes, next) = mailbox::lost_numbers::mark_replayed(&serving.view, None).unwrap();
    serving.view.write(writes);
    assert_eq!(next, None);
    act(&mut dallas, expunge(ANNA, &[(1, 2)]));
    act(&mut serving, flag(2, FLAGGED));
    assert_eq!(merge(&dallas, &mut serving), (0, 1, 1));
    assert_eq!(serving.uids(ANNA, INBOX), [2, 3, 4]);
}

#[test]
fn nothing_returns_that_was_deleted_since() {
    let (mut dallas, mut serving) = parted();
    for name in ["seen", "filed", "again", "unseen"] {
        act(&mut dallas, deliver(name, &[ANNA], name));
    }
    act(&mut dallas, append(ANNA, INBOX, "draft"));
    act(&mut dallas, flag(1, SEEN));
    act(&mut serving, expunge(ANNA, &[(5, 5)]));
    act(&mut serving, archive(6));
    act(&mut serving, deliver("again", &[ANNA], "again"));
    act(&mut serving, expunge(ANNA, &[(1, u32::MAX)]));
    serving.now_ms += 2 * limits::DELIVERY_ID_KEPT_MS;
    act(&mut serving, Sweep { keeps_delivery_ids: true, ..sweep(u64::MAX, 1_000) });
    assert_eq!(merge(&dallas, &mut serving), (3, 0, 1));
    assert_eq!(shown(&serving), ["Archive filed 0", "INBOX draft 0", "INBOX unseen 0"]);
    // The second node of Dallas returns later.
    act(&mut serving, expunge(ANNA, &[(1, u32::MAX)]));
    merge(&dallas, &mut serving);
    assert_eq!(shown(&serving), ["Archive filed 0"]);
}

#[test]
fn an_expunge_that_has_not_singled_out_a_lost_message_leaves_it() {
    let (mut dallas, serving) = parted();
    act(&mut dallas, deliver("lost", &[ANNA], "lost"));
    // The first is a CLOSE in a session that began before the loss.
    let close = Expunge { only_deleted: true, ..expunge(ANNA, &[(1, 5)]) };
    let flagged = Expunge { only_deleted: true, ..expunge(ANNA, &[(5, 5)]) };
    let everything = expunge(ANNA, &[(1, serving.folder(ANNA, INBOX).uid_next - 1)]);
    for command in [close, flagged, everything, expunge(ANNA, &[(1, 100)])] {
        let mut serving = serving.clone();
        act(&mut serving, command);
        merge(&dallas, &mut serving);
        assert!(shown(&serving).contains(&"INBOX lost 0".into()), "{:?}", shown(&serving));
    }
}

#[test]
fn a_lost_copy_returns_once_whatever_has_happened_to_its_source() {
    let (mut dallas, mut serving) = parted();
    let copy = |first, last| CopyMessages { transfer: transfer(&[(first, last)], ARCHIVE) };
    act(&mut dallas, copy(1, 3));
    act(&mut serving, expunge(ANNA, &[(1, 1)]));
    act(&mut serving, flag(2, SEEN));
    act(&mut serving, flag(3, SEEN));
    act(&mut serving, copy(3, 3));
    for _ in 0..2 {
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        let archived = ["Archive 1 0", "Archive 2 0", "Archive 3 1"];
        assert_eq!(shown(&serving), [archived, ["INBOX 2 1", "INBOX 3 1", "INBOX 4 0"]].concat());
    }
}

#[test]
fn a_lost_copy_returns_although_its_source_had_left_the_folder_of_its_delivery() {
    let (mut dallas, _) = parted();
    act(&mut dallas, deliver("filed", &[ANNA], "filed"));
    act(&mut dallas, archive(5));
    act(&mut dallas, create_folder(ANNA, 0, "Kept"));
    let mut serving = dallas.clone();
    lose(&mut serving, 7);
    let transfer = Transfer { folder: ARCHIVE, ..transfer(&[(1, 1)], ARCHIVE + 1) };
    act(&mut dallas, CopyMessages { transfer });
    act(&mut serving, Expunge { folder: ARCHIVE, ..expunge(ANNA, &[(1, 1)]) });
    merge_by(&dallas, &mut serving, COMMAND_VERSION);
    assert_eq!(shown(&serving)[4..], ["Kept filed 0"]);
}

#[test]
fn a_lost_move_out_of_the_trash_leaves_no_message_there_although_it_was_flagged() {
    const TRASH: u32 = ARCHIVE + 1;
    let (mut dallas, _) = parted();
    let special_use = special_use::TRASH;
    act(&mut dallas, CreateFolder { special_use, ..create_folder(ANNA, 0, "Trash") });
    act(&mut dallas, MoveMessages { transfer: transfer(&[(1, 1)], TRASH) });
    let mut serving = dallas.clone();
    lose(&mut serving, 7);
    let rescue = Transfer { folder: TRASH, ..transfer(&[(1, 1)], ARCHIVE) };
    act(&mut dallas, MoveMessages { transfer: rescue });
    act(&mut serving, StoreFlags { folder: TRASH, ..flag(1, SEEN) });
    for _ in 0..2 {
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        assert_eq!([ARCHIVE, TRASH].map(|folder| serving.uids(ANNA, folder).len()), [1, 0]);
    }
}

#[test]
fn a_lost_move_returns_a_message_that_was_discarded_at_its_former_place() {
    const TRASH: u32 = ARCHIVE + 1;
    let (mut dallas, _) = parted();
    let special_use = special_use::TRASH;
    act(&mut dallas, CreateFolder { special_use, ..create_folder(ANNA, 0, "Trash") });
    let discard = |uid| MoveMessages { transfer: transfer(&[(uid, uid)], TRASH) };
    for name in ["5", "6", "7"] {
        act(&mut dallas, deliver(&format!("also {name}"), &[ANNA], name));
    }
    act(&mut dallas, discard(7));
    let mut serving = dallas.clone();
    lose(&mut serving, 7);
    let rescue = Transfer { folder: TRASH, ..transfer(&[(1, 1)], INBOX) };
    act(&mut dallas, MoveMessages { transfer: rescue });
    act(&mut dallas, MoveMessages { transfer: transfer(&[(1, 5)], ARCHIVE) });
    act(&mut dallas, discard(6));

    act(&mut serving, Expunge { folder: TRASH, ..expunge(ANNA, &[(1, 1)]) });
    act(&mut serving, expunge(ANNA, &[(1, 1), (6, 6)]));
    act(&mut serving, discard(2));
    act(&mut serving, flag(3, DELETED));
    act(&mut serving, flag(4, SEEN));
    // The move is repeated here, so the expunge is the later decision about the archive.
    act(&mut serving, archive(5));
    let uid = serving.uids(ANNA, ARCHIVE)[0];
    act(&mut serving, Expunge { folder: ARCHIVE, ..expunge(ANNA, &[(uid, uid)]) });
    let kept = ["Archive 1 0", "Archive 2 0", "Archive 3 0"];
    let others = [&format!("INBOX 3 {DELETED}"), "INBOX 4 1", "INBOX 7 0"];
    for _ in 0..2 {
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        assert_eq!(shown(&serving), [&kept[..], &others].concat());
    }
    act(&mut serving, Expunge { folder: ARCHIVE, ..expunge(ANNA, &[(1, u32::MAX)]) });
    act(&mut dallas, StoreFlags { folder: ARCHIVE, ..flag(1, SEEN) });
    merge_by(&dallas, &mut serving, COMMAND_VERSION);
    assert_eq!(shown(&serving), others);
}

#[test]
fn what_the_lost_site_filed_returns_although_both_sites_had_received_it() {
    let (mut dallas, mut serving) = parted();
    for name in ["copied", "moved", "read"] {
        act(&mut dallas, deliver(name, &[ANNA], name));
        act(&mut serving, deliver(name, &[ANNA], name));
    }
    act(&mut dallas, CopyMessages { transfer: transfer(&[(5, 5)], ARCHIVE) });
    act(&mut dallas, archive(6));
    act(&mut dallas, flag(7, SEEN));
    act(&mut serving, expunge(ANNA, &[(1, u32::MAX)]));
    for _ in 0..2 {
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        assert_eq!(shown(&serving), ["Archive copied 0", "Archive moved 0"]);
    }
}

#[test]
fn a_message_whose_folder_is_gone_is_recovered_and_one_on_hold_is_kept() {
    let (mut dallas, mut serving) = parted();
    for world in [&mut dallas, &mut serving] {
        world.set(SettingsChange { litigation_hold: Some(true), ..SettingsChange::default() });
    }
    act(&mut dallas, append(ANNA, ARCHIVE, "spam"));
    act(&mut dallas, deliver("evidence", &[ANNA], "evidence"));
    act(&mut dallas, expunge(ANNA, &[(5, 5)]));
    let mailbox_id = id_bytes(id(ANNA));
    act(&mut serving, DeleteFolder { mailbox_id, folder: ARCHIVE, ..DeleteFolder::default() });
    assert_eq!(merge(&dallas, &mut serving), (1, 1, 0));
    assert_eq!(shown(&serving)[4..], ["Recovered spam 0"]);
    assert_eq!(serving.mailbox(ANNA).items, 1);
}

#[test]
fn a_copy_that_is_only_behind_brings_nothing_and_a_mailbox_made_apart_everything() {
    let (old, _) = parted();
    let mut later = old.clone();
    act(&mut later, expunge(ANNA, &[(1, 4)]));
    assert_eq!(merge(&old, &mut later), (0, 0, 0));
    let mut apart = World { now_ms: 9_000, ..World::default() };
    apart.run(CreateMailbox::new(id(ANNA), vec![]));
    assert_eq!(merge(&old, &mut apart), (4, 0, 0));
    assert_eq!(shown(&apart), shown(&old));
}

/// Either side may be the one that is given up, and a copy that lags may return first or last.
#[test]
fn whatever_one_side_did_alone_the_other_ends_the_same() {
    for seed in 0..200_u64 {
        let (mut old, mut serving) = parted();
        if seed % 2 == 0 {
            std::mem::swap(&mut old, &mut serving);
        }
        let (mut dice, mut behind) = (seed, old.clone());
        for step in 0..30 {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let uids = old.uids(ANNA, INBOX);
            let uid = uids.get((dice >> 50) as usize % uids.len().max(1)).copied().unwrap_or(1);
            let name = format!("m{step}");
            let operation: Operation = match (dice >> 33) % 6 {
                0 => deliver(&name, &[ANNA], &name).into(),
                1 => append(ANNA, INBOX, "equal").into(),
                2 => flag(uid, 1 << (step % 3)).into(),
                3 => archive(uid).into(),
                4 => CopyMessages { transfer: transfer(&[(uid, uid)], ARCHIVE) }.into(),
                _ => expunge(ANNA, &[(uid, uid)]).into(),
            };
            act(&mut old, operation);
            if step == 15 {
                behind = old.clone();
            }
        }
        let order = if seed % 4 < 2 { [&behind, &old] } else { [&old, &behind] };
        assert_eq!(order.map(|copy| merge(copy, &mut serving).2), [0, 0], "seed {seed}");
        assert_eq!(shown(&serving), shown(&old), "seed {seed}");
    }
}

#[test]
fn what_was_expunged_on_the_lost_site_stays_expunged_with_and_without_retention() {
    for (retention_ms, lagging_first) in [(0, false), (0, true), (60_000, false), (60_000, true)] {
        let mut dallas = anna_and_ben();
        dallas
            .set(SettingsChange { retention_ms: Some(retention_ms), ..SettingsChange::default() });
        let mut serving = dallas.clone();
        lose(&mut serving, 7);
        let bound = mailbox::delivery_id::bind("4Q", b"bound");
        for name in ["both", "touched", "late", "reused"] {
            act(&mut dallas, deliver(name, &[ANNA], name));
        }
        act(&mut dallas, deliver(&bound, &[ANNA], "1bound"));
        act(&mut dallas, append(ANNA, INBOX, "draft"));
        dallas.run_as("retry", append(ANNA, INBOX, "retried"));
        act(&mut dallas, deliver("kept", &[ANNA], "kept"));
        let lagging = dallas.clone();
        act(&mut dallas, expunge(ANNA, &[(1, 7)]));

        let touched = serving.folder(ANNA, INBOX).uid_next;
        for (id, body) in [("touched", "touched"), ("both", "both"), ("reused", "other")] {
            act(&mut serving, deliver(id, &[ANNA], body));
        }
        act(&mut serving, deliver(&bound, &[ANNA], "2bound"));
        // As from the end of the log that the new generation started with.
        serving.now_ms = dallas.email(ANNA, 8).received.0 - 1;
        serving.run_as("retry", append(ANNA, INBOX, "retried"));
        act(&mut serving, flag(touched, FLAGGED));
        let copies = if lagging_first { [&lagging, &dallas] } else { [&dallas, &lagging] };
        for copy in copies.into_iter().chain(copies) {
            merge(copy, &mut serving);
        }
        let late = serving.deliver(deliver("late", &[ANNA], "late"));
        assert_eq!(late[0].code(), DeliverCode::Duplicate);
        let expected = ["INBOX kept 0", "INBOX other 0", "INBOX touched 4"];
        assert_eq!(shown(&serving), expected, "{retention_ms} {lagging_first}");
    }
}

#[test]
fn a_repeated_append_is_known_wherever_it_has_gone_since() {
    let (mut dallas, mut serving) = parted();
    let first = serving.folder(ANNA, INBOX).uid_next;
    serving.now_ms += 20_000;
    for world in [&mut dallas, &mut serving] {
        world.run_as("one", append(ANNA, INBOX, "expunged"));
        world.run_as("many", append_many(ANNA, INBOX, &["moved", "dropped"]));
    }
    act(&mut dallas, expunge(ANNA, &[(7, 7)]));
    act(&mut serving, expunge(ANNA, &[(first, first)]));
    act(&mut serving, archive(first + 1));
    let merged = |version| {
        let mut serving = serving.clone();
        merge_by(&dallas, &mut serving, version);
        shown(&serving)
    };
    let expected = [vec!["Archive moved 0".to_owned()], shown(&parted().1)].concat();
    assert_eq!(merged(COMMAND_VERSION), expected);
    assert_eq!(merged(REQUESTS_IDENTIFY - 1).len(), expected.len() + 3, "the earlier rule");
}

#[test]
fn an_expunge_takes_only_one_of_two_equal_appends() {
    let (mut dallas, mut serving) = parted();
    dallas.run_as("first", append(ANNA, INBOX, "equal"));
    dallas.run_as("second", append(ANNA, INBOX, "equal"));
    serving.run_as("second", append(ANNA, INBOX, "equal"));
    let lagging = dallas.clone();
    act(&mut dallas, expunge(ANNA, &[(6, 6)]));
    for copies in [[&lagging, &dallas], [&dallas, &lagging]] {
        let mut serving = serving.clone();
        for copy in copies {
            merge(copy, &mut serving);
        }
        assert_eq!(shown(&serving), shown(&dallas));
    }
}

#[test]
fn a_delivery_that_was_restored_from_a_backup_is_not_merged_again() {
    let (mut dallas, mut serving) = parted();
    for delivery in ["first", "second"] {
        act(&mut dallas, deliver(delivery, &[ANNA], "saved"));
    }
    act(&mut serving, append(ANNA, INBOX, "saved"));
    for _ in 0..2 {
        merge_by(&dallas, &mut serving, COMMAND_VERSION);
        assert_eq!(shown(&serving), shown(&dallas));
    }
}

#[test]
fn an_append_that_a_lost_branch_had_merged_too_comes_back_once() {
    let (mut dallas, mut los_angeles) = parted();
    for _ in 0..2 {
        act(&mut dallas, append(ANNA, INBOX, "twice"));
    }
    // Dallas is rebuilt, and continues from its new copy before the merge has been replicated to it.
    let mut rebuilt = los_angeles.clone();
    assert_eq!(merge(&dallas, &mut los_angeles), (2, 0, 0));
    lose(&mut rebuilt, 9);
    for copies in [[&dallas, &los_angeles], [&los_angeles, &dallas]] {
        let mut serving = rebuilt.clone();
        for copy in copies {
            merge(copy, &mut serving);
        }
        assert_eq!(shown(&serving), shown(&dallas));
    }
}

#[test]
fn an_append_that_a_lost_branch_had_merged_and_then_moved_comes_back_once() {
    let (mut dallas, mut los_angeles) = parted();
    act(&mut dallas, append(ANNA, INBOX, "moved"));
    let mut rebuilt = los_angeles.clone();
    los_angeles.now_ms += 1_000;
    merge(&dallas, &mut los_angeles);
    let uid = *los_angeles.uids(ANNA, INBOX).last().unwrap();
    act(&mut los_angeles, archive(uid));
    lose(&mut rebuilt, 9);
    rebuilt.now_ms += 2_000;
    for copies in [[&dallas, &los_angeles], [&los_angeles, &dallas]] {
        let mut serving = rebuilt.clone();
        for copy in copies {
            merge(copy, &mut serving);
        }
        assert_eq!(shown(&serving), shown(&los_angeles));
    }
    // Dallas continues from its old copy, which has the original.
    lose(&mut dallas, 9);
    merge(&los_angeles, &mut dallas);
    assert_eq!(shown(&dallas), shown(&los_angeles));
}

#[test]
fn equal_appends_to_different_folders_of_two_branches_are_both_kept() {
    let (mut dallas, mut los_angeles) = parted();
    act(&mut dallas, append(ANNA, INBOX, "equal"));
    los_angeles.now_ms += 1_000;
    act(&mut los_angeles, append(ANNA, ARCHIVE, "equal"));
    assert_eq!(merge(&dallas, &mut los_angeles), (1, 0, 0));
}

#[test]
fn a_chosen_branch_that_has_jumped_still_merges_the_other() {
    let (mut dallas, mut los_angeles) = parted();
    act(&mut dallas, deliver("dallas", &[ANNA], "dallas"));
    let seen = los_angeles.append(append(ANNA, INBOX, "seen")).uid;
    act(&mut los_angeles, deliver("angeles", &[ANNA], "angeles"));
    act(&mut los_angeles, flag(1, SEEN));
    dallas.run(JumpDatabase { foreign_jumps: 1, random: 0 });
    act(&mut dallas, expunge(ANNA, &[(seen, seen)]));
    assert_eq!(merge(&los_angeles, &mut dallas), (1, 1, 0));
    assert_eq!(shown(&dallas)[4..], ["INBOX angeles 0", "INBOX dallas 0"]);
}

#[test]
fn a_mail_that_reached_both_sites_behind_different_prefixes_is_there_once() {
    let (mut dallas, mut serving) = parted();
    let sent = |name: &str, prefix: &str| {
        deliver(
            &mailbox::delivery_id::bind("4Q", name.as_bytes()),
            &[ANNA],
            &format!("{prefix}{name}"),
        )
    };
    let before = shown(&serving).len();
    act(&mut dallas, sent("early", "1"));
    act(&mut dallas, sent("late", "1"));
    act(&mut serving, sent("early", "2"));
    merge(&dallas, &mut serving);
    act(&mut serving, sent("late", "2"));
    assert_eq!(shown(&serving).len(), before + 2);
}

#[test]
fn a_delivery_is_remembered_with_its_folder_although_the_message_was_moved() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, deliver("moved", &[ANNA], "moved"));
    act(&mut dallas, flag(5, SEEN));
    act(&mut dallas, archive(5));
    assert_eq!(merge(&dallas, &mut serving), (1, 0, 0));
    assert_eq!(shown(&serving), shown(&dallas));
    assert_eq!(merge(&dallas, &mut serving), (0, 0, 0));
    let retry = serving.deliver(deliver("moved", &[ANNA], "moved")).remove(0);
    assert_eq!(retry.code(), DeliverCode::Duplicate);
    assert_eq!(retry.stored.map(|at| at.folder), Some(INBOX));
}

#[test]
fn a_retry_is_a_duplicate_although_the_lost_site_deleted_the_folder_of_the_delivery() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, create_folder(ANNA, 0, "Spam"));
    act(&mut dallas, Deliver { folder: 3, ..deliver("filed", &[ANNA], "filed") });
    act(&mut dallas, DeleteFolder::new(id(ANNA), 3));
    dallas.sweep_all();
    merge(&dallas, &mut serving);
    assert_eq!(
        serving.deliver(deliver("filed", &[ANNA], "filed"))[0].code(),
        DeliverCode::Duplicate
    );
}

#[test]
fn a_replayed_expunge_of_deleted_messages_does_not_take_a_lost_one() {
    let (mut whole, mut salvaged) = parted();
    act(&mut whole, deliver("lost", &[ANNA], "lost"));
    for world in [&mut whole, &mut salvaged] {
        act(world, Expunge { only_deleted: true, ..expunge(ANNA, &[(1, 5)]) });
    }
    let (writes, _) = mailbox::lost_numbers::mark_replayed(&salvaged.view, None).unwrap();
    salvaged.view.write(writes);
    assert_eq!(merge(&whole, &mut salvaged), (1, 0, 0));
    assert_eq!(shown(&salvaged), shown(&whole));
}

#[test]
fn a_replayed_append_is_stored_although_its_folder_has_another_number() {
    let (mut whole, mut salvaged) = parted();
    for operation in
        [Operation::from(create_folder(ANNA, 0, "New")), append(ANNA, 3, "draft").into()]
    {
        let command = Command::new(whole.index.to_string(), Millis(whole.now_ms), operation);
        whole.apply(&command);
        let applied = mailbox::salvage::replay(&salvaged.view, Default::default(), command, false);
        salvaged.view.write(applied.unwrap().writes);
    }
    assert_eq!(shown(&salvaged)[4..], ["Recovered draft 0"]);
    merge(&whole, &mut salvaged);
    assert_eq!(shown(&salvaged).len(), 5);
}

#[test]
fn a_message_that_was_filed_after_a_jump_stays_in_a_folder() {
    let copy = || Operation::from(CopyMessages { transfer: transfer(&[(1, 1)], 3) });
    let remove = || [flag(1, DELETED).into(), expunge(ANNA, &[(1, 1)]).into()];
    // In the second case the lost entry is the copy itself.
    for (filed, follows_loss, folder) in [(Some(copy()), false, "Recovered"), (None, true, "INBOX")]
    {
        let (_, mut salvaged) = parted();
        act(&mut salvaged, flag(1, if follows_loss { DELETED } else { 0 }));
        let all = [create_folder(ANNA, 0, "New").into()].into_iter().chain(filed).chain(remove());
        for (number, operation) in all.enumerate() {
            let command = Command::new(number.to_string(), Millis(1), operation);
            let applied =
                mailbox::salvage::replay(&salvaged.view, Default::default(), command, follows_loss);
            salvaged.view.write(applied.unwrap().writes);
        }
        assert!(shown(&salvaged).contains(&format!("{folder} 1 0")), "{:?}", shown(&salvaged));
    }
}
