//! Narrows rights before any message is stored, in a DAG that has no properties yet.
//!
//! There, a folder that the merge creates inherits the rights of its parent, and a right that the old copy has withdrawn
//! stays. Each new or changed folder therefore loses what the old copy did not allow. Nothing is granted, so the merge
//! can be repeated in any order of old copies.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use dag_types::MailboxId;

use super::folders::{Folders, NO_FOLDER};
use crate::command::{FlagAction, Operation, ReadHistories, SetRights, id_bytes};
use crate::records::{RightsEntry, RightsTable};
use crate::response::{Outcome, Unmerged, UnmergedKind};
use crate::rights;

/// What is left to do.
#[derive(Debug, Default)]
pub(super) struct Narrowing {
    /// The old copy's rights on the folders that have not been compared yet, by their IDs there.
    pub(super) folders: BTreeMap<u32, RightsTable>,
    /// The changes for the folder that was compared last.
    pub(super) changes: VecDeque<SetRights>,
}

impl Narrowing {
    /// This comes after [`Folders::next`] has no command left.
    pub(super) fn next(&self, mailbox: MailboxId, folders: &Folders) -> Option<Operation> {
        if let Some(change) = self.changes.front() {
            return Some(change.clone().into());
        }
        let rights_on = id_of(folders, *self.folders.keys().next()?);
        let mailbox_ids = Vec::from([id_bytes(mailbox)]);
        Some(ReadHistories { mailbox_ids, emails: Vec::new(), rights_on }.into())
    }

    /// Takes the answer to [`Self::next`], and returns the conflicts. None if that had no command.
    pub(super) fn answered(
        &mut self,
        mailbox: MailboxId,
        folders: &Folders,
        outcome: &Outcome,
    ) -> Option<Vec<Unmerged>> {
        let conflict = |folder| Unmerged::new(UnmergedKind::FolderChange, folder);
        if let Some(sent) = self.changes.pop_front() {
            let is_rejected = matches!(outcome, Outcome::Rejected(_));
            return Some(is_rejected.then(|| conflict(sent.folder)).into_iter().collect());
        }
        let (old, allowed) = self.folders.pop_first()?;
        let folder = id_of(folders, old);
        if let Outcome::Histories(found) = outcome
            && let Some(has) = found.rights.as_ref().filter(|it| !rights::is_within(it, &allowed))
        {
            self.changes = changes((mailbox, folder), has, &allowed);
        }
        let takes_from_this_side = !self.changes.is_empty() && folders.joined.contains(&old);
        Some(takes_from_this_side.then(|| conflict(folder)).into_iter().collect())
    }
}

fn id_of(folders: &Folders, old: u32) -> u32 {
    *folders.ids.get(&old).unwrap_or(&NO_FOLDER)
}

/// Removes the grants that `allowed` lacks, and then adds its denials, for which that may have made room.
fn changes(
    (mailbox, folder): (MailboxId, u32),
    has: &RightsTable,
    allowed: &RightsTable,
) -> VecDeque<SetRights> {
    let is_denial = |entry: &&RightsEntry| entry.identifier.starts_with('-');
    let surplus = |entry: &RightsEntry, other: &RightsTable, action: FlagAction| SetRights {
        mailbox_id: id_bytes(mailbox),
        folder,
        identifier: entry.identifier.clone(),
        action: action.into(),
        rights: entry.rights & !rights::of_entry(other, &entry.identifier),
    };
    let grants = has.entries.iter().filter(|it| !is_denial(it));
    let removed = grants.map(|it| surplus(it, allowed, FlagAction::Remove));
    let added =
        allowed.entries.iter().filter(is_denial).map(|it| surplus(it, has, FlagAction::Add));
    removed.chain(added).filter(|it| it.rights != 0).collect()
}
