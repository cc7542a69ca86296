//! A replay does about as much work as the first run of its commands, and writes the same rows.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dag_format::envelope::{Body, Envelope};
use dag_types::{
    DatabaseId, Generation, Lineage, LogId, Millis, NodeId, ReplicaId, StoreId, Write,
};
use sim_disk::{SimDisk, SimDiskOptions};
use storage::copy_directory::{CopyDirectory, CopyPlace, CopyStart};
use storage::disk::Disk;
use storage::identity::NodeRoot;
use storage::log::{EntryCache, LogEntry};
use storage::state::map::MapEngine;
use storage::state::{Row, StateError, StateRead, StateStore};
use storage::volume::{Volume, VolumeOptions};

use super::Replay;
use crate::copy_store::OpenCopy;
use crate::machine::{Effect, Machine, MachineFault};
use crate::overlay::VISITED;
use crate::wire::KIND_NORMAL;

const MESSAGES: u8 = 0x10;
/// Opening an iterator of the real store costs about as much as reading this many rows.
const ROWS_PER_SCAN: usize = 16;

/// Commands of the shapes that a mailbox has. Each is a letter and two numbers.
struct Folder;

fn command(kind: u8, first: u32, last: u32) -> Bytes {
    [&[kind][..], &first.to_be_bytes(), &last.to_be_bytes()].concat().into()
}

fn key(uid: u32) -> Bytes {
    [&[MESSAGES][..], &uid.to_be_bytes()].concat().into()
}

impl Machine for Folder {
    fn apply(
        &self,
        view: &dyn StateRead,
        at: LogId,
        command: &Bytes,
    ) -> Result<Effect, MachineFault> {
        let number = |at: usize| u32::from_be_bytes(command[at..at + 4].try_into().unwrap());
        let (first, last) = (number(1), number(5));
        let put = |key| Write::Put { key, value: at.index.to_string().into() };
        let delete = |(key, _): Row| Write::Delete { key };
        let mut every_second = Vec::new();
        if matches!(command[0], b's' | b'e') {
            for uid in (first..last).step_by(2) {
                every_second.extend(view.scan(&key(uid), &key(uid + 1), 1000)?);
            }
        }
        let writes = match command[0] {
            b'a' => (first..last).map(key).map(put).collect(),
            b's' => every_second.into_iter().map(|(key, _)| put(key)).collect(),
            b'e' => every_second.into_iter().map(delete).collect(),
            b'o' => {
                view.scan(&key(0), &key(u32::MAX), last as usize)?.into_iter().map(delete).collect()
            }
            _ => panic!("an unknown command"),
        };
        Ok(Effect { writes, reply: Bytes::new() })
    }

    fn digest(&self, _view: &dyn StateRead) -> Result<[u8; 16], MachineFault> {
        Ok([0; 16])
    }

    fn needs_mount(&self) -> bool {
        false
    }
}

/// Counts the rows that are read from a store and written to it.
struct CountingStore {
    store: Arc<dyn StateStore>,
    rows: AtomicUsize,
}

impl CountingStore {
    fn count(&self, rows: usize) {
        self.rows.fetch_add(rows, Ordering::Relaxed);
    }
}

impl StateRead for CountingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.store.scan(from, to, limit).inspect(|rows| self.count(ROWS_PER_SCAN + rows.len()))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.store.scan_back(from, to, limit)
    }
}

impl StateStore for CountingStore {
    fn write(&self, batch: Vec<Write>) -> Result<(), StateError> {
        self.count(batch.len());
        self.store.write(batch)
    }

    fn flush(&self) -> Result<(), StateError> {
        self.store.flush()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.store.unflushed_bytes()
    }

    fn snapshot(&self) -> Arc<dyn StateRead> {
        self.store.snapshot()
    }

    fn checkpoint(&self, folder: &Path) -> Result<(), StateError> {
        self.store.checkpoint(folder)
    }
}

/// A copy with commands in its log, and an empty state.
struct Fixture {
    copy: Arc<OpenCopy>,
    volume: Volume,
}

impl Fixture {
    fn new(commands: &[Bytes]) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1, SimDiskOptions::default()));
        let (folder, start) = (Path::new("/node"), std::time::Instant::now());
        let clock = Arc::new(move || Millis(start.elapsed().as_millis() as u64));
        let volume = Volume::start(disk.clone(), VolumeOptions::default(), clock).unwrap();
        NodeRoot::format(&*disk, folder, NodeId(1), StoreId([1; 16])).unwrap();
        let root = Arc::new(NodeRoot::start(disk.clone(), folder, NodeId(1), 1).unwrap());
        let identity = root.copy_identity(DatabaseId(16), Generation::FIRST, ReplicaId(1));
        let cache = Arc::new(EntryCache::new(1 << 20));
        let place = CopyPlace { root, volume: volume.clone(), cache, folder: folder.join("16") };
        let engine = Arc::new(MapEngine::new(disk));
        let directory = CopyDirectory::create(&place, identity, CopyStart::Empty, &*engine);
        let copy = OpenCopy::new(directory.unwrap(), engine, volume.clone());
        let entry = |(command, index): (&Bytes, u64)| {
            let body = Body::Command(command.clone());
            let payload = Envelope { lineage: Lineage::default(), body }.encode();
            LogEntry { id: LogId { term: 1, index }, kind: KIND_NORMAL, payload }
        };
        let (done, durable) = std::sync::mpsc::channel();
        let entries = commands.iter().zip(0..).map(entry).collect();
        copy.log().append(entries, Box::new(move |result| done.send(result).unwrap()));
        durable.recv().unwrap().unwrap();
        Self { copy, volume }
    }

    /// Applies a range of entries, and returns the work that this took.
    fn apply(&self, from: u64, to: u64) -> usize {
        let store = CountingStore { store: self.copy.state(), rows: AtomicUsize::new(0) };
        let mut replay = Replay::between(from, to);
        while !replay.is_done() {
            replay.apply_next(&Folder, self.copy.log(), &store).unwrap();
        }
        store.rows.into_inner() + VISITED.take()
    }

    fn rows(&self) -> Vec<Row> {
        self.copy.state().scan(&[0], &[0xff], usize::MAX).unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.volume.stop();
    }
}

/// Replays from every fifth entry, because a flush may have ended anywhere.
fn assert_linear(commands: &[Bytes]) {
    let (first, end) = (Fixture::new(commands), commands.len() as u64);
    let costs: Vec<usize> = (0..end).map(|index| first.apply(index, index + 1)).collect();
    for flushed in [0, 1].into_iter().chain((5..end).step_by(5).take(8)) {
        let again = Fixture::new(commands);
        again.apply(0, flushed);
        let replayed = again.apply(flushed, end);
        let original: usize = costs[flushed as usize..].iter().sum();
        assert!(replayed <= 3 * original, "from entry {flushed}: {replayed} against {original}");
        assert_eq!(again.rows(), first.rows());
    }
}

#[test]
fn a_bulk_store_over_gaps_replays_in_linear_work() {
    let appends = (0..20).map(|page| command(b'a', page * 100, page * 100 + 100));
    let stores = [command(b's', 0, 2000), command(b'e', 1, 2000), command(b's', 0, 2000)];
    assert_linear(&appends.chain(stores).collect::<Vec<_>>());
}

#[test]
fn scans_behind_deleted_rows_replay_in_linear_work() {
    for at_a_time in [1, 10, 500] {
        let sweeps = std::iter::repeat_n(command(b'o', 0, at_a_time), 3);
        let single = std::iter::repeat_n(command(b'o', 0, 1), 200);
        let commands = [command(b'a', 0, 2000)].into_iter().chain(sweeps).chain(single);
        assert_linear(&commands.collect::<Vec<_>>());
    }
}

#[test]
fn only_committed_entries_are_replayed_and_a_panic_is_a_fault() {
    let fixture = Fixture::new(&[command(b'a', 0, 3), command(b'?', 0, 0)]);
    let copy = &*fixture.copy;
    assert!(Replay::of_committed(copy).unwrap().is_done());
    copy.log().save_committed(Some(LogId { term: 1, index: 0 }));
    let mut replay = Replay::of_committed(copy).unwrap();
    assert_eq!(replay.remaining(), 1);
    replay.step(&Folder, copy).unwrap();
    assert!(replay.is_done() && Replay::of_committed(copy).unwrap().is_done());
    copy.log().save_committed(Some(LogId { term: 1, index: 1 }));
    assert!(Replay::of_committed(copy).unwrap().step(&Folder, copy).is_err());
}
