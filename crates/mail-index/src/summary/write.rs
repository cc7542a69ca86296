//! Builds and merges summary segments.

use alloc::vec::Vec;
use core::mem::take;

use super::block::BlockBuilder;
use super::group::{GROUP_BYTES, GROUP_EMAILS, Group, Lengths};
use super::read::Segment;
use super::{COLUMNS, Codec, Column, MAGIC, Values};
use crate::file::{Fault, Header, Sink, Source, Writer, put_number};

const BUILDER_EMAILS: usize = 65_536;
const BUILDER_BYTES: usize = 16 << 20;

/// Collects the emails of a new segment, compressed.
pub struct Builder {
    codec: Codec,
    open: GroupBuilder,
    /// Groups that are complete and not written yet.
    sealed: Vec<(Group, Vec<Vec<u8>>)>,
    sealed_bytes: usize,
    /// The entries of the groups that have been written.
    directory: Vec<u8>,
    emails: usize,
    /// The first and the last email id.
    ends: Option<(u64, u64)>,
}

#[derive(Default)]
struct GroupBuilder {
    group: Group,
    /// The difference between each email id and the one before it.
    steps: Vec<u8>,
    columns: [BlockBuilder; COLUMNS],
}

/// The result of [`merge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Merged {
    /// The header of the new segment.
    pub header: Header,
    /// The number of emails that were kept.
    pub emails: usize,
    /// The size of the file.
    pub bytes: u64,
}

impl Builder {
    /// A builder without emails.
    pub fn new(codec: Codec) -> Self {
        Self {
            codec,
            open: GroupBuilder::default(),
            sealed: Vec::new(),
            sealed_bytes: 0,
            directory: Vec::new(),
            emails: 0,
            ends: None,
        }
    }

    /// Adds an email, whose id must be greater than all before it.
    pub fn add(&mut self, email: u64, values: &Values) -> Result<(), Fault> {
        self.push(email, Column::ALL.map(|column| values.get(column)))
    }

    /// The number of emails so far.
    pub fn emails(&self) -> usize {
        self.emails
    }

    /// Whether the segment should be finished before another email is added.
    pub fn is_full(&self) -> bool {
        self.emails >= BUILDER_EMAILS || self.sealed_bytes >= BUILDER_BYTES
    }

    /// Writes the file and returns its size.
    pub fn finish(self, header: &Header, sink: &mut dyn Sink) -> Result<u64, Fault> {
        if self.ends.is_some_and(|(first, last)| first < header.first || last > header.last) {
            return Err(Fault::Invalid("an email is outside of its range"));
        }
        self.end(Writer::new(sink, MAGIC, header)?)
    }

    fn push(&mut self, email: u64, values: [Option<&[u8]>; COLUMNS]) -> Result<(), Fault> {
        if self.ends.is_some_and(|(_, last)| email <= last) {
            return Err(Fault::Invalid("its email ids do not ascend"));
        }
        self.ends = Some((self.ends.map_or(email, |(first, _)| first), email));
        self.emails += 1;
        let GroupBuilder { group, steps, columns } = &mut self.open;
        match group.emails {
            0 => group.first = email,
            _ => put_number(steps, email - group.last),
        }
        (group.last, group.emails) = (email, group.emails + 1);
        columns.iter_mut().zip(values).for_each(|(column, value)| column.push(value));
        let bytes: usize = columns.iter().map(BlockBuilder::size).sum();
        if group.emails == GROUP_EMAILS || bytes >= GROUP_BYTES {
            self.seal();
        }
        Ok(())
    }

    fn seal(&mut self) {
        let GroupBuilder { mut group, steps, columns } = take(&mut self.open);
        let contents = core::iter::once(steps).chain(columns.map(BlockBuilder::finish));
        let mut blocks = Vec::new();
        for (lengths, plain) in group.blocks.iter_mut().zip(contents) {
            let plain_bytes = plain.len();
            let compressed = (plain_bytes > 0).then(|| (self.codec.compress)(&plain)).flatten();
            let stored = compressed.filter(|it| it.len() < plain_bytes).unwrap_or(plain);
            *lengths = Lengths { stored: stored.len(), plain: plain_bytes };
            self.sealed_bytes += stored.len();
            blocks.push(stored);
        }
        self.sealed.push((group, blocks));
    }

    fn write_sealed(&mut self, writer: &mut Writer<'_>) -> Result<(), Fault> {
        for (mut group, blocks) in self.sealed.drain(..) {
            for (position, block) in blocks.iter().enumerate() {
                let offset = writer.block(block)?;
                if position == 0 {
                    group.offset = offset;
                }
            }
            group.encode(&mut self.directory);
        }
        Ok(())
    }

    fn end(mut self, mut writer: Writer<'_>) -> Result<u64, Fault> {
        if self.open.group.emails > 0 {
            self.seal();
        }
        self.write_sealed(&mut writer)?;
        writer.finish(&self.directory)
    }
}

/// Writes one segment with those emails of adjacent segments that `keep` accepts. Nothing of the others remains.
pub fn merge<S: Source>(
    inputs: &[Segment<S>],
    codec: Codec,
    position: u64,
    keep: &mut dyn FnMut(u64) -> bool,
    sink: &mut dyn Sink,
) -> Result<Merged, Fault> {
    let header = Header::merged(inputs.iter().map(|input| *input.header()), position)?;
    let (mut builder, mut writer) = (Builder::new(codec), Writer::new(sink, MAGIC, &header)?);
    for input in inputs {
        input.visit(codec, &mut |email, values| {
            if keep(email) {
                builder.push(email, values)?;
            }
            builder.write_sealed(&mut writer)
        })?;
    }
    Ok(Merged { header, emails: builder.emails, bytes: builder.end(writer)? })
}
