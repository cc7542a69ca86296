//! When incidents open and resolve, and what the public is told.
//!
//! A [`Note`] never changes, so consoles agree by keeping the union of their notes. An [`Incident`] is computed from
//! its notes, in whichever order they arrived. Each note lists the notes that its author had seen. The notes that no
//! other lists are the *heads*; there are several after people wrote on both sides of a partition.
//!
//! | module | decides |
//! | --- | --- |
//! | `note` | what a valid note is |
//! | `draft` | which note a person's request becomes |
//! | `automatic` | which notes the measurements cause |
//! | `privacy` | whether a text names something internal |

mod automatic;
mod draft;
#[cfg(test)]
mod incident_test;
mod note;
mod privacy;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use automatic::is_recent;
pub use automatic::{Announcer, Measurement, Periods};
pub use draft::{Draft, Rejection, START_MAX_MS, Subject};
pub use note::{Id, Level, Note, Scope, Stage, TEXT_MAX, TITLE_MAX, Window};
pub use privacy::private_words;

/// An incident or a maintenance, as its notes describe it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    /// The ID of the note that opened it.
    pub id: Id,
    /// The newest title. A person's title takes precedence over an automatic one.
    pub title: String,
    /// When the trouble started, or when a maintenance starts.
    pub began_ms: u64,
    /// When a note resolved it. A maintenance also ends with its window.
    pub resolved_ms: Option<u64>,
    /// Oldest first, and never empty.
    pub notes: Vec<Arc<Note>>,
    /// The IDs that all publishers gave it.
    ids: BTreeSet<Id>,
    /// The notes that decide its state, oldest first, and never empty.
    heads: Vec<Arc<Note>>,
}

/// The incidents that these notes describe, oldest first.
///
/// Publishers that had not heard of each other's notes open one incident each for the same outage. These count as
/// one, which each publisher shows under its own ID, so that its links remain valid.
///
/// A `publisher` shows what it measured itself. The automatic notes of other consoles count for it only in an
/// incident that a person has written to, and about which it has measured nothing.
pub fn incidents(
    notes: impl IntoIterator<Item = Arc<Note>>,
    publisher: Option<&str>,
) -> Vec<Incident> {
    let mut grouped = BTreeMap::<Id, Vec<Arc<Note>>>::new();
    for note in notes {
        grouped.entry(note.incident).or_default().push(note);
    }
    let mut incidents = Vec::new();
    for mut notes in united(grouped.into_values().collect()) {
        let ids = notes.iter().map(|it| it.incident).collect();
        let mut own = None;
        if let Some(publisher) = publisher {
            own = notes.iter().find(|it| it.is_automatic_of(publisher)).map(|it| it.incident);
            if own.is_some() || notes.iter().all(|it| it.is_automatic()) {
                notes.retain(|it| !it.is_automatic() || it.console == publisher);
            }
        }
        incidents.extend(Incident::of(notes).map(|it| Incident {
            id: own.unwrap_or(it.id),
            ids,
            ..it
        }));
    }
    incidents.sort_by_key(|it| (it.began_ms, it.id));
    incidents
}

/// Adds each automatically opened incident to the one that its publisher would have joined, had it known of it. The
/// notes of each result are in order.
fn united(mut all: Vec<Vec<Arc<Note>>>) -> Vec<Vec<Arc<Note>>> {
    all.iter_mut().for_each(|notes| notes.sort_by_key(|it| it.order()));
    all.sort_by_key(|notes| notes[0].order());
    let mut united: Vec<Vec<Arc<Note>>> = Vec::new();
    for notes in all {
        let first = &notes[0];
        let was_joinable = |earlier: &Vec<Arc<Note>>| {
            let then = &earlier[..earlier.partition_point(|it| it.order() < first.order())];
            then.last().is_some_and(|last| is_recent(last.time_ms, first.time_ms))
                && !then.iter().any(|it| it.is_automatic_of(&first.console))
                && Incident::of(then.to_vec()).is_some_and(|it| it.is_open())
        };
        let opens = first.is_automatic() && first.id == first.incident;
        match opens.then(|| united.iter().rposition(was_joinable)).flatten() {
            Some(at) => {
                united[at].extend(notes);
                united[at].sort_by_key(|it| it.order());
            }
            None => united.push(notes),
        }
    }
    united
}

impl Incident {
    /// The notes are in order.
    fn of(notes: Vec<Arc<Note>>) -> Option<Self> {
        let updates = || notes.iter().filter(|it| it.corrects.is_none());
        // Once a person has written, only people decide.
        let is_automatic = updates().all(|it| it.is_automatic());
        let deciding = || updates().filter(|it| it.is_automatic() == is_automatic);
        let newest = deciding().next_back()?;
        let seen: BTreeSet<Id> = deciding().flat_map(|it| it.follows.iter().copied()).collect();
        let is_head = |note: &&Arc<Note>| note.id == newest.id || !seen.contains(&note.id);
        let heads: Vec<_> = deciding().filter(is_head).cloned().collect();
        // A summary that is added later does not prolong the incident.
        let last_open = deciding().rfind(|it| it.is_open()).map(|it| it.order());
        let resolution = updates().find(|it| !it.is_open() && Some(it.order()) >= last_open);
        let resolved_ms = resolution.unwrap_or(newest).time_ms;
        let titled = notes.iter().rfind(|it| !it.is_automatic()).unwrap_or(newest);
        let mut incident = Self {
            id: notes[0].incident,
            title: titled.title.clone(),
            began_ms: updates().map(|it| it.began_ms).min()?,
            resolved_ms: heads.iter().all(|it| !it.is_open()).then_some(resolved_ms),
            ids: notes.iter().map(|it| it.incident).collect(),
            notes,
            heads,
        };
        if let Some(window) = incident.window() {
            incident.began_ms = window.start_ms;
        }
        Some(incident)
    }

    /// Whether this is its ID, here or at another publisher.
    pub fn has_id(&self, id: Id) -> bool {
        self.ids.contains(&id)
    }

    /// The note that gives its stage: the newest head that keeps it open, or else the newest head.
    pub fn latest(&self) -> &Note {
        self.heads.iter().max_by_key(|it| it.is_open()).expect("an incident has a head")
    }

    /// The announced period of a maintenance.
    pub fn window(&self) -> Option<Window> {
        self.latest().window
    }

    /// Whether it was announced as a maintenance.
    pub fn is_maintenance(&self) -> bool {
        self.window().is_some()
    }

    /// Whether no person has written to it.
    pub fn is_automatic(&self) -> bool {
        self.latest().is_automatic()
    }

    /// Whether it is an incident, not a maintenance, and is unresolved.
    pub fn is_open(&self) -> bool {
        self.resolved_ms.is_none() && !self.is_maintenance()
    }

    /// When it ended, if it has.
    pub fn ended_ms(&self, now_ms: u64) -> Option<u64> {
        let window_end = self.window().map(|it| it.end_ms).filter(|end| *end <= now_ms);
        self.resolved_ms.into_iter().chain(window_end).min()
    }

    /// Whether it has started and not ended.
    pub fn is_in_progress(&self, now_ms: u64) -> bool {
        self.is_open() || (self.began_ms <= now_ms && self.ended_ms(now_ms).is_none())
    }

    /// The time of its newest note.
    pub fn updated_ms(&self) -> u64 {
        self.notes.last().map_or(0, |it| it.time_ms)
    }

    /// The [lead](Note::lead_ms) of a note that is added now.
    fn lead_ms(&self, now_ms: u64) -> u64 {
        self.notes.last().map_or(0, |last| (last.order().0 + 1).saturating_sub(now_ms))
    }

    /// The time by which the public was promised an update.
    pub fn promise_ms(&self) -> Option<u64> {
        self.latest().next_update_ms.filter(|_| self.is_open())
    }

    /// The time by which a person must write: the promise, or the limit for the first note.
    pub fn due_ms(&self, periods: &Periods) -> Option<u64> {
        if self.is_open() && self.is_automatic() {
            return Some(self.notes[0].time_ms.saturating_add(periods.first_note_ms));
        }
        self.promise_ms()
    }

    /// Whether a person should have written by now.
    pub fn is_overdue(&self, periods: &Periods, now_ms: u64) -> bool {
        self.due_ms(periods).is_some_and(|due| due < now_ms)
    }

    /// The worst level that any of its notes states.
    pub fn peak(&self) -> Level {
        self.notes.iter().map(|it| it.level).max().unwrap_or(Level::Working)
    }

    /// What people claim now about the components for which `concerns` holds.
    pub fn claim(&self, concerns: impl Fn(&Scope) -> bool, now_ms: u64) -> Level {
        let claims = self.heads.iter().filter(|it| it.is_open() && !it.is_automatic());
        let worst = claims.filter(|it| concerns(&it.scope)).map(|it| it.level).max();
        worst.filter(|_| self.is_in_progress(now_ms)).unwrap_or(Level::Working)
    }

    /// The periods for which a person has stated a major outage. A statement holds until the next one by a person.
    pub fn stated_outages(&self, now_ms: u64) -> Vec<(Range<u64>, &Scope)> {
        let updates: Vec<&Note> =
            self.notes.iter().map(|it| &**it).filter(|it| it.corrects.is_none()).collect();
        let stated = |(at, note): (usize, &&'_ Note)| {
            // A note repeats the incident's start unless its author has given one.
            let known_ms = updates[..at].iter().map(|it| it.began_ms).min();
            let from_ms =
                if known_ms == Some(note.began_ms) { note.time_ms } else { note.began_ms };
            let next = updates[at..].iter().enumerate().find(|(after, it)| match after {
                0 => !it.is_open(),
                _ => !it.is_automatic(),
            });
            from_ms..next.map_or(now_ms, |(_, it)| it.time_ms.min(now_ms))
        };
        let is_stated =
            |it: &Note| it.level == Level::MajorOutage && !it.is_automatic() && it.window.is_none();
        let notes = updates.iter().enumerate().filter(|(_, it)| is_stated(it));
        notes.map(|it| (stated(it), &it.1.scope)).collect()
    }

    /// The newest correction of a note, which replaces its text in public.
    pub fn correction_of(&self, note: &Note) -> Option<&Note> {
        let original = note.corrects.unwrap_or(note.id);
        let newest = self.notes.iter().rfind(|it| it.corrects == Some(original));
        newest.filter(|it| it.id != note.id).map(|it| &**it)
    }

    /// The public text of one of its notes. A corrected text is never shown again.
    pub fn text_of<'a>(&self, note: &'a Note) -> &'a str {
        if self.correction_of(note).is_some() {
            "This note was corrected later."
        } else {
            &note.text
        }
    }
}

/// The public level of a component. A note can make it worse than measured, never better.
///
/// A failure is stated as an outage only while an incident is open. Until then it may be a failover or a fault of
/// the measurement.
pub fn public_level(
    measured: Level,
    incidents: &[Incident],
    concerns: impl Fn(&Scope) -> bool,
    now_ms: u64,
) -> Level {
    let is_confirmed = incidents.iter().any(Incident::is_open);
    let measured = if is_confirmed { measured } else { measured.min(Level::Checking) };
    incidents.iter().map(|it| it.claim(&concerns, now_ms)).fold(measured, Level::max)
}
