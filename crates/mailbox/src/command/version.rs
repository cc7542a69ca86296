//! The rules by which a command is applied, and what they change about each operation.

use dag_types::DagVersion;

use super::{Command, Operation};
use crate::keys;

/// How an operation's rules differ from [`super::PROPERTIES_MERGE`] on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// They do not. It changes no property, or brings the stamps along.
    None,
    /// Its changes are stamped.
    ChangesProperties,
    /// A merge uses it, so it also applies to a deleted mailbox.
    Merges,
    /// It is rejected for a deleted mailbox that is on hold.
    RespectsHolds,
}

/// Whether a key is of a table that came with [`super::PROPERTIES_MERGE`].
pub(crate) fn is_since_properties(key: &[u8]) -> bool {
    keys::table_of(key).is_some_and(|table| table.declaration().since >= DagVersion::PROPERTIES)
}

impl Operation {
    /// What [`super::PROPERTIES_MERGE`] changes about it. A new operation has to decide this.
    pub(crate) fn effect(&self) -> Effect {
        match self {
            Self::UpdateMailbox(_)
            | Self::CreateFolder(_)
            | Self::UpdateFolder(_)
            | Self::DeleteFolder(_)
            | Self::RenameInbox(_)
            | Self::SubscribeName(_)
            | Self::ChangeScript(_)
            | Self::SetRights(_) => Effect::ChangesProperties,
            Self::MergeFolder(_)
            | Self::MergeEmail(_)
            | Self::MergeExpunge(_)
            | Self::MergeProperties(_)
            | Self::ChangeAddresses(_) => Effect::Merges,
            Self::PurgeMailbox(_) => Effect::RespectsHolds,
            Self::CreateMailbox(_)
            | Self::DeleteMailbox(_)
            | Self::Deliver(_)
            | Self::Append(_)
            | Self::StoreFlags(_)
            | Self::Expunge(_)
            | Self::Sweep(_)
            | Self::CopyMessages(_)
            | Self::MoveMessages(_)
            | Self::AppendMany(_)
            | Self::RestoreItems(_)
            | Self::PurgeItems(_)
            | Self::StageChunk(_)
            | Self::UndeleteMailbox(_)
            | Self::SealMailbox(_)
            | Self::LeaveMailbox(_)
            | Self::AdoptRows(_)
            | Self::AdoptMailbox(_)
            | Self::CloseDatabase(_)
            | Self::ReadHistories(_)
            | Self::CorrectTime(_)
            | Self::JumpDatabase(_)
            | Self::JumpMailbox(_)
            | Self::ClaimOutgoing(_)
            | Self::SettleOutgoing(_)
            | Self::StoreShadow(_)
            | Self::UpdateQueue(_)
            | Self::CompressBodies(_) => Effect::None,
        }
    }
}

impl Command {
    /// Whether its proposer may discard a message once it is acknowledged.
    pub fn adds_mail(&self) -> bool {
        self.operation.as_ref().is_some_and(|it| {
            it.contents().next().is_some() || matches!(it, Operation::AdoptMailbox(_))
        })
    }

    /// The same command under the rules of another version; see [`super::version_in`].
    pub fn by_rules_of(self, version: u32) -> Self {
        Self { version, ..self }
    }

    /// The same with the era of its stamps, if it writes any.
    pub fn in_era(mut self, era: impl Fn() -> u64) -> Self {
        if self.operation.as_ref().is_some_and(|it| it.effect() != Effect::None) {
            self.era = era();
        }
        self
    }
}
