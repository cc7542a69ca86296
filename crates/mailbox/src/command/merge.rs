//! The commands that bring back what only an old copy has. [`crate::query::OldMailbox`] makes them.
//!
//! A repetition does nothing, nor does the same from another old copy.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::Stamp;
use prost::Message;

use super::Content;
use crate::keys::IdHash;
use crate::limits;
use crate::properties::{Property, Value};
use crate::records::{DeliveryRecord, OutboxRecord, RightsTable};

/// Asks which losses mailboxes went through. It changes nothing.
#[derive(Clone, PartialEq, Message)]
pub struct ReadHistories {
    /// Sixteen bytes each.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub mailbox_ids: Vec<Bytes>,
    /// Also asks which of these emails the first mailbox no longer has.
    #[prost(uint64, repeated, tag = "2")]
    pub emails: Vec<u64>,
    /// Unless it is 0, also asks for the rights on this folder of the first mailbox. Earlier releases ignore it.
    #[prost(uint32, tag = "3")]
    pub rights_on: u32,
}

/// Up to where an old copy's mailbox and the one that serves are the same. Zero: they were made apart.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct CommonPast {
    /// The last mod-sequence of both.
    #[prost(uint64, tag = "1")]
    pub modseq: u64,
    /// The last email id of both.
    #[prost(uint64, tag = "2")]
    pub last_email: u64,
}

/// Finds or makes the folder for one that only an old copy has.
#[derive(Clone, PartialEq, Message)]
pub struct MergeFolder {
    /// In which mailbox.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Its UIDVALIDITY in the old copy.
    #[prost(uint32, tag = "2")]
    pub uid_validity: u32,
    /// The folder here that holds it; 0 is the root.
    #[prost(uint32, tag = "3")]
    pub parent: u32,
    /// Its own name.
    #[prost(string, tag = "4")]
    pub name: String,
    /// As in [`super::CreateFolder`]; left out where another folder has it.
    #[prost(uint32, tag = "5")]
    pub special_use: u32,
    /// The owner's subscription.
    #[prost(bool, tag = "6")]
    pub subscribed: bool,
    /// Its rights in the old copy. Without them it inherits those of its parent.
    #[prost(message, optional, tag = "7")]
    pub rights: Option<RightsTable>,
    /// Its id in the old copy. It is set only together with `rights`.
    #[prost(uint32, tag = "8")]
    pub id: u32,
}

/// The [properties](crate::properties) of a mailbox or a folder that an old copy has changed.
#[derive(Clone, PartialEq, Message)]
pub struct MergeProperties {
    /// In which mailbox.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// What both have.
    #[prost(message, required, tag = "2")]
    pub common: CommonPast,
    /// As in [`MergeEmail`].
    #[prost(uint64, tag = "3")]
    pub origin_ms: u64,
    /// The folder, by the id that it has here; 0 is the mailbox itself.
    #[prost(uint32, tag = "4")]
    pub folder: u32,
    /// Distinguishes the commands of a group that needs several.
    #[prost(uint32, tag = "5")]
    pub part: u32,
    /// The old copy has all changes of the group up to this mod-sequence. A copy that lags behind has a lower one.
    #[prost(uint64, tag = "6")]
    pub modseq: u64,
    /// If this is not 0, rights may have been withdrawn without a stamp up to this mod-sequence. `values` then has all
    /// rights that remain.
    #[prost(uint64, tag = "7")]
    pub unstamped_modseq: u64,
    /// What has changed, or may have.
    #[prost(message, repeated, tag = "8")]
    pub values: Vec<OldValue>,
    /// The folder here was created separately and has its own messages, so nobody gains a right on it.
    #[prost(bool, tag = "9")]
    pub is_joined: bool,
    /// The old copy has deleted the folder. That is reported, and only its rights are withdrawn.
    #[prost(bool, tag = "10")]
    pub is_deleted: bool,
    /// Both sides have served at once, so only the times of stamps count.
    #[prost(bool, tag = "11")]
    pub ignores_eras: bool,
}

impl MergeProperties {
    /// The values of one command.
    pub const VALUES_MAX: usize = limits::MESSAGES_PER_COMMAND.max as usize;
}

/// A property of an old copy.
#[derive(Clone, PartialEq, Message)]
pub struct OldValue {
    /// The byte of a [`Property`].
    #[prost(uint32, tag = "1")]
    pub kind: u32,
    /// Sixteen bytes, as in the property's key.
    #[prost(bytes = "bytes", tag = "2")]
    pub name_hash: Bytes,
    /// Its value there. A parent is given by the id that it has here.
    #[prost(message, required, tag = "3")]
    pub value: Value,
    /// Zero if the change has none.
    #[prost(message, required, tag = "4")]
    pub stamp: Stamp,
    /// The mod-sequence of the change there.
    #[prost(uint64, tag = "5")]
    pub modseq: u64,
}

impl OldValue {
    pub(crate) fn new(
        (kind, name): (Property, IdHash),
        value: Value,
        stamp: Stamp,
        modseq: u64,
    ) -> Self {
        Self { kind: kind as u32, name_hash: Bytes::copy_from_slice(&name), value, stamp, modseq }
    }
}

/// Makes an email as an old copy has it, unless it was changed here since.
#[derive(Clone, PartialEq, Message)]
pub struct MergeEmail {
    /// In which mailbox.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// What both have.
    #[prost(message, required, tag = "2")]
    pub common: CommonPast,
    /// Its id in the old copy.
    #[prost(uint64, tag = "3")]
    pub email: u64,
    /// The mod-sequence of its last change there.
    #[prost(uint64, tag = "4")]
    pub changed: u64,
    /// Where it stands there; empty: it was expunged.
    #[prost(message, repeated, tag = "5")]
    pub placements: Vec<OldPlacement>,
    /// Nobody changed it there since it came.
    #[prost(bool, tag = "6")]
    pub is_untouched: bool,
    /// BLAKE3 of its body.
    #[prost(bytes = "bytes", tag = "7")]
    pub blake3: Bytes,
    /// Empty where it was appended.
    #[prost(string, tag = "8")]
    pub delivery_id: String,
    /// The envelope's sender.
    #[prost(string, tag = "9")]
    pub sender: String,
    /// INTERNALDATE.
    #[prost(uint64, tag = "10")]
    pub internal_date_ms: u64,
    /// When the old copy took it.
    #[prost(uint64, tag = "11")]
    pub received_ms: u64,
    /// When the old mailbox was created, at least 1. If it is set, the result is also recorded where a
    /// [`MergeExpunge`] finds it.
    #[prost(uint64, tag = "12")]
    pub origin_ms: u64,
    /// When the branch that it was first appended to took it, if the old copy has it from a merge; otherwise 0. It
    /// is set only together with `origin_ms`.
    #[prost(uint64, tag = "13")]
    pub first_received_ms: u64,
    /// The old copy was put on hold after the common past. If the email is gone here, it becomes recoverable.
    #[prost(bool, tag = "16")]
    pub is_held: bool,
    /// The folder, by the id that it has here, to which the email returns if it is recovered; 0 is the INBOX.
    #[prost(uint32, tag = "17")]
    pub expunged_from: u32,
    /// The address that it was delivered to, for the trace.
    #[prost(string, tag = "18")]
    pub recipient: String,
    /// As in its [`DeliveryRecord`], by the id that the folder has here.
    #[prost(uint32, tag = "19")]
    pub wanted_folder: u32,
    /// Its redirects that the old copy has not sent.
    #[prost(message, repeated, tag = "20")]
    pub outgoing: Vec<OutboxRecord>,
    /// The request that appended it, if the old copy still has that.
    #[prost(message, optional, tag = "21")]
    pub request: Option<OldRequest>,
    /// Sent only after the answer that it is needed.
    #[prost(message, optional, tag = "15")]
    pub content: Option<Content>,
}

/// An email that arrived in an old copy after the common past and was expunged there permanently. Its content is
/// gone, so it is identified by what its delivery or append left behind.
#[derive(Clone, PartialEq, Message)]
pub struct MergeExpunge {
    /// In which mailbox.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// What both have.
    #[prost(message, required, tag = "2")]
    pub common: CommonPast,
    /// Its id in the old copy.
    #[prost(uint64, tag = "3")]
    pub email: u64,
    /// As in [`MergeEmail`].
    #[prost(uint64, tag = "4")]
    pub origin_ms: u64,
    /// The hash of the id that delivered or appended it; empty if the old copy no longer has that.
    #[prost(bytes = "bytes", tag = "5")]
    pub id_hash: Bytes,
    /// Present if it was delivered.
    #[prost(message, optional, tag = "6")]
    pub delivery: Option<DeliveryRecord>,
    /// The digest of the request, if it was appended.
    #[prost(bytes = "bytes", tag = "7")]
    pub request_digest: Bytes,
    /// As in [`OldRequest`].
    #[prost(uint32, tag = "8")]
    pub position: u32,
}

/// The request that appended a message to an old copy. A client that got no response repeats it after the failover.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct OldRequest {
    #[prost(bytes = "bytes", tag = "1")]
    pub id_hash: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub digest: Bytes,
    /// The message's place in a multiple append, from 0.
    #[prost(uint32, tag = "3")]
    pub position: u32,
}

/// A message of an old copy.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct OldPlacement {
    /// Its folder, by the id that this has here.
    #[prost(uint32, tag = "1")]
    pub folder: u32,
    /// Its UID there.
    #[prost(uint32, tag = "2")]
    pub uid: u32,
    /// It stood there in the common past.
    #[prost(bool, tag = "3")]
    pub is_common: bool,
    /// Bits of [`crate::flags`].
    #[prost(uint32, tag = "4")]
    pub flags: u32,
    /// By name.
    #[prost(string, repeated, tag = "5")]
    pub keywords: Vec<String>,
}
