//! The changes that a merge has not applied, each with the command that repeats it.

use dag_api::admin::v1::UnmergedChange;
use directory::report::ChangeKind;
use serde::Serialize;

use crate::words::{self, quoted};

const DAY_MS: u64 = 86_400_000;

/// One such change.
#[derive(Debug, Serialize)]
pub struct UnmergedLine {
    /// Null for a change of the whole DAG.
    pub mailbox_id: Option<String>,
    /// The mailbox's primary address now; null if it has been purged.
    pub address: Option<String>,
    pub kind: String,
    pub folder_id: Option<String>,
    /// The folder's path now, if it could be read.
    pub folder: Option<String>,
    /// The lost site's value, as far as it is a number.
    pub number: u64,
    /// The same, as far as it is text.
    pub text: String,
    /// What happened, for people.
    pub description: String,
    /// Null where only a mail client or the API can repeat the change.
    pub command: Option<String>,
}

/// `folder` is the path of the change's folder, if that is known.
pub fn line(change: UnmergedChange, folder: Option<String>) -> UnmergedLine {
    let name = folder
        .as_ref()
        .map_or_else(|| format!("with the ID {}", change.folder_id), |it| format!("\"{it}\""));
    let (description, command) = match ChangeKind::of_code(&change.kind) {
        Some(kind) => explain(kind, &change, &format!("the folder {name}")),
        None => ("this version of dagctl does not know this kind of change".into(), None),
    };
    let present = |text: String| Some(text).filter(|text| !text.is_empty());
    UnmergedLine {
        mailbox_id: present(change.mailbox_id),
        address: present(change.address),
        kind: change.kind,
        folder_id: present(change.folder_id),
        folder,
        number: change.number,
        text: change.text,
        description,
        command: command.map(|command| format!("dagctl {command}")),
    }
}

/// A description, and the arguments of `dagctl`.
type Explanation = (String, Option<String>);

fn explain(kind: ChangeKind, change: &UnmergedChange, folder: &str) -> Explanation {
    let UnmergedChange { mailbox_id: id, number, text, other_mailbox_id: other, .. } = change;
    let (address, messages) = (quoted(&change.address), words::messages(*number));
    let set = |what: &str, option: &str, value: String| {
        (
            format!("{what} was set to {value}"),
            Some(format!("mailbox set-quota {address} --{option} {value}")),
        )
    };
    let with = |description: &str, command: String| (description.to_owned(), Some(command));
    let plain = |description: String| (description, None);
    match kind {
        ChangeKind::Settings => plain("its settings were changed".into()),
        ChangeKind::QuotaBytes => set("the storage quota", "storage", number.to_string()),
        ChangeKind::QuotaMessages => set("the message quota", "messages", number.to_string()),
        ChangeKind::QuotaFolders => set("the folder quota", "folders", number.to_string()),
        ChangeKind::QuotaRecoverable => {
            set("the quota of recoverable items", "recoverable", number.to_string())
        }
        ChangeKind::AppendLimit => {
            set("the size limit of a message", "append-limit", number.to_string())
        }
        ChangeKind::Retention => {
            set("the retention period", "retention-days", format!("{}d", number.div_ceil(DAY_MS)))
        }
        ChangeKind::Hold => set("the litigation hold", "hold", (*number != 0).to_string()),
        ChangeKind::Owner => plain(format!("the owner was set to \"{text}\"")),
        ChangeKind::FolderName => plain(format!("{folder} was moved, or renamed to \"{text}\"")),
        ChangeKind::FolderUse => plain(format!("the special use of {folder} was changed")),
        ChangeKind::Subscription => plain(format!("{folder} was {}", subscribed(*number))),
        ChangeKind::SubscribedName => {
            plain(format!("the name \"{text}\" was {}", subscribed(*number)))
        }
        ChangeKind::Right => plain(format!("the rights of \"{text}\" on {folder} were changed")),
        ChangeKind::FolderChange => plain(format!("{folder} was changed")),
        ChangeKind::FolderDeletion => plain(format!("{folder} was deleted")),
        ChangeKind::FolderCreation => {
            plain(format!("the folder \"{text}\" could not be created; see \"Recovered\""))
        }
        ChangeKind::MessageChange => {
            plain(format!("both sites flagged, moved or expunged {messages}"))
        }
        ChangeKind::MissingMessage => with(
            &format!("{messages} could not be stored; export the old copy"),
            "site status".into(),
        ),
        ChangeKind::Account => {
            with("a change of its account gave way to a later one", format!("user show {address}"))
        }
        ChangeKind::Address if *number == 1 => with(
            &format!(
                "it had the address {text}, which has a forward here; see `dagctl forward resolve {}`",
                quoted(text)
            ),
            format!("forward remove {0} && dagctl mailbox add-address {id} {0}", quoted(text)),
        ),
        ChangeKind::Address if other.is_empty() => with(
            &format!("it had the address {text}"),
            format!("mailbox add-address {id} {}", quoted(text)),
        ),
        ChangeKind::Address if directory::address::is_parked(&change.address) => with(
            &format!(
                "its address {text} belongs to another mailbox; join them only if both are the same person's"
            ),
            format!("mailbox join {id} --into {other} --plan"),
        ),
        ChangeKind::Address => with(
            &format!("it had the address {text}, which belongs to another mailbox"),
            format!(
                "mailbox remove-address {other} {0} && dagctl mailbox add-address {id} {0}",
                quoted(text)
            ),
        ),
        ChangeKind::AddressRemoval => with(
            &format!("it did not have the address {text}"),
            format!("mailbox remove-address {id} {}", quoted(text)),
        ),
        ChangeKind::NoAddress => with(
            "the two sites together have removed all its addresses",
            format!("mailbox add-address {id} ADDRESS"),
        ),
        ChangeKind::PurgedAddress => with(
            &format!(
                "it has returned as a deleted mailbox, because another mailbox {text} was purged meanwhile"
            ),
            format!("mailbox undelete {id}"),
        ),
        ChangeKind::Deletion => with("it was deleted or purged", format!("mailbox delete {id}")),
        ChangeKind::Undeletion => with("it was not deleted", format!("mailbox undelete {id}")),
        ChangeKind::Purge => with(
            "it was purged, and is only deleted because it has a hold or newer mail",
            format!("mailbox purge {id} --apply"),
        ),
        ChangeKind::PurgedHold => with(
            &format!(
                "it was on litigation hold with {messages}, which only the old copy has; export that copy"
            ),
            "site status".into(),
        ),
        ChangeKind::Forward => {
            let words = text.lines().map(quoted).collect::<Vec<_>>().join(" ");
            match text.contains('\n') {
                true => with(
                    "a forward was set; check first whose addresses these are now",
                    format!("forward set {words}"),
                ),
                false => with("a forward was removed", format!("forward remove {words}")),
            }
        }
        ChangeKind::DagSetting => {
            let value = setting(text, *number);
            with(&format!("{text} was set to {value}"), format!("dag set --{text} {value}"))
        }
        ChangeKind::DagHook => {
            let (event, program) = text.split_once(' ').unwrap_or_default();
            let hook = format!("{} {}", quoted(event), quoted(program));
            match number {
                0 => with("a hook was removed", format!("dag hook remove {hook}")),
                _ => with("a hook was added", format!("dag hook add {hook} --limit {number}ms")),
            }
        }
    }
}

fn subscribed(number: u64) -> &'static str {
    if number == 0 { "unsubscribed" } else { "subscribed" }
}

/// A value as that option of `dagctl dag set` takes it.
fn setting(option: &str, value: u64) -> String {
    match option {
        "auto-balance" => (value != 0).to_string(),
        "copy-queue-max" | "replay-queue-max" | "snapshots-kept" => value.to_string(),
        _ if value == 0 => "0".into(),
        _ if option == "retention" || value.is_multiple_of(DAY_MS) => {
            format!("{}d", value.div_ceil(DAY_MS))
        }
        _ if value.is_multiple_of(1_000) => format!("{}s", value / 1_000),
        _ => format!("{value}ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_names_mailboxes_by_id_and_quotes_what_users_wrote() {
        let command = |kind: ChangeKind, address: &str, text: &str, number| {
            let (mailbox_id, other_mailbox_id) = ("M".into(), "N".into());
            let (kind, address, text) = (kind.code().into(), address.into(), text.into());
            let change = UnmergedChange {
                mailbox_id,
                other_mailbox_id,
                kind,
                address,
                text,
                number,
                ..Default::default()
            };
            line(change, None).command.unwrap_or_default()
        };
        let parked = "m@parked.holdfast.invalid";
        assert_eq!(
            command(ChangeKind::Address, parked, "a@b", 0),
            "dagctl mailbox join M --into N --plan"
        );
        assert_eq!(
            command(ChangeKind::AddressRemoval, "a@b", "$x@b", 0),
            "dagctl mailbox remove-address M '$x@b'"
        );
        assert_eq!(
            command(ChangeKind::Hold, "a@b", "", 0),
            "dagctl mailbox set-quota a@b --hold false"
        );
        assert_eq!(
            command(ChangeKind::DagSetting, "", "expunge-trash", 0),
            "dagctl dag set --expunge-trash 0"
        );
        assert_eq!(
            command(ChangeKind::DagSetting, "", "nag-after", 90_000),
            "dagctl dag set --nag-after 90s"
        );
        assert_eq!(command(ChangeKind::FolderDeletion, "a@b", "", 0), "");
    }
}
