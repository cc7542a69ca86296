//! A mailbox as a backup sees it: the rows of [`keys::OF_MAILBOXES`], and the bodies that they reference.
//!
//! | Item | Purpose |
//! | --- | --- |
//! | [`mailbox_of`], [`owner_of`], [`body_of`], [`state_of`] | interpret a single row |
//! | [`RowSum`] | the digest of a mailbox's rows, which can be updated row by row |
//! | [`page`], [`sum`], [`next_mailbox`] | read mailboxes from a copy |
//! | [`check_row`], [`Checker`], [`check`] | verify rows before a database adopts them |
//! | [`Counters`] | the highest numbers that a mailbox has ever assigned |
//! | [`prepare`], [`empty`], [`jump_distance`] | produce the rows that a restore sends |
//! | [`HeldMessage`], [`held_messages`] | transfer what a holding mailbox has received |

mod counters;
mod held;
mod preparation;
mod row;
mod structure;

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;
use prost::Message;
use thiserror::Error;

pub use counters::Counters;
pub use held::{HeldMessage, held_messages};
pub use preparation::{Preparation, Prepared, empty, jump_distance, prepare, restored};
pub use row::check_row;
pub use structure::{Checker, Summary, check};

use crate::digest::{Digest, RowHasher};
use crate::keys::{self, BodyDigest, table};
use crate::records::{EmailRecord, MailboxRecord};
use crate::view::{Fault, MailboxView, Row};

/// The rows that [`sum`] reads at a time.
const ROWS_PER_SCAN: usize = 1_000;

/// Why rows cannot be those of a mailbox.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Damage {
    /// One row is invalid, or contradicts an earlier one.
    #[error("row {key} is invalid: {detail}")]
    Row {
        /// The key, in hexadecimal.
        key: String,
        /// What is wrong with the row.
        detail: String,
    },
    /// The rows do not fit together, usually because one is missing.
    #[error("the rows of the mailbox are inconsistent: {0}")]
    Structure(&'static str),
}

impl Damage {
    fn row(key: &[u8], detail: impl Into<String>) -> Self {
        Fault::damaged(key, detail).into()
    }
}

impl From<Fault> for Damage {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::DamagedRecord { key, detail } => Self::Row { key, detail },
            Fault::UnknownCommand { detail } => Self::Row { key: String::new(), detail },
        }
    }
}

fn decode<R: Message + Default>(key: &[u8], value: &[u8]) -> Result<R, Damage> {
    Ok(crate::transaction::decode(key, value)?)
}

/// The mailbox that a key belongs to; `None` for the keys that a backup does not save.
pub fn mailbox_of(key: &[u8]) -> Option<MailboxId> {
    let (table, rest) = key.split_first()?;
    let id = rest.first_chunk::<16>().filter(|_| keys::OF_MAILBOXES.contains(table))?;
    Some(MailboxId(*id))
}

/// The mailbox of a row that a node has sent for a backup. A newer node may have tables that this release does not
/// know. Their keys also begin with the mailbox, and their rows are saved unchanged.
pub fn owner_of(key: &[u8]) -> Option<MailboxId> {
    match key.split_first()? {
        (table, rest) if !table::ALL.contains(table) => rest.first_chunk().copied().map(MailboxId),
        _ => mailbox_of(key),
    }
}

/// The body of a message, as its email row describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BodyReference {
    /// The BLAKE3 hash of the whole, uncompressed body.
    pub digest: BodyDigest,
    /// Its length in bytes, which may be 0.
    pub size: u64,
    /// Its CRC-32.
    pub crc32: u32,
}

/// The fields of an [`EmailRecord`] that describe its body. Decoding skips the others, which are much larger.
#[derive(Message)]
struct BodyFields {
    #[prost(bytes = "vec", tag = "2")]
    blake3: Vec<u8>,
    #[prost(uint64, tag = "3")]
    size: u64,
    #[prost(uint32, tag = "4")]
    crc32: u32,
}

/// The body that a row references. Only the rows of [`EmailRecord`]s reference one, and several may share it.
pub fn body_of(key: &[u8], value: &[u8]) -> Result<Option<BodyReference>, Damage> {
    if key.first() != Some(&table::EMAIL) {
        return Ok(None);
    }
    let BodyFields { blake3, size, crc32 } = decode(key, value)?;
    let digest =
        blake3.try_into().map_err(|_| Damage::row(key, "its hash is not 32 bytes long"))?;
    Ok(Some(BodyReference { digest, size, crc32 }))
}

fn body_of_email(key: &[u8], email: &EmailRecord) -> Result<BodyDigest, Damage> {
    email.blake3.as_ref().try_into().map_err(|_| Damage::row(key, "its hash is not 32 bytes long"))
}

/// What a database holds of a mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The mailbox is complete. It may be sealed for a move that has not finished.
    Live,
    /// The mailbox is complete, and can be undeleted.
    Deleted,
    /// A move or a restore is still bringing its rows.
    Arriving,
    /// The mailbox lives in another database now.
    MovedAway,
    /// Some of its rows have been removed.
    Purging,
}

impl State {
    /// Whether these rows may be saved and restored.
    pub fn is_complete(self) -> bool {
        matches!(self, Self::Live | Self::Deleted)
    }
}

/// The state of a mailbox, from the row at [`keys::mailbox`].
pub fn state_of(record: &MailboxRecord) -> State {
    match record.deleted_ms {
        _ if record.is_going => State::Purging,
        _ if record.is_arriving => State::Arriving,
        None => State::Live,
        Some(_) if record.moving_to != 0 => State::MovedAway,
        Some(_) => State::Deleted,
    }
}

/// The digest of a mailbox's rows: the sum modulo 2^128 of XXH3-128 of each key and value, in any order. It covers
/// every table of [`keys::OF_MAILBOXES`], including the mailbox's own record and its lost numbers. Repositories
/// store it, so it must never change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct RowSum(u128);

impl RowSum {
    /// The sum of these rows.
    pub fn of<K: AsRef<[u8]>, V: AsRef<[u8]>>(rows: impl IntoIterator<Item = (K, V)>) -> Self {
        let mut hasher = RowHasher::default();
        let hashes = rows.into_iter().map(|(key, value)| hasher.row(key.as_ref(), value.as_ref()));
        Self(hashes.fold(0, u128::wrapping_add))
    }

    /// Continues from a stored digest.
    pub fn from_digest(digest: Digest) -> Self {
        Self(u128::from_be_bytes(digest))
    }

    /// Includes a row.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(RowHasher::default().row(key, value));
    }

    /// Removes a row that was included with this value.
    pub fn subtract(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(RowHasher::default().row(key, value));
    }

    /// The form that is stored and sent. It is all zeros for no rows.
    pub fn digest(self) -> Digest {
        self.0.to_be_bytes()
    }
}

/// The first mailbox after the given one that has a record in this copy, in any [`State`].
pub fn next_mailbox<V: MailboxView>(
    view: &V,
    after: Option<MailboxId>,
) -> Result<Option<MailboxId>, V::Error> {
    let all = Bytes::from_static(&[table::MAILBOX]);
    let from = after.map_or_else(|| all.clone(), |id| keys::after(&keys::mailbox(id)));
    let first = view.scan(&from, &keys::end_of(&all), 1)?.pop();
    Ok(first.and_then(|(key, _)| mailbox_of(&key)))
}

/// Up to `limit` rows of a mailbox in the order of their keys, starting after the key `after`, which is empty for the
/// first page. The mailbox's own record comes first. Only the last page has fewer than `limit` rows.
pub fn page<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    after: &[u8],
    limit: usize,
) -> Result<Vec<Row>, V::Error> {
    let (mut rows, next) = (Vec::new(), keys::after(after));
    for table in keys::OF_MAILBOXES {
        let prefix = keys::of_mailbox(table, mailbox);
        let end = keys::end_of(&prefix);
        if rows.len() < limit && next < end {
            rows.extend(view.scan((&prefix).max(&next), &end, limit - rows.len())?);
        }
    }
    Ok(rows)
}

/// The digest of a mailbox in this copy, and the number of its rows. It reads all of them.
pub fn sum<V: MailboxView>(view: &V, mailbox: MailboxId) -> Result<(RowSum, u64), V::Error> {
    let (mut sum, mut count, mut after) = (0_u128, 0, Bytes::new());
    loop {
        let mut rows = page(view, mailbox, &after, ROWS_PER_SCAN)?;
        sum = sum.wrapping_add(RowSum::of(rows.iter().map(|(key, value)| (key, value))).0);
        count += rows.len() as u64;
        let is_last = rows.len() < ROWS_PER_SCAN;
        match rows.pop() {
            Some((key, _)) if !is_last => after = key,
            _ => return Ok((RowSum(sum), count)),
        }
    }
}

/// The record of a mailbox, on litigation hold.
pub fn on_hold(mailbox: MailboxId, record: &[u8]) -> Result<Bytes, Damage> {
    let mut record: MailboxRecord = decode(&keys::mailbox(mailbox), record)?;
    record.settings.get_or_insert_default().litigation_hold = true;
    Ok(record.encode_to_vec().into())
}

/// The record of a mailbox that arrives in a database, marked so that the sweep spares its live folders. The database
/// may have held a later state of the mailbox, in which they were deleted.
pub fn guarded(mailbox: MailboxId, record: &[u8]) -> Result<Bytes, Damage> {
    let record: MailboxRecord = decode(&keys::mailbox(mailbox), record)?;
    Ok(MailboxRecord { from_backup: true, ..record }.encode_to_vec().into())
}
