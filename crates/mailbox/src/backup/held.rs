//! Messages that a holding mailbox has received while the real one was being restored.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::Damage;
use super::row::{self, Record};
use crate::apply::INBOX;
use crate::command::{CommonPast, Content, MergeEmail, OldPlacement, id_bytes};
use crate::keys::{self, table};
use crate::records::{EmailRecord, MessageRecord};
use crate::transaction::decode;
use crate::view::MailboxView;

/// A message of a holding mailbox. Such a mailbox only takes deliveries, so the message has never been changed.
#[derive(Debug, Clone, PartialEq)]
pub struct HeldMessage {
    /// Its email id in the holding mailbox. Ids ascend in the order of arrival.
    pub id: u64,
    /// Its record there.
    pub email: EmailRecord,
    /// The flags that it was delivered with.
    pub flags: u32,
}

impl HeldMessage {
    /// Reads a saved email row of a holding mailbox.
    pub fn of_row(id: MailboxId, (key, value): (&[u8], &[u8]), flags: u32) -> Result<Self, Damage> {
        match row::read(id, key, value)? {
            Record::Email(email) => Ok(Self { id: keys::last_u64(key), email: *email, flags }),
            _ => Err(Damage::row(key, "it is not the row of an email")),
        }
    }

    /// The message with its uncompressed body, which the caller has verified.
    pub fn content(&self, body: Bytes) -> Content {
        Content { body, ..self.email.clone().into() }
    }

    /// The command that stores the message in the INBOX of the restored mailbox, exactly once and whatever the quota.
    ///
    /// `holding_created_ms` identifies the holding mailbox. The two mailboxes have no common past, so it takes the
    /// place of one: a merge remembers emails by that value and their id, and a second restore starts again at id 1.
    pub fn merge(&self, into: MailboxId, holding_created_ms: u64, content: Content) -> MergeEmail {
        let inbox = OldPlacement { folder: INBOX, flags: self.flags, ..OldPlacement::default() };
        MergeEmail {
            mailbox_id: id_bytes(into),
            common: CommonPast { modseq: holding_created_ms, last_email: 0 },
            email: self.id,
            changed: 1,
            placements: alloc::vec![inbox],
            is_untouched: true,
            blake3: self.email.blake3.clone(),
            delivery_id: self.email.delivery_id.clone(),
            sender: self.email.sender.clone(),
            internal_date_ms: self.email.internal_date_ms,
            received_ms: self.email.received_ms,
            content: Some(content),
            ..MergeEmail::default()
        }
    }
}

/// Up to `limit` messages of a holding mailbox in the order of their arrival, starting after the email id `after`.
pub fn held_messages<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    after: u64,
    limit: usize,
) -> Result<Vec<HeldMessage>, V::Error> {
    let from = keys::after(&keys::email(mailbox, after));
    let to = keys::end_of(&keys::of_mailbox(table::EMAIL, mailbox));
    let mut held = Vec::new();
    for (key, value) in view.scan(&from, &to, limit)? {
        let email: EmailRecord = decode(&key, &value)?;
        let mut flags = 0;
        if let Some(at) = email.placements.first() {
            let key = keys::message(mailbox, at.folder, at.uid);
            flags = decode::<MessageRecord>(&key, &view.get(&key)?.unwrap_or_default())?.flags;
        }
        held.push(HeldMessage { id: keys::last_u64(&key), email, flags });
    }
    Ok(held)
}
