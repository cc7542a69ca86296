//! Which version a command needs, and by which version's rules it is applied.

use dag_types::DagVersion;

use super::{
    BODIES_ARE_COMPRESSED, BODIES_ARE_REPLACED, BRANCHES_CONVERGE, Command, Content,
    DELIVERIES_ARE_FILED, FEWER_ROWS, FILTERS, KEYWORDS_ARE_KEPT, LOST_MESSAGES_ARE_SPARED,
    MAILBOXES_CHANGE, NUMBERS_ARE_GUARDED, NUMBERS_TAKEN_OVER, OLD_COPIES_MERGE, Operation, PROBES,
    PROPERTIES_MERGE, QUOTA_WARNINGS, SMALL_BODIES_ARE_STAGED, TIME_IS_CORRECTED, TRASH_IS_FREE,
    UID_VALIDITY_BY_TIME,
};
use crate::{keys, limits};

/// How an operation's rules differ from [`PROPERTIES_MERGE`] on.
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

/// Whether a key is of a table that came with [`PROPERTIES_MERGE`].
pub(crate) fn is_since_properties(key: &[u8]) -> bool {
    keys::table_of(key).is_some_and(|table| table.declaration().since >= DagVersion::PROPERTIES)
}

impl Operation {
    fn has_foreign_numbers(&self) -> bool {
        match self {
            Self::UpdateFolder(update) => update.uid_validity.is_some(),
            Self::Append(append) => append.uid != 0,
            Self::AppendMany(append) => append.messages.iter().any(|message| message.uid != 0),
            _ => false,
        }
    }

    /// The version that is needed to read it; 0 where version 1 will do.
    pub(super) fn version(&self) -> u32 {
        if self.needs_filters() {
            return FILTERS;
        }
        if self.needs_properties() {
            return PROPERTIES_MERGE;
        }
        if matches!(self, Self::UpdateFolder(it) if it.source_modseq != 0 || it.ends_adoption) {
            return NUMBERS_ARE_GUARDED;
        }
        if self.chunks().iter().any(|chunk| chunk.replaces || chunk.is_gap()) {
            return BODIES_ARE_REPLACED;
        }
        if matches!(self, Self::CompressBodies(_))
            || self.contents().any(|content| content.compressed)
            || self.chunks().iter().any(|chunk| chunk.compressed)
        {
            return BODIES_ARE_COMPRESSED;
        }
        if matches!(self, Self::Deliver(it) if it.ignores_quota) {
            return QUOTA_WARNINGS;
        }
        if matches!(self, Self::CorrectTime(_)) {
            return TIME_IS_CORRECTED;
        }
        if matches!(self, Self::AppendMany(_) | Self::MergeEmail(_))
            && self.contents().any(|it| it.staged && it.size <= limits::BODY_CHUNK_BYTES.max)
        {
            return SMALL_BODIES_ARE_STAGED;
        }
        if matches!(self, Self::MergeExpunge(_) | Self::JumpDatabase(_) | Self::JumpMailbox(_))
            || matches!(self, Self::MergeEmail(old) if old.origin_ms != 0)
        {
            return BRANCHES_CONVERGE;
        }
        if matches!(self, Self::Deliver(it) if it.folder != 0 || it.system_flags != 0 || crate::delivery_id::is_bound(&it.delivery_id))
        {
            return DELIVERIES_ARE_FILED;
        }
        if self.merges() || matches!(self, Self::Sweep(sweep) if sweep.keeps_delivery_ids) {
            return OLD_COPIES_MERGE;
        }
        let parsed_is_new = |content: &Content| {
            !content.parsed.thread_keys.is_empty() || !content.parsed.header_tokens.is_empty()
        };
        let is_staged = match self {
            Self::StageChunk(_) => true,
            Self::Deliver(deliver) => deliver.content.staged,
            Self::Append(append) => append.content.staged,
            Self::AppendMany(append) => append.messages.iter().any(|item| item.content.staged),
            _ => false,
        };
        if is_staged {
            return 4;
        }
        if self.changes_mailboxes() {
            return MAILBOXES_CHANGE;
        }
        let uses_version_2 = match self {
            Self::CreateMailbox(create) => create.settings.is_some(),
            Self::CreateFolder(create) => create.special_use != 0,
            Self::Deliver(deliver) => parsed_is_new(&deliver.content),
            Self::Append(append) => parsed_is_new(&append.content),
            Self::Expunge(expunge) => expunge.beyond_recovery,
            Self::DeleteMailbox(_) | Self::StoreFlags(_) | Self::Sweep(_) => false,
            // Every other operation came with version 2, or has been recognised above.
            _ => true,
        };
        if uses_version_2 { 2 } else { 0 }
    }

    fn may_add_keywords(&self) -> bool {
        match self {
            Self::Append(append) => !append.keywords.is_empty(),
            Self::AppendMany(append) => append.messages.iter().any(|it| !it.keywords.is_empty()),
            Self::StoreFlags(store) => !store.keywords.is_empty(),
            Self::CopyMessages(_)
            | Self::MoveMessages(_)
            | Self::RestoreItems(_)
            | Self::MergeEmail(_) => true,
            _ => false,
        }
    }

    fn merges(&self) -> bool {
        matches!(self, Self::ReadHistories(_) | Self::MergeFolder(_) | Self::MergeEmail(_))
    }

    fn changes_mailboxes(&self) -> bool {
        matches!(
            self,
            Self::UndeleteMailbox(_)
                | Self::PurgeMailbox(_)
                | Self::ChangeAddresses(_)
                | Self::SealMailbox(_)
                | Self::LeaveMailbox(_)
                | Self::AdoptRows(_)
                | Self::AdoptMailbox(_)
                | Self::CloseDatabase(_)
        ) || matches!(self, Self::CreateMailbox(create) if create.move_id != 0)
    }

    fn needs_filters(&self) -> bool {
        match self {
            Self::Deliver(it) => {
                !it.versions.is_empty() || it.recipients.iter().any(|it| it.plan.is_some())
            }
            Self::StoreFlags(it) => !it.pop3_ids.is_empty(),
            Self::MergeEmail(old) => old.wanted_folder != 0 || !old.outgoing.is_empty(),
            _ => matches!(
                self,
                Self::ChangeScript(_) | Self::ClaimOutgoing(_) | Self::SettleOutgoing(_)
            ),
        }
    }

    /// Whether it has a field, or brings a row, that came with properties.
    fn needs_properties(&self) -> bool {
        match self {
            Self::CreateMailbox(create) => create.jump != 0,
            Self::SealMailbox(seal) => seal.jump != 0,
            Self::DeleteMailbox(delete) => delete.despite_hold,
            Self::AdoptRows(adopt) => adopt.rows.iter().any(|row| is_since_properties(&row.key)),
            Self::ReadHistories(read) => !read.emails.is_empty(),
            Self::MergeFolder(old) => old.rights.is_some(),
            Self::MergeEmail(old) => {
                old.is_held || old.expunged_from != 0 || !old.recipient.is_empty()
            }
            _ => matches!(self, Self::MergeProperties(_)),
        }
    }

    /// What [`PROPERTIES_MERGE`] changes about it. A new operation has to decide this.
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
            | Self::CompressBodies(_) => Effect::None,
        }
    }
}

impl Command {
    /// The same by newer rules, where there are any and all copies of the database know them: `known` gives
    /// the greatest version that each can read.
    pub fn by_rules_of(mut self, known: impl Fn() -> u32) -> Self {
        let operation = self.operation.as_ref();
        if operation.is_some_and(|it| it.effect() != Effect::None) && known() >= PROPERTIES_MERGE {
            self.version = self.version.max(PROPERTIES_MERGE);
            self.traced |=
                matches!(operation, Some(Operation::MergeEmail(old)) if old.origin_ms != 0);
        }
        let jumps =
            matches!(operation, Some(Operation::JumpDatabase(_) | Operation::JumpMailbox(_)))
                || matches!(operation, Some(Operation::AdoptMailbox(adopt)) if adopt.jump != 0);
        if jumps && known() >= PROPERTIES_MERGE {
            self.version = self.version.max(PROPERTIES_MERGE);
        }
        let makes_folder = matches!(
            self.operation,
            Some(
                Operation::CreateMailbox(_)
                    | Operation::CreateFolder(_)
                    | Operation::RenameInbox(_)
            )
        );
        let deletes = matches!(self.operation, Some(Operation::DeleteMailbox(_)));
        let copies = matches!(self.operation, Some(Operation::CopyMessages(_)));
        let removes =
            matches!(self.operation, Some(Operation::Expunge(_) | Operation::MoveMessages(_)));
        if matches!(operation, Some(Operation::Expunge(_))) && known() >= LOST_MESSAGES_ARE_SPARED {
            self.version = self.version.max(LOST_MESSAGES_ARE_SPARED);
        }
        let is_conditional = matches!(&self.operation, Some(Operation::StoreFlags(it)) if it.unchanged_since.is_some());
        if is_conditional && known() >= BRANCHES_CONVERGE {
            self.version = self.version.max(BRANCHES_CONVERGE);
        }
        if self.operation.as_ref().is_some_and(Operation::may_add_keywords)
            && known() >= KEYWORDS_ARE_KEPT
        {
            self.version = self.version.max(KEYWORDS_ARE_KEPT);
        }
        if self.operation.as_ref().is_some_and(Operation::names_probe) && known() >= PROBES {
            self.version = self.version.max(PROBES);
        }
        if self.operation.as_ref().is_some_and(Operation::has_foreign_numbers) {
            // Whoever proposes it has asked whether all can read it.
            self.version = self.version.max(NUMBERS_TAKEN_OVER);
            if known() >= NUMBERS_ARE_GUARDED {
                self.version = self.version.max(NUMBERS_ARE_GUARDED);
            }
        } else if makes_folder && known() >= UID_VALIDITY_BY_TIME {
            self.version = self.version.max(UID_VALIDITY_BY_TIME);
        } else if deletes && known() >= MAILBOXES_CHANGE {
            self.version = self.version.max(MAILBOXES_CHANGE);
        } else if copies && known() >= TRASH_IS_FREE {
            self.version = self.version.max(TRASH_IS_FREE);
        } else if removes && known() >= OLD_COPIES_MERGE {
            self.version = self.version.max(OLD_COPIES_MERGE);
        } else if matches!(self.operation, Some(Operation::Deliver(_))) && known() >= FEWER_ROWS {
            self.version = self.version.max(FEWER_ROWS);
        }
        self
    }

    /// The same with the era of its stamps, if it writes any. Call this after [`Self::by_rules_of`].
    pub fn in_era(mut self, era: impl Fn() -> u64) -> Self {
        let effect = self.operation.as_ref().map(Operation::effect);
        if self.version >= PROPERTIES_MERGE && effect.is_some_and(|it| it != Effect::None) {
            self.era = era();
        }
        self
    }
}
