//! Many messages with some of their content, a page at a time.

use std::ops::{ControlFlow, Range};
use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::request::text::need_folder_id;
use dag_node::store::machine::{ReadFault, View};
use mailbox::query::{self, Message, MessageFilter};
use prost::Message as _;
use tokio::time::Instant;

use super::content::{Content, part_of};
use super::list::{check_ranges, ranges};
use super::meta::{api_message, readable};
use super::{Found, MailboxServer, Place, Seen, live_mailbox};
use crate::service::cancellation::Cancellation;

/// A page ends with the message that takes it beyond this; one message has no more content either.
const PAGE_BYTES: usize = 1 << 20;
/// Well within an attempt.
const PAGE_TIME: Duration = Duration::from_millis(200);
const SECTIONS_MAX: usize = 64;
const FIELDS_MAX: usize = 256;
/// Bytes of `BodyPart::envelope_fields` for one message.
const ENVELOPE_FIELDS_BYTES: usize = 512 << 10;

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
        let read = self.read_and_compute(
            place.database,
            options.as_ref(),
            deadline,
            move |view, cancellation| {
                if !request.content_token.is_empty() {
                    return resume(view, place, &actor, &request, cancellation);
                }
                let highest_modseq =
                    match readable(view, place, folder, &actor, request.expected_uid_validity)? {
                        Ok(folder) => folder.highest_modseq,
                        Err(problem) => return Ok(Err(problem)),
                    };
                let (mut messages, mut bytes) = (Vec::new(), 0);
                let next_after_uid =
                    visit(view, place, folder, &filter, request.after_uid, |message| {
                        let message = fetch(view, place, message, &request, cancellation)?;
                        bytes += message.encoded_len() + size_of_val(&message);
                        messages.push(message);
                        Ok(if bytes < PAGE_BYTES {
                            ControlFlow::Continue(())
                        } else {
                            ControlFlow::Break(())
                        })
                    })?;
                Ok(Ok(api::FetchMessagesResponse {
                    messages,
                    next_after_uid,
                    highest_modseq,
                    ..Default::default()
                }))
            },
        );
        let Seen { value, token, staleness } = read.await?;
        Ok(api::FetchMessagesResponse { token, staleness, ..value })
    }
}

/// Shows messages to `each` until it has enough or a page's time is over. Gives the UID to go on after; 0 at the end.
pub(super) fn visit(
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

fn fetch(
    view: View<'_>,
    place: Place,
    message: Message,
    request: &api::FetchMessagesRequest,
    cancellation: &Cancellation,
) -> Result<api::FetchedMessage, ReadFault> {
    let wanted = request.view();
    if wanted == api::MessageView::Flags && request.sections.is_empty() {
        let message = Some(api_message(place, (message, None), wanted));
        return Ok(api::FetchedMessage { message, ..Default::default() });
    }
    let mut content = Content::open(view, place, message.email_id, request.crlf)?;
    let fetched = sections(&mut content, &request.sections, cancellation)?;
    if wanted == api::MessageView::Flags {
        let message = Some(api_message(place, (message, None), wanted));
        return Ok(api::FetchedMessage { message, ..fetched });
    }
    let mut body = None;
    if wanted == api::MessageView::Full {
        let (mut tree, mut room) = (bounded(content.take_tree()?), ENVELOPE_FIELDS_BYTES);
        add_envelope_fields(&mut content, &mut tree, &mut room)?;
        content.correct_envelope()?;
        body = Some(tree);
    }
    let size = content.size()?;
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
    if let Err(problem) = live_mailbox(view, place)? {
        return Ok(Err(problem));
    }
    let number = request.content_token.first_chunk().map_or(0, |it| u64::from_be_bytes(*it));
    let email = query::get_email(&view, place.mailbox, number)?;
    let Some(email) = email.filter(|email| content_token(email) == request.content_token) else {
        return Ok(Ok(api::FetchMessagesResponse::default()));
    };
    let mut may_read = actor.is_empty();
    for at in &email.placements {
        may_read = may_read || readable(view, place, at.folder, actor, 0)?.is_ok();
    }
    if !may_read {
        return Ok(Ok(api::FetchMessagesResponse::default()));
    }
    let fetched =
        sections(&mut Content::of(view, email, request.crlf), &request.sections, cancellation)?;
    Ok(Ok(api::FetchMessagesResponse { messages: vec![fetched], ..Default::default() }))
}

/// The email's number, and a part of its digest in case the number is another's after a recovery.
fn content_token(email: &query::Email) -> Bytes {
    [&email.id.to_be_bytes()[..], &email.digest[..16]].concat().into()
}

fn sections(
    content: &mut Content<'_>,
    wanted: &[api::SectionRequest],
    cancellation: &Cancellation,
) -> Result<api::FetchedMessage, ReadFault> {
    let (mut fetched, mut room) = (api::FetchedMessage::default(), PAGE_BYTES);
    for section in wanted {
        cancellation.check()?;
        let found = cut(content, section, room as u64)?;
        room -= found.data.len();
        fetched.sections.push(found);
    }
    if room == 0 {
        fetched.content_token = content_token(&content.email);
    }
    Ok(fetched)
}

fn add_envelope_fields(
    content: &mut Content<'_>,
    part: &mut api::BodyPart,
    room: &mut usize,
) -> Result<(), ReadFault> {
    let header = part.parts.first().map(|inner| inner.header_offset..inner.body_offset);
    let is_affordable = |it: &Range<u64>| it.end - it.start <= *room as u64;
    if let Some(header) = header.filter(|it| part.envelope.is_some() && is_affordable(it)) {
        let names = mail_mime::ENVELOPE_FIELDS.map(String::from);
        let fields = mail_mime::fields::choose(&content.range(header)?, &names, false);
        *room -= fields.len();
        part.envelope_fields = Some(fields.into());
    }
    part.parts.iter_mut().try_for_each(|inner| add_envelope_fields(content, inner, room))
}

fn bounded(tree: api::BodyPart) -> api::BodyPart {
    if tree.encoded_len() <= PAGE_BYTES {
        tree
    } else {
        api::BodyPart { parts: Vec::new(), truncated: true, ..tree }
    }
}

fn cut(
    content: &mut Content<'_>,
    wanted: &api::SectionRequest,
    room: u64,
) -> Result<api::SectionData, ReadFault> {
    let within = |all: Range<u64>| {
        let start = all.start.saturating_add(wanted.offset).min(all.end);
        start..(start + wanted.length.unwrap_or(room).min(room)).min(all.end)
    };
    let found = |size, data| api::SectionData { size: Some(size), data, unknown_encoding: false };
    let mut bytes: Bytes = if wanted.section.eq_ignore_ascii_case("HEADER") {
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
