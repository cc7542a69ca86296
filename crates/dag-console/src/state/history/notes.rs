//! Operators' notes on the timeline.
//!
//! A note never changes and has a random ID, so consoles agree by keeping the union of their notes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::entry::{Entries, Entry, Key, Kind, Tone, without_addresses};
use crate::state::arrivals::{Arrivals, Batch, Cursor};
use crate::state::calendar;

/// The characters of a note.
pub const TEXT_MAX: usize = 1_000;
/// The bytes of a name.
const NAME_MAX: usize = 320;
/// The notes that are kept.
const NOTES_MAX: usize = 5_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Chosen when the form is shown, so that a form that is sent twice makes one note.
    pub id: String,
    pub time_ms: u64,
    pub who: String,
    /// The console at which it was written.
    pub console: String,
    pub text: String,
}

/// A typed text as it is stored, or the reason why it cannot be.
pub fn text(typed: &str) -> Result<String, String> {
    let text = without_addresses(&typed.split_whitespace().collect::<Vec<_>>().join(" "));
    match text.chars().count() {
        0 => Err("The note is empty. Write what others should know.".to_owned()),
        1..=TEXT_MAX => Ok(text),
        length => Err(format!("The note has {length} characters. Shorten it to {TEXT_MAX}.")),
    }
}

impl Note {
    /// Whether a console can have written it.
    pub fn is_valid(&self) -> bool {
        Uuid::try_parse(&self.id).is_ok()
            && self.time_ms / 1_000 < calendar::END
            && self.who.len().max(self.console.len()) <= NAME_MAX
            && (1..=TEXT_MAX).contains(&self.text.chars().count())
    }

    /// A form that is edited and sent again is a new note, although it has the same ID.
    fn digest(&self) -> u64 {
        super::events::digest(&[&self.id, &self.who, &self.text])
    }

    fn key(&self) -> Key {
        Key { digest: self.digest(), ..Key::at(self.time_ms) }
    }
}

#[derive(Debug, Default)]
pub struct Notes {
    /// A note has no text here if its entry has the same, which halves their memory.
    arrived: Arrivals<(Key, Note)>,
    /// The arrival of each digest.
    known: BTreeMap<u64, u64>,
    entries: Entries,
}

impl Notes {
    /// Whether [`add`](Self::add) would keep it.
    pub fn is_new(&self, note: &Note) -> bool {
        let oldest = self.entries.keys().next().filter(|_| self.entries.len() >= NOTES_MAX);
        note.is_valid() && !self.known.contains_key(&note.digest()) && oldest < Some(&note.key())
    }

    pub fn add(&mut self, mut note: Note) {
        if !self.is_new(&note) {
            return;
        }
        let origin =
            if note.console.is_empty() { String::new() } else { format!("at {}", note.console) };
        let entry = Entry::new(Kind::Note, Tone::Plain, [&note.who, &note.text, "", &origin]);
        let key = note.key();
        if entry.what() == note.text {
            note.text = String::new();
        }
        self.entries.insert(key, entry);
        self.known.insert(key.digest, self.arrived.push((key, note)));
        if self.entries.len() > NOTES_MAX
            && let Some((oldest, _)) = self.entries.pop_first()
            && let Some(arrival) = self.known.remove(&oldest.digest)
        {
            self.arrived.remove(arrival);
        }
    }

    /// The next notes for another console, including those that this one has from a third.
    pub fn after(&self, cursor: &Cursor) -> Batch<Note> {
        self.arrived.after(cursor, |(key, note)| {
            let text = if note.text.is_empty() { self.entries[key].what() } else { &note.text };
            Note { text: text.to_owned(), ..note.clone() }
        })
    }

    pub fn entries(&self) -> &Entries {
        &self.entries
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn note(number: u64) -> Note {
        let (who, console) = ("ann".to_owned(), "console-beta".to_owned());
        let id = Uuid::from_u128(number.into()).to_string();
        Note { id, time_ms: number, who, console, text: format!("note {number}") }
    }

    fn pull(into: &mut Notes, from: &Notes, cursor: &mut Cursor) {
        loop {
            let Batch { notes, next } = from.after(cursor);
            *cursor = next;
            if notes.is_empty() {
                return;
            }
            notes.into_iter().for_each(|note| into.add(note));
        }
    }

    #[test]
    fn consoles_agree_on_the_newest_notes_also_after_a_restart() {
        let (mut alpha, mut beta) = (Notes::default(), Notes::default());
        (0..3_000).for_each(|number| alpha.add(note(2 * number)));
        (0..3_000).for_each(|number| beta.add(note(2 * number + 1)));
        let mut cursor = Cursor::default();
        pull(&mut alpha, &beta, &mut cursor);
        pull(&mut beta, &alpha, &mut Cursor::default());
        assert_eq!(alpha.entries(), beta.entries());
        assert_eq!((alpha.entries().len(), alpha.arrived.iter().count()), (NOTES_MAX, NOTES_MAX));
        assert!(!alpha.is_new(&note(999)) && alpha.entries().contains_key(&note(1_000).key()));

        let mut restarted = Notes::default();
        restarted.add(note(9_000));
        pull(&mut alpha, &restarted, &mut cursor);
        assert!(alpha.entries().contains_key(&note(9_000).key()));
    }

    #[test]
    fn a_form_that_is_sent_twice_is_one_note_unless_it_was_edited() {
        let mut notes = Notes::default();
        notes.add(note(1));
        assert!(!notes.is_new(&Note { time_ms: 50, ..note(1) }));
        assert!(notes.is_new(&Note { text: "corrected".into(), ..note(1) }));
    }

    #[test]
    fn typed_text_is_tidied_or_rejected_with_the_cause() {
        assert_eq!(text(" Called\r\nann@example.org \t back ").unwrap(), "Called [address] back");
        assert!(text(" \r\n").unwrap_err().contains("empty"));
        assert!(text(&"ü".repeat(TEXT_MAX)).is_ok());
        assert!(text(&"ü".repeat(TEXT_MAX + 1)).unwrap_err().contains("1001 characters"));
    }
}
