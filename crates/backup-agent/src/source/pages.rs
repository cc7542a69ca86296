//! The paged calls on a view, one item at a time.

use std::collections::VecDeque;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use dag_api::admin::v1::{BackupRow, ReadChangesResponse};
use dag_types::MailboxId;
use mailbox::backup::owner_of;
use mailbox::records::MailboxRecord;
use mailbox::{Digest, keys};
use prost::Message as _;

use super::View;

enum Request {
    Changes { since: Bytes },
    All { mailboxes: Vec<Bytes> },
}

/// Rows in the order of their mailboxes, and then of their keys.
pub struct Rows<'a> {
    view: &'a dyn View,
    request: Request,
    page: VecDeque<BackupRow>,
    /// The token of the next page, if there is one.
    next: Option<Bytes>,
}

impl<'a> Rows<'a> {
    /// The rows that changed since a cursor, of which the first page has been read.
    pub fn changed(view: &'a dyn View, since: Bytes, first: ReadChangesResponse) -> Self {
        let next = Some(first.next_page_token).filter(|token| !token.is_empty());
        Self { view, request: Request::Changes { since }, page: first.rows.into(), next }
    }

    /// All rows of these mailboxes, or with none of the directory.
    pub fn all(view: &'a dyn View, mailboxes: &[MailboxId]) -> Self {
        let request = Request::All { mailboxes: encoded(mailboxes) };
        Self { view, request, page: VecDeque::new(), next: Some(Bytes::new()) }
    }

    async fn peek(&mut self) -> anyhow::Result<Option<&BackupRow>> {
        while self.page.is_empty()
            && let Some(token) = self.next.clone()
        {
            let (rows, next) = match &self.request {
                Request::Changes { since } => {
                    let page = self.view.changes(since.clone(), token).await?;
                    ensure!(page.accepted, "the copy's journal overflowed while it was read");
                    (page.rows, page.next_page_token)
                }
                Request::All { mailboxes } => {
                    let page = self.view.rows(mailboxes.clone(), token).await?;
                    (page.rows, page.next_page_token)
                }
            };
            (self.page, self.next) = (rows.into(), Some(next).filter(|token| !token.is_empty()));
        }
        Ok(self.page.front())
    }

    pub async fn next(&mut self) -> anyhow::Result<Option<BackupRow>> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }

    /// The mailbox of the next row.
    pub async fn mailbox(&mut self) -> anyhow::Result<Option<MailboxId>> {
        let Some(row) = self.peek().await? else { return Ok(None) };
        owner_of(&row.key).context("the node sent a row that belongs to no mailbox").map(Some)
    }

    /// The value of the mailbox's own row, if that is next. The inner value is nothing if the row was deleted.
    pub async fn own_row(&mut self, mailbox: MailboxId) -> anyhow::Result<Option<Option<Bytes>>> {
        let row = self.peek().await?.filter(|row| row.key == keys::mailbox(mailbox));
        Ok(row.map(|row| row.value.clone()))
    }

    /// Passes over the rows of this mailbox, without reading further pages of them if possible.
    pub async fn skip(&mut self, mailbox: MailboxId) -> anyhow::Result<()> {
        while self.next_of(mailbox).await?.is_some() {
            if let Request::All { mailboxes } = &mut self.request
                && self.page.is_empty()
                && self.next.is_some()
            {
                mailboxes.retain(|id| id[..] > mailbox.0[..]);
                self.next = (!mailboxes.is_empty()).then(Bytes::new);
            }
        }
        Ok(())
    }

    /// The next row, if it belongs to this mailbox.
    pub async fn next_of(&mut self, mailbox: MailboxId) -> anyhow::Result<Option<BackupRow>> {
        let is_its_own = self.mailbox().await? == Some(mailbox);
        Ok(if is_its_own { self.page.pop_front() } else { None })
    }
}

/// A mailbox that has rows in a view.
pub struct Found {
    pub mailbox: MailboxId,
    pub digest: Digest,
    pub record: Option<MailboxRecord>,
}

/// The digests of these mailboxes, or with none of all, in the order of their ids.
pub async fn digests(view: &dyn View, mailboxes: &[MailboxId]) -> anyhow::Result<Vec<Found>> {
    let (mailboxes, mut token, mut found) = (encoded(mailboxes), Bytes::new(), Vec::new());
    loop {
        let page = view.digests(mailboxes.clone(), token).await?;
        for listed in page.digests {
            let parts =
                MailboxId::from_slice(&listed.mailbox_id).zip(listed.digest[..].try_into().ok());
            let (mailbox, digest) = parts.context("the node sent an invalid digest")?;
            found.push(Found { mailbox, digest, record: record(mailbox, listed.record)? });
        }
        if page.next_page_token.is_empty() {
            return Ok(found);
        }
        token = page.next_page_token;
    }
}

/// Decodes a mailbox's own row.
pub fn record(mailbox: MailboxId, value: Option<Bytes>) -> anyhow::Result<Option<MailboxRecord>> {
    let record = value.map(MailboxRecord::decode).transpose();
    record.with_context(|| format!("the record of mailbox {mailbox} is corrupt"))
}

fn encoded(mailboxes: &[MailboxId]) -> Vec<Bytes> {
    mailboxes.iter().map(|mailbox| Bytes::copy_from_slice(&mailbox.0)).collect()
}
