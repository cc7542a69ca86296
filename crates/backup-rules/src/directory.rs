//! What the DAG reports about its mailboxes at the start of a round.

use alloc::collections::BTreeMap;

use dag_types::{DagId, DatabaseId, MailboxId};
use mailbox::backup::{State, state_of};
use mailbox::records::MailboxRecord;

/// Whether a database stores whole mailboxes, or only what arrives during a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Kind {
    /// An ordinary database or mailbox.
    #[default]
    Ordinary,
    /// A holding database, or one of its mailboxes.
    Holding,
}

/// One place in the mirror. A holding mailbox has the id of the mailbox that is being restored, and must not replace
/// that mailbox's saved state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot {
    /// The mailbox's id.
    pub mailbox: MailboxId,
    /// Which of the two mailboxes with this id it is.
    pub kind: Kind,
}

impl Slot {
    /// The place of an ordinary mailbox.
    pub fn ordinary(mailbox: MailboxId) -> Self {
        Self { mailbox, kind: Kind::Ordinary }
    }
}

/// The directory's entry for one mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listing {
    /// The database that has the mailbox.
    pub database: DatabaseId,
    /// Whether it can receive mail: its creation has finished, and it is not deleted.
    pub is_live: bool,
}

/// The databases and the directory. The directory is read linearizably, and after the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Directory {
    /// The DAG that was read.
    pub dag: DagId,
    /// Whether a restore of the whole DAG is in progress, so that the directory may be incomplete.
    pub is_restoring: bool,
    /// Every mailbox database.
    pub databases: BTreeMap<DatabaseId, Kind>,
    /// Every mailbox that the directory lists.
    pub mailboxes: BTreeMap<MailboxId, Listing>,
}

impl Directory {
    /// The place in the mirror for a mailbox of this database.
    pub fn slot(&self, database: DatabaseId, mailbox: MailboxId) -> Slot {
        Slot { mailbox, kind: self.databases.get(&database).copied().unwrap_or_default() }
    }

    /// The listing of a mailbox, if it refers to this slot and not to the other one with the same id.
    pub fn listing(&self, slot: Slot) -> Option<Listing> {
        let listing = self.mailboxes.get(&slot.mailbox).copied();
        listing.filter(|listing| self.slot(listing.database, slot.mailbox) == slot)
    }
}

/// What a view of a database has of one mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// There is no record of it.
    Missing,
    /// It is arriving, has moved away or is being purged, so its rows may be incomplete.
    Partial,
    /// It is deleted, but can still be undeleted.
    Deleted,
    /// It exists. A mailbox that is sealed for a move is still complete.
    Live,
}

impl Presence {
    /// Reads the mailbox's own record.
    pub fn of(record: Option<&MailboxRecord>) -> Self {
        match record.map(state_of) {
            None => Self::Missing,
            Some(State::Arriving | State::MovedAway | State::Purging) => Self::Partial,
            Some(State::Deleted) => Self::Deleted,
            Some(State::Live) => Self::Live,
        }
    }
}
