//! Notes in the order of their arrival, so that another console can read on from where it stopped.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The notes in one response to another console.
const BATCH_MAX: usize = 100;

/// How far one console has read the notes of another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// The other console's process. The numbers of another one mean nothing.
    pub run: String,
    pub after: u64,
}

/// What one console responds to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch<T> {
    pub notes: Vec<T>,
    pub next: Cursor,
}

/// Notes of any kind, numbered in the order of their arrival in this process.
#[derive(Debug)]
pub struct Arrivals<T> {
    run: String,
    notes: BTreeMap<u64, T>,
    last: u64,
}

impl<T> Default for Arrivals<T> {
    fn default() -> Self {
        Self { run: Uuid::new_v4().to_string(), notes: BTreeMap::new(), last: 0 }
    }
}

impl<T> Arrivals<T> {
    /// Returns the note's number.
    pub fn push(&mut self, note: T) -> u64 {
        self.last += 1;
        self.notes.insert(self.last, note);
        self.last
    }

    pub fn remove(&mut self, number: u64) -> Option<T> {
        self.notes.remove(&number)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.notes.values()
    }

    /// The number of the newest arrival, or 0.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The number up to which the owner of a cursor has the notes.
    pub fn position(&self, cursor: &Cursor) -> u64 {
        if cursor.run == self.run { cursor.after.min(self.last) } else { 0 }
    }

    /// The notes that follow a cursor, in the form in which they are sent.
    pub fn after<U>(&self, cursor: &Cursor, sent: impl Fn(&T) -> U) -> Batch<U> {
        let mut after = self.position(cursor);
        let mut notes = Vec::new();
        for (number, note) in self.notes.range(after + 1..).take(BATCH_MAX) {
            after = *number;
            notes.push(sent(note));
        }
        Batch { notes, next: Cursor { run: self.run.clone(), after } }
    }
}
