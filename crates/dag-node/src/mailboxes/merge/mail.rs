//! Merges the mailboxes of an old copy of a mailbox database, each into the mailbox with the same ID.

use std::collections::BTreeMap;

use active_manager::control::ControlState;
use dag_api::{Problem, Reason};
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::Altered;
use directory::merge::OldEntry;
use directory::report::{ChangeKind, UnmergedChange};
use mailbox::Outcome;
use mailbox::command::{CreateMailbox, JumpMailbox, REQUESTS_IDENTIFY, id_bytes, version_in};
use mailbox::query::{self, MergeCount, OldMailbox};
use mailbox::response::{EmailMerged, History, Presence, Unmerged, UnmergedKind};
use mailbox::salvage::Fidelity;

use super::progress::{MergeError, place, report};
use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::store::closed::CopyFolder;
use crate::store::machine::View;

/// The mailboxes of one question.
const PAGE: usize = 500;

/// A mailbox in the old copy, and in the database that serves.
pub(super) struct Compared {
    pub id: MailboxId,
    old: History,
    now: History,
    /// It was sealed for a move.
    pub is_sealed: bool,
}

impl Compared {
    /// A mailbox that the directory lists in another database, where the merge then finds it.
    pub fn stray(view: &View<'_>, id: MailboxId) -> Result<Self, MergeError> {
        Ok(Self { id, old: query::history(view, id)?, now: History::default(), is_sealed: true })
    }
}

/// An old copy, or an active one that has a stray, open for reading.
pub(super) struct OldCopy<'a> {
    pub view: View<'a>,
    pub database: DatabaseId,
    pub copy: &'a CopyFolder,
    pub fidelity: Fidelity,
    pub node: &'a MailboxNode,
    pub state: &'a ControlState,
    pub anywhere: &'a Anywhere,
    /// See [`Progress::lost`](super::progress::Progress::lost).
    pub lost: Option<BTreeMap<MailboxId, OldEntry>>,
}

impl OldCopy<'_> {
    pub async fn compare(&self) -> Result<Vec<Compared>, MergeError> {
        let (mut all, mut after) = (Vec::new(), None);
        let losses = self.state.open_losses(self.database);
        let continued_ms = losses.first().map_or(u64::MAX, |loss| loss.until_ms);
        loop {
            let page = query::list_mailboxes(&self.view, after, PAGE)?;
            let ids: Vec<MailboxId> = page.items.iter().map(|mailbox| mailbox.id).collect();
            // Only the lost site knew the database, or it was removed since.
            let histories = match ids.is_empty() || self.state.database(self.database).is_none() {
                true => vec![History::default(); ids.len()],
                false => self.anywhere.histories(self.database, &ids).await?,
            };
            for (id, now) in ids.into_iter().zip(histories) {
                let old =
                    self.fidelity.history(query::history(&self.view, id)?, &now, continued_ms);
                all.push(Compared { id, old, now, is_sealed: query::is_sealed(&self.view, id)? });
            }
            after = page.next;
            if after.is_none() {
                all.retain(|mailbox| mailbox.old.presence() != Presence::Absent);
                return Ok(all);
            }
        }
    }

    /// The database's stamp when the two copies parted. Only a mailbox that both have can tell.
    pub fn parted_ms(&self, mailboxes: &[Compared]) -> Option<u64> {
        let both = mailboxes.iter().filter(|it| it.old.created_ms == it.now.created_ms);
        let losses = both.filter_map(|it| it.old.first_difference(&it.now));
        losses.map(|loss| loss.stamp_ms).min()
    }

    pub async fn merge(
        &self,
        Compared { id, old, mut now, .. }: Compared,
        parted_ms: Option<u64>,
        count: &mut MergeCount,
    ) -> Result<(), MergeError> {
        let (mut database, is_news) = (self.database, old.is_on_hold && !now.is_on_hold);
        let mut entry_conflicts = 0;
        if now.presence() == Presence::Absent {
            let Some(entry) = self.find(id, parted_ms, &mut entry_conflicts).await? else {
                return self.report_missing(id, parted_ms, count).await;
            };
            database = DatabaseId(entry.database);
            if self.state.database(database).is_some() {
                now = self.anywhere.history(database, id).await?;
            }
            if now.presence() == Presence::Absent {
                // The directory remembers a mailbox whose rows have expired, or it has just moved on.
                if self.anywhere.locate(id, by()).await? == Some(entry) {
                    return self.report_missing(id, parted_ms, count).await;
                }
                return Err(Problem::new(
                    Reason::MailboxMoved,
                    "the mailbox has moved in the meantime",
                )
                .into());
            }
        }
        if old.presence() != now.presence() {
            self.anywhere.follow(id).await?;
        }
        let Some(common) = old.common_past(&now) else {
            // Only the source of a forgotten move is behind without a jump. It rejects this one while it is sealed.
            if database != self.database && old.highest_modseq > now.highest_modseq {
                self.jump_above(id, database, old.highest_modseq).await?;
                let text = "the mailbox had not raised its UIDs and MODSEQs yet";
                return Err(Problem::new(Reason::Overloaded, text).into());
            }
            return Ok(());
        };
        let last_jump = |history: &History| history.losses.last().map_or(0, |loss| loss.end);
        if common.modseq > 0 && last_jump(&old) > last_jump(&now) {
            self.jump_above(id, database, old.highest_modseq).await?;
        }
        let mut mailbox = OldMailbox::read(&self.view, (id, id), common)?
            .with_expunges(&self.view)?
            .with_properties(&self.view, self.state.ignores_eras())?
            .with_lost_rows(&self.view, &now)?;
        if version_in(self.state.dag.version()) >= REQUESTS_IDENTIFY {
            mailbox = mailbox.with_requests(&self.view)?;
        }
        mailbox.count.conflicts += entry_conflicts;
        loop {
            *count = mailbox.count;
            let Some(operation) = mailbox.next(&self.view)? else { break };
            let outcome = match self.fidelity.permit(operation, self.copy.replica) {
                Some(operation) => self.anywhere.merge_step(database, operation).await?,
                None => Outcome::EmailMerged(EmailMerged::default()),
            };
            mailbox.answered(&self.view, &outcome)?;
        }
        self.report(mailbox.unmerged.into_iter().map(|it| entry(id, it)).collect()).await?;
        if old.presence() == Presence::Live {
            // It may also have been deleted while its mail was merged.
            if count.messages > 0 {
                now = self.anywhere.history(database, id).await?;
            }
            if now.presence() == Presence::Deleted && old.last_email > common.last_email {
                self.report(vec![UnmergedChange::new(id, ChangeKind::UnseenMail)]).await?;
                count.conflicts += 1;
            }
        }
        if is_news && self.anywhere.history(database, id).await?.is_on_hold {
            // A deleted mailbox no longer expires.
            self.anywhere.follow(id).await?;
            self.anywhere.record_holds(&[id], true, by()).await?;
        }
        Ok(())
    }

    /// Raises a mailbox's counters above a mod-sequence of this copy, and new UIDVALIDITYs above all of this copy.
    async fn jump_above(
        &self,
        id: MailboxId,
        database: DatabaseId,
        modseq: u64,
    ) -> Result<(), MergeError> {
        let uid_validity = query::get_database(&self.view)?.last_uid_validity;
        let (mailbox_id, random) = (id_bytes(id), self.node.random() as u32);
        let jump = JumpMailbox { mailbox_id, modseq, uid_validity, random };
        self.anywhere.merge_step(database, jump.into()).await?;
        Ok(())
    }

    /// The entry of a mailbox that its database does not have. One that was lost, and not purged, is created again.
    /// If it does not return as it was, that is a conflict.
    async fn find(
        &self,
        id: MailboxId,
        parted_ms: Option<u64>,
        conflicts: &mut u64,
    ) -> Result<Option<Altered>, MergeError> {
        let mut entry = self.anywhere.locate(id, by()).await?;
        let Some(old) = query::get_mailbox(&self.view, id)? else { return Ok(entry) };
        let waiting =
            || Problem::new(Reason::Overloaded, "the old copy of the directory is not merged yet");
        let listed = self.lost.as_ref().ok_or_else(waiting)?.get(&id);
        let recorded = || self.state.open_losses(self.database).first().map(|loss| loss.after_ms);
        let parted_ms = parted_ms.or_else(recorded).unwrap_or(0);
        // Without stamps there are no markers of purges, and only its age tells.
        let is_lost =
            old.created.0 >= parted_ms || listed.is_some_and(|it| !it.stamps.addresses.is_empty());
        // A salvage may have found no row of a mailbox that the directory lists.
        let lives_here = |it: &Altered| (it.database, it.deleted_until_ms) == (self.database.0, 0);
        let is_lost = is_lost || entry.as_ref().is_some_and(lives_here);
        let is_deleted = old.deleted.is_some();
        if !is_lost {
            return Ok(entry);
        }
        let unlisted =
            OldEntry { is_deleted, ..OldEntry::unstamped(id, old.addresses, old.created.0) };
        let lost = listed.unwrap_or(&unlisted);
        if entry.is_none() {
            let all = self.state.databases.iter().filter(|record| record.accepts_mailboxes());
            let is_gone = self.state.database(self.database).is_none();
            let ids = all.map(|record| record.id()).filter(|id| is_gone || *id == self.database);
            entry = self.anywhere.register(lost, &ids.collect::<Vec<_>>(), by()).await?;
            let lacks = |entry: &Altered| {
                let has =
                    |text: &String| entry.addresses.iter().any(|it| it.eq_ignore_ascii_case(text));
                !lost.addresses.iter().all(has)
            };
            // The second pass over the old copy of the directory counts the others.
            *conflicts = u64::from(entry.as_ref().is_some_and(lacks) && listed.is_none());
        }
        if let Some(entry) =
            entry.as_ref().filter(|it| self.state.database(DatabaseId(it.database)).is_some())
        {
            let database = DatabaseId(entry.database);
            self.jump_above(id, database, 0).await?;
            let create = CreateMailbox::new(id, entry.addresses.clone());
            // Rejected where it is there already.
            self.anywhere
                .merge_step(
                    database,
                    CreateMailbox { settings: Some(old.settings), ..create }.into(),
                )
                .await?;
            self.anywhere.follow(id).await?;
        }
        Ok(entry)
    }

    /// A mailbox is gone here. What only the old copy has received, or has on hold, is missing. All its mail
    /// counts if the database's own stamp of the parting is unknown, because the recorded time is from another clock.
    async fn report_missing(
        &self,
        id: MailboxId,
        parted_ms: Option<u64>,
        count: &mut MergeCount,
    ) -> Result<(), MergeError> {
        let is_held = query::history(&self.view, id)?.is_on_hold;
        let after_ms = parted_ms.filter(|_| !is_held).unwrap_or(0);
        let number = query::count_received(&self.view, id, after_ms)?;
        (count.missing, count.conflicts) = (number, number + u64::from(is_held));
        let kinds = [(number > 0, ChangeKind::MissingMessage), (is_held, ChangeKind::PurgedHold)];
        let entry = |(_, kind)| UnmergedChange { number, ..UnmergedChange::new(id, kind) };
        let changes: Vec<_> = kinds.into_iter().filter(|it| it.0).map(entry).collect();
        Ok(self.report(changes).await?)
    }

    /// Adds changes to the report, and tells where missing messages can be exported from.
    async fn report(&self, mut changes: Vec<UnmergedChange>) -> Result<(), Problem> {
        for change in changes.iter_mut().filter(|it| it.kind() == ChangeKind::MissingMessage) {
            change.old_copy = Some(place(self.node, self.state, self.copy));
        }
        if self.state.dag.version() < DagVersion::NAMED_CONFLICTS {
            let conflicts = changes.iter_mut().filter(|it| it.kind() == ChangeKind::MessageChange);
            conflicts.for_each(|change| change.text.clear());
        }
        report(self.anywhere, &changes).await
    }
}

fn entry(id: MailboxId, unmerged: Unmerged) -> UnmergedChange {
    let kind = match unmerged.kind() {
        UnmergedKind::Settings => ChangeKind::Settings,
        UnmergedKind::QuotaBytes => ChangeKind::QuotaBytes,
        UnmergedKind::QuotaMessages => ChangeKind::QuotaMessages,
        UnmergedKind::QuotaFolders => ChangeKind::QuotaFolders,
        UnmergedKind::QuotaItemsBytes => ChangeKind::QuotaRecoverable,
        UnmergedKind::Retention => ChangeKind::Retention,
        UnmergedKind::Hold => ChangeKind::Hold,
        UnmergedKind::Owner => ChangeKind::Owner,
        UnmergedKind::AppendLimit => ChangeKind::AppendLimit,
        UnmergedKind::FolderName => ChangeKind::FolderName,
        UnmergedKind::FolderUse => ChangeKind::FolderUse,
        UnmergedKind::Subscription => ChangeKind::Subscription,
        UnmergedKind::Right => ChangeKind::Right,
        UnmergedKind::SubscribedName => ChangeKind::SubscribedName,
        UnmergedKind::Script => ChangeKind::Script,
        UnmergedKind::ActiveScript => ChangeKind::ActiveScript,
        UnmergedKind::FolderChange => ChangeKind::FolderChange,
        UnmergedKind::FolderDeletion => ChangeKind::FolderDeletion,
        UnmergedKind::FolderCreation => ChangeKind::FolderCreation,
        UnmergedKind::MessageChange => ChangeKind::MessageChange,
        UnmergedKind::MissingMessage => ChangeKind::MissingMessage,
    };
    let Unmerged { kind: _, folder, number, text } = unmerged;
    UnmergedChange { folder, number, text, ..UnmergedChange::new(id, kind) }
}
