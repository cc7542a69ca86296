//! Reads message bodies in whichever form they are stored, and compresses those that are about to be proposed.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use compression::{FrameError, Lengths};
use mailbox::command::{Content, StageChunk};
use mailbox::limits::BODY_CHUNK_BYTES;
use mailbox::query::BodyRow;
use storage::state::{DamageKind, StateError};

use super::machine::{ReadFault, View};

/// Compresses a message that fits into one chunk, if it shrinks. A larger one is compressed chunk by chunk.
pub fn compress_content(content: &mut Content) {
    if !content.compressed
        && content.size <= BODY_CHUNK_BYTES.max
        && let Some(stored) = compression::compress(&content.body)
    {
        (content.body, content.compressed) = (stored, true);
    }
}

/// Compresses a chunk, if it shrinks.
pub fn compress_chunk(chunk: &mut StageChunk) {
    if !chunk.compressed
        && let Some(stored) = compression::compress(&chunk.bytes)
    {
        (chunk.bytes, chunk.compressed) = (stored, true);
    }
}

/// A whole body, checked against its CRC-32.
pub fn read_body(view: View<'_>, rows: &[BodyRow], crc32: u32) -> Result<Bytes, ReadFault> {
    let body = match rows {
        [row] => read_row(view, row, 0..row.bytes)?,
        _ => read_stretch(view, rows, 0..rows.iter().map(|row| row.bytes).sum())?,
    };
    if crc32fast::hash(&body) != crc32 {
        let key = rows.first().map(|row| row.key.clone()).unwrap_or_default();
        let (kind, detail) = (DamageKind::Altered, "it does not match what was stored".into());
        view.0.note_bad_body(&key);
        return Err(StateError::BadBody { key, kind, detail }.into());
    }
    Ok(body)
}

/// What a read has found, or nothing if it needed a bad body. The reader has to report that message.
pub fn unless_bad<T>(read: Result<T, ReadFault>) -> Result<Option<T>, ReadFault> {
    match read {
        Err(ReadFault::Store(StateError::BadBody { .. })) => Ok(None),
        read => read.map(Some),
    }
}

/// Some of a body, out of those rows alone that have it.
pub fn read_stretch(
    view: View<'_>,
    rows: &[BodyRow],
    range: Range<u64>,
) -> Result<Bytes, ReadFault> {
    let mut found = BytesMut::with_capacity((range.end - range.start) as usize);
    let mut begin = 0;
    for row in rows {
        let (from, to) = (range.start.max(begin), range.end.min(begin + row.bytes));
        if from < to {
            found.extend_from_slice(&read_row(view, row, from - begin..to - begin)?);
        }
        begin += row.bytes;
    }
    Ok(found.freeze())
}

fn read_row(view: View<'_>, row: &BodyRow, range: Range<u64>) -> Result<Bytes, ReadFault> {
    let read = |range: Range<usize>| match view.0.get_range(&row.key, range.clone())? {
        Some(value) if value.len() == range.len() => Ok(value),
        Some(_) => Err(damaged("a message body does not match its stored length")),
        None => Err(damaged("a message body is missing")),
    };
    let range = range.start as usize..range.end as usize;
    let Some(stored) = row.compressed_bytes else { return read(range) };
    compression::expand(Lengths { plain: row.bytes as usize, stored: stored as usize }, range, read)
}

/// A fault in what the records say about a body.
pub fn damaged(detail: &str) -> ReadFault {
    ReadFault::Record(mailbox::Fault::DamagedRecord { key: "body".into(), detail: detail.into() })
}

/// The store's checksums have passed by then, and they fail a copy whose disk is at fault.
impl From<FrameError> for ReadFault {
    fn from(error: FrameError) -> Self {
        damaged(&error.to_string())
    }
}
