//! A body in a body file, and the pointer by which log and state find it.
//!
//! ```text
//!  in the file:  crc32 of each 16 KiB of the body | body
//!  pointer:      version u8 | file u64 | offset u64 | bytes u32 | crc32 of those checksums
//! ```
//! The pointer vouches for the checksums and each of them for its block. So a part of a body is checked without
//! the rest, and another body in its place is noticed like a flipped bit.

use alloc::vec::Vec;
use core::ops::Range;

use crate::FormatError;
use crate::cursor::Cursor;
use crate::record::check_version;

/// Bytes of an encoded pointer.
pub const POINTER_BYTES: usize = 25;

const BLOCK_BYTES: usize = 16 << 10;
const VERSION: u8 = 1;
const POINTER: &str = "a body's pointer";
const DAMAGED: FormatError = FormatError::Checksum { what: "a body" };

/// Where a body lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodyPointer {
    /// The file's number, in the folder of whoever has the pointer.
    pub file: u64,
    /// Where the body's checksums begin.
    pub offset: u64,
    /// The length of the body.
    pub bytes: u32,
    checksum: u32,
}

/// Appends a body to `out`, which will be written to a file at `offset`.
pub fn append(out: &mut Vec<u8>, file: u64, offset: u64, body: &[u8]) -> BodyPointer {
    let start = out.len();
    out.extend(checksums(body).flatten());
    let checksum = crc32fast::hash(&out[start..]);
    out.extend_from_slice(body);
    let bytes = u32::try_from(body.len()).expect("a body under 4 GiB");
    BodyPointer { file, offset: offset + start as u64, bytes, checksum }
}

fn checksums(blocks: &[u8]) -> impl Iterator<Item = [u8; 4]> {
    blocks.chunks(BLOCK_BYTES).map(|block| crc32fast::hash(block).to_le_bytes())
}

impl BodyPointer {
    /// Bytes of the checksums before the body.
    pub fn table_bytes(&self) -> usize {
        (self.bytes as usize).div_ceil(BLOCK_BYTES) * 4
    }

    /// Where the body ends in its file.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.table_bytes() as u64 + u64::from(self.bytes))
    }

    /// Whether it points to a body with this length and these checksums.
    pub fn matches(&self, body: &[u8]) -> bool {
        let mut table = crc32fast::Hasher::new();
        checksums(body).for_each(|checksum| table.update(&checksum));
        body.len() == self.bytes as usize && table.finalize() == self.checksum
    }

    /// Widens a range of the body to whole blocks.
    pub fn blocks_of(&self, range: &Range<usize>) -> Range<usize> {
        let end = range.end.next_multiple_of(BLOCK_BYTES).min(self.bytes as usize);
        range.start - range.start % BLOCK_BYTES..end
    }

    /// Checks blocks that begin at byte `start` of the body against its table of checksums.
    pub fn check(&self, table: &[u8], start: usize, blocks: &[u8]) -> Result<(), FormatError> {
        let mut expected = table.as_chunks::<4>().0.iter().skip(start / BLOCK_BYTES);
        let holds = crc32fast::hash(table) == self.checksum
            && checksums(blocks).all(|found| expected.next() == Some(&found));
        if holds { Ok(()) } else { Err(DAMAGED) }
    }

    /// Appends the pointer itself.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        out.extend_from_slice(&self.file.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    /// Reads a pointer.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor::new(POINTER, bytes);
        check_version(POINTER, cursor.u8()?, VERSION)?;
        let (file, offset) = (cursor.u64()?, cursor.u64()?);
        let (bytes, checksum) = (cursor.u32()?, cursor.u32()?);
        cursor.end()?;
        Ok(Self { file, offset, bytes, checksum })
    }
}
