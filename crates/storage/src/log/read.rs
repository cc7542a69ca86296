//! Reading entries back: from those that wait, from the cache, from the segments.

use std::sync::Arc;

use dag_format::FormatError;
use dag_format::log::{EntryRecord, LogRecord, SplitBody};
use dag_format::record::{self, Place};
use dag_types::LogId;

use super::bodies;
use super::index::Slot;
use super::segment::Segment;
use super::types::{LogEntry, LogFault, StoredEntry};
use crate::body_file::BodyFolder;
use crate::disk::{AlignedBuffer, BLOCK, DiskFile};

/// How much is read at once when entries stand side by side.
const READ_BYTES_MAX: u64 = 1 << 20;

/// Where an entry is found.
pub(super) enum Source {
    Memory(LogEntry),
    Disk(Stored),
}

/// An entry in a segment.
#[derive(Clone)]
pub(super) struct Stored {
    id: LogId,
    segment: u64,
    session: u64,
    file: Arc<dyn DiskFile>,
    offset: u64,
    record_bytes: u32,
}

impl Stored {
    pub(super) fn new(index: u64, slot: &Slot, segment: &Segment) -> Self {
        Self {
            id: LogId { term: slot.term, index },
            segment: slot.segment,
            session: slot.session,
            file: segment.file.clone(),
            offset: u64::from(slot.offset),
            record_bytes: slot.record_bytes,
        }
    }

    fn end(&self) -> u64 {
        self.offset + u64::from(self.record_bytes)
    }
}

/// Turns sources into entries; those that stand side by side are read in one piece.
pub(super) fn read_all(
    folder: BodyFolder<'_>,
    sources: Vec<Source>,
) -> Result<Vec<StoredEntry>, LogFault> {
    let mut entries = Vec::with_capacity(sources.len());
    let mut run: Vec<Stored> = Vec::new();
    for source in sources {
        match source {
            Source::Memory(entry) => {
                read_run(folder, &mut run, &mut entries)?;
                entries.push(StoredEntry { entry, bad_body: None });
            }
            Source::Disk(stored) => {
                if !run.first().is_none_or(|first| joins(first, &stored)) {
                    read_run(folder, &mut run, &mut entries)?;
                }
                run.push(stored);
            }
        }
    }
    read_run(folder, &mut run, &mut entries)?;
    Ok(entries)
}

/// Whether an entry is read together with those from `first` on.
fn joins(first: &Stored, next: &Stored) -> bool {
    first.segment == next.segment
        && next.offset >= first.offset
        && next.end() - first.offset <= READ_BYTES_MAX
}

fn read_run(
    folder: BodyFolder<'_>,
    run: &mut Vec<Stored>,
    entries: &mut Vec<StoredEntry>,
) -> Result<(), LogFault> {
    let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(()) };
    let from = first.offset - first.offset % BLOCK as u64;
    let bytes = (last.end() - from).next_multiple_of(BLOCK as u64) as usize;
    let mut buffer = AlignedBuffer::new(bytes);
    first
        .file
        .read_at(buffer.blocks_mut(bytes), from)
        .map_err(|fault| LogFault::from_io("read the log", &fault))?;
    let record =
        |stored: Stored| decode(&stored, &buffer.filled()[(stored.offset - from) as usize..]);
    let records: Vec<_> = run.drain(..).map(record).collect::<Result<_, _>>()?;
    let split = records.iter().flat_map(|(_, split)| split);
    let pointers: Vec<_> = split.map(|body| body.pointer).collect();
    // After a failure, each body is read alone to find out which ones are bad.
    let mut read = folder.read_all(&pointers).ok().map(Vec::into_iter);
    for (EntryRecord { id, kind, payload, .. }, split) in records {
        let (payload, bad_body) = match &mut read {
            Some(read) => (bodies::join(payload, &split, read), None),
            None => bodies::join_readable(folder, payload, &split)
                .map_err(|fault| LogFault::from_io("read a body file", &fault))?,
        };
        entries.push(StoredEntry { entry: LogEntry { id, kind, payload }, bad_body });
    }
    Ok(())
}

/// The index says where the entry stands, and the entry must say who it is.
fn decode<'a>(
    stored: &Stored,
    bytes: &'a [u8],
) -> Result<(EntryRecord<'a>, Vec<SplitBody>), LogFault> {
    let corrupt = |fault| LogFault::Corrupt { index: stored.id.index, fault };
    let place = Place { segment: stored.segment, position: stored.offset, session: stored.session };
    let record = record::read(bytes, place).map_err(corrupt)?;
    match LogRecord::decode(record).map_err(corrupt)? {
        LogRecord::Entry(entry) if entry.id == stored.id => Ok((entry, Vec::new())),
        LogRecord::SplitEntry(entry, bodies) if entry.id == stored.id => Ok((entry, bodies)),
        _ => Err(corrupt(FormatError::Malformed {
            what: "an entry's record",
            why: "a different record is stored at its position",
        })),
    }
}
