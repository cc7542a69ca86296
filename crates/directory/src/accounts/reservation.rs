//! Finds the mailbox of an account, or reserves one.

use alloc::string::ToString;

use dag_types::change::{Change, Fault};
use dag_types::{DatabaseId, MailboxId, StateView};

use super::order::{AccountChange, Refusal, SetAccounts};
use crate::address::Address;
use crate::alter::{add_to_count, forget_record};
use crate::apply::{RESERVED_MS, is_gone, shown};
use crate::query;
use crate::record::{MailboxKey, MailboxRecord, address_key, mailbox_key};

/// Holds the reservations of all accounts, so that any later attempt can finish one. No request has this id, because
/// it has spaces.
const HOLDER: &str = "for an account";

/// What the directory has for an item.
pub(super) enum Home {
    /// A mailbox, which may be deleted.
    Listed(MailboxRecord),
    /// A reservation whose mailbox has been created.
    Made(MailboxRecord),
    /// No mailbox. There may be an unfinished reservation, or a deleted mailbox whose time is over.
    Missing(Option<MailboxRecord>),
}

pub(super) fn find<V: StateView>(
    view: &V,
    now_ms: u64,
    item: &AccountChange,
) -> Result<Result<Home, Refusal>, Fault<V::Error>> {
    let Some(id) = MailboxId::from_slice(&item.mailbox) else { return Ok(Err(Refusal::Invalid)) };
    if item.address.is_empty() {
        let record = query::by_id(view, id)?.filter(|record| record.confirmed);
        return Ok(record.map(Home::Listed).ok_or(Refusal::NotFound));
    }
    let Ok(address) = Address::parse(&item.address) else { return Ok(Err(Refusal::Invalid)) };
    let is_made = |record: &MailboxRecord| {
        item.is_mailbox_made && record.id() == id && record.database == item.database
    };
    Ok(match query::by_address(view, &address)? {
        Some(record) if record.is_live() => Ok(Home::Listed(record)),
        Some(record) if record.confirmed && item.remove => Ok(Home::Listed(record)),
        Some(record) if record.confirmed && !is_gone(&record, now_ms) => {
            Err(Refusal::MailboxDeleted)
        }
        Some(record) if !record.confirmed && is_made(&record) => Ok(Home::Made(record)),
        _ if item.is_mailbox_made => Err(Refusal::BeingMade),
        leftover => Ok(Home::Missing(leftover)),
    })
}

/// Reserves the item's address. An unfinished reservation keeps its id and database, where its mailbox may exist,
/// unless it is [orphaned](MailboxRecord::is_orphaned).
pub(super) fn reserve<V: StateView>(
    change: &mut Change<'_, V>,
    now_ms: u64,
    order: &SetAccounts,
    item: &AccountChange,
    leftover: Option<MailboxRecord>,
) -> Result<Result<MailboxRecord, Refusal>, Fault<V::Error>> {
    let Ok(address) = Address::parse(&item.address) else { return Ok(Err(Refusal::Invalid)) };
    let unfinished = leftover.as_ref().filter(|record| !record.confirmed && !record.is_orphaned);
    let is_held_by_another = |record: &MailboxRecord| {
        record.request_id != HOLDER && now_ms < record.reserved_at_ms.saturating_add(RESERVED_MS)
    };
    if unfinished.is_some_and(is_held_by_another) {
        return Ok(Err(Refusal::BeingMade));
    }
    let kept = unfinished.filter(|record| order.candidates.contains(&record.database));
    let (mailbox, database) = match kept {
        Some(record) => (record.mailbox.clone(), record.database),
        None => {
            let Some(database) = choose_database(&*change, order, item.database)? else {
                return Ok(Err(Refusal::NoDatabase));
            };
            if change.get(&mailbox_key(&item.mailbox)).map_err(Fault::Store)?.is_some() {
                return Ok(Err(Refusal::BeingMade));
            }
            (item.mailbox.clone(), database)
        }
    };
    if let Some(leftover) = &leftover {
        forget_record(change, leftover)?;
    }
    let record = MailboxRecord {
        mailbox: mailbox.clone(),
        database,
        address: shown(&item.address),
        request_id: HOLDER.to_string(),
        reserved_at_ms: now_ms,
        ..MailboxRecord::default()
    };
    add_to_count(change, database, 1)?;
    change.put(mailbox_key(&mailbox), &record);
    change.put(address_key(&address), &MailboxKey { mailbox });
    Ok(Ok(record))
}

pub(super) fn confirm<V: StateView>(change: &mut Change<'_, V>, record: &MailboxRecord) {
    let record = MailboxRecord { confirmed: true, ..record.clone() };
    change.put(mailbox_key(&record.mailbox), &record);
}

fn choose_database<V: StateView>(
    view: &V,
    order: &SetAccounts,
    wanted: u64,
) -> Result<Option<u64>, Fault<V::Error>> {
    if wanted != 0 {
        return Ok(order.candidates.contains(&wanted).then_some(wanted));
    }
    let mut best = None;
    for &database in &order.preferred {
        let load = (query::count(view, DatabaseId(database))?, database);
        best = Some(best.map_or(load, |best| load.min(best)));
    }
    Ok(best.map(|(_, database)| database))
}
