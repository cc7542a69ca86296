//! Makes emails, the records of bodies and the rows of bodies agree.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{Millis, Write, gap, probe};

use super::{GRACE_MS, Losses, SalvageStore, each_row, each_row_between, mailbox_in, put, read};
use crate::keys::{self, BodyDigest, Due, table};
use crate::records::{BodyRecord, EmailRecord, Marker, QueueRecord, ShadowRecord, body_chunks};
use crate::transaction::decode;
use crate::view::Fault;

/// Rows of bodies are large.
const PAGE_ROWS: usize = 8;

/// The digest in the key of a body's record.
pub(super) fn digest_in(key: &[u8]) -> Result<BodyDigest, Fault> {
    key[1..].try_into().map_err(|_| Fault::damaged(key, "its key is no digest"))
}

fn digest_of(key: &[u8], email: &EmailRecord) -> Result<BodyDigest, Fault> {
    email.blake3[..].try_into().map_err(|_| Fault::damaged(key, "its body has no digest"))
}

pub(super) fn stored_bytes(body: &BodyRecord, row: u32) -> u64 {
    body.compressed_bytes(row).unwrap_or(body.row_bytes(row))
}

/// Gives every email's body a record with the right number of references, and lets the other bodies expire. The counts
/// are kept in the rows, because a database has too many bodies for memory.
pub(super) fn count_references<S: SalvageStore>(store: &S, now: Millis) -> Result<(), S::Error> {
    each_row(store, &[table::BODY_RECORD], |key, value| {
        let body = BodyRecord { references: 0, ..decode(&key, &value)? };
        store.write(vec![put(key, &body)])
    })?;
    each_row(store, &[table::EMAIL], |key, value| {
        let email: EmailRecord = decode(&key, &value)?;
        let digest = digest_of(&key, &email)?;
        let mut body = match read(store, &keys::body_record(&digest))? {
            Some(body) => body,
            None => new_record(store, &digest, &email)?,
        };
        if !body.is_whole() {
            body.chunks = body_chunks(body.size);
        }
        (body.references, body.due_ms) = (body.references + 1, None);
        store.write(vec![put(keys::body_record(&digest), &body)])
    })?;
    count_shadows(store, now)?;
    each_row(store, &[table::BODY_RECORD], |key, value| {
        let mut body: BodyRecord = decode(&key, &value)?;
        if body.references > 0 {
            return Ok(());
        }
        let due =
            keys::due(*body.due_ms.get_or_insert(now.0 + GRACE_MS), &Due::Body(digest_in(&key)?));
        store.write(vec![put(key, &body), put(due, &Marker {})])
    })?;
    each_row(store, &[table::DUE], |key, _| {
        let Some((due_ms, Due::Body(digest))) = keys::parse_due(&key) else { return Ok(()) };
        match read::<BodyRecord, _>(store, &keys::body_record(&digest))? {
            Some(body) if body.due_ms == Some(due_ms) => Ok(()),
            _ => store.write(vec![Write::Delete { key }]),
        }
    })
}

/// Counts the references and the queues of the spool again. A shadow whose body has no whole record is removed, and
/// its server stores it again if it still has the message.
fn count_shadows<S: SalvageStore>(store: &S, now: Millis) -> Result<(), S::Error> {
    each_row(store, &[table::QUEUE], |key, value| {
        let queue = QueueRecord { messages: 0, bytes: 0, ceded: 0, ..decode(&key, &value)? };
        store.write(vec![put(key, &queue)])
    })?;
    each_row(store, &[table::SHADOW], |key, value| {
        let shadow: ShadowRecord = decode(&key, &value)?;
        let Some(id) = key[1..].first_chunk() else {
            return store.write(vec![Write::Delete { key }]);
        };
        let unknown = QueueRecord { heard_ms: now.0, heard_since_ms: now.0, ..Default::default() };
        let mut queue = read(store, &keys::queue(id))?.unwrap_or(unknown);
        if key.starts_with(&keys::shadows(id, true)) {
            queue.ceded += 1;
            return store.write(vec![put(keys::queue(id), &queue)]);
        }
        let body_key = keys::body_record(&shadow.blake3[..].try_into().unwrap_or_default());
        let Some(body) = read(store, &body_key)?.filter(BodyRecord::is_whole) else {
            return store.write(vec![Write::Delete { key }]);
        };
        queue.messages += 1;
        queue.bytes += shadow.size;
        let body = BodyRecord { references: body.references + 1, due_ms: None, ..body };
        store.write(vec![put(keys::queue(id), &queue), put(body_key, &body)])
    })
}

/// [`mark_gaps`] finds out which of its rows are compressed.
fn new_record<S: SalvageStore>(
    store: &S,
    digest: &BodyDigest,
    email: &EmailRecord,
) -> Result<BodyRecord, S::Error> {
    let has = |row| -> Result<bool, S::Error> {
        let in_form = |is_compressed| store.get(&keys::body_in_form(digest, row, is_compressed));
        Ok(in_form(false)?.is_some() || in_form(true)?.is_some())
    };
    let chunks = body_chunks(email.size);
    let is_staged = chunks > 1 && (has(1)? || !has(0)?);
    let chunks = if is_staged { chunks } else { 0 };
    Ok(BodyRecord { size: email.size, crc32: email.crc32, chunks, ..BodyRecord::default() })
}

/// Leaves exactly the rows that the records of bodies name, and counts the emails whose bodies have a gap.
pub(super) fn mark_gaps<S: SalvageStore>(store: &S, losses: &mut Losses) -> Result<(), S::Error> {
    let (mut from, mut bad) = (Bytes::from_static(&[table::BODY]), BTreeSet::new());
    each_row(store, &[table::BODY_RECORD], |key, value| {
        let digest = digest_in(&key)?;
        let (to, mut found) =
            (keys::end_of(&[&[table::BODY][..], &digest].concat()), BTreeMap::new());
        each_row_between(store, (&from, &to), PAGE_ROWS, |key, value| {
            let length = (!gap::is_gap(&key, &value)).then_some(value.len() as u64);
            found.insert(key, length);
            Ok(())
        })?;
        from = to;
        let (writes, has_gap) = fit(&digest, &decode(&key, &value)?, found);
        losses.bodies += 1;
        bad.extend(has_gap.then_some(digest));
        store.write(writes)
    })?;
    each_row_between(store, (&from, &[table::BODY + 1]), PAGE_ROWS, |key, _| {
        store.write(vec![Write::Delete { key }])
    })?;
    losses.bad_bodies = bad.len() as u64;
    if bad.is_empty() {
        return Ok(());
    }
    each_row(store, &[table::EMAIL], |key, value| {
        if bad.contains(&digest_of(&key, &decode(&key, &value)?)?)
            && let Some(id) = mailbox_in(&key).filter(|id| !probe::is_mailbox(&id.0))
        {
            losses.mailboxes.entry(id).or_default().bad_bodies += 1;
        }
        Ok(())
    })
}

/// The writes that make one record and the rows up to its own agree, and whether they leave a gap. `found` has the length
/// of each row that is readable.
fn fit(
    digest: &BodyDigest,
    stored: &BodyRecord,
    mut found: BTreeMap<Bytes, Option<u64>>,
) -> (Vec<Write>, bool) {
    let (mut body, mut writes, mut has_gap) = (stored.clone(), Vec::new(), false);
    body.compressed.resize(body.rows() as usize, 0);
    for row in 0..body.rows() {
        let length = |key: Bytes| found.get(&key).copied().flatten();
        if length(body.row_key(digest, row)) != Some(stored_bytes(&body, row)) {
            // The record may be from before or after the row was compressed.
            let is_plain = length(keys::body(digest, row)) == Some(body.row_bytes(row));
            let compressed = length(keys::body_in_form(digest, row, true)).filter(|it| *it > 0);
            match compressed.or(is_plain.then_some(0)) {
                Some(length) => body.compressed[row as usize] = length as u32,
                None => {
                    let key = body.row_key(digest, row);
                    writes.push(Write::Put { value: gap::value(&key), key });
                    has_gap = true;
                }
            }
        }
        found.remove(&body.row_key(digest, row));
    }
    if (0..body.rows()).any(|row| body.compressed_bytes(row) != stored.compressed_bytes(row)) {
        writes.push(put(keys::body_record(digest), &body));
    }
    writes.extend(found.into_keys().map(|key| Write::Delete { key }));
    (writes, has_gap)
}
