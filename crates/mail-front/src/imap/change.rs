//! STORE, EXPUNGE, COPY and MOVE. The store changes a thousand messages at a time.

use dag_client::Expunge;
use dag_client::v1::query::Condition;
use dag_client::v1::{self as api, Folder, SystemFlag};
use imap_state::{Ranges, Update};

use super::code::Code;
use super::command::{Set, Store};
use super::failure::{Failure, Result};
use super::namespace::needs_lookup;
use super::session::Session;
use super::transfer::Transfer;
use crate::account::{Account, ranges, uid_set};

pub const BATCH: usize = 1_000;

impl<'a> Session<'a> {
    pub async fn store(&mut self, store: Store) -> Result {
        let (uids, mut modified) = (self.resolve(&store.set)?, Ranges::default());
        if store.unchanged_since.is_some() {
            self.use_condstore();
        }
        let deletes = store.flags.system & SystemFlag::Deleted as u32 != 0;
        if deletes && store.operation != api::FlagOperation::Remove {
            let selected = self.selected()?;
            selected.flagged_deleted = selected.flagged_deleted.union(&uids);
        }
        let request = api::StoreFlagsRequest {
            operation: store.operation.into(),
            system_flags: store.flags.system,
            keywords: store.flags.keywords,
            unchanged_since: store.unchanged_since,
            with_flags: !store.is_silent || self.has_condstore,
            ..Default::default()
        };
        for batch in uids.batches(BATCH) {
            let stored = self.change_flags(&batch, request.clone()).await?;
            stored.messages.iter().for_each(|message| self.tell_flags(message));
            modified = modified.union(&ranges(&stored.modified));
            self.connection.flush_if_full().await?;
        }
        let modified = self.selected()?.shown(modified, store.set.by_uid);
        Ok((!modified.is_empty()).then_some(Code::Modified(modified)))
    }

    /// Marks messages that are about to be sent, in the store and here. Gives those that were unseen.
    pub async fn mark_seen(&mut self, page: &mut [api::FetchedMessage]) -> Result<Ranges> {
        let seen = SystemFlag::Seen as u32;
        let mut unseen: Vec<_> = page
            .iter_mut()
            .flat_map(|it| &mut it.message)
            .filter(|it| it.system_flags & seen == 0)
            .collect();
        let uids: Ranges = unseen.iter().map(|it| it.uid).collect();
        for batch in uids.batches(BATCH) {
            let request = api::StoreFlagsRequest {
                operation: api::FlagOperation::Add.into(),
                system_flags: seen,
                with_flags: true,
                ..Default::default()
            };
            for now in self.change_flags(&batch, request).await?.messages {
                if let Ok(at) = unseen.binary_search_by_key(&now.uid, |it| it.uid) {
                    let message = &mut unseen[at];
                    (message.system_flags, message.keywords, message.modseq) =
                        (now.system_flags, now.keywords, now.modseq);
                    message.spelled_keywords = now.spelled_keywords;
                }
            }
        }
        Ok(uids)
    }

    async fn change_flags(
        &mut self,
        uids: &Ranges,
        request: api::StoreFlagsRequest,
    ) -> Result<api::StoreFlagsResponse> {
        let (folder, is_told) = (self.writable()?, request.with_flags);
        let request = api::StoreFlagsRequest {
            folder_id: folder.folder_id,
            expected_uid_validity: folder.uid_validity,
            uids: Some(uid_set(uids)),
            ..request
        };
        let client = self.changer(&self.account.clone())?;
        let mut stored = client.change_flags(self.account.place.mailbox, request).await?;
        self.news = stored.news.take().map(Box::new);
        if !ranges(&stored.changed).is_empty() {
            self.has_changed = true;
            // A silent change may cover somebody else's, unless nothing came between.
            let selected = self.selected()?;
            if is_told
                || stored.modseq == selected.own_modseqs.last().unwrap_or(&selected.modseq) + 1
            {
                selected.own_modseqs.push(stored.modseq);
            }
        }
        Ok(stored)
    }

    pub async fn close(&mut self, expunges: bool) -> Result<()> {
        let (read_only, folder) = self.selected().map(|it| (it.read_only, it.folder.clone()))?;
        // RFC 4314 4: without the right, the folder is closed all the same.
        if !read_only && expunges && self.account.may(&folder, 'e') {
            self.expunge(None).await?;
        }
        self.selected = None;
        Ok(())
    }

    pub async fn expunge(&mut self, set: Option<&Set>) -> Result {
        let folder = self.writable()?;
        self.account.demand(&folder, "e")?;
        let mut uids = match set {
            Some(set) => self.resolve(set)?,
            None => self.selected()?.view.uids().clone(),
        };
        let flagged = std::mem::take(&mut self.selected()?.flagged_deleted).intersection(&uids);
        if uids.len() > BATCH as u64 {
            // Usually the session has flagged all of them itself, which saves the search.
            self.remove(&self.account.clone(), &folder, &flagged, true).await?;
            if self
                .news
                .as_ref()
                .and_then(|it| it.folder.as_ref())
                .is_some_and(|it| it.deleted == 0)
            {
                return Ok(self.code_after_expunges());
            }
            uids = uids.intersection(
                &self
                    .account
                    .query(&folder, Condition::Flags(SystemFlag::Deleted as u32))
                    .await?
                    .uids,
            );
        }
        self.remove(&self.account.clone(), &folder, &uids, true).await?;
        Ok(self.code_after_expunges())
    }

    /// All or none: where a later batch is refused, the earlier copies are taken back.
    pub async fn copy(&mut self, set: &Set, name: &str) -> Result {
        let (uids, from) = (self.resolve(set)?, self.selected()?.folder.clone());
        let (client, (account, to)) = (self.account.writer()?, self.target(name).await?);
        let (mut source, mut target) = (Ranges::default(), Ranges::default());
        for batch in uids.batches(BATCH) {
            let copied = if account.place.mailbox == self.account.place.mailbox {
                let request = api::CopyMessagesRequest {
                    folder_id: from.folder_id.clone(),
                    expected_uid_validity: from.uid_validity,
                    uids: Some(uid_set(&batch)),
                    to_folder_id: to.folder_id.clone(),
                    to_expected_uid_validity: to.uid_validity,
                    ..Default::default()
                };
                client.copy(account.place.mailbox, request).await.map_err(Failure::from).map(|it| {
                    source = source.union(&ranges(&it.source));
                    target = target.union(&ranges(&it.target));
                })
            } else {
                let places = (&mut source, &mut target);
                self.copy_across(Transfer::Copy, batch.clone(), (&account, &to), places).await
            };
            let copied = copied.and_then(|()| {
                (set.by_uid || batch.difference(&source).is_empty()).then_some(()).ok_or_else(
                    || Failure::no(Code::ExpungeIssued, "some of these messages no longer exist"),
                )
            });
            if let Err(Failure::No(..)) = &copied {
                self.take_back(&account, &to, &target).await?;
            }
            copied?;
        }
        let is_told = !source.is_empty() && account.may(&to, 'r');
        Ok(is_told.then_some(Code::CopyUid { uid_validity: to.uid_validity, source, target }))
    }

    pub async fn move_to(&mut self, set: &Set, name: &str) -> Result {
        let (uids, from) = (self.resolve(set)?, self.writable()?);
        let is_one_call =
            (1..=BATCH as u64).contains(&uids.len()) && self.account.sharer().is_none();
        if let Some(to) = self.unresolved(&self.path(name)).filter(|_| is_one_call) {
            let moved = self.move_between(&uids, &from, (self.account.clone(), to)).await;
            if !needs_lookup(&moved) {
                return moved;
            }
        }
        let to = self.account.writer().map(|_| self.target(name))?.await?;
        self.move_between(&uids, &from, to).await
    }

    async fn move_between(
        &mut self,
        uids: &Ranges,
        from: &Folder,
        (account, mut to): (Account<'_>, Folder),
    ) -> Result {
        let (mut source, mut target) = (Ranges::default(), Ranges::default());
        for batch in uids.batches(BATCH) {
            if account.place.mailbox != self.account.place.mailbox {
                // RFC 6851 4.3. A right that was withdrawn since the last command must leave no copies behind.
                let now = self.account.sync(from, from.highest_modseq).await?.folder;
                self.account.demand(&now.unwrap_or_default(), "te")?;
                let places = (&mut source, &mut target);
                let copied =
                    self.copy_across(Transfer::Move, batch.clone(), (&account, &to), places).await;
                self.has_changed |= !source.is_empty();
                let stored = batch.intersection(&source);
                self.remove(&self.account.clone(), from, &stored, false).await?;
                copied?;
                continue;
            }
            let request = api::MoveMessagesRequest {
                folder_id: from.folder_id.clone(),
                expected_uid_validity: from.uid_validity,
                uids: Some(uid_set(&batch)),
                to_folder_id: to.folder_id.clone(),
                to_expected_uid_validity: to.uid_validity,
                ..Default::default()
            };
            let moved =
                self.changer(&account)?.move_messages(account.place.mailbox, request).await?;
            (self.news, to.uid_validity) = (moved.news.map(Box::new), moved.uid_validity);
            (source, target) =
                (source.union(&ranges(&moved.source)), target.union(&ranges(&moved.target)));
            self.has_changed = true;
        }
        if !source.is_empty() && account.may(&to, 'r') {
            let vanished = source.clone();
            let code = Code::CopyUid { uid_validity: to.uid_validity, source, target };
            self.connection.line(format_args!("* OK [{code}] moved"));
            // Within one folder the messages leave before they arrive, so that the client never has them twice.
            // The ID of the target may be unknown, and for another folder this order is as good.
            if to.uid_validity == from.uid_validity {
                self.selected()?
                    .view
                    .update(&Update::Changes { present: Ranges::default(), vanished });
                self.tell_expunges().await?;
            }
        }
        Ok(self.code_after_expunges())
    }

    /// The folder that is to get messages.
    async fn target(&self, name: &str) -> Result<(Account<'a>, Folder)> {
        let (account, folder) = self.folder(&self.path(name), Code::TryCreate).await?;
        account.demand(&folder, "i")?;
        Ok((account, folder))
    }

    /// Removes the messages that this command has added, so that it may end with NO.
    async fn take_back(
        &mut self,
        account: &Account<'_>,
        folder: &Folder,
        uids: &Ranges,
    ) -> Result<()> {
        self.has_changed = true;
        self.remove(account, folder, uids, false).await?;
        self.has_changed = false;
        Ok(())
    }

    async fn remove(
        &mut self,
        account: &Account<'_>,
        folder: &Folder,
        uids: &Ranges,
        only_deleted: bool,
    ) -> Result<()> {
        for batch in uids.batches(BATCH) {
            let expunge = Expunge {
                folder_id: folder.folder_id.clone(),
                expected_uid_validity: folder.uid_validity,
                uids: uid_set(&batch),
                only_deleted,
                ..Expunge::default()
            };
            let expunged = self.changer(account)?.expunge(account.place.mailbox, expunge).await?;
            (self.has_changed, self.news) = (true, expunged.news.map(Box::new));
        }
        Ok(())
    }

    /// The caller replaces the value after it has reported the expunges.
    fn code_after_expunges(&self) -> Option<Code> {
        let selected = self.selected.as_ref().filter(|_| self.has_qresync)?;
        Some(Code::HighestModSeq(selected.told_modseq))
    }
}
