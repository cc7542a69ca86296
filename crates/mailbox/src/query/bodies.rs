//! Where the bytes of bodies are stored, and in which form.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::gap;

use super::{Email, need, read};
use crate::command::StageChunk;
use crate::keys::{self, BodyDigest, table};
use crate::limits::BODY_CHUNK_BYTES;
use crate::records::{BodyRecord, body_chunks, chunk_bytes};
use crate::transaction::decode;
use crate::view::{Fault, MailboxView};

/// A row that holds some of a body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BodyRow {
    /// Its key.
    pub key: Bytes,
    /// The bytes of the message that it holds.
    pub bytes: u64,
    /// The length of its value, if that is the compressed form of those bytes.
    pub compressed_bytes: Option<u64>,
}

impl BodyRow {
    /// The length of its value.
    pub fn stored_bytes(&self) -> u64 {
        self.compressed_bytes.unwrap_or(self.bytes)
    }
}

/// A stored body.
#[derive(Debug, Clone, PartialEq)]
pub struct Body {
    /// Its identity.
    pub digest: BodyDigest,
    /// Its record.
    pub record: BodyRecord,
}

impl Body {
    /// Its rows, in order.
    pub fn rows(&self) -> Vec<BodyRow> {
        let row = |row| BodyRow {
            key: self.record.row_key(&self.digest, row),
            bytes: self.record.row_bytes(row),
            compressed_bytes: self.record.compressed_bytes(row),
        };
        (0..self.record.rows()).map(row).collect()
    }

    /// A command's description of one of its rows, with this value.
    pub fn chunk(&self, chunk: u32, bytes: Bytes, compressed: bool) -> StageChunk {
        let (blake3, BodyRecord { size, crc32, .. }) =
            (Bytes::copy_from_slice(&self.digest), &self.record);
        StageChunk {
            blake3,
            size: *size,
            crc32: *crc32,
            chunk,
            compressed,
            bytes,
            ..StageChunk::default()
        }
    }

    /// The number of chunks in which commands carry it.
    pub(super) fn chunks(&self) -> u32 {
        if self.record.size == 0 { 0 } else { body_chunks(self.record.size) }
    }

    /// One of its chunks in its stored form, for another database or generation. A gap stays one.
    pub(super) fn read_chunk<V: MailboxView>(
        &self,
        view: &V,
        chunk: u32,
    ) -> Result<StageChunk, V::Error> {
        // The first release stored even the largest body as one row.
        let is_part = self.record.chunks == 0 && self.chunks() > 1;
        let row = if is_part { 0 } else { chunk };
        let key = self.record.row_key(&self.digest, row);
        let mut bytes = need(&key, view.get(&key)?)?;
        let compressed = self.record.compressed_bytes(row);
        let plain_bytes = chunk_bytes(self.record.size, chunk);
        if gap::is_gap(&key, &bytes) {
            let empty = self.chunk(chunk, Bytes::new(), compressed.is_some());
            return Ok(StageChunk { lost_bytes: compressed.unwrap_or(plain_bytes), ..empty });
        }
        if is_part {
            let begin = chunk as usize * BODY_CHUNK_BYTES.max as usize;
            let part = bytes.get(begin..begin + plain_bytes as usize);
            bytes = bytes.slice_ref(need(&key, part)?);
        }
        Ok(self.chunk(chunk, bytes, compressed.is_some()))
    }

    /// The body that an email refers to.
    pub(super) fn of<V: MailboxView>(view: &V, digest: BodyDigest) -> Result<Self, V::Error> {
        let missing = || {
            Fault::damaged(&keys::body_record(&digest), "an email names it, and it is not there")
        };
        get_body(view, digest)?.ok_or_else(|| missing().into())
    }
}

/// The body with this digest, if the database has it.
pub fn get_body<V: MailboxView>(view: &V, digest: BodyDigest) -> Result<Option<Body>, V::Error> {
    let record = read::<BodyRecord, V>(view, &keys::body_record(&digest))?;
    Ok(record.map(|record| Body { digest, record }))
}

/// The rows of a message's body, in order: their contents together are the message.
pub fn body_rows<V: MailboxView>(view: &V, email: &Email) -> Result<Vec<BodyRow>, V::Error> {
    Ok(Body::of(view, email.digest)?.rows())
}

/// Up to `limit` bodies in the order of their digests, starting after the given one.
pub fn list_bodies<V: MailboxView>(
    view: &V,
    after: Option<&BodyDigest>,
    limit: usize,
) -> Result<Vec<Body>, V::Error> {
    let all = Bytes::from_static(&[table::BODY_RECORD]);
    let from = after.map_or_else(|| all.clone(), |it| keys::after(&keys::body_record(it)));
    let body = |(key, value): (Bytes, Bytes)| {
        let digest = need(&key, BodyDigest::try_from(&key[1..]).ok())?;
        Ok(Body { digest, record: decode(&key, &value)? })
    };
    view.scan(&from, &keys::end_of(&all), limit)?.into_iter().map(body).collect()
}
