//! The compressed form of a message body, or of one chunk of a large body.
//!
//! ```text
//!  codec u8 | stored length of each frame, u32 LE | frame | frame | ...
//! ```
//! The first frame holds the first 16 KiB, so that a header can be read cheaply, and every further one 64 KiB. Frames
//! are independent: a range is read by expanding only those that it touches. A frame that is as long as its content
//! is stored verbatim, and any other is one zstd frame (RFC 8878).
//!
//! The reader knows both lengths from the body's record. No stored byte therefore decides how much is allocated.

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;
use thiserror::Error;
use zstd_safe::{CCtx, DCtx};

const ZSTD: u8 = 1;
/// zstd's default. On real mail, level 1 takes 2 % more space, and level 6 takes 3 % less for three times the CPU time.
const LEVEL: i32 = 3;
const FIRST_FRAME_BYTES: usize = 16 << 10;
const FRAME_BYTES: usize = 64 << 10;
/// A body stays uncompressed unless that saves this part of it.
const SAVED_PART: usize = 32;
/// The first read of a partial range takes this much, which includes the table and usually the first frame.
const HEAD_BYTES: usize = 16 << 10;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static EXPANDER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Why stored bytes cannot be expanded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FrameError {
    /// A newer version wrote them, or they are corrupt.
    #[error("a compressed body has the unknown codec {0}")]
    UnknownCodec(u8),
    /// The table of frames contradicts the lengths in the body's record.
    #[error("the frames of a compressed body do not match its recorded length")]
    Table,
    /// A frame is invalid, or expands to another length than it must.
    #[error("frame {0} of a compressed body is corrupt")]
    Frame(usize),
}

/// The lengths of a compressed body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lengths {
    /// Before compression.
    pub plain: usize,
    /// After compression.
    pub stored: usize,
}

/// The compressed form, unless it would not be usefully smaller.
///
/// The result is expanded and compared before it is returned, because a fault here would reach every copy.
pub fn compress(plain: &[u8]) -> Option<Bytes> {
    let count = frame_count(plain.len());
    let mut stored = vec![0; table_bytes(count) + plain.len()];
    stored[0] = ZSTD;
    let mut end = table_bytes(count);
    for frame in 0..count {
        let content = &plain[plain_range(frame, plain.len())];
        let room = &mut stored[end..end + content.len()];
        // zstd reports a frame that does not fit as an error.
        let compressed =
            COMPRESSOR.with_borrow_mut(|it| it.compress(&mut room[..], content, LEVEL));
        let length = compressed.ok().filter(|it| *it < content.len()).unwrap_or_else(|| {
            room.copy_from_slice(content);
            content.len()
        });
        stored[table_bytes(frame)..][..4].copy_from_slice(&(length as u32).to_le_bytes());
        end += length;
    }
    if end >= plain.len() - plain.len() / SAVED_PART {
        return None;
    }
    stored.truncate(end);
    stored.shrink_to_fit();
    let stored = Bytes::from(stored);
    expand_all(&stored, plain.len()).is_ok_and(|it| it == plain).then_some(stored)
}

/// Expands a whole body.
pub fn expand_all(stored: &Bytes, plain_bytes: usize) -> Result<Bytes, FrameError> {
    let lengths = Lengths { plain: plain_bytes, stored: stored.len() };
    expand(lengths, 0..plain_bytes, |range| Ok(stored.slice(range)))
}

/// Expands a range of the plain bytes. `read` returns exactly the given range of the stored ones.
///
/// # Panics
/// If the range is not within the body.
pub fn expand<E: From<FrameError>>(
    lengths: Lengths,
    range: Range<usize>,
    mut read: impl FnMut(Range<usize>) -> Result<Bytes, E>,
) -> Result<Bytes, E> {
    assert!(range.start <= range.end && range.end <= lengths.plain, "a range of the body");
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    let count = frame_count(lengths.plain);
    let wanted = frame_count(range.start + 1) - 1..frame_count(range.end);
    let head_bytes = match wanted.len() == count {
        true => lengths.stored,
        false => HEAD_BYTES.max(table_bytes(count)).min(lengths.stored),
    };
    let head = read(0..head_bytes)?;
    let borders = borders(&head, lengths)?;
    let span = borders[wanted.start]..borders[wanted.end];
    let frames =
        if span.end <= head.len() { head.slice(span.clone()) } else { read(span.clone())? };

    let first = plain_range(wanted.start, lengths.plain).start;
    let mut plain = vec![0; plain_range(wanted.end - 1, lengths.plain).end - first];
    for frame in wanted {
        let stored = &frames[borders[frame] - span.start..borders[frame + 1] - span.start];
        let content = plain_range(frame, lengths.plain);
        let room = &mut plain[content.start - first..content.end - first];
        if stored.len() == room.len() {
            room.copy_from_slice(stored);
        } else if EXPANDER.with_borrow_mut(|it| it.decompress(room, stored)) != Ok(content.len()) {
            return Err(FrameError::Frame(frame).into());
        }
    }
    Ok(Bytes::from(plain).slice(range.start - first..range.end - first))
}

/// Where each frame starts in the stored bytes, and where the last one ends.
fn borders(head: &[u8], lengths: Lengths) -> Result<Vec<usize>, FrameError> {
    let mut end = table_bytes(frame_count(lengths.plain));
    let table = match head.get(..end) {
        Some([ZSTD, table @ ..]) => table,
        Some([codec, ..]) => return Err(FrameError::UnknownCodec(*codec)),
        _ => return Err(FrameError::Table),
    };
    let mut borders = vec![end];
    for (frame, length) in table.as_chunks::<4>().0.iter().enumerate() {
        let length = u32::from_le_bytes(*length) as usize;
        if length > plain_range(frame, lengths.plain).len() {
            return Err(FrameError::Table);
        }
        end += length;
        borders.push(end);
    }
    if end == lengths.stored { Ok(borders) } else { Err(FrameError::Table) }
}

fn frame_count(plain_bytes: usize) -> usize {
    usize::from(plain_bytes > 0)
        + plain_bytes.saturating_sub(FIRST_FRAME_BYTES).div_ceil(FRAME_BYTES)
}

fn plain_range(frame: usize, plain_bytes: usize) -> Range<usize> {
    let end = FIRST_FRAME_BYTES + frame * FRAME_BYTES;
    end.saturating_sub(FRAME_BYTES)..end.min(plain_bytes)
}

fn table_bytes(frames: usize) -> usize {
    1 + 4 * frames
}

#[cfg(test)]
#[path = "lib_test.rs"]
mod tests;
