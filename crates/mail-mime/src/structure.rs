//! The tree of parts (RFC 2045, RFC 2046), with the place of each one's bytes.
//!
//! An entity is a header, an empty line and a body. A multipart's body is cut at its boundary lines
//! into entities, an embedded message's body is one entity. The outer cut comes first, so whatever
//! an inner part claims, it never reaches beyond its own bytes.
//!
//! Each level is read once by each level above it. A message that nests to make this costly runs out
//! of its allowance, and what lies deeper stays one piece, marked as truncated.

use std::ops::Range;

use dag_api::mailbox::v1::{BodyParameter, BodyPart, Envelope};
use mail_parser::HeaderName;

use crate::boundary::pieces;
use crate::header::Header;
use crate::parameters::MimeValue;
use crate::{envelope, limits, lines};

/// Bytes of one parameter or description that are kept.
const TEXT_BYTES: usize = 998;
/// Parameters of a field that are kept.
const PARAMETERS: usize = 16;
/// How often the message's bytes may be read in search of boundaries.
const ALLOWANCE: usize = 12;

/// The tree of a message's parts. Offsets count from the message's first byte.
pub fn structure(message: &[u8]) -> BodyPart {
    tree_of(message, Entity::begin(message, 0..message.len()))
}

/// The tree, and the envelope of the message itself.
pub(crate) fn read(message: &[u8]) -> (BodyPart, Envelope) {
    let whole = Entity::begin(message, 0..message.len());
    let envelope = whole.envelope();
    (tree_of(message, whole), envelope)
}

fn tree_of(message: &[u8], whole: Entity<'_>) -> BodyPart {
    let allowance = message.len().saturating_mul(ALLOWANCE);
    Reading { message, parts: 0, allowance }.part(whole, String::new(), 0, PLAIN)
}

/// Whether this parser gives the tree that an earlier [revision](crate::REVISION) stored. Only the headers of the
/// parts are read, with `read`, so that a listing need not read every attachment.
pub fn confirms<B: AsRef<[u8]>, E>(
    tree: &BodyPart,
    read: &mut dyn FnMut(Range<u64>) -> Result<B, E>,
) -> Result<bool, E> {
    let mut open = vec![(tree, PLAIN)];
    while let Some((part, usual)) = open.pop() {
        let header_end = part.body_offset.min(part.header_offset + limits::HEADER_BYTES as u64);
        let end = part.end_offset.min(header_end + limits::LOOK_AHEAD_BYTES as u64);
        let bytes = read(part.header_offset..end)?;
        let header = Header::read(bytes.as_ref(), (header_end - part.header_offset) as usize);
        let now = described(&header, &header.with_parameters(HeaderName::ContentType), usual);
        let said = |it: &BodyPart| {
            let texts = [&it.r#type, &it.subtype, &it.encoding, &it.disposition, &it.description];
            let names = (it.content_id.clone(), it.location.clone(), it.languages.clone());
            let parameters = [it.parameters.clone(), it.disposition_parameters.clone()];
            (texts.map(String::clone), names, parameters)
        };
        let has_lost_parts = part.r#type == "multipart" && part.parts.is_empty() && !part.truncated;
        if said(&now) != said(part) || has_lost_parts {
            return Ok(false);
        }
        open.extend(part.parts.iter().map(|inner| (inner, usual_in(part))));
    }
    Ok(true)
}

/// The envelope alone.
pub(crate) fn own_envelope(message: &[u8]) -> Envelope {
    Entity::begin(message, 0..message.len()).envelope()
}

/// What a part is that does not say it (RFC 2045 5.2).
const PLAIN: (&str, &str) = ("text", "plain");

/// A header, an empty line and a body.
struct Entity<'m> {
    range: Range<usize>,
    /// Where the body begins.
    body: usize,
    header: Header<'m>,
}

impl<'m> Entity<'m> {
    /// Finds the body, and reads the header up to its limit.
    fn begin(message: &'m [u8], range: Range<usize>) -> Self {
        let body = range.start + header_length(&message[range.clone()]);
        let length = (body - range.start).min(limits::HEADER_BYTES);
        let header = Header::read(&message[range.clone()], length);
        Self { range, body, header }
    }

    fn envelope(&self) -> Envelope {
        envelope::of_header(&self.header)
    }
}

struct Reading<'m> {
    message: &'m [u8],
    parts: usize,
    allowance: usize,
}

impl<'m> Reading<'m> {
    fn inner(&self, range: Range<usize>) -> Entity<'m> {
        Entity::begin(self.message, range)
    }

    /// `usual`: what a part is that does not say it.
    fn part(
        &mut self,
        entity: Entity<'_>,
        section: String,
        depth: usize,
        usual: (&str, &str),
    ) -> BodyPart {
        self.parts += 1;
        let kind = entity.header.with_parameters(HeaderName::ContentType);
        let mut part = BodyPart {
            header_offset: entity.range.start as u64,
            body_offset: entity.body as u64,
            end_offset: entity.range.end as u64,
            ..described(&entity.header, &kind, usual)
        };
        let body = entity.body..entity.range.end;
        self.descend(&mut part, kind.parameter("boundary"), body, &section, depth);
        part.section = section;
        part
    }

    fn descend(
        &mut self,
        part: &mut BodyPart,
        boundary: &str,
        body: Range<usize>,
        section: &str,
        depth: usize,
    ) {
        let is_embedded = is_embedded(part);
        if part.r#type != "multipart" && !is_embedded {
            if part.r#type == "text" {
                part.lines = self.lines(body);
            }
            return;
        }
        let is_affordable = self.allowance >= body.len();
        if depth >= limits::DEPTH || self.parts >= limits::PARTS || !is_affordable {
            part.truncated = true;
            return;
        }
        self.allowance -= body.len();
        if is_embedded {
            part.lines = self.lines(body.clone());
            let inner = self.inner(body);
            part.envelope = Some(envelope::bounded(inner.envelope()));
            let inner = self.part(inner, section.to_owned(), depth + 1, PLAIN);
            part.parts.push(inner);
            return;
        }
        let usual = usual_in(part);
        for range in pieces(self.message, body, boundary.as_bytes()) {
            if self.parts >= limits::PARTS {
                part.truncated = true;
                return;
            }
            let number = part.parts.len() + 1;
            let section = match section {
                "" => number.to_string(),
                above => format!("{above}.{number}"),
            };
            let inner = self.inner(range);
            part.parts.push(self.part(inner, section, depth + 1, usual));
        }
    }

    fn lines(&self, body: Range<usize>) -> u64 {
        lines::count(&self.message[body]) as u64
    }
}

/// Whether its body is a message of its own that can be looked into: an encoded one cannot.
fn is_embedded(part: &BodyPart) -> bool {
    let is_message = part.r#type == "message" && matches!(&*part.subtype, "rfc822" | "global");
    is_message && matches!(&*part.encoding, "7bit" | "8bit" | "binary")
}

/// Bytes of the header with the empty line that ends it. Without one, all is header; where the first
/// line is no field, all is body.
pub(crate) fn header_length(entity: &[u8]) -> usize {
    let mut at = 0;
    for line in lines::of(entity) {
        let is_empty = matches!(line, b"\n" | b"\r\n");
        at += line.len();
        if is_empty {
            return at;
        }
    }
    at
}

/// What the parts of a part are if they do not say it (RFC 2046 5.1.5).
fn usual_in(part: &BodyPart) -> (&'static str, &'static str) {
    if part.subtype == "digest" { ("message", "rfc822") } else { PLAIN }
}

/// What a header says of its part. `kind` is its `Content-Type`.
fn described(header: &Header<'_>, kind: &MimeValue, usual: (&str, &str)) -> BodyPart {
    let text = |field: HeaderName<'static>| envelope::cut(header.text(field), TEXT_BYTES);
    let disposition = header.with_parameters(HeaderName::ContentDisposition);
    let names = if kind.kind.is_empty() { usual } else { (&*kind.kind, &*kind.subtype) };
    BodyPart {
        r#type: lower(names.0),
        subtype: lower(names.1),
        parameters: parameters(kind),
        content_id: text(HeaderName::ContentId),
        description: text(HeaderName::ContentDescription),
        encoding: lower(Some(header.encoding()).filter(|it| !it.is_empty()).unwrap_or("7bit")),
        disposition: lower(&disposition.kind),
        disposition_parameters: parameters(&disposition),
        languages: languages(&header.list(HeaderName::ContentLanguage)),
        location: text(HeaderName::ContentLocation),
        ..BodyPart::default()
    }
}

fn languages(all: &[&str]) -> Vec<String> {
    all.iter().take(PARAMETERS).map(|it| envelope::cut(it, TEXT_BYTES)).collect()
}

fn parameters(value: &MimeValue) -> Vec<BodyParameter> {
    let bounded = |it: &BodyParameter| BodyParameter {
        name: envelope::cut(&it.name, TEXT_BYTES),
        value: envelope::cut(&it.value, TEXT_BYTES),
    };
    value.parameters.iter().take(PARAMETERS).map(bounded).collect()
}

fn lower(text: &str) -> String {
    let mut text = envelope::cut(text, TEXT_BYTES);
    text.make_ascii_lowercase();
    text
}
