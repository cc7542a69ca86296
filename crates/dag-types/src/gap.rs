//! A gap stands in the place of a row of a message body whose bytes a copy does not have.
//!
//! Its value is its own key. No real row can have that value, because the key contains the hash of the body. A gap
//! counts in a copy's digest as the row that it replaces, so filling it changes no digest.

use bytes::Bytes;

/// The value that marks the row with this key as a gap.
pub fn value(key: &Bytes) -> Bytes {
    key.clone()
}

/// Whether this row of a body is a gap.
pub fn is_gap(key: &[u8], value: &[u8]) -> bool {
    key == value
}
