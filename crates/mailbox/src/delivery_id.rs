//! Delivery ids that are bound to their content: the transport's id, a space, and a digest.
//!
//! No caller's id has a space. A bound id alone says that two deliveries are one, so their stored bytes may differ in
//! what a gateway puts in front. Being part of the id, that outlasts moves and merges.

use alloc::format;
use alloc::string::String;

/// Binds an id to the bytes that every repetition has.
pub fn bind(id: &str, content: &[u8]) -> String {
    format!("{id} {}", &blake3::hash(content).to_hex()[..32])
}

/// The id as the transport gave it.
pub fn as_given(id: &str) -> &str {
    id.split_once(' ').filter(|(_, digest)| digest.len() == 32).map_or(id, |(given, _)| given)
}

/// The id of one of several emails that a script has made of one delivery. The first keeps the delivery's own.
pub(crate) fn of_copy(id: &str, copy: usize) -> String {
    match (copy, id.split_at(as_given(id).len())) {
        (0, _) => id.into(),
        // No caller's id has a tab either.
        (_, (given, digest)) => format!("{given}\t{copy}{digest}"),
    }
}

pub(crate) fn is_bound(id: &str) -> bool {
    as_given(id).len() < id.len()
}
