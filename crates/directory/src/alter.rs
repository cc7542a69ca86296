//! Changes of mailboxes that exist: deleted and brought back, forgotten, other addresses.
//!
//! Each order says how things shall be, so a repetition does nothing. A deleted mailbox keeps its addresses
//! for as long as it can be brought back; behind that time whoever wants one takes it.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dag_types::change::{Change, Fault, read};
use dag_types::{DatabaseId, StateView};

use super::apply::{Verdict, shown};
use super::command::{ChangeAddresses, Forget, Retire};
use super::record::{MailboxCount, MailboxKey, MailboxRecord, address_key, count_key, mailbox_key};
use super::response::{
    AddressTaken, Altered, InvalidAddress, LastAddress, NoMailbox, Outcome, Rejection,
};
use super::{accounts, moves, query};
use crate::address::Address;

/// The addresses that one mailbox may have.
pub(crate) const ADDRESSES_MAX: usize = 256;

pub(super) fn retire<V: StateView>(
    change: &mut Change<'_, V>,
    order: &Retire,
) -> Verdict<V::Error> {
    let key = mailbox_key(&order.mailbox);
    let Some(mut record) = confirmed(change, &key)? else {
        return Ok(Err(Rejection::NoMailbox(NoMailbox {})));
    };
    let moving = moves::of(change.before(), &order.mailbox)?;
    if let Some(moving) = moving.filter(|moving| !moving.is_relocated) {
        return Ok(Err(Rejection::Moving((&moving).into())));
    }
    if record.deleted_until_ms != order.kept_until_ms
        && !(order.only_if_deleted && record.is_live())
    {
        accounts::retire(change, &order.mailbox, order.kept_until_ms != 0)?;
        record.deleted_until_ms = order.kept_until_ms;
        change.put(key, &record);
    }
    Ok(Ok(altered(&record)))
}

pub(super) fn forget<V: StateView>(
    change: &mut Change<'_, V>,
    order: &Forget,
) -> Verdict<V::Error> {
    let record: Option<MailboxRecord> =
        read(change.before(), &mailbox_key(&order.mailbox), "a mailbox")?;
    if let Some(record) = &record {
        forget_record(change, record)?;
    }
    Ok(Ok(record.as_ref().map_or(Outcome::Altered(Altered::default()), altered)))
}

/// Takes a mailbox out of all tables.
pub(super) fn forget_record<V: StateView>(
    change: &mut Change<'_, V>,
    record: &MailboxRecord,
) -> Result<(), Fault<V::Error>> {
    for address in addresses(record) {
        change.delete(address_key(&address));
    }
    accounts::forget(change, &record.mailbox)?;
    change.delete(mailbox_key(&record.mailbox));
    add_to_count(change, record.database, -1)
}

pub(super) fn change_addresses<V: StateView>(
    change: &mut Change<'_, V>,
    order: &ChangeAddresses,
) -> Verdict<V::Error> {
    let key = mailbox_key(&order.mailbox);
    let Some(mut record) = confirmed(change, &key)? else {
        return Ok(Err(Rejection::NoMailbox(NoMailbox {})));
    };
    let mut texts: Vec<String> = record.texts().map(str::to_string).collect();
    for text in &order.remove {
        let address = match parse(text) {
            Ok(address) => address,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let known = texts.len();
        texts.retain(|text| Address::parse(text).ok().as_ref() != Some(&address));
        if texts.len() < known {
            change.delete(address_key(&address));
        }
    }
    for text in &order.add {
        let address = match parse(text) {
            Ok(address) => address,
            Err(rejection) => return Ok(Err(rejection)),
        };
        let other = query::by_address(&*change, &address)?;
        if let Some(other) = other.filter(|other| other.mailbox != record.mailbox) {
            let taken = AddressTaken { mailbox: other.mailbox, database: other.database };
            return Ok(Err(Rejection::AddressTaken(taken)));
        }
        if !texts.iter().any(|text| Address::parse(text).ok().as_ref() == Some(&address)) {
            texts.push(shown(text));
            change.put(address_key(&address), &MailboxKey { mailbox: record.mailbox.clone() });
        }
    }
    if texts.is_empty() || texts.len() > ADDRESSES_MAX {
        return Ok(Err(Rejection::LastAddress(LastAddress { addresses: texts.len() as u64 })));
    }
    if !record.texts().eq(texts.iter().map(String::as_str)) {
        accounts::feed::note(change, &order.mailbox)?;
    }
    record.address = texts.remove(0);
    record.other_addresses = texts;
    change.put(key, &record);
    Ok(Ok(altered(&record)))
}

fn parse(text: &str) -> Result<Address, Rejection> {
    Address::parse(text).map_err(|problem| {
        Rejection::InvalidAddress(InvalidAddress { problem: problem.to_string() })
    })
}

fn addresses(record: &MailboxRecord) -> impl Iterator<Item = Address> + '_ {
    record.texts().filter_map(|text| Address::parse(text).ok())
}

/// A mailbox that was made to its end.
fn confirmed<V: StateView>(
    change: &Change<'_, V>,
    key: &[u8],
) -> Result<Option<MailboxRecord>, Fault<V::Error>> {
    let record: Option<MailboxRecord> = read(change, key, "a mailbox")?;
    Ok(record.filter(|record| record.confirmed))
}

/// Counts mailboxes of a database, as this command leaves them so far.
pub(super) fn add_to_count<V: StateView>(
    change: &mut Change<'_, V>,
    database: u64,
    more: i64,
) -> Result<(), Fault<V::Error>> {
    let key = count_key(DatabaseId(database).0);
    let count: MailboxCount = change.pending_or_before(&key, "a count")?;
    let mailboxes = count.mailboxes.saturating_add_signed(more);
    change.put(key, &MailboxCount { mailboxes, ..count });
    Ok(())
}

fn altered(record: &MailboxRecord) -> Outcome {
    Outcome::Altered(Altered {
        mailbox: record.mailbox.clone(),
        database: record.database,
        addresses: record.texts().map(str::to_string).collect(),
        deleted_until_ms: record.deleted_until_ms,
    })
}

#[cfg(test)]
#[path = "alter_test.rs"]
mod tests;
