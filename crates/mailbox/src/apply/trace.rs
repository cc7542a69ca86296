//! The trace: what became of messages, one row for each command that brought, moved or removed some.
//!
//! It is written with the change itself and after it, from the command and its answer alone: so it
//! is there exactly when the change is, and the change does not know of it. It goes hour by hour.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::probe;
use crate::command::{
    ChangeScript, Content, FlagAction, Operation, RIGHTS_ARE_TRACED, ScriptChange, SetRights,
    SettleOutgoing, Transfer, UidRange,
};
use crate::keys::{self, Due};
use crate::limits;
use crate::records::{FilterAction, FilterNote, Marker, TraceKind, TracePlace, TraceRecord};
use crate::response::{
    DeliverCode, Delivered, Outcome, RecipientResult, Response, Settled, StoredAt, Transferred,
};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

pub(super) const HOUR_MS: u64 = 60 * 60 * 1_000;
/// The number of a spool event within its command is stored above these bits of the part.
const EVENT_SHIFT: u32 = 16;

/// Notes what a command did, if it did something.
pub(super) fn note<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    (log_index, log_part): (u64, u32),
    operation: &Operation,
    response: &Response,
) -> Result<(), Stop<V::Error>> {
    if let Some(Outcome::Spooled(spooled)) = &response.outcome {
        for (number, event) in (0..).zip(&spooled.events) {
            let at = (log_index, number << EVENT_SHIFT | log_part);
            write(transaction, transaction.now_ms(), at, event)?;
        }
        return Ok(());
    }
    if let (Operation::SetRights(set), Some(Outcome::FolderUpdated(_))) =
        (operation, &response.outcome)
        && transaction.version >= RIGHTS_ARE_TRACED
    {
        let record = rights_changed(set, transaction.actor.first());
        return write(transaction, transaction.now_ms(), (log_index, log_part), &record);
    }
    let Some(mut record) = response.outcome.as_ref().and_then(|done| record(operation, done))
    else {
        return Ok(());
    };
    record.places.retain(|place| !probe::applies(transaction, &place.mailbox_id));
    let tells = |it: &TracePlace| {
        !it.uids.is_empty() || it.reason != 0 || !it.notes.is_empty() || it.duplicate
    };
    if !record.places.iter().any(tells) {
        return Ok(());
    }
    let now_ms = match operation {
        // A merged message is found under the time that the sender's log has.
        Operation::MergeEmail(old) => old.received_ms.min(transaction.now_ms()),
        _ => transaction.now_ms(),
    };
    write(transaction, now_ms, (log_index, log_part), &record)
}

fn write<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    now_ms: u64,
    (log_index, log_part): (u64, u32),
    record: &TraceRecord,
) -> Result<(), Stop<V::Error>> {
    let hour = now_ms / HOUR_MS;
    let due_ms = ((hour + 1) * HOUR_MS).saturating_add(limits::TRACE_KEPT_MS);
    let due = keys::due(due_ms, &Due::Trace(hour));
    if transaction.get::<Marker>(&due)?.is_none() {
        transaction.insert(due, &Marker {});
    }
    transaction.insert(keys::trace(now_ms, log_index, log_part), record);
    Ok(())
}

/// Removes what is left of an hour, as much as the budget allows; whether that was all.
pub(super) fn sweep<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    hour: u64,
    budget: usize,
) -> Result<(usize, bool), Stop<V::Error>> {
    let from = keys::trace(hour * HOUR_MS, 0, 0);
    let to = keys::trace((hour + 1) * HOUR_MS, 0, 0);
    let rows = transaction.scan::<TraceRecord>(&from, &to, budget + 1)?;
    let finished = rows.len() <= budget;
    let mut removed = 0;
    for (key, _) in rows.iter().take(budget) {
        transaction.remove(key);
        removed += 1;
    }
    Ok((removed, finished))
}

fn record(operation: &Operation, outcome: &Outcome) -> Option<TraceRecord> {
    let record = match (operation, outcome) {
        (Operation::Deliver(command), Outcome::Delivered(done)) => TraceRecord {
            delivery_id: command.delivery_id.clone(),
            sender: command.sender.clone(),
            ..incoming(TraceKind::Deliver, &command.content, delivered(command, done))
        },
        (Operation::Append(command), Outcome::Appended(at)) => {
            let place = stored(&command.mailbox_id, at, 1);
            incoming(TraceKind::Append, &command.content, vec![place])
        }
        (Operation::AppendMany(command), Outcome::AppendedMany(done)) => {
            let place = stored(&command.mailbox_id, &done.first, done.messages);
            let first = &command.messages.first()?.content;
            let uids = if done.uids.is_empty() { place.uids } else { done.uids.clone() };
            let place = TracePlace { email: 0, uids, ..place };
            let record = incoming(TraceKind::Append, first, vec![place]);
            let size = command.messages.iter().map(|message| message.content.size).sum();
            TraceRecord { size, message_id: String::new(), ..record }
        }
        (Operation::Expunge(command), Outcome::Expunged(done)) => {
            let (mailbox_id, folder) = (command.mailbox_id.clone(), command.folder);
            let uids = done.vanished.clone();
            internal(TraceKind::Expunge, TracePlace { mailbox_id, folder, uids, ..empty() })
        }
        (Operation::MoveMessages(command), Outcome::Transferred(done)) => {
            internal(TraceKind::Move, moved(&command.transfer, done))
        }
        (Operation::RestoreItems(command), Outcome::Restored(done)) => {
            let place = |at: &StoredAt| stored(&command.mailbox_id, at, 1);
            let places = done.stored.iter().map(place).collect();
            TraceRecord { kind: TraceKind::Restore as i32, places, ..TraceRecord::default() }
        }
        (Operation::MergeEmail(old), Outcome::EmailMerged(done)) => {
            let place = stored(&old.mailbox_id, done.stored.as_ref()?, 1);
            let place = TracePlace { address: old.recipient.clone(), ..place };
            let kind =
                if old.delivery_id.is_empty() { TraceKind::Append } else { TraceKind::Deliver };
            // A message of the common past has its entry already.
            let content = old.content.as_ref().filter(|_| old.email > old.common.last_email)?;
            TraceRecord {
                delivery_id: old.delivery_id.clone(),
                sender: old.sender.clone(),
                ..incoming(kind, content, vec![place])
            }
        }
        (Operation::SettleOutgoing(command), Outcome::Settled(done)) => sent(command, done)?,
        (Operation::ChangeScript(command), Outcome::Done(_)) => edited(command),
        _ => return None,
    };
    Some(record)
}

fn sent(command: &SettleOutgoing, done: &Settled) -> Option<TraceRecord> {
    let row = done.row.as_ref().filter(|it| !it.kind().is_lesson())?;
    let (action, text) = match &*command.failure {
        "" => (FilterAction::Sent, row.recipient.clone()),
        why => (FilterAction::Unsent, alloc::format!("{}: {why}", row.recipient)),
    };
    let mailbox_id = command.mailbox_id.clone();
    let place = done.stored.as_ref().map_or_else(empty, |at| stored(&mailbox_id, at, 1));
    let notes = vec![FilterNote { action: action.into(), text, ..FilterNote::default() }];
    let place =
        TracePlace { mailbox_id, address: row.origin.clone(), email: row.email, notes, ..place };
    let (message_id, delivery_id) = (row.message_id.clone(), row.delivery_id.clone());
    Some(TraceRecord { message_id, delivery_id, ..internal(TraceKind::Send, place) })
}

fn edited(command: &ChangeScript) -> TraceRecord {
    let text = match command.change() {
        ScriptChange::Activate if command.name.is_empty() => "deactivated".into(),
        ScriptChange::Activate => "activated".into(),
        ScriptChange::Remove => "removed".into(),
        ScriptChange::Rename => alloc::format!("renamed to {}", command.text),
        _ if command.activates => "saved and activated".into(),
        _ => "saved".into(),
    };
    let (action, script) = (FilterAction::Edit.into(), command.name.clone());
    let notes = vec![FilterNote { action, script, text, ..FilterNote::default() }];
    internal(
        TraceKind::Script,
        TracePlace { mailbox_id: command.mailbox_id.clone(), notes, ..empty() },
    )
}

fn rights_changed(set: &SetRights, actor: Option<&String>) -> TraceRecord {
    let (who, letters) = (&set.identifier, crate::rights::letters(set.rights));
    let mut detail = match set.action() {
        FlagAction::Add => alloc::format!("{who} gains {letters}"),
        FlagAction::Remove => alloc::format!("{who} loses {letters}"),
        _ if letters.is_empty() => alloc::format!("{who} loses all rights"),
        _ => alloc::format!("{who} has {letters}"),
    };
    detail.extend(actor.map(|actor| alloc::format!(", by {actor}")));
    let (mailbox_id, folder) = (set.mailbox_id.clone(), set.folder);
    internal(TraceKind::Rights, TracePlace { mailbox_id, folder, detail, ..empty() })
}

fn empty() -> TracePlace {
    TracePlace::default()
}

fn incoming(kind: TraceKind, content: &Content, places: Vec<TracePlace>) -> TraceRecord {
    TraceRecord {
        kind: kind as i32,
        message_id: content.parsed.message_id.clone(),
        size: content.size,
        places,
        ..TraceRecord::default()
    }
}

fn internal(kind: TraceKind, place: TracePlace) -> TraceRecord {
    TraceRecord { kind: kind as i32, places: vec![place], ..TraceRecord::default() }
}

fn stored(mailbox_id: &Bytes, at: &StoredAt, messages: u32) -> TracePlace {
    let last = at.uid.saturating_add(messages.saturating_sub(1));
    TracePlace {
        mailbox_id: mailbox_id.clone(),
        folder: at.folder,
        uids: vec![UidRange::new(at.uid, last)],
        email: at.email_id,
        ..empty()
    }
}

fn delivered(command: &crate::command::Deliver, done: &Delivered) -> Vec<TracePlace> {
    let pairs = command.recipients.iter().zip(&done.results);
    let place = |(recipient, result): (&crate::command::Recipient, &RecipientResult)| {
        let mailbox_id = recipient.mailbox_id.clone();
        let place = result.stored.as_ref().map_or_else(empty, |at| stored(&mailbox_id, at, 1));
        TracePlace {
            mailbox_id,
            address: recipient.address.clone(),
            duplicate: result.code() == DeliverCode::Duplicate,
            reason: result.rejection.as_ref().map_or(0, |rejection| rejection.code),
            notes: result.notes.clone(),
            email: place.email.max(result.email),
            ..place
        }
    };
    pairs.map(place).collect()
}

fn moved(transfer: &Transfer, done: &Transferred) -> TracePlace {
    TracePlace {
        mailbox_id: transfer.mailbox_id.clone(),
        folder: transfer.folder,
        uids: done.source.clone(),
        to_folder: transfer.to_folder,
        to_mailbox_id: transfer.to_mailbox_id.clone(),
        to_uids: done.target.clone(),
        ..empty()
    }
}
