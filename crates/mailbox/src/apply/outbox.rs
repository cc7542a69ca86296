//! The outbox: redirects, replies, notifications and lessons for the spam filter, until a gateway has passed them on.
//!
//! A row is queued by the command that causes it, so exactly once. It is sent at least once: a gateway leases it, passes
//! it on and settles it, and any gateway takes it again when the lease has ended.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::flags::messages_in;
use super::folder::INBOX;
use super::message::{self, Target};
use super::{email, items, live_mailbox, next_modseq, parse_mailbox_id};
use crate::command::{
    ClaimOutgoing, CopyMessages, MoveMessages, Operation, REDIRECTS_ARE_KEPT, SettleOutgoing,
};
use crate::keys::{self, IdHash};
use crate::records::{
    EmailRecord, FolderProfile, MailboxRecord, MessageRecord, OutboxRecord, OutgoingKind, Placement,
};
use crate::response::{Claimed, Outcome, Reason, Rejection, Settled, StoredAt};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{limits, special_use};

type Result<T, V> = core::result::Result<T, Stop<<V as MailboxView>::Error>>;

/// Adds mail to send, unless its delivery has queued the same before. The caller writes the mailbox's record.
pub(super) fn queue<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    (id, mailbox): (MailboxId, &mut MailboxRecord),
    row: OutboxRecord,
) -> Result<(), V> {
    let name = alloc::format!("{} {} {}", row.kind, row.recipient, row.delivery_id);
    let key = keys::outgoing(id, &keys::hash_id(&name));
    if transaction.get::<OutboxRecord>(&key)?.is_some() {
        return Ok(());
    }
    if row.holds_email() {
        let key = keys::email(id, row.email);
        let email = transaction.need::<EmailRecord>(&key)?;
        transaction.update(&key, &EmailRecord { outgoing: email.outgoing + 1, ..email });
    }
    mailbox.outgoing += 1;
    let (queued_ms, modseq) = (transaction.now_ms(), mailbox.highest_modseq);
    transaction
        .insert(key, &OutboxRecord { queued_ms, modseq, leased_until_ms: 0, attempts: 0, ..row });
    Ok(())
}

fn row_key(id: MailboxId, row: &Bytes) -> core::result::Result<Bytes, Rejection> {
    let hash =
        IdHash::try_from(&row[..]).map_err(|_| Rejection::new(Reason::FieldInvalid).about("id"))?;
    Ok(keys::outgoing(id, &hash))
}

/// A mailbox that is sealed, arriving or deleted is rejected, so that only one end of a move sends.
pub(super) fn claim<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &ClaimOutgoing,
) -> Result<Claimed, V> {
    limits::MESSAGES_PER_COMMAND.check(command.ids.len())?;
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let (mut mailbox, now_ms) = (live_mailbox(transaction, id)?, transaction.proposed_ms);
    let mut ids = Vec::new();
    for row_id in &command.ids {
        let key = row_key(id, row_id)?;
        let row = transaction.get::<OutboxRecord>(&key)?;
        let Some(mut row) = row.filter(|it| command.renews || it.is_due(now_ms)) else {
            continue;
        };
        let (first_ms, longest_ms) = limits::LEASE_MS;
        if command.renews {
            row.leased_until_ms = row.leased_until_ms.max(now_ms.saturating_add(first_ms));
        } else {
            row.leased_until_ms =
                now_ms.saturating_add((first_ms << row.attempts.min(16)).min(longest_ms));
            row.attempts = row.attempts.saturating_add(1);
        }
        transaction.update(&key, &row);
        ids.push(row_id.clone());
    }
    if !ids.is_empty() {
        next_modseq(&mut mailbox)?;
        transaction.update(&keys::mailbox(id), &mailbox);
    }
    Ok(Claimed { ids })
}

pub(super) fn settle<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &SettleOutgoing,
) -> Result<Settled, V> {
    limits::FILTER_TEXT_BYTES.check(command.failure.len())?;
    let id = parse_mailbox_id(&command.mailbox_id)?;
    let (mut inbox, key) = (Target::load(transaction, id, INBOX, 0)?, row_key(id, &command.id)?);
    let row = transaction.get::<OutboxRecord>(&key)?;
    let Some(row) = row.filter(|it| it.modseq == command.modseq) else {
        return Ok(Settled::default());
    };
    transaction.remove(&key);
    let count = if row.kind().is_lesson() {
        &mut inbox.mailbox.lessons
    } else {
        &mut inbox.mailbox.outgoing
    };
    *count = count.saturating_sub(1);
    let (modseq, mut stored) = (next_modseq(&mut inbox.mailbox)?, None);
    if row.holds_email() {
        let mut email = transaction.need::<EmailRecord>(&keys::email(id, row.email))?;
        email.outgoing = email.outgoing.saturating_sub(1);
        // The sender was told that the message has arrived, so the quota does not count.
        if !command.failure.is_empty() && email.placements.is_empty() {
            let message =
                MessageRecord { email: row.email, size: email.size, ..MessageRecord::default() };
            let uid = message::place(transaction, &mut inbox, message, 0, modseq)?;
            email.placements.push(Placement { folder: INBOX, uid });
            let uid_validity = inbox.folder.uid_validity;
            stored =
                Some(StoredAt { folder: INBOX, uid_validity, uid, email_id: row.email, modseq });
        }
        // A bounce goes to this mailbox and may lack the body, so nobody else has the message any more.
        let is_last_copy = email.placements.is_empty() && email.items == 0 && email.outgoing == 0;
        if transaction.version >= REDIRECTS_ARE_KEPT
            && is_last_copy
            && items::keeps(&inbox.mailbox.settings(), false)?
        {
            transaction.update(&keys::email(id, row.email), &email);
            let message =
                MessageRecord { email: row.email, size: email.size, ..Default::default() };
            items::keep(transaction, id, &mut inbox.mailbox, INBOX, 0, &message)?;
        } else {
            email::settle(transaction, id, row.email, &email)?;
        }
    }
    inbox.save(transaction);
    Ok(Settled { row: Some(OutboxRecord { content: Bytes::new(), ..row }), stored })
}

/// Queues lessons for the messages that an operation has brought into Junk, or out of it to anywhere but Trash.
pub(super) fn teach<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    operation: &Operation,
    outcome: &Outcome,
) -> Result<(), V> {
    let mut use_of = |id: &Bytes, folder| {
        let key = keys::folder_profile(parse_mailbox_id(id)?, folder);
        Result::<_, V>::Ok(transaction.need::<FolderProfile>(&key)?.special_use)
    };
    let (id, folder, source) = match operation {
        Operation::Append(it) => (&it.mailbox_id, it.folder, special_use::NONE),
        Operation::AppendMany(it) => (&it.mailbox_id, it.folder, special_use::NONE),
        Operation::CopyMessages(CopyMessages { transfer: it })
        | Operation::MoveMessages(MoveMessages { transfer: it }) => {
            let id = if it.to_mailbox_id.is_empty() { &it.mailbox_id } else { &it.to_mailbox_id };
            (id, it.to_folder, use_of(&it.mailbox_id, it.folder)?)
        }
        _ => return Ok(()),
    };
    let kind = match (source, use_of(id, folder)?) {
        (special_use::JUNK, special_use::JUNK | special_use::TRASH) => return Ok(()),
        (special_use::JUNK, _) => OutgoingKind::Ham,
        (_, special_use::JUNK) => OutgoingKind::Spam,
        _ => return Ok(()),
    };
    let id = parse_mailbox_id(id)?;
    let emails: Vec<u64> = match outcome {
        Outcome::Appended(at) => [at.email_id].into(),
        Outcome::AppendedMany(done) => {
            (done.first.email_id..).take(done.messages as usize).collect()
        }
        Outcome::Transferred(done) => messages_in(transaction, id, folder, &done.target)?
            .iter()
            .map(|(_, it)| it.email)
            .collect(),
        _ => return Ok(()),
    };
    let mut mailbox = live_mailbox(transaction, id)?;
    for email in emails {
        // A later lesson about the same message replaces the earlier one.
        let key = keys::email(id, email);
        let digest = email::digest_of(&key, &transaction.need(&key)?)?;
        let key = keys::outgoing(id, &keys::first_half(&digest));
        if transaction.get::<OutboxRecord>(&key)?.is_none() {
            if u64::from(mailbox.lessons) >= limits::OUTGOING.max {
                continue;
            }
            mailbox.lessons += 1;
        }
        let (queued_ms, modseq) = (transaction.now_ms(), mailbox.highest_modseq);
        transaction.put(
            &key,
            &OutboxRecord { kind: kind.into(), email, queued_ms, modseq, ..Default::default() },
        );
    }
    transaction.update(&keys::mailbox(id), &mailbox);
    Ok(())
}
