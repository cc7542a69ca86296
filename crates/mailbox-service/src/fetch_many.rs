//! Many messages with some of their content, a page at a time.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::request::text::need_folder_id;
use dag_node::store::bodies::unless_bad;
use dag_node::store::index::CopyIndex;
use dag_node::store::machine::{ReadFault, View};
use dag_node::store::summary::{self, FieldChoice, Summaries};
use mailbox::query::{self, Message, MessageFilter};
use prost::Message as _;
use tokio::time::Instant;

use super::content::{Content, part_of};
use super::list::{check_ranges, ranges};
use super::meta::{api_message, readable};
use super::{
    Found, MailboxServer, Place, Seen, check_damage_is_wanted, check_live, parse, unless_rejected,
};
use crate::cancellation::Cancellation;

/// A page ends with the message that takes it beyond this; one message has no more content either.
const PAGE_BYTES: usize = 1 << 20;
/// Well within an attempt.
const PAGE_TIME: Duration = Duration::from_millis(200);
const SECTIONS_MAX: usize = 64;
const FIELDS_MAX: usize = 256;

impl MailboxServer {
    pub(super) async fn fetch_many(
        &self,
        mut request: api::FetchMessagesRequest,
        deadline: Instant,
    ) -> Result<api::FetchMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (folder, actor) =
            (need_folder_id(&request.folder_id)?, super::actor(request.mailbox.as_ref()));
        let (uids, options) = (request.uids.take().unwrap_or_default(), request.read.take());
        check_ranges(&uids)?;
        if request.sections.len() > SECTIONS_MAX
            || request.sections.iter().any(|it| it.fields.len() > FIELDS_MAX)
        {
            return Err(BadMessage {
                field: "sections",
                wanted: "at most 64, with 256 fields each",
            }
            .into());
        }
        let filter = MessageFilter {
            uids: ranges(&uids),
            changed_since: request.changed_since,
            ..MessageFilter::default()
        };
        let (node, skips_damaged) = (self.node.clone(), request.skip_damaged);
        let read =
            self.read_at(place, options.as_ref(), deadline, move |view, at, cancellation| {
                if !request.content_token.is_empty() {
                    return resume(view, place, &actor, &request, cancellation);
                }
                let highest_modseq =
                    readable(view, place, folder, &actor, request.expected_uid_validity)?
                        .highest_modseq;
                let (mut messages, mut damaged_uids, mut bytes) = (Vec::new(), Vec::new(), 0);
                let is_suspect = |digest: &[u8]| node.bad_bodies.contains(place.database, digest);
                let mut ready = Ready::new(view, place, &request, || node.index(&at));
                let next_after_uid =
                    visit(view, place, folder, &filter, request.after_uid, |message| {
                        let uid = message.uid;
                        let fetched =
                            fetch(message, &request, &mut ready, &is_suspect, cancellation);
                        let Some(message) = unless_bad(fetched)? else {
                            damaged_uids.push(uid);
                            return Ok(ControlFlow::Continue(()));
                        };
                        bytes += message.encoded_len() + size_of_val(&message);
                        messages.push(message);
                        Ok(if bytes < PAGE_BYTES {
                            ControlFlow::Continue(())
                        } else {
                            ControlFlow::Break(())
                        })
                    })?;
                Ok(api::FetchMessagesResponse {
                    messages,
                    next_after_uid,
                    highest_modseq,
                    messages_read: ready.messages_read,
                    damaged_uids,
                    ..Default::default()
                })
            });
        let Seen { value, token, staleness } = read.await?;
        check_damage_is_wanted(place, &value.damaged_uids, skips_damaged)?;
        Ok(api::FetchMessagesResponse { token, staleness, ..value })
    }
}

/// Shows messages to `each` until it has enough or a page's time is over. Gives the UID to go on after; 0 at the end.
fn visit(
    view: View<'_>,
    place: Place,
    folder: u32,
    filter: &MessageFilter,
    mut after: u32,
    mut each: impl FnMut(Message) -> Result<ControlFlow<()>, ReadFault>,
) -> Result<u32, ReadFault> {
    let end = Instant::now() + PAGE_TIME;
    loop {
        let page = query::list_messages(&view, place.mailbox, folder, filter, Some(after), 256)?;
        for message in page.items {
            let uid = message.uid;
            if each(message)?.is_break() || Instant::now() >= end {
                return Ok(uid);
            }
        }
        after = page.next.unwrap_or(0);
        if after == 0 || Instant::now() >= end {
            return Ok(after);
        }
    }
}

/// What the summaries keep ready for a request. They are opened when they are first needed.
struct Ready<'a> {
    view: View<'a>,
    place: Place,
    index: Option<CopyIndex>,
    summaries: Option<Summaries>,
    /// For each section. Empty if one of them needs the body anyway.
    choices: Vec<FieldChoice>,
    /// The messages whose body was opened nevertheless.
    messages_read: u32,
}

impl<'a> Ready<'a> {
    fn new(
        view: View<'a>,
        place: Place,
        request: &api::FetchMessagesRequest,
        index: impl FnOnce() -> Option<CopyIndex>,
    ) -> Self {
        let is_choice = |it: &api::SectionRequest| {
            it.section.eq_ignore_ascii_case("HEADER") && !it.fields.is_empty() && !it.except_fields
        };
        let is_listing = request.crlf && request.sections.iter().all(is_choice);
        let sections = request.sections.iter().filter(|_| is_listing);
        let choices = sections.map(|it| FieldChoice::new(&it.fields, it.utf8)).collect();
        Self {
            view,
            place,
            index: is_listing.then(index).flatten(),
            summaries: None,
            choices,
            messages_read: 0,
        }
    }

    fn summaries(&mut self) -> Result<(&mut Summaries, &[FieldChoice]), ReadFault> {
        let open = || Summaries::open(self.index.as_ref(), self.view, self.place.mailbox);
        let summaries = self.summaries.take().map_or_else(open, Ok)?;
        Ok((self.summaries.insert(summaries), &self.choices))
    }

    /// A header with all fields of the section at this position.
    fn fields(&mut self, email: u64, section: usize) -> Result<Option<&[u8]>, ReadFault> {
        let (summaries, choices) = self.summaries()?;
        let Some(choice) = choices.get(section) else { return Ok(None) };
        Ok(summaries.fields(email, choice))
    }

    fn parts(&mut self, content: &mut Content<'_>) -> Result<api::BodyPart, ReadFault> {
        if let Some(parts) = summary::recorded_parts(&content.email) {
            return Ok(parts);
        }
        let stored = self.summaries()?.0.parts(content.email.id);
        stored.map_or_else(|| content.described_parts(), Ok)
    }

    fn size(&mut self, content: &mut Content<'_>) -> Result<u64, ReadFault> {
        if let Some(size) = content.recorded_size() {
            return Ok(size);
        }
        let stored = self.summaries()?.0.numbers(content.email.id);
        stored.map_or_else(|| content.size(), |numbers| Ok(numbers.size))
    }
}

fn fetch(
    message: Message,
    request: &api::FetchMessagesRequest,
    ready: &mut Ready<'_>,
    is_suspect: &dyn Fn(&[u8]) -> bool,
    cancellation: &Cancellation,
) -> Result<api::FetchedMessage, ReadFault> {
    let (view, place, wanted) = (ready.view, ready.place, request.view());
    if wanted == api::MessageView::Flags && request.sections.is_empty() {
        let message = Some(api_message(place, (message, None), wanted));
        return Ok(api::FetchedMessage { message, ..Default::default() });
    }
    let mut content = Content::open(view, place, message.email_id, request.crlf)?;
    let fetched = sections(&mut content, &request.sections, ready, cancellation)?;
    // A gateway that has started to send a message can only report a later failure by closing the connection.
    if !fetched.content_token.is_empty() && is_suspect(&content.email.digest) {
        content.check_whole()?;
    }
    if wanted == api::MessageView::Flags {
        ready.messages_read += u32::from(content.was_read());
        let message = Some(api_message(place, (message, None), wanted));
        return Ok(api::FetchedMessage { message, ..fetched });
    }
    let mut body = None;
    if wanted == api::MessageView::Full {
        body = Some(ready.parts(&mut content)?);
        content.correct_envelope()?;
    }
    let size = ready.size(&mut content)?;
    if wanted == api::MessageView::Full && parse::is_preview_doubtful(&content.email) {
        content.correct_structure()?;
    }
    ready.messages_read += u32::from(content.was_read());
    // `body` replaces the stored tree, which therefore need not be decoded.
    let email = query::Email { body_structure: Bytes::new(), ..content.email };
    let meta =
        api::MessageMeta { size, body, ..api_message(place, (message, Some(email)), wanted) };
    Ok(api::FetchedMessage { message: Some(meta), ..fetched })
}

/// Serves a request with a content token, wherever its message is now.
fn resume(
    view: View<'_>,
    place: Place,
    actor: &[String],
    request: &api::FetchMessagesRequest,
    cancellation: &Cancellation,
) -> Found<api::FetchMessagesResponse> {
    check_live(view, place)?;
    let number = request.content_token.first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
    let email = query::get_email(&view, place.mailbox, number)?;
    let Some(email) = email.filter(|email| content_token(email) == request.content_token) else {
        return Ok(api::FetchMessagesResponse::default());
    };
    let mut may_read = actor.is_empty();
    for at in &email.placements {
        may_read =
            may_read || unless_rejected(readable(view, place, at.folder, actor, 0))?.is_some();
    }
    if !may_read {
        return Ok(api::FetchMessagesResponse::default());
    }
    let mut content = Content::of(view, email, request.crlf);
    let mut ready = Ready::new(view, place, request, || None);
    let fetched = sections(&mut content, &request.sections, &mut ready, cancellation)?;
    Ok(api::FetchMessagesResponse { messages: vec![fetched], ..Default::default() })
}

/// The email's number, and a part of its digest in case the number is another's after a recovery.
fn content_token(email: &query::Email) -> Bytes {
    [&email.id.to_be_bytes()[..], &email.digest[..16]].concat().into()
}

fn sections(
    content: &mut Content<'_>,
    wanted: &[api::SectionRequest],
    ready: &mut Ready<'_>,
    cancellation: &Cancellation,
) -> Result<api::FetchedMessage, ReadFault> {
    let (mut fetched, mut room) = (api::FetchedMessage::default(), PAGE_BYTES);
    for (position, section) in wanted.iter().enumerate() {
        cancellation.check()?;
        let stored_fields = ready.fields(content.email.id, position)?;
        let found = cut(content, section, stored_fields, room as u64)?;
        room -= found.data.len();
        fetched.sections.push(found);
    }
    if room == 0 {
        fetched.content_token = content_token(&content.email);
    }
    Ok(fetched)
}

/// `stored_fields` stands in for the header, if a summary has all the fields that are wanted.
fn cut(
    content: &mut Content<'_>,
    wanted: &api::SectionRequest,
    stored_fields: Option<&[u8]>,
    room: u64,
) -> Result<api::SectionData, ReadFault> {
    let within = |all: Range<u64>| {
        let start = all.start.saturating_add(wanted.offset).min(all.end);
        start..(start + wanted.length.unwrap_or(room).min(room)).min(all.end)
    };
    let found = |size, data| api::SectionData { size: Some(size), data, unknown_encoding: false };
    let mut bytes: Bytes = if let Some(stored) = stored_fields {
        Bytes::copy_from_slice(stored)
    } else if wanted.section.eq_ignore_ascii_case("HEADER") {
        if wanted.utf8 { content.header_in_utf8()? } else { content.header()? }
    } else {
        let (range, encoding) = match wanted.section.as_str() {
            "" => (0..content.size()?, String::new()),
            name => match mail_mime::find(&*content.tree()?, name) {
                Some(section) => (section.range, section.encoding),
                None => return Ok(api::SectionData::default()),
            },
        };
        if wanted.decoded && !mail_mime::is_identity(&encoding) {
            let is_filtered = !wanted.fields.is_empty();
            let stretch = |all| if is_filtered { all } else { within(all) };
            match content.decoded(&encoding, range, stretch)? {
                Ok((_, decoded)) if is_filtered => decoded,
                Ok((size, decoded)) => return Ok(found(size, decoded)),
                Err(_) => {
                    return Ok(api::SectionData { unknown_encoding: true, ..Default::default() });
                }
            }
        } else if wanted.fields.is_empty() {
            return Ok(found(range.end - range.start, content.range(within(range))?));
        } else {
            content.range(range)?
        }
    };
    if !wanted.fields.is_empty() {
        bytes = mail_mime::fields::choose(&bytes, &wanted.fields, wanted.except_fields).into();
    }
    Ok(found(bytes.len() as u64, part_of(&bytes, within(0..bytes.len() as u64))))
}
