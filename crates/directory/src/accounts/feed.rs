//! Tells gateways which accounts have changed, so that they can end sessions.
//!
//! The feed is a ring of the last [`KEPT`] changed mailbox ids. It is replicated like every row, so a position stays
//! valid across failovers.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::StateView;
use dag_types::change::{Change, Fault, read};

use super::record::{account, key};
use crate::record::MailboxKey;
use crate::table::FEED;

/// How many changes the feed keeps.
pub const KEPT: u64 = 4_096;

#[derive(Clone, PartialEq, prost::Message)]
struct Head {
    #[prost(uint64, tag = "1")]
    changes: u64,
}

fn slot(number: u64) -> Vec<u8> {
    key(FEED, &(number % KEPT).to_be_bytes())
}

/// How many changes there have been.
pub fn position<V: StateView>(view: &V) -> Result<u64, Fault<V::Error>> {
    Ok(read::<V, Head>(view, &[FEED], "the feed")?.unwrap_or_default().changes)
}

/// The mailboxes that have changed since a position. `None` if the feed does not reach it.
pub fn since<V: StateView>(view: &V, known: u64) -> Result<Option<Vec<Bytes>>, Fault<V::Error>> {
    let end = position(view)?;
    if end.checked_sub(known).is_none_or(|behind| behind > KEPT) {
        return Ok(None);
    }
    let mut mailboxes = Vec::new();
    for number in known..end {
        let entry: Option<MailboxKey> = read(view, &slot(number), "the feed")?;
        mailboxes.extend(entry.map(|entry| entry.mailbox));
    }
    mailboxes.sort();
    mailboxes.dedup();
    Ok(Some(mailboxes))
}

/// Notes that a mailbox is about to change. It writes nothing unless the mailbox has an account, so the orders of
/// earlier DAG versions keep their effects.
pub(crate) fn note<V: StateView>(
    change: &mut Change<'_, V>,
    mailbox: &[u8],
) -> Result<(), Fault<V::Error>> {
    if account(&*change, mailbox)?.is_some() {
        let changes = position(&*change)?;
        change.put(slot(changes), &MailboxKey { mailbox: Bytes::copy_from_slice(mailbox) });
        change.put([FEED].to_vec(), &Head { changes: changes + 1 });
    }
    Ok(())
}
