//! The first fault of a copy, in words, and where its events go.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use crate::event::{Event, Journal};

/// Remembers the first fault; everything after it is a consequence.
pub(crate) struct CopyFault {
    journal: Journal,
    reason: OnceLock<String>,
    /// See [`Self::note_holds_more`].
    holds_more: OnceLock<u64>,
    /// See [`Self::note_unreadable`]; 0 if there is none.
    unreadable: AtomicU64,
    /// Wakes the group's upkeep, which stops the Raft instance.
    wake: Arc<Notify>,
}

impl CopyFault {
    pub fn new(journal: Journal, wake: Arc<Notify>) -> Self {
        let (reason, holds_more, unreadable) = Default::default();
        Self { journal, reason, holds_more, unreadable, wake }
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

    /// Notes that an applied entry up to this one has a bad body. That is no fault of the copy: the entries are
    /// purged, and a follower that needs them gets the difference between the states.
    pub fn note_unreadable(&self, through: u64, detail: &str) {
        if self.unreadable.fetch_max(through, Ordering::Relaxed) < through {
            let db = self.journal.database;
            tracing::warn!(%db, index = through, detail, "purging log entries with a damaged body");
            self.wake.notify_one();
        }
    }

    pub fn unreadable(&self) -> Option<u64> {
        Some(self.unreadable.load(Ordering::Relaxed)).filter(|through| *through > 0)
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
