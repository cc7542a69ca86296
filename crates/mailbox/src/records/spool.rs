//! The rows of the spool: the queues of mail servers, and the shadows of their messages.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;

/// The queue of one mail server.
#[derive(Clone, PartialEq, Message)]
pub struct QueueRecord {
    /// The server's name, for people.
    #[prost(string, tag = "1")]
    pub server: String,
    /// The store of the node on that server; empty if there is none.
    #[prost(bytes = "bytes", tag = "2")]
    pub node_store: Bytes,
    /// The time of the last heartbeat, or of the row's creation.
    #[prost(uint64, tag = "3")]
    pub heard_ms: u64,
    /// Heartbeats have arrived without an interruption since this time.
    #[prost(uint64, tag = "4")]
    pub heard_since_ms: u64,
    /// The number of its shadows.
    #[prost(uint64, tag = "5")]
    pub messages: u64,
    /// Their length.
    #[prost(uint64, tag = "6")]
    pub bytes: u64,
    /// The number of entries that other servers have taken over, and that this one has yet to delete.
    #[prost(uint64, tag = "7")]
    pub ceded: u64,
    #[prost(message, required, tag = "8")]
    pub counts: QueueCounts,
    /// The time of the last report.
    #[prost(uint64, tag = "9")]
    pub reported_ms: u64,
    /// The last period in `unprotected` has not ended.
    #[prost(bool, tag = "10")]
    pub is_unprotected: bool,
    /// The oldest first.
    #[prost(message, repeated, tag = "11")]
    pub unprotected: Vec<UnprotectedPeriod>,
}

/// What a server has counted in its queue.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct QueueCounts {
    #[prost(uint64, tag = "1")]
    pub deferred: u64,
    #[prost(uint64, tag = "2")]
    pub held: u64,
    /// When the oldest message was stored, or 0.
    #[prost(uint64, tag = "3")]
    pub oldest_ms: u64,
}

/// A period in which a server accepted mail without shadows.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct UnprotectedPeriod {
    #[prost(uint64, tag = "1")]
    pub from_ms: u64,
    #[prost(uint64, tag = "2")]
    pub until_ms: u64,
}

/// The shadow of a queued message. The row of a ceded entry has only `entry`.
#[derive(Clone, PartialEq, Message)]
pub struct ShadowRecord {
    /// The mail server's ID of the queue entry; empty from a takeover until the message is queued again.
    #[prost(string, tag = "1")]
    pub entry: String,
    #[prost(message, required, tag = "2")]
    pub envelope: ShadowEnvelope,
    /// The digest of its body.
    #[prost(bytes = "bytes", tag = "3")]
    pub blake3: Bytes,
    #[prost(uint64, tag = "4")]
    pub size: u64,
    /// The `Message-ID` field, for the trace.
    #[prost(string, tag = "5")]
    pub message_id: String,
    #[prost(uint64, tag = "6")]
    pub stored_ms: u64,
}

/// What a mail server needs, besides the content, to queue a message again.
#[derive(Clone, PartialEq, Message)]
pub struct ShadowEnvelope {
    /// The ID under which mailboxes recognize the message.
    #[prost(string, tag = "1")]
    pub delivery_id: String,
    /// Empty for a bounce.
    #[prost(string, tag = "2")]
    pub sender: String,
    /// The parameters of MAIL.
    #[prost(string, repeated, tag = "3")]
    pub parameters: Vec<String>,
    /// Those who still wait for it.
    #[prost(message, repeated, tag = "4")]
    pub recipients: Vec<ShadowRecipient>,
    /// The mail server has already applied its aliases and its address rewriting.
    #[prost(bool, tag = "5")]
    pub is_expanded: bool,
    #[prost(bool, tag = "6")]
    pub is_held: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ShadowRecipient {
    #[prost(string, tag = "1")]
    pub address: String,
    /// The parameters of RCPT.
    #[prost(string, repeated, tag = "2")]
    pub parameters: Vec<String>,
    /// Why the mail server has deferred this recipient; empty if it has not.
    #[prost(string, tag = "3")]
    pub deferral: String,
}
