//! Follows the messages of one mailbox from restore point to restore point.
//!
//! A message is identified by its content and its date, because a restore gives it another email id and a client may
//! file it by uploading it again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use backup::RowChange;
use bytes::Bytes;
use dag_admin::folders::path;
use dag_admin::rights::Rights;
use dag_client::v1::{Folder, MessageMeta};
use dag_types::Millis;
use mailbox::keys::table;
use mailbox::{Fault, flags};

use super::replay::Visit;
use super::rows::{self, Rows, place_of};
use crate::restore::{Content, Original, content};

/// Receives expunged messages whose folder no restore point has.
const ORPHANS: &str = "Recovered";

/// A folder as it was called at some point.
#[derive(Debug)]
pub struct Place {
    /// Its ID and UIDVALIDITY identify it across renames.
    pub folder: Folder,
    /// Its levels, joined by `/`.
    pub path: String,
    /// What others could do with it.
    pub rights: Rights,
}

/// A message in a folder.
#[derive(Debug, Clone)]
pub struct Sighting {
    /// Where it was.
    pub place: Rc<Place>,
    /// Its flags are those of the last point that had it.
    pub message: MessageMeta,
}

/// What one restore point changed. A change of flags is none.
#[derive(Debug, Default)]
pub struct Difference {
    /// Messages that arrived, and new copies.
    pub added: Vec<Sighting>,
    /// Messages that left another folder, in their new one.
    pub moved: Vec<Sighting>,
    /// Messages that left a folder and arrived in no other.
    pub removed: Vec<Sighting>,
}

/// The messages of a mailbox at the last point that it was shown.
#[derive(Debug, Default)]
pub struct Timeline {
    places: BTreeMap<u32, Rc<Place>>,
    present: BTreeMap<(u32, u32), MessageMeta>,
}

impl Timeline {
    /// The number of messages in all folders.
    pub fn messages(&self) -> usize {
        self.present.len()
    }

    /// Moves on to the next point.
    pub fn advance(&mut self, visit: &Visit<'_>) -> Result<Difference, Fault> {
        let Visit { rows, changes: changed, .. } = *visit;
        let renames = |change: &RowChange| change.key.first() == Some(&table::FOLDER_PROFILE);
        let before = match changed.is_none_or(|changes| changes.iter().any(renames)) {
            true => Some(std::mem::replace(&mut self.places, places(rows)?)),
            false => None,
        };
        // What each slot that may have changed holds now.
        let mut slots: BTreeMap<(u32, u32), Option<MessageMeta>> = BTreeMap::new();
        if before.is_some() {
            let is_open =
                |slot: &&(u32, u32)| changed.is_none() || !self.places.contains_key(&slot.0);
            slots.extend(self.present.keys().filter(is_open).map(|slot| (*slot, None)));
        }
        if let Some(changes) = changed {
            let live = changes.iter().filter_map(|change| place_of(&change.key));
            for (folder, uid) in live.filter(|(folder, _)| self.places.contains_key(folder)) {
                slots.insert((folder, uid), rows.message(folder, uid)?);
            }
        } else {
            for folder in self.places.keys() {
                let messages = rows.messages(*folder)?.into_iter();
                slots.extend(messages.map(|message| ((*folder, message.uid), Some(message))));
            }
        }
        let (mut arrived, mut left) = (Vec::new(), Vec::new());
        for (slot, now) in slots {
            let old = match &now {
                Some(message) => self.present.insert(slot, message.clone()),
                None => self.present.remove(&slot),
            };
            if old.as_ref().map(content) != now.as_ref().map(content) {
                let seen = |places: &BTreeMap<u32, Rc<Place>>, message| Sighting {
                    place: places[&slot.0].clone(),
                    message,
                };
                left.extend(old.map(|old| seen(before.as_ref().unwrap_or(&self.places), old)));
                arrived.extend(now.map(|now| seen(&self.places, now)));
            }
        }
        Ok(paired(arrived, left))
    }
}

fn places(rows: Rows<'_>) -> Result<BTreeMap<u32, Rc<Place>>, Fault> {
    let folders = rows.folders()?;
    let place = |folder: &Folder| {
        let number = rows::number(folder);
        let (path, rights) = (path(folder, &folders), rows.rights(number)?);
        Ok((number, Rc::new(Place { folder: folder.clone(), path, rights })))
    };
    folders.iter().map(place).collect()
}

/// A message that left one folder and arrived in another was moved.
fn paired(arrived: Vec<Sighting>, left: Vec<Sighting>) -> Difference {
    let mut sources: HashMap<Content, Vec<usize>> = HashMap::new();
    for (at, sighting) in left.iter().enumerate() {
        sources.entry(content(&sighting.message)).or_default().push(at);
    }
    let (mut difference, mut left) =
        (Difference::default(), left.into_iter().map(Some).collect::<Vec<_>>());
    for sighting in arrived {
        match sources.get_mut(&content(&sighting.message)).and_then(Vec::pop) {
            Some(at) => {
                left[at] = None;
                difference.moved.push(sighting);
            }
            None => difference.added.push(sighting),
        }
    }
    difference.removed = left.into_iter().flatten().collect();
    difference
}

/// Every message that a mailbox has had since some time, as it was at the first point that had it.
///
/// Later points add no further copies. They would otherwise count the result of an earlier restore, or a move that a
/// client makes by copying and expunging.
#[derive(Debug)]
pub struct Census {
    since: Millis,
    timeline: Timeline,
    /// Also those that no longer exist.
    places: BTreeMap<u32, Rc<Place>>,
    /// The narrowest rights under which each folder has lost a message, by folder ID.
    rights_at_removal: HashMap<String, Rights>,
    known: HashSet<Content>,
    sightings: Vec<Sighting>,
}

impl Census {
    /// Its first point should be the last one at or before `since`.
    pub fn new(since: Millis) -> Self {
        let (timeline, places, rights_at_removal, known, sightings) = Default::default();
        Self { since, timeline, places, rights_at_removal, known, sightings }
    }

    /// Adds the next point.
    pub fn advance(&mut self, visit: &Visit<'_>) -> Result<(), Fault> {
        let Difference { added: mut arrived, removed, .. } = self.timeline.advance(visit)?;
        let rows = visit.rows;
        removed.iter().for_each(|sighting| self.note_removal(&sighting.place));
        self.places.extend(self.timeline.places.clone());
        arrived.retain(|sighting| !self.known.contains(&content(&sighting.message)));
        self.known.extend(arrived.iter().map(|sighting| content(&sighting.message)));
        self.sightings.extend(arrived);
        // A message that came and went between two points is only a recoverable item.
        let mut keys: Vec<&Bytes> = match visit.changes {
            Some(changes) => changes.iter().map(|change| &change.key).collect(),
            None => rows.view.rows().keys().collect(),
        };
        keys.retain(|key| key.first() == Some(&table::ITEM));
        for key in keys {
            let Some((expunged, folder, message)) = rows.item(key)? else { continue };
            if expunged >= self.since && self.known.insert(content(&message)) {
                let place = self.places.entry(folder).or_insert_with(|| orphans(folder)).clone();
                self.note_removal(&place);
                self.sightings.push(Sighting { place, message });
            }
        }
        Ok(())
    }

    fn note_removal(&mut self, Place { folder, rights, .. }: &Place) {
        let known = self.rights_at_removal.entry(folder.folder_id.clone());
        known.and_modify(|known| *known = known.narrower(rights)).or_insert_with(|| rights.clone());
    }

    /// All folders with their messages, ascending by UID. None has `\Deleted`, or the next expunge would remove it again.
    pub fn folders(self) -> Vec<Original> {
        let mut folders: BTreeMap<String, Original> = BTreeMap::new();
        for Sighting { place, mut message } in self.sightings {
            message.system_flags &= !flags::DELETED;
            let entry = folders.entry(place.folder.folder_id.clone());
            entry.or_insert_with(|| original(&place)).messages.push(message);
        }
        for last in self.places.values() {
            let id = &last.folder.folder_id;
            let at_removal = self.rights_at_removal.get(id).unwrap_or(&last.rights);
            folders.entry(id.clone()).or_insert_with(|| original(last)).rights =
                last.rights.narrower(at_removal);
        }
        folders.values_mut().for_each(|folder| folder.messages.sort_by_key(|message| message.uid));
        folders.into_values().collect()
    }
}

fn original(Place { folder, path, .. }: &Place) -> Original {
    Original { folder: folder.clone(), path: path.clone(), ..Original::default() }
}

fn orphans(number: u32) -> Rc<Place> {
    let folder = Folder { folder_id: format!("f{number}"), ..Folder::default() };
    Rc::new(Place { folder, path: ORPHANS.to_owned(), rights: Rights::default() })
}

#[cfg(test)]
#[path = "timeline_test.rs"]
mod tests;
