//! Carries a right that one side has withdrawn down to the subfolders that the other side has created since.
//!
//! Such a subfolder has inherited the right without knowing of the withdrawal. The deletion of a folder withdraws all
//! its rights, because it also removes the evidence of any earlier withdrawal.

use alloc::string::String;
use alloc::vec::Vec;

use super::{Group, Merge, Result, progress_key};
use crate::apply::{folder, stamps};
use crate::command::{CommonPast, MergeProperties};
use crate::keys::{self, IdHash, table};
use crate::limits;
use crate::properties::{Property, Value, Values};
use crate::records::{FolderName, FolderRecord, PropertyRecord};
use crate::view::MailboxView;

impl<V: MailboxView> Merge<'_, '_, V> {
    fn is_new(&mut self, folder: u32, common: CommonPast) -> Result<bool, V> {
        let record = self.transaction.get::<FolderRecord>(&keys::folder(self.mailbox, folder))?;
        Ok(record.is_some_and(|it| it.created_modseq > common.modseq))
    }

    fn values_of(&mut self, old: &MergeProperties, folder: u32) -> Result<Values, V> {
        Ok(self.group(&about(old, folder))?.map(|it| it.values).unwrap_or_default())
    }

    /// Precedes the first properties of a folder that only the old copy had. This side may have withdrawn a right
    /// above it, and that counts as its change of the new folder too. If all folders above it are new as well, a
    /// right that was set in every top-level folder counts as set for the whole mailbox. In a mailbox that was created
    /// again, only the INBOX is known to be this side's own, so it stands for them all.
    pub(super) fn narrow_to_ancestors(&mut self, old: &MergeProperties) -> Result<(), V> {
        if old.is_joined || old.folder == folder::INBOX || !self.is_new(old.folder, old.common)? {
            return Ok(());
        }
        let mut is_below_new = true;
        for (above, _) in &folder::ancestors(self.transaction, self.mailbox, old.folder)?[1..] {
            if is_below_new {
                self.narrow_to(old, &[*above])?;
                is_below_new = self.is_new(*above, old.common)?;
            }
        }
        let has = self.values_of(old, old.folder)?;
        if is_below_new && has.keys().any(|(kind, _)| *kind == Property::Right) {
            let top = self.children(folder::ROOT)?;
            let top = match old.common.modseq {
                0 => Vec::from([folder::INBOX]),
                _ => self.older(top, old.common)?,
            };
            self.narrow_to(old, &top)?;
        }
        stamps::write(self.transaction, self.mailbox)
    }

    /// Limits each right that this side has set in all of these folders to the narrowest value that it has had there.
    fn narrow_to(&mut self, old: &MergeProperties, folders: &[u32]) -> Result<(), V> {
        let mut groups = Vec::new();
        for folder in folders {
            let above = about(old, *folder);
            groups.extend(self.group(&above)?.map(|group| (above, group)));
        }
        for (above, group) in &groups {
            for narrow in [&group.values, &self.former_values(above.folder, group)?] {
                let has = self.values_of(old, old.folder)?;
                for right in restrictions(&has, narrow) {
                    if self.is_changed_in_all(&groups, right.name)? {
                        self.restrict(old.folder, &has, &right)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// The folder's properties, without the widenings of rights that this side had narrowed before.
    fn former_values(&mut self, folder: u32, group: &Group) -> Result<Values, V> {
        let all = keys::of_folder(table::PROPERTY, self.mailbox, folder);
        let most = stamps::KEPT + Property::ALL.len();
        let records = self.transaction.scan::<PropertyRecord>(&all, &keys::end_of(&all), most)?;
        let former = records.into_iter().filter_map(|(key, record)| {
            let entry = record.narrower.filter(|it| it.modseq > group.untouched_through)?.entry;
            let (number, text) = (entry.rights.into(), entry.identifier);
            Some((keys::parse_property(&key)?, Value { number, text, ..Value::default() }))
        });
        Ok(group.values.clone().into_iter().chain(former).collect())
    }

    /// Those of the folders that both sides had.
    fn older(
        &mut self,
        folders: impl IntoIterator<Item = u32>,
        common: CommonPast,
    ) -> Result<Vec<u32>, V> {
        let mut older = Vec::new();
        for folder in folders {
            older.extend((!self.is_new(folder, common)?).then_some(folder));
        }
        Ok(older)
    }

    fn children(&mut self, parent: u32) -> Result<Vec<u32>, V> {
        let from = keys::of_folder(table::FOLDER_NAME, self.mailbox, parent);
        let most = limits::FOLDERS_PER_MAILBOX.max as usize;
        let names = self.transaction.scan::<FolderName>(&from, &keys::end_of(&from), most)?;
        Ok(names.into_iter().map(|(_, name)| name.folder).collect())
    }

    fn is_changed_in_all(
        &mut self,
        groups: &[(MergeProperties, Group)],
        name: IdHash,
    ) -> Result<bool, V> {
        for (old, group) in groups {
            if !self.here(old, group, (Property::Right, name))?.is_changed {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Follows the merge of a folder's properties, which were `before`. The old copy may have withdrawn a right, and this
    /// side may have created folders below it.
    pub(super) fn narrow_own_subfolders(
        &mut self,
        old: &MergeProperties,
        before: &Values,
    ) -> Result<(), V> {
        let withdrawn = restrictions(before, &self.values_of(old, old.folder)?);
        // Without a common past, the two sides have never shared these rights.
        let applies = old.common.modseq != 0 && !withdrawn.is_empty();
        let mut parents = Vec::from_iter(applies.then_some(old.folder));
        while let Some(parent) = parents.pop() {
            for folder in self.children(parent)? {
                let is_from_old = self.has(&progress_key(self.mailbox, &about(old, folder)))?;
                if !is_from_old && self.is_new(folder, old.common)? {
                    let has = self.values_of(old, folder)?;
                    withdrawn.iter().try_for_each(|right| self.restrict(folder, &has, right))?;
                    parents.push(folder);
                }
            }
        }
        Ok(())
    }

    /// The old copy has deleted the folder, whose properties here are `has`.
    pub(super) fn make_private(&mut self, old: &MergeProperties, has: &Values) -> Result<(), V> {
        for right in restrictions(has, &Values::new()) {
            self.restrict(old.folder, has, &right)?;
        }
        self.narrow_own_subfolders(old, has)?;
        stamps::write(self.transaction, self.mailbox)
    }

    /// Whether the merge has created the folder. A right that it lacks was then withdrawn above it, which
    /// is no conflict.
    pub(super) fn differs_by_inheritance(&mut self, old: &MergeProperties) -> Result<bool, V> {
        Ok(old.common.modseq != 0 && !old.is_joined && self.is_new(old.folder, old.common)?)
    }

    fn restrict(&mut self, folder: u32, has: &Values, right: &Restriction) -> Result<(), V> {
        let number = match right.identifier.starts_with('-') {
            true => right.among(has) | right.bits,
            false => right.among(has) & !right.bits,
        };
        let value = Value { number, text: right.identifier.clone(), ..Value::default() };
        self.set(folder, Property::Right, &value, &value).map(drop)
    }
}

/// Rights that an identifier loses. For one after a hyphen, they are added to its entry.
struct Restriction {
    name: IdHash,
    identifier: String,
    bits: u64,
}

impl Restriction {
    /// The identifier's entry among a folder's properties.
    fn among(&self, values: &Values) -> u64 {
        values.get(&(Property::Right, self.name)).map_or(0, |it| it.number)
    }
}

/// What the rights of `wide` allow and those of `narrow` do not.
fn restrictions(wide: &Values, narrow: &Values) -> Vec<Restriction> {
    let surplus = |of: &Values, over: &Values, denials: bool| {
        let rights = of.iter().filter(|((kind, _), value)| {
            *kind == Property::Right && value.text.starts_with('-') == denials
        });
        let restriction = |(key, value): (&(Property, IdHash), &Value)| Restriction {
            name: key.1,
            identifier: value.text.clone(),
            bits: value.number & !over.get(key).map_or(0, |it| it.number),
        };
        rights.map(restriction).filter(|it| it.bits != 0).collect::<Vec<_>>()
    };
    surplus(wide, narrow, false).into_iter().chain(surplus(narrow, wide, true)).collect()
}

/// A command without values for another folder.
fn about(old: &MergeProperties, folder: u32) -> MergeProperties {
    let (common, origin_ms) = (old.common, old.origin_ms);
    MergeProperties { folder, common, origin_ms, ..MergeProperties::default() }
}
