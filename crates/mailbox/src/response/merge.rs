//! The answers to an old copy that is merged.

use alloc::vec::Vec;

use prost::Message;

use crate::command::CommonPast;

/// Of the mailboxes that were asked for, in their order.
#[derive(Clone, PartialEq, Message)]
pub struct Histories {
    /// One for each.
    #[prost(message, repeated, tag = "1")]
    pub mailboxes: Vec<History>,
}

/// Whether a database has a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Presence {
    /// It never had it, it was purged, or it is on its way from or to another database.
    Absent = 0,
    /// It is in use.
    Live = 1,
    /// It was deleted, and can be brought back.
    Deleted = 2,
}

/// How a mailbox began, and which losses it went through.
#[derive(Clone, PartialEq, Message)]
pub struct History {
    /// Whether it is there.
    #[prost(enumeration = "Presence", tag = "1")]
    pub presence: i32,
    /// When it was made.
    #[prost(uint64, tag = "2")]
    pub created_ms: u64,
    /// Of its INBOX.
    #[prost(uint32, tag = "3")]
    pub uid_validity: u32,
    /// The oldest first.
    #[prost(message, repeated, tag = "4")]
    pub losses: Vec<Loss>,
}

/// A jump of a mailbox's counters.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Loss {
    /// Where they stood.
    #[prost(message, required, tag = "1")]
    pub before: CommonPast,
    /// The mod-sequence behind it, which no other jump ends at.
    #[prost(uint64, tag = "2")]
    pub end: u64,
    /// The database's stamp before it.
    #[prost(uint64, tag = "3")]
    pub stamp_ms: u64,
}

impl History {
    /// The first loss that only one of the two went through.
    pub fn first_difference(&self, other: &Self) -> Option<Loss> {
        let all = self.losses.iter().chain(&other.losses);
        let of_one = all.filter(|loss| !self.losses.contains(loss) || !other.losses.contains(loss));
        of_one.min_by_key(|loss| loss.before.modseq).copied()
    }

    /// Where two copies of a mailbox parted. None: they never did, so the one that serves has everything.
    pub fn common_past(&self, other: &Self) -> Option<CommonPast> {
        match (self.created_ms, self.uid_validity) == (other.created_ms, other.uid_validity) {
            true => self.first_difference(other).map(|loss| loss.before),
            false => Some(CommonPast::default()),
        }
    }
}

/// The folder that stands for one of an old copy.
#[derive(Clone, PartialEq, Message)]
pub struct FolderMerged {
    /// Its id here; it may have been deleted since.
    #[prost(uint32, tag = "1")]
    pub folder: u32,
}

/// What became of an email of an old copy.
#[derive(Clone, PartialEq, Message)]
pub struct EmailMerged {
    /// What.
    #[prost(enumeration = "Merged", tag = "1")]
    pub merged: i32,
}

/// What can become of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Merged {
    /// Nothing was missing.
    Known = 0,
    /// It is not here: the same again, with its content.
    NeedsContent = 1,
    /// It is back.
    Stored = 2,
    /// It was flagged, moved or expunged as in the old copy.
    Changed = 3,
    /// Both sides changed it, and it stays as it is here.
    Conflict = 4,
}
