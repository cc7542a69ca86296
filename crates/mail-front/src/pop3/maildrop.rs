//! The INBOX as it was at the login. It holds no lock, and nothing changes before QUIT.
//!
//! Messages are read by their UIDs, so a session continues through a failover or a move of its mailbox.

use std::collections::{HashMap, VecDeque};
use std::fmt::{self, Display};
use std::io;

use dag_client::Expunge;
use dag_client::v1::{self as api, Folder};
use imap_state::Ranges;
use mail_mime::uidl::UidlFormat;

use super::{Failure, Result};
use crate::account::{self, Account, Download, Pages, uid_set};
use crate::budget::Budget;
use crate::connection::Connection;
use crate::folders::INBOX;
use crate::stuffing::Stuffer;

/// Messages of one change.
const BATCH: usize = 1_000;

pub struct Message {
    pub uid: u32,
    /// With CRLF line ends.
    pub size: u64,
    pub is_deleted: bool,
    is_retrieved: bool,
}

pub struct Maildrop<'a> {
    account: Account<'a>,
    inbox: Folder,
    messages: Vec<Message>,
    /// The IDs that an import has stored, by UID.
    imported_ids: HashMap<u32, String>,
    reading: Option<Reading>,
}

/// Messages that are read ahead, because the client takes one after the other.
struct Reading {
    section: api::SectionRequest,
    /// The number of the message that was sent last.
    last: usize,
    pages: Pages,
    /// By UID. A damaged message has no content.
    found: VecDeque<(u32, Option<api::FetchedMessage>)>,
}

impl<'a> Maildrop<'a> {
    pub async fn open(account: Account<'a>) -> Result<Self> {
        let inbox = account.folder(INBOX).await?.ok_or("[SYS/TEMP] the INBOX cannot be read")?;
        let request = api::ScanMessagesRequest {
            folder_id: inbox.folder_id.clone(),
            expected_uid_validity: inbox.uid_validity,
            with_dates_and_sizes: true,
            skip_damaged: true,
            ..Default::default()
        };
        let (mut pages, mut messages) =
            (Pages::of(request, Ranges::new([(1, u32::MAX)])), Vec::new());
        let mut imported_ids = HashMap::new();
        while let Some(page) = account.next_page(&mut pages).await? {
            let message =
                |(uid, size)| Message { uid, size, is_deleted: false, is_retrieved: false };
            messages.extend(page.uids.into_iter().zip(page.sizes).map(message));
            imported_ids.extend(page.pop3_ids.into_iter().map(|it| (it.uid, it.id)));
        }
        Ok(Self { account, inbox, messages, imported_ids, reading: None })
    }

    /// The unique ID of a message (RFC 1939 7).
    pub fn id_of(&self, uid: u32, format: &UidlFormat) -> impl Display {
        fmt::from_fn(move |out| match self.imported_ids.get(&uid) {
            Some(id) => out.write_str(id),
            None => format.of(uid, self.inbox.uid_validity).fmt(out),
        })
    }

    /// Those that are not marked as deleted, with their numbers.
    pub fn messages(&self) -> impl Iterator<Item = (usize, &Message)> {
        (1..).zip(&self.messages).filter(|(_, it)| !it.is_deleted)
    }

    pub fn message(&mut self, number: usize) -> Result<&mut Message> {
        let message = self.messages.get_mut(number.wrapping_sub(1));
        message.filter(|it| !it.is_deleted).ok_or("there is no such message".into())
    }

    pub fn reset(&mut self) {
        self.messages.iter_mut().for_each(|it| (it.is_deleted, it.is_retrieved) = (false, false));
    }

    /// Sends a message, or only its header and so many lines.
    pub async fn send(
        &mut self,
        number: usize,
        lines: Option<u64>,
        connection: &mut Connection,
        budget: &Budget,
    ) -> Result {
        let &mut Message { uid, size, .. } = self.message(number)?;
        let section = if lines == Some(0) { "HEADER" } else { "" };
        let section = api::SectionRequest { section: section.into(), ..Default::default() };
        let mut found = self.fetch((number, uid), &section, budget).await?;
        let data = found.sections.pop().unwrap_or_default();
        let mut download = Download::new((&self.inbox, uid, &found.content_token), &section, data);
        match lines {
            None => connection.line(format_args!("+OK {size} octets")),
            Some(_) => connection.line("+OK"),
        }
        let (mut stuffer, mut top) = (Stuffer::new(), lines.map(Top::new));
        // After +OK, only the end of the connection can tell the client that the message is incomplete.
        let broken = |error| Failure::Broken(io::Error::other(format!("{error:?}")));
        while let Some(piece) = download.next(&self.account).await.map_err(broken)? {
            let end = top.as_mut().and_then(|top| top.end_in(&piece));
            stuffer.write(&piece[..end.unwrap_or(piece.len())], &mut connection.output);
            connection.flush_if_full().await?;
            if end.is_some() {
                break;
            }
        }
        stuffer.finish(&mut connection.output);
        self.messages[number - 1].is_retrieved |= lines.is_none();
        Ok(())
    }

    async fn fetch(
        &mut self,
        (number, uid): (usize, u32),
        section: &api::SectionRequest,
        budget: &Budget,
    ) -> Result<api::FetchedMessage> {
        let previous =
            self.reading.take().filter(|it| it.section == *section && it.last + 1 == number);
        let mut reading = match previous {
            Some(it) if !it.found.is_empty() || it.pages.left().contains(uid) => it,
            previous => {
                let last =
                    self.messages.last().filter(|_| previous.is_some()).map_or(uid, |it| it.uid);
                let request = account::fetch_request(
                    &self.inbox,
                    api::MessageView::Flags,
                    vec![section.clone()],
                );
                let request = api::FetchMessagesRequest { skip_damaged: true, ..request };
                let pages = Pages::of(request, Ranges::new([(uid, last)]));
                Reading { section: section.clone(), last: number, pages, found: VecDeque::new() }
            }
        };
        while reading.found.is_empty() && reading.pages.left().contains(uid) {
            let Some(page) = self.account.next_page(&mut reading.pages).await? else { break };
            let found = page
                .messages
                .into_iter()
                .map(|it| (it.message.as_ref().map_or(0, |it| it.uid), Some(it)));
            reading.found.extend(found.chain(page.damaged_uids.into_iter().map(|uid| (uid, None))));
            reading.found.make_contiguous().sort_by_key(|it| it.0);
            reading.found.retain(|it| it.0 >= uid);
            reading.pages.prefetch(&self.account, budget);
        }
        let found = reading.found.pop_front_if(|it| it.0 == uid);
        self.reading = Some(Reading { last: number, ..reading });
        match found {
            Some((_, Some(message))) => Ok(message),
            Some((_, None)) => {
                Err("[SYS/PERM] the message is damaged; contact your administrator".into())
            }
            None => Err("the message has been removed by another session".into()),
        }
    }

    /// The UPDATE state (RFC 1939 6). Retrieved messages that stay get `\Seen`, as in Dovecot.
    pub async fn update(&self) -> Result {
        let (client, mailbox) = (self.account.writer()?, self.account.place.mailbox);
        let batches = |is_wanted: fn(&&Message) -> bool| {
            Ranges::from_iter(self.messages.iter().filter(is_wanted).map(|it| it.uid))
                .batches(BATCH)
        };
        for uids in batches(|it| it.is_deleted) {
            let expunge = Expunge {
                folder_id: self.inbox.folder_id.clone(),
                uids: uid_set(&uids),
                expected_uid_validity: self.inbox.uid_validity,
                ..Default::default()
            };
            if let Err(error) = client.expunge(mailbox, expunge).await {
                tracing::warn!(%error, "cannot remove the messages that a POP3 session has deleted");
                let code = if error.is_retryable() { "TEMP" } else { "PERM" };
                return Err(Failure::Refused(format!(
                    "[SYS/{code}] some deleted messages were not removed"
                )));
            }
        }
        for uids in batches(|it| it.is_retrieved && !it.is_deleted) {
            let request = api::StoreFlagsRequest {
                folder_id: self.inbox.folder_id.clone(),
                expected_uid_validity: self.inbox.uid_validity,
                uids: Some(uid_set(&uids)),
                operation: api::FlagOperation::Add.into(),
                system_flags: api::SystemFlag::Seen as u32,
                ..Default::default()
            };
            // POP3 promises nothing about flags.
            if client.change_flags(mailbox, request).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Finds the end of the header and of some lines of the body (RFC 1939 7).
struct Top {
    lines_left: u64,
    is_in_body: bool,
    /// Of the present line so far.
    length: usize,
}

impl Top {
    fn new(lines: u64) -> Self {
        Self { lines_left: lines, is_in_body: false, length: 0 }
    }

    /// How much of the next piece is the last that is wanted, if it has the end.
    fn end_in(&mut self, piece: &[u8]) -> Option<usize> {
        let mut start = 0;
        for at in memchr::memchr_iter(b'\n', piece) {
            self.lines_left -= u64::from(self.is_in_body);
            self.is_in_body |= std::mem::take(&mut self.length) + at - start <= 1;
            start = at + 1;
            if self.is_in_body && self.lines_left == 0 {
                return Some(start);
            }
        }
        self.length += piece.len() - start;
        None
    }
}
