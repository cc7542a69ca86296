//! The changes of folders, subscriptions and rights. `dagctl` repeats none of them, so each gets its IMAP command or its
//! call of the API.

use dag_api::admin::v1::UnmergedChange;
use dag_client::v1::SpecialUse;
use directory::report::ChangeKind;
use mailbox::rights;
use serde_json::{Value, json};

use super::remedy::{Explanation, by_hand, plain};
use crate::manifest::{FolderEntry, Manifest};

/// Returns `None` if the change is in effect, or if its folder has been deleted since.
pub(super) fn explain(
    kind: ChangeKind,
    change: &UnmergedChange,
    mailbox: Option<&Manifest>,
) -> Option<Explanation> {
    let UnmergedChange { folder_id, number, text, .. } = change;
    let folder = mailbox.and_then(|mailbox| with_id(mailbox, folder_id));
    let name = folder.map_or_else(
        || format!("the folder with the ID {folder_id}"),
        |folder| format!("the folder \"{}\"", folder.path),
    );
    let (verb, done) =
        if *number == 0 { ("UNSUBSCRIBE", "unsubscribed") } else { ("SUBSCRIBE", "subscribed") };
    let letters = rights::letters(*number as u32);
    let description = match kind {
        ChangeKind::FolderName if folder.is_some_and(|it| it.path.starts_with("Recovered/")) => {
            format!("{name} could not be put where the lost site had it as \"{text}\"")
        }
        ChangeKind::FolderName => format!("{name} was moved, or renamed to \"{text}\""),
        ChangeKind::FolderUse => format!("the special use of {name} was changed"),
        ChangeKind::Subscription => format!("{name} was {done}"),
        ChangeKind::SubscribedName => format!("the name \"{text}\" was {done}"),
        ChangeKind::Right => {
            format!("the rights of \"{text}\" on {name} were set to \"{letters}\"")
        }
        ChangeKind::FolderDeletion => format!("{name} was deleted"),
        ChangeKind::FolderCreation => {
            format!("the folder \"{text}\" could not be created; its mail is in \"Recovered\"")
        }
        _ => format!("{name} was changed"),
    };
    let Some(mailbox) = mailbox else { return Some(plain(description)) };
    let instruction = match kind {
        ChangeKind::SubscribedName => {
            let is_subscribed = mailbox.subscribed_names.contains(text)
                || with_path(mailbox, text).is_some_and(|folder| folder.subscribed);
            (is_subscribed != (*number != 0)).then(|| imap(verb, &[text]))?
        }
        ChangeKind::FolderCreation => {
            let path = below(folder, text);
            with_path(mailbox, &path).is_none().then(|| imap("CREATE", &[&path]))?
        }
        ChangeKind::FolderName => {
            let path = below(with_id(mailbox, &format!("f{number}")), text);
            let rename = (folder?.path != path).then_some([folder?.path.as_str(), &path])?;
            after(with_path(mailbox, &path), "has that name", imap("RENAME", &rename))
        }
        ChangeKind::Subscription => {
            let FolderEntry { path, subscribed, .. } = folder?;
            (*subscribed != (*number != 0)).then(|| imap(verb, &[path]))?
        }
        ChangeKind::FolderDeletion => {
            let prefix = format!("{}/", folder?.path);
            let child = mailbox.folders.iter().find(|it| it.path.starts_with(&prefix));
            after(child, "is below it", imap("DELETE", &[&folder?.path]))
        }
        ChangeKind::FolderUse => {
            let wanted = SpecialUse::try_from(*number as i32).unwrap_or_default().as_str_name();
            folder.filter(|folder| folder.special_use != wanted)?;
            let other = mailbox.folders.iter().find(|it| *number != 0 && it.special_use == wanted);
            let folder = json!({"folderId": folder_id, "specialUse": wanted});
            let request = json!({"folder": folder, "updateMask": "specialUse"});
            after(other, "has that use", call("UpdateFolder", change, request))
        }
        ChangeKind::Right => {
            folder.filter(|it| it.rights.0.get(text).map_or("", String::as_str) != letters)?;
            let (entry, operation) =
                (json!({"identifier": text, "rights": letters}), "RIGHTS_OPERATION_REPLACE");
            let request = json!({"folderId": folder_id, "entry": entry, "operation": operation});
            call("SetFolderRights", change, request)
        }
        _ => return Some(plain(description)),
    };
    Some(by_hand(&description, instruction))
}

pub(super) fn with_id<'m>(mailbox: &'m Manifest, id: &str) -> Option<&'m FolderEntry> {
    mailbox.folders.iter().find(|folder| folder.folder_id == id)
}

fn with_path<'m>(mailbox: &'m Manifest, path: &str) -> Option<&'m FolderEntry> {
    mailbox.folders.iter().find(|folder| folder.path == path)
}

/// The path is at the top level if the parent is gone.
fn below(parent: Option<&FolderEntry>, name: &str) -> String {
    parent.map_or_else(|| name.to_owned(), |parent| format!("{}/{name}", parent.path))
}

/// Names the folder that is in the way of an instruction, if there is one.
fn after(obstacle: Option<&FolderEntry>, why: &str, instruction: String) -> String {
    match obstacle {
        Some(folder) => format!("First change \"{}\", which {why}. {instruction}", folder.path),
        None => instruction,
    }
}

fn imap(verb: &str, paths: &[&str]) -> String {
    let quoted = |path: &&str| format!(" \"{}\"", path.replace('\\', r"\\").replace('"', "\\\""));
    // IMAP4rev1 has its own encoding for these names.
    let needs_utf8 = paths.iter().any(|path| !path.is_ascii() || path.contains('&'));
    let enable = if needs_utf8 { ", after ENABLE IMAP4rev2" } else { "" };
    format!(
        "As the user, over IMAP{enable}: {verb}{}",
        paths.iter().map(quoted).collect::<String>()
    )
}

fn call(method: &str, change: &UnmergedChange, mut request: Value) -> String {
    request["mailbox"] = json!({"mailboxId": change.mailbox_id});
    request["requestId"] = uuid::Uuid::new_v4().to_string().into();
    format!("Call {method} of the API: {request}")
}
