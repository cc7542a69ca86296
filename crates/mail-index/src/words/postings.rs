//! The list of emails that contain a term, as ascending ordinals.
//!
//! A list starts with a number. An odd number holds the only ordinal, which is the case for most terms. An even
//! number holds the length of what follows: a bitmap of all emails, or the gaps between the ordinals if those
//! are shorter.

use alloc::vec::Vec;

use crate::file::{Cursor, Fault, put_number};

/// Appends a list for a segment of `emails` emails.
pub fn encode(ordinals: &[u16], emails: usize, bytes: &mut Vec<u8>) {
    if let [only] = *ordinals {
        return put_number(bytes, (u64::from(only) << 1) | 1);
    }
    let gaps = || {
        let nexts = core::iter::once(0).chain(ordinals.iter().map(|it| u64::from(*it) + 1));
        ordinals.iter().zip(nexts).map(|(ordinal, next)| u64::from(*ordinal) - next)
    };
    let gap_bytes: usize = gaps().map(prost::encoding::encoded_len_varint).sum();
    let bitmap_bytes = emails.div_ceil(8);
    put_number(bytes, (gap_bytes.min(bitmap_bytes) as u64) << 1);
    if gap_bytes < bitmap_bytes {
        return gaps().for_each(|gap| put_number(bytes, gap));
    }
    let start = bytes.len();
    bytes.resize(start + bitmap_bytes, 0);
    for ordinal in ordinals {
        bytes[start + usize::from(ordinal / 8)] |= 1 << (ordinal % 8);
    }
}

/// Passes over one list.
#[inline]
pub fn skip(cursor: &mut Cursor<'_>) -> Result<(), Fault> {
    let tag = cursor.at_most(u32::MAX as usize)?;
    if tag & 1 == 0 {
        cursor.bytes(tag >> 1)?;
    }
    Ok(())
}

/// Reads one list. The ordinals ascend and are below `emails`.
pub fn decode(
    cursor: &mut Cursor<'_>,
    emails: usize,
    mut visit: impl FnMut(usize),
) -> Result<(), Fault> {
    let mut checked = |ordinal: usize| {
        if ordinal >= emails {
            return Err(Fault::Damaged("a list names an email that the segment lacks"));
        }
        visit(ordinal);
        Ok(())
    };
    let tag = cursor.at_most(u32::MAX as usize)?;
    if tag & 1 == 1 {
        return checked(tag >> 1);
    }
    let bytes = cursor.bytes(tag >> 1)?;
    if bytes.len() == emails.div_ceil(8) {
        for (at, byte) in bytes.iter().enumerate() {
            let mut bits = *byte;
            while bits != 0 {
                checked(at * 8 + bits.trailing_zeros() as usize)?;
                bits &= bits - 1;
            }
        }
        return Ok(());
    }
    let (mut gaps, mut next) = (Cursor(bytes), 0);
    while !gaps.0.is_empty() {
        let ordinal = next + gaps.at_most(emails)?;
        checked(ordinal)?;
        next = ordinal + 1;
    }
    Ok(())
}
