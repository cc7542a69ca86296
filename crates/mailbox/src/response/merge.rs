//! The answers to an old copy that is merged.

use alloc::string::String;
use alloc::vec::Vec;

use prost::Message;

use super::StoredAt;
use crate::command::CommonPast;
use crate::properties::Property;
use crate::records::RightsTable;

/// Of the mailboxes that were asked for, in their order.
#[derive(Clone, PartialEq, Message)]
pub struct Histories {
    /// One for each.
    #[prost(message, repeated, tag = "1")]
    pub mailboxes: Vec<History>,
    /// The emails that were asked for and are gone.
    #[prost(uint64, repeated, tag = "2")]
    pub missing_emails: Vec<u64>,
    /// The rights that were asked for, if that folder exists.
    #[prost(message, optional, tag = "3")]
    pub rights: Option<RightsTable>,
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
    /// The last email id that it has assigned.
    #[prost(uint64, tag = "5")]
    pub last_email: u64,
    /// The last mod-sequence that it has assigned.
    #[prost(uint64, tag = "6")]
    pub highest_modseq: u64,
    /// Whether it is on litigation hold.
    #[prost(bool, tag = "7")]
    pub is_on_hold: bool,
    /// It has an email with this id, and none beyond the next loss after that; 0 if it has no email.
    #[prost(uint64, tag = "8")]
    pub recent_email: u64,
    /// See [`MailboxRecord::repaired_modseq`](crate::records::MailboxRecord::repaired_modseq).
    #[prost(uint64, tag = "9")]
    pub repaired_modseq: u64,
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

    /// Whether it has mail that a site may never have seen which parted at `parted_ms`, by the database's stamp. If no
    /// loss marks that point, any mail counts.
    pub fn has_unseen_mail(&self, parted_ms: u64) -> bool {
        let parting = self.losses.iter().find(|loss| loss.stamp_ms >= parted_ms);
        self.recent_email > parting.map_or(0, |loss| loss.before.last_email)
    }

    /// The stamp of the loss after which its database continued at this time. If there is none, no loss has this stamp.
    pub fn parted_ms(&self, continued_ms: Option<u64>) -> u64 {
        let stamps = self.losses.iter().map(|loss| loss.stamp_ms);
        stamps.filter(|stamp| Some(*stamp) <= continued_ms).max().unwrap_or(u64::MAX)
    }

    /// Where two copies of a mailbox parted. None: they never did, so the one that serves has everything.
    pub fn common_past(&self, other: &Self) -> Option<CommonPast> {
        let mut parting = self.first_difference(other).map(|loss| loss.before);
        let repair = other.losses.iter().find(|it| it.before.modseq == other.repaired_modseq);
        let repair = repair.filter(|it| other.repaired_modseq > 0 && !self.losses.contains(it));
        // Only the repaired copy has that change.
        if let (Some(past), Some(_)) = (&mut parting, repair)
            && past.modseq == other.repaired_modseq
        {
            past.modseq -= 1;
        }
        // A repair that found no record of the mailbox gave it the time of the salvage.
        let is_made_up = repair.is_some_and(|it| it.stamp_ms <= other.created_ms);
        // A jump changes the UIDVALIDITY of an INBOX whose UIDs have no room for it.
        let is_same = self.uid_validity == other.uid_validity || parting.is_some();
        match (self.created_ms == other.created_ms || is_made_up) && is_same {
            true => parting,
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
    /// It was here before the merge.
    #[prost(bool, tag = "2")]
    pub existed: bool,
}

/// What became of the properties of an old copy.
#[derive(Clone, PartialEq, Message)]
pub struct PropertiesMerged {
    /// Those that have another value here.
    #[prost(message, repeated, tag = "1")]
    pub unmerged: Vec<Unmerged>,
    /// A value was rejected, for example because another folder has that name. Another attempt may succeed later.
    #[prost(bool, tag = "2")]
    pub collided: bool,
}

/// A change of an old copy that the merge has not applied.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Unmerged {
    /// What was changed.
    #[prost(enumeration = "UnmergedKind", tag = "1")]
    pub kind: i32,
    /// The folder, by the id that it has here, or the parent of one that could not be created; otherwise 0.
    #[prost(uint32, tag = "2")]
    pub folder: u32,
    /// As in [`Value`](crate::properties::Value), or the number of messages.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// As in [`Value`](crate::properties::Value). It is a user's text, which the witness must not see.
    #[prost(string, tag = "4")]
    pub text: String,
}

impl Unmerged {
    pub(crate) fn new(kind: UnmergedKind, folder: u32) -> Self {
        Self { kind: kind.into(), folder, ..Self::default() }
    }
}

/// What an [`Unmerged`] change concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum UnmergedKind {
    /// Settings that are not known individually, because the DAG has no properties yet.
    Settings = 0,
    /// The storage quota.
    QuotaBytes = 1,
    /// The message quota.
    QuotaMessages = 2,
    /// The folder quota.
    QuotaFolders = 3,
    /// The quota of recoverable items.
    QuotaItemsBytes = 4,
    /// The retention period.
    Retention = 5,
    /// The hold, which a merge never lifts.
    Hold = 6,
    /// The owner.
    Owner = 7,
    /// The size limit of a message.
    AppendLimit = 8,
    /// The name or the parent of a folder.
    FolderName = 9,
    /// The special use of a folder.
    FolderUse = 10,
    /// The subscription of a folder.
    Subscription = 11,
    /// The rights of one identifier on a folder.
    Right = 12,
    /// A subscribed name without a folder.
    SubscribedName = 13,
    /// Properties of a folder that are not known individually, because the DAG has none yet.
    FolderChange = 14,
    /// The old copy has deleted a folder.
    FolderDeletion = 15,
    /// A folder could not be created. Its messages are in `Recovered`.
    FolderCreation = 16,
    /// Flags, moves or expunges of messages that both sides have changed. The text has the first Message-IDs.
    MessageChange = 17,
    /// Messages that could not be stored.
    MissingMessage = 18,
    /// A Sieve script.
    Script = 19,
    /// Which script is active.
    ActiveScript = 20,
}

impl UnmergedKind {
    pub(crate) fn of(property: Property) -> Option<Self> {
        Some(match property {
            Property::Coverage => return None,
            Property::QuotaBytes => Self::QuotaBytes,
            Property::QuotaMessages => Self::QuotaMessages,
            Property::QuotaFolders => Self::QuotaFolders,
            Property::QuotaItemsBytes => Self::QuotaItemsBytes,
            Property::Retention => Self::Retention,
            Property::Hold => Self::Hold,
            Property::Owner => Self::Owner,
            Property::AppendLimit => Self::AppendLimit,
            Property::FolderName => Self::FolderName,
            Property::FolderUse => Self::FolderUse,
            Property::Subscription => Self::Subscription,
            Property::Right => Self::Right,
            Property::SubscribedName => Self::SubscribedName,
            Property::Script => Self::Script,
            Property::ActiveScript => Self::ActiveScript,
        })
    }
}

/// What became of an email of an old copy.
#[derive(Clone, PartialEq, Message)]
pub struct EmailMerged {
    /// What.
    #[prost(enumeration = "Merged", tag = "1")]
    pub merged: i32,
    /// Where it was stored, if this command brought its content.
    #[prost(message, optional, tag = "2")]
    pub stored: Option<StoredAt>,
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
