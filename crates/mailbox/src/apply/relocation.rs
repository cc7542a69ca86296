//! A mailbox moves to another database with all its numbers: UIDs, UIDVALIDITYs, mod-sequences, ids.
//!
//! ```text
//!  from:  live ──────────────── seal ─────────────────── leave ──► purged
//!  to:          AdoptRows ×n          AdoptRows (the rest), AdoptMailbox ──► live
//!                                                  └── the directory names the new database
//! ```
//! Rows come as they are; what follows from them in this database (references of bodies, what expires when)
//! is made here. A mailbox that is arriving counts as deleted, so a move that nobody finishes is purged.
#![deny(clippy::wildcard_enum_match_arm)]

use alloc::string::ToString;

use bytes::Bytes;
use dag_types::{Generation, MailboxId};
use prost::Message;

use super::{email, known_mailbox, parse_mailbox_id, removal, staging};
use crate::command::{
    AdoptMailbox, AdoptRows, AdoptedRow, LeaveMailbox, PROPERTIES_MERGE, SealMailbox,
    is_since_properties,
};
use crate::keys::{self, Due, Table, table};
use crate::records::{
    BodyRecord, ChangeRecord, DeliveryRecord, EmailRecord, MailboxRecord, MarkRecord, Marker,
    body_chunks,
};
use crate::response::{Done, Reason, Rejection};
use crate::transaction::{Stop, StoredBytes, Transaction, decode, fault};
use crate::view::MailboxView;
use crate::{limits, lost_numbers};

/// Refuses what would change a sealed mailbox. The refusal is not remembered: the same request comes again,
/// to the other database, and is carried out there.
pub(super) fn refuse_sealed<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
) -> Result<(), Stop<V::Error>> {
    match transaction.get::<MailboxRecord>(&keys::mailbox(id))? {
        Some(mailbox) => Ok(refuse_moving(id, &mailbox)?),
        None => Ok(()),
    }
}

pub(super) fn refuse_moving(id: MailboxId, mailbox: &MailboxRecord) -> Result<(), Rejection> {
    match mailbox.moving_to {
        0 => Ok(()),
        _ => Err(Rejection::new(Reason::MailboxMoving).about(id.to_string())),
    }
}

pub(super) fn seal<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &SealMailbox,
) -> Result<Done, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let mut mailbox = known_mailbox(transaction, id)?;
    if command.attempt < mailbox.sealed_by {
        return Err(Rejection::new(Reason::MailboxMoving).about(id.to_string()).into());
    }
    match (mailbox.deleted_ms, command.moving_to) {
        (None, _) => {}
        // There is nothing to open.
        (Some(_), 0) => return Ok(Done {}),
        (Some(_), _) => {
            return Err(Rejection::new(Reason::MailboxDeleted).about(id.to_string()).into());
        }
    }
    let may_have_moved = mailbox.moving_to != 0
        && Generation::of_move(mailbox.sealed_by) < Generation::of_move(command.attempt);
    (mailbox.moving_to, mailbox.sealed_by) = (command.moving_to, command.attempt);
    transaction.update(&keys::mailbox(id), &mailbox);
    if may_have_moved && command.jump != 0 {
        lost_numbers::jump_mailbox(transaction, id, mailbox, command.jump)?;
    }
    Ok(Done {})
}

pub(super) fn leave<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &LeaveMailbox,
) -> Result<Done, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let Some(mut mailbox) = transaction.get::<MailboxRecord>(&keys::mailbox(id))? else {
        return Ok(Done {});
    };
    if mailbox.moving_to == 0 {
        return Err(Rejection::new(Reason::MailboxNotDeleted).about(id.to_string()).into());
    }
    if mailbox.deleted_ms.is_none() {
        let now_ms = transaction.now_ms();
        mailbox.deleted_ms = Some(now_ms);
        removal::schedule(transaction, id, &mut mailbox, now_ms);
        transaction.update(&keys::mailbox(id), &mailbox);
        transaction.database.mailboxes -= 1;
    }
    Ok(Done {})
}

pub(super) fn adopt_rows<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &AdoptRows,
) -> Result<Done, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    limits::SWEEP_ROWS.check(command.rows.len())?;
    receive(transaction, id, command.move_id)?;
    if command.step != 0 {
        let key = keys::mailbox(id);
        let mut mailbox = transaction.need::<MailboxRecord>(&key)?;
        if command.step <= mailbox.last_step {
            return Ok(Done {});
        }
        mailbox.last_step = command.step;
        transaction.update(&key, &mailbox);
    }
    for chunk in &command.bodies {
        staging::adopt(transaction, chunk)?;
    }
    for row in &command.rows {
        adopt(transaction, id, row)?;
    }
    Ok(Done {})
}

/// The first rows bring a record that says so. What another attempt brought has to go before: the refusal
/// says which one it was.
fn receive<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    move_id: u64,
) -> Result<(), Stop<V::Error>> {
    let key = keys::mailbox(id);
    match transaction.get::<MailboxRecord>(&key)? {
        Some(mailbox) if is_arriving_by(&mailbox, move_id) => Ok(()),
        Some(mailbox) => {
            let rejection = Rejection::new(Reason::MailboxExists).about(id.to_string());
            Err(rejection.with_value(mailbox.move_id).into())
        }
        None => {
            removal::refuse_closed(transaction)?;
            let now_ms = transaction.now_ms();
            let mut mailbox = MailboxRecord {
                created_ms: now_ms,
                deleted_ms: Some(now_ms),
                is_arriving: true,
                move_id,
                ..MailboxRecord::default()
            };
            let removal_ms = now_ms.saturating_add(limits::ARRIVAL_KEPT_MS);
            removal::schedule(transaction, id, &mut mailbox, removal_ms);
            transaction.insert(key, &mailbox);
            Ok(())
        }
    }
}

fn is_arriving_by(mailbox: &MailboxRecord, move_id: u64) -> bool {
    mailbox.is_arriving && !mailbox.is_going && mailbox.move_id == move_id
}

fn adopt<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    row: &AdoptedRow,
) -> Result<(), Stop<V::Error>> {
    let invalid = || Rejection::new(Reason::FieldInvalid).about("rows");
    let table = row.key.first().copied().unwrap_or_default();
    let is_its_own = row.key.get(1..17) == Some(&id.0[..]);
    let is_known = keys::OF_MAILBOXES.contains(&table)
        && (transaction.version >= PROPERTIES_MERGE || !is_since_properties(&row.key));
    if table == table::MAILBOX || !is_known || !is_its_own {
        return Err(invalid().into());
    }
    let old = transaction.get_bytes(&row.key)?;
    if old == row.value {
        return Ok(());
    }
    if table == table::EMAIL {
        adopt_email(transaction, id, &row.key, old.as_ref(), row.value.as_ref())?;
    }
    transaction.put_bytes(&row.key, row.value.clone());
    match (&old, &row.value) {
        (None, Some(value)) => expect_end(transaction, id, &row.key, value),
        _ => Ok(()),
    }
}

/// Bodies are counted in each database by itself.
fn adopt_email<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    key: &Bytes,
    old: Option<&Bytes>,
    new: Option<&Bytes>,
) -> Result<(), Stop<V::Error>> {
    match (old, new) {
        (None, Some(value)) => {
            let record: EmailRecord = decode(key, value).map_err(fault)?;
            let digest = email::digest_of(key, &record)?;
            let key = keys::body_record(&digest);
            let body = transaction.get::<BodyRecord>(&key)?;
            match body.filter(BodyRecord::is_whole) {
                Some(body) => email::hold_body(transaction, &digest, body),
                // There is nothing to stage of an empty one.
                None if record.size == 0 => {
                    let mut body = BodyRecord { references: 1, ..BodyRecord::default() };
                    transaction.insert_body(&digest, &mut body, 0, StoredBytes::default());
                    transaction.insert(key, &body);
                }
                None => {
                    return Err(Rejection::new(Reason::BodyNotStaged)
                        .about("rows")
                        .with_limit(u64::from(body_chunks(record.size)))
                        .into());
                }
            }
        }
        (Some(value), None) => {
            let record: EmailRecord = decode(key, value).map_err(fault)?;
            super::message::release_body(transaction, &email::digest_of(key, &record)?)?;
            if !record.delivery_id.is_empty() {
                let due_ms = transaction.now_ms().saturating_add(limits::DELIVERY_ID_KEPT_MS);
                let what = Due::Delivery(id, keys::hash_id(&record.delivery_id));
                transaction.expect(due_ms, &what)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// What expires is kept here for its whole time again: when it came is known to the other database's due
/// table alone, which is in the order of time, not of mailboxes.
fn expect_end<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    key: &Bytes,
    value: &Bytes,
) -> Result<(), Stop<V::Error>> {
    let now_ms = transaction.now_ms();
    let hash = || key.get(17..).and_then(|rest| keys::IdHash::try_from(rest).ok());
    let Some(table) = keys::table_of(key) else { return Ok(()) };
    let (kept_ms, what) = match table {
        Table::Request => (limits::REQUEST_ID_KEPT_MS, hash().map(|hash| Due::Request(id, hash))),
        Table::Delivery => {
            let delivery: DeliveryRecord = decode(key, value).map_err(fault)?;
            let email = transaction.get::<EmailRecord>(&keys::email(id, delivery.email))?;
            let due = hash().filter(|_| email.is_none()).map(|hash| Due::Delivery(id, hash));
            (limits::DELIVERY_ID_KEPT_MS, due)
        }
        Table::Change => {
            let change: ChangeRecord = decode(key, value).map_err(fault)?;
            let folder = key.get(17..21).and_then(|folder| <[u8; 4]>::try_from(folder).ok());
            let folder = folder.map(u32::from_be_bytes).filter(|_| change.vanished);
            let (modseq, _) = keys::parse_change(key);
            let due = folder.map(|folder| Due::Vanished(id, folder, modseq));
            (limits::VANISHED_KEPT_MS, due)
        }
        Table::GoneFolder => {
            let (modseq, folder) = keys::parse_gone_folder(key);
            (limits::VANISHED_KEPT_MS, Some(Due::GoneFolder(id, modseq, folder)))
        }
        Table::Mark => {
            let left_ms =
                decode::<MarkRecord>(key, value).map_err(fault)?.until_ms.saturating_sub(now_ms);
            (left_ms, hash().map(|hash| Due::Mark(id, hash)))
        }
        // Not before the whole mailbox is here.
        Table::DeadFolder => {
            (limits::ARRIVAL_KEPT_MS, Some(Due::DeadFolder(id, keys::last_u32(key))))
        }
        // The record of the mailbox has their times.
        Table::Mailbox | Table::Item => (0, None),
        // These never expire, or do not move.
        Table::Database
        | Table::Address
        | Table::Folder
        | Table::FolderProfile
        | Table::FolderName
        | Table::Keywords
        | Table::Message
        | Table::Email
        | Table::BodyRecord
        | Table::SpecialUse
        | Table::Rights
        | Table::SubscribedName
        | Table::ThreadKey
        | Table::Thread
        | Table::LostNumbers
        | Table::Merged
        | Table::Property
        | Table::Script
        | Table::Outbox
        | Table::Queue
        | Table::Shadow
        | Table::Body
        | Table::Due
        | Table::Trace => (0, None),
    };
    what.map_or(Ok(()), |what| transaction.expect(now_ms.saturating_add(kept_ms), &what))
}

pub(super) fn adopt_mailbox<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &AdoptMailbox,
) -> Result<Done, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let key = keys::mailbox(id);
    let here = known_mailbox(transaction, id)?;
    if here.deleted_ms.is_none() && here.move_id == command.move_id {
        return Ok(Done {});
    }
    if !is_arriving_by(&here, command.move_id) {
        return Err(Rejection::new(Reason::MailboxNotFound).about(id.to_string()).into());
    }
    let record = MailboxRecord::decode(command.record.clone());
    let record = record.map_err(|_| Rejection::new(Reason::FieldInvalid).about("record"))?;
    let mailbox = MailboxRecord {
        deleted_ms: None,
        removal_ms: None,
        is_going: false,
        moving_to: 0,
        is_arriving: false,
        move_id: command.move_id,
        ..record
    };
    if let Some(removal_ms) = here.removal_ms {
        transaction.remove_known(keys::due(removal_ms, &Due::Mailbox(id)), &Marker {});
    }
    if let Some(due_ms) = mailbox.items_due_ms {
        transaction.expect(due_ms, &Due::Items(id))?;
    }
    if mailbox.inbox_move.is_some() {
        transaction.expect(transaction.now_ms(), &Due::InboxMove(id))?;
    }
    transaction.update(&key, &mailbox);
    let database = &mut transaction.database;
    database.mailboxes += 1;
    database.last_uid_validity = database.last_uid_validity.max(command.last_uid_validity);
    if command.jump != 0 {
        lost_numbers::jump_mailbox(transaction, id, mailbox, command.jump)?;
    }
    Ok(Done {})
}
