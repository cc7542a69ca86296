//! FETCH. The next page is requested while one is written, so a slow reader holds at most two pages.

use std::io;

use dag_client::v1::{
    FetchMessagesRequest, FetchMessagesResponse, FetchedMessage, Folder, MessageMeta, MessageView,
    ScanMessagesRequest,
};
use imap_state::{LAST, Ranges};

use super::change::BATCH;
use super::code::Code;
use super::command::{Fetch, Item, Section};
use super::failure::{Failure, Result};
use super::listing::{self, Listing};
use super::read_ahead::{Context, Hit};
use super::session::{Selected, Session};
use super::structure;
use super::write::{self, Output as _};
use crate::account::{
    Download, PageRequest as _, Pages, fetch_request, header_fields, ranges, uid_set,
};
use crate::connection::OUTPUT_BYTES;

impl Session<'_> {
    pub async fn fetch(&mut self, mut fetch: Fetch) -> Result<()> {
        if fetch.vanished && !self.has_qresync {
            return Err(Failure::bad("send ENABLE QRESYNC first"));
        }
        // The client may have learnt of a new UID elsewhere, or be asking for new mail with `*`.
        let next = self.selected()?.folder.uid_next;
        let is_new = |uid: u32| uid == LAST || uid >= next;
        if fetch.set.by_uid && fetch.set.ranges.iter().any(|it| is_new(it.0) || is_new(it.1)) {
            self.tell_news(false).await?;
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
        let (account, Some(selected)) = (&self.account, &self.selected) else { return Ok(()) };
        let marks_seen = fetch.sections.iter().any(|it| it.marks_seen)
            && !selected.read_only
            && account.may(&selected.folder, 's');
        if marks_seen {
            let left = self.fetch_and_mark(&fetch, uids).await?;
            return self.fetch_pages(&fetch, left, true).await;
        }
        let single = uids.iter().next().filter(|_| uids.len() == 1);
        match (single, listing::request(&selected.folder, &fetch)) {
            (Some(uid), _) if is_immutable_content(&fetch) => self.fetch_one(&fetch, uid).await,
            (None, Some(request)) => self.fetch_listing(&fetch, request, uids).await,
            _ => self.fetch_pages(&fetch, uids, false).await,
        }
    }

    /// Reads the first page and marks it as seen in one call. Returns the messages that are left.
    async fn fetch_and_mark(&mut self, fetch: &Fetch, uids: Ranges) -> Result<Ranges> {
        if uids.is_empty()
            || uids.len() > BATCH as u64
            || uids.ranges().len() > FetchMessagesRequest::RANGES_MAX
        {
            return Ok(uids);
        }
        let request = request(&self.selected()?.folder, fetch);
        let request = FetchMessagesRequest { uids: Some(uid_set(&uids)), ..request };
        let client = self.changer(&self.account.clone())?;
        let mut page = client.fetch_and_mark(self.account.place.mailbox, request).await?;
        if page.marked_modseq != 0 {
            self.has_changed = true;
            self.selected()?.own_modseqs.push(page.marked_modseq);
        }
        let done = Some(page.next_after_uid).filter(|uid| *uid > 0).unwrap_or(u32::MAX);
        let left = uids.difference(&Ranges::new([(0, done)]));
        // A later page could show changes that the news lack.
        self.news = page.news.take().filter(|_| left.is_empty()).map(Box::new);
        self.tell_page(fetch, page, true).await.map(|()| left)
    }

    async fn fetch_pages(&mut self, fetch: &Fetch, uids: Ranges, marks_seen: bool) -> Result<()> {
        let selected = self.selected()?;
        // Spans may include messages that the client does not know, which must not be marked.
        let uids = if marks_seen { uids } else { selected.view.spans(&uids) };
        let mut pages = Pages::of(request(&selected.folder, fetch), uids);
        while let Some(page) = self.account.next_page(&mut pages).await? {
            pages.prefetch(&self.account, &self.gateway.read_ahead);
            self.tell_page(fetch, page, marks_seen).await?;
        }
        Ok(())
    }

    /// A message of which the client wants only content, as a sequential reader does.
    async fn fetch_one(&mut self, fetch: &Fetch, uid: u32) -> Result<()> {
        let (gateway, account) = (self.gateway, &self.account);
        let Some(Selected { folder, view, read_ahead, .. }) = &mut self.selected else {
            return Ok(());
        };
        let request = request(folder, fetch);
        let context = || Context { gateway, account, view };
        let page = match read_ahead.take(context(), &request, uid).await {
            Some(Hit { message, highest_modseq }) => {
                gateway.metrics.read_ahead_hits.inc();
                // What the session has learnt since is no news.
                let highest_modseq = highest_modseq.max(folder.highest_modseq);
                FetchMessagesResponse {
                    messages: vec![message],
                    highest_modseq,
                    ..Default::default()
                }
            }
            None => {
                let mut pages = Pages::of(request.clone(), Ranges::new([(uid, uid)]));
                let page = account.next_page(&mut pages).await?.unwrap_or_default();
                read_ahead.start(context(), uid, &page);
                page
            }
        };
        self.tell_page(fetch, page, false).await
    }

    async fn fetch_listing(
        &mut self,
        fetch: &Fetch,
        request: ScanMessagesRequest,
        uids: Ranges,
    ) -> Result<()> {
        let mut pages = Pages::of(request.clone(), self.selected()?.view.spans(&uids));
        while let Some(page) = self.account.next_page(&mut pages).await? {
            pages.prefetch(&self.account, &self.gateway.read_ahead);
            let mut listing = Listing::new(fetch, &request, &page)?;
            if fetch.items.contains(&Item::Flags) {
                page.keyword_sets.iter().for_each(|set| self.announce_keywords(&set.keywords));
            }
            self.note_damaged(page.damaged_uids.iter().copied());
            self.note_modseq(page.highest_modseq)?;
            while let Some(selected) = &self.selected
                && listing.write(&mut self.connection.output, &selected.view, OUTPUT_BYTES)?
            {
                self.connection.flush().await?;
            }
            if page.oversized_uid != 0 {
                self.fetch_pages(fetch, [page.oversized_uid].into_iter().collect(), false).await?;
            }
        }
        Ok(())
    }

    /// Saves the call for news if the folder's MODSEQ in a page shows that there are none.
    fn note_modseq(&mut self, highest_modseq: u64) -> Result<()> {
        let known = self.selected()?.folder.highest_modseq;
        self.is_current = !self.has_changed && highest_modseq == known;
        Ok(())
    }

    async fn tell_page(
        &mut self,
        fetch: &Fetch,
        mut page: FetchMessagesResponse,
        marks_seen: bool,
    ) -> Result<()> {
        if page.messages.iter().flat_map(|it| &it.sections).any(|it| it.unknown_encoding) {
            let why = "cannot decode the transfer encoding of that part";
            return Err(Failure::no(Code::UnknownCte, why));
        }
        let mut marked = ranges(&page.marked);
        if marks_seen && page.marked.is_none() {
            marked = self.mark_seen(&mut page.messages).await?;
        }
        self.note_damaged(page.damaged_uids);
        self.note_modseq(page.highest_modseq)?;
        for message in page.messages {
            self.tell_message(fetch, message, &marked).await?;
            self.connection.flush_if_full().await?;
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

/// Whether a FETCH asks for sections, and otherwise only for what never changes.
fn is_immutable_content(fetch: &Fetch) -> bool {
    let is_mutable = |item: &Item| matches!(item, Item::Flags | Item::ModSeq);
    !fetch.sections.is_empty() && !fetch.items.iter().any(is_mutable)
}

/// The request for a FETCH whose items are sorted, without its UIDs.
fn request(folder: &Folder, fetch: &Fetch) -> FetchMessagesRequest {
    let view = match fetch.items.iter().rfind(|item| **item != Item::Envelope) {
        Some(Item::Preview | Item::Body | Item::BodyStructure) => MessageView::Full,
        Some(Item::InternalDate | Item::Size | Item::EmailId | Item::ThreadId) => {
            MessageView::Basic
        }
        _ => MessageView::Flags,
    };
    let envelope =
        fetch.items.contains(&Item::Envelope).then(|| header_fields(&mail_mime::ENVELOPE_FIELDS));
    let sections = envelope.into_iter().chain(fetch.sections.iter().map(|it| it.request.clone()));
    FetchMessagesRequest {
        changed_since: fetch.changed_since.unwrap_or(0),
        skip_damaged: true,
        ..fetch_request(folder, view, sections.collect())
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
