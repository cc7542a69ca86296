//! An open copy on the real file system notices when its files are taken away.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dag_types::{DatabaseId, Generation, Millis, NodeId, ReplicaId, StoreId, Write};
use storage::copy_directory::{CopyDirectory, CopyPlace, CopyStart};
use storage::disk::{Disk, FileLoss, GuardedDisk, LossKind, RealDisk};
use storage::identity::NodeRoot;
use storage::log::{EntryCache, LogFault};
use storage::state::StateEngine;
use storage::state::bodies::BodyEngine;
use storage::state::map::MapEngine;
use storage::state::rocks::{SharedResources, StateBudget};
use storage::volume::Volume;
use tempfile::TempDir;

use crate::log::rig::{entry, small_segments};

struct Rig {
    copy: CopyDirectory,
    place: CopyPlace,
    entries: u64,
    scratch: TempDir,
}

impl Rig {
    fn with_rocks() -> Self {
        Self::new(|volume| {
            let rocks = SharedResources::new(StateBudget::default()).unwrap();
            Box::new(BodyEngine::new(Arc::new(rocks), volume.clone()))
        })
    }

    /// Earlier releases kept bodies in RocksDB's blob files.
    fn with_blobs() -> Self {
        Self::new(|_| Box::new(SharedResources::new(StateBudget::default()).unwrap()))
    }

    fn with_map() -> Self {
        Self::new(|volume| Box::new(MapEngine::new(volume.disk().clone())))
    }

    /// A copy with several segments and a flushed state.
    fn new(engine: fn(&Volume) -> Box<dyn StateEngine>) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(GuardedDisk::new(Arc::new(RealDisk::new())));
        let folder = scratch.path().join("root");
        NodeRoot::format(&*disk, &folder, NodeId(1), StoreId([1; 16])).unwrap();
        let root = Arc::new(NodeRoot::start(disk.clone(), &folder, NodeId(1), 7).unwrap());
        let began = Instant::now();
        let clock = Arc::new(move || Millis(began.elapsed().as_millis() as u64));
        let volume = Volume::start(disk, small_segments(), clock).unwrap();
        let identity = root.copy_identity(DatabaseId(16), Generation(1), ReplicaId(4));
        let cache = Arc::new(EntryCache::new(100_000));
        let place = CopyPlace { root, volume, cache, folder: folder.join("copies/16") };
        let engine = engine(&place.volume);
        let copy = CopyDirectory::create(&place, identity, CopyStart::Empty, &*engine).unwrap();
        let mut rig = Self { copy, place, entries: 0, scratch };
        (0..30).for_each(|_| rig.append().unwrap());
        rig.flush(0);
        assert_eq!(rig.check(), Ok(()));
        rig
    }

    fn append(&mut self) -> Result<(), LogFault> {
        let (sender, receiver) = mpsc::channel();
        let done = Box::new(move |result| sender.send(result).unwrap());
        self.copy.log.append(vec![entry(1, self.entries, 100)], done);
        self.entries += 1;
        receiver.recv_timeout(Duration::from_secs(60)).unwrap()
    }

    fn flush(&self, number: u8) {
        let put = |table: u8, bytes: usize| Write::Put {
            key: Bytes::from(vec![table, number]),
            value: Bytes::from(vec![number; bytes]),
        };
        self.copy.state.write(vec![put(0x20, 10), put(0x80, 20_000)]).unwrap();
        self.copy.state.flush().unwrap();
    }

    fn check(&self) -> Result<(), FileLoss> {
        self.place.root.check_files()?;
        self.copy.files().check()?;
        self.copy.state.check_files()
    }

    fn loss(&self) -> Option<LossKind> {
        self.check().err().map(|loss| loss.kind)
    }

    /// The files of the copy's subdirectory whose names contain `part`, in order.
    fn files(&self, directory: &str, part: &str) -> Vec<PathBuf> {
        let directory = self.copy.path().join(directory);
        let mut names = RealDisk::new().list(&directory).unwrap();
        names.retain(|name| name.to_string_lossy().contains(part));
        assert!(!names.is_empty(), "no {part} in {}", directory.display());
        names.iter().map(|name| directory.join(name)).collect()
    }

    /// Puts an equal file in the place of another, as rsync does.
    fn replace(&self, file: &Path) {
        let beside = self.scratch.path().join("beside");
        fs::copy(file, &beside).unwrap();
        fs::rename(&beside, file).unwrap();
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.place.volume.stop();
    }
}

#[test]
fn each_file_that_a_copy_needs_is_missed() {
    let rocks = [".sst", "MANIFEST", "CURRENT"].map(|part| ("state", part));
    let common = [("log", ".seg"), ("", "META"), ("", "LOCK"), ("../../..", "node.meta")];
    let map = [("state", ".full"), ("state", ".part")];
    let (with_rocks, with_map) = (Rig::with_rocks(), Rig::with_map());
    let with_blobs = Rig::with_blobs();
    for (rig, cases) in [
        (&with_rocks, &rocks[..]),
        (&with_blobs, &[("state", ".blob")]),
        (&with_rocks, &common),
        (&with_map, &map),
    ] {
        for (directory, part) in cases {
            let (file, away) = (&rig.files(directory, part)[0], rig.scratch.path().join("away"));
            fs::rename(file, &away).unwrap();
            assert_eq!(rig.loss(), Some(LossKind::Missing), "{part}");
            fs::rename(&away, file).unwrap();
            assert_eq!(rig.loss(), None, "{part}");
        }
    }
}

#[test]
fn a_write_to_a_replaced_segment_is_never_acknowledged() {
    let mut rig = Rig::with_map();
    rig.files("log", ".seg").iter().for_each(|segment| rig.replace(segment));
    fs::remove_file(rig.copy.path().join("LOCK")).unwrap();
    assert!(matches!(rig.append(), Err(LogFault::FileLost(_))));
}

#[test]
fn only_files_that_still_grow_must_be_the_very_same() {
    let rig = Rig::with_rocks();
    rig.replace(&rig.files("state", ".sst")[0]);
    assert_eq!(rig.loss(), None);
    rig.replace(&rig.files("state", "MANIFEST")[0]);
    assert_eq!(rig.loss(), Some(LossKind::Replaced));
}

#[test]
fn a_segment_that_is_overwritten_in_place_is_noticed_although_writing_continues() {
    let mut rig = Rig::with_map();
    // The change stamp has the resolution of the kernel's clock tick.
    std::thread::sleep(Duration::from_millis(50));
    let last = rig.files("log", ".seg").pop().unwrap();
    let zeroes = vec![0; fs::metadata(&last).unwrap().len() as usize];
    fs::OpenOptions::new().write(true).open(&last).unwrap().write_all(&zeroes).unwrap();
    rig.append().unwrap();
    assert_eq!(rig.loss(), Some(LossKind::Overwritten));
}

#[test]
fn flushes_and_compactions_raise_no_alarm() {
    for rig in [Rig::with_rocks(), Rig::with_map()] {
        let state = &rig.copy.state;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (1..80).for_each(|number| rig.flush(number)));
            while !writer.is_finished() {
                assert_eq!(state.check_files(), Ok(()));
                std::thread::sleep(Duration::from_micros(200));
            }
        });
        assert_eq!(rig.check(), Ok(()));
    }
}
