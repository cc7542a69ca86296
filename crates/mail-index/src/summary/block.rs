//! The values of one column of a group, before compression: all lengths, and then all bytes.

use alloc::vec::Vec;
use core::ops::Range;

use super::VALUE_BYTES_MAX;
use crate::file::{Cursor, Fault, put_number};

#[derive(Default)]
pub(super) struct BlockBuilder {
    /// 0 for a missing value, and otherwise one more than its length.
    lengths: Vec<u8>,
    bytes: Vec<u8>,
}

impl BlockBuilder {
    pub fn push(&mut self, value: Option<&[u8]>) {
        put_number(&mut self.lengths, value.map_or(0, |value| value.len() as u64 + 1));
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    pub fn size(&self) -> usize {
        self.lengths.len() + self.bytes.len()
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.lengths.append(&mut self.bytes);
        self.lengths
    }
}

pub(super) struct Block {
    content: Vec<u8>,
    /// Where the bytes of the values start.
    start: usize,
    spans: Vec<Option<Range<usize>>>,
}

impl Block {
    pub fn parse(content: Vec<u8>, emails: usize) -> Result<Self, Fault> {
        let (mut cursor, mut spans, mut end) = (Cursor(&content), Vec::with_capacity(emails), 0);
        for _ in 0..emails {
            let span = cursor.at_most(VALUE_BYTES_MAX + 1)?.checked_sub(1).map(|it| end..end + it);
            end = span.as_ref().map_or(end, |span| span.end);
            spans.push(span);
        }
        if cursor.0.len() != end {
            return Err(Fault::Damaged("the values of a block do not match their lengths"));
        }
        Ok(Self { start: content.len() - end, content, spans })
    }

    pub fn value(&self, position: usize) -> Option<&[u8]> {
        Some(&self.content[self.start..][self.spans[position].clone()?])
    }
}
