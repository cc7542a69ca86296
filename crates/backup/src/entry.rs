//! What a restore point records about the DAG and about each mailbox.

use std::fmt;
use std::str::FromStr;

use dag_types::{DagId, DatabaseId, MailboxId, ParseIdError};
use jiff::Timestamp;
use mailbox::Digest;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::{text, wire};

/// A saved mailbox. During a restore, a holding mailbox has the same id as the real one, and is saved separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MailboxRef {
    /// The mailbox's id.
    pub id: MailboxId,
    /// Whether these are the rows in a holding database.
    pub is_holding: bool,
}

impl MailboxRef {
    /// The ordinary mailbox with this id.
    pub const fn real(id: MailboxId) -> Self {
        Self { id, is_holding: false }
    }

    /// The holding mailbox with this id.
    pub const fn holding(id: MailboxId) -> Self {
        Self { id, is_holding: true }
    }

    /// The id, followed by 1 for a holding mailbox and 0 for another.
    pub fn to_bytes(self) -> [u8; 17] {
        std::array::from_fn(|at| self.id.0.get(at).copied().unwrap_or(self.is_holding.into()))
    }

    /// Reads what [`Self::to_bytes`] returns.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first_chunk()? {
            (id, [0]) => Some(Self::real(MailboxId(*id))),
            (id, [1]) => Some(Self::holding(MailboxId(*id))),
            _ => None,
        }
    }
}

impl From<MailboxId> for MailboxRef {
    fn from(id: MailboxId) -> Self {
        Self::real(id)
    }
}

impl fmt::Display for MailboxRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.id, if self.is_holding { "-holding" } else { "" })
    }
}

impl FromStr for MailboxRef {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        match text.strip_suffix("-holding") {
            Some(id) => id.parse().map(Self::holding),
            None => text.parse().map(Self::real),
        }
    }
}

/// The state of one mailbox at a restore point, without its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MailboxEntry {
    /// Which mailbox it is.
    pub mailbox: MailboxRef,
    /// The database that its rows were read from.
    pub database: DatabaseId,
    /// The [`RowSum`](mailbox::backup::RowSum) of all its rows.
    pub digest: Digest,
    /// Its messages, as its own row counts them.
    pub messages: u64,
    /// The bytes of its messages and recoverable items.
    pub size_bytes: u64,
    /// The point at which its saved history starts. Rows and bases from before that point do not count, so a segment
    /// that sets this to its own number replaces all rows.
    pub entered: u64,
    /// False if segment `entered` has all its rows and bodies, as for a new mailbox. True if it does not, as in the
    /// first backup: the mailbox is then unprotected until it has a base.
    pub needs_base: bool,
    /// Set while the mailbox keeps an earlier state than the rest of its database, as during a move.
    pub complete_until: Option<Timestamp>,
}

impl MailboxEntry {
    /// A compact form that later releases can read.
    pub fn to_bytes(&self) -> Vec<u8> {
        wire::Entry::from(self).encode_to_vec()
    }

    /// Reads what [`Self::to_bytes`] returns.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        wire::Entry::decode(bytes).ok()?.read().ok()
    }
}

/// What every segment records in full.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointHeader {
    /// When the round had read everything. The point contains no change that was made later, and `--at` selects by
    /// this time. It is stored in milliseconds, and raised to just after the previous point's time if necessary.
    #[serde(with = "text::string")]
    pub time: Timestamp,
    /// The DAG that was read.
    #[serde(with = "text::string")]
    pub dag: DagId,
    /// Its version, which determines the form of the rows.
    pub dag_version: u32,
    /// The point has every change of the directory that was acknowledged before this time.
    #[serde(with = "text::string")]
    pub directory_complete_until: Timestamp,
    /// Every mailbox database, including those that this round did not reach.
    pub databases: Vec<DatabaseState>,
    /// How many messages the agent knew to be saved without their content.
    #[serde(default)]
    pub missing_bodies: u64,
    /// The mailboxes of those messages. It is empty if they are too many to name.
    #[serde(default, with = "text::strings", skip_serializing_if = "Vec::is_empty")]
    pub incomplete_mailboxes: Vec<MailboxRef>,
}

/// A mailbox database at a restore point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseState {
    /// Its id in the DAG that was read.
    #[serde(with = "text::database")]
    pub id: DatabaseId,
    /// Its name.
    pub name: String,
    /// Whether it is the holding database of a restore.
    pub is_holding: bool,
    /// The point has every change that was acknowledged before this time. `None` if it has never been read.
    #[serde(with = "text::optional")]
    pub complete_until: Option<Timestamp>,
}

impl PointHeader {
    /// The database with this id.
    pub fn database(&self, id: DatabaseId) -> Option<&DatabaseState> {
        self.databases.iter().find(|database| database.id == id)
    }
}
