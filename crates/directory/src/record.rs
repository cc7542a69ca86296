//! What the directory stores.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{DatabaseId, MailboxId};

use crate::address::Address;
pub(crate) use crate::table::{ADDRESSES, MAILBOXES, MOVES};
use crate::table::{COUNTS, Table};

/// The tables that a backup saves, in ascending order. The addresses and counts follow from them.
pub const BACKED_UP: [u8; Table::SAVED.len()] = Table::SAVED;

pub(crate) fn address_key(address: &Address) -> Vec<u8> {
    [&[ADDRESSES], address.as_str().as_bytes()].concat()
}

pub(crate) fn mailbox_key(mailbox: &[u8]) -> Vec<u8> {
    [&[MAILBOXES], mailbox].concat()
}

pub(crate) fn count_key(database: u64) -> Vec<u8> {
    [&[COUNTS][..], &database.to_be_bytes()].concat()
}

pub(crate) fn move_key(mailbox: &[u8]) -> Vec<u8> {
    [&[MOVES], mailbox].concat()
}

/// A mailbox that moves to another database.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MoveRecord {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Where it was.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// Where it goes.
    #[prost(uint64, tag = "3")]
    pub to: u64,
    /// The last attempt; 0: nobody has begun.
    #[prost(uint64, tag = "4")]
    pub move_id: u64,
    /// Messages that it has.
    #[prost(uint64, tag = "5")]
    pub messages: u64,
    /// Those that the other database has by now.
    #[prost(uint64, tag = "6")]
    pub copied: u64,
    /// It stays where it was; what was begun is undone.
    #[prost(bool, tag = "7")]
    pub is_cancelled: bool,
    /// It lives in the other database; what it left is removed.
    #[prost(bool, tag = "8")]
    pub is_relocated: bool,
    /// What the last attempt failed for, for people.
    #[prost(string, tag = "9")]
    pub trouble: String,
    /// It comes from this snapshot; empty: from the database where it is.
    #[prost(bytes = "bytes", tag = "10")]
    pub snapshot: Bytes,
    /// The node that has the snapshot.
    #[prost(uint64, tag = "11")]
    pub node: u64,
    /// Grows with each attempt, over all moves.
    #[prost(uint64, tag = "12")]
    pub attempt: u64,
}

/// Whose address it is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MailboxKey {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
}

/// A mailbox, and where it is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MailboxRecord {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Where it is.
    #[prost(uint64, tag = "2")]
    pub database: u64,
    /// As its maker wrote it.
    #[prost(string, tag = "3")]
    pub address: String,
    /// The database has it. Until then the address is only held.
    #[prost(bool, tag = "4")]
    pub confirmed: bool,
    /// The request that holds or made it.
    #[prost(string, tag = "5")]
    pub request_id: String,
    /// When that request reserved it; milliseconds since 1970.
    #[prost(uint64, tag = "6")]
    pub reserved_at_ms: u64,
    /// What it receives for beside `address`.
    #[prost(string, repeated, tag = "7")]
    pub other_addresses: Vec<String>,
    /// It was deleted, and can be brought back until then; 0: it lives.
    #[prost(uint64, tag = "8")]
    pub deleted_until_ms: u64,
    /// The databases that it was moved away from, oldest first.
    #[prost(message, repeated, tag = "9")]
    pub former_homes: Vec<FormerHome>,
    /// It was reserved in an earlier generation of the directory. A lost site may have finished it for another person,
    /// so no later request gets its ID. From DAG version 4.
    #[prost(bool, tag = "10")]
    pub is_orphaned: bool,
}

/// A database that a mailbox has left.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FormerHome {
    /// 0 stands for older moves that are no longer recorded.
    #[prost(uint64, tag = "1")]
    pub database: u64,
    /// When the mailbox left, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
}

impl FormerHome {
    /// How many of them a mailbox keeps.
    pub const KEPT: usize = 16;
}

impl MailboxRecord {
    /// Its identity.
    pub fn id(&self) -> MailboxId {
        MailboxId::from_slice(&self.mailbox).unwrap_or(MailboxId::NIL)
    }

    /// Where it is.
    pub fn database(&self) -> DatabaseId {
        DatabaseId(self.database)
    }

    /// Mail can come to it: it was made to its end, and is not deleted.
    pub fn is_live(&self) -> bool {
        self.confirmed && self.deleted_until_ms == 0
    }

    /// All its addresses as people see them.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        core::iter::once(&self.address).chain(&self.other_addresses).map(String::as_str)
    }

    /// Whether it has an address other than as its primary one.
    pub(crate) fn has_alias(&self, text: &str) -> bool {
        self.other_addresses.iter().any(|it| it.eq_ignore_ascii_case(text))
    }
}

/// Mailboxes of a database, reserved ones included.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MailboxCount {
    /// How many.
    #[prost(uint64, tag = "1")]
    pub mailboxes: u64,
    /// The database's last generation that was given the recorded [holds](crate::holds). From DAG version 4.
    #[prost(uint32, tag = "2")]
    pub holds_confirmed_in: u32,
    /// In the directory's own row: its last generation that has marked the [orphaned](MailboxRecord::is_orphaned)
    /// reservations. From DAG version 4.
    #[prost(uint32, tag = "3")]
    pub orphans_marked_in: u32,
}
