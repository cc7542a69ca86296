//! The index of shares: which mailboxes have given rights to a user, a group or a domain. From DAG version 4.
//!
//! The rights in the mailbox's database decide. The index says where to look, and limits them after a restore.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, read};
use dag_types::{MailboxId, StateView};

use crate::accounts::name_id;
use crate::apply::Verdict;
use crate::response::{Altered, Outcome};
use crate::table::SHARES;

/// Followed by a domain, it identifies all users whose primary address is in that domain.
pub const DOMAIN: &str = "holdfast:domain:";
/// Followed by a domain, a slash and a name, it identifies a group.
pub const GROUP: &str = "holdfast:group:";

/// The entries of all denials start with this, so that they can be listed. From DAG version 5.
pub const DENIALS: &[u8; 8] = b"denials:";

/// An entry: the hash of an identifier, and the mailbox that has given it a right.
pub type Entry = [u8; 32];

/// The content of an entry, which outlasts a restore of the mailbox's database.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ShareRecord {
    /// The identifier's rights by folder. Empty: they are not recorded. From DAG version 5.
    #[prost(btree_map = "uint32, uint32", tag = "1")]
    pub rights: BTreeMap<u32, u32>,
    /// The identifier, if this is a denial.
    #[prost(string, tag = "2")]
    pub denial: String,
}

/// Adds and removes entries.
#[derive(Clone, PartialEq, prost::Message)]
pub struct IndexShares {
    /// Each is an [`Entry`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub add: Vec<Bytes>,
    /// The same.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub remove: Vec<Bytes>,
    /// The contents of the first entries in `add`. From DAG version 5.
    #[prost(message, repeated, tag = "3")]
    pub records: Vec<ShareRecord>,
}

/// None for a negative right, and for an identifier that only another front end knows.
pub fn entry(identifier: &str, owner: MailboxId) -> Option<Entry> {
    let is_known = identifier.starts_with(DOMAIN)
        || identifier.starts_with(GROUP)
        || identifier.parse::<MailboxId>().is_ok();
    [&name_id(identifier)[..], &owner.0].concat().try_into().ok().filter(|_| is_known)
}

/// None unless the identifier is that of a negative right.
pub fn denial(identifier: &str, owner: MailboxId) -> Option<Entry> {
    let entry = [&DENIALS[..], &name_id(identifier)[DENIALS.len()..], &owner.0].concat();
    entry.try_into().ok().filter(|_| identifier.starts_with('-'))
}

/// The mailbox that an entry leads to.
pub fn owner(entry: &Entry) -> MailboxId {
    MailboxId(core::array::from_fn(|at| entry[16 + at]))
}

fn key(entry: &[u8]) -> Vec<u8> {
    [&[SHARES], entry].concat()
}

pub(crate) fn index<V: StateView>(
    change: &mut Change<'_, V>,
    order: &IndexShares,
) -> Verdict<V::Error> {
    let is_entry = |it: &&Bytes| it.len() == size_of::<Entry>();
    order.remove.iter().filter(is_entry).for_each(|it| change.delete(key(it)));
    for (at, entry) in order.add.iter().enumerate().filter(|(_, it)| is_entry(it)) {
        change.put(key(entry), order.records.get(at).unwrap_or(&ShareRecord::default()));
    }
    Ok(Ok(Outcome::Altered(Altered::default())))
}

/// The content of an entry, if that exists.
pub fn record<V: StateView>(
    view: &V,
    entry: &Entry,
) -> Result<Option<ShareRecord>, Fault<V::Error>> {
    read(view, &key(entry), "a share")
}

/// The first entries that start with these bytes.
pub fn starting_with<V: StateView>(
    view: &V,
    start: &[u8],
    limit: usize,
) -> Result<Vec<Entry>, Fault<V::Error>> {
    let end = [&key(start)[..], &[0xff; 33]].concat();
    let rows = view.scan(&key(start), &end, limit).map_err(Fault::Store)?;
    Ok(rows.iter().filter_map(|(key, _)| key.last_chunk().copied()).collect())
}

/// The mailboxes that may have given rights to one of these identifiers: at most `limit` for each.
pub fn owners<V: StateView>(
    view: &V,
    identifiers: &[String],
    limit: usize,
) -> Result<Vec<MailboxId>, Fault<V::Error>> {
    let mut owners = Vec::new();
    for identifier in identifiers {
        owners.extend(starting_with(view, &name_id(identifier), limit)?.iter().map(owner));
    }
    owners.sort_unstable();
    owners.dedup();
    Ok(owners)
}
