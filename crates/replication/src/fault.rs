//! The first fault of a copy, in words, and where its events go.

use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use crate::event::{Event, Journal};

/// Remembers the first fault; everything after it is a consequence.
pub(crate) struct CopyFault {
    journal: Journal,
    reason: OnceLock<String>,
    /// See [`Self::note_holds_more`].
    holds_more: OnceLock<u64>,
    /// Wakes the group's upkeep, which stops the Raft instance.
    wake: Arc<Notify>,
}

impl CopyFault {
    pub fn new(journal: Journal, wake: Arc<Notify>) -> Self {
        Self { journal, reason: OnceLock::new(), holds_more: OnceLock::new(), wake }
    }

    /// Notes a fault; the first one is told.
    pub fn note(&self, reason: &str) {
        if self.reason.set(reason.to_owned()).is_ok() {
            tracing::error!(
                db = %self.journal.database,
                replica = %self.journal.replica,
                reason,
                "the copy has failed"
            );
            self.journal.tell(Event::Failed { reason: reason.to_owned() });
            self.wake.notify_one();
        }
    }

    /// The same of a copy that is whole: from this entry on it holds what was agreed to, and its leader does
    /// not.
    pub fn note_holds_more(&self, from: u64, reason: &str) {
        let _ = self.holds_more.set(from);
        self.note(reason);
    }

    pub fn holds_more(&self) -> Option<u64> {
        self.holds_more.get().copied()
    }

    pub fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    pub fn journal(&self) -> &Journal {
        &self.journal
    }
}
