//! Recoverable items: what was expunged and can be restored.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Millis};

use super::{Message, Page, Whereabouts, read, whereabouts};
use crate::keys::{self, table};
use crate::records::{EmailRecord, ItemRecord, MailboxRecord};
use crate::transaction::decode;
use crate::view::MailboxView;

const EMAILS_PER_SCAN: usize = 1_000;

/// An expunged message that can be restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Its number in the mailbox; greater ones were expunged later.
    pub id: u64,
    /// EMAILID.
    pub email_id: u64,
    /// The folder it was in, which may be gone.
    pub folder: u32,
    /// Its UID there.
    pub uid: u32,
    /// Bits of [`crate::flags`].
    pub system_flags: u32,
    /// In lower case.
    pub keywords: Vec<String>,
    /// RFC822.SIZE.
    pub size: u64,
    /// When it was expunged, since 1970.
    pub deleted: Millis,
    /// Who did it; empty is the owner, or whoever may do everything.
    pub deleted_by: String,
    /// When it may be removed for good; none while the mailbox is on hold.
    pub purge: Option<Millis>,
    /// BLAKE3 of its content.
    pub blake3: Bytes,
}

/// A page of recoverable items, oldest first.
pub fn list_items<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    after: Option<u64>,
    limit: usize,
) -> Result<Page<Item, u64>, V::Error> {
    let record: MailboxRecord = read(view, &keys::mailbox(mailbox))?.unwrap_or_default();
    let prefix = keys::of_mailbox(table::ITEM, mailbox);
    let from = after.map_or(prefix.clone(), |item| keys::after(&keys::item(mailbox, item)));
    let rows = view.scan(&from, &keys::end_of(&prefix), limit)?;
    let full = rows.len() == limit;
    let mut items = Vec::with_capacity(rows.len());
    for (key, value) in rows {
        let id = (mailbox, keys::last_u64(&key));
        items.push(item_of(view, id, decode(&key, &value)?, &record)?);
    }
    let next = if full { items.last().map(|item| item.id) } else { None };
    Ok(Page { items, next })
}

/// The IDs of those items whose message is in a folder: as a copy, or stored again since its expunge, as by a restore.
pub fn items_in_mailbox<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    items: &[Item],
) -> Result<BTreeSet<u64>, V::Error> {
    let is_stored =
        |email| whereabouts(view, mailbox, email).map(|it| matches!(it, Whereabouts::Stored(_)));
    let Some(since) = items.iter().map(|item| item.deleted).min() else {
        return Ok(BTreeSet::new());
    };
    let mut absent: BTreeSet<&Bytes> = items.iter().map(|item| &item.blake3).collect();
    let mut next = first_email_since(view, mailbox, since)?;
    while let emails @ [.., (last, _)] = &emails_from(view, mailbox, next, EMAILS_PER_SCAN)?[..] {
        for (id, email) in emails {
            if absent.contains(&email.blake3) && is_stored(*id)? {
                absent.remove(&email.blake3);
            }
        }
        next = last + 1;
    }
    let mut found = BTreeSet::new();
    for item in items {
        if !absent.contains(&item.blake3) || is_stored(item.email_id)? {
            found.insert(item.id);
        }
    }
    Ok(found)
}

/// Bisects, because a mailbox numbers its emails in the order of their arrival.
fn first_email_since<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    since: Millis,
) -> Result<u64, V::Error> {
    let record: MailboxRecord = read(view, &keys::mailbox(mailbox))?.unwrap_or_default();
    let (mut low, mut high) = (0, record.last_email + 1);
    while low < high {
        let middle = low.midpoint(high);
        match emails_from(view, mailbox, middle, 1)?.first() {
            Some((id, email)) if email.received_ms < since.0 => low = id + 1,
            _ => high = middle,
        }
    }
    Ok(low)
}

fn emails_from<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    first: u64,
    limit: usize,
) -> Result<Vec<(u64, EmailRecord)>, V::Error> {
    let end = keys::end_of(&keys::of_mailbox(table::EMAIL, mailbox));
    let rows = view.scan(&keys::email(mailbox, first), &end, limit)?;
    rows.iter().map(|(key, value)| Ok((keys::last_u64(key), decode(key, value)?))).collect()
}

/// A recoverable item: the folder that it left, and the message as it was there. `saved` is the time of its expunge.
pub fn get_item<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    item: u64,
) -> Result<Option<(u32, Message)>, V::Error> {
    let Some(item) = read::<ItemRecord, V>(view, &keys::item(mailbox, item))? else {
        return Ok(None);
    };
    let message = Message {
        uid: item.uid,
        email_id: item.email,
        modseq: 0,
        created_modseq: 0,
        system_flags: item.flags,
        keywords: item.keywords,
        saved: Millis(item.deleted_ms),
        size: item.size,
        pop3_id: String::new(),
    };
    Ok(Some((item.folder, message)))
}

fn item_of<V: MailboxView>(
    view: &V,
    (mailbox, id): (MailboxId, u64),
    record: ItemRecord,
    owner: &MailboxRecord,
) -> Result<Item, V::Error> {
    let settings = owner.settings();
    let email: Option<EmailRecord> = read(view, &keys::email(mailbox, record.email))?;
    let purge_ms = record.deleted_ms.saturating_add(settings.retention_ms);
    Ok(Item {
        id,
        email_id: record.email,
        folder: record.folder,
        uid: record.uid,
        system_flags: record.flags,
        keywords: record.keywords.iter().map(|keyword| keyword.to_ascii_lowercase()).collect(),
        size: record.size,
        deleted: Millis(record.deleted_ms),
        deleted_by: record.deleted_by,
        purge: if settings.litigation_hold { None } else { Some(Millis(purge_ms)) },
        blake3: email.unwrap_or_default().blake3,
    })
}
