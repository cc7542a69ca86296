//! Sending limits and DKIM keys. From DAG version 5.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::StateView;
use dag_types::change::{Change, Fault};

use super::order::{Effect, ItemResults, Refusal};
use super::record::{Stamp, key, name_id, row};
use crate::apply::Verdict;
use crate::response::Outcome;
use crate::table::SENDING;

/// Followed by a domain, it is the subject of that domain's keys.
pub const KEYS: &str = "dkim:";

/// One limit, the keys of one domain, or the marker of either.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SendingRecord {
    /// The hash of the subject.
    #[prost(bytes = "bytes", tag = "1")]
    pub id: Bytes,
    /// When it was changed.
    #[prost(message, required, tag = "2")]
    pub at: Stamp,
    /// For a limit, the ID of a mailbox, `@domain`, `accounts` or `domains`. Empty in a marker.
    #[prost(string, tag = "3")]
    pub subject: String,
    /// Recipients per hour.
    #[prost(uint32, optional, tag = "4")]
    pub limit: Option<u32>,
    /// At most one is active.
    #[prost(message, repeated, tag = "5")]
    pub keys: Vec<DkimKey>,
}

impl SendingRecord {
    fn is_present(&self) -> bool {
        self.limit.is_some() || !self.keys.is_empty()
    }
}

/// An RSA key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DkimKey {
    /// Unique within the domain, and in lower case.
    #[prost(string, tag = "1")]
    pub selector: String,
    /// PKCS #8 in PEM.
    #[prost(string, tag = "2")]
    pub private_key: String,
    /// The SubjectPublicKeyInfo in DER.
    #[prost(bytes = "bytes", tag = "3")]
    pub public_key: Bytes,
    /// It signs the domain's mail.
    #[prost(bool, tag = "4")]
    pub is_active: bool,
}

/// Replaces a row, unless that has changed since the proposer read it. The proposer has checked the content.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetSending {
    /// With the subject, and the stamp of the row that it replaces.
    #[prost(message, required, tag = "1")]
    pub record: SendingRecord,
    /// The stamp of the change.
    #[prost(message, required, tag = "2")]
    pub stamp: Stamp,
}

/// The row of a subject. It has no content if there is none.
pub fn get<V: StateView>(view: &V, subject: &str) -> Result<SendingRecord, Fault<V::Error>> {
    let id = name_id(subject);
    let found = row(view, SENDING, &id)?.unwrap_or_default();
    Ok(SendingRecord { id, subject: subject.into(), ..found })
}

pub(crate) fn set<V: StateView>(
    change: &mut Change<'_, V>,
    SetSending { record: new, stamp }: &SetSending,
) -> Verdict<V::Error> {
    let old = get(&*change, &new.subject)?;
    let result = if (old.limit, &old.keys) == (new.limit, &new.keys) {
        Effect::Unchanged.into()
    } else if old.at != new.at {
        Refusal::Version.into()
    } else if new.is_present() {
        let at = stamp.after(old.at);
        change.put(key(SENDING, &old.id), &SendingRecord { id: old.id.clone(), at, ..new.clone() });
        if old.is_present() { Effect::Changed } else { Effect::Created }.into()
    } else {
        remove(change, old, *stamp);
        Effect::Removed.into()
    };
    Ok(Ok(Outcome::Items(ItemResults { items: [result].into(), ..ItemResults::default() })))
}

/// A later customer with the same domain inherits neither its keys nor its limit.
pub(super) fn forget_domain<V: StateView>(
    change: &mut Change<'_, V>,
    domain: &str,
    stamp: Stamp,
) -> Result<(), Fault<V::Error>> {
    for subject in [format!("@{domain}"), format!("{KEYS}{domain}")] {
        let old = get(&*change, &subject)?;
        if old.is_present() {
            remove(change, old, stamp);
        }
    }
    Ok(())
}

fn remove<V: StateView>(change: &mut Change<'_, V>, old: SendingRecord, stamp: Stamp) {
    let marker = SendingRecord { id: old.id, at: stamp.after(old.at), ..SendingRecord::default() };
    change.put(key(SENDING, &marker.id), &marker);
}
