//! The entry of a group in the directory.

use alloc::vec::Vec;

use super::{COLUMNS, VALUE_BYTES_MAX};
use crate::file::{CHECKSUM_BYTES, Fault};

/// A reader expands a whole block for one value, so groups are small.
pub(super) const GROUP_EMAILS: usize = 128;
/// A group also ends with the email that takes its values to this size.
pub(super) const GROUP_BYTES: usize = 512 << 10;
/// The block of email ids, and then the columns.
pub(super) const BLOCKS: usize = 1 + COLUMNS;
pub(super) const ENTRY_BYTES: usize = 8 * (4 + BLOCKS);

const PLAIN_BYTES_MAX: usize = GROUP_BYTES + 2 * VALUE_BYTES_MAX;

pub(super) type Entry = [u8; ENTRY_BYTES];

/// A block is compressed if its two lengths differ.
#[derive(Clone, Copy, Default)]
pub(super) struct Lengths {
    pub stored: usize,
    pub plain: usize,
}

#[derive(Default)]
pub(super) struct Group {
    pub first: u64,
    pub last: u64,
    pub emails: usize,
    /// Of the first block. The others follow it.
    pub offset: u64,
    pub blocks: [Lengths; BLOCKS],
}

impl Group {
    pub fn encode(&self, directory: &mut Vec<u8>) {
        let head = [self.first, self.last, self.emails as u64, self.offset];
        let blocks = self.blocks.map(|it| ((it.plain as u64) << 32) | it.stored as u64);
        directory.extend(head.into_iter().chain(blocks).flat_map(u64::to_le_bytes));
    }

    /// The first id, the last id and the number of emails, which are not checked yet.
    pub fn outline(entry: &Entry) -> (u64, u64, u64) {
        (number(entry, 0), number(entry, 1), number(entry, 2))
    }

    /// Decodes an entry whose outline has been checked.
    pub fn decode(entry: &Entry) -> Result<Self, Fault> {
        let (first, last, emails) = Self::outline(entry);
        let blocks: [Lengths; BLOCKS] = core::array::from_fn(|block| {
            let both = number(entry, 4 + block);
            Lengths { stored: both as u32 as usize, plain: (both >> 32) as usize }
        });
        if blocks.iter().any(|it| it.stored > it.plain || it.plain > PLAIN_BYTES_MAX) {
            return Err(Fault::Damaged("a block has an impossible length"));
        }
        Ok(Self { first, last, emails: emails as usize, offset: number(entry, 3), blocks })
    }

    pub fn offset_of(&self, block: usize) -> u64 {
        let before = self.blocks[..block].iter().map(|it| (it.stored + CHECKSUM_BYTES) as u64);
        self.offset.saturating_add(before.sum())
    }
}

fn number(entry: &Entry, position: usize) -> u64 {
    u64::from_le_bytes(entry.as_chunks().0[position])
}
