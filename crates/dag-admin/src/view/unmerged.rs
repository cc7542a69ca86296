//! The changes that a merge has not applied, each with the command that repeats it.
//!
//! Each change is compared with the present state. One that is in effect is not listed, and a command is given only if it
//! works in that state.

mod access;
mod folders;
mod remedy;
mod scripts;

use dag_api::admin::v1::{ListAccessResponse, OldCopyPlace, UnmergedChange};
use dag_types::DatabaseId;
use directory::address::is_parked;
use directory::report::ChangeKind;
use serde::Serialize;

use self::remedy::{Explanation, by_hand, chain, operands, plain, with};
use crate::accounts::granted;
use crate::manifest::{Manifest, Settings};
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
    /// What a person does, instead of the command or before it.
    pub instruction: Option<String>,
    /// Null where `dagctl` cannot repeat the change, or not yet.
    pub command: Option<String>,
    /// The node that has the old copy, if the entry concerns one.
    pub node: Option<String>,
}

/// What the changes of one mailbox, or of the whole DAG, are compared with.
#[derive(Debug, Default)]
pub struct Present {
    /// None if it could not be read, or if no change [needs](needs_manifest) it.
    pub mailbox: Option<Manifest>,
    /// Empty unless a change [needs](needs_access) it.
    pub access: ListAccessResponse,
}

/// Whether a change is compared with the manifest of its mailbox. Only a live mailbox has one.
pub fn needs_manifest(change: &UnmergedChange) -> bool {
    use ChangeKind::{
        Account, Address, AddressRemoval, Forward, MessageChange, NoAddress, PrimaryAddress,
    };
    let others =
        [Account, Address, AddressRemoval, Forward, MessageChange, NoAddress, PrimaryAddress];
    !change.address.is_empty()
        && !change.deleted
        && others.iter().all(|it| it.code() != change.kind)
}

/// Whether a change is compared with the DAG's grants.
pub fn needs_access(change: &UnmergedChange) -> bool {
    use ChangeKind::{DagBlock, DagGrant, DagRevocation};
    matches!(ChangeKind::of_code(&change.kind), Some(DagGrant | DagRevocation | DagBlock))
}

/// The lines for the changes of one mailbox, or of the whole DAG, without those that are in effect.
pub fn lines(changes: &[UnmergedChange], present: &Present) -> Vec<UnmergedLine> {
    let line = |change: &UnmergedChange| {
        let Explanation { description, instruction, command } =
            match ChangeKind::of_code(&change.kind) {
                Some(kind) => explain(kind, change, changes, present)?,
                None => plain("this version of dagctl does not know this kind of change"),
            };
        let folder =
            present.mailbox.as_ref().and_then(|it| folders::with_id(it, &change.folder_id));
        let unless_empty = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Some(UnmergedLine {
            mailbox_id: unless_empty(&change.mailbox_id),
            address: unless_empty(&change.address),
            kind: change.kind.clone(),
            folder_id: unless_empty(&change.folder_id),
            folder: folder.map(|folder| folder.path.clone()),
            number: change.number,
            text: change.text.clone(),
            description,
            instruction,
            command: command.map(|command| format!("dagctl {command}")),
            node: change.old_copy.as_ref().map(|place| place.node_name.clone()),
        })
    };
    changes.iter().filter_map(line).collect()
}

/// Returns `None` if nothing is left to do.
fn explain(
    kind: ChangeKind,
    change: &UnmergedChange,
    all: &[UnmergedChange],
    present: &Present,
) -> Option<Explanation> {
    let UnmergedChange { mailbox_id: id, number, text, .. } = change;
    let (messages, mailbox) = (words::messages(*number), present.mailbox.as_ref());
    let settings = mailbox.map(|mailbox| &mailbox.settings);
    let is_gone = change.address.is_empty();
    let set = |what: &str, option: &str, value: String, is_set: &dyn Fn(&Settings) -> bool| {
        let description = format!("{what} was set to {value}");
        (!is_gone && !settings.is_some_and(is_set)).then(|| match change.deleted {
            true => by_hand(&description, "The mailbox is deleted, and cannot be changed."),
            false => with(&description, format!("mailbox set-quota {id} --{option} {value}")),
        })
    };
    let limit = |what, option, has: fn(&Settings) -> u64| {
        set(what, option, number.to_string(), &|it| has(it) == *number)
    };
    let is_held = settings.map_or(change.on_hold, |it| it.litigation_hold);
    let (lift, delete) =
        (format!("mailbox set-quota {id} --hold false"), format!("mailbox delete {id}"));
    let (undelete, purge) =
        (format!("mailbox undelete {id}"), format!("mailbox purge {id} --apply"));
    Some(match kind {
        ChangeKind::Settings => plain("its settings were changed"),
        ChangeKind::QuotaBytes => limit("the storage quota", "storage", |it| it.quota_bytes)?,
        ChangeKind::QuotaMessages => {
            limit("the message quota", "messages", |it| it.quota_messages)?
        }
        ChangeKind::QuotaFolders => {
            limit("the folder quota", "folders", |it| it.quota_folders.into())?
        }
        ChangeKind::QuotaRecoverable => {
            limit("the quota of recoverable items", "recoverable", |it| it.quota_recoverable_bytes)?
        }
        ChangeKind::AppendLimit => {
            limit("the size limit of a message", "append-limit", |it| it.append_limit_bytes)?
        }
        ChangeKind::Retention => {
            let days = number.div_ceil(DAY_MS);
            let is_set = |it: &Settings| [*number, days * DAY_MS].contains(&it.retention_ms);
            set("the retention period", "retention-days", format!("{days}d"), &is_set)?
        }
        ChangeKind::Hold => {
            let is_set = |it: &Settings| it.litigation_hold == (*number != 0);
            set("the litigation hold", "hold", (*number != 0).to_string(), &is_set)?
        }
        ChangeKind::Owner => set("the owner", "owner", quoted(text), &|it| it.owner == *text)?,
        ChangeKind::FolderName
        | ChangeKind::FolderUse
        | ChangeKind::Subscription
        | ChangeKind::SubscribedName
        | ChangeKind::Right
        | ChangeKind::FolderChange
        | ChangeKind::FolderDeletion
        | ChangeKind::FolderCreation => folders::explain(kind, change, mailbox)?,
        ChangeKind::Script | ChangeKind::ActiveScript => scripts::explain(kind, change, mailbox)?,
        ChangeKind::MessageChange => {
            let names = if change.text.is_empty() { "" } else { ", by Message-ID: " };
            plain(format!("both sites flagged, moved or expunged {messages}{names}{}", change.text))
        }
        ChangeKind::MissingMessage => {
            let description = format!("{messages} could not be stored");
            let Some(place) = &change.old_copy else { return Some(plain(description)) };
            let node = &place.node_name;
            Explanation {
                instruction: Some(format!("Stop the node {node}, and run this on its server:")),
                ..with(&description, export(&format!("{id} missing-{id} --all-folders"), place))
            }
        }
        ChangeKind::PurgedHold if *number == 0 => plain("it was on litigation hold, without mail"),
        ChangeKind::PurgedHold => by_hand(
            &format!("it was on litigation hold with {messages}, which only the old copy has"),
            "Export them with the command of its entry `missing-message`.",
        ),
        ChangeKind::DamagedCopy => damaged_copy(change),
        ChangeKind::Account => by_hand(
            "a change of its account gave way to a later one",
            "Check the account with `dagctl user show`. If the password is in doubt, set a new one.",
        ),
        ChangeKind::Address
        | ChangeKind::AddressRemoval
        | ChangeKind::PrimaryAddress
        | ChangeKind::NoAddress
        | ChangeKind::Deletion
        | ChangeKind::Purge
        | ChangeKind::UnseenMail
            if is_gone =>
        {
            return None;
        }
        ChangeKind::UnseenMail => by_hand(
            "it is deleted, and may have mail that the site that deleted it never saw",
            format!("To keep that mail, repeat `dagctl mailbox join`, or run `dagctl {undelete}`."),
        ),
        ChangeKind::Undeletion | ChangeKind::PurgedAddress if is_gone => by_hand(
            "it was not deleted, and can no longer be undeleted",
            format!("If a backup has it, use `dagctl mailbox restore {id} --from-backup`."),
        ),
        ChangeKind::Address => address(change),
        ChangeKind::AddressRemoval => {
            let description = format!("it did not have the address {text}");
            match change.only_address {
                true => by_hand(&description, give_address("It has no other address.", id)),
                false => with(&description, readdress("remove", id, text)),
            }
        }
        ChangeKind::PrimaryAddress => primary_address(change),
        ChangeKind::NoAddress => by_hand(
            "the two sites together have removed all its addresses",
            give_address("It is parked.", id),
        ),
        ChangeKind::PurgedAddress => with(
            &format!(
                "it has returned as a deleted mailbox, because another mailbox {text} was purged meanwhile"
            ),
            undelete,
        ),
        ChangeKind::Deletion if is_held => with(
            "it was deleted or purged, but has a litigation hold, which this command lifts",
            chain([lift, delete]),
        ),
        ChangeKind::Deletion => with("it was deleted or purged", delete),
        ChangeKind::Undeletion => with("it was not deleted", undelete),
        ChangeKind::Purge if is_held => with(
            "it was purged, and is only deleted because of a litigation hold, which this command lifts",
            chain([undelete, lift, delete, purge]),
        ),
        ChangeKind::Purge => with(
            "it was purged, and is only deleted because it may have mail that the lost site never saw",
            purge,
        ),
        ChangeKind::Forward if let Some(address) = text.lines().next().and_then(granted) => {
            let (users, word) = (operands(text.lines().skip(1)), operands([address.as_str()]));
            let instruction = format!(
                "Check `dagctl user send-as list`. A user who is missing there may have been \
                 withdrawn by either site. If not: dagctl user send-as add USER {word}"
            );
            by_hand(
                &format!("the sites disagree on who may send as {address}: {users}"),
                instruction,
            )
        }
        ChangeKind::Forward => {
            let words = operands(text.lines());
            match text.contains('\n') {
                true if *number == 1 => by_hand(
                    &format!("a forward was set: {words}"),
                    "One of these addresses may now be another person's. Set the forward only \
                     with the present addresses of the people for whom it was meant.",
                ),
                true => with("a forward was set", format!("forward set {words}")),
                false => with("a forward was removed", format!("forward remove {words}")),
            }
        }
        ChangeKind::Domain => {
            let name = operands([text.as_str()]);
            match number {
                0 => with(
                    "a domain was removed, which is possible only if no account or forward uses it",
                    format!("domain remove {name}"),
                ),
                _ => with("a domain was added", format!("domain add {name}")),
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
        ChangeKind::DagGrant => access::grant(change, all, &present.access)?,
        ChangeKind::DagRevocation => access::revocation(change, &present.access)?,
        ChangeKind::DagBlock => access::block(change, &present.access)?,
    })
}

/// An address that the mailbox did not get.
fn address(change: &UnmergedChange) -> Explanation {
    let UnmergedChange { mailbox_id: id, text, other_mailbox_id: other, .. } = change;
    let (add, parked) = (readdress("add", id, text), is_parked(&change.address));
    let unpark = parked.then(|| readdress("remove", id, &change.address));
    let taken = format!("it had the address {text}, which belongs to the mailbox {other}");
    let caution = "That may be another person, whose new mail this one would then receive. Move the \
                   address only if it was meant for this mailbox; otherwise leave the entry.";
    if other.is_empty() && change.number == 1 {
        let description = format!(
            "it had the address {text}, which has a forward here; see `dagctl forward resolve {}`",
            quoted(text)
        );
        let remove = format!("forward remove {}", operands([text.as_str()]));
        with(&description, chain([remove, add].into_iter().chain(unpark)))
    } else if other.is_empty() {
        with(&format!("it had the address {text}"), chain([add].into_iter().chain(unpark)))
    } else if parked && !change.other_deleted {
        with(
            &format!("{taken}; join them only if both are the same person's"),
            format!("mailbox join {id} --into {other} --plan"),
        )
    } else if change.only_address {
        let why = format!("{caution} That mailbox has no other address.");
        by_hand(&taken, give_address(&why, other))
    } else {
        let command = chain([readdress("remove", other, text), add].into_iter().chain(unpark));
        Explanation { command: Some(command), ..by_hand(&taken, caution) }
    }
}

/// The first address is the primary one, and one that is added again is the last. `number` counts those before `text`.
fn primary_address(change: &UnmergedChange) -> Explanation {
    let UnmergedChange { mailbox_id: id, address, text, .. } = change;
    let description = format!("its primary address was {text}");
    match (change.deleted, change.number) {
        (true, _) => by_hand(&description, "The mailbox is deleted, and cannot be changed."),
        (false, 1) => {
            with(&description, chain(["remove", "add"].map(|verb| readdress(verb, id, address))))
        }
        (false, _) => by_hand(
            &description,
            format!(
                "Remove the addresses that precede it with `dagctl mailbox remove-address {id}`, and \
                 add them again. An alias loses its forward when it is removed."
            ),
        ),
    }
}

fn readdress(verb: &str, id: &str, address: &str) -> String {
    format!("mailbox {verb}-address {id} {}", operands([address]))
}

fn give_address(why: &str, id: &str) -> String {
    format!("{why} Choose one for `dagctl mailbox add-address {id}`, and list the changes again.")
}

fn damaged_copy(change: &UnmergedChange) -> Explanation {
    let cause = format!("the old copy {} could not be read in full", change.text);
    match (DatabaseId(change.number), &change.old_copy) {
        (DatabaseId::CONTROL, _) => by_hand(
            &format!("{cause}, so changes of settings and roles may be missing from this list"),
            "They are not merged. Check `dagctl dag settings` and `dagctl access list`.",
        ),
        (DatabaseId::DIRECTORY, _) | (_, None) => by_hand(
            &format!("{cause}, so changes of addresses and accounts may be missing"),
            "Check them, unless another node of its site had a readable copy.",
        ),
        (_, Some(place)) => by_hand(
            &format!("{cause}, so mail may be missing"),
            format!(
                "What is readable of it has been merged. Unless another copy had the rest, \
                 restore that from the backup. The files stay in {} until they are released.",
                quoted(&place.directory)
            ),
        ),
    }
}

fn export(what: &str, place: &OldCopyPlace) -> String {
    let (root, copy) = (quoted(&place.data_directory), quoted(&place.directory));
    format!("mail export {what} --form maildir --from-data-dir {root} --database-dir {copy}")
}

/// A value as that option of `dagctl dag set` takes it.
fn setting(option: &str, value: u64) -> String {
    match option {
        "auto-balance" | "asynchronous" => (value != 0).to_string(),
        "copy-queue-max" | "replay-queue-max" | "snapshots-kept" | "quota" => value.to_string(),
        _ if value == 0 => "0".into(),
        _ if option == "retention" || value.is_multiple_of(DAY_MS) => {
            format!("{}d", value.div_ceil(DAY_MS))
        }
        _ if value.is_multiple_of(1_000) => format!("{}s", value / 1_000),
        _ => format!("{value}ms"),
    }
}

#[cfg(test)]
#[path = "unmerged_test.rs"]
mod tests;
