//! What a search matches. The scan and the index both read messages through this module, so they cannot disagree.
//!
//! A message has six [`Section`]s of folded text. A term matches if a section contains the [`fold`]ed term. Each
//! field and each part ends with a line feed, which no folded term contains, so a match never spans two of them.

use std::cell::OnceCell;
use std::ops::ControlFlow;

use dag_api::mailbox::v1::BodyPart;
use memchr::memmem::Finder;

use crate::fields::{self, RawField};
use crate::fold::Folding;
pub use crate::fold::fold;
use crate::html::HtmlReader;
use crate::limits::{LOOK_AHEAD_BYTES, SEARCHED_FIELD_BYTES};
use crate::structure::{header_length, structure};
use crate::text::{self, PIECE_BYTES};
use crate::{charset, lines};

/// Increase this whenever the sections of any message change, also through an update of `mail-parser`.
const VERSION: u32 = 3;

/// Identifies the rule, including the parser and the Unicode tables. An index of another rule must not be used.
pub const RULE: u32 = VERSION << 24
    | crate::REVISION << 16
    | (char::UNICODE_VERSION.0 as u32) << 8
    | unicode_normalization::UNICODE_VERSION.0 as u32;

/// Prefixes of the names of fields that hold signatures, keys and similar encoded data instead of words.
const SIGNATURE_FIELDS: [&str; 9] = [
    "ARC-",
    "Autocrypt",
    "DKIM-Signature",
    "DomainKey-Signature",
    "X-Gm-Gg",
    "X-Gm-Message-State",
    "X-Google-DKIM-Signature",
    "X-Microsoft-Antispam-Message-Info",
    "X-MS-Exchange-AntiSpam-MessageData",
];

/// A searchable text of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// The text parts, and the headers of embedded messages.
    Body,
    /// The message's `Subject` fields.
    Subject,
    /// The message's `From` fields.
    From,
    /// The message's `To` fields.
    To,
    /// The message's `Cc` fields.
    Cc,
    /// The names and values of all fields of the message and its parts, except for signatures, and the decoded
    /// file names.
    Headers,
}

impl Section {
    /// All sections, in the order of their numbers.
    pub const ALL: [Self; 6] =
        [Self::Body, Self::Subject, Self::From, Self::To, Self::Cc, Self::Headers];

    /// The smallest section that contains all that [`visit_field`] gives for this name. For every section but
    /// [`Self::Headers`], the two texts are equal. Signature fields are in no section.
    pub fn of_field(name: &[u8]) -> Option<Self> {
        let starts_with = |prefix: &&str| {
            name.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix.as_bytes()))
        };
        let own =
            [("Subject", Self::Subject), ("From", Self::From), ("To", Self::To), ("Cc", Self::Cc)];
        match own.iter().find(|(own, _)| name.eq_ignore_ascii_case(own.as_bytes())) {
            Some((_, section)) => Some(*section),
            None => (!SIGNATURE_FIELDS.iter().any(starts_with)).then_some(Self::Headers),
        }
    }
}

/// Receives the next piece of a text, and decides whether more is needed.
pub type Visitor<'v> = dyn FnMut(&str) -> ControlFlow<()> + 'v;

/// Passes on all sections of a message, which is given as it is stored. Memory use does not grow with its size.
///
/// A section is the concatenation of its pieces. A piece can end within a word, but the section changes only after
/// a line feed.
pub fn visit_sections(
    message: &[u8],
    visit: &mut dyn FnMut(Section, &str) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let tree = structure(message);
    Header::of(message, &tree).visit(visit)?;
    visit_part_headers(message, &tree, &mut |piece| visit(Section::Headers, piece))?;
    visit_part(message, &tree, &mut |piece| visit(Section::Body, piece))
}

/// Passes on [`Section::Body`] alone.
pub fn visit_body(message: &[u8], visit: &mut Visitor<'_>) -> ControlFlow<()> {
    visit_part(message, &structure(message), visit)
}

/// Passes on one piece for each field of this name in the message's own header.
///
/// Instead of the whole message, a start for which [`is_enough_for_fields`] holds gives the same result. So does a
/// selection of the header's fields that is valid UTF-8.
pub fn visit_field(message: &[u8], name: &str, visit: &mut Visitor<'_>) -> ControlFlow<()> {
    let header = Header::new(message, header_length(message));
    header.fields().filter(|it| it.is(name)).try_for_each(|field| visit(&header.value(field)))
}

/// Whether this start of a message has the whole header and the bytes in which its charset is looked for.
pub fn is_enough_for_fields(start: &[u8]) -> bool {
    header_length(start) + LOOK_AHEAD_BYTES <= start.len()
}

/// A search for a folded term in a text that arrives in pieces.
pub struct PieceSearch<'t> {
    term: &'t Finder<'t>,
    /// The end of the pieces so far, in which a match may begin.
    window: Vec<u8>,
}

impl<'t> PieceSearch<'t> {
    /// Starts before the first piece.
    pub fn new(term: &'t Finder<'t>) -> Self {
        Self { term, window: Vec::new() }
    }

    /// Breaks if a match ends in this piece.
    pub fn add(&mut self, piece: &str) -> ControlFlow<()> {
        self.window.drain(..self.window.len().saturating_sub(self.term.needle().len()));
        self.window.extend_from_slice(piece.as_bytes());
        match self.term.find(&self.window) {
            Some(_) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        }
    }
}

fn visit_part_headers(message: &[u8], part: &BodyPart, visit: &mut Visitor<'_>) -> ControlFlow<()> {
    // In the field itself, a file name may be encoded or split (RFC 2231).
    let parameters = part.parameters.iter().chain(&part.disposition_parameters);
    for file in parameters.filter(|it| matches!(&*it.name, "name" | "filename")) {
        visit(&(fold(&file.value) + "\n"))?;
    }
    part.parts.iter().try_for_each(|inner| {
        Header::of(message, inner).visit_lines(visit)?;
        visit_part_headers(message, inner, visit)
    })
}

fn visit_part(message: &[u8], part: &BodyPart, visit: &mut Visitor<'_>) -> ControlFlow<()> {
    if part.parts.is_empty() && matches!(&*part.r#type, "text" | "message" | "multipart") {
        return visit_text(message, part, visit);
    }
    part.parts.iter().try_for_each(|inner| {
        if part.r#type == "message" {
            Header::of(message, inner).visit_lines(visit)?;
        }
        visit_part(message, inner, visit)
    })
}

fn visit_text(message: &[u8], part: &BodyPart, visit: &mut Visitor<'_>) -> ControlFlow<()> {
    let mut html = (part.subtype == "html").then(HtmlReader::default);
    let (mut folding, mut plain) = (Folding::default(), String::new());
    text::visit(message, part, &mut |mut rest| {
        // Folding can make a text eleven times as long, so a long line is folded in several steps.
        while !rest.is_empty() {
            let piece;
            (piece, rest) = rest.split_at(rest.floor_char_boundary(PIECE_BYTES));
            if let Some(html) = &mut html {
                html.add(piece, &mut plain);
                folding.add(&plain);
                plain.clear();
            } else {
                folding.add(piece);
            }
            visit(&folding.take())?;
        }
        ControlFlow::Continue(())
    })?;
    if let Some(html) = html {
        html.finish(&mut plain);
        folding.add(&plain);
    }
    visit(&(folding.finish() + "\n"))
}

/// The header of a message or a part.
struct Header<'m> {
    /// The header and what follows it.
    entity: &'m [u8],
    length: usize,
    charset: OnceCell<&'m [u8]>,
}

impl<'m> Header<'m> {
    fn new(entity: &'m [u8], length: usize) -> Self {
        Self { entity, length, charset: OnceCell::new() }
    }

    fn of(message: &'m [u8], part: &BodyPart) -> Self {
        let entity = &message[part.header_offset as usize..part.end_offset as usize];
        Self::new(entity, (part.body_offset - part.header_offset) as usize)
    }

    fn fields(&self) -> impl Iterator<Item = RawField<'m>> + use<'m> {
        let cut = |field: RawField<'m>| match field.0.get(..SEARCHED_FIELD_BYTES) {
            // A character that is cut would make the line look like one in another charset.
            Some(start) => RawField(match str::from_utf8(start) {
                Err(error) if error.error_len().is_none() => &start[..error.valid_up_to()],
                _ => start,
            }),
            None => field,
        };
        fields::all(&self.entity[..self.length]).map(cut)
    }

    /// The value as it is written, followed by its addresses as the envelope has them (RFC 9051 6.4.4).
    fn value(&self, field: RawField<'_>) -> String {
        let mut field = RawField(field.0);
        let converted;
        if str::from_utf8(field.0).is_err() {
            let name = self.charset.get_or_init(|| charset::of_header(self.entity, self.length));
            converted = charset::fields_in_utf8(name, field.0);
            field = RawField(converted.as_bytes());
        }
        let mut value = fold(&field.text()) + "\n";
        // The parser of addresses looks ahead by a number of bytes, which must not depend on the line ends.
        let with_crlf;
        if lines::bare_line_feeds(field.0.trim_ascii_end()) > 0 {
            with_crlf = lines::to_crlf(field.0);
            field = RawField(&with_crlf);
        }
        field.mailboxes().for_each(|mailbox| value.extend([&*fold(&mailbox), "\n"]));
        value
    }

    fn visit(&self, visit: &mut dyn FnMut(Section, &str) -> ControlFlow<()>) -> ControlFlow<()> {
        let mut lines = String::with_capacity(self.length.min(PIECE_BYTES));
        for field in self.fields() {
            let Some(section) = Section::of_field(field.name()) else { continue };
            let value = self.value(field);
            if section != Section::Headers {
                visit(section, &value)?;
            }
            lines.extend([&*fold(&charset::guess(field.name())), ": ", &value]);
            if lines.len() >= PIECE_BYTES {
                visit(Section::Headers, &lines)?;
                lines.clear();
            }
        }
        if lines.is_empty() { ControlFlow::Continue(()) } else { visit(Section::Headers, &lines) }
    }

    /// Passes on the names and values alone, because the fields of a part have no sections of their own.
    fn visit_lines(&self, visit: &mut Visitor<'_>) -> ControlFlow<()> {
        self.visit(&mut |section, piece| match section {
            Section::Headers => visit(piece),
            _ => ControlFlow::Continue(()),
        })
    }
}

#[cfg(test)]
#[path = "search_test.rs"]
pub(crate) mod tests;
