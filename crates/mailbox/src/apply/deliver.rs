//! Delivery: one message into a folder of each recipient, exactly once per delivery id.
//!
//! A mailbox is one recipient, however many of its addresses the transport names: it stores a
//! delivery id once, and further addresses get the first result as a duplicate.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::folder::INBOX;
use super::message::{self, NewMessage, Target};
use super::{filter, known_mailbox, live_folder, parse_mailbox_id, probe, refuse_deleted};
use crate::command::{Deliver, Recipient};
use crate::keys::{self, BodyDigest, IdHash};
use crate::records::{DeliveryRecord, MailboxRecord, Marker};
use crate::response::{DeliverCode, Delivered, Reason, RecipientResult, Rejection, StoredAt};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{delivery_id, flags, limits};

pub(super) fn deliver<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &Deliver,
) -> Result<Delivered, Stop<V::Error>> {
    let digest = check(command, transaction.version)?;
    let id = keys::hash_id(&command.delivery_id);
    let mut results = Vec::with_capacity(command.recipients.len());
    let mut references = alloc::vec![0; 1 + command.versions.len()];
    for recipient in &command.recipients {
        let result =
            match deliver_to(transaction, command, recipient, (&digest, id), &mut references) {
                Ok(result) => result,
                Err(Stop::Rejected(rejection)) => {
                    let code = code_of(rejection.reason());
                    RecipientResult::refused(&recipient.address, code, rejection)
                }
                Err(fault) => return Err(fault),
            };
        results.push(result);
    }
    let contents = [&command.content].into_iter().chain(&command.versions);
    for (content, references) in contents.zip(references).filter(|(_, count)| *count > 0) {
        let digest = message::check_content(content, transaction.version)?;
        message::refer_to_body(transaction, &digest, content, references)?;
    }
    // After the new body has its reference, because a removed message may have had the same one.
    for (recipient, result) in command.recipients.iter().zip(&results) {
        if result.code() == DeliverCode::Stored
            && probe::applies(transaction, &recipient.mailbox_id)
        {
            probe::trim(transaction, parse_mailbox_id(&recipient.mailbox_id)?)?;
        }
    }
    Ok(Delivered { results })
}

fn check(command: &Deliver, version: u32) -> Result<BodyDigest, Rejection> {
    if command.delivery_id.is_empty() {
        return Err(Rejection::new(Reason::FieldMissing).about("delivery_id"));
    }
    if command.recipients.is_empty() {
        return Err(Rejection::new(Reason::FieldMissing).about("recipients"));
    }
    limits::DELIVERY_ID_BYTES.check(command.delivery_id.len())?;
    limits::RECIPIENTS_PER_DELIVERY.check(command.recipients.len())?;
    limits::ADDRESS_BYTES.check(command.sender.len())?;
    flags::check(command.system_flags)?;
    message::check_content(&command.content, version)
}

fn code_of(reason: Reason) -> DeliverCode {
    match reason {
        Reason::MailboxNotFound | Reason::MailboxDeleted | Reason::AddressNotHere => {
            DeliverCode::NoMailbox
        }
        Reason::OverQuota => DeliverCode::OverQuota,
        _ => DeliverCode::Refused,
    }
}

/// Counts the new emails of each version of the message in `references`.
///
/// Everything that can refuse comes before the first write: a recipient who is refused leaves no
/// trace, apart from a probe mailbox that now exists, and the others are not concerned.
///
/// The address is checked before the delivery id: where the directory still names this mailbox for
/// an address that has moved away, "duplicate" would lose that recipient's copy.
fn deliver_to<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &Deliver,
    recipient: &Recipient,
    (digest, id): (&BodyDigest, IdHash),
    references: &mut [u64],
) -> Result<RecipientResult, Stop<V::Error>> {
    let result = |record: &DeliveryRecord, is_repeat, mailbox: &MailboxRecord| RecipientResult {
        quota_used_percent: mailbox.quota_used_percent(),
        ..RecipientResult::of(&recipient.address, record, is_repeat)
    };
    let mailbox_id = parse_mailbox_id(&recipient.mailbox_id)?;
    limits::ADDRESS_BYTES.check(recipient.address.len())?;
    if probe::applies(transaction, &mailbox_id.0) {
        probe::create(transaction, mailbox_id)?;
    }
    let mailbox = known_mailbox(transaction, mailbox_id)?;
    check_address(transaction, recipient, mailbox_id)?;
    let delivery_key = keys::delivery(mailbox_id, &id);
    if let Some(seen) = transaction.remembered::<DeliveryRecord>(&delivery_key)? {
        if seen.digest != digest[..16] && !delivery_id::is_bound(&command.delivery_id) {
            return Err(Rejection::new(Reason::DeliveryIdReused)
                .about(&command.delivery_id)
                .into());
        }
        return Ok(result(&seen, true, &mailbox));
    }
    refuse_deleted(mailbox_id, &mailbox)?;
    if let Some(plan) = &recipient.plan {
        let done = filter::carry_out(transaction, command, (mailbox_id, recipient, plan), digest)?;
        done.versions.iter().for_each(|version| references[*version as usize] += 1);
        let mailbox = known_mailbox(transaction, mailbox_id)?;
        return Ok(RecipientResult { notes: done.notes, ..result(&done.record, false, &mailbox) });
    }
    let wished = if command.folder == 0 { INBOX } else { command.folder };
    let (folder_id, folder) = match live_folder(transaction, mailbox_id, wished, 0) {
        Err(Stop::Rejected(_)) => (INBOX, live_folder(transaction, mailbox_id, INBOX, 0)?),
        found => (wished, found?),
    };
    let mut target = Target { mailbox_id, mailbox, folder_id, folder, wished_uid: None };
    let new = NewMessage {
        content: &command.content,
        internal_date_ms: command.received_ms,
        flags: command.system_flags,
        keywords: 0,
        sender: &command.sender,
        delivery_id: &command.delivery_id,
        ignores_quota: command.ignores_quota,
    };
    let modseq = target.next_modseq()?;
    let at = message::store(transaction, &mut target, &new, modseq)?;
    target.save(transaction);
    let record = delivery_record(&at, digest);
    transaction.insert(delivery_key, &record);
    references[0] += 1;
    Ok(result(&record, false, &target.mailbox))
}

/// The directory may be behind: an address that now belongs to another mailbox must not bring this
/// one the other's mail.
fn check_address<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    recipient: &Recipient,
    mailbox_id: MailboxId,
) -> Result<(), Stop<V::Error>> {
    if recipient.address.is_empty() {
        return Ok(());
    }
    let key = keys::address(mailbox_id, &recipient.address.to_ascii_lowercase());
    match transaction.get::<Marker>(&key)? {
        Some(Marker {}) => Ok(()),
        None => Err(Rejection::new(Reason::AddressNotHere).about(&recipient.address).into()),
    }
}

pub(super) fn delivery_record(at: &StoredAt, digest: &BodyDigest) -> DeliveryRecord {
    DeliveryRecord {
        digest: Bytes::copy_from_slice(&digest[..16]),
        folder: at.folder,
        uid_validity: at.uid_validity,
        uid: at.uid,
        email: at.email_id,
        modseq: at.modseq,
        ..DeliveryRecord::default()
    }
}

pub(crate) fn stored_at(record: &DeliveryRecord) -> StoredAt {
    StoredAt {
        folder: record.folder,
        uid_validity: record.uid_validity,
        uid: record.uid,
        email_id: record.email,
        modseq: record.modseq,
    }
}
