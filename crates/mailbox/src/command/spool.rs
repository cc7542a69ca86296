//! The commands of the spool. Every ID has sixteen bytes, and every command is harmless to repeat.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use prost::Message;

use super::Content;
use crate::records::{QueueCounts, ShadowEnvelope};

/// Stores the shadow of a queued message.
#[derive(Clone, PartialEq, Message)]
pub struct StoreShadow {
    #[prost(bytes = "bytes", tag = "1")]
    pub queue_id: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub shadow_id: Bytes,
    /// The mail server's ID of the queue entry.
    #[prost(string, tag = "3")]
    pub entry: String,
    #[prost(message, required, tag = "4")]
    pub envelope: ShadowEnvelope,
    #[prost(message, required, tag = "15")]
    pub content: Content,
}

/// Records what has happened in a queue.
#[derive(Clone, PartialEq, Message)]
pub struct UpdateQueue {
    #[prost(bytes = "bytes", tag = "1")]
    pub queue_id: Bytes,
    #[prost(bool, tag = "2")]
    pub is_heartbeat: bool,
    #[prost(message, optional, tag = "3")]
    pub report: Option<QueueReport>,
    #[prost(message, repeated, tag = "4")]
    pub changed: Vec<ShadowChange>,
    /// The shadows and ceded entries that the queue no longer has.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub removed: Vec<Bytes>,
    /// Unless this is empty, a batch of that queue's shadows moves to this one.
    #[prost(bytes = "bytes", tag = "6")]
    pub abandoned_queue_id: Bytes,
}

/// What a server has found in its queue.
#[derive(Clone, PartialEq, Message)]
pub struct QueueReport {
    #[prost(string, tag = "1")]
    pub server: String,
    /// The store of the server's node. An empty one changes nothing, so that a removed node stays known as such.
    #[prost(bytes = "bytes", tag = "2")]
    pub node_store: Bytes,
    #[prost(bool, tag = "3")]
    pub is_protected: bool,
    #[prost(message, required, tag = "4")]
    pub counts: QueueCounts,
}

/// The present entry of a shadow, and its envelope if that has changed.
#[derive(Clone, PartialEq, Message)]
pub struct ShadowChange {
    #[prost(bytes = "bytes", tag = "1")]
    pub shadow_id: Bytes,
    #[prost(string, tag = "2")]
    pub entry: String,
    #[prost(message, optional, tag = "3")]
    pub envelope: Option<ShadowEnvelope>,
}
