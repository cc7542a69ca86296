//! A second record of litigation holds, which survives when a database goes back in time. From DAG version 4.
//!
//! A mailbox's database enforces its hold. Each new generation of that database destroys no mail until it has been
//! given the holds that are recorded here, and the directory records that too.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::{Change, Fault, read, read_table};
use dag_types::{DatabaseId, Generation, MailboxId, StateView};

use crate::apply::Verdict;
use crate::record::{MailboxCount, MailboxRecord, count_key};
use crate::response::{Altered, Outcome};
use crate::stamps::{self, MailboxStamps};
use crate::{query, table};

/// Records that mailboxes are on hold, or no longer are. Those that are not listed are skipped.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetHolds {
    /// Sixteen bytes each.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub mailboxes: Vec<Bytes>,
    /// Whether they are on hold.
    #[prost(bool, tag = "2")]
    pub is_held: bool,
}

/// A generation of a database has all recorded holds.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfirmHolds {
    /// The database.
    #[prost(uint64, tag = "1")]
    pub database: u64,
    /// Its generation.
    #[prost(uint32, tag = "2")]
    pub generation: u32,
}

pub(crate) fn set<V: StateView>(change: &mut Change<'_, V>, order: &SetHolds) -> Verdict<V::Error> {
    for id in order.mailboxes.iter().filter_map(|id| MailboxId::from_slice(id)) {
        let stamps = stamps::of(&*change, &id.0)?;
        let is_listed = query::by_id(&*change, id)?.is_some_and(|record| record.confirmed);
        if is_listed && stamps.is_held != order.is_held {
            MailboxStamps { is_held: order.is_held, ..stamps }.save(change);
        }
    }
    Ok(Ok(Outcome::Altered(Altered::default())))
}

pub(crate) fn confirm<V: StateView>(
    change: &mut Change<'_, V>,
    order: &ConfirmHolds,
) -> Verdict<V::Error> {
    let key = count_key(order.database);
    let count: MailboxCount = change.pending_or_before(&key, "a count")?;
    change.put(key, &MailboxCount { holds_confirmed_in: order.generation, ..count });
    Ok(Ok(Outcome::Altered(Altered::default())))
}

/// Whether a generation of a database is known to have all recorded holds.
pub fn are_confirmed<V: StateView>(
    view: &V,
    database: DatabaseId,
    generation: Generation,
) -> Result<bool, Fault<V::Error>> {
    let count: Option<MailboxCount> = read(view, &count_key(database.0), "a count")?;
    Ok(count.is_some_and(|count| count.holds_confirmed_in == generation.0))
}

/// All mailboxes that are recorded as on hold.
pub fn all<V: StateView>(view: &V) -> Result<Vec<MailboxRecord>, Fault<V::Error>> {
    let all: Vec<MailboxStamps> = read_table(view, table::STAMPS, "the stamps of a mailbox")?;
    let held =
        all.iter().filter(|it| it.is_held).filter_map(|it| MailboxId::from_slice(&it.mailbox));
    held.filter_map(|id| query::by_id(view, id).transpose()).collect()
}
