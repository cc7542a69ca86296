//! Reads summary segments.

use alloc::vec::Vec;

use super::block::Block;
use super::group::{Entry, GROUP_EMAILS, Group};
use super::{COLUMNS, Codec, Column, MAGIC};
use crate::file::{Cursor, Fault, Header, Reader, Source};

/// An open file with its directory.
pub struct Segment<S> {
    reader: Reader<S>,
    directory: Vec<u8>,
    emails: usize,
}

impl<S: Source> Segment<S> {
    /// Reads the header and the directory.
    pub fn open(source: S) -> Result<Self, Fault> {
        let reader = Reader::open(source, MAGIC)?;
        let (_, directory) = reader.directory()?;
        let (entries, rest): (&[Entry], _) = directory.as_chunks();
        let (mut lowest, mut total) = (Some(reader.header().first), 0);
        for (first, last, emails) in entries.iter().map(Group::outline) {
            let is_in_order = lowest.is_some_and(|lowest| lowest <= first) && first <= last;
            let has_size = (1..=GROUP_EMAILS as u64).contains(&emails);
            if !is_in_order || !has_size || last > reader.header().last {
                return Err(Fault::Damaged("its groups of emails are out of order"));
            }
            (lowest, total) = (last.checked_add(1), total + emails as usize);
        }
        if !rest.is_empty() {
            return Err(Fault::Damaged("its directory is malformed"));
        }
        Ok(Self { reader, directory, emails: total })
    }

    /// What the segment was made from.
    pub fn header(&self) -> &Header {
        self.reader.header()
    }

    /// The file.
    pub fn source(&self) -> &S {
        self.reader.source()
    }

    /// The number of its emails.
    pub fn emails(&self) -> usize {
        self.emails
    }

    /// The ids of its emails, ascending.
    pub fn email_ids(&self, codec: Codec) -> Result<Vec<u64>, Fault> {
        let mut all = Vec::new();
        for entry in self.entries() {
            all.extend(self.ids(&Group::decode(entry)?, codec)?);
        }
        Ok(all)
    }

    /// Reads and checks all blocks that a reader may use.
    pub fn verify(&self, codec: Codec) -> Result<(), Fault> {
        self.visit(codec, &mut |_, _| Ok(()))
    }

    /// Shows every email with all its values, in ascending order.
    pub(super) fn visit(
        &self,
        codec: Codec,
        each: &mut dyn FnMut(u64, [Option<&[u8]>; COLUMNS]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for entry in self.entries() {
            let group = Group::decode(entry)?;
            let blocks = Column::ALL.iter().map(|column| self.column(&group, *column, codec));
            let blocks: Vec<Block> = blocks.collect::<Result<_, _>>()?;
            for (position, id) in self.ids(&group, codec)?.into_iter().enumerate() {
                each(id, core::array::from_fn(|column| blocks[column].value(position)))?;
            }
        }
        Ok(())
    }

    fn entries(&self) -> &[Entry] {
        self.directory.as_chunks().0
    }

    fn ids(&self, group: &Group, codec: Codec) -> Result<Vec<u64>, Fault> {
        if group.last - group.first == group.emails as u64 - 1 {
            return Ok((group.first..=group.last).collect());
        }
        let wrong = Fault::Damaged("the email ids of a group do not match the directory");
        let content = self.expand(group, 0, codec)?;
        let (mut cursor, mut id, mut ids) = (Cursor(&content), group.first, Vec::new());
        ids.push(id);
        while ids.len() < group.emails {
            let next = id.checked_add(cursor.number()?).filter(|next| *next > id);
            id = next.ok_or_else(|| wrong.clone())?;
            ids.push(id);
        }
        if id == group.last { Ok(ids) } else { Err(wrong) }
    }

    fn column(&self, group: &Group, column: Column, codec: Codec) -> Result<Block, Fault> {
        Block::parse(self.expand(group, 1 + column as usize, codec)?, group.emails)
    }

    fn expand(&self, group: &Group, block: usize, codec: Codec) -> Result<Vec<u8>, Fault> {
        let (lengths, mut stored) = (group.blocks[block], Vec::new());
        self.reader.block(group.offset_of(block), lengths.stored, &mut stored)?;
        if lengths.stored == lengths.plain {
            return Ok(stored);
        }
        (codec.expand)(stored, lengths.plain).ok_or(Fault::Damaged("a block cannot be expanded"))
    }
}

/// Finds values in a segment. It keeps the blocks of one group, so it is fastest if the email ids ascend.
pub struct Lookup<S> {
    segment: Segment<S>,
    codec: Codec,
    current: Option<OpenGroup>,
}

struct OpenGroup {
    group: Group,
    ids: Vec<u64>,
    blocks: [Option<Block>; COLUMNS],
}

impl<S: Source> Lookup<S> {
    /// Reads nothing yet.
    pub fn new(segment: Segment<S>, codec: Codec) -> Self {
        Self { segment, codec, current: None }
    }

    /// The value, unless it is missing or the segment does not have the email.
    pub fn value(&mut self, email: u64, column: Column) -> Result<Option<&[u8]>, Fault> {
        let Self { segment, codec, current } = self;
        if !current.as_ref().is_some_and(|it| (it.group.first..=it.group.last).contains(&email)) {
            let entries = segment.entries();
            let entry = entries.get(entries.partition_point(|it| Group::outline(it).1 < email));
            let Some(entry) = entry.filter(|it| Group::outline(it).0 <= email) else {
                return Ok(None);
            };
            let group = Group::decode(entry)?;
            let ids = segment.ids(&group, *codec)?;
            *current = Some(OpenGroup { group, ids, blocks: Default::default() });
        }
        let Some(OpenGroup { group, ids, blocks }) = current else { return Ok(None) };
        let Ok(position) = ids.binary_search(&email) else { return Ok(None) };
        let block = &mut blocks[column as usize];
        if block.is_none() {
            *block = Some(segment.column(group, column, *codec)?);
        }
        Ok(block.as_ref().and_then(|block| block.value(position)))
    }
}
