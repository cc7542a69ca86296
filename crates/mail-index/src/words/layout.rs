//! Where the pages and filters of a section are.
//!
//! A page is two blocks: ascending terms between delimiters, and one list of emails for each term. The filter
//! of a group follows its pages. The directory holds the email ids and, for each section, the emails that
//! were not indexed and the lengths of the pages. The offsets follow from those lengths.

use alloc::vec::Vec;

use fixedbitset::FixedBitSet;

use super::terms::SECTION_BYTES_MAX;
use super::{filter, postings};
use crate::file::{CHECKSUM_BYTES, Cursor, Fault, Magic};

/// Identifies word segments of this format.
pub const MAGIC: Magic = *b"HFWORDS1";
/// A page ends when its terms reach this size.
pub const PAGE_TERM_BYTES: usize = 8 << 10;
/// A page also ends when its lists reach this size.
pub const PAGE_POSTING_BYTES: usize = 32 << 10;
/// The most pages in a section. The largest segment that the planner allows has a quarter of these.
pub const PAGES_MAX: usize = 1 << 17;

pub struct Page {
    pub offset: u64,
    pub term_bytes: u32,
    pub posting_bytes: u32,
}

impl Page {
    pub fn postings_offset(&self) -> u64 {
        self.offset + u64::from(self.term_bytes) + CHECKSUM_BYTES as u64
    }

    fn end(&self) -> u64 {
        self.postings_offset() + u64::from(self.posting_bytes) + CHECKSUM_BYTES as u64
    }
}

/// The offset and the length of a chunk of a group's filter, if the group has one.
pub fn filter_chunk(group: &[Page], chunk: usize) -> Option<(u64, usize)> {
    let length = filter::chunk_bytes(group.len())?;
    Some((group.last()?.end() + (chunk * (length + CHECKSUM_BYTES)) as u64, length))
}

/// What the directory says about one section.
pub struct Layout {
    /// The emails whose text of this section is not in the pages.
    pub unindexed: FixedBitSet,
    pub pages: Vec<Page>,
}

impl Layout {
    /// Reads the entry of the section that starts at `offset`, and advances `offset` to its end.
    pub fn decode(cursor: &mut Cursor<'_>, emails: usize, offset: &mut u64) -> Result<Self, Fault> {
        let mut unindexed = FixedBitSet::with_capacity(emails);
        postings::decode(cursor, emails, |ordinal| unindexed.insert(ordinal))?;
        let count = cursor.at_most(PAGES_MAX.min(cursor.0.len() / 2))?;
        let mut pages = Vec::with_capacity(count);
        while pages.len() < count {
            let start = pages.len();
            for _ in start..count.min(start + filter::GROUP_PAGES) {
                let page = Page {
                    offset: *offset,
                    term_bytes: cursor.at_most(PAGE_TERM_BYTES + SECTION_BYTES_MAX)? as u32,
                    posting_bytes: cursor.at_most(2 * PAGE_POSTING_BYTES)? as u32,
                };
                *offset = page.end();
                pages.push(page);
            }
            if let Some((end, _)) = filter_chunk(&pages[start..], filter::CHUNKS) {
                *offset = end;
            }
        }
        Ok(Self { unindexed, pages })
    }
}
