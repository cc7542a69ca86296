//! The only way for a database's time to go back.
//!
//! Rows that were written while the time was wrong would be kept until that time arrives, and a recoverable item
//! would hold up all later ones of its mailbox. Their retention periods therefore start again now, which is never
//! before they really started. A deleted mailbox keeps its date, because the directory has promised that date.
//! Messages keep their dates too, because IMAP clients cache them.
//!
//! The work is done one page at a time, first in the table of items and then in the due table. The database's record
//! holds the next key, so whichever copy is active continues it.

use bytes::Bytes;
use dag_types::MailboxId;

use super::items;
use super::trace::HOUR_MS;
use crate::command::CorrectTime;
use crate::keys::{self, Due, table};
use crate::limits;
use crate::records::{BodyRecord, ItemRecord, MailboxRecord, MarkRecord, Marker};
use crate::response::Swept;
use crate::transaction::{Stop, Transaction, fault};
use crate::view::{Fault, MailboxView};

/// Rows that one command examines.
const PAGE: usize = limits::SWEEP_ROWS.max as usize;

pub(super) fn correct<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &CorrectTime,
) -> Result<Swept, Stop<V::Error>> {
    if command.future_ms == transaction.now_ms() && transaction.proposed_ms < command.future_ms {
        transaction.database.stamp_ms = transaction.proposed_ms;
        transaction.database.correcting_from = Bytes::from_static(&[table::ITEM]);
    }
    let from = transaction.database.correcting_from.clone();
    let next = match from.first() {
        None => Bytes::new(),
        Some(&table::ITEM) => {
            correct_items(transaction, &from)?.unwrap_or(keys::due_after(transaction.now_ms()))
        }
        Some(_) => correct_due_rows(transaction, &from)?.unwrap_or_default(),
    };
    let more = !next.is_empty();
    transaction.database.correcting_from = next;
    Ok(Swept { more, ..Swept::default() })
}

/// Returns where to continue, unless the table has ended.
fn correct_items<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    from: &Bytes,
) -> Result<Option<Bytes>, Stop<V::Error>> {
    let now_ms = transaction.now_ms();
    let rows = transaction.scan::<ItemRecord>(from, &keys::end_of(&[table::ITEM]), PAGE)?;
    for of_mailbox in rows.chunk_by(|(one, _), (other, _)| owner(one) == owner(other)) {
        let Some(id) = owner(&of_mailbox[0].0) else { continue };
        if of_mailbox.iter().all(|(_, item)| item.deleted_ms <= now_ms) {
            continue;
        }
        let mailbox = transaction.get::<MailboxRecord>(&keys::mailbox(id))?;
        // The rows of a mailbox that moves must stay as they were sealed.
        let is_settled = |it: &MailboxRecord| !it.is_going && !it.is_arriving && it.moving_to == 0;
        let Some(mut mailbox) = mailbox.filter(is_settled) else { continue };
        for (key, item) in of_mailbox.iter().filter(|(_, item)| item.deleted_ms > now_ms) {
            transaction.update(key, &ItemRecord { deleted_ms: now_ms, ..item.clone() });
        }
        items::reschedule(transaction, id, &mut mailbox)?;
        transaction.update(&keys::mailbox(id), &mailbox);
    }
    Ok(next_page(&rows))
}

fn owner(item_key: &[u8]) -> Option<MailboxId> {
    item_key.get(1..)?.first_chunk().copied().map(MailboxId)
}

/// Returns where to continue, unless the table has ended.
fn correct_due_rows<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    from: &Bytes,
) -> Result<Option<Bytes>, Stop<V::Error>> {
    let rows = transaction.scan::<Marker>(from, &keys::end_of(&[table::DUE]), PAGE)?;
    for (key, Marker {}) in &rows {
        let Some((due_ms, what)) = keys::parse_due(key) else {
            let detail = "this version does not know what is due there";
            return Err(fault(Fault::damaged(key, detail)));
        };
        let latest_ms = latest_due_ms(transaction, due_ms, &what)?;
        let Some(latest_ms) = latest_ms.filter(|latest_ms| *latest_ms < due_ms) else { continue };
        transaction.remove(key);
        transaction.expect(latest_ms, &what)?;
        note_due(transaction, &what, latest_ms)?;
    }
    Ok(next_page(&rows))
}

fn next_page<R>(rows: &[(Bytes, R)]) -> Option<Bytes> {
    rows.last().filter(|_| rows.len() == PAGE).map(|(key, _)| keys::after(key))
}

/// When a row would be due if it were written now. None if it must stay where it is.
fn latest_due_ms<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    due_ms: u64,
    what: &Due,
) -> Result<Option<u64>, Stop<V::Error>> {
    let now_ms = transaction.now_ms();
    let kept_ms = match *what {
        Due::Request(..) => Some(limits::REQUEST_ID_KEPT_MS),
        Due::Delivery(..) => Some(limits::DELIVERY_ID_KEPT_MS),
        Due::Mark(..) => Some(limits::MARK_KEPT_MS),
        Due::Body(_) => Some(limits::STAGED_KEPT_MS),
        Due::Vanished(..) | Due::GoneFolder(..) => Some(limits::VANISHED_KEPT_MS),
        Due::DeadFolder(..) => Some(limits::ARRIVAL_KEPT_MS),
        Due::InboxMove(_) => Some(0),
        Due::Items(_) => None,
        // An hour that really comes before the sweep would lose its true rows too.
        Due::Trace(hour) => Some(limits::TRACE_KEPT_MS)
            .filter(|kept_ms| hour > now_ms.saturating_add(*kept_ms) / HOUR_MS),
        // Only the remains of a move; a deleted mailbox keeps its date.
        Due::Mailbox(id) => transaction
            .get::<MailboxRecord>(&keys::mailbox(id))?
            .filter(|it| it.removal_ms == Some(due_ms))
            .filter(|it| it.is_going || it.is_arriving || it.moving_to != 0)
            .map(|_| limits::ARRIVAL_KEPT_MS),
    };
    Ok(kept_ms.map(|kept_ms| now_ms.saturating_add(kept_ms)))
}

/// Bodies, mailboxes and marks name their rows of the due table.
fn note_due<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    what: &Due,
    due_ms: u64,
) -> Result<(), Stop<V::Error>> {
    match what {
        Due::Body(digest) => {
            let key = keys::body_record(digest);
            let body = transaction.need::<BodyRecord>(&key)?;
            transaction.update(&key, &BodyRecord { due_ms: Some(due_ms), ..body });
        }
        Due::Mailbox(id) => {
            let key = keys::mailbox(*id);
            let mailbox = transaction.need::<MailboxRecord>(&key)?;
            transaction.update(&key, &MailboxRecord { removal_ms: Some(due_ms), ..mailbox });
        }
        Due::Mark(id, hash) => {
            let key = keys::mark(*id, hash);
            if transaction.get::<MarkRecord>(&key)?.is_some_and(|it| it.until_ms > due_ms) {
                transaction.update(&key, &MarkRecord { until_ms: due_ms });
            }
        }
        _ => {}
    }
    Ok(())
}
