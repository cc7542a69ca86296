//! The first stage of a mailbox's merge: its properties and folders, so that holds and rights apply before any
//! message is stored or expunged.
//!
//! Renames come before new folders, which may have taken the former names, and subscribed names come last. A rename
//! whose name is taken is tried again after others have succeeded.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::apply::INBOX;
use crate::command::{MergeFolder, MergeProperties, OldValue, Operation};
use crate::properties::{OF_MAILBOX, Property};
use crate::response::{FolderMerged, Outcome, Unmerged, UnmergedKind};

/// Stands for a folder that could not be made: what it holds goes where messages without a folder go.
pub(super) const NO_FOLDER: u32 = u32::MAX;

/// What is left to do. The commands have the folder IDs of the old copy until they are sent.
#[derive(Debug, Default)]
pub(super) struct Folders {
    /// The IDs that the old copy's folders have in the serving copy, as far as they are known.
    pub(super) ids: BTreeMap<u32, u32>,
    /// The folders that only the old copy has, each with its properties.
    pub(super) new: BTreeMap<u32, (MergeFolder, Option<MergeProperties>)>,
    /// Those of them whose names a folder of the serving copy had already.
    pub(super) joined: BTreeSet<u32>,
    /// The properties of the mailbox, and of the folders that both have.
    pub(super) changed: VecDeque<MergeProperties>,
    /// The two are different mailboxes, which an operator joins.
    pub(super) is_join: bool,
    /// Commands that have collided, each with its last answer.
    pub(super) collided: Vec<(MergeProperties, Vec<Unmerged>)>,
    /// Whether another command has succeeded since those were queued last.
    pub(super) has_progressed: bool,
}

enum Step {
    /// A position in [`Folders::changed`].
    Change(usize, MergeProperties),
    /// A key of [`Folders::new`].
    Create(u32, MergeFolder),
}

impl Folders {
    pub(super) fn next(&self) -> Option<Operation> {
        Some(match self.step()? {
            Step::Change(_, command) => command.into(),
            Step::Create(_, command) => command.into(),
        })
    }

    /// Takes the answer to [`Self::next`], and returns what was not applied. None if that had no command.
    pub(super) fn answered(&mut self, outcome: &Outcome) -> Option<Vec<Unmerged>> {
        let mut unmerged = Vec::new();
        match (self.step()?, outcome) {
            (Step::Change(at, _), Outcome::PropertiesMerged(merged)) if merged.collided => {
                self.collided.push((self.changed.remove(at)?, merged.unmerged.clone()));
            }
            (Step::Change(at, _), Outcome::PropertiesMerged(merged)) => {
                self.changed.remove(at);
                self.has_progressed = true;
                unmerged.clone_from(&merged.unmerged);
            }
            (Step::Change(at, sent), _) => {
                self.changed.remove(at);
                unmerged.push(match sent.folder {
                    OF_MAILBOX => Unmerged::new(UnmergedKind::Settings, OF_MAILBOX),
                    folder => Unmerged::new(UnmergedKind::FolderChange, folder),
                });
            }
            (Step::Create(old, _), Outcome::FolderMerged(merged)) => self.created(old, merged),
            (Step::Create(old, sent), _) => {
                self.new.remove(&old);
                self.ids.insert(old, NO_FOLDER);
                let failed = Unmerged::new(UnmergedKind::FolderCreation, sent.parent);
                unmerged.push(Unmerged { text: sent.name, ..failed });
            }
        }
        if self.next_change(false).is_none() && core::mem::take(&mut self.has_progressed) {
            self.changed.extend(self.collided.drain(..).map(|(command, _)| command));
        }
        if self.step().is_none() {
            unmerged.extend(self.collided.drain(..).flat_map(|(_, answer)| answer));
        }
        Some(unmerged)
    }

    /// The folder's properties follow, because a copy that lags behind may have created it with earlier ones.
    fn created(&mut self, old: u32, merged: &FolderMerged) {
        self.ids.insert(old, merged.folder);
        self.joined.extend(merged.existed.then_some(old));
        let Some((_, Some(mut command))) = self.new.remove(&old) else { return };
        if merged.existed {
            command.is_joined = self.is_join || old != INBOX;
            // What was never set there does not undo what is set here.
            command.values.retain(|it| it.value.number != 0 || it.kind == Property::Right as u32);
        }
        if old != INBOX || !command.values.is_empty() {
            self.changed.push_back(command);
        }
    }

    fn step(&self) -> Option<Step> {
        let awaited = self.changed.iter().flat_map(|it| &it.values).filter_map(parent);
        let create = |old: u32| {
            let command = &self.new.get(&old)?.0;
            let parent = *self.ids.get(&command.parent)?;
            Some(Step::Create(old, MergeFolder { parent, ..command.clone() }))
        };
        self.next_change(false)
            .or_else(|| awaited.chain(self.new.keys().copied()).find_map(create))
            .or_else(|| self.next_change(true))
    }

    /// The first command whose folders are known, among those of subscribed names or among the others.
    fn next_change(&self, of_names: bool) -> Option<Step> {
        let all = self.changed.iter().enumerate();
        all.filter(|(_, it)| (it.part != 0) == of_names).find_map(|(at, command)| {
            let folder = *self.ids.get(&command.folder)?;
            let mut command = MergeProperties { folder, ..command.clone() };
            for value in &mut command.values {
                if let Some(old) = parent(value) {
                    value.value.number = (*self.ids.get(&old)?).into();
                }
            }
            Some(Step::Change(at, command))
        })
    }
}

fn parent(value: &OldValue) -> Option<u32> {
    (value.kind == Property::FolderName as u32).then_some(value.value.number as u32)
}
