//! A mailbox is deleted, comes back, or goes for good.
//!
//! ```text
//!  live ──delete──► deleted ──its time is over, or a purge──► going ──► no row is left
//!    ▲                 │
//!    └────undelete─────┘
//! ```
//! The rows go table by table, some at a time. What stands in the due table for one of them goes by itself
//! when its time comes: a sweep passes over whatever is not there any more.

use alloc::string::ToString;

use bytes::Bytes;
use dag_types::{MailboxId, probe};

use super::mailbox::normalise_addresses;
use super::message::release_body;
use super::{email, known_mailbox, live_mailbox, parse_mailbox_id};
use crate::backup::{State, state_of};
use crate::command::{ChangeAddresses, PROPERTIES_MERGE, PurgeMailbox, UndeleteMailbox};
use crate::keys::{self, Due, table};
use crate::limits;
use crate::records::{EmailRecord, MailboxRecord, Marker, QueueRecord};
use crate::response::{AddressesChanged, Done, MailboxPurged, Reason, Rejection};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

/// Rows that one purge may remove: as many as a sweep.
const PURGED_AT_ONCE: usize = limits::SWEEP_ROWS.max as usize;
/// By how much the removal of a deleted mailbox is postponed at a time.
const POSTPONEMENT_MS: u64 = 60 * 60 * 1_000;

/// Says when a mailbox that is being deleted goes for good. The caller writes its record.
pub(super) fn schedule<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    mailbox: &mut MailboxRecord,
    removal_ms: u64,
) {
    transaction.insert(keys::due(removal_ms, &Due::Mailbox(id)), &Marker {});
    mailbox.removal_ms = Some(removal_ms);
}

/// Takes a mailbox out of the due table. The caller writes its record.
pub(super) fn unschedule<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    mailbox: &mut MailboxRecord,
) {
    if let Some(removal_ms) = mailbox.removal_ms.take() {
        transaction.remove_known(keys::due(removal_ms, &Due::Mailbox(id)), &Marker {});
    }
}

pub(super) fn undelete<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &UndeleteMailbox,
) -> Result<Done, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let mut mailbox = known_mailbox(transaction, id)?;
    if mailbox.is_going || mailbox.is_arriving || mailbox.moving_to != 0 {
        return Err(Rejection::new(Reason::MailboxNotFound).about(id.to_string()).into());
    }
    if mailbox.deleted_ms.take().is_some() {
        unschedule(transaction, id, &mut mailbox);
        transaction.update(&keys::mailbox(id), &mailbox);
        transaction.database.mailboxes += 1;
    }
    Ok(Done {})
}

pub(super) fn purge<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &PurgeMailbox,
) -> Result<MailboxPurged, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let key = keys::mailbox(id);
    let mailbox = transaction.get::<MailboxRecord>(&key)?;
    let is_held =
        |it: &MailboxRecord| state_of(it) == State::Deleted && it.settings().litigation_hold;
    if transaction.version >= PROPERTIES_MERGE && mailbox.as_ref().is_some_and(is_held) {
        return Err(Rejection::new(Reason::HoldActive).about(id.to_string()).into());
    }
    if let Some(mut mailbox) = mailbox
        && mailbox.deleted_ms.is_none()
    {
        if command.move_id == 0 || mailbox.move_id != command.move_id {
            let rejection = Rejection::new(Reason::MailboxNotDeleted).about(id.to_string());
            return Err(rejection.into());
        }
        mailbox.deleted_ms = Some(transaction.now_ms());
        transaction.update(&key, &mailbox);
        transaction.database.mailboxes -= 1;
    }
    let (rows, finished) = remove_rows(transaction, id, PURGED_AT_ONCE)?;
    Ok(MailboxPurged { rows: rows as u32, more: !finished })
}

/// Schedules a mailbox that is due for later. Returns false if this row of the due table is outdated.
pub(super) fn postpone<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    due_ms: u64,
) -> Result<bool, Stop<V::Error>> {
    let key = keys::mailbox(id);
    let mailbox = transaction.get::<MailboxRecord>(&key)?;
    let Some(mut mailbox) = mailbox.filter(|it| it.removal_ms == Some(due_ms)) else {
        return Ok(false);
    };
    let later_ms = transaction.now_ms().saturating_add(POSTPONEMENT_MS);
    unschedule(transaction, id, &mut mailbox);
    schedule(transaction, id, &mut mailbox, later_ms);
    transaction.update(&key, &mailbox);
    Ok(true)
}

/// Goes on with a mailbox whose time is over; gives how many rows went, and whether all are gone.
pub(super) fn sweep<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    due_ms: u64,
    budget: usize,
) -> Result<(usize, bool), Stop<V::Error>> {
    let mailbox = transaction.get::<MailboxRecord>(&keys::mailbox(id))?;
    // Brought back or purged meanwhile, or deleted anew and due later.
    if mailbox.and_then(|mailbox| mailbox.removal_ms) != Some(due_ms) {
        return Ok((0, true));
    }
    remove_rows(transaction, id, budget)
}

/// The mailbox's own record goes last, and with it the row of the due table that the record names: a sweep
/// removes that one itself.
fn remove_rows<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    budget: usize,
) -> Result<(usize, bool), Stop<V::Error>> {
    let key = keys::mailbox(id);
    let record = transaction.get::<MailboxRecord>(&key)?;
    if let Some(mut mailbox) = record.clone().filter(|mailbox| !mailbox.is_going) {
        mailbox.is_going = true;
        if let Some(due_ms) = mailbox.items_due_ms.take() {
            transaction.remove_known(keys::due(due_ms, &Due::Items(id)), &Marker {});
        }
        transaction.update(&key, &mailbox);
    }
    let mut rows = 0;
    for table in keys::OF_MAILBOXES.into_iter().filter(|table| *table != table::MAILBOX) {
        rows += remove_rows_of(transaction, id, table, budget - rows)?;
        if rows == budget {
            return Ok((rows, false));
        }
    }
    if let Some(mut mailbox) = record {
        unschedule(transaction, id, &mut mailbox);
        transaction.remove(&key);
        rows += 1;
    }
    Ok((rows, true))
}

fn remove_rows_of<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    table: u8,
    budget: usize,
) -> Result<usize, Stop<V::Error>> {
    let from = keys::of_mailbox(table, id);
    let to = keys::end_of(&from);
    let gone: alloc::vec::Vec<Bytes> = if table == table::EMAIL {
        let emails = transaction.scan::<EmailRecord>(&from, &to, budget)?;
        for (key, record) in &emails {
            release_body(transaction, &email::digest_of(key, record)?)?;
        }
        emails.into_iter().map(|(key, _)| key).collect()
    } else {
        let rows = transaction.scan::<Marker>(&from, &to, budget)?;
        rows.into_iter().map(|(key, _)| key).collect()
    };
    gone.iter().for_each(|key| transaction.remove(key));
    Ok(gone.len())
}

pub(super) fn change_addresses<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &ChangeAddresses,
) -> Result<AddressesChanged, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    live_mailbox(transaction, id)?;
    for address in normalise_addresses(&command.add)? {
        let key = keys::address(id, &address);
        if transaction.get::<Marker>(&key)?.is_none() {
            transaction.insert(key, &Marker {});
        }
    }
    for address in normalise_addresses(&command.remove)? {
        let key = keys::address(id, &address);
        if transaction.get::<Marker>(&key)?.is_some() {
            transaction.remove(&key);
        }
    }
    let from = keys::of_mailbox(table::ADDRESS, id);
    let most = limits::ADDRESSES_PER_MAILBOX;
    let rows = transaction.scan::<Marker>(&from, &keys::end_of(&from), most.max as usize + 1)?;
    most.check(rows.len())?;
    if rows.is_empty() {
        return Err(Rejection::new(Reason::LastAddress).about(id.to_string()).into());
    }
    let text =
        |key: &Bytes| alloc::string::String::from_utf8_lossy(&key[from.len()..]).into_owned();
    Ok(AddressesChanged { addresses: rows.iter().map(|(key, _)| text(key)).collect() })
}

pub(super) fn close_database<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
) -> Result<Done, Stop<V::Error>> {
    let mut from = Bytes::from_static(&[table::MAILBOX]);
    let to = keys::end_of(&from);
    while let Some((key, _)) = transaction.scan::<MailboxRecord>(&from, &to, 1)?.pop() {
        if !probe::is_mailbox(&key[1..]) {
            let rejection = Rejection::new(Reason::DatabaseInUse).about("mailboxes");
            return Err(rejection.with_value(transaction.database.mailboxes).into());
        }
        from = keys::after(&key);
    }
    let queues = Bytes::from_static(&[table::QUEUE]);
    let queues = transaction.scan::<QueueRecord>(
        &queues,
        &keys::end_of(&queues),
        limits::QUEUES.max as usize,
    )?;
    if let shadows @ 1.. = queues.iter().map(|(_, queue)| queue.messages).sum() {
        return Err(Rejection::new(Reason::DatabaseInUse)
            .about("shadows")
            .with_value(shadows)
            .into());
    }
    transaction.database.is_closed = true;
    Ok(Done {})
}

/// Refuses a mailbox that would come here.
pub(super) fn refuse_closed<V: MailboxView>(
    transaction: &Transaction<'_, V>,
) -> Result<(), Rejection> {
    match transaction.database.is_closed {
        true => Err(Rejection::new(Reason::DatabaseClosed)),
        false => Ok(()),
    }
}
