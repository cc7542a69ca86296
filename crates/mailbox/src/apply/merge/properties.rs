//! Takes over the settings, rights, folder names, subscriptions and scripts that an old copy has changed.
//!
//! | changed here too | what happens |
//! | --- | --- |
//! | no | the old value is taken, but a hold is never lifted |
//! | a hold | it stays if either side has it |
//! | rights | only what both sides allow remains |
//! | a script | the later stamp wins, and the other text is kept as an inactive script |
//! | anything else | the later stamp wins, and a value without one is older |
//!
//! Mod-sequences tell which side has changed a value, so clocks matter only if both have. Every old value that is not
//! the result is reported.
#![deny(clippy::wildcard_enum_match_arm)]

mod inherited;

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Stamp};

use super::{Merge, Result};
use crate::apply::{access, folder_update, live_mailbox, mailbox, scripts, stamps, subscription};
use crate::command::{
    ChangeScript, FlagAction, MergeProperties, OldValue, ScriptChange, SetRights, UpdateFolder,
    UpdateMailbox, id_bytes,
};
use crate::keys::{self, IdHash};
use crate::limits;
use crate::properties::{self, OF_MAILBOX, Property, UNNAMED, Value, Values};
use crate::records::{FolderProfile, MergedRecord, PropertyRecord, RightsTable, SubscribedName};
use crate::response::{PropertiesMerged, Reason, Rejection, Unmerged, UnmergedKind};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

pub(in crate::apply) fn merge<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    old: &MergeProperties,
) -> Result<PropertiesMerged, V> {
    limits::MESSAGES_PER_COMMAND.check(old.values.len())?;
    let mut merge = Merge::open(transaction, &old.mailbox_id)?;
    let mut answer = PropertiesMerged::default();
    let key = progress_key(merge.mailbox, old);
    let known = merge.transaction.get::<MergedRecord>(&key)?;
    if known.is_none() && old.folder != OF_MAILBOX && !old.is_deleted {
        merge.narrow_to_ancestors(old)?;
    }
    let Some(group) = merge.group(old)? else { return Ok(answer) };
    let through = known.map_or(0, |known| known.through);
    if old.is_deleted {
        if through != u64::MAX {
            merge.make_private(old, &group.values)?;
            let record = MergedRecord { through: u64::MAX, ..MergedRecord::default() };
            merge.transaction.put(&key, &record);
        }
        answer.unmerged.push(Unmerged::new(UnmergedKind::FolderDeletion, old.folder));
        return Ok(answer);
    }
    if old.modseq < through {
        return Ok(answer);
    }
    let mut taken = Vec::new();
    for value in old.values.iter().cloned().chain(withdrawn(old, &group.values)) {
        let (kind, name) = parse(old, &value)?;
        let here = merge.here(old, &group, (kind, name))?;
        let is_repeat = value.modseq <= through;
        let wanted = if is_repeat && here.is_changed {
            here.value.clone()
        } else {
            decide(old, &value, kind, &here)
        };
        let is_set = wanted == here.value || merge.set(old.folder, kind, &here.value, &wanted)?;
        if is_set && wanted != here.value && !here.is_changed {
            taken.push((keys::property(merge.mailbox, old.folder, kind, &name), value.stamp));
        }
        answer.collided |= !is_set;
        if kind == Property::Script && here.is_changed && !is_repeat && here.value != value.value {
            let loser = if is_set && wanted == value.value { &here.value } else { &value.value };
            if loser.number != 0 {
                scripts::keep_beside(
                    merge.transaction,
                    merge.mailbox,
                    &loser.text,
                    &loser.content,
                )?;
            }
        }
        // Without a stamp, a subscribed name was probably not changed at all.
        let is_guess = kind == Property::SubscribedName && value.stamp == Stamp::default();
        let is_inherited = kind == Property::Right && merge.differs_by_inheritance(old)?;
        if (!is_set || wanted != value.value) && !is_guess && !is_inherited {
            answer.unmerged.extend(unmerged(old.folder, kind, value.value, here.value));
        }
    }
    if old.folder != OF_MAILBOX {
        merge.narrow_own_subfolders(old, &group.values)?;
    }
    stamps::write(merge.transaction, merge.mailbox)?;
    for (key, stamp) in taken {
        if let Some(record) = merge.transaction.get::<PropertyRecord>(&key)? {
            let merged_from = Some(old.common.modseq);
            merge.transaction.put(&key, &PropertyRecord { stamp, merged_from, ..record });
        }
    }
    merge.transaction.put(&key, &MergedRecord { through: old.modseq, ..MergedRecord::default() });
    Ok(answer)
}

/// The row that says how far this group of the old copy has been merged.
fn progress_key(mailbox: MailboxId, old: &MergeProperties) -> Bytes {
    let numbers = [old.origin_ms, old.common.modseq, old.folder.into(), old.part.into()];
    keys::merged(mailbox, &[b"properties", &numbers.map(u64::to_be_bytes).concat()])
}

/// A group of properties before the command.
struct Group {
    values: Values,
    unstamped_modseq: u64,
    /// Changes up to this mod-sequence are not this side's own.
    untouched_through: u64,
}

/// One property on this side.
struct Here {
    value: Value,
    stamp: Stamp,
    is_changed: bool,
}

fn parse(
    old: &MergeProperties,
    value: &OldValue,
) -> core::result::Result<(Property, IdHash), Rejection> {
    let kind = u8::try_from(value.kind).ok().and_then(Property::of);
    let fits = |kind: &Property| match kind {
        Property::Coverage => false,
        Property::FolderName | Property::FolderUse | Property::Subscription | Property::Right => {
            old.folder != OF_MAILBOX
        }
        Property::QuotaBytes
        | Property::QuotaMessages
        | Property::QuotaFolders
        | Property::QuotaItemsBytes
        | Property::Retention
        | Property::Hold
        | Property::Owner
        | Property::AppendLimit
        | Property::Script
        | Property::ActiveScript
        | Property::SubscribedName => old.folder == OF_MAILBOX,
    };
    let parsed = kind.filter(fits).zip(value.name_hash.as_ref().try_into().ok());
    parsed.ok_or_else(|| Rejection::new(Reason::FieldInvalid).about("values"))
}

/// The rights that only this side has, if the old copy cannot tell which ones it has withdrawn.
fn withdrawn(old: &MergeProperties, here: &Values) -> Vec<OldValue> {
    let is_listed = |name: &IdHash| old.values.iter().any(|it| it.name_hash[..] == name[..]);
    let rights = here.keys().filter(|(kind, name)| {
        old.unstamped_modseq != 0 && *kind == Property::Right && !is_listed(name)
    });
    let none = |name| OldValue::new(name, Value::default(), Stamp::default(), old.unstamped_modseq);
    rights.copied().map(none).collect()
}

fn decide(old: &MergeProperties, value: &OldValue, kind: Property, here: &Here) -> Value {
    let (theirs, ours) = (&value.value, &here.value);
    let rank = |at: Stamp| if old.ignores_eras { Stamp { era: 0, ..at } } else { at };
    match kind {
        Property::Hold => Value { number: theirs.number | ours.number, ..Value::default() },
        Property::Right if here.is_changed => {
            let text = if theirs.text.is_empty() { &ours.text } else { &theirs.text };
            // An identifier after a hyphen loses the rights that its entry has.
            match text.starts_with('-') {
                true => Value {
                    number: theirs.number | ours.number,
                    text: text.clone(),
                    ..Value::default()
                },
                false if theirs.number & ours.number == 0 => Value::default(),
                false => Value {
                    number: theirs.number & ours.number,
                    text: text.clone(),
                    ..Value::default()
                },
            }
        }
        Property::Right
        | Property::Coverage
        | Property::QuotaBytes
        | Property::QuotaMessages
        | Property::QuotaFolders
        | Property::QuotaItemsBytes
        | Property::Retention
        | Property::Owner
        | Property::AppendLimit
        | Property::FolderName
        | Property::FolderUse
        | Property::Subscription
        | Property::Script
        | Property::ActiveScript
        | Property::SubscribedName => {
            match !here.is_changed || rank(value.stamp) > rank(here.stamp) {
                true => theirs.clone(),
                false => ours.clone(),
            }
        }
    }
}

fn unmerged(folder: u32, kind: Property, old: Value, here: Value) -> Option<Unmerged> {
    let is_removal = matches!(kind, Property::Right | Property::SubscribedName | Property::Script)
        && old.number == 0;
    let text = if is_removal { here.text } else { old.text };
    Some(Unmerged { number: old.number, text, ..Unmerged::new(UnmergedKind::of(kind)?, folder) })
}

impl<V: MailboxView> Merge<'_, '_, V> {
    /// None if the folder has been deleted here.
    fn group(&mut self, old: &MergeProperties) -> Result<Option<Group>, V> {
        let (values, modseq) = if old.folder == OF_MAILBOX {
            let mailbox = live_mailbox(self.transaction, self.mailbox)?;
            (properties::of_settings(&mailbox.settings()), mailbox.settings_modseq)
        } else {
            let key = keys::folder_profile(self.mailbox, old.folder);
            let Some(profile) = self.transaction.get::<FolderProfile>(&key)? else {
                return Ok(None);
            };
            let rights =
                self.transaction.get::<RightsTable>(&keys::rights(self.mailbox, old.folder))?;
            (properties::of_folder(&profile, &rights.unwrap_or_default()), profile.modseq)
        };
        let key = keys::property(self.mailbox, old.folder, Property::Coverage, &UNNAMED);
        let coverage = self.transaction.get::<PropertyRecord>(&key)?;
        let unstamped_modseq = properties::unstamped_modseq(coverage.as_ref(), modseq);
        let untouched_through = self.replayed_through(old.common)?.max(old.common.modseq);
        Ok(Some(Group { values, unstamped_modseq, untouched_through }))
    }

    fn here(
        &mut self,
        old: &MergeProperties,
        group: &Group,
        (kind, name): (Property, IdHash),
    ) -> Result<Here, V> {
        let key = keys::property(self.mailbox, old.folder, kind, &name);
        let record = self.transaction.get::<PropertyRecord>(&key)?.unwrap_or_default();
        let own_modseq =
            if record.merged_from == Some(old.common.modseq) { 0 } else { record.modseq };
        let (value, modseq) = if kind == Property::SubscribedName {
            let key = keys::subscribed_name_by_hash(self.mailbox, &name);
            let known = self.transaction.get::<SubscribedName>(&key)?;
            (known.map(|it| properties::of_subscribed_name(&it.path).1), own_modseq)
        } else if matches!(kind, Property::Script | Property::ActiveScript) {
            let known = self.transaction.get(&keys::script_by_hash(self.mailbox, &name))?;
            (known.map(properties::of_script), own_modseq)
        } else {
            (group.values.get(&(kind, name)).cloned(), own_modseq.max(group.unstamped_modseq))
        };
        let is_changed = modseq > group.untouched_through
            || kind == Property::Right && (old.is_joined || self.is_orphan(old.folder)?);
        Ok(Here { value: value.unwrap_or_default(), stamp: record.stamp, is_changed })
    }

    /// Returns false if the value is rejected. None of these operations writes anything before it rejects.
    fn set(
        &mut self,
        folder: u32,
        kind: Property,
        before: &Value,
        value: &Value,
    ) -> Result<bool, V> {
        let (id, update) = (self.mailbox, UpdateFolder::new(self.mailbox, folder));
        let (number, text) = (value.number as u32, value.text.clone());
        let name = if text.is_empty() { before.text.clone() } else { text.clone() };
        let is_use_taken =
            kind == Property::FolderUse && self.has(&keys::special_use(id, number))?;
        let transaction = &mut *self.transaction;
        let mut change = |update| folder_update::update(transaction, &update).map(drop);
        let done = match kind {
            Property::FolderUse if is_use_taken => return Ok(false),
            Property::FolderUse => change(UpdateFolder { special_use: Some(number), ..update }),
            Property::FolderName => {
                change(UpdateFolder { parent: Some(number), name: Some(text), ..update })
            }
            Property::Subscription => {
                change(UpdateFolder { subscribed: Some(number != 0), ..update })
            }
            Property::Right => {
                let (mailbox_id, action) = (id_bytes(id), FlagAction::Replace.into());
                let set =
                    SetRights { mailbox_id, folder, identifier: name, action, rights: number };
                access::set_rights(transaction, &set).map(drop)
            }
            Property::Script | Property::ActiveScript => {
                let (change, name) = match (kind == Property::Script, number) {
                    (true, 0) => (ScriptChange::Remove, name),
                    (true, _) => (ScriptChange::Save, name),
                    (false, _) => (ScriptChange::Activate, text),
                };
                let (mailbox_id, change, text) =
                    (id_bytes(id), change.into(), value.content.clone());
                let change = ChangeScript { mailbox_id, change, name, text, activates: false };
                scripts::change(transaction, &change).map(drop)
            }
            Property::SubscribedName => subscription::merge(transaction, id, &name, number != 0),
            Property::Coverage
            | Property::QuotaBytes
            | Property::QuotaMessages
            | Property::QuotaFolders
            | Property::QuotaItemsBytes
            | Property::Retention
            | Property::Hold
            | Property::Owner
            | Property::AppendLimit => {
                let change = properties::settings_change(kind, value).unwrap_or_default();
                mailbox::update(transaction, &UpdateMailbox::new(id, change)).map(drop)
            }
        };
        match done {
            Ok(()) => Ok(true),
            Err(Stop::Rejected(_)) => Ok(false),
            Err(fault @ Stop::Fault(_)) => Err(fault),
        }
    }
}
