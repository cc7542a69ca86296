//! The public notes that this console knows, in memory and on disk.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use service_health::incident::{self, Id, Incident, Level, Note, Scope, Stage, Window};
use service_health::probe::Component;

use crate::lock;
use crate::state::arrivals::{Arrivals, Batch, Cursor};
use crate::state::calendar;
use crate::state::journal::{Journal, Shelf};

const SHELF: Shelf = Shelf { name: "notices", files: 1_000, bytes: 20_000_000 };
/// The notes that are kept, and the bytes of their texts.
const NOTES_MAX: usize = 5_000;
const BYTES_MAX: usize = 2 << 20;

/// A note in a file, or on its way to another console.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    id: String,
    incident: String,
    time_ms: u64,
    #[serde(default)]
    lead_ms: u64,
    console: String,
    author: Option<String>,
    stage: String,
    title: String,
    text: String,
    level: String,
    services: Vec<String>,
    groups: Vec<String>,
    began_ms: u64,
    next_update_ms: Option<u64>,
    window_ms: Option<(u64, u64)>,
    corrects: Option<String>,
    follows: Vec<String>,
}

impl Record {
    pub fn of(note: &Note) -> Self {
        Self {
            id: note.id.to_string(),
            incident: note.incident.to_string(),
            time_ms: note.time_ms,
            lead_ms: note.lead_ms,
            console: note.console.clone(),
            author: note.author.clone(),
            stage: note.stage.name().into(),
            title: note.title.clone(),
            text: note.text.clone(),
            level: note.level.name().into(),
            services: note.scope.services.iter().map(|it| it.key().into()).collect(),
            groups: note.scope.groups.clone(),
            began_ms: note.began_ms,
            next_update_ms: note.next_update_ms,
            window_ms: note.window.map(|it| (it.start_ms, it.end_ms)),
            corrects: note.corrects.map(|it| it.to_string()),
            follows: note.follows.iter().map(Id::to_string).collect(),
        }
    }

    /// None unless a console can have written it.
    pub fn into_note(self) -> Option<Note> {
        let services = self.services.iter().map(|it| component(it)).collect::<Option<_>>()?;
        let note = Note {
            id: self.id.parse().ok()?,
            incident: self.incident.parse().ok()?,
            time_ms: self.time_ms,
            lead_ms: self.lead_ms,
            console: self.console,
            author: self.author,
            stage: Stage::parse(&self.stage)?,
            title: self.title,
            text: self.text,
            level: Level::parse(&self.level)?,
            scope: Scope { services, groups: self.groups },
            began_ms: self.began_ms,
            next_update_ms: self.next_update_ms,
            window: self.window_ms.map(|(start_ms, end_ms)| Window { start_ms, end_ms }),
            corrects: self.corrects.map(|it| it.parse()).transpose().ok()?,
            follows: self.follows.iter().map(|it| it.parse().ok()).collect::<Option<_>>()?,
        };
        note.is_valid().then_some(note)
    }
}

/// The component with this name, in any case.
pub fn component(name: &str) -> Option<Component> {
    Component::ALL.into_iter().find(|it| it.key().eq_ignore_ascii_case(name))
}

/// The incidents at one moment.
#[derive(Debug, Default)]
pub struct Edition {
    /// It includes the notes up to this arrival.
    pub arrival: u64,
    /// The incidents of this console, oldest first.
    pub shown: Vec<Incident>,
    /// The open incidents of all publishers.
    pub open_anywhere: Vec<Incident>,
}

#[derive(Default)]
struct Notes {
    arrived: Arrivals<Arc<Note>>,
    by_age: BTreeMap<(u64, Id), u64>,
    bytes: usize,
    /// The newest note that has expired. Nothing as old is accepted again.
    expired: Option<(u64, Id)>,
    edition: Arc<Edition>,
}

impl Notes {
    fn is_new(&self, note: &Note) -> bool {
        let key = (note.time_ms, note.id);
        !self.by_age.contains_key(&key) && self.expired < Some(key)
    }

    fn add(&mut self, note: Note) {
        if !self.is_new(&note) {
            return;
        }
        self.bytes += note.text.len();
        self.by_age.insert((note.time_ms, note.id), self.arrived.push(Arc::new(note)));
        while (self.by_age.len() > NOTES_MAX || self.bytes > BYTES_MAX)
            && let Some((key, arrival)) = self.by_age.pop_first()
        {
            self.bytes -= self.arrived.remove(arrival).map_or(0, |it| it.text.len());
            self.expired = Some(key);
        }
    }
}

pub struct Book {
    /// This console's name, if it publishes.
    publisher: Option<String>,
    /// No reader waits for this lock.
    journal: Mutex<Option<Journal>>,
    /// The notes that are only in memory. It is locked after the journal.
    unsaved: Mutex<Vec<Record>>,
    notes: Mutex<Notes>,
}

impl Book {
    /// Reads the notes below a service's directory.
    pub fn open(directory: Option<&Path>, publisher: Option<&str>) -> anyhow::Result<Self> {
        let mut notes = Notes::default();
        let mut read = |directory: &Path| {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            let mut invalid = 0;
            let load = |record: Record| match record.into_note() {
                Some(note) => notes.add(note),
                None => invalid += 1,
            };
            let (journal, mut damage) = Journal::open(directory, SHELF, load)?;
            damage.extend((invalid > 0).then(|| format!("{invalid} notes are not valid.")));
            for damage in damage {
                tracing::warn!(%damage, "public notes are missing, unless another console has them");
            }
            io::Result::Ok(journal)
        };
        let journal = directory.map(|it| it.join("notices")).map(|directory| {
            read(&directory).with_context(|| format!("cannot use {}", directory.display()))
        });
        Ok(Self {
            publisher: publisher.map(str::to_owned),
            journal: Mutex::new(journal.transpose()?),
            unsaved: Mutex::default(),
            notes: Mutex::new(notes),
        })
    }

    pub fn edition(&self) -> Arc<Edition> {
        let mut notes = lock(&self.notes);
        if notes.edition.arrival != notes.arrived.last() {
            let incidents =
                |publisher| incident::incidents(notes.arrived.iter().cloned(), publisher);
            let open_anywhere = incidents(None).into_iter().filter(Incident::is_open).collect();
            let shown = incidents(self.publisher.as_deref());
            notes.edition =
                Arc::new(Edition { arrival: notes.arrived.last(), shown, open_anywhere });
        }
        notes.edition.clone()
    }

    /// Adds the notes that are new, once they would survive a power failure. Returns the last arrival.
    pub fn store(&self, mut new: Vec<Note>) -> io::Result<u64> {
        let mut journal = lock(&self.journal);
        new.retain(|note| lock(&self.notes).is_new(note));
        let mut unsaved = lock(&self.unsaved);
        let records: Vec<_> = unsaved.iter().cloned().chain(new.iter().map(Record::of)).collect();
        if let Some(journal) = journal.as_mut().filter(|_| !records.is_empty()) {
            journal.commit(calendar::now(), &records)?;
        }
        unsaved.clear();
        let mut notes = lock(&self.notes);
        new.into_iter().for_each(|note| notes.add(note));
        Ok(notes.arrived.last())
    }

    /// Adds automatic notes, or those that another console has stored, even if they cannot be stored here: a full
    /// disk must not hide an outage. Returns the last arrival.
    pub fn accept(&self, new: Vec<Note>) -> u64 {
        self.store(new.clone()).unwrap_or_else(|error| {
            let mut unsaved = lock(&self.unsaved);
            let mut notes = lock(&self.notes);
            for note in new {
                if notes.is_new(&note) && unsaved.len() < NOTES_MAX {
                    tracing::warn!(%error, note = %note.id, "a public note is kept only in memory");
                    unsaved.push(Record::of(&note));
                }
                notes.add(note);
            }
            notes.arrived.last()
        })
    }

    /// The next notes for another console, and the arrival up to which it already has them.
    pub fn after(&self, cursor: &Cursor) -> (Batch<Record>, u64) {
        let arrived = &lock(&self.notes).arrived;
        (arrived.after(cursor, |note| Record::of(note)), arrived.position(cursor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status_page::pages_test::note;

    #[test]
    fn notes_survive_a_restart_and_a_full_disk_rejects_only_those_written_here() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Book::open(Some(directory.path()), Some("console-1")).unwrap();
        let window = Some(Window { start_ms: 5, end_ms: 9 });
        let book = open();
        book.store(vec![note(1, 1, 1), Note { window, ..note(2, 2, 2) }]).unwrap();
        assert_eq!(book.store(vec![note(1, 1, 1)]).unwrap(), 2, "a repeat is no arrival");
        assert_eq!(open().edition().shown, book.edition().shown);

        std::fs::remove_dir_all(directory.path().join("notices")).unwrap();
        assert!(book.store(vec![note(3, 3, 3)]).is_err());
        book.accept(vec![note(4, 4, 4)]);
        let ids: Vec<_> = book.edition().shown.iter().map(|it| it.id).collect();
        assert_eq!(ids, [1, 4, 2].map(Id::new));
        std::fs::create_dir(directory.path().join("notices")).unwrap();
        book.accept(Vec::new());
        assert_eq!(open().edition().shown[0].id, Id::new(4), "it is stored once there is room");
    }

    #[test]
    fn the_oldest_notes_expire_and_do_not_return() {
        let book = Book::open(None, None).unwrap();
        let long = |number| Note { text: "x".repeat(2_000), ..note(number, number, number) };
        let last = book.store((1..=2_000).map(long).collect()).unwrap();
        assert_eq!(book.edition().shown.len(), BYTES_MAX / 2_000);
        assert_eq!(book.store(vec![long(1)]).unwrap(), last);
    }
}
