//! The commands that raise counters above those of another branch of the database's history.
//! [`crate::lost_numbers`] explains why. Both may be repeated.

use bytes::Bytes;
use prost::Message;

/// Lets the counters of the next batch of mailboxes jump. It is repeated until
/// [`crate::query::foreign_jumps_passed`] reaches `foreign_jumps`.
#[derive(Clone, PartialEq, Message)]
pub struct JumpDatabase {
    /// How often other branches may have jumped since the database was created.
    #[prost(uint32, tag = "1")]
    pub foreign_jumps: u32,
    /// The random part of the distance.
    #[prost(uint32, tag = "2")]
    pub random: u32,
}

/// Lets the counters of one mailbox jump above those of an old copy, unless they are above them already.
#[derive(Clone, PartialEq, Message)]
pub struct JumpMailbox {
    /// Which mailbox. If the database does not have it, only `uid_validity` takes effect.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// The mailbox's last mod-sequence in the old copy.
    #[prost(uint64, tag = "2")]
    pub modseq: u64,
    /// The last UIDVALIDITY that the old copy's database assigned.
    #[prost(uint32, tag = "3")]
    pub uid_validity: u32,
    /// The random part of the distance.
    #[prost(uint32, tag = "4")]
    pub random: u32,
}
