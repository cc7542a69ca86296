//! Queues the events of this node until the control leader has recorded them for `dagctl events`.
//!
//! The queue is kept in memory, so a restart loses the events that are still waiting.

use std::collections::VecDeque;
use std::sync::Mutex;

use tokio::sync::Notify;

/// The length of the queue. Beyond it, the oldest events are dropped.
const NOTES_MAX: usize = 1_000;

/// The events of one kind that are waiting, oldest first.
#[derive(Debug)]
pub struct Notes<T> {
    waiting: Mutex<VecDeque<T>>,
    added: Notify,
}

impl<T> Default for Notes<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), added: Notify::new() }
    }
}

impl<T: Clone + PartialEq> Notes<T> {
    pub fn add(&self, note: T) {
        let mut waiting = self.waiting.lock().expect(UNPOISONED);
        if waiting.len() == NOTES_MAX {
            waiting.pop_front();
        }
        waiting.push_back(note);
        self.added.notify_one();
    }

    /// Waits until a note is added.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    /// The oldest note.
    pub fn first(&self) -> Option<T> {
        self.waiting.lock().expect(UNPOISONED).front().cloned()
    }

    /// Removes a note that the control leader has received.
    pub fn done(&self, note: &T) {
        let mut waiting = self.waiting.lock().expect(UNPOISONED);
        if waiting.front() == Some(note) {
            waiting.pop_front();
        }
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
