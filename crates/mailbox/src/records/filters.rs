//! The rows of Sieve scripts, of their marks, and of the outbox.

use alloc::string::String;

use bytes::Bytes;
use prost::Message;

use crate::limits;

/// A Sieve script. The row without a name's hash has only the name of the active one.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ScriptRecord {
    /// As given.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Byte for byte, because editors keep their rules in comments.
    #[prost(string, tag = "2")]
    pub text: String,
}

/// The memory that a sender was answered, or that a message was seen.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MarkRecord {
    /// When it ends, by the database's stamp.
    #[prost(uint64, tag = "1")]
    pub until_ms: u64,
}

/// Something that a gateway has to pass on.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct OutboxRecord {
    /// What.
    #[prost(enumeration = "OutgoingKind", tag = "1")]
    pub kind: i32,
    /// The envelope's sender; empty if no bounce is wanted.
    #[prost(string, tag = "2")]
    pub sender: String,
    /// The envelope's recipient.
    #[prost(string, tag = "3")]
    pub recipient: String,
    /// The address at which the mailbox received the message that caused it.
    #[prost(string, tag = "4")]
    pub origin: String,
    /// The message of a redirect or a lesson. Only a redirect keeps it from being removed.
    #[prost(uint64, tag = "5")]
    pub email: u64,
    /// A reply or a notification.
    #[prost(bytes = "bytes", tag = "6")]
    pub content: Bytes,
    /// When it was queued, by the database's stamp.
    #[prost(uint64, tag = "7")]
    pub queued_ms: u64,
    /// The mailbox's mod-sequence then.
    #[prost(uint64, tag = "8")]
    pub modseq: u64,
    /// When its lease ends, by the proposer's clock.
    #[prost(uint64, tag = "9")]
    pub leased_until_ms: u64,
    /// How often it was leased.
    #[prost(uint32, tag = "10")]
    pub attempts: u32,
    /// It comes from a backup, so it may have been sent long ago, and is not sent again.
    #[prost(bool, tag = "11")]
    pub is_restored: bool,
    /// The `Message-ID` of the message that caused it, for the trace.
    #[prost(string, tag = "12")]
    pub message_id: String,
    /// The ID of that delivery.
    #[prost(string, tag = "13")]
    pub delivery_id: String,
}

impl OutboxRecord {
    /// Whether a gateway may take it. A lease that ends too far ahead comes from a wrong clock.
    pub fn is_due(&self, now_ms: u64) -> bool {
        let left_ms = self.leased_until_ms.saturating_sub(now_ms);
        !self.is_restored && !(1..=2 * limits::LEASE_MS.1).contains(&left_ms)
    }

    /// Why it is given up, if it is.
    pub fn obstacle(&self, now_ms: u64) -> Option<&'static str> {
        let kept_ms =
            if self.kind().is_lesson() { limits::LESSON_KEPT_MS } else { limits::OUTGOING_KEPT_MS };
        if self.is_restored {
            Some("the mailbox was restored from a backup, so it may have been sent before")
        } else {
            (now_ms.saturating_sub(self.queued_ms) > kept_ms)
                .then_some("it could not be sent for five days")
        }
    }

    /// Whether it keeps its email.
    pub(crate) fn holds_email(&self) -> bool {
        self.kind() == OutgoingKind::Redirect
    }
}

/// What a row of the outbox is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum OutgoingKind {
    /// Never written.
    Unspecified = 0,
    /// A message that goes on to another address.
    Redirect = 1,
    /// A vacation reply.
    Reply = 2,
    /// A notification.
    Notification = 3,
    /// A message that the spam filter should learn as spam.
    Spam = 4,
    /// One that it should learn as wanted.
    Ham = 5,
}

impl OutgoingKind {
    /// Whether it goes to the spam filter, and not to the mail server.
    pub fn is_lesson(self) -> bool {
        matches!(self, Self::Spam | Self::Ham)
    }
}

/// What a script has done with a message, and by which rule.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FilterNote {
    /// What.
    #[prost(enumeration = "FilterAction", tag = "1")]
    pub action: i32,
    /// The script's name; empty for the implicit keep.
    #[prost(string, tag = "2")]
    pub script: String,
    /// It is one of the operator's scripts.
    #[prost(bool, tag = "3")]
    pub is_operators: bool,
    /// The rule's line, from 1.
    #[prost(uint32, tag = "4")]
    pub line: u32,
    /// The folder as the script names it, the recipient, or the reason.
    #[prost(string, tag = "5")]
    pub text: String,
}

/// The subject of a [`FilterNote`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum FilterAction {
    /// Never written.
    Unspecified = 0,
    /// The message was stored in a folder.
    Store = 1,
    /// A redirect was queued.
    Redirect = 2,
    /// A vacation reply was queued.
    Reply = 3,
    /// A notification was queued.
    Notify = 4,
    /// The message was rejected.
    Reject = 5,
    /// It was discarded.
    Discard = 6,
    /// An action was left out.
    Withheld = 7,
    /// The script failed, so the message was kept.
    Failed = 8,
    /// The mail server has accepted a row of the outbox.
    Sent = 9,
    /// A row of the outbox was given up.
    Unsent = 10,
    /// The script itself was changed.
    Edit = 11,
}
