//! Reads what is left of a log that does not open, and changes nothing.
//!
//! A record's checksum covers its place, so the search for the next record can go on at any byte behind the damage.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dag_format::log::{BatchStart, EntryRecord, LogRecord, SplitBody, VERSION};
use dag_format::record::{self, Place};
use dag_types::{Chain, LogId};

use super::types::LogEntry;
use super::{bodies, segment};
use crate::body_file::BodyFolder;
use crate::disk::{BLOCK, Disk, OpenMode};
use crate::state::salvage::Pace;

/// Where a record's header has the version: after the checksum, the length and the kind.
const VERSION_AT: usize = 9;

/// The readable entries of a log, from some index on.
#[derive(Default)]
pub struct LogRemains {
    folder: PathBuf,
    from: u64,
    /// Without their split bodies.
    entries: BTreeMap<u64, (SalvagedEntry, Vec<SplitBody>)>,
    /// The readable entries up to this one are surely those that were committed.
    pub committed: Option<LogId>,
    /// The log has its very first entry.
    pub has_first_entry: bool,
    /// Durable entries may have followed the last readable one.
    pub is_tail_lost: bool,
}

/// An entry of a damaged log.
#[derive(Debug, Clone)]
pub struct SalvagedEntry {
    /// Unreadable bodies are all zeroes in its payload.
    pub entry: LogEntry,
    /// The chain that was recorded with it.
    pub chain: Chain,
    /// Whether it has such bodies.
    pub has_bad_bodies: bool,
}

/// How far the segments have been read.
#[derive(Default)]
struct Reader {
    remains: LogRemains,
    /// The number and the session of the last batch that was begun.
    batch: u64,
    session: u64,
    /// The last batch that any record claims to have been durable.
    claimed: u64,
    /// The first damaged batch behind the last entry.
    damaged: Option<u64>,
    /// A record that cut entries may be lost, so later commit positions may speak of other entries.
    is_commit_final: bool,
}

impl LogRemains {
    /// Reads the log in a folder, and keeps the entries from the index `from` on.
    pub fn read(disk: &dyn Disk, folder: &Path, from: u64, pace: Pace<'_>) -> io::Result<Self> {
        let names = if disk.exists(folder)? { disk.list(folder)? } else { Vec::new() };
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment::number(name)).collect();
        numbers.sort_unstable();
        let remains = Self { folder: folder.into(), from, ..Self::default() };
        let mut reader = Reader { remains, ..Reader::default() };
        for number in numbers {
            let bytes = load(disk, &segment::path(folder, number))?;
            reader.segment(number, &bytes);
            if !pace(bytes.len() as u64) {
                return Err(ErrorKind::Interrupted.into());
            }
        }
        let Reader { remains, batch, claimed, damaged, .. } = reader;
        let is_tail_lost = batch == 0 || claimed >= damaged.unwrap_or(batch + 1);
        Ok(Self { is_tail_lost, ..remains })
    }

    /// Whether no entry is missing, and there is one with this index.
    pub fn is_whole_through(&self, index: u64) -> bool {
        let last = self.entries.keys().next_back().filter(|last| **last >= index);
        !self.is_tail_lost
            && last.is_some_and(|last| last - self.from + 1 == self.entries.len() as u64)
    }

    /// The entries in order, each with its bodies.
    pub fn into_entries(self, disk: &dyn Disk) -> impl Iterator<Item = io::Result<SalvagedEntry>> {
        let Self { folder, entries, .. } = self;
        entries.into_values().map(move |(mut salvaged, split)| {
            let folder = BodyFolder { disk, path: &folder };
            let (payload, bad_body) =
                bodies::join_readable(folder, &salvaged.entry.payload, &split)?;
            (salvaged.entry.payload, salvaged.has_bad_bodies) = (payload, bad_body.is_some());
            Ok(salvaged)
        })
    }
}

/// A whole segment. What the disk cannot read of it is zeroes.
fn load(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()? as usize];
    if file.read_at(&mut bytes, 0).is_err() {
        for (number, block) in bytes.chunks_mut(BLOCK).enumerate() {
            if file.read_at(block, (number * BLOCK) as u64).is_err() {
                block.fill(0);
            }
        }
    }
    Ok(bytes)
}

impl Reader {
    fn segment(&mut self, segment: u64, bytes: &[u8]) {
        let (mut at, mut batch_end) = (0, 0);
        while at < bytes.len() {
            let read = |session| {
                // Most bytes are no header, and must not cost the checksum of the length that they seem to state.
                bytes.get(at + VERSION_AT).filter(|version| **version == VERSION)?;
                let place = Place { segment, position: at as u64, session };
                let record = record::read(&bytes[at..], place).ok()?;
                Some((record.bytes(), LogRecord::decode(record).ok()?))
            };
            // The checksums of the records that claim something do not cover a session.
            let claim = at.is_multiple_of(BLOCK).then(|| read(0)).flatten();
            let Some((length, record)) = claim.or_else(|| read(self.session)) else {
                if at < batch_end {
                    self.note_damage(self.batch);
                }
                at += 1;
                continue;
            };
            match record {
                LogRecord::Seal { synced_through } => {
                    self.claimed = self.claimed.max(synced_through)
                }
                LogRecord::BatchStart(start) if self.begin(start) => {
                    batch_end = at + start.bytes as usize
                }
                LogRecord::BatchStart(_) => {}
                LogRecord::SegmentStart(start) if start.bytes > bytes.len() as u64 => {
                    self.note_damage(0)
                }
                record => {
                    if at >= batch_end {
                        self.note_damage(self.batch + 1);
                    }
                    self.take(record);
                }
            }
            at += length;
        }
    }

    /// False for a batch that an earlier opening left behind the end of the log.
    fn begin(&mut self, start: BatchStart) -> bool {
        if (start.session, start.batch) <= (self.session, self.batch) {
            return false;
        }
        if self.batch != 0 && start.batch > self.batch + 1 {
            self.note_damage(self.batch + 1);
        }
        (self.batch, self.session) = (start.batch, start.session);
        self.claimed = self.claimed.max(start.synced_through);
        true
    }

    fn note_damage(&mut self, batch: u64) {
        self.damaged.get_or_insert(batch);
        self.is_commit_final |= !self.remains.entries.is_empty();
    }

    fn take(&mut self, record: LogRecord<'_>) {
        match record {
            LogRecord::Entry(entry) => self.entry(entry, Vec::new()),
            LogRecord::SplitEntry(entry, bodies) => self.entry(entry, bodies),
            LogRecord::Truncate(kept) => self.cut(kept.map_or(0, |(id, _)| id.index + 1)),
            LogRecord::Purge { begins_anew: true, .. } => self.cut(0),
            LogRecord::Committed(committed) if !self.is_commit_final => {
                self.remains.committed = committed;
            }
            _ => {}
        }
    }

    fn entry(&mut self, record: EntryRecord<'_>, bodies: Vec<SplitBody>) {
        let EntryRecord { id, kind, chain, payload } = record;
        self.cut(id.index);
        // A segment that was cut has lost whatever was behind the cut.
        self.damaged = self.damaged.filter(|batch| *batch == 0);
        self.remains.has_first_entry |= id.index == 0;
        if id.index >= self.remains.from {
            let entry = LogEntry { id, kind, payload: Bytes::copy_from_slice(payload) };
            let salvaged = SalvagedEntry { entry, chain, has_bad_bodies: false };
            self.remains.entries.insert(id.index, (salvaged, bodies));
        }
    }

    fn cut(&mut self, from: u64) {
        self.remains.entries.split_off(&from);
    }
}
