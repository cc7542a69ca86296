//! Receives the messages of an APPEND: one or several (RFC 3502), each sent or put together (RFC 4469).
//!
//! Nothing is stored before all of them have arrived. After a refusal, whatever the client sends without waiting
//! is read and dropped, so that no message text is taken for a command.

use bytes::Bytes;
use dag_api::limits::{MESSAGE_BYTES_MAX, MESSAGES_PER_CALL_MAX};
use dag_client::Spool;
use dag_client::v1::MessageView;
use imap_state::Ranges;

use super::code::Code;
use super::command::{AppendLine, Flags, Literal, Step};
use super::failure::{Failure, Result};
use super::namespace::Location;
use super::parse;
use super::reader::USER_BYTES;
use super::session::Session;
use crate::account::{self, Download, Pages, Refusal};

/// The most that the store appends atomically.
const MESSAGES_MAX: usize = MESSAGES_PER_CALL_MAX as usize;
const TOTAL_BYTES_MAX: u64 = MESSAGE_BYTES_MAX;
/// A larger literal is not even read and dropped.
const LITERAL_BYTES_MAX: u64 = 4 * MESSAGE_BYTES_MAX;
const URLS_MAX: usize = 5_000;
const URL_BYTES_MAX: u64 = 32 << 10;

/// A message that has been received.
pub struct Message {
    pub flags: Flags,
    /// Seconds since 1970.
    pub date: Option<i64>,
    pub content: Bytes,
}

#[derive(Default)]
struct Upload {
    /// All messages, one after the other.
    spool: Spool,
    size: u64,
    /// Each with the offset at which it starts, and still without content.
    messages: Vec<(u64, Message)>,
    urls: usize,
    /// The first one counts.
    refusal: Option<Failure>,
}

impl Upload {
    fn note(&mut self, result: Result<()>) {
        self.refusal = self.refusal.take().or(result.err());
    }

    fn current_size(&self) -> Option<u64> {
        self.messages.last().map(|(start, _)| self.size - start)
    }

    fn begin(&mut self, flags: Flags, date: Option<i64>) -> Result<()> {
        if self.current_size() == Some(0) {
            return Err(empty());
        }
        if self.messages.len() == MESSAGES_MAX {
            return Err(too_many(MESSAGES_MAX, "messages"));
        }
        self.messages.push((self.size, Message { flags, date, content: Bytes::new() }));
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.size += bytes.len() as u64;
        self.spool.write(bytes).await.map_err(cannot_spool)
    }

    async fn finish(self) -> Result<(Vec<Message>, Bytes)> {
        let is_empty = self.current_size() == Some(0);
        if let Some(refusal) = self.refusal.or(is_empty.then(empty)) {
            return Err(refusal);
        }
        let all = self.spool.finish().await.map_err(cannot_spool)?;
        let (mut rest, mut messages) = (all.clone(), Vec::new());
        for (start, message) in self.messages.into_iter().rev() {
            messages.push(Message { content: rest.split_off(start as usize), ..message });
        }
        messages.reverse();
        Ok((messages, all))
    }
}

impl Session<'_> {
    /// Reads the rest of the command, and returns its messages and their contents in one piece. If it is refused
    /// already, the result is that refusal.
    pub async fn receive(
        &mut self,
        mut line: AppendLine,
        refusal: Option<Failure>,
    ) -> Result<(Vec<Message>, Bytes)> {
        let (mut upload, mut text_bytes) = (Upload { refusal, ..Upload::default() }, 0);
        loop {
            let literal = line.steps.last().and_then(Step::literal);
            for step in line.steps {
                self.take_step(&mut upload, step, line.is_in_list).await?;
            }
            if literal.is_none() {
                return upload.finish().await;
            }
            let text = self.connection.read_line(USER_BYTES).await?;
            text_bytes += text.len();
            if text_bytes > USER_BYTES {
                let why = format!("the command exceeds the limit of {USER_BYTES} bytes");
                upload.note(Err(Failure::No(Code::Limit, why)));
            }
            // If a literal was longer than it was declared, its rest must not be executed.
            line = parse::append_line(&text, line.is_in_list).map_err(|why| {
                Failure::Bye(format!("APPEND does not continue after the declared size: {why}"))
            })?;
        }
    }

    /// An error ends the command immediately. Other refusals are noted.
    async fn take_step(&mut self, upload: &mut Upload, step: Step, is_in_list: bool) -> Result<()> {
        let is_accepted = upload.refusal.is_none();
        match step {
            Step::Message { flags, date } if is_accepted => {
                let begun = upload.begin(flags, date);
                upload.note(begun);
            }
            Step::Message { .. } => {}
            Step::Url(url) => self.take_url(upload, &url).await,
            Step::Text(mut literal) => {
                if literal.size == 0 && !is_in_list {
                    upload.note(Err(empty()));
                } else if is_accepted {
                    let admitted = self.admit(upload, literal.size).await;
                    upload.note(admitted);
                }
                self.invite(upload, literal)?;
                while let Some(piece) = self.connection.read_some(&mut literal.size).await? {
                    if upload.refusal.is_none() {
                        let written = upload.write(&piece).await;
                        upload.note(written);
                    }
                }
            }
            Step::UrlLiteral(mut literal) => {
                if literal.size > URL_BYTES_MAX {
                    let why = format!("a URL exceeds the limit of {URL_BYTES_MAX} bytes");
                    upload.note(Err(Failure::No(Code::Limit, why)));
                }
                self.invite(upload, literal)?;
                let mut url = Vec::new();
                while let Some(piece) = self.connection.read_some(&mut literal.size).await? {
                    if upload.refusal.is_none() {
                        url.extend_from_slice(&piece);
                    }
                }
                self.take_url(upload, &url).await;
            }
        }
        Ok(())
    }

    /// A client that waits is asked for its literal, or gets the refusal instead.
    fn invite(&mut self, upload: &mut Upload, literal: Literal) -> Result<()> {
        if literal.waits {
            upload.refusal.take().map_or(Ok(()), Err)?;
            self.connection.line("+ go ahead");
        } else if literal.size > LITERAL_BYTES_MAX {
            return Err(Failure::Bye("[TOOBIG] the message exceeds the limit of 64 MiB".into()));
        }
        Ok(())
    }

    /// Checks that the current message can grow by so many bytes.
    async fn admit(&mut self, upload: &Upload, bytes: u64) -> Result<()> {
        let size = upload.current_size().unwrap_or(0).saturating_add(bytes);
        if size > self.account.size_limit() {
            // It may have been raised since the login.
            self.account.read_size_limit().await;
        }
        let limit = self.account.size_limit();
        let why = if size > limit {
            format!("the message exceeds the limit of {limit} bytes")
        } else if upload.size + bytes > TOTAL_BYTES_MAX {
            format!("the messages exceed {TOTAL_BYTES_MAX} bytes together; use several commands")
        } else {
            return Ok(());
        };
        Err(Failure::No(Code::TooBig, why))
    }

    async fn take_url(&mut self, upload: &mut Upload, url: &[u8]) {
        if upload.refusal.is_none() {
            let added = self.add_url(upload, url).await;
            upload.note(added);
        }
    }

    async fn add_url(&mut self, upload: &mut Upload, text: &[u8]) -> Result<()> {
        upload.urls += 1;
        if upload.urls > URLS_MAX {
            return Err(too_many(URLS_MAX, "URLs"));
        }
        let bad = |why: &str| Failure::no(Code::BadUrl(text.to_vec()), why);
        let gone_is_bad = |error| match error {
            account::Error::Refused(Refusal::NotFound, why) => bad(&why),
            other => other.into(),
        };
        let url = parse::url(text).map_err(|what| bad(&format!("expected in the URL: {what}")))?;
        let (account, folder) = match url.folder {
            Some(name) => {
                let Location { account, path, .. } =
                    self.locate(&self.naming().path(&name)).await?;
                let folder = account.folder(&path).await?;
                (account, folder)
            }
            None => (self.account.clone(), self.selected.as_ref().map(|it| it.folder.clone())),
        };
        let folder = folder.ok_or_else(|| bad("there is no such folder"))?;
        if url.uid_validity.is_some_and(|it| it != folder.uid_validity) {
            return Err(bad("the folder has another UIDVALIDITY"));
        }
        let uids = Ranges::new([(url.uid, url.uid)]);
        let mut pages = Pages::new(&folder, uids, MessageView::Flags, vec![url.section.clone()]);
        let page = account.next_page(&mut pages).await.map_err(gone_is_bad)?;
        let message = page.and_then(|mut page| page.messages.pop());
        let mut message = message.ok_or_else(|| bad("there is no such message"))?;
        let found = message.sections.pop().filter(|it| it.size.is_some());
        let found = found.ok_or_else(|| bad("the message has no such section"))?;
        let source = (&folder, url.uid, &message.content_token);
        let mut download = Download::new(source, &url.section, found);
        self.admit(upload, download.left()).await?;
        while let Some(piece) = download.next(&account).await.map_err(gone_is_bad)? {
            upload.write(&piece).await?;
        }
        Ok(())
    }
}

fn empty() -> Failure {
    Failure::no(Code::Cannot, "the message is empty")
}

fn too_many(limit: usize, what: &str) -> Failure {
    Failure::No(Code::Limit, format!("one APPEND takes at most {limit} {what}"))
}

pub fn cannot_spool(error: std::io::Error) -> Failure {
    tracing::error!(%error, "cannot spool a large message in TMPDIR");
    Failure::no(Code::Unavailable, "the gateway has insufficient storage for the message")
}
