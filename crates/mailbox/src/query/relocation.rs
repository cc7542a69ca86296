//! What has to be sent to another database for a mailbox to move there.
//!
//! First all rows as they are while mail flows, then, of a later view, those that have changed since: the
//! mailbox stands still for as long as these take.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Mutant};

use super::Body;
use crate::command::{AdoptRows, AdoptedRow, StageChunk};
use crate::keys::{self, table};
use crate::limits;
use crate::records::EmailRecord;
use crate::transaction::decode;
use crate::view::{MailboxView, Row};

/// Bytes of one command: as many as the largest chunk of a body has.
const PART_BYTES: usize = limits::BODY_CHUNK_BYTES.max as usize;

/// Some rows that changed, and where the next ones begin.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangedRows {
    /// In the order of their keys.
    pub rows: Vec<AdoptedRow>,
    /// Give it as `from` for the next ones; none when these were the last. There may be more although
    /// `rows` is empty.
    pub next: Option<Bytes>,
}

/// Rows of a mailbox that differ between two views, from a key on; without an earlier view all of them. The
/// mailbox's own record is not among them. Looks at `limit` rows of each view.
pub fn changed_rows<V: MailboxView>(
    before: Option<&V>,
    now: &V,
    mailbox: MailboxId,
    from: Option<Bytes>,
    limit: usize,
) -> Result<ChangedRows, V::Error> {
    let tables = keys::OF_MAILBOXES.into_iter().filter(|table| {
        *table != table::MAILBOX
            && (*table != table::SUBSCRIBED_NAME || !Mutant::MoveSkipsTable.planted())
    });
    for table in tables {
        let prefix = keys::of_mailbox(table, mailbox);
        let end = keys::end_of(&prefix);
        let begin = match &from {
            Some(from) if *from >= end => continue,
            Some(from) if *from > prefix => from.clone(),
            _ => prefix,
        };
        let mut new = now.scan(&begin, &end, limit)?;
        let mut old = before.map_or(Ok(Vec::new()), |before| before.scan(&begin, &end, limit))?;
        // Behind the last row of a view that was cut, nothing can be said.
        let cut = |rows: &Vec<Row>| {
            rows.last().filter(|_| rows.len() == limit).map(|(key, _)| keys::after(key))
        };
        let next = cut(&new).into_iter().chain(cut(&old)).min();
        if let Some(next) = &next {
            new.retain(|(key, _)| key < next);
            old.retain(|(key, _)| key < next);
        }
        let rows = differing(old, new);
        if next.is_some() || !rows.is_empty() {
            return Ok(ChangedRows { rows, next: Some(next.unwrap_or(end)) });
        }
    }
    Ok(ChangedRows::default())
}

/// Both in the order of their keys.
fn differing(old: Vec<Row>, new: Vec<Row>) -> Vec<AdoptedRow> {
    let mut rows = Vec::new();
    let mut old = old.into_iter().peekable();
    for (key, value) in new {
        while let Some((gone, _)) = old.next_if(|(other, _)| *other < key) {
            rows.push(AdoptedRow { key: gone, value: None });
        }
        if old.next_if(|(other, _)| *other == key).is_none_or(|(_, before)| before != value) {
            rows.push(AdoptedRow { key, value: Some(value) });
        }
    }
    rows.extend(old.map(|(key, _)| AdoptedRow { key, value: None }));
    rows
}

/// Rows on their way to the other database, with the bodies that they refer to.
#[derive(Debug, Clone, Default)]
pub struct Shipment {
    rows: VecDeque<AdoptedRow>,
    /// Of the first row's body, the chunk that comes next.
    chunk: u32,
}

impl Shipment {
    /// Of these rows.
    pub fn of(rows: Vec<AdoptedRow>) -> Self {
        Self { rows: rows.into(), chunk: 0 }
    }

    /// As many as fit one command, as they are in `view`; none: all were sent.
    pub fn next<V: MailboxView>(&mut self, view: &V) -> Result<Option<AdoptRows>, V::Error> {
        let (mut part, mut bytes) = (AdoptRows::default(), 0);
        while let Some(row) = self.rows.front() {
            let chunk = body_chunk(view, row, self.chunk)?;
            let more = match &chunk {
                Some(chunk) => chunk.stored_bytes() as usize,
                None => row.key.len() + row.value.as_ref().map_or(0, Bytes::len),
            };
            if bytes > 0 && bytes + more > PART_BYTES {
                return Ok(Some(part));
            }
            bytes += more;
            match chunk {
                Some(chunk) => {
                    part.bodies.push(chunk);
                    self.chunk += 1;
                }
                None => {
                    part.rows.extend(self.rows.pop_front());
                    self.chunk = 0;
                }
            }
        }
        Ok((bytes > 0).then_some(part))
    }
}

/// A chunk of the body that a row refers to; none where the row has no body, or the body no such chunk.
fn body_chunk<V: MailboxView>(
    view: &V,
    row: &AdoptedRow,
    chunk: u32,
) -> Result<Option<StageChunk>, V::Error> {
    let value = row.value.as_ref().filter(|_| row.key.first() == Some(&table::EMAIL));
    let Some(value) = value else { return Ok(None) };
    let email: EmailRecord = decode(&row.key, value)?;
    let Ok(digest) = keys::BodyDigest::try_from(email.blake3.as_ref()) else { return Ok(None) };
    let body = Body::of(view, digest)?;
    if chunk >= body.chunks() {
        return Ok(None);
    }
    body.read_chunk(view, chunk).map(Some)
}
