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
use super::{MailboxServer, Place, Seen};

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
        let read = self.read(place.database, options.as_ref(), deadline, move |view| {
            let highest_modseq =
                match readable(view, place, folder, &actor, request.expected_uid_validity)? {
                    Ok(folder) => folder.highest_modseq,
                    Err(problem) => return Ok(Err(problem)),
                };
            let (mut messages, mut bytes) = (Vec::new(), 0);
            let next_after_uid =
                visit(view, place, folder, &filter, request.after_uid, |message| {
                    let message = fetch(view, place, message, &request)?;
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
        });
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
) -> Result<api::FetchedMessage, ReadFault> {
    let (wanted, mut sections) = (request.view(), Vec::new());
    if wanted == api::MessageView::Flags && request.sections.is_empty() {
        return Ok(api::FetchedMessage {
            message: Some(api_message(place, (message, None), wanted)),
            sections,
        });
    }
    let (mut content, mut room) =
        (Content::open(view, place, message.email_id, request.crlf)?, PAGE_BYTES);
    for section in &request.sections {
        let found = cut(&mut content, section, room as u64)?;
        room -= found.data.len();
        sections.push(found);
    }
    if wanted == api::MessageView::Flags {
        return Ok(api::FetchedMessage {
            message: Some(api_message(place, (message, None), wanted)),
            sections,
        });
    }
    let body = if wanted == api::MessageView::Full {
        Some(bounded(content.tree()?.clone()))
    } else {
        None
    };
    let size = content.size()?;
    let meta = api::MessageMeta {
        size,
        body,
        ..api_message(place, (message, Some(content.email)), wanted)
    };
    Ok(api::FetchedMessage { message: Some(meta), sections })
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
        content.header()?
    } else {
        let (range, encoding) = match wanted.section.as_str() {
            "" => (0..content.size()?, String::new()),
            name => match mail_mime::find(content.tree()?, name) {
                Some(section) => (section.range, section.encoding),
                None => return Ok(api::SectionData::default()),
            },
        };
        if wanted.decoded && !matches!(&*encoding, "" | "7bit" | "8bit" | "binary") {
            match mail_mime::decode(&encoding, &content.range(range)?) {
                Ok(decoded) => decoded.into(),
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
