//! One message with its content.
//!
//! The body is read once, on a thread that may wait for the disk, and its chunks are slices of it.
//! The stored CRC-32 of the whole body is checked before the first byte leaves: what rotted on this
//! disk is a fault of this copy, never an answer. Of a header, a part or a stretch only that much is read,
//! and the store checks it by checksums of its own.

use std::ops::Range;

use bytes::Bytes;
use dag_api::limits::CHUNK_BYTES_MAX;
use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::status;
use dag_node::request::text::{folder_id, need_folder_id, parse_email_id};
use dag_node::store::bodies::{read_body, read_stretch};
use dag_node::store::machine::View;
use dag_types::DatabaseId;
use futures::{Stream, StreamExt, stream};
use mailbox::query::{self, Email};
use tokio::time::Instant;
use tonic::Status;

use super::meta::{Described, api_message, corrected, readable};
use super::{Found, Frames, MailboxServer, Place, Seen, check_live, owned_mailbox, parse};

/// What is asked for.
#[derive(Clone)]
struct Wanted {
    subject: Subject,
    actor: Vec<String>,
    expected_uid_validity: u32,
    view: api::MessageView,
    /// None: the metadata alone.
    section: Option<String>,
    decoded: bool,
    /// The stretch of the section; a length of 0 reaches to its end.
    offset: u64,
    length: u64,
}

/// Which message.
#[derive(Clone)]
enum Subject {
    Place { folder: u32, uid: u32 },
    Email(u64),
    Item(u64),
}

/// A message as it was found.
struct Fetched {
    folder: u32,
    message: Described,
    section: Cut,
}

/// A section's length, and the stretch of it that was asked for.
#[derive(Default)]
struct Cut {
    size: u64,
    bytes: Bytes,
    /// Of the bytes, where it is known already.
    crc32: Option<u32>,
}

impl MailboxServer {
    pub(super) async fn fetch(
        &self,
        request: api::FetchMessageRequest,
        deadline: Instant,
    ) -> Result<Frames<api::FetchMessageResponse>, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (view_wanted, with_content) = (request.view(), request.content);
        let offset = request.offset;
        let wanted = Wanted {
            subject: subject(place, &request)?,
            actor: super::actor(request.mailbox.as_ref()),
            expected_uid_validity: request.expected_uid_validity,
            view: view_wanted,
            section: with_content.then_some(request.section),
            decoded: request.decoded,
            offset,
            length: request.length,
        };
        let read = self
            .read(place, request.read.as_ref(), deadline, move |view| find(view, place, &wanted));
        let Seen { value, token, staleness } = read.await?;
        let weak = staleness.is_some();
        let first = api::FetchMessageResponse {
            message: Some(api_message(place, value.message, view_wanted)),
            token,
            staleness,
            section_size: value.section.size,
            folder_id: folder_id(value.folder),
            chunk: None,
        };
        let frames = frames(first, offset, value.section, with_content);
        let frames = stream::iter(frames);
        // What says that it may be old needs no leave to serve.
        if weak {
            return Ok(Box::pin(frames.map(Ok)));
        }
        Ok(Box::pin(self.while_open(place.database, frames)))
    }
}

impl MailboxServer {
    /// Each frame leaves only while the gate is open; the first that may not ends the stream.
    fn while_open<T: Send + 'static>(
        &self,
        database: DatabaseId,
        frames: impl Stream<Item = T> + Send + 'static,
    ) -> impl Stream<Item = Result<T, Status>> + Send + 'static {
        let node = self.node.clone();
        let checked = frames.map(move |frame| match node.member().map(|m| m.gate.closed()) {
            Ok(None) => Ok(frame),
            Ok(Some(why)) => Err(status::gate_closed(database, &why).to_status()),
            Err(problem) => Err(problem.to_status()),
        });
        checked.scan(false, |ended, frame| {
            let over = std::mem::replace(ended, frame.is_err());
            std::future::ready((!over).then_some(frame))
        })
    }
}

fn subject(place: Place, request: &api::FetchMessageRequest) -> Result<Subject, Problem> {
    if request.item_id != 0 {
        return Ok(Subject::Item(request.item_id));
    }
    if request.email_id.is_empty() {
        let folder = need_folder_id(&request.folder_id)?;
        return Ok(Subject::Place { folder, uid: request.uid });
    }
    let (mailbox, number) = parse_email_id(&request.email_id)?;
    if mailbox != place.mailbox {
        return Err(no_message(place, &request.email_id));
    }
    Ok(Subject::Email(number))
}

/// The message and its folder, if the actor may read it.
fn locate(view: View<'_>, place: Place, wanted: &Wanted) -> Found<(u32, query::Message)> {
    let (folder, uid) = match wanted.subject {
        Subject::Item(number) => {
            let item = query::get_item(&view, place.mailbox, number)?;
            owned_mailbox(view, place, &wanted.actor)?;
            return Ok(item.ok_or_else(|| no_message(place, number))?);
        }
        Subject::Place { folder, uid } => (folder, uid),
        Subject::Email(number) => {
            let email = query::get_email(&view, place.mailbox, number)?;
            match email.and_then(|email| email.placements.first().copied()) {
                Some(at) => (at.folder, at.uid),
                // A gateway redirects it.
                None if wanted.actor.is_empty()
                    && query::whereabouts(&view, place.mailbox, number)?
                        == query::Whereabouts::Outbox =>
                {
                    return Ok((0, query::Message { email_id: number, ..Default::default() }));
                }
                None => return check_live(view, place).and(Err(no_message(place, number).into())),
            }
        }
    };
    let expected = wanted.expected_uid_validity;
    readable(view, place, folder, &wanted.actor, expected)?;
    let message = query::get_message(&view, place.mailbox, folder, uid)?;
    Ok((folder, message.ok_or_else(|| no_message(place, uid))?))
}

fn find(view: View<'_>, place: Place, wanted: &Wanted) -> Found<Fetched> {
    let (folder, message) = locate(view, place, wanted)?;
    let email = query::get_email(&view, place.mailbox, message.email_id)?;
    let section = match (&email, &wanted.section) {
        (Some(email), Some(name)) => cut(view, place, email, name, wanted)?,
        _ => Cut::default(),
    };
    Ok(Fetched { folder, message: (message, corrected(view, email, wanted.view)?), section })
}

/// The stretch of a section.
fn cut(view: View<'_>, place: Place, email: &Email, name: &str, wanted: &Wanted) -> Found<Cut> {
    let rows = query::body_rows(&view, email)?;
    let whole = 0..email.size;
    let read = |range: Range<u64>| match range == whole {
        true => read_body(view, &rows, email.crc32),
        false => read_stretch(view, &rows, range),
    };
    let mut range = whole.clone();
    if !name.is_empty() {
        // The stored tree tells where a section is; where it was cut short, the message itself does.
        let stored = parse::confirmed_structure(email, &mut |range| read(range))?;
        let stored = stored.and_then(|tree| mail_mime::find(&tree, name));
        let found = match stored.filter(|section| !section.truncated) {
            None => mail_mime::find(&mail_mime::structure(&read(whole.clone())?), name),
            found => found,
        };
        let section = found.ok_or_else(|| no_section(place, name))?;
        let end = section.range.end.min(email.size);
        range = section.range.start.min(end)..end;
        if wanted.decoded {
            return Ok(decode(&section.encoding, &read(range)?, wanted)?);
        }
    }
    let size = range.end - range.start;
    let within = stretch(size, wanted.offset, wanted.length);
    let range = range.start + within.start..range.start + within.end;
    // A whole message is compared with its checksum as it is read.
    let crc32 = (range == whole).then_some(email.crc32);
    Ok(Cut { size, bytes: read(range)?, crc32 })
}

fn decode(encoding: &str, section: &[u8], wanted: &Wanted) -> Result<Cut, Problem> {
    let decoded = mail_mime::decode(encoding, section).map(Bytes::from).map_err(|_| {
        let text = format!(
            "cannot decode the transfer encoding `{encoding}`; fetch the section without decoding"
        );
        Problem::new(Reason::InvalidRequest, text).check("decoded")
    })?;
    let size = decoded.len() as u64;
    let range = stretch(size, wanted.offset, wanted.length);
    Ok(Cut { size, bytes: decoded.slice(range.start as usize..range.end as usize), crc32: None })
}

fn no_section(place: Place, name: &str) -> Problem {
    let text = format!("the message has no section `{name}`; its full view lists its parts");
    Problem::new(Reason::SectionNotFound, text).database(place.database).check("section")
}

fn no_message(place: Place, number: impl std::fmt::Display) -> Problem {
    let text = format!("there is no message {number}");
    Problem::new(Reason::MessageNotFound, text).database(place.database)
}

/// The bytes that are asked for, of so many. An offset beyond the end has none.
fn stretch(size: u64, offset: u64, length: u64) -> Range<u64> {
    let from = offset.min(size);
    let to = if length == 0 { size } else { from.saturating_add(length).min(size) };
    from..to
}

fn frames(
    first: api::FetchMessageResponse,
    offset: u64,
    Cut { bytes, crc32: known, .. }: Cut,
    with_content: bool,
) -> Vec<api::FetchMessageResponse> {
    let mut frames = vec![first];
    if !with_content {
        return frames;
    }
    for (i, start) in (0..bytes.len()).step_by(CHUNK_BYTES_MAX).enumerate() {
        let data = bytes.slice(start..bytes.len().min(start + CHUNK_BYTES_MAX));
        let known = known.filter(|_| data.len() == bytes.len());
        let crc32 = known.unwrap_or_else(|| crc32fast::hash(&data));
        let chunk = api::BodyChunk { offset: offset + start as u64, data, crc32 };
        match i {
            0 => frames[0].chunk = Some(chunk),
            _ => frames.push(api::FetchMessageResponse {
                chunk: Some(chunk),
                ..api::FetchMessageResponse::default()
            }),
        }
    }
    frames
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_message_is_one_frame_and_a_large_one_has_no_gap() {
        for size in [0, 1, CHUNK_BYTES_MAX, CHUNK_BYTES_MAX + 1, 3 * CHUNK_BYTES_MAX] {
            let body = Bytes::from((0..size).map(|i| i as u8).collect::<Vec<u8>>());
            let first = api::FetchMessageResponse::default();
            let cut = Cut { size: 0, bytes: body.clone(), crc32: Some(crc32fast::hash(&body)) };
            let frames = frames(first, 0, cut, true);
            assert_eq!(frames.len(), size.div_ceil(CHUNK_BYTES_MAX).max(1), "{size}");
            let mut whole = Vec::new();
            for chunk in frames.iter().filter_map(|frame| frame.chunk.as_ref()) {
                assert_eq!(chunk.offset, whole.len() as u64);
                assert_eq!(chunk.crc32, crc32fast::hash(&chunk.data));
                whole.extend_from_slice(&chunk.data);
            }
            assert_eq!(whole, body, "{size}");
        }
    }

    #[test]
    fn only_the_stretch_that_is_asked_for_is_sent() {
        for (offset, length, expected) in
            [(0, 0, 0..10), (3, 4, 3..7), (8, 9, 8..10), (10, 1, 10..10), (u64::MAX, 1, 10..10)]
        {
            assert_eq!(stretch(10, offset, length), expected, "{offset}+{length}");
        }
    }
}
