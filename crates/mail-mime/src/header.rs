//! The fields of a header from which envelopes and trees are made.

use std::borrow::Cow;
use std::sync::LazyLock;

use mail_parser::{HeaderForm, HeaderName, Message, MessageParser};

use crate::address::enclosed;
use crate::header_in_utf8;
use crate::parameters::MimeValue;

/// This crate decodes these fields itself, so the library need not.
const RAW_FIELDS: [HeaderName<'static>; 8] = [
    HeaderName::Date,
    HeaderName::Subject,
    HeaderName::From,
    HeaderName::Sender,
    HeaderName::ReplyTo,
    HeaderName::To,
    HeaderName::Cc,
    HeaderName::Bcc,
];

static PARSER: LazyLock<MessageParser> = LazyLock::new(|| {
    let parser = MessageParser::new().unknown_headers(HeaderForm::Ignore);
    RAW_FIELDS.into_iter().fold(parser, |parser, name| parser.header(name, HeaderForm::Ignore))
});

pub(crate) struct Header<'h>(Option<Message<'h>>);

impl<'h> Header<'h> {
    /// Reads the first `length` bytes of an entity.
    pub(crate) fn read(entity: &'h [u8], length: usize) -> Self {
        Self(match header_in_utf8(entity, length) {
            Cow::Borrowed(header) => PARSER.parse_headers(header),
            Cow::Owned(header) => PARSER.parse_owned(header),
        })
    }

    /// The first field with a name, which is the one that IMAP shows and sorts by.
    fn first(&self, name: HeaderName<'static>) -> Option<mail_parser::Header<'_>> {
        self.0.as_ref()?.headers().all(name).next()
    }

    /// A field's value as it is written. The limit of a header may have cut its last letter.
    pub(crate) fn raw(&self, name: HeaderName<'static>) -> &str {
        let chunk = self.first(name).and_then(|it| it.raw_value().utf8_chunks().next());
        chunk.map_or("", |it| it.valid().trim_ascii())
    }

    /// The value of a field that has parameters.
    pub(crate) fn with_parameters(&self, name: HeaderName<'static>) -> MimeValue {
        MimeValue::parse(self.raw(name))
    }

    /// The Content-Transfer-Encoding, without the comments around it (RFC 2045 1, 6.1).
    pub(crate) fn encoding(&self) -> &str {
        let mut text = self.raw(HeaderName::ContentTransferEncoding);
        while text.starts_with('(') {
            let length = enclosed(text.as_bytes(), b')').len() + 2;
            text = text.get(length..).unwrap_or_default().trim_start();
        }
        let end = text.find(['(', ';']).unwrap_or(text.len());
        text[..end].trim_end().trim_matches('"')
    }

    /// The decoded text of a field; empty where there is none.
    pub(crate) fn text(&self, name: HeaderName<'static>) -> &str {
        self.first(name).and_then(|it| it.value().as_text()).unwrap_or_default()
    }

    /// The message IDs or the languages in a field.
    pub(crate) fn list(&self, name: HeaderName<'static>) -> Vec<&str> {
        let list = self.first(name).and_then(|it| it.value().as_text_list());
        list.map(|it| it.iter().collect()).unwrap_or_default()
    }
}
