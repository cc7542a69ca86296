//! Stamps the [properties](crate::properties) that a command has changed.
//!
//! This compares the rows before and after the command, so no operation can change a value and forget its stamp.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Stamp};

use crate::command::{Operation, PROPERTIES_MERGE, ScriptChange};
use crate::keys::{self, IdHash, Table};
use crate::properties::{self, OF_MAILBOX, Property, UNNAMED, Value, Values};
use crate::records::{
    FolderProfile, FormerRight, MailboxRecord, Marker, PropertyRecord, RightsEntry, RightsTable,
};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{limits, lost_numbers};

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

/// The rows that a group keeps of one kind, with those of removed values. It is twice the largest number of values.
pub(super) const KEPT: usize = 2 * limits::SUBSCRIBED_NAMES.max as usize;

pub(super) fn write<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
) -> Result<(), V> {
    let key = keys::mailbox(id);
    let (Some(before), Some(after)) = transaction.versions::<MailboxRecord>(&key)? else {
        return Ok(());
    };
    let mut group = Group { transaction, id, folder: OF_MAILBOX, modseq: after.highest_modseq };
    if before.settings_modseq != after.settings_modseq {
        let values = [&before, &after].map(|it| properties::of_settings(&it.settings()));
        group.stamp_changes(values, [before.settings_modseq, after.settings_modseq])?;
    }
    for key in group.transaction.changed(Table::SubscribedName, id) {
        let name = *key.last_chunk().expect("the key ends with a hash");
        group.stamp(Property::SubscribedName, &name)?;
    }
    for key in group.transaction.changed(Table::Script, id) {
        let name = *key.last_chunk().expect("the key ends with a hash");
        group.stamp(
            if name == UNNAMED { Property::ActiveScript } else { Property::Script },
            &name,
        )?;
    }
    for key in group.transaction.changed(Table::FolderProfile, id) {
        group.folder = keys::last_u32(&key);
        match group.transaction.versions::<FolderProfile>(&key)? {
            (Some(before), Some(after)) => group.stamp_folder(&before, &after)?,
            (Some(_), None) => group.remove()?,
            // A merge takes a new folder as a whole.
            (None, _) => {}
        }
    }
    Ok(())
}

/// Whether nothing has set a property since the mailbox last lost changes. The lost site may have another value, so a
/// command that only confirms the present one must count as a change, or the merge would overrule it.
pub(super) fn awaits_confirmation<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    (folder, kind, name): (u32, Property, IdHash),
) -> Result<bool, V> {
    if transaction.version < PROPERTIES_MERGE {
        return Ok(false);
    }
    let Some((key, lost)) = lost_numbers::of_mailbox(transaction, id)?.pop() else {
        return Ok(false);
    };
    let record = transaction.get::<PropertyRecord>(&keys::property(id, folder, kind, &name))?;
    Ok(record.is_none_or(|it| it.modseq <= keys::last_u64(&key).max(lost.replayed_through)))
}

/// Follows [`write`], and stamps a right or the active script if it still [awaits confirmation](awaits_confirmation).
pub(super) fn confirm<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    operation: &Operation,
) -> Result<(), V> {
    let property @ (folder, kind, name) = match operation {
        Operation::SetRights(set) => (set.folder, Property::Right, keys::hash_id(&set.identifier)),
        Operation::ChangeScript(it) if it.activates || it.change() == ScriptChange::Activate => {
            (OF_MAILBOX, Property::ActiveScript, UNNAMED)
        }
        _ => return Ok(()),
    };
    if !awaits_confirmation(transaction, id, property)? {
        return Ok(());
    }
    let modseq = transaction.need::<MailboxRecord>(&keys::mailbox(id))?.highest_modseq;
    let mut group = Group { transaction, id, folder, modseq };
    if folder == OF_MAILBOX {
        return group.stamp(kind, &name).map(drop);
    }
    let confirmed = Values::from([((kind, name), Value::default())]);
    group.stamp_changes([Values::new(), confirmed], [modseq; 2])
}

/// The properties of a mailbox or of one of its folders.
struct Group<'t, 'v, V: MailboxView> {
    transaction: &'t mut Transaction<'v, V>,
    id: MailboxId,
    folder: u32,
    /// The mod-sequence of this command.
    modseq: u64,
}

impl<V: MailboxView> Group<'_, '_, V> {
    fn stamp_folder(&mut self, before: &FolderProfile, after: &FolderProfile) -> Result<(), V> {
        let rights =
            self.transaction.versions::<RightsTable>(&keys::rights(self.id, self.folder))?;
        let values = [(before, rights.0), (after, rights.1)]
            .map(|(profile, rights)| properties::of_folder(profile, &rights.unwrap_or_default()));
        self.stamp_changes(values, [before.modseq, after.modseq])
    }

    /// Takes the group's values and its mod-sequence, each before and after the command.
    fn stamp_changes(&mut self, [before, after]: [Values; 2], modseqs: [u64; 2]) -> Result<(), V> {
        let key = keys::property(self.id, self.folder, Property::Coverage, &UNNAMED);
        let coverage = self.transaction.get::<PropertyRecord>(&key)?;
        let mut unstamped_modseq = properties::unstamped_modseq(coverage.as_ref(), modseqs[0]);
        let removed = before.keys().filter(|name| !after.contains_key(name));
        let set = after.keys().filter(|name| before.get(name) != after.get(name));
        for property @ (kind, name) in removed.chain(set) {
            if *kind == Property::Right {
                self.remember_narrower(name, [&before, &after].map(|it| it.get(property)))?;
            }
            unstamped_modseq = unstamped_modseq.max(self.stamp(*kind, name)?);
        }
        let coverage =
            PropertyRecord { modseq: modseqs[1], unstamped_modseq, ..Default::default() };
        self.transaction.put(&key, &coverage);
        Ok(())
    }

    /// Precedes the stamp of a right. If the change widens it after a loss, a withdrawal would leave no evidence.
    fn remember_narrower(&mut self, name: &IdHash, values: [Option<&Value>; 2]) -> Result<(), V> {
        let denied = values.into_iter().flatten().find(|it| it.text.starts_with('-'));
        let [before, after] = values.map(|it| it.map_or(0, |it| it.number as u32));
        let narrowest = |one, other| if denied.is_some() { one | other } else { one & other };
        if narrowest(before, after) == after {
            return Ok(());
        }
        let key = keys::property(self.id, self.folder, Property::Right, name);
        let Some(mut record) = self.transaction.get::<PropertyRecord>(&key)? else { return Ok(()) };
        let Some((lost, _)) = lost_numbers::of_mailbox(self.transaction, self.id)?.pop() else {
            return Ok(());
        };
        let earlier = record.narrower.filter(|it| it.modseq > keys::last_u64(&lost));
        let entry = RightsEntry {
            identifier: denied.map(|it| it.text.clone()).unwrap_or_default(),
            rights: earlier.map_or(before, |it| narrowest(it.entry.rights, before)),
        };
        record.narrower = Some(FormerRight { entry, modseq: record.modseq });
        self.transaction.put(&key, &record);
        Ok(())
    }

    /// Returns the mod-sequence of the stamp that had to make room, or 0.
    fn stamp(&mut self, kind: Property, name: &IdHash) -> Result<u64, V> {
        let key = keys::property(self.id, self.folder, kind, name);
        let previous = self.transaction.get::<PropertyRecord>(&key)?;
        let forgotten = if previous.is_none() { self.make_room(&key)? } else { 0 };
        let now = Stamp { era: self.transaction.era, ms: self.transaction.proposed_ms };
        let PropertyRecord { stamp, narrower, .. } = previous.unwrap_or_default();
        let (stamp, modseq) = (now.after(stamp), self.modseq);
        let record = PropertyRecord { stamp, modseq, narrower, ..PropertyRecord::default() };
        self.transaction.put(&key, &record);
        Ok(forgotten)
    }

    fn make_room(&mut self, key: &Bytes) -> Result<u64, V> {
        let of_kind = key.slice(..key.len() - UNNAMED.len());
        let rows =
            self.transaction.scan::<PropertyRecord>(&of_kind, &keys::end_of(&of_kind), KEPT)?;
        let oldest = rows.iter().min_by_key(|(_, it)| it.modseq).filter(|_| rows.len() == KEPT);
        let Some((key, oldest)) = oldest else { return Ok(0) };
        self.transaction.remove(key);
        Ok(oldest.modseq)
    }

    fn remove(&mut self) -> Result<(), V> {
        let all = keys::of_folder(Table::Property as u8, self.id, self.folder);
        let most = KEPT + Property::ALL.len();
        let rows: Vec<(Bytes, Marker)> = self.transaction.scan(&all, &keys::end_of(&all), most)?;
        rows.iter().for_each(|(key, _)| self.transaction.remove(key));
        Ok(())
    }
}
