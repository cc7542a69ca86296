//! Finds the emails that a mailbox has stored since a loss, and that may have the body of an old copy's email.
//!
//! No index leads from a body to its emails, because every append would pay for it. A merge that needs one records it
//! instead, for the emails behind the first page. It reads each of them once.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::Result;
use crate::command::{BODIES_IDENTIFY, MergeEmail};
use crate::keys::{self, table};
use crate::limits;
use crate::records::{EmailRecord, MergedRecord};
use crate::transaction::Transaction;
use crate::view::MailboxView;

const PAGE: usize = limits::MESSAGES_PER_COMMAND.max as usize;

/// The candidates with their IDs, the oldest first.
pub(super) fn candidates<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox: MailboxId,
    old: &MergeEmail,
) -> Result<Vec<(u64, EmailRecord)>, V> {
    let mut found = page_after(transaction, mailbox, old.common.last_email)?;
    // Without a common past, as in a join, the whole mailbox would have to be recorded.
    if found.len() < PAGE || old.common.modseq == 0 || transaction.version < BODIES_IDENTIFY {
        return Ok(found);
    }
    let branch = Branch { mailbox, parting: old.common.modseq };
    branch.record(transaction, found[PAGE - 1].0)?;
    let count =
        transaction.get::<MergedRecord>(&branch.key(&old.blake3, 0))?.unwrap_or_default().id;
    for number in 1..=count {
        let id = transaction.need::<MergedRecord>(&branch.key(&old.blake3, number))?.id;
        found.extend(transaction.get(&keys::email(mailbox, id))?.map(|email| (id, email)));
    }
    Ok(found)
}

fn page_after<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox: MailboxId,
    email: u64,
) -> Result<Vec<(u64, EmailRecord)>, V> {
    let from = keys::after(&keys::email(mailbox, email));
    let to = keys::end_of(&keys::of_mailbox(table::EMAIL, mailbox));
    let page = transaction.scan::<EmailRecord>(&from, &to, PAGE)?;
    Ok(page.into_iter().map(|(key, email)| (keys::last_u64(&key), email)).collect())
}

/// A mailbox since the mod-sequence at which an old copy parted from it.
struct Branch {
    mailbox: MailboxId,
    parting: u64,
}

impl Branch {
    /// Row 0 of a body counts its emails, and the following rows name them. That of no body names the last email read.
    fn key(&self, body: &[u8], number: u64) -> Bytes {
        let numbers = [self.parting, number].map(u64::to_be_bytes).concat();
        keys::merged(self.mailbox, &[b"twin", &numbers, body])
    }

    /// Records the appended emails behind `first_page` that are not recorded yet.
    fn record<V: MailboxView>(
        &self,
        transaction: &mut Transaction<'_, V>,
        first_page: u64,
    ) -> Result<(), V> {
        let row = |id| MergedRecord { id, ..MergedRecord::default() };
        let progress = self.key(&[], 0);
        let mut last = transaction.get::<MergedRecord>(&progress)?.map_or(first_page, |it| it.id);
        loop {
            let page = page_after(transaction, self.mailbox, last)?;
            let Some((end, _)) = page.last() else { return Ok(()) };
            last = *end;
            transaction.put(&progress, &row(last));
            for (id, email) in page.iter().filter(|(_, email)| email.delivery_id.is_empty()) {
                let counter = self.key(&email.blake3, 0);
                let count = transaction.get::<MergedRecord>(&counter)?.unwrap_or_default().id + 1;
                transaction.put(&counter, &row(count));
                let numbered = self.key(&email.blake3, count);
                transaction.get::<MergedRecord>(&numbered)?;
                transaction.put(&numbered, &row(*id));
            }
        }
    }
}
