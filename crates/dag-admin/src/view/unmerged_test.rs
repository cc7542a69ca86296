use dag_api::admin::v1::Grant;
use dag_types::{Role, Roles};

use super::*;
use crate::manifest::FolderEntry;
use crate::rights::Rights;

fn change(kind: ChangeKind, text: &str, number: u64) -> UnmergedChange {
    let (mailbox_id, address) = ("M".into(), "a@b".into());
    let (kind, text) = (kind.code().into(), text.into());
    UnmergedChange { mailbox_id, address, kind, text, number, ..Default::default() }
}

/// The command of each line, or else its instruction.
fn remedies(changes: &[UnmergedChange], present: &Present) -> Vec<String> {
    let remedy = |line: UnmergedLine| line.command.or(line.instruction).unwrap_or_default();
    lines(changes, present).into_iter().map(remedy).collect()
}

fn command(change: UnmergedChange) -> Option<String> {
    lines(&[change], &Present::default()).remove(0).command
}

#[test]
fn no_command_restores_a_list_of_send_as_grants() {
    let grants = change(ChangeKind::Forward, "a+holdfast-send-as@b\nx@b", 0);
    let line = lines(&[grants], &Present::default()).remove(0);
    assert_eq!(line.description, "the sites disagree on who may send as a@b: x@b");
    assert_eq!(line.command, None);
}

#[test]
fn a_command_names_mailboxes_by_id_and_quotes_what_users_wrote() {
    for (kind, text, number, expected) in [
        (ChangeKind::AddressRemoval, "$x@b", 0, "mailbox remove-address M '$x@b'"),
        (ChangeKind::Address, "-x@b", 0, "mailbox add-address M -- -x@b"),
        (ChangeKind::Domain, "b.example", 1, "domain add b.example"),
        (ChangeKind::Domain, "b.example", 0, "domain remove b.example"),
        (ChangeKind::Hold, "", 0, "mailbox set-quota M --hold false"),
        (ChangeKind::Owner, "", 0, "mailbox set-quota M --owner ''"),
        (ChangeKind::DagSetting, "expunge-trash", 0, "dag set --expunge-trash 0"),
        (ChangeKind::DagSetting, "nag-after", 90_000, "dag set --nag-after 90s"),
    ] {
        assert_eq!(command(change(kind, text, number)), Some(format!("dagctl {expected}")));
    }
}

#[test]
fn a_command_is_given_only_if_it_works_in_the_present_state() {
    let taken =
        UnmergedChange { other_mailbox_id: "N".into(), ..change(ChangeKind::Address, "x@b", 0) };
    assert_eq!(
        command(taken.clone()).unwrap(),
        "dagctl mailbox remove-address N x@b && dagctl mailbox add-address M x@b"
    );
    let line = lines(std::slice::from_ref(&taken), &Present::default()).remove(0);
    assert!(line.instruction.unwrap().contains("another person"));
    let only = UnmergedChange { only_address: true, ..taken };
    let parked = UnmergedChange { address: "m@parked.holdfast.invalid".into(), ..only.clone() };
    assert_eq!(command(parked.clone()).unwrap(), "dagctl mailbox join M --into N --plan");
    for impossible in [
        only,
        UnmergedChange { other_deleted: true, ..parked },
        UnmergedChange { only_address: true, ..change(ChangeKind::AddressRemoval, "a@b", 0) },
        UnmergedChange { deleted: true, ..change(ChangeKind::QuotaBytes, "", 1) },
        UnmergedChange { address: String::new(), ..change(ChangeKind::Undeletion, "", 0) },
        change(ChangeKind::NoAddress, "", 0),
        change(ChangeKind::PrimaryAddress, "x@b", 2),
    ] {
        assert_eq!(command(impossible), None);
    }
    let next = change(ChangeKind::PrimaryAddress, "x@b", 1);
    assert_eq!(
        command(UnmergedChange { address: "a@b".into(), ..next }).unwrap(),
        "dagctl mailbox remove-address M a@b && dagctl mailbox add-address M a@b"
    );
    assert_eq!(
        command(UnmergedChange { on_hold: true, ..change(ChangeKind::Deletion, "", 0) }).unwrap(),
        "dagctl mailbox set-quota M --hold false && dagctl mailbox delete M"
    );
}

#[test]
fn a_change_of_a_mailbox_is_listed_until_it_is_in_effect() {
    let of = |folder: &str, change| UnmergedChange { folder_id: folder.into(), ..change };
    let changes = [
        change(ChangeKind::QuotaBytes, "", 5),
        of("f2", change(ChangeKind::FolderName, "R&D", 1)),
        of("f2", change(ChangeKind::Subscription, "", 1)),
        of("f3", change(ChangeKind::FolderDeletion, "", 0)),
        of("f2", change(ChangeKind::Right, "bob", 3)),
    ];
    let folder = |id: &str, path: &str| FolderEntry {
        folder_id: id.into(),
        path: path.into(),
        ..FolderEntry::default()
    };
    let folders = vec![folder("f1", "INBOX"), folder("f2", "Work"), folder("f3", "\"Old\"")];
    let mut present = Present {
        mailbox: Some(Manifest { folders, ..Manifest::default() }),
        ..Present::default()
    };
    let found = remedies(&changes, &present);
    let expected = [
        "dagctl mailbox set-quota M --storage 5",
        r#"As the user, over IMAP, after ENABLE IMAP4rev2: RENAME "Work" "INBOX/R&D""#,
        r#"As the user, over IMAP: SUBSCRIBE "Work""#,
        r#"As the user, over IMAP: DELETE "\"Old\"""#,
    ];
    assert_eq!(found[..4], expected);
    assert!(found[4].contains(r#"{"identifier":"bob","rights":"lr"}"#), "{found:?}");

    let mailbox = present.mailbox.as_mut().unwrap();
    let rights = Rights([("bob".into(), "lr".into())].into());
    mailbox.settings.quota_bytes = 5;
    mailbox.folders.truncate(1);
    mailbox.folders.push(FolderEntry { subscribed: true, rights, ..folder("f2", "INBOX/R&D") });
    assert_eq!(remedies(&changes, &present), [""; 0]);
    assert_eq!(lines(&changes, &Present::default()).len(), changes.len(), "unknown is not equal");
}

#[test]
fn the_first_grants_are_repeated_together_and_a_delegate_keeps_no_role() {
    let of = |kind, name, role: Role| change(kind, name, Roles::from(role).0.into());
    let changes = [
        of(ChangeKind::DagGrant, "ann", Role::Operator),
        of(ChangeKind::DagGrant, "bob", Role::Viewer),
        of(ChangeKind::DagRevocation, "web", Role::Delegate),
        change(ChangeKind::DagBlock, "eve", 1),
    ];
    let (first, block) = (
        "dagctl access grant ann=operator bob=viewer",
        "dagctl access block --skip name-known eve",
    );
    assert_eq!(remedies(&changes, &Present::default()), [first, first, block]);

    let grant = |name: &str, roles: &[&str], blocked| Grant {
        name: name.into(),
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        blocked,
    };
    let mut present = Present::default();
    present.access.enforced = true;
    present.access.grants = vec![
        grant("ann", &["operator"], false),
        grant("eve", &[], true),
        grant("web", &["viewer", "delegate"], false),
    ];
    let expected = [
        "dagctl access grant bob=viewer",
        "dagctl access revoke web=viewer,delegate && dagctl access grant web=viewer",
    ];
    assert_eq!(remedies(&changes, &present), expected);
}
