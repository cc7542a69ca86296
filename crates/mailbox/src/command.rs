//! The commands that a database replicates, as they stand in the log.
//!
//! A command carries everything that `apply` may not find out by itself: the proposer's clock, ids
//! made at random, digests of bodies, what a MIME parser saw. UIDs, mod-sequences and all other
//! numbers are missing on purpose: only `apply` gives them out, from the state alone.
//!
//! An added field needs a new [`COMMAND_VERSION`], because a copy that does not know the field would
//! pass over it and differ from the others. Each command states its `version`, and a copy that does not
//! know that version stops. Stored logs hold commands of every earlier version, so their rules stay.

mod filters;
mod folders;
mod jump;
mod merge;
mod messages;
mod outline;
mod relocation;
mod removal;
mod scope;
mod settings;
mod spool;
mod time;
mod version;

use alloc::format;
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{DagVersion, MailboxId, Millis};
use prost::{Message, Oneof};

use crate::limits;
use crate::records::{EmailRecord, MailboxSettings, body_chunks, chunk_bytes};
use crate::view::Fault;

pub use filters::{
    ChangeScript, ClaimOutgoing, FilterPlan, FilterStep, NewMark, ScriptChange, SettleOutgoing,
};
pub use folders::{DeleteFolder, RenameInbox, SetRights, SubscribeName, UpdateFolder};
pub use jump::{JumpDatabase, JumpMailbox};
pub use merge::{
    CommonPast, MergeEmail, MergeExpunge, MergeFolder, MergeProperties, OldPlacement, OldRequest,
    OldValue, ReadHistories,
};
pub use messages::{
    AppendItem, AppendMany, CompressBodies, CopyMessages, MoveMessages, PurgeItems, RestoreItems,
    StageChunk, Transfer,
};
pub use outline::{bodies, is_brief};
pub use relocation::{AdoptMailbox, AdoptRows, AdoptedRow, LeaveMailbox, SealMailbox};
pub use removal::{ChangeAddresses, CloseDatabase, PurgeMailbox, UndeleteMailbox};
pub use settings::{SettingsChange, UpdateMailbox};
pub use spool::{QueueReport, ShadowChange, StoreShadow, UpdateQueue};
pub use time::CorrectTime;
pub(crate) use version::{Effect, is_since_properties};

/// The newest version of the commands that this crate can read.
pub const COMMAND_VERSION: u32 = 13;
/// The version that every DAG that serves can read.
const SERVING_COMMAND_VERSION: u32 = 12;
/// From this version on a new folder's UIDVALIDITY is the second of its creation, or more.
pub(crate) const UID_VALIDITY_BY_TIME: u32 = 5;
/// From this version on mailboxes can be removed, moved to another database, and get other addresses.
pub const MAILBOXES_CHANGE: u32 = 6;
/// From this version on a full mailbox takes copies into its trash: mail programs delete so.
pub(crate) const TRASH_IS_FREE: u32 = 7;
/// From this version on folders take over the numbers that another server gave out.
pub const NUMBERS_TAKEN_OVER: u32 = 7;
/// From this version on old copies are merged, and what was removed of lost messages is remembered for that.
pub(crate) const OLD_COPIES_MERGE: u32 = 8;
/// From this version on a delivery writes fewer rows.
pub const FEWER_ROWS: u32 = 9;
/// From this version on counters jump above those of other branches, a conditional STORE takes jumps into account,
/// and the merge takes over permanent expunges.
pub const BRANCHES_CONVERGE: u32 = 11;
/// From this version on keywords keep their first spelling, and those that no message has make room for new ones.
pub const KEYWORDS_ARE_KEPT: u32 = 11;
/// From this version on a multiple append can refer to staged bodies of any size, so it need not fit into one entry.
pub const SMALL_BODIES_ARE_STAGED: u32 = 11;
/// From this version on each database has a probe mailbox; see [`dag_types::probe`].
pub const PROBES: u32 = 11;
/// From this version on changes of [properties](crate::properties) are stamped and merged. A merge also keeps rights
/// narrow, writes trace entries and changes deleted mailboxes, and a deleted mailbox can be on hold.
pub const PROPERTIES_MERGE: u32 = 12;
/// From this version on a folder that takes numbers over keeps the promises of their UIDVALIDITY, or gets a new one.
pub const NUMBERS_ARE_GUARDED: u32 = 12;
/// From this version on an expunge counts for a lost message only if it has singled that out, and a merge keeps the
/// lost copies of a message that was changed since, and the lost move of one that was discarded since.
pub(crate) const LOST_MESSAGES_ARE_SPARED: u32 = 12;
/// From this version on a redirected message that no folder has becomes a recoverable item when it is sent.
pub(crate) const REDIRECTS_ARE_KEPT: u32 = 13;
/// From this version on a merge recognises an appended message by its request; see [`OldRequest`].
pub const REQUESTS_IDENTIFY: u32 = 13;
/// From this version on a merge records the bodies that a mailbox has stored since the loss, and finds any of them.
pub(crate) const BODIES_IDENTIFY: u32 = 13;
/// From this version on a merged move takes the message out of Trash or Junk, instead of copying it from there.
pub(crate) const RESCUES_MOVE: u32 = 13;
/// From this version on the trace has the changes of rights.
pub(crate) const RIGHTS_ARE_TRACED: u32 = 13;

/// The version of the commands that are proposed in a DAG of this version.
pub fn version_in(dag: DagVersion) -> u32 {
    // The nodes of a released version read nothing newer, whatever this program can write.
    if dag <= DagVersion::SERVING { SERVING_COMMAND_VERSION } else { COMMAND_VERSION }
}

/// One replicated command.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// Chosen by the client, the same for each of its attempts; scoped by the mailbox. Needed for
    /// everything but a delivery, which has its own `delivery_id`, and a sweep.
    #[prost(string, tag = "1")]
    pub request_id: String,
    /// The proposer's time, milliseconds since 1970. Only [`CorrectTime`] takes a database's time back.
    #[prost(uint64, tag = "2")]
    pub proposed_at_ms: u64,
    /// Who it is done for: a user and its groups, as rights name them. Empty is the mailbox's owner,
    /// or somebody who may do everything. Part of what makes two requests equal.
    #[prost(string, repeated, tag = "3")]
    pub actor: Vec<String>,
    /// The version whose rules apply to it; 0 is version 1.
    #[prost(uint32, tag = "4")]
    pub version: u32,
    /// What it does to messages is noted in the trace.
    #[prost(bool, tag = "5")]
    pub traced: bool,
    /// The era of the stamps that it writes; see [`dag_types::Stamp`].
    #[prost(uint64, tag = "6")]
    pub era: u64,
    /// What it brings into Junk or out of it is queued for the spam filter.
    #[prost(bool, tag = "7")]
    pub teaches: bool,
    /// What to do. None: written by a newer version, which is a fault.
    #[prost(
        oneof = "Operation",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, \
                30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 45, 46, 47, 48, 49, 50, 51, 52, 53, \
                54, 55"
    )]
    pub operation: Option<Operation>,
}

/// What a command does.
#[derive(Clone, PartialEq, Oneof)]
pub enum Operation {
    /// A new mailbox with its INBOX.
    #[prost(message, tag = "10")]
    CreateMailbox(CreateMailbox),
    /// Marks a mailbox as deleted.
    #[prost(message, tag = "11")]
    DeleteMailbox(DeleteMailbox),
    /// A new folder.
    #[prost(message, tag = "12")]
    CreateFolder(CreateFolder),
    /// A message from outside, to the INBOX of each recipient.
    #[prost(message, tag = "13")]
    Deliver(Deliver),
    /// A message from the mailbox's user, to one folder.
    #[prost(message, tag = "14")]
    Append(Append),
    /// Changes flags and keywords.
    #[prost(message, tag = "15")]
    StoreFlags(StoreFlags),
    /// Removes messages.
    #[prost(message, tag = "16")]
    Expunge(Expunge),
    /// Removes rows whose time is over.
    #[prost(message, tag = "17")]
    Sweep(Sweep),
    /// Changes a mailbox's settings.
    #[prost(message, tag = "18")]
    UpdateMailbox(UpdateMailbox),
    /// Changes a folder's name, place, use or subscription.
    #[prost(message, tag = "19")]
    UpdateFolder(UpdateFolder),
    /// Deletes a folder.
    #[prost(message, tag = "20")]
    DeleteFolder(DeleteFolder),
    /// Moves what is in the INBOX to a new folder.
    #[prost(message, tag = "21")]
    RenameInbox(RenameInbox),
    /// Subscribes a name that is no folder.
    #[prost(message, tag = "22")]
    SubscribeName(SubscribeName),
    /// Gives or takes rights on a folder.
    #[prost(message, tag = "23")]
    SetRights(SetRights),
    /// Copies messages.
    #[prost(message, tag = "24")]
    CopyMessages(CopyMessages),
    /// Moves messages.
    #[prost(message, tag = "25")]
    MoveMessages(MoveMessages),
    /// Several messages to one folder.
    #[prost(message, tag = "26")]
    AppendMany(AppendMany),
    /// Brings expunged messages back.
    #[prost(message, tag = "27")]
    RestoreItems(RestoreItems),
    /// Removes expunged messages for good.
    #[prost(message, tag = "28")]
    PurgeItems(PurgeItems),
    /// A part of a body whose message comes later.
    #[prost(message, tag = "29")]
    StageChunk(StageChunk),
    /// Brings a deleted mailbox back.
    #[prost(message, tag = "30")]
    UndeleteMailbox(UndeleteMailbox),
    /// Removes a deleted mailbox for good.
    #[prost(message, tag = "31")]
    PurgeMailbox(PurgeMailbox),
    /// Changes what a mailbox receives for.
    #[prost(message, tag = "32")]
    ChangeAddresses(ChangeAddresses),
    /// Keeps a mailbox as it is while it moves to another database.
    #[prost(message, tag = "33")]
    SealMailbox(SealMailbox),
    /// A mailbox has moved away.
    #[prost(message, tag = "34")]
    LeaveMailbox(LeaveMailbox),
    /// Rows of a mailbox that moves here.
    #[prost(message, tag = "35")]
    AdoptRows(AdoptRows),
    /// A mailbox has moved here.
    #[prost(message, tag = "36")]
    AdoptMailbox(AdoptMailbox),
    /// An empty database stays empty, because it is about to be removed.
    #[prost(message, tag = "37")]
    CloseDatabase(CloseDatabase),
    /// Tells an old copy which losses mailboxes went through.
    #[prost(message, tag = "38")]
    ReadHistories(ReadHistories),
    /// A folder that only an old copy has.
    #[prost(message, tag = "39")]
    MergeFolder(MergeFolder),
    /// An email that came or changed in an old copy.
    #[prost(message, tag = "40")]
    MergeEmail(MergeEmail),
    /// Takes a time that is in the future back.
    #[prost(message, tag = "48")]
    CorrectTime(CorrectTime),
    /// An email that came and was expunged permanently in an old copy.
    #[prost(message, tag = "45")]
    MergeExpunge(MergeExpunge),
    /// Raises the counters of all mailboxes above those of other branches.
    #[prost(message, tag = "46")]
    JumpDatabase(JumpDatabase),
    /// Raises the counters of one mailbox above those of an old copy.
    #[prost(message, tag = "47")]
    JumpMailbox(JumpMailbox),
    /// Replaces uncompressed bodies with their compressed form.
    #[prost(message, tag = "49")]
    CompressBodies(CompressBodies),
    /// Settings, rights, folder names or subscriptions that an old copy has changed.
    #[prost(message, tag = "50")]
    MergeProperties(MergeProperties),
    /// Saves, activates, renames or removes a Sieve script.
    #[prost(message, tag = "51")]
    ChangeScript(ChangeScript),
    /// Leases rows of the outbox.
    #[prost(message, tag = "52")]
    ClaimOutgoing(ClaimOutgoing),
    /// Removes a row of the outbox.
    #[prost(message, tag = "53")]
    SettleOutgoing(SettleOutgoing),
    /// Stores the shadow of a queued message.
    #[prost(message, tag = "54")]
    StoreShadow(StoreShadow),
    /// Records what has happened in a mail server's queue.
    #[prost(message, tag = "55")]
    UpdateQueue(UpdateQueue),
}

impl Operation {
    /// The messages that it brings.
    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        let (one, many) = match self {
            Self::Deliver(deliver) => (Some(&deliver.content), &[][..]),
            Self::Append(append) => (Some(&append.content), &[][..]),
            Self::StoreShadow(shadow) => (Some(&shadow.content), &[][..]),
            Self::AppendMany(append) => (None, &append.messages[..]),
            Self::MergeEmail(old) => (old.content.as_ref(), &[][..]),
            _ => (None, &[][..]),
        };
        let versions = if let Self::Deliver(deliver) = self { &deliver.versions[..] } else { &[] };
        one.into_iter().chain(versions).chain(many.iter().map(|item| &item.content))
    }

    /// The chunks of bodies that it brings.
    fn chunks(&self) -> &[StageChunk] {
        match self {
            Self::StageChunk(chunk) => core::slice::from_ref(chunk),
            Self::AdoptRows(adopt) => &adopt.bodies,
            Self::CompressBodies(compress) => &compress.rows,
            _ => &[],
        }
    }

    /// Whether the trace has something to say about it.
    fn is_traced(&self) -> bool {
        matches!(
            self,
            Self::Deliver(_)
                | Self::Append(_)
                | Self::AppendMany(_)
                | Self::Expunge(_)
                | Self::MoveMessages(_)
                | Self::RestoreItems(_)
                | Self::ChangeScript(_)
                | Self::SetRights(_)
                | Self::SettleOutgoing(_)
                | Self::StoreShadow(_)
                | Self::UpdateQueue(_)
        )
    }
}

/// A new mailbox with its INBOX.
#[derive(Clone, PartialEq, Message)]
pub struct CreateMailbox {
    /// Sixteen random bytes, reserved in the directory before.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// The addresses it receives for. Compared without regard to ASCII case.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// What its operator decides. None: no quota, no retention, as in version 1.
    #[prost(message, optional, tag = "3")]
    pub settings: Option<MailboxSettings>,
    /// The attempt of a move that makes it, because there is nothing to bring; 0: none does.
    #[prost(uint64, tag = "4")]
    pub move_id: u64,
    /// Unless this is 0, it replaces a lost mailbox with the same id, and its counters
    /// [jump](crate::lost_numbers) with this random part.
    #[prost(uint32, tag = "5")]
    pub jump: u32,
}

/// Marks a mailbox as deleted: it answers nothing any more, and its rows stay until retention ends.
#[derive(Clone, PartialEq, Message)]
pub struct DeleteMailbox {
    /// Which one.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// A hold does not prevent the deletion, but keeps the rows without a time limit. Only a merge sets this.
    #[prost(bool, tag = "2")]
    pub despite_hold: bool,
}

/// A new folder.
#[derive(Clone, PartialEq, Message)]
pub struct CreateFolder {
    /// In which mailbox.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// The folder that holds it; 0 is the root.
    #[prost(uint32, tag = "2")]
    pub parent: u32,
    /// Its own name, one level, in Unicode's normal form C (the proposer's duty: normalisation
    /// tables change between versions, so `apply` must not use them).
    #[prost(string, tag = "3")]
    pub name: String,
    /// A number of [`crate::special_use`] (CREATE-SPECIAL-USE, RFC 6154 3); 0 is none.
    #[prost(uint32, tag = "4")]
    pub special_use: u32,
}

/// A message's bytes and what the proposer found out about them.
#[derive(Clone, PartialEq, Message)]
pub struct Content {
    /// Length of the message. Said twice so that a body cut on its way is noticed.
    #[prost(uint64, tag = "1")]
    pub size: u64,
    /// BLAKE3 of the message, 32 bytes: its identity. Equal bodies are stored once.
    #[prost(bytes = "bytes", tag = "2")]
    pub blake3: Bytes,
    /// CRC-32 of the message, checked by whoever reads it.
    #[prost(uint32, tag = "3")]
    pub crc32: u32,
    /// What a parser saw. Not part of what makes two requests equal.
    #[prost(message, required, tag = "4")]
    pub parsed: Parsed,
    /// The bytes came before, by [`StageChunk`], and `body` is empty.
    #[prost(bool, tag = "5")]
    pub staged: bool,
    /// `body` is the compressed form of the message, which is no longer than one chunk.
    #[prost(bool, tag = "6")]
    pub compressed: bool,
    /// The message as received: header and body, byte for byte.
    #[prost(bytes = "bytes", tag = "15")]
    pub body: Bytes,
}

/// What MIME parsing yields, computed by the proposer, because two versions of a parser may differ.
#[derive(Clone, PartialEq, Message)]
pub struct Parsed {
    /// The `Message-ID` field.
    #[prost(string, tag = "1")]
    pub message_id: String,
    /// What groups messages into threads.
    #[prost(bytes = "bytes", tag = "2")]
    pub thread_key: Bytes,
    /// ENVELOPE, in the form that the API gives it.
    #[prost(bytes = "bytes", tag = "3")]
    pub envelope: Bytes,
    /// BODYSTRUCTURE with offsets, in the form that the API gives it.
    #[prost(bytes = "bytes", tag = "4")]
    pub body_structure: Bytes,
    /// At most 256 characters (RFC 8970 3.3).
    #[prost(string, tag = "5")]
    pub preview: String,
    /// What makes two messages one thread when they share it: keys of 16 bytes each, one after the
    /// other.
    #[prost(bytes = "bytes", tag = "6")]
    pub thread_keys: Bytes,
    /// Words of the header that can be searched for: hashes of 8 bytes each, ascending.
    #[prost(bytes = "bytes", tag = "7")]
    pub header_tokens: Bytes,
}

/// A message from outside, to the INBOX of each recipient.
#[derive(Clone, PartialEq, Message)]
pub struct Deliver {
    /// Chosen by the transport, the same for each of its attempts. A mailbox stores it once.
    #[prost(string, tag = "1")]
    pub delivery_id: String,
    /// The envelope's sender; empty for a bounce.
    #[prost(string, tag = "2")]
    pub sender: String,
    /// Those of this database.
    #[prost(message, repeated, tag = "3")]
    pub recipients: Vec<Recipient>,
    /// When it was received, milliseconds since 1970; 0 means `proposed_at_ms`.
    #[prost(uint64, tag = "4")]
    pub received_ms: u64,
    /// Of each recipient; where there is none of this number, the INBOX.
    #[prost(uint32, tag = "5")]
    pub folder: u32,
    /// Bits of [`crate::flags`].
    #[prost(uint32, tag = "6")]
    pub system_flags: u32,
    /// It is stored even in a full mailbox.
    #[prost(bool, tag = "7")]
    pub ignores_quota: bool,
    /// The message with the headers that the recipients' scripts have edited.
    #[prost(message, repeated, tag = "8")]
    pub versions: Vec<Content>,
    /// What is stored.
    #[prost(message, required, tag = "15")]
    pub content: Content,
}

/// One recipient, resolved by the directory.
#[derive(Clone, PartialEq, Message)]
pub struct Recipient {
    /// The envelope's address as the mailbox has it (without a `+tag`). Checked against the
    /// mailbox, so that a stale directory cannot misdeliver; empty means that the caller names
    /// the mailbox itself.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Whose INBOX.
    #[prost(bytes = "bytes", tag = "2")]
    pub mailbox_id: Bytes,
    /// What its scripts have decided. Without it, the message goes into the delivery's folder.
    #[prost(message, optional, tag = "3")]
    pub plan: Option<FilterPlan>,
}

impl Deliver {
    /// The message itself as number 0, and then its `versions`.
    pub(crate) fn version(&self, number: u32) -> Option<&Content> {
        number.checked_sub(1).map_or(Some(&self.content), |at| self.versions.get(at as usize))
    }
}

/// A message from the mailbox's user, to one folder (RFC 9051 6.3.12).
#[derive(Clone, PartialEq, Message)]
pub struct Append {
    /// Whose folder.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Which folder.
    #[prost(uint32, tag = "2")]
    pub folder: u32,
    /// Refused when the folder's differs; 0 accepts any.
    #[prost(uint32, tag = "3")]
    pub expected_uid_validity: u32,
    /// Bits of [`crate::flags`].
    #[prost(uint32, tag = "4")]
    pub system_flags: u32,
    /// Keywords, in any case.
    #[prost(string, repeated, tag = "5")]
    pub keywords: Vec<String>,
    /// INTERNALDATE, milliseconds since 1970; 0 means `proposed_at_ms`. A proposer never fills in
    /// its own clock here: the field is part of what makes two requests equal.
    #[prost(uint64, tag = "6")]
    pub internal_date_ms: u64,
    /// As in [`AppendItem`].
    #[prost(uint32, tag = "7")]
    pub uid: u32,
    /// What is stored.
    #[prost(message, required, tag = "15")]
    pub content: Content,
}

/// What to do with the flags named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum FlagAction {
    /// Not said; refused.
    Unspecified = 0,
    /// `+FLAGS`
    Add = 1,
    /// `-FLAGS`
    Remove = 2,
    /// `FLAGS`
    Replace = 3,
}

/// UIDs from `first` to `last`, both included, in either order (RFC 9051 9, `seq-range`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct UidRange {
    /// 1 and above.
    #[prost(uint32, tag = "1")]
    pub first: u32,
    /// `u32::MAX` reaches to the end of the folder.
    #[prost(uint32, tag = "2")]
    pub last: u32,
}

/// Changes flags and keywords (RFC 9051 6.4.6, RFC 7162 3.1.3).
#[derive(Clone, PartialEq, Message)]
pub struct StoreFlags {
    /// Whose folder.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Which folder.
    #[prost(uint32, tag = "2")]
    pub folder: u32,
    /// Refused when the folder's differs; 0 accepts any.
    #[prost(uint32, tag = "3")]
    pub expected_uid_validity: u32,
    /// Which messages. UIDs that do not exist are passed over.
    #[prost(message, repeated, tag = "4")]
    pub uids: Vec<UidRange>,
    /// Add, remove or replace.
    #[prost(enumeration = "FlagAction", tag = "5")]
    pub action: i32,
    /// Bits of [`crate::flags`].
    #[prost(uint32, tag = "6")]
    pub system_flags: u32,
    /// Keywords, in any case.
    #[prost(string, repeated, tag = "7")]
    pub keywords: Vec<String>,
    /// UNCHANGEDSINCE: messages with a greater mod-sequence are left alone and listed.
    #[prost(uint64, optional, tag = "8")]
    pub unchanged_since: Option<u64>,
    /// The POP3 IDs that some of these messages get, by their UIDs.
    #[prost(btree_map = "uint32, string", tag = "9")]
    pub pop3_ids: alloc::collections::BTreeMap<u32, String>,
}

/// Removes messages (RFC 4315 2.1).
#[derive(Clone, PartialEq, Message)]
pub struct Expunge {
    /// Whose folder.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox_id: Bytes,
    /// Which folder.
    #[prost(uint32, tag = "2")]
    pub folder: u32,
    /// Refused when the folder's differs; 0 accepts any.
    #[prost(uint32, tag = "3")]
    pub expected_uid_validity: u32,
    /// Which messages. UIDs that do not exist are passed over.
    #[prost(message, repeated, tag = "4")]
    pub uids: Vec<UidRange>,
    /// Only those that are `\Deleted` too.
    #[prost(bool, tag = "5")]
    pub only_deleted: bool,
    /// They cannot be restored, whatever the retention. Refused while the mailbox is on hold.
    #[prost(bool, tag = "6")]
    pub beyond_recovery: bool,
}

/// Removes rows whose time is over. Only a log entry may do that, never a copy by itself.
#[derive(Clone, PartialEq, Message)]
pub struct Sweep {
    /// Rows due up to this instant, and never later than the database's own stamp.
    #[prost(uint64, tag = "1")]
    pub before_ms: u64,
    /// Rows at most.
    #[prost(uint32, tag = "2")]
    pub limit: u32,
    /// Delivery ids stay for another while: an old copy may still bring their messages.
    #[prost(bool, tag = "3")]
    pub keeps_delivery_ids: bool,
    /// Deleted mailboxes stay for another while: the other site may have restored one. From version 13 on.
    #[prost(bool, tag = "4")]
    pub keeps_mailboxes: bool,
}

impl Command {
    /// A command as the proposer makes it. `now` is its clock, since 1970.
    pub fn new(request_id: impl Into<String>, now: Millis, operation: Operation) -> Self {
        Self {
            request_id: request_id.into(),
            proposed_at_ms: now.0,
            actor: Vec::new(),
            version: SERVING_COMMAND_VERSION,
            traced: matches!(&operation, Operation::MergeEmail(old) if old.origin_ms != 0),
            era: 0,
            teaches: false,
            operation: Some(operation),
        }
    }

    /// The same with lessons for the spam filter.
    pub fn teaching(self) -> Self {
        Self { teaches: true, ..self }
    }

    /// The same, noted in the trace if it brings, moves or removes messages.
    pub fn traced(mut self) -> Self {
        self.traced = self.operation.as_ref().is_some_and(Operation::is_traced);
        self
    }

    /// The same for somebody whose rights are to be checked: a user and its groups.
    pub fn on_behalf_of(mut self, actor: Vec<String>) -> Self {
        self.actor = actor;
        self
    }

    /// The bytes for the log entry.
    pub fn encode_to_bytes(&self) -> Bytes {
        Bytes::from(self.encode_to_vec())
    }

    /// Reads a log entry. A body becomes a slice of `bytes`, not a copy.
    pub fn decode_from(bytes: Bytes) -> Result<Self, Fault> {
        let command = Self::decode(bytes)
            .map_err(|error| Fault::UnknownCommand { detail: error.to_string() })?;
        if command.version > COMMAND_VERSION {
            let detail = format!("it needs version {}", command.version);
            return Err(Fault::UnknownCommand { detail });
        }
        if command.operation.is_none() {
            let detail = "it has no operation that this version knows".to_string();
            return Err(Fault::UnknownCommand { detail });
        }
        Ok(command)
    }
}

impl Content {
    /// Takes the bytes out, where they are too many for one entry, as the commands that come before
    /// the message. The message then refers to them; nothing is taken out of a smaller one.
    pub fn stage(&mut self) -> Vec<StageChunk> {
        if self.body.len() as u64 <= limits::BODY_CHUNK_BYTES.max {
            return Vec::new();
        }
        self.stage_any_size()
    }

    /// The same for a message of a multiple append, which may be small; see [`SMALL_BODIES_ARE_STAGED`].
    pub fn stage_any_size(&mut self) -> Vec<StageChunk> {
        let body = core::mem::take(&mut self.body);
        let compressed = core::mem::take(&mut self.compressed);
        self.staged = true;
        let chunk = |chunk| {
            let begin = (u64::from(chunk) * limits::BODY_CHUNK_BYTES.max) as usize;
            let bytes = match compressed {
                true => body.clone(),
                false => body.slice(begin..begin + chunk_bytes(self.size, chunk) as usize),
            };
            let (blake3, size, crc32) = (self.blake3.clone(), self.size, self.crc32);
            StageChunk { blake3, size, crc32, chunk, compressed, bytes, ..StageChunk::default() }
        };
        (0..body_chunks(self.size)).map(chunk).collect()
    }

    /// The same for a message whose body is lost: each chunk is a gap.
    pub fn stage_as_lost(&mut self) -> Vec<StageChunk> {
        (self.body, self.compressed, self.staged) = (Bytes::new(), false, true);
        let chunk = |chunk| {
            let (blake3, size, crc32) = (self.blake3.clone(), self.size, self.crc32);
            let lost_bytes = chunk_bytes(size, chunk);
            StageChunk { blake3, size, crc32, chunk, lost_bytes, ..StageChunk::default() }
        };
        (0..body_chunks(self.size)).map(chunk).collect()
    }

    /// Measures a body. The CRC-32 comes from the caller, who has it from the upload.
    pub fn new(body: Bytes, crc32: u32, parsed: Parsed) -> Self {
        let digest = blake3::hash(&body);
        Self {
            size: body.len() as u64,
            blake3: Bytes::copy_from_slice(digest.as_bytes()),
            crc32,
            parsed,
            staged: false,
            compressed: false,
            body,
        }
    }
}

impl From<EmailRecord> for Content {
    /// Returns everything except the body, which the record does not hold.
    fn from(email: EmailRecord) -> Self {
        let parsed = Parsed {
            message_id: email.message_id,
            thread_key: email.thread_key,
            envelope: email.envelope,
            body_structure: email.body_structure,
            preview: email.preview,
            thread_keys: email.thread_keys,
            header_tokens: email.header_tokens,
        };
        let EmailRecord { size, blake3, crc32, .. } = email;
        Self { size, blake3, crc32, parsed, ..Self::default() }
    }
}

impl Recipient {
    /// A recipient as the directory resolved it.
    pub fn new(address: impl Into<String>, mailbox: MailboxId) -> Self {
        Self { address: address.into(), mailbox_id: id_bytes(mailbox), plan: None }
    }
}

impl UidRange {
    /// Both ends included.
    pub fn new(first: u32, last: u32) -> Self {
        Self { first, last }
    }
}

impl CreateMailbox {
    /// A mailbox with the id that the directory reserved.
    pub fn new(mailbox: MailboxId, addresses: Vec<String>) -> Self {
        Self { mailbox_id: id_bytes(mailbox), addresses, settings: None, move_id: 0, jump: 0 }
    }
}

impl DeleteMailbox {
    /// Of that mailbox.
    pub fn new(mailbox: MailboxId) -> Self {
        Self { mailbox_id: id_bytes(mailbox), despite_hold: false }
    }
}

impl CreateFolder {
    /// Below `parent`; 0 is the root.
    pub fn new(mailbox: MailboxId, parent: u32, name: impl Into<String>) -> Self {
        Self { mailbox_id: id_bytes(mailbox), parent, name: name.into(), special_use: 0 }
    }
}

/// A mailbox's id as the commands carry it.
pub fn id_bytes(mailbox: MailboxId) -> Bytes {
    Bytes::copy_from_slice(&mailbox.0)
}

macro_rules! operation_from {
    ($($name:ident),*) => {$(
        impl From<$name> for Operation {
            fn from(operation: $name) -> Self {
                Self::$name(operation)
            }
        }
    )*};
}

operation_from!(
    CreateMailbox,
    DeleteMailbox,
    CreateFolder,
    Deliver,
    Append,
    StoreFlags,
    Expunge,
    Sweep,
    UpdateMailbox,
    UpdateFolder,
    DeleteFolder,
    RenameInbox,
    SubscribeName,
    SetRights,
    CopyMessages,
    MoveMessages,
    AppendMany,
    RestoreItems,
    PurgeItems,
    StageChunk,
    UndeleteMailbox,
    PurgeMailbox,
    ChangeAddresses,
    SealMailbox,
    LeaveMailbox,
    AdoptRows,
    AdoptMailbox,
    CloseDatabase,
    CorrectTime,
    ReadHistories,
    MergeFolder,
    MergeExpunge,
    MergeProperties,
    JumpDatabase,
    JumpMailbox,
    CompressBodies,
    ChangeScript,
    ClaimOutgoing,
    SettleOutgoing,
    MergeEmail,
    StoreShadow,
    UpdateQueue
);
