//! Which mailboxes an operation names.

use bytes::Bytes;
use dag_types::probe;

use super::{CopyMessages, MoveMessages, Operation};

impl Operation {
    /// The mailbox within which its request id is unique; none for operations that are harmless to repeat.
    pub(crate) fn scope(&self) -> Option<&Bytes> {
        match self {
            Self::CreateMailbox(create) => Some(&create.mailbox_id),
            Self::DeleteMailbox(delete) => Some(&delete.mailbox_id),
            Self::CreateFolder(create) => Some(&create.mailbox_id),
            Self::Append(append) => Some(&append.mailbox_id),
            Self::StoreFlags(store) => Some(&store.mailbox_id),
            Self::Expunge(expunge) => Some(&expunge.mailbox_id),
            Self::UpdateMailbox(update) => Some(&update.mailbox_id),
            Self::UpdateFolder(update) => Some(&update.mailbox_id),
            Self::DeleteFolder(delete) => Some(&delete.mailbox_id),
            Self::RenameInbox(rename) => Some(&rename.mailbox_id),
            Self::SubscribeName(subscribe) => Some(&subscribe.mailbox_id),
            Self::SetRights(set) => Some(&set.mailbox_id),
            Self::CopyMessages(copy) => Some(&copy.transfer.mailbox_id),
            Self::MoveMessages(moved) => Some(&moved.transfer.mailbox_id),
            Self::AppendMany(append) => Some(&append.mailbox_id),
            Self::RestoreItems(restore) => Some(&restore.mailbox_id),
            Self::PurgeItems(purge) => Some(&purge.mailbox_id),
            Self::ChangeScript(change) => Some(&change.mailbox_id),
            Self::Deliver(_)
            | Self::ClaimOutgoing(_)
            | Self::SettleOutgoing(_)
            | Self::StoreShadow(_)
            | Self::UpdateQueue(_)
            | Self::Sweep(_)
            | Self::StageChunk(_)
            | Self::UndeleteMailbox(_)
            | Self::PurgeMailbox(_)
            | Self::ChangeAddresses(_)
            | Self::SealMailbox(_)
            | Self::LeaveMailbox(_)
            | Self::AdoptRows(_)
            | Self::AdoptMailbox(_)
            | Self::CloseDatabase(_)
            | Self::CorrectTime(_)
            | Self::CompressBodies(_)
            | Self::ReadHistories(_)
            | Self::MergeFolder(_)
            | Self::MergeExpunge(_)
            | Self::MergeProperties(_)
            | Self::JumpDatabase(_)
            | Self::JumpMailbox(_)
            | Self::MergeEmail(_) => None,
        }
    }

    /// Whether it would change a probe mailbox. Merges cannot, because they go by the list of mailboxes.
    pub(crate) fn names_probe(&self) -> bool {
        let is_probe = |id: &Bytes| probe::is_mailbox(id);
        match self {
            Self::Deliver(deliver) => deliver.recipients.iter().any(|it| is_probe(&it.mailbox_id)),
            Self::CopyMessages(CopyMessages { transfer })
            | Self::MoveMessages(MoveMessages { transfer }) => {
                is_probe(&transfer.mailbox_id) || is_probe(&transfer.to_mailbox_id)
            }
            Self::PurgeMailbox(purge) => is_probe(&purge.mailbox_id),
            Self::ChangeAddresses(change) => is_probe(&change.mailbox_id),
            Self::SealMailbox(seal) => is_probe(&seal.mailbox_id),
            Self::LeaveMailbox(leave) => is_probe(&leave.mailbox_id),
            Self::AdoptRows(rows) => is_probe(&rows.mailbox_id),
            Self::AdoptMailbox(adopt) => is_probe(&adopt.mailbox_id),
            other => other.scope().is_some_and(is_probe),
        }
    }
}
