//! Sieve scripts, what they decide about a delivery, and the mail that they send.
//!
//! The proposer runs the scripts. A command carries only their result, so no copy depends on an interpreter.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;

use crate::records::FilterNote;

/// What the scripts of one recipient have decided. It is applied as a whole, or not at all.
#[derive(Clone, PartialEq, Message)]
pub struct FilterPlan {
    /// In the order of the scripts.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<FilterStep>,
    /// Set together with the steps.
    #[prost(message, repeated, tag = "2")]
    pub marks: Vec<NewMark>,
}

/// One action of a [`FilterPlan`].
#[derive(Clone, PartialEq, Message)]
pub struct FilterStep {
    /// What is done, and which rule asked for it. The text is the recipient of mail that is sent.
    #[prost(message, required, tag = "1")]
    pub note: FilterNote,
    /// Which message is stored or redirected: 0 is the delivery's own, and others count its `versions` from 1.
    #[prost(uint32, tag = "2")]
    pub version: u32,
    /// Where it is stored; 0 is the folder of the delivery.
    #[prost(uint32, tag = "3")]
    pub folder: u32,
    /// If it is not empty, the path of the folder instead. Its missing levels are created.
    #[prost(string, repeated, tag = "4")]
    pub path: Vec<String>,
    /// Bits of [`crate::flags`].
    #[prost(uint32, tag = "5")]
    pub system_flags: u32,
    /// One for which the folder has no room is left out.
    #[prost(string, repeated, tag = "6")]
    pub keywords: Vec<String>,
    /// The envelope's sender of mail that is sent.
    #[prost(string, tag = "7")]
    pub sender: String,
    /// A reply or a notification.
    #[prost(bytes = "bytes", tag = "8")]
    pub content: Bytes,
    /// A reply is queued only if this mark is not set, which it then is.
    #[prost(message, optional, tag = "9")]
    pub mark: Option<NewMark>,
}

/// The memory that a sender was answered, or that a message was seen.
#[derive(Clone, PartialEq, Message)]
pub struct NewMark {
    /// Sixteen bytes of a hash.
    #[prost(bytes = "bytes", tag = "1")]
    pub id: Bytes,
    /// How long it lasts.
    #[prost(uint64, tag = "2")]
    pub lasts_ms: u64,
}

/// Changes a mailbox's scripts (RFC 5804 2).
#[derive(Clone, PartialEq, Message)]
pub struct ChangeScript {
    /// Whose.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// What is done.
    #[prost(enumeration = "ScriptChange", tag = "2")]
    pub change: i32,
    /// The script.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The text that is saved, which the proposer has checked. For a rename, the new name.
    #[prost(string, tag = "4")]
    pub text: String,
    /// The saved script also becomes the active one.
    #[prost(bool, tag = "5")]
    pub activates: bool,
}

/// What a [`ChangeScript`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum ScriptChange {
    /// It is rejected.
    Unspecified = 0,
    /// Adds or replaces the script.
    Save = 1,
    /// Adds it, unless the name is taken.
    Add = 2,
    /// Makes it the active one. With an empty name, none is active.
    Activate = 3,
    /// Gives it a name that is free. It stays active if it was.
    Rename = 4,
    /// Removes it, unless it is active.
    Remove = 5,
}

/// Leases rows of a mailbox's outbox to a gateway. Those that are gone or not due are passed over.
#[derive(Clone, PartialEq, Message)]
pub struct ClaimOutgoing {
    /// Whose.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Sixteen bytes each.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub ids: Vec<Bytes>,
    /// Extends the leases that the rows have instead. From command version 13.
    #[prost(bool, tag = "3")]
    pub renews: bool,
}

/// Removes a row of the outbox.
#[derive(Clone, PartialEq, Message)]
pub struct SettleOutgoing {
    /// Whose.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub id: Bytes,
    /// That of the row, so that one which has replaced it stays.
    #[prost(uint64, tag = "3")]
    pub modseq: u64,
    /// Why it was not sent; empty if it was. The INBOX then gets a redirected message that no folder has.
    #[prost(string, tag = "4")]
    pub failure: String,
}
