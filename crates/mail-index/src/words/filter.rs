//! Tells which pages of a group can contain a pattern, so that a search does not read the others.
//!
//! Each sequence of four bytes is hashed to a row. A row has one bit for each page, which is set if the page
//! has such a sequence. A pattern can occur only in the pages that are set in all of its rows. The rows are
//! stored in chunks, and a search reads one chunk for each row that it needs.

use alloc::vec;
use alloc::vec::Vec;

use fixedbitset::FixedBitSet;

use super::terms::DELIMITER;

/// The most pages that share a filter.
pub const GROUP_PAGES: usize = 512;
/// The blocks of one filter.
pub const CHUNKS: usize = ROWS / CHUNK_ROWS;

const ROW_BITS: u32 = 13;
const ROWS: usize = 1 << ROW_BITS;
const CHUNK_ROWS: usize = 64;
/// Fewer pages are read as quickly as their filter.
const FILTERED_PAGES_MIN: usize = 8;
/// The most rows that are read for one pattern.
const PATTERN_ROWS_MAX: usize = 8;

/// The length of each chunk, or `None` if a group of this size has no filter.
pub fn chunk_bytes(pages: usize) -> Option<usize> {
    (pages >= FILTERED_PAGES_MIN).then(|| CHUNK_ROWS * pages.div_ceil(8))
}

fn rows(bytes: &[u8]) -> impl Iterator<Item = usize> + '_ {
    // No pattern spans two terms.
    bytes.windows(4).filter(|it| it[1] != DELIMITER && it[2] != DELIMITER).map(|it| {
        let sequence = u32::from_le_bytes([it[0], it[1], it[2], it[3]]);
        (u64::from(sequence).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - ROW_BITS)) as usize
    })
}

/// The rows in which a page with these terms is set.
pub fn signature(terms: &[u8]) -> FixedBitSet {
    let mut signature = FixedBitSet::with_capacity(ROWS);
    rows(terms).for_each(|row| signature.insert(row));
    signature
}

/// All chunks of the filter for pages with these signatures.
pub fn encode(signatures: &[FixedBitSet]) -> Vec<u8> {
    let row_bytes = signatures.len().div_ceil(8);
    let mut bytes = vec![0; ROWS * row_bytes];
    for (page, signature) in signatures.iter().enumerate() {
        for row in signature.ones() {
            bytes[row * row_bytes + page / 8] |= 1 << (page % 8);
        }
    }
    bytes
}

/// The rows to read for a pattern, spread over its length. A pattern of fewer than four bytes has none.
pub fn pattern_rows(pattern: &[u8]) -> Vec<usize> {
    let step = pattern.len().saturating_sub(3).div_ceil(PATTERN_ROWS_MAX).max(1);
    rows(pattern).step_by(step).collect()
}

/// The number of the chunk that holds a row.
pub fn chunk_of(row: usize) -> usize {
    row / CHUNK_ROWS
}

/// Whether a page is set in a row of this chunk.
pub fn is_set(chunk: &[u8], row: usize, page: usize) -> bool {
    chunk[row % CHUNK_ROWS * (chunk.len() / CHUNK_ROWS) + page / 8] & (1 << (page % 8)) != 0
}
