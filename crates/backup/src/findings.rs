//! What checks have found, in the form in which each segment passes it on.

use dag_types::MailboxId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{ObjectName, text};

/// What a new reader would learn only by reading everything again. Missing objects are not among it, because a
/// [survey](crate::Repository::survey) finds those.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// Objects that exist, and cannot be read.
    #[serde(with = "text::strings")]
    pub objects: Vec<ObjectName>,
    /// Mailboxes that failed a check of their own, such as a drill.
    pub mailboxes: Vec<FailedMailbox>,
    /// Every mailbox needs a base at this point or a later one, because there was too much to name.
    pub all_bases_from: u64,
    /// The highest number that a mark has had. Earlier releases write no receipt that would show it.
    pub last_mark: u64,
    /// How far expiry has gone, which a longer `keep` does not undo.
    pub expiry: ExpiryBounds,
    /// When the last verification that read all objects started.
    #[serde(with = "text::optional")]
    pub verified: Option<Timestamp>,
}

/// The numbers below which objects may have been deleted on purpose.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ExpiryBounds {
    /// The oldest retained point.
    pub point: u64,
    /// The oldest segment that the retained points needed.
    pub segment: u64,
}

/// A mailbox that could not be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedMailbox {
    /// Its id.
    #[serde(with = "text::string")]
    pub mailbox: MailboxId,
    /// It needs a base at this point or a later one.
    pub base_from: u64,
}

impl Findings {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
