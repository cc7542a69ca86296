//! FETCH. The next page is asked for when the client has read the last one, so a slow reader holds one page.

use std::io;

use dag_client::v1::{FetchedMessage, MessageMeta, MessageView};
use imap_state::Ranges;

use super::code::Code;
use super::command::{Fetch, Item, Section};
use super::failure::{Failure, Result};
use super::session::Session;
use super::structure;
use super::write::{self, Output as _};
use crate::account::{Download, Pages, header_fields};

impl Session<'_> {
    pub async fn fetch(&mut self, mut fetch: Fetch) -> Result<()> {
        if fetch.vanished && !self.has_qresync {
            return Err(Failure::bad("send ENABLE QRESYNC first"));
        }
        let mut uids = self.resolve(&fetch.set)?;
        if let Some(modseq) = fetch.changed_since {
            fetch.items.push(Item::ModSeq);
            uids = self
                .changed_since(modseq, uids, if fetch.vanished { &fetch.set.ranges } else { &[] })
                .await?;
        }
        if fetch.items.contains(&Item::ModSeq) {
            self.use_condstore();
        }
        fetch.items.extend(fetch.set.by_uid.then_some(Item::Uid));
        fetch.items.sort_unstable();
        fetch.items.dedup();
        let view = match fetch.items.iter().rfind(|item| **item != Item::Envelope) {
            Some(Item::Preview | Item::Body | Item::BodyStructure) => MessageView::Full,
            Some(Item::InternalDate | Item::Size | Item::EmailId | Item::ThreadId) => {
                MessageView::Basic
            }
            _ => MessageView::Flags,
        };
        let envelope = fetch
            .items
            .contains(&Item::Envelope)
            .then(|| header_fields(&mail_mime::ENVELOPE_FIELDS));
        let sections = envelope
            .into_iter()
            .chain(fetch.sections.iter().map(|it| it.request.clone()))
            .collect();
        let marks_seen =
            fetch.sections.iter().any(|it| it.marks_seen) && !self.selected()?.read_only;
        let mut pages = Pages::new(&self.selected()?.folder, uids, view, sections)
            .changed_since(fetch.changed_since.unwrap_or(0));
        while let Some(mut page) = self.account.next_page(&mut pages).await? {
            if page.messages.iter().flat_map(|it| &it.sections).any(|it| it.unknown_encoding) {
                return Err(Failure::no(
                    Code::UnknownCte,
                    "cannot decode the transfer encoding of that part",
                ));
            }
            let marked = if marks_seen {
                self.mark_seen(&mut page.messages).await?
            } else {
                Ranges::default()
            };
            let known = self.selected()?.folder.highest_modseq;
            self.is_current = !self.has_changed && page.highest_modseq == known;
            for message in page.messages {
                self.tell_message(&fetch, message, &marked).await?;
                self.connection.flush_if_full().await?;
            }
        }
        Ok(())
    }

    async fn tell_message(
        &mut self,
        fetch: &Fetch,
        fetched: FetchedMessage,
        marked: &Ranges,
    ) -> Result<()> {
        let (message, mut sections) =
            (fetched.message.unwrap_or_default(), fetched.sections.into_iter());
        let Some(number) = self.selected()?.view.number(message.uid) else { return Ok(()) };
        let of_change =
            &[Item::Uid, Item::Flags, Item::ModSeq][..2 + usize::from(self.has_condstore)];
        let unasked = of_change
            .iter()
            .filter(|item| marked.contains(message.uid) && !fetch.items.contains(item));
        if fetch.items.contains(&Item::Flags) || marked.contains(message.uid) {
            self.announce_keywords(message.keywords_as_spelled());
        }
        let (out, mut gap) = (self.connection.output.put(format_args!("* {number} FETCH (")), "");
        for item in fetch.items.iter().chain(unasked) {
            let header = if *item == Item::Envelope { sections.next() } else { None };
            write_item(
                out.put(std::mem::replace(&mut gap, " ")),
                *item,
                &message,
                &header.unwrap_or_default().data,
            );
        }
        for (section, data) in fetch.sections.iter().zip(sections) {
            self.connection
                .output
                .put(std::mem::replace(&mut gap, " "))
                .put(&section.label)
                .put(' ');
            if section.only_size {
                self.connection.output.put(data.size.unwrap_or(0));
                continue;
            }
            let source = (&self.selected()?.folder, message.uid, &fetched.content_token);
            let download = Download::new(source, &section.request, data);
            // Whatever followed would be read as a part of the message.
            let cut = |failure| {
                Failure::Broken(io::Error::other(format!("within a literal: {failure:?}")))
            };
            self.tell_section(section, download).await.map_err(cut)?;
        }
        self.connection.line(')');
        Ok(())
    }

    async fn tell_section(&mut self, section: &Section, mut download: Download) -> Result<()> {
        let (length, mut piece) = (download.left(), download.next(&self.account).await?);
        let may_have_nul =
            || download.left() > 0 || piece.as_ref().is_some_and(|it| it.contains(&0));
        let is_binary = section.request.decoded && may_have_nul();
        self.connection
            .output
            .put(if is_binary { "~" } else { "" })
            .put(format_args!("{{{length}}}\r\n"));
        while let Some(data) = piece {
            if is_binary {
                self.connection.output.extend_from_slice(&data);
            } else {
                self.connection.output.without_nul(&data);
            }
            drop(data);
            if download.left() > 0 {
                self.connection.flush().await?;
            }
            piece = download.next(&self.account).await?;
        }
        Ok(())
    }
}

fn write_item(out: &mut Vec<u8>, item: Item, message: &MessageMeta, header: &[u8]) {
    let none = Default::default();
    let body = message.body.as_ref().unwrap_or(&none);
    match item {
        Item::Uid => out.put("UID ").put(message.uid),
        Item::Flags => out
            .put("FLAGS (")
            .put(write::flags(message.system_flags, message.keywords_as_spelled()))
            .put(')'),
        Item::ModSeq => out.put("MODSEQ (").put(message.modseq).put(')'),
        Item::SaveDate => out.put("SAVEDATE ").put(write::date(message.save_date)),
        Item::InternalDate => out.put("INTERNALDATE ").put(write::date(message.internal_date)),
        Item::Size => out.put("RFC822.SIZE ").put(message.size),
        Item::EmailId => out.put("EMAILID (").put(&message.email_id).put(')'),
        Item::ThreadId => out.put("THREADID (").put(&message.thread_id).put(')'),
        Item::Preview => out.put("PREVIEW ").string(&message.preview),
        Item::Envelope => structure::envelope(out.put("ENVELOPE "), header),
        Item::Body => structure::body(out.put("BODY "), body, false),
        Item::BodyStructure => structure::body(out.put("BODYSTRUCTURE "), body, true),
    };
}
