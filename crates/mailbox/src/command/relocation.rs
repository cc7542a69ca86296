//! The commands that bring a mailbox to another database: see [`crate::apply`]'s part of that name.
//!
//! None has a request id. Each says how things shall be, so a repetition does nothing.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;
use prost::Message;

use super::{StageChunk, id_bytes};

/// Refuses whatever would change a mailbox from now on, or allows it again.
#[derive(Clone, PartialEq, Message)]
pub struct SealMailbox {
    /// Which one.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// The database that it goes to; 0 opens it again.
    #[prost(uint64, tag = "2")]
    pub moving_to: u64,
    /// The directory's number of the attempt, which only grows. Refused behind a later one.
    #[prost(uint64, tag = "3")]
    pub attempt: u64,
    /// If this is not 0 and a seal from an earlier generation of the directory is opened, the counters jump, with this
    /// as the random part. The mailbox may have continued in the other database.
    #[prost(uint32, tag = "4")]
    pub jump: u32,
}

/// A sealed mailbox lives elsewhere now: its rows here can be purged.
#[derive(Clone, PartialEq, Message)]
pub struct LeaveMailbox {
    /// Which one.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
}

/// Rows of a mailbox that comes from another database, and the bodies that they refer to.
#[derive(Clone, PartialEq, Message)]
pub struct AdoptRows {
    /// Which one.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// In the order of their keys.
    #[prost(message, repeated, tag = "2")]
    pub rows: Vec<AdoptedRow>,
    /// The attempt that sends them, a random number: rows of two attempts are never mixed.
    #[prost(uint64, tag = "3")]
    pub move_id: u64,
    /// Of bodies that rows refer to, now or later: what is there already is passed over.
    #[prost(message, repeated, tag = "4")]
    pub bodies: Vec<StageChunk>,
    /// Counts the attempt's commands from 1: one that comes late changes nothing. 0 is not counted.
    #[prost(uint64, tag = "5")]
    pub step: u64,
}

/// A row as the other database has it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AdoptedRow {
    /// Table, mailbox, and the rest.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// None: it is gone there since it was sent.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
}

/// All rows are here: the mailbox lives in this database.
#[derive(Clone, PartialEq, Message)]
pub struct AdoptMailbox {
    /// Which one.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Its [`MailboxRecord`](crate::records::MailboxRecord) in the other database.
    #[prost(bytes = "bytes", tag = "2")]
    pub record: Bytes,
    /// The UIDVALIDITY that the other database gave out last: here none follows that is not greater.
    #[prost(uint32, tag = "3")]
    pub last_uid_validity: u32,
    /// That of the rows.
    #[prost(uint64, tag = "4")]
    pub move_id: u64,
    /// The rows are older than what clients may know: its counters jump, by this random number too. 0: they
    /// are not.
    #[prost(uint32, tag = "5")]
    pub jump: u32,
}

impl SealMailbox {
    /// Of that mailbox.
    pub fn new(mailbox: MailboxId, moving_to: u64) -> Self {
        Self { mailbox_id: id_bytes(mailbox), moving_to, attempt: 0, jump: 0 }
    }
}

impl LeaveMailbox {
    /// Of that mailbox.
    pub fn new(mailbox: MailboxId) -> Self {
        Self { mailbox_id: id_bytes(mailbox) }
    }
}
