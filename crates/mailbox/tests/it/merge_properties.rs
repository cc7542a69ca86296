//! The merge carries settings, rights, names and subscriptions. Nothing widens, and no hold lapses.

use std::collections::BTreeSet;

use dag_types::Millis;
use mailbox::command::{
    CommonPast, CreateMailbox, DeleteFolder, DeleteMailbox, FlagAction, PROPERTIES_MERGE,
    PurgeMailbox, SetRights, SettingsChange, SubscribeName, UndeleteMailbox, UpdateFolder,
    UpdateMailbox, id_bytes,
};
use mailbox::keys::{self, table};
use mailbox::query::{self, TraceFilter};
use mailbox::records::{RightsTable, SubscribedName};
use mailbox::response::{Outcome, Reason, UnmergedKind};
use mailbox::{COMMAND_VERSION, Command, Operation, limits, rights};
use prost::Message;

use crate::lost_numbers::lose;
use crate::merge::{ARCHIVE, act, merge_by, merge_into, parted, shown};
use crate::world::*;

fn merge(old: &World, serving: &mut World) -> Vec<(UnmergedKind, u64, String)> {
    let unmerged = merge_by(old, serving, COMMAND_VERSION).1;
    unmerged.into_iter().map(|it| (it.kind(), it.number, it.text)).collect()
}

fn grant(folder: u32, identifier: &str, letters: &str) -> SetRights {
    SetRights {
        mailbox_id: id_bytes(id(ANNA)),
        folder,
        identifier: identifier.into(),
        action: FlagAction::Replace.into(),
        rights: rights::parse(letters).unwrap(),
    }
}

fn set(change: SettingsChange) -> UpdateMailbox {
    UpdateMailbox::new(id(ANNA), change)
}

fn hold(is_on: bool) -> UpdateMailbox {
    set(SettingsChange { litigation_hold: Some(is_on), ..SettingsChange::default() })
}

fn quota(bytes: u64) -> UpdateMailbox {
    set(SettingsChange { quota_bytes: Some(bytes), ..SettingsChange::default() })
}

fn rename(folder: u32, name: &str) -> UpdateFolder {
    UpdateFolder { name: Some(name.into()), ..UpdateFolder::new(id(ANNA), folder) }
}

fn subscribe(path: &str, subscribed: bool) -> SubscribeName {
    SubscribeName { mailbox_id: id_bytes(id(ANNA)), path: path.into(), subscribed }
}

/// The two sides after a loss, with these changes in their common past.
fn parted_after(common: Vec<Operation>) -> (World, World) {
    let (mut dallas, _) = parted();
    common.into_iter().for_each(|operation| act(&mut dallas, operation));
    let mut serving = dallas.clone();
    lose(&mut serving, 7);
    (dallas, serving)
}

fn rights_of(world: &World, name: &str, folder: u32) -> RightsTable {
    let row = world.view.rows().get(&keys::rights(id(name), folder)).cloned();
    RightsTable::decode(row.unwrap_or_default()).unwrap()
}

/// Every folder as `parent/name subscribed rights`, and then the other subscribed names.
fn folders(world: &World, name: &str) -> Vec<String> {
    let all = query::list_folders(&world.view, id(name), None, 100).unwrap().items;
    let line = |folder: &query::Folder| {
        let parent = all.iter().find(|it| it.id == folder.parent).map_or("", |it| &it.name);
        let entries = rights_of(world, name, folder.id).entries.into_iter();
        let entries: String = entries
            .map(|it| format!(" {}={}", it.identifier, rights::letters(it.rights)))
            .collect();
        format!("{parent}/{}{}{entries}", folder.name, if folder.subscribed { "*" } else { "" })
    };
    let names = world.view.rows().iter().filter(|(key, _)| key[0] == table::SUBSCRIBED_NAME);
    let names = names.map(|(_, value)| SubscribedName::decode(value.clone()).unwrap().path);
    let mut lines: Vec<String> = all.iter().map(line).chain(names).collect();
    lines.sort();
    lines
}

#[test]
fn a_hold_of_the_lost_site_keeps_what_either_site_expunged() {
    for version in [PROPERTIES_MERGE - 1, PROPERTIES_MERGE] {
        let (mut dallas, mut serving) = parted();
        act(&mut dallas, hold(true));
        act(&mut dallas, deliver("evidence", &[ANNA], "evidence"));
        act(&mut dallas, expunge(ANNA, &[(1, 1), (5, 5)]));
        act(&mut serving, expunge(ANNA, &[(2, 2)]));
        for _ in 0..2 {
            merge_by(&dallas, &mut serving, version);
        }
        assert!(serving.mailbox(ANNA).settings.litigation_hold);
        assert_eq!(shown(&serving), ["INBOX 3 0", "INBOX 4 0"]);
        assert_eq!(serving.mailbox(ANNA).items, if version < PROPERTIES_MERGE { 2 } else { 3 });
    }
}

#[test]
fn a_merge_lifts_no_hold_and_does_not_repeat_one_that_was_lifted_since() {
    let (mut dallas, mut serving) = parted_after(vec![hold(true).into()]);
    act(&mut dallas, hold(false));
    assert_eq!(merge(&dallas, &mut serving), [(UnmergedKind::Hold, 0, String::new())]);
    assert!(serving.mailbox(ANNA).settings.litigation_hold);

    let (mut dallas, mut serving) = parted();
    act(&mut dallas, hold(true));
    merge(&dallas, &mut serving);
    act(&mut serving, hold(false));
    act(&mut dallas, deliver("later", &[ANNA], "later"));
    merge(&dallas, &mut serving);
    assert!(!serving.mailbox(ANNA).settings.litigation_hold);
}

#[test]
fn a_clock_decides_only_between_two_changes_of_one_setting() {
    let (mut dallas, mut serving) = parted();
    serving.now_ms += 1_000_000;
    act(
        &mut dallas,
        set(SettingsChange { retention_ms: Some(5), quota_bytes: Some(100), ..Default::default() }),
    );
    act(&mut serving, quota(200));
    for _ in 0..2 {
        assert_eq!(merge(&dallas, &mut serving), [(UnmergedKind::QuotaBytes, 100, String::new())]);
    }
    let settings = serving.mailbox(ANNA).settings;
    assert_eq!((settings.retention_ms, settings.quota_bytes), (5, 200));
    dallas.now_ms += 2_000_000;
    act(&mut dallas, quota(300));
    assert_eq!(merge(&dallas, &mut serving), []);
    assert_eq!(serving.mailbox(ANNA).settings.quota_bytes, 300);
}

#[test]
fn a_change_in_a_later_era_wins_whatever_the_clocks_say() {
    let (mut dallas, mut serving) = parted();
    dallas.now_ms += 1_000_000;
    act(&mut dallas, quota(100));
    let command = Command::new("era", Millis(serving.now_ms), quota(200).into());
    serving.apply(&command.in_era(|| 1));
    merge(&dallas, &mut serving);
    assert_eq!(serving.mailbox(ANNA).settings.quota_bytes, 200);
}

#[test]
fn a_private_folder_stays_private_with_and_without_stamps() {
    for has_stamps in [true, false] {
        let (mut dallas, mut serving) = parted_after(vec![
            grant(ARCHIVE, "bob", "lr").into(),
            grant(INBOX, "eve", "lr").into(),
        ]);
        let private: [Operation; 4] = [
            create_folder(ANNA, ARCHIVE, "Private").into(),
            grant(3, "bob", "").into(),
            append(ANNA, 3, "secret").into(),
            grant(INBOX, "eve", "").into(),
        ];
        for operation in private {
            if has_stamps { act(&mut dallas, operation) } else { drop(dallas.run(operation)) }
        }
        assert_eq!(merge(&dallas, &mut serving), []);
        assert_eq!(folders(&serving, ANNA), ["/Archive bob=lr", "/INBOX", "Archive/Private"]);
    }
}

#[test]
fn no_folder_is_wider_than_it_was_in_a_dag_without_properties() {
    let shared = [grant(ARCHIVE, "bob", "lr").into(), grant(INBOX, "eve", "lr").into()];
    let (mut dallas, mut serving) = parted_after(shared.into());
    for world in [&mut dallas, &mut serving] {
        act(world, create_folder(ANNA, 0, "Both"));
    }
    for name in ["Private", "Team"] {
        act(&mut dallas, create_folder(ANNA, ARCHIVE, name));
    }
    for change in [grant(4, "bob", ""), grant(5, "-dan", "r"), grant(INBOX, "eve", "l")] {
        act(&mut dallas, change);
    }
    act(&mut dallas, append(ANNA, 4, "secret"));
    let all = query::list_folders(&serving.view, id(ANNA), None, 9).unwrap().items;
    for folder in all.iter().filter(|it| it.id != INBOX) {
        act(&mut serving, grant(folder.id, "carl", "lr"));
    }
    let expected = [
        "/Archive bob=lr carl=lr",
        "/Both",
        "/INBOX eve=l",
        "Archive/Private",
        "Archive/Team -dan=r bob=lr",
    ];
    for conflicts in [2, 1] {
        assert_eq!(merge_by(&dallas, &mut serving, PROPERTIES_MERGE - 1).0.conflicts, conflicts);
        assert_eq!(folders(&serving, ANNA), expected);
    }
    assert_eq!(shown(&serving), shown(&dallas));
}

#[test]
fn rights_that_both_sites_changed_end_no_wider_than_either() {
    let (mut dallas, mut serving) = parted_after(vec![grant(ARCHIVE, "bob", "lr").into()]);
    for (world, bob, denied) in [(&mut dallas, "lrw", "r"), (&mut serving, "li", "s")] {
        act(world, grant(ARCHIVE, "bob", bob));
        act(world, grant(ARCHIVE, "-eve", denied));
    }
    act(&mut serving, grant(ARCHIVE, "carl", "lr"));
    assert_eq!(merge(&dallas, &mut serving).len(), 2);
    assert_eq!(folders(&serving, ANNA)[0], "/Archive -eve=rs bob=l carl=lr");
}

#[test]
fn a_withdrawal_counts_even_if_only_the_lost_site_had_granted_the_right() {
    let (mut dallas, mut serving) = parted_after(vec![grant(ARCHIVE, "bob", "l").into()]);
    for who in ["bob", "carl", "dan"] {
        act(&mut dallas, grant(ARCHIVE, who, "lr"));
    }
    act(&mut dallas, create_folder(ANNA, ARCHIVE, "2027"));
    act(&mut serving, grant(ARCHIVE, "bob", "l"));
    act(&mut serving, grant(ARCHIVE, "dan", ""));
    let modseq = serving.mailbox(ANNA).highest_modseq;
    act(&mut serving, grant(ARCHIVE, "dan", ""));
    assert_eq!(serving.mailbox(ANNA).highest_modseq, modseq, "a repetition changes nothing");
    let unmerged = merge(&dallas, &mut serving).into_iter().map(|it| it.2);
    assert_eq!(BTreeSet::from_iter(unmerged), BTreeSet::from(["bob".into(), "dan".into()]));
    let expected = ["/Archive bob=l carl=lr", "/INBOX", "Archive/2027 bob=l carl=lr"];
    assert_eq!(folders(&serving, ANNA), expected);
}

#[test]
fn a_withdrawal_in_all_folders_reaches_a_top_level_folder_that_only_the_lost_site_has() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, create_folder(ANNA, 0, "New"));
    let all = query::list_folders(&dallas.view, id(ANNA), None, 9).unwrap().items;
    let new = all.iter().find(|it| it.name == "New").unwrap().id;
    for who in ["bob", "carl", "dan", "eve"] {
        act(&mut dallas, grant(new, who, "lrw"));
    }
    act(&mut dallas, create_folder(ANNA, new, "Below"));
    for folder in [INBOX, ARCHIVE] {
        act(&mut serving, grant(folder, "bob", ""));
        act(&mut serving, grant(folder, "carl", "lr"));
    }
    act(&mut serving, grant(ARCHIVE, "bob", "lr"));
    act(&mut serving, grant(INBOX, "dan", ""));
    for _ in 0..2 {
        merge(&dallas, &mut serving);
        let rights = "carl=lr dan=lrw eve=lrw";
        let new = [format!("/New {rights}"), format!("New/Below {rights}")];
        assert_eq!(folders(&serving, ANNA)[2..], new);
    }
}

#[test]
fn a_withdrawal_reaches_the_subfolders_that_the_other_site_has_created() {
    for dallas_withdraws in [true, false] {
        let shared = ["bob", "carl", "eve"].map(|who| grant(ARCHIVE, who, "lrw").into());
        let (mut dallas, mut serving) = parted_after(shared.into());
        let (withdrawing, creating) = match dallas_withdraws {
            true => (&mut dallas, &mut serving),
            false => (&mut serving, &mut dallas),
        };
        for (who, letters) in [("bob", "l"), ("eve", ""), ("-dan", "r")] {
            act(withdrawing, grant(ARCHIVE, who, letters));
        }
        let mut parent = ARCHIVE;
        for name in ["2027", "May"] {
            act(creating, create_folder(ANNA, parent, name));
            let all = query::list_folders(&creating.view, id(ANNA), None, 9).unwrap().items;
            parent = all.iter().find(|it| it.name == name).unwrap().id;
        }
        act(creating, grant(parent, "fay", "lr"));
        for _ in 0..2 {
            assert_eq!(merge(&dallas, &mut serving), []);
            let expected = [
                "/Archive -dan=r bob=l carl=lrw",
                "/INBOX",
                "2027/May -dan=r bob=l carl=lrw fay=lr",
                "Archive/2027 -dan=r bob=l carl=lrw",
            ];
            assert_eq!(folders(&serving, ANNA), expected, "{dallas_withdraws}");
        }
    }
}

#[test]
fn nobody_keeps_a_right_on_or_below_a_folder_that_one_site_has_deleted() {
    for dallas_deletes in [true, false] {
        let (mut dallas, mut serving) = parted_after(vec![grant(ARCHIVE, "bob", "lr").into()]);
        let (deleting, creating) = match dallas_deletes {
            true => (&mut dallas, &mut serving),
            false => (&mut serving, &mut dallas),
        };
        act(deleting, DeleteFolder::new(id(ANNA), ARCHIVE));
        let mut parent = ARCHIVE;
        for name in ["2027", "May"] {
            act(creating, create_folder(ANNA, parent, name));
            let all = query::list_folders(&creating.view, id(ANNA), None, 9).unwrap().items;
            parent = all.iter().find(|it| it.name == name).unwrap().id;
        }
        let expected = match dallas_deletes {
            true => ["/Archive", "/INBOX", "2027/May", "Archive/2027"],
            false => ["/INBOX", "/Recovered*", "2027/May", "Recovered/2027"],
        };
        assert!(merge(&dallas, &mut serving).iter().all(|it| it.0 != UnmergedKind::Right));
        assert_eq!(folders(&serving, ANNA), expected);

        // The owner can share them again, and the merge of another old copy leaves that alone.
        let all = query::list_folders(&serving.view, id(ANNA), None, 9).unwrap().items;
        all.iter().for_each(|folder| act(&mut serving, grant(folder.id, "carl", "l")));
        merge(&dallas, &mut serving);
        assert_eq!(folders(&serving, ANNA), expected.map(|it| format!("{it} carl=l")));
    }
}

#[test]
fn two_folders_of_one_name_are_joined_only_if_nobody_gains_by_it() {
    let (mut dallas, mut serving) = parted();
    for name in ["Shared here", "Shared there"] {
        act(&mut dallas, create_folder(ANNA, 0, name));
        act(&mut serving, create_folder(ANNA, 0, name));
    }
    let all = query::list_folders(&serving.view, id(ANNA), None, 9).unwrap().items;
    let here = all.iter().find(|it| it.name == "Shared here").unwrap().id;
    act(&mut serving, grant(here, "bob", "lr"));
    act(&mut dallas, grant(4, "bob", "lr"));
    act(&mut dallas, append(ANNA, 3, "secret"));
    let expected = [
        (UnmergedKind::Right, 3, "bob".into()),
        (UnmergedKind::FolderName, 0, "Shared here".into()),
    ];
    assert_eq!(merge(&dallas, &mut serving), expected);
    assert_eq!(
        folders(&serving, ANNA)[2..],
        ["/Shared here (recovered)", "/Shared here bob=lr", "/Shared there"]
    );
    assert_eq!(shown(&serving)[4..], ["Shared here (recovered) secret 0"]);
}

#[test]
fn renames_come_before_the_folders_that_took_their_names_and_a_deletion_is_listed() {
    let common = ["B", "Old"].map(|name| create_folder(ANNA, 0, name).into());
    let (mut dallas, mut serving) = parted_after(common.into());
    act(&mut dallas, rename(3, "C"));
    act(&mut dallas, rename(ARCHIVE, "B"));
    act(&mut dallas, create_folder(ANNA, 0, "Archive"));
    act(&mut dallas, create_folder(ANNA, 0, "New"));
    act(&mut dallas, UpdateFolder { parent: Some(6), ..UpdateFolder::new(id(ANNA), 3) });
    act(&mut dallas, DeleteFolder::new(id(ANNA), 4));
    assert_eq!(merge(&dallas, &mut serving), [(UnmergedKind::FolderDeletion, 0, String::new())]);
    assert_eq!(folders(&serving, ANNA), ["/Archive", "/B", "/INBOX", "/New", "/Old", "New/C"]);
}

#[test]
fn a_deleted_mailbox_takes_its_mail_and_on_hold_it_is_never_removed() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, deliver("late", &[ANNA], "late"));
    act(&mut dallas, hold(true));
    act(&mut serving, delete_mailbox(ANNA));
    assert_eq!(merge_by(&dallas, &mut serving.clone(), PROPERTIES_MERGE - 1).0.missing, 1);
    assert_eq!(merge(&dallas, &mut serving), []);
    serving.now_ms += 100 * limits::MAILBOX_KEPT_MS;
    serving.sweep_all();
    let purge = PurgeMailbox { mailbox_id: id_bytes(id(ANNA)), ..PurgeMailbox::default() };
    let purge = Command::new("", Millis(0), purge.into());
    let outcome = serving.apply(&purge).0.outcome;
    assert!(matches!(outcome, Some(Outcome::Rejected(it)) if it.reason() == Reason::HoldActive));
    act(&mut serving, UndeleteMailbox::new(id(ANNA)));
    assert_eq!(shown(&serving), shown(&dallas));
    act(&mut serving, delete_mailbox(ANNA));
    assert_eq!(serving.mailbox(ANNA).deleted, None);
    let deleted = serving.run(DeleteMailbox { despite_hold: true, ..delete_mailbox(ANNA) });
    assert!(
        matches!(deleted, Outcome::MailboxDeleted(it) if it.kept_until_ms == limits::HELD_UNTIL_MS)
    );
}

#[test]
fn a_merged_message_is_in_the_trace_once_with_its_original_id_and_time() {
    let (mut dallas, mut serving) = parted();
    act(&mut dallas, deliver("4Qx", &[ANNA], "lost"));
    serving.now_ms += 5_000;
    merge(&dallas, &mut serving);
    merge(&dallas, &mut serving);
    let filter = TraceFilter {
        delivery_id: "4Qx".into(),
        recipient: "anna@example.org".into(),
        ..Default::default()
    };
    let found = query::search_trace(&serving.view, &filter, None, 9).unwrap().0;
    assert_eq!(found.iter().map(|it| it.at.0).collect::<Vec<_>>(), [dallas.now_ms]);
}

#[test]
fn a_join_brings_the_hold_but_neither_settings_nor_rights_on_existing_folders() {
    let (mut world, _) = parted();
    for operation in
        [hold(true).into(), quota(9).into(), Operation::from(grant(INBOX, "eve", "lr"))]
    {
        act(&mut world, operation);
    }
    let old = world.clone();
    merge_into(&old, (&mut world, BEN), CommonPast::default(), COMMAND_VERSION);
    let ben = world.mailbox(BEN);
    assert_eq!(
        (ben.messages, ben.settings.litigation_hold, ben.settings.quota_bytes),
        (4, true, 0)
    );
    assert_eq!(folders(&world, BEN), ["/Archive", "/INBOX"]);
}

#[test]
fn a_mailbox_that_was_created_again_gets_all_properties_back() {
    let (mut old, _) = parted();
    for operation in [
        quota(99).into(),
        grant(INBOX, "eve", "lr").into(),
        Operation::from(subscribe("Gone", true)),
    ] {
        act(&mut old, operation);
    }
    let mut apart = World { now_ms: 9_000, ..World::default() };
    apart.run(CreateMailbox::new(id(ANNA), vec![]));
    assert_eq!(merge(&old, &mut apart), []);
    assert_eq!(folders(&apart, ANNA), folders(&old, ANNA));
    assert_eq!(apart.mailbox(ANNA).settings, old.mailbox(ANNA).settings);
}

fn created_again() -> World {
    let mut apart = World { now_ms: 9_000, ..World::default() };
    act(&mut apart, CreateMailbox { jump: 7, ..CreateMailbox::new(id(ANNA), vec![]) });
    apart
}

#[test]
fn a_withdrawal_in_a_mailbox_that_was_created_again_reaches_the_folders_that_return() {
    let (mut old, _) = parted();
    for who in ["bob", "cat", "dan", "eve"] {
        act(&mut old, grant(INBOX, who, "lrw"));
        act(&mut old, grant(ARCHIVE, who, "lrw"));
    }
    act(&mut old, create_folder(ANNA, 0, "Work"));
    act(&mut old, grant(3, "dan", "lrw"));
    act(&mut old, grant(3, "eve", "lrw"));
    act(&mut old, create_folder(ANNA, 3, "Deep"));
    let mut apart = created_again();
    for who in ["bob", "cat", "dan"] {
        act(&mut apart, grant(INBOX, who, ""));
    }
    act(&mut apart, create_folder(ANNA, 0, "Work"));
    let all = query::list_folders(&apart.view, id(ANNA), None, 9).unwrap().items;
    let work = all.iter().find(|it| it.name == "Work").unwrap().id;
    act(&mut apart, grant(INBOX, "cat", "lr"));
    act(&mut apart, grant(work, "dan", "lr"));
    act(&mut apart, grant(work, "eve", ""));
    for _ in 0..2 {
        merge(&old, &mut apart);
        let expected = ["/Archive eve=lrw", "/INBOX cat=lr eve=lrw", "/Work dan=lr", "Work/Deep"];
        assert_eq!(folders(&apart, ANNA), expected);
    }
}

/// Sets a right in the folders with `top` among their ancestors, or only in that folder.
fn share(world: &mut World, top: Option<&str>, descends: bool, (who, letters): (&str, &str)) {
    let all = query::list_folders(&world.view, id(ANNA), None, 100).unwrap().items;
    for folder in &all {
        let parent = |it: &&query::Folder| all.iter().find(|up| descends && up.id == it.parent);
        let mut ancestors = std::iter::successors(Some(folder), parent);
        if ancestors.any(|it| top.is_none_or(|top| it.name == top)) {
            act(world, grant(folder.id, who, letters));
        }
    }
}

#[test]
fn no_folder_returns_wider_than_if_the_commands_of_the_outage_had_seen_it() {
    for seed in 0..150_u64 {
        let mut dice = seed;
        let mut pick = |of: usize| {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (dice >> 33) as usize % of
        };
        let list = |it: &World| query::list_folders(&it.view, id(ANNA), None, 100).unwrap().items;
        let (mut old, serving) = parted_after(Vec::new());
        let mut serving = if seed % 2 == 0 { serving } else { created_again() };
        for step in 0..4 {
            let parent = list(&old).get(pick(step + 4)).map_or(0, |it| it.id);
            act(&mut old, create_folder(ANNA, parent, &format!("lost{step}")));
        }
        share(&mut old, None, true, ("bob", "lrw"));
        let mut informed = old.clone();
        for step in 0..6 {
            if pick(5) == 0 {
                for world in [&mut serving, &mut informed] {
                    act(world, create_folder(ANNA, 0, &format!("new{step}")));
                }
            }
            let all = list(&serving);
            let top = all.get(pick(all.len() + 1)).map(|it| it.name.as_str());
            let right = (["bob", "-bob"][pick(2)], ["", "l", "lr", "lrw"][pick(4)]);
            let descends = pick(2) == 0;
            for world in [&mut serving, &mut informed] {
                share(world, top, descends, right);
            }
        }
        merge(&old, &mut serving);
        for folder in list(&serving) {
            let known = list(&informed).into_iter().find(|it| it.name == folder.name).unwrap();
            let has = rights_of(&serving, ANNA, folder.id);
            let most = rights_of(&informed, ANNA, known.id);
            assert!(rights::is_within(&has, &most), "seed {seed}, {}: {has:?}", folder.name);
        }
    }
}

#[test]
fn stamps_of_removed_values_are_bounded_and_go_with_their_folder() {
    let (mut world, _) = parted();
    for number in 0..2_100 {
        act(&mut world, grant(ARCHIVE, &format!("user{number}"), "l"));
        act(&mut world, grant(ARCHIVE, &format!("user{number}"), ""));
    }
    assert_eq!(world.rows(table::PROPERTY), 2_001);
    act(&mut world, DeleteFolder::new(id(ANNA), ARCHIVE));
    assert_eq!(world.rows(table::PROPERTY), 0);
}

fn draw(world: &mut World, dice: &mut u64, step: u64) {
    *dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    let pick = |shift: u32, of: usize| (*dice >> shift) as usize % of;
    let all = query::list_folders(&world.view, id(ANNA), None, 100).unwrap().items;
    let folder = all[pick(50, all.len())].id;
    let operation: Operation = match pick(33, 8) {
        0 => quota(1_000_000 + step).into(),
        1 => rename(folder, &format!("renamed{step}")).into(),
        2 => create_folder(ANNA, folder, &format!("new{step}")).into(),
        3 => subscribe(["Archive", "Other/x", "Other/y"][pick(40, 3)], pick(44, 2) == 0).into(),
        4 => append(ANNA, folder, &format!("m{step}")).into(),
        _ => grant(folder, ["bob", "-bob", "anyone"][pick(40, 3)], ["", "l", "lr"][pick(44, 3)])
            .into(),
    };
    act(world, operation);
}

/// A copy that lags may return first or last.
#[test]
fn what_only_the_lost_site_changed_is_all_carried() {
    for seed in 0..150_u64 {
        let (mut old, mut serving) = parted_after(vec![grant(ARCHIVE, "bob", "lr").into()]);
        let (mut dice, mut behind) = (seed, old.clone());
        for step in 0..24 {
            draw(&mut old, &mut dice, step);
            if step == 12 {
                behind = old.clone();
            }
        }
        let order = if seed % 2 == 0 { [&behind, &old] } else { [&old, &behind] };
        assert_eq!(order.map(|copy| merge(copy, &mut serving)), [[], []], "seed {seed}");
        assert_eq!(folders(&serving, ANNA), folders(&old, ANNA), "seed {seed}");
        assert_eq!(shown(&serving), shown(&old), "seed {seed}");
        assert_eq!(serving.mailbox(ANNA).settings, old.mailbox(ANNA).settings, "seed {seed}");
    }
}

#[test]
fn no_entry_that_a_site_narrowed_is_wider_after_the_merge_and_a_repetition_changes_nothing() {
    let bits = |world: &World, folder, identifier: &str| {
        let entry = rights_of(world, ANNA, folder)
            .entries
            .into_iter()
            .find(|it| it.identifier == identifier);
        entry.map_or(0, |it| it.rights)
    };
    for seed in 0..150_u64 {
        let shared = [INBOX, ARCHIVE].map(|folder| grant(folder, "bob", "lr").into());
        let (mut old, mut serving) = parted_after(shared.into());
        let mut dice = seed;
        for step in 0..12 {
            draw(&mut old, &mut dice, step);
            draw(&mut serving, &mut dice, step);
        }
        let before = serving.clone();
        let listed = merge(&old, &mut serving);
        for folder in [INBOX, ARCHIVE] {
            let [one, other, now] = [&old, &before, &serving].map(|it| bits(it, folder, "bob"));
            let [one_denies, other_denies, denies] =
                [&old, &before, &serving].map(|it| bits(it, folder, "-bob"));
            assert_eq!((now, denies), (one & other, one_denies | other_denies), "seed {seed}");
        }
        let merged = (folders(&serving, ANNA), shown(&serving));
        assert_eq!(merge(&old, &mut serving), listed, "seed {seed}");
        assert_eq!((folders(&serving, ANNA), shown(&serving)), merged, "seed {seed}");
    }
}
