//! Properties: the small values that a user or an operator owns, each with the stamp of its last change.
//!
//! Settings, rights, subscriptions and folder names stay in their own records. From command version 12, each change
//! of one also writes a [`PropertyRecord`], so that a merge can tell which site changed which value. A removed right or
//! subscription keeps its row, whose key has only a hash of the name.
//!
//! Properties come in groups: those of the mailbox itself, and those of each folder. [`Property::Coverage`] tells how
//! far a group's changes have stamps. Any value of the group may have been changed by an earlier one.
#![deny(clippy::wildcard_enum_match_arm)]

use alloc::collections::BTreeMap;
use alloc::string::String;

use prost::Message;

use crate::command::SettingsChange;
use crate::keys::{self, IdHash};
use crate::records::{FolderProfile, MailboxSettings, PropertyRecord, RightsTable, ScriptRecord};

/// In the place of a folder: the group of the mailbox itself.
pub const OF_MAILBOX: u32 = 0;
/// In the place of a name's hash, for the kinds of which a group has only one.
pub(crate) const UNNAMED: IdHash = [0; 16];

dag_types::kinds! {
    /// A kind of property.
    pub enum Property {
        Coverage = 0, "Extent of the stamps" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::Derived, restore: Restore::AsSaved, export: Export::Derived, audit: Audit::Internal,
        }
        QuotaBytes = 1, "Storage quota" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        QuotaMessages = 2, "Message quota" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        QuotaFolders = 3, "Folder quota" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        QuotaItemsBytes = 4, "Quota of recoverable items" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        Retention = 5, "Retention period" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        Hold = 6, "Litigation hold" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::Own("A hold from either site wins. A merge never lifts one."),
            restore: Restore::Own("As saved, but a later hold stays."), export: Export::Manifest, audit: Audit::Staff,
        }
        Owner = 7, "Owner" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        AppendLimit = 8, "Size limit of a message" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        FolderName = 9, "Name and parent of a folder" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::Own("The later change wins, unless the name is taken."),
            restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        FolderUse = 10, "Special use of a folder" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::Own("The later change wins, unless the use is taken."),
            restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        Subscription = 11, "Subscription of a folder" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        Right = 12, "Rights of one identifier on a folder" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::Own("If both sites changed them, only what both allow remains. A withdrawal also reaches the subfolders that the other site has created since. The deletion of a folder withdraws all its rights."),
            restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        SubscribedName = 13, "Subscribed name without a folder" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        Script = 14, "Sieve script" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::Own("The later change wins. The other edit is kept as an inactive script."),
            restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
        ActiveScript = 15, "Choice of the active script" {
            key: Key::Mailbox(21), record: PropertyRecord, since: 4, expiry: Expiry::Never,
            merge: Merge::LaterWins, restore: Restore::AsSaved, export: Export::Manifest, audit: Audit::Staff,
        }
    }
}

/// The value of a property. A right or a subscription that does not exist has the default.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Value {
    /// A setting, a truth value, the bits of rights, or the parent of a folder.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The owner, the name of a folder, the identifier that has rights, a subscribed path, or the name of a script.
    #[prost(string, tag = "2")]
    pub text: String,
    /// The text of a script.
    #[prost(string, tag = "3")]
    pub content: String,
}

/// The values of a group, by their kinds and the hashes of their names.
pub(crate) type Values = BTreeMap<(Property, IdHash), Value>;

fn unnamed(kind: Property, number: impl Into<u64>, text: &str) -> ((Property, IdHash), Value) {
    ((kind, UNNAMED), Value { number: number.into(), text: text.into(), content: String::new() })
}

fn named(kind: Property, number: u64, text: &str) -> ((Property, IdHash), Value) {
    ((kind, keys::hash_id(text)), Value { number, text: text.into(), content: String::new() })
}

/// The value of a row of the table of scripts.
pub(crate) fn of_script(script: ScriptRecord) -> Value {
    Value { number: 1, text: script.name, content: script.text }
}

pub(crate) fn of_settings(settings: &MailboxSettings) -> Values {
    let MailboxSettings {
        quota_bytes,
        quota_messages,
        quota_folders,
        quota_items_bytes,
        retention_ms,
        litigation_hold,
        owner,
        append_limit,
    } = settings;
    Values::from([
        unnamed(Property::QuotaBytes, *quota_bytes, ""),
        unnamed(Property::QuotaMessages, *quota_messages, ""),
        unnamed(Property::QuotaFolders, *quota_folders, ""),
        unnamed(Property::QuotaItemsBytes, *quota_items_bytes, ""),
        unnamed(Property::Retention, *retention_ms, ""),
        unnamed(Property::Hold, *litigation_hold, ""),
        unnamed(Property::Owner, 0_u64, owner),
        unnamed(Property::AppendLimit, *append_limit, ""),
    ])
}

pub(crate) fn of_folder(profile: &FolderProfile, rights: &RightsTable) -> Values {
    let FolderProfile { parent, name, special_use, subscribed, modseq: _ } = profile;
    let mut values = Values::from([
        unnamed(Property::FolderName, *parent, name),
        unnamed(Property::FolderUse, *special_use, ""),
        unnamed(Property::Subscription, *subscribed, ""),
    ]);
    let rights = rights.entries.iter();
    values.extend(rights.map(|it| named(Property::Right, it.rights.into(), &it.identifier)));
    values
}

pub(crate) fn of_subscribed_name(path: &str) -> ((Property, IdHash), Value) {
    named(Property::SubscribedName, 1, path)
}

/// The change that gives a setting this value; none for the other kinds.
pub fn settings_change(kind: Property, value: &Value) -> Option<SettingsChange> {
    let (mut change, number) = (SettingsChange::default(), Some(value.number));
    match kind {
        Property::QuotaBytes => change.quota_bytes = number,
        Property::QuotaMessages => change.quota_messages = number,
        Property::QuotaFolders => change.quota_folders = Some(value.number as u32),
        Property::QuotaItemsBytes => change.quota_items_bytes = number,
        Property::Retention => change.retention_ms = number,
        Property::Hold => change.litigation_hold = Some(value.number != 0),
        Property::Owner => change.owner = Some(value.text.clone()),
        Property::AppendLimit => change.append_limit = number,
        Property::Coverage
        | Property::FolderName
        | Property::FolderUse
        | Property::Subscription
        | Property::Right
        | Property::Script
        | Property::ActiveScript
        | Property::SubscribedName => return None,
    }
    Some(change)
}

/// The mod-sequence of a group's last change without a stamp. `modseq` is that of its last change of any sort.
pub(crate) fn unstamped_modseq(coverage: Option<&PropertyRecord>, modseq: u64) -> u64 {
    coverage.filter(|it| it.modseq == modseq).map_or(modseq, |it| it.unstamped_modseq)
}
