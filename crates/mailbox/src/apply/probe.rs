//! The probe mailbox: an INBOX for test messages, whose rows are bounded and never need a sweep.
//!
//! It is created by its first use, and is not among the database's counted or listed mailboxes. It takes deliveries,
//! flags and expunges, and nothing else. It remembers no request ids, because repeating any of these is harmless.

use dag_types::{MailboxId, probe};

use super::flags::messages_in;
use super::folder::{self, INBOX};
use super::message::{Target, take_out};
use super::{email, parse_mailbox_id, sweep, thread};
use crate::command::{Expunge, Operation, PROBES};
use crate::keys::{self, Due};
use crate::records::{
    BodyRecord, ChangeRecord, DeliveryRecord, EmailRecord, MailboxRecord, MailboxSettings, Marker,
    MessageRecord,
};
use crate::response::{Done, Expunged, Outcome, Reason, Rejection};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{flags, limits, uid_set};

/// Vanished messages are reported for so many mod-sequences, which is enough for the sessions that are open.
const VANISHED_KEPT: u64 = 64;

/// Whether the rules of probe mailboxes apply to this mailbox in this command.
pub(super) fn applies<V: MailboxView>(transaction: &Transaction<'_, V>, id: &[u8]) -> bool {
    transaction.version >= PROBES && probe::is_mailbox(id)
}

/// Executes an operation that names a probe mailbox.
pub(super) fn carry_out<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    operation: &Operation,
) -> Result<Outcome, Stop<V::Error>> {
    match operation {
        Operation::CreateMailbox(command) => {
            create(transaction, parse_mailbox_id(&command.mailbox_id)?)?;
            Ok(Outcome::Done(Done {}))
        }
        Operation::Expunge(command) => expunge(transaction, command).map(Outcome::Expunged),
        Operation::Deliver(_) | Operation::StoreFlags(_) => {
            super::carry_out(transaction, operation)
        }
        _ => Err(Rejection::new(Reason::AccessDenied).about("probe-mailbox").into()),
    }
}

/// Creates the mailbox, unless it exists.
pub(super) fn create<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
) -> Result<(), Stop<V::Error>> {
    let key = keys::mailbox(id);
    if transaction.get::<MailboxRecord>(&key)?.is_some() {
        return Ok(());
    }
    let settings = MailboxSettings { append_limit: probe::MESSAGE_BYTES_MAX, ..Default::default() };
    let mut mailbox = MailboxRecord {
        created_ms: transaction.now_ms(),
        settings: Some(settings),
        ..MailboxRecord::default()
    };
    folder::make(transaction, id, &mut mailbox, folder::ROOT, folder::INBOX_NAME)?;
    transaction.insert(key, &mailbox);
    if let Some(database) = probe::database_of_mailbox(&id.0) {
        transaction.insert(keys::address(id, &probe::address(database)), &Marker {});
    }
    Ok(())
}

/// Removes the oldest messages of a mailbox that a delivery has overfilled, at that delivery's mod-sequence.
pub(super) fn trim<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
) -> Result<(), Stop<V::Error>> {
    let mut target = Target::load(transaction, id, INBOX, 0)?;
    let surplus = target.folder.exists.saturating_sub(probe::MESSAGES_MAX);
    if surplus == 0 {
        return Ok(());
    }
    let from = keys::message(id, INBOX, 0);
    let to = keys::message(id, INBOX, u32::MAX);
    for (key, message) in transaction.scan(&from, &to, surplus as usize)? {
        remove(transaction, &mut target, keys::last_u32(&key), &message)?;
    }
    finish(transaction, target)
}

fn expunge<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &Expunge,
) -> Result<Expunged, Stop<V::Error>> {
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let uids = uid_set::normalise(&command.uids)?;
    let mut target = Target::load(transaction, id, command.folder, command.expected_uid_validity)?;
    let mut messages = messages_in(transaction, id, command.folder, &uids)?;
    messages.retain(|(_, message)| !command.only_deleted || message.flags & flags::DELETED != 0);
    let mut expunged = Expunged { modseq: target.folder.highest_modseq, ..Expunged::default() };
    if messages.is_empty() {
        return Ok(expunged);
    }
    expunged.modseq = target.next_modseq()?;
    for (uid, message) in &messages {
        remove(transaction, &mut target, *uid, message)?;
        uid_set::push(&mut expunged.vanished, *uid);
    }
    finish(transaction, target)?;
    Ok(expunged)
}

/// Removes a message together with the rows that an ordinary mailbox leaves to later sweeps.
fn remove<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    target: &mut Target,
    uid: u32,
    message: &MessageRecord,
) -> Result<(), Stop<V::Error>> {
    let id = target.mailbox_id;
    let modseq = target.folder.highest_modseq;
    take_out(transaction, target, uid, message, modseq);
    let key = keys::email(id, message.email);
    let email = transaction.need::<EmailRecord>(&key)?;
    transaction.remove(&key);
    thread::leave(transaction, id, message.email, email.thread, &email.thread_keys)?;
    let delivery = keys::delivery(id, &keys::hash_id(&email.delivery_id));
    if transaction.get::<DeliveryRecord>(&delivery)?.is_some() {
        transaction.remove(&delivery);
    }
    let digest = email::digest_of(&key, &email)?;
    super::message::release_body(transaction, &digest)?;
    if let Some(due_ms) = transaction.need::<BodyRecord>(&keys::body_record(&digest))?.due_ms {
        transaction.remove(&keys::due(due_ms, &Due::Body(digest)));
        sweep::remove_body(transaction, &digest)?;
    }
    Ok(())
}

/// Forgets the older vanished messages, and saves the counters.
fn finish<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mut target: Target,
) -> Result<(), Stop<V::Error>> {
    let floor = target.folder.highest_modseq.saturating_sub(VANISHED_KEPT);
    if floor > target.folder.vanished_floor {
        let from = keys::change(target.mailbox_id, INBOX, target.folder.vanished_floor + 1, 0);
        let to = keys::change(target.mailbox_id, INBOX, floor + 1, 0);
        let most = limits::MESSAGES_PER_COMMAND.max as usize;
        for (key, change) in transaction.scan::<ChangeRecord>(&from, &to, most)? {
            if change.vanished {
                transaction.remove(&key);
            }
        }
        target.folder.vanished_floor = floor;
    }
    target.save(transaction);
    Ok(())
}
