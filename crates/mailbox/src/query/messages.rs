//! Messages: pages of UIDs with their flags, and the content of one.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Millis};

use super::{Folder, Page, read};
use crate::apply::stored_at;
use crate::command::UidRange;
use crate::keys::{self, BodyDigest};
use crate::lost_numbers;
use crate::records::{DeliveryRecord, EmailRecord, KeywordTable, MessageRecord, Placement};
use crate::response::StoredAt;
use crate::transaction::decode;
use crate::view::{Fault, MailboxView};

/// Rows read at a time.
const ROWS_PER_SCAN: usize = 256;
/// Rows that one page may look at, however few of them match.
const ROWS_PER_PAGE: usize = 10_000;

/// A message in its folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Message {
    /// UID.
    pub uid: u32,
    /// EMAILID: its content, shared by all copies of it.
    pub email_id: u64,
    /// MODSEQ: its last change, or the last jump of its mailbox.
    pub modseq: u64,
    /// The mod-sequence at which it came into this folder.
    pub created_modseq: u64,
    /// Bits of [`crate::flags`].
    pub system_flags: u32,
    /// In their first spelling.
    pub keywords: Vec<String>,
    /// SAVEDATE, since 1970.
    pub saved: Millis,
    /// RFC822.SIZE.
    pub size: u64,
    /// Empty unless it was imported with a POP3 ID that does not follow from its UID.
    pub pop3_id: String,
}

/// A message's content, without the body itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Email {
    /// EMAILID.
    pub id: u64,
    /// Where it stands.
    pub placements: Vec<Placement>,
    /// BLAKE3 of the body.
    pub digest: BodyDigest,
    /// CRC-32 of the body.
    pub crc32: u32,
    /// Bytes of the body.
    pub size: u64,
    /// INTERNALDATE, since 1970.
    pub internal_date: Millis,
    /// When the database took it, since 1970.
    pub received: Millis,
    /// The envelope's sender; empty when it was appended, or a bounce.
    pub sender: String,
    /// The delivery id that brought it; empty when it was appended.
    pub delivery_id: String,
    /// `Message-ID`.
    pub message_id: String,
    /// What groups messages into threads.
    pub thread_key: Bytes,
    /// ENVELOPE, as the proposer gave it.
    pub envelope: Bytes,
    /// BODYSTRUCTURE, as the proposer gave it.
    pub body_structure: Bytes,
    /// PREVIEW.
    pub preview: String,
    /// THREADID: the email that began the thread (RFC 8474 5.2).
    pub thread_id: u64,
    /// Where the content was first: its mailbox and id there. A copy keeps its EMAILID over
    /// mailboxes (RFC 8474 5.1), so this is what is shown.
    pub origin: Option<(MailboxId, u64)>,
}

/// Which messages of a folder.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MessageFilter {
    /// Their UIDs; empty means all.
    pub uids: Vec<UidRange>,
    /// Changed after this mod-sequence; 0 means all (CHANGEDSINCE, RFC 7162 3.1.4.1).
    pub changed_since: u64,
    /// With all of these flags.
    pub with_flags: u32,
    /// With none of these flags.
    pub without_flags: u32,
}

impl MessageFilter {
    /// Whether a row of the message table is asked for.
    pub fn matches(&self, uid: u32, record: &MessageRecord) -> bool {
        record.modseq > self.changed_since
            && record.flags & self.with_flags == self.with_flags
            && record.flags & self.without_flags == 0
            && (self.uids.is_empty() || self.uids.iter().any(|range| contains(range, uid)))
    }

    /// The smallest range that holds all UIDs asked for.
    pub(super) fn bounds(&self) -> (u32, u32) {
        let ends = self.uids.iter().flat_map(|range| [range.first, range.last]);
        (ends.clone().min().unwrap_or(1), ends.max().unwrap_or(u32::MAX))
    }
}

fn contains(range: &UidRange, uid: u32) -> bool {
    (range.first.min(range.last)..=range.first.max(range.last)).contains(&uid)
}

/// A page of a folder's messages by UID. Looks at a bounded number of rows, so a page of a narrow
/// filter may be short and still name a next one.
pub fn list_messages<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: u32,
    filter: &MessageFilter,
    after: Option<u32>,
    limit: usize,
) -> Result<Page<Message, u32>, V::Error> {
    let keywords = keyword_table(view, mailbox, folder)?;
    let floor = lost_numbers::floor(view, mailbox)?;
    let (first, last) = filter.bounds();
    let mut from = keys::message(mailbox, folder, first);
    if let Some(uid) = after.filter(|uid| *uid >= first) {
        from = keys::after(&keys::message(mailbox, folder, uid));
    }
    let to = keys::after(&keys::message(mailbox, folder, last));
    let mut items = Vec::new();
    let mut looked_at = 0;
    while from < to {
        let rows = view.scan(&from, &to, ROWS_PER_SCAN)?;
        let full = rows.len() == ROWS_PER_SCAN;
        for (key, value) in rows {
            let uid = keys::last_u32(&key);
            let record = as_reported(decode(&key, &value)?, floor);
            looked_at += 1;
            if filter.matches(uid, &record) {
                items.push(message_of(uid, &record, &keywords));
            }
            if items.len() >= limit || looked_at >= ROWS_PER_PAGE {
                return Ok(Page { items, next: Some(uid) });
            }
            from = keys::after(&key);
        }
        if !full {
            break;
        }
    }
    Ok(Page { items, next: None })
}

/// All UIDs of a folder as ascending ranges. The counters tell where the rest has no gap.
pub fn uid_ranges<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: &Folder,
) -> Result<Vec<(u32, u32)>, V::Error> {
    let key = |uid| keys::message(mailbox, folder.id, uid);
    let (mut ranges, mut next, mut left) = (Vec::<(u32, u32)>::new(), 1, folder.exists);
    let mut add = |first, last| match ranges.last_mut() {
        Some((_, end)) if *end + 1 == first => *end = last,
        _ => ranges.push((first, last)),
    };
    while left > 0 {
        if folder.uid_next - next == left {
            add(next, folder.uid_next - 1);
            break;
        }
        let rows =
            view.scan(&key(next), &key(folder.uid_next), (left as usize).min(4 * ROWS_PER_SCAN))?;
        if rows.is_empty() {
            break;
        }
        for uid in rows.iter().map(|(key, _)| keys::last_u32(key)) {
            add(uid, uid);
            (next, left) = (uid + 1, left - 1);
        }
    }
    Ok(ranges)
}

/// The keywords that a folder knows, whether or not a message still has them.
pub fn list_keywords<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: u32,
) -> Result<Vec<String>, V::Error> {
    Ok(keyword_table(view, mailbox, folder)?.into_known())
}

/// One message.
pub fn get_message<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: u32,
    uid: u32,
) -> Result<Option<Message>, V::Error> {
    Ok(get_messages(view, mailbox, folder, [uid])?.pop())
}

/// Those of these messages that exist, in the given order.
pub fn get_messages<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: u32,
    uids: impl IntoIterator<Item = u32>,
) -> Result<Vec<Message>, V::Error> {
    let mut records = Vec::new();
    for uid in uids {
        let record = read::<MessageRecord, V>(view, &keys::message(mailbox, folder, uid))?;
        records.extend(record.map(|record| (uid, record)));
    }
    let keywords = match records.iter().any(|(_, record)| record.keywords() != 0) {
        true => keyword_table(view, mailbox, folder)?,
        false => KeywordTable::default(),
    };
    let floor = if records.is_empty() { 0 } else { lost_numbers::floor(view, mailbox)? };
    let message = |(uid, record)| message_of(uid, &as_reported(record, floor), &keywords);
    Ok(records.into_iter().map(message).collect())
}

/// A jump counts as a change of every message, so that a message's MODSEQ never decreases (RFC 7162 3.1) and
/// CHANGEDSINCE corrects the flags that a client saw in a lost branch (3.1.4.1).
pub(super) fn as_reported(record: MessageRecord, floor: u64) -> MessageRecord {
    MessageRecord { modseq: record.modseq.max(floor), ..record }
}

pub(super) fn keyword_table<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: u32,
) -> Result<KeywordTable, V::Error> {
    Ok(read(view, &keys::keywords(mailbox, folder))?.unwrap_or_default())
}

pub(super) fn message_of(uid: u32, record: &MessageRecord, keywords: &KeywordTable) -> Message {
    Message {
        uid,
        email_id: record.email,
        modseq: record.modseq,
        created_modseq: record.created_modseq,
        system_flags: record.flags,
        keywords: keywords.names_of(record.keywords()),
        saved: Millis(record.saved_ms),
        size: record.size,
        pop3_id: record.pop3_id.clone(),
    }
}

/// A message's content record; the body is behind [`super::body_rows`].
pub fn get_email<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    email: u64,
) -> Result<Option<Email>, V::Error> {
    let key = keys::email(mailbox, email);
    let Some(record) = read::<EmailRecord, V>(view, &key)? else {
        return Ok(None);
    };
    let digest = need_digest(&key, &record)?;
    Ok(Some(Email {
        id: email,
        placements: record.placements,
        digest,
        crc32: record.crc32,
        size: record.size,
        internal_date: Millis(record.internal_date_ms),
        received: Millis(record.received_ms),
        sender: record.sender,
        delivery_id: record.delivery_id,
        message_id: record.message_id,
        thread_key: record.thread_key,
        envelope: record.envelope,
        body_structure: record.body_structure,
        preview: record.preview,
        thread_id: if record.thread == 0 { email } else { record.thread },
        origin: MailboxId::from_slice(&record.origin_mailbox).map(|id| (id, record.origin_email)),
    }))
}

fn need_digest(key: &[u8], record: &EmailRecord) -> Result<BodyDigest, Fault> {
    let digest = BodyDigest::try_from(record.blake3.as_ref());
    digest.map_err(|_| Fault::damaged(key, "its digest is not 32 bytes"))
}

/// Where a delivery id was stored, if this mailbox remembers it: the answer to "did my mail
/// arrive?", from a snapshot.
pub fn find_delivery<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    delivery_id: &str,
) -> Result<Option<StoredAt>, V::Error> {
    let key = keys::delivery(mailbox, &keys::hash_id(delivery_id));
    let record: Option<DeliveryRecord> = read(view, &key)?;
    Ok(record.map(|record| stored_at(&record)))
}
