//! The fields of a header that something is made of, found in one pass. The others, such as the trail of `Received`
//! fields, are often the longer part of a header, and only passed over. `mail-parser` decodes message ids and
//! the MIME fields without parameters.

use std::borrow::Cow;

use mail_parser::HeaderValue;
use mail_parser::parsers::MessageStream;
use memchr::{memchr_iter, memchr2};

use crate::address::enclosed;
use crate::header_in_utf8;
use crate::parameters::MimeValue;

/// A field that is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Date,
    Subject,
    From,
    Sender,
    ReplyTo,
    To,
    Cc,
    Bcc,
    MessageId,
    InReplyTo,
    References,
    Type,
    Disposition,
    Encoding,
    ContentId,
    Description,
    Language,
    Location,
}

/// Decodes a value, and leaves the stream behind it.
type Decoder = for<'h> fn(&mut MessageStream<'h>) -> HeaderValue<'h>;

const IDS: Decoder = |stream| stream.parse_id();
const LIST: Decoder = |stream| stream.parse_comma_separared();
const RAW: Decoder = |stream| stream.parse_raw();
const TEXT: Decoder = |stream| stream.parse_unstructured();

const FIELDS: [(&str, Field, Decoder); 18] = [
    ("date", Field::Date, RAW),
    ("subject", Field::Subject, RAW),
    ("from", Field::From, RAW),
    ("sender", Field::Sender, RAW),
    ("reply-to", Field::ReplyTo, RAW),
    ("to", Field::To, RAW),
    ("cc", Field::Cc, RAW),
    ("bcc", Field::Bcc, RAW),
    ("message-id", Field::MessageId, IDS),
    ("in-reply-to", Field::InReplyTo, IDS),
    ("references", Field::References, IDS),
    ("content-type", Field::Type, RAW),
    ("content-disposition", Field::Disposition, RAW),
    ("content-transfer-encoding", Field::Encoding, RAW),
    ("content-id", Field::ContentId, IDS),
    ("content-description", Field::Description, TEXT),
    ("content-language", Field::Language, LIST),
    ("content-location", Field::Location, TEXT),
];

/// The kept fields of a header, in their order.
#[derive(Debug, Default)]
pub(crate) struct Header<'h> {
    fields: Vec<(Field, HeaderValue<'h>)>,
}

impl<'h> Header<'h> {
    /// Reads the first `length` bytes of an entity.
    pub(crate) fn read(entity: &'h [u8], length: usize) -> Self {
        match header_in_utf8(entity, length) {
            Cow::Borrowed(header) => Self::parse(header),
            Cow::Owned(header) => {
                let fields = Header::parse(&header).fields.into_iter();
                Self { fields: fields.map(|(field, value)| (field, value.into_owned())).collect() }
            }
        }
    }

    /// The value of the first field with a name, which is the one that IMAP shows and sorts by.
    pub(crate) fn first(&self, wanted: Field) -> &HeaderValue<'h> {
        let found = self.fields.iter().find(|(field, _)| *field == wanted);
        found.map_or(&HeaderValue::Empty, |(_, value)| value)
    }

    /// The value of a field that has parameters.
    pub(crate) fn with_parameters(&self, field: Field) -> MimeValue {
        MimeValue::parse(self.text(field))
    }

    /// The Content-Transfer-Encoding, without the comments around it (RFC 2045 1, 6.1).
    pub(crate) fn encoding(&self) -> &str {
        let mut text = self.text(Field::Encoding).trim_start();
        while text.starts_with('(') {
            let length = enclosed(text.as_bytes(), b')').len() + 2;
            text = text.get(length..).unwrap_or_default().trim_start();
        }
        let end = text.find(['(', ';']).unwrap_or(text.len());
        text[..end].trim_end().trim_matches('"')
    }

    /// The text of a field; empty where there is none.
    pub(crate) fn text(&self, field: Field) -> &str {
        self.first(field).as_text().unwrap_or_default()
    }

    fn parse(mut rest: &'h [u8]) -> Self {
        let mut fields = Vec::with_capacity(8);
        while let Some((name, value)) = next_name(rest) {
            let length = match kept(name) {
                Some((field, decode)) => {
                    let mut stream = MessageStream::new(value);
                    fields.push((field, decode(&mut stream)));
                    stream.offset()
                }
                None => value_length(value),
            };
            rest = &value[length..];
        }
        Self { fields }
    }
}

/// The name of the next field, and all that follows its colon. Passes over lines without a name, and ends at a blank one.
fn next_name(mut rest: &[u8]) -> Option<(&[u8], &[u8])> {
    let is_blank = |byte: &u8| byte.is_ascii_whitespace() && *byte != b'\n';
    while *rest.iter().find(|byte| !is_blank(byte))? != b'\n' {
        rest = &rest[rest.iter().position(|byte| !is_blank(byte) && *byte != b':')?..];
        let Some(end) = memchr2(b':', b'\n', rest) else { return Some((rest, &[])) };
        if rest[end] == b':' {
            return Some((&rest[..end], &rest[end + 1..]));
        }
        rest = &rest[end + 1..];
    }
    None
}

/// Looks a name up, whatever its letter case and the blanks in it.
fn kept(name: &[u8]) -> Option<(Field, Decoder)> {
    let find = |name: &[u8]| {
        let known = FIELDS.iter().find(|(known, ..)| known.as_bytes().eq_ignore_ascii_case(name));
        known.map(|(_, field, decode)| (*field, *decode))
    };
    find(name).or_else(|| {
        name.iter().find(|byte| **byte <= b' ')?;
        find(&name.split(u8::is_ascii_whitespace).collect::<Vec<_>>().concat())
    })
}

/// Bytes up to the next line that does not continue the value (RFC 5322 2.2.3).
fn value_length(value: &[u8]) -> usize {
    let mut lines = memchr_iter(b'\n', value).map(|end| end + 1);
    lines.find(|line| !matches!(value.get(*line), Some(b' ' | b'\t'))).unwrap_or(value.len())
}

#[cfg(test)]
#[path = "header_test.rs"]
mod tests;
