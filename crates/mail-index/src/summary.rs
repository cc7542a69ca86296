//! Summary segments: for each email a few short values, from which folders are listed, sorted and threaded.
//!
//! Emails are stored in groups of neighbours. A group has one compressed block with its email ids and one for each
//! [`Column`], so a reader expands only the columns that it needs. The directory has an entry of fixed size for each
//! group. This module does not interpret the values.

mod block;
mod group;
mod read;
mod write;

use alloc::vec::Vec;

use crate::file::Magic;
pub use read::{Lookup, Segment};
pub use write::{Builder, Merged, merge};

/// A larger value is not stored.
pub const VALUE_BYTES_MAX: usize = 16 << 10;

const MAGIC: Magic = *b"HFSUMM01";
const COLUMNS: usize = Column::ALL.len();

/// One kind of value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column {
    /// The dates and the size.
    Numbers,
    /// The base subject.
    Subject,
    /// The sort key of the first sender.
    From,
    /// The sort key of the first sender's display name.
    DisplayFrom,
    /// The sort key of the first recipient.
    To,
    /// The sort key of the first recipient's display name.
    DisplayTo,
    /// The sort key of the first recipient of a copy.
    Cc,
    /// The message ids that link it to a thread.
    Links,
    /// The header fields that clients usually request.
    Fields,
    /// The same fields, if they differ after a conversion to UTF-8.
    FieldsInUtf8,
    /// The names of all other header fields.
    OtherNames,
    /// The tree of parts, if it cannot be derived from the email's record.
    Structure,
}

impl Column {
    /// In the order of the file.
    pub const ALL: [Self; 12] = [
        Self::Numbers,
        Self::Subject,
        Self::From,
        Self::DisplayFrom,
        Self::To,
        Self::DisplayTo,
        Self::Cc,
        Self::Links,
        Self::Fields,
        Self::FieldsInUtf8,
        Self::OtherNames,
        Self::Structure,
    ];
}

/// The values of one email. A missing value differs from an empty one: the reader must compute it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Values([Option<Vec<u8>>; COLUMNS]);

impl Values {
    /// Sets a value. One that exceeds [`VALUE_BYTES_MAX`] is missing instead.
    pub fn set(&mut self, column: Column, value: Vec<u8>) {
        self.0[column as usize] = Some(value).filter(|value| value.len() <= VALUE_BYTES_MAX);
    }

    /// The value, unless it is missing.
    pub fn get(&self, column: Column) -> Option<&[u8]> {
        self.0[column as usize].as_deref()
    }
}

/// The compression of blocks, which the caller supplies because this crate links no C library.
#[derive(Clone, Copy)]
pub struct Codec {
    /// The compressed form, if there is a shorter one.
    pub compress: fn(&[u8]) -> Option<Vec<u8>>,
    /// Expands to the given length, or fails.
    pub expand: fn(Vec<u8>, usize) -> Option<Vec<u8>>,
}

#[cfg(test)]
#[path = "summary/summary_test.rs"]
mod tests;
