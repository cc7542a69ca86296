//! Stamps the [properties](crate::properties) that a command has changed.
//!
//! This compares the rows before and after the command, so no operation can change a value and forget its stamp.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Stamp};

use crate::keys::{self, IdHash, Table};
use crate::limits;
use crate::properties::{self, OF_MAILBOX, Property, UNNAMED, Values};
use crate::records::{FolderProfile, MailboxRecord, Marker, PropertyRecord, RightsTable};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

/// The rows that a group keeps of one kind, with those of removed values. It is twice the largest number of values.
const KEPT: usize = 2 * limits::SUBSCRIBED_NAMES.max as usize;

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
        for (kind, name) in removed.chain(set) {
            unstamped_modseq = unstamped_modseq.max(self.stamp(*kind, name)?);
        }
        let coverage =
            PropertyRecord { modseq: modseqs[1], unstamped_modseq, ..Default::default() };
        self.transaction.put(&key, &coverage);
        Ok(())
    }

    /// Returns the mod-sequence of the stamp that had to make room, or 0.
    fn stamp(&mut self, kind: Property, name: &IdHash) -> Result<u64, V> {
        let key = keys::property(self.id, self.folder, kind, name);
        let previous = self.transaction.get::<PropertyRecord>(&key)?;
        let forgotten = if previous.is_none() { self.make_room(&key)? } else { 0 };
        let now = Stamp { era: self.transaction.era, ms: self.transaction.proposed_ms };
        let stamp = now.after(previous.unwrap_or_default().stamp);
        let record = PropertyRecord { stamp, modseq: self.modseq, ..PropertyRecord::default() };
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
