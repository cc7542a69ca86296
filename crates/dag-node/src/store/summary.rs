//! What the summary segments keep of a message, so that folders are listed, sorted and threaded without bodies.
//!
//! Every value equals what a reader would compute from the body with CRLF line ends. A value may be missing, for
//! example because it is too large, and the reader then does compute it.

mod fields;
mod parts;
mod reader;

use std::borrow::Cow;
use std::convert::Infallible;

use dag_api::mailbox::v1::{BodyPart, SortKey};
use mail_index::file::{Cursor, put_number};
use mail_index::summary::{Column, Values};
use mail_mime::limits::HEADER_BYTES;
use mail_mime::{Conversion, order};
use mailbox::query::Email;
use prost::Message as _;

pub use super::index::summary_format::{CODEC, RULE};
use super::parsed;
pub use fields::FieldChoice;
pub use parts::{described_parts, recorded_parts};
pub use reader::Summaries;

/// A larger message is not converted for the sake of its parts, because that takes as much memory again.
const CONVERTED_BYTES_MAX: usize = 16 << 20;

const ADDRESS_COLUMNS: [(SortKey, Column); 5] = [
    (SortKey::From, Column::From),
    (SortKey::DisplayFrom, Column::DisplayFrom),
    (SortKey::To, Column::To),
    (SortKey::DisplayTo, Column::DisplayTo),
    (SortKey::Cc, Column::Cc),
];

/// The dates of a message in seconds since 1970, and its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Numbers {
    /// The internal date.
    pub arrival: i64,
    /// See [`order::sent_date`].
    pub sent: i64,
    /// With CRLF line ends.
    pub size: u64,
}

impl Numbers {
    fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in [self.arrival.cast_unsigned(), self.sent.cast_unsigned(), self.size] {
            put_number(&mut bytes, number);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor(bytes);
        let mut next = || cursor.number().ok();
        Some(Self { arrival: next()?.cast_signed(), sent: next()?.cast_signed(), size: next()? })
    }
}

/// The internal date in seconds since 1970.
pub fn arrival(email: &Email) -> i64 {
    (email.internal_date.0 / 1_000).cast_signed()
}

/// The values of a message, given its body as it is stored. One with a huge header has none.
pub fn summarize(email: &Email, stored: &[u8]) -> Values {
    let mut values = Values::default();
    let tree = parsed::structure(email).unwrap_or_else(|| mail_mime::structure(stored));
    let length = tree.body_offset as usize;
    if length > HEADER_BYTES.min(stored.len()) {
        return values;
    }
    let is_converted = parsed::bare_line_feeds(email) != Some(0);
    let with_crlf = |it: &[u8]| if is_converted { mail_mime::to_crlf(it) } else { it.to_vec() };
    let header = with_crlf(&stored[..length]);
    let in_utf8 = with_crlf(&mail_mime::header_in_utf8(stored, length));
    fields::keep(&mut values, &header, &in_utf8);

    // All keys are taken from fields that are kept, so the other fields are passed over only once.
    let header = fields::kept(&in_utf8);
    let size = match parsed::added_returns(email) {
        Some(added) => email.size + added,
        None => Conversion::to_crlf(stored).size(),
    };
    let sent = order::sent_date(arrival(email), &header);
    values.set(Column::Numbers, Numbers { arrival: arrival(email), sent, size }.encode());
    let subject = order::subject(&header);
    let marked = [&[u8::from(subject.is_reply)][..], subject.base.as_bytes()].concat();
    values.set(Column::Subject, marked);
    for (key, column) in ADDRESS_COLUMNS {
        values.set(column, order::address_key(key, &header).into_bytes());
    }
    values.set(Column::Links, order::linking_ids(&header));
    if let Some(parts) = recorded_parts(email).or_else(|| parts_in_body(email, stored, size)) {
        values.set(Column::Structure, parts.encode_to_vec());
    }
    values
}

fn parts_in_body(email: &Email, stored: &[u8], size: u64) -> Option<BodyPart> {
    let is_as_stored = size == email.size;
    let whole = if is_as_stored {
        Cow::Borrowed(stored)
    } else if stored.len() <= CONVERTED_BYTES_MAX {
        let Ok(converted) = Conversion::to_crlf(stored)
            .read(0..size, |it| Ok::<_, Infallible>(&stored[it.start as usize..it.end as usize]));
        Cow::Owned(converted)
    } else {
        return None;
    };
    let recorded = parsed::current_structure(email).filter(|it| is_as_stored && !it.truncated);
    let tree = recorded.unwrap_or_else(|| mail_mime::structure(&whole));
    described_parts(tree, &mut |it| whole.get(it.start as usize..it.end as usize).ok_or(())).ok()
}
