//! Merges an old copy of the directory: its mailboxes and addresses, and then its accounts, domains and forwards.

use std::collections::{BTreeMap, BTreeSet};

use active_manager::control::ControlState;
use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::merge::Reader;
use directory::accounts::release::OwnerReader;
use directory::accounts::{MergeAccounts, Merged};
use directory::merge::{EntryReader, OldEntry, Step};
use directory::report::{ChangeKind, UnmergedChange};
use directory::{Forget, Order, Outcome};
use futures::{StreamExt as _, stream};
use mailbox::command::PurgeMailbox;
use mailbox::response::Presence;

use super::progress::{MergeError, Progress, report};
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::request::status;
use crate::store::machine::View;

/// Mailboxes that their databases are asked about side by side.
const AT_A_TIME: usize = 8;

/// An old copy of the directory, open for reading.
pub(super) struct OldDirectory<'a> {
    pub view: View<'a>,
    pub state: &'a ControlState,
    pub anywhere: &'a Anywhere,
}

/// What the merge of the entries has left to do.
#[derive(Default)]
struct Remainder {
    changed: BTreeSet<MailboxId>,
    purged: BTreeSet<MailboxId>,
    /// Those that the old copy has as deleted.
    deleted: BTreeSet<MailboxId>,
    unlisted: BTreeMap<MailboxId, OldEntry>,
    has_moving: bool,
}

fn ids(list: &[Bytes]) -> impl Iterator<Item = MailboxId> {
    list.iter().filter_map(|id| MailboxId::from_slice(id))
}

impl OldDirectory<'_> {
    /// Returns whether it has mailboxes that are not listed yet. A database that is down keeps no account waiting.
    pub async fn merge(&self, progress: &mut Progress) -> Result<bool, MergeError> {
        let rest = self.merge_entries(progress).await?;
        progress.lost.get_or_insert_default().extend(rest.unlisted.clone());
        // A purge removes the forwards of its addresses, so it comes before those that were set after it.
        let spared = each(&rest.purged, |id| self.purge_or_spare(id)).await;
        let mut accounts = self.merge_accounts(progress).await?;
        let deleted = &rest.deleted - &rest.purged;
        let followed = each(&rest.changed, |id| self.follow(id, deleted.contains(&id))).await;
        let listed = each(rest.unlisted.keys(), |id| self.list_again(&rest.unlisted[&id])).await;
        if !listed.0.is_empty() {
            accounts = self.merge_accounts(progress).await?;
        }
        progress.entry_conflicts.extend(spared.0.into_iter().chain(followed.0));
        followed.1.and(spared.1).and(listed.1)?;
        if rest.has_moving {
            let text = "a mailbox that the lost site has deleted is moving";
            return Err(Problem::new(Reason::MailboxMoved, text).into());
        }
        Ok(!rest.unlisted.is_empty() || !accounts.unlisted.is_empty())
    }

    async fn merge_entries(&self, progress: &mut Progress) -> Result<Remainder, MergeError> {
        let mut rest = Remainder::default();
        for step in [Step::Release, Step::Claim] {
            let mut reader = EntryReader::new(step);
            while let entries = reader.next_entries(&self.view)?
                && !entries.is_empty()
            {
                let merged =
                    self.anywhere.merge_entries(step, entries.clone(), Vec::new(), by()).await?;
                rest.deleted.extend(entries.iter().filter(|it| it.is_deleted).map(OldEntry::id));
                let unlisted: BTreeSet<MailboxId> = ids(&merged.unlisted).collect();
                let unlisted = entries.into_iter().filter(|entry| unlisted.contains(&entry.id()));
                rest.unlisted.extend(unlisted.map(|entry| (entry.id(), entry)));
                rest.changed.extend(ids(&merged.changed));
                rest.purged.extend(ids(&merged.purged));
                rest.has_moving |= !merged.moving.is_empty();
                progress.entry_conflicts.extend(ids(&merged.conflicts));
            }
        }
        Ok(rest)
    }

    async fn merge_accounts(&self, progress: &mut Progress) -> Result<Merged, MergeError> {
        let losses = self.state.open_losses(DatabaseId::DIRECTORY);
        // An unknown time is 0, so every value that gives way is then reported.
        let parted_ms = losses.iter().map(|loss| loss.after_ms).min().unwrap_or(u64::MAX);
        let ignores_eras = self.state.ignores_eras();
        let (mut total, mut reader) = (Merged::default(), Reader::default());
        let continued_ms = self.state.continued_ms(DatabaseId::DIRECTORY).unwrap_or(0);
        let finder = OwnerReader::new(&self.view)?;
        while let Some(order) = reader.next_order(&self.view)? {
            let owners = finder.owners(&self.view, &order.forwards)?;
            let order = MergeAccounts { parted_ms, continued_ms, ignores_eras, owners, ..order };
            let order = Order::MergeAccounts(order);
            let Outcome::Merged(merged) = self.anywhere.directory(order, by()).await? else {
                return Err(
                    Problem::new(Reason::Internal, "the merge of accounts has no result").into()
                );
            };
            progress.has_forward_conflicts |= merged.has_reported;
            total.taken += merged.taken;
            total.conflicts.extend(merged.conflicts);
            total.unlisted.extend(merged.unlisted);
        }
        let changes = ids(&total.conflicts).map(|id| UnmergedChange::new(id, ChangeKind::Account));
        report(self.anywhere, &changes.collect::<Vec<_>>()).await?;
        progress.account_conflicts.extend(ids(&total.conflicts));
        tracing::info!(
            taken = total.taken,
            superseded = total.conflicts.len(),
            without_mailbox = total.unlisted.len(),
            "merged the accounts, domains and forwards of an old copy"
        );
        Ok(total)
    }

    /// The database of a listed mailbox. It fails at once if that is down, because each attempt would take its time.
    async fn home(&self, id: MailboxId) -> Result<Option<DatabaseId>, Problem> {
        let entry = self.anywhere.locate(id, by()).await?;
        entry.map(|entry| self.unless_down(DatabaseId(entry.database))).transpose()
    }

    fn unless_down(&self, database: DatabaseId) -> Result<DatabaseId, Problem> {
        match self.state.database(database).is_some()
            && self.anywhere.node().is_interrupted(database)
        {
            true => Err(status::not_active(database, None)),
            false => Ok(database),
        }
    }

    /// Returns whether the lost site's deletion has taken mail with it that this site has received since.
    async fn follow(&self, id: MailboxId, was_deleted: bool) -> Result<bool, Problem> {
        let home = self.home(id).await?.filter(|it| self.state.database(*it).is_some());
        self.anywhere.follow(id).await?;
        let Some(database) = home.filter(|_| was_deleted) else { return Ok(false) };
        let history = self.anywhere.history(database, id).await?;
        let is_hidden = history.presence() == Presence::Deleted
            && history.has_unseen_mail(history.parted_ms(self.state.continued_ms(database)));
        if is_hidden {
            report(self.anywhere, &[UnmergedChange::new(id, ChangeKind::UnseenMail)]).await?;
        }
        Ok(is_hidden)
    }

    /// Repeats the lost site's purge of a mailbox that is deleted now. Returns whether it was spared instead.
    async fn purge_or_spare(&self, id: MailboxId) -> Result<bool, Problem> {
        let Some(database) = self.home(id).await? else { return Ok(false) };
        if self.state.database(database).is_some() && !self.purge_rows(database, id).await? {
            return report(self.anywhere, &[UnmergedChange::new(id, ChangeKind::Purge)])
                .await
                .map(|()| true);
        }
        let forget = Order::Forget(Forget { mailbox: mailbox::command::id_bytes(id) });
        self.anywhere.directory(forget, by()).await.map(|_| false)
    }

    /// Returns false if the mailbox has a hold or mail that the lost site never saw, or has been undeleted.
    async fn purge_rows(&self, database: DatabaseId, id: MailboxId) -> Result<bool, Problem> {
        if self.anywhere.node().is_holding(database) {
            return Err(Problem::new(Reason::MailboxRestoring, "the mailbox is being restored"));
        }
        // No mail may arrive between the look and the purge.
        self.anywhere.follow(id).await?;
        let history = self.anywhere.history(database, id).await?;
        if history.has_unseen_mail(history.parted_ms(self.state.continued_ms(database))) {
            return Ok(false);
        }
        loop {
            match self.anywhere.unless_moving(database, PurgeMailbox::new(id)).await? {
                mailbox::Outcome::MailboxPurged(purged) if purged.more => {}
                outcome => return Ok(matches!(outcome, mailbox::Outcome::MailboxPurged(_))),
            }
        }
    }

    /// Lists a mailbox that its database has and that only the directory has lost. `reconcile` does that too, but
    /// possibly after the old copy, and the account with it, is gone. Returns whether the mailbox is listed now.
    async fn list_again(&self, entry: &OldEntry) -> Result<bool, Problem> {
        let database = self.unless_down(DatabaseId(entry.database))?;
        if self.state.database(database).is_none() {
            return Ok(false);
        }
        let is_there = match self.anywhere.history(database, entry.id()).await?.presence() {
            Presence::Live => true,
            Presence::Deleted => entry.is_deleted,
            Presence::Absent => false,
        };
        if !is_there || self.anywhere.register(entry, &[database], by()).await?.is_none() {
            return Ok(false);
        }
        self.anywhere.follow(entry.id()).await.map(|()| true)
    }
}

/// Does some work for each mailbox. Returns those for which it gave true, and the last failure.
async fn each<'a, F: Future<Output = Result<bool, Problem>>>(
    ids: impl IntoIterator<Item = &'a MailboxId>,
    work: impl Fn(MailboxId) -> F,
) -> (Vec<MailboxId>, Result<(), Problem>) {
    let ids: Vec<MailboxId> = ids.into_iter().copied().collect();
    let started =
        stream::iter(ids).map(|id| futures::future::join(std::future::ready(id), work(id)));
    let (mut running, mut found, mut result) =
        (started.buffer_unordered(AT_A_TIME), Vec::new(), Ok(()));
    while let Some((id, done)) = running.next().await {
        match done {
            Ok(is_found) => found.extend(is_found.then_some(id)),
            Err(problem) => result = Err(problem),
        }
    }
    (found, result)
}
