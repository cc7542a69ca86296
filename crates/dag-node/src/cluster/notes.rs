//! What happened on this node and belongs into the control log, told to the control leader: then it stands in
//! `dagctl events`.
//!
//! Things happen whether or not anybody can be told. What could not be told waits here, in order, for as long as
//! this process lives.

use std::collections::VecDeque;
use std::sync::Mutex;

use tokio::sync::Notify;

/// More than wait are not told; the oldest go first.
const MOST: usize = 1_000;

/// What waits to be told.
#[derive(Debug)]
pub struct Notes<T> {
    waiting: Mutex<VecDeque<T>>,
    /// There is a new one.
    came: Notify,
}

impl<T> Default for Notes<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), came: Notify::new() }
    }
}

impl<T: Clone + PartialEq> Notes<T> {
    /// One more.
    pub fn add(&self, note: T) {
        let mut waiting = self.waiting.lock().expect(UNPOISONED);
        if waiting.len() == MOST {
            waiting.pop_front();
        }
        waiting.push_back(note);
        self.came.notify_one();
    }

    /// Waits until a note is added.
    pub async fn added(&self) {
        self.came.notified().await;
    }

    /// The oldest note.
    pub fn first(&self) -> Option<T> {
        self.waiting.lock().expect(UNPOISONED).front().cloned()
    }

    /// It was told.
    pub fn done(&self, note: &T) {
        let mut waiting = self.waiting.lock().expect(UNPOISONED);
        if waiting.front() == Some(note) {
            waiting.pop_front();
        }
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
