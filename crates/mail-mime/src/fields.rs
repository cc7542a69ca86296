//! Any field of a header, as it stands.

pub use mail_parser::DateTime;

use crate::address::{self, Address};
use crate::{date, decode_text, lines};

/// A field with its name, folded lines and line end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RawField<'m>(pub &'m [u8]);

/// The fields up to the first empty line.
pub fn all(mut header: &[u8]) -> impl Iterator<Item = RawField<'_>> {
    std::iter::from_fn(move || {
        let mut lines = lines::of(header);
        let first = lines.next().filter(|line| !matches!(*line, b"\n" | b"\r\n"))?;
        let folded = lines.take_while(|line| matches!(line[0], b' ' | b'\t'));
        let (field, rest) = header.split_at(first.len() + folded.map(<[u8]>::len).sum::<usize>());
        header = rest;
        Some(RawField(field))
    })
}

/// The first field of this name.
pub fn first<'m>(header: &'m [u8], name: &str) -> Option<RawField<'m>> {
    all(header).find(|field| field.is(name))
}

/// The fields of these names, or all others, and the empty line where the header has one (RFC 9051 6.4.5).
pub fn choose(header: &[u8], names: &[String], except: bool) -> Vec<u8> {
    let (mut chosen, mut end) = (Vec::new(), 0);
    for field in all(header) {
        let own = field.name();
        if names.iter().any(|name| own.eq_ignore_ascii_case(name.as_bytes())) != except {
            chosen.extend_from_slice(field.0);
        }
        end += field.0.len();
    }
    chosen.extend_from_slice(lines::of(&header[end..]).next().unwrap_or_default());
    chosen
}

impl<'m> RawField<'m> {
    /// What stands before the colon.
    pub fn name(self) -> &'m [u8] {
        self.0[..memchr::memchr(b':', self.0).unwrap_or(0)].trim_ascii_end()
    }

    /// Whether it has this name, in any case.
    pub fn is(self, name: &str) -> bool {
        self.name().eq_ignore_ascii_case(name.as_bytes())
    }

    /// Its value in one line.
    pub fn unfolded(self) -> Vec<u8> {
        self.value().iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect()
    }

    /// Its value without the encodings of RFC 2047.
    pub fn text(self) -> String {
        decode_text(self.value())
    }

    /// All its addresses.
    pub fn addresses(self) -> impl Iterator<Item = Address> {
        address::parse(self.value())
    }

    /// The mailboxes of an address field as the envelope has them, each as `name <address>`.
    pub fn mailboxes(self) -> impl Iterator<Item = String> {
        let is_list = crate::ENVELOPE_FIELDS[4..].iter().any(|name| self.is(name));
        address::parse(if is_list { self.value() } else { &[] }).filter_map(|address| match address
        {
            Address::Mailbox(it) => Some(format!("{} <{}>", it.display_name(), it.address())),
            Address::GroupStart(_) | Address::GroupEnd => None,
        })
    }

    /// The time that it names.
    pub fn date(self) -> Option<DateTime> {
        date::parse(self.value())
    }

    /// The time after its last semicolon, as in `Received`, or else that of the whole value.
    pub fn last_date(self) -> Option<DateTime> {
        date::parse(self.value().rsplit(|byte| *byte == b';').next()?)
    }

    fn value(self) -> &'m [u8] {
        self.0[memchr::memchr(b':', self.0).map_or(0, |colon| colon + 1)..].trim_ascii()
    }
}
