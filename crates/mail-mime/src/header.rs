//! The fields of a header that something is made of, found in one pass. The others, such as the trail of `Received`
//! fields, are often the longer part of a header, and only passed over. `mail-parser` decodes the values.

use mail_parser::HeaderValue;
use mail_parser::decoders::charsets::map::charset_decoder;
use mail_parser::parsers::MessageStream;
use memchr::{memchr_iter, memchr2, memmem};

/// What text is in that says nothing of it and is not UTF-8, most of the time.
const LIKELIEST: &[u8] = b"windows-1252";
/// How far behind the header a part is looked for that says its charset.
const LOOK_AHEAD: usize = 16 << 10;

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

const ADDRESSES: Decoder = |stream| stream.parse_address();
const IDS: Decoder = |stream| stream.parse_id();
const LIST: Decoder = |stream| stream.parse_comma_separared();
const PARAMETERS: Decoder = |stream| stream.parse_content_type();
const RAW: Decoder = |stream| stream.parse_raw();
const TEXT: Decoder = |stream| stream.parse_unstructured();

const FIELDS: [(&str, Field, Decoder); 18] = [
    ("date", Field::Date, RAW),
    ("subject", Field::Subject, TEXT),
    ("from", Field::From, ADDRESSES),
    ("sender", Field::Sender, ADDRESSES),
    ("reply-to", Field::ReplyTo, ADDRESSES),
    ("to", Field::To, ADDRESSES),
    ("cc", Field::Cc, ADDRESSES),
    ("bcc", Field::Bcc, ADDRESSES),
    ("message-id", Field::MessageId, IDS),
    ("in-reply-to", Field::InReplyTo, IDS),
    ("references", Field::References, IDS),
    ("content-type", Field::Type, PARAMETERS),
    ("content-disposition", Field::Disposition, PARAMETERS),
    ("content-transfer-encoding", Field::Encoding, TEXT),
    ("content-id", Field::ContentId, IDS),
    ("content-description", Field::Description, TEXT),
    ("content-language", Field::Language, LIST),
    ("content-location", Field::Location, TEXT),
];

/// The kept fields of a header, in their order.
#[derive(Debug, Default)]
pub(crate) struct Header<'h>(Vec<(Field, HeaderValue<'h>)>);

impl<'h> Header<'h> {
    /// Reads the first `length` bytes of an entity.
    ///
    /// Letters beyond ASCII should be UTF-8 there (RFC 6532). Old programs put them in as they stand, in the charset
    /// of the text.
    pub(crate) fn read(entity: &'h [u8], length: usize) -> Self {
        let header = &entity[..length];
        // A header that is too long may be cut inside of a letter.
        if std::str::from_utf8(header).err().is_none_or(|error| error.error_len().is_none()) {
            return Self::parse(header);
        }
        let near = &entity[..entity.len().min(header.len() + LOOK_AHEAD)];
        let decode = charset_decoder(charset(near)).or_else(|| charset_decoder(LIKELIEST));
        let Some(decode) = decode else { return Self::default() };
        let line = |line| std::str::from_utf8(line).map_or_else(|_| decode(line), str::to_owned);
        let decoded: String = header.split_inclusive(|byte| *byte == b'\n').map(line).collect();
        let fields = Header::parse(decoded.as_bytes()).0.into_iter();
        Self(fields.map(|(field, value)| (field, value.into_owned())).collect())
    }

    /// The value of a field; of several with one name the last counts.
    pub(crate) fn value(&self, wanted: Field) -> &HeaderValue<'h> {
        let found = self.0.iter().rfind(|(field, _)| *field == wanted);
        found.map_or(&HeaderValue::Empty, |(_, value)| value)
    }

    /// The text of a field; empty where there is none.
    pub(crate) fn text(&self, field: Field) -> &str {
        self.value(field).as_text().unwrap_or_default()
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
        Self(fields)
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

/// The first charset that is named.
fn charset(text: &[u8]) -> &[u8] {
    let lower = text.to_ascii_lowercase();
    let Some(at) = memmem::find(&lower, b"charset=") else { return LIKELIEST };
    let name = text[at + b"charset=".len()..].trim_ascii_start();
    let name = name.strip_prefix(b"\"").unwrap_or(name);
    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte);
    match &name[..name.iter().take_while(|byte| fits(byte)).count()] {
        // Its letters would have been read already.
        name if name.is_empty() || name.to_ascii_lowercase().starts_with(b"utf") => LIKELIEST,
        name if name.eq_ignore_ascii_case(b"us-ascii") => LIKELIEST,
        name => name,
    }
}

#[cfg(test)]
#[path = "header_test.rs"]
mod tests;
