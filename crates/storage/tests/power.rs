//! Power loss for real: two logs that are written in the same rounds, on file systems that lose their power
//! in the middle of that.
//!
//! It needs root, a loop device and the tool that makes the file system.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dag_types::{LogId, Millis};
use storage::disk::RealDisk;
use storage::log::{
    CopyLog, EntryCache, LogEntry, LogExpectations, LogObserver, LogPlace, Position, VoteRecord,
};
use storage::volume::{SteadyClock, Volume, VolumeOptions};

const ROUNDS: u64 = 6;

struct Nobody;

impl LogObserver for Nobody {
    fn before_purge(&self, _point: Position) -> std::io::Result<()> {
        Ok(())
    }

    fn vote_saved(&self, _vote: VoteRecord) {}
}

/// How a file system is made, and how it loses its power.
#[derive(Clone, Copy)]
enum Kind {
    Ext4,
    /// With extents that a copy shares with the logs, as `cp` leaves them: a write goes elsewhere.
    Xfs,
    /// Each write goes elsewhere. It cannot be shut down, so what is on the device is copied.
    Btrfs,
}

impl Kind {
    fn mkfs(self) -> Command {
        let words: &[&str] = match self {
            Self::Ext4 => &["mkfs.ext4", "-q", "-F"],
            Self::Xfs => &["mkfs.xfs", "-q", "-f"],
            Self::Btrfs => &["mkfs.btrfs", "-q", "-f"],
        };
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        command
    }

    /// Nothing is written by itself, but what is synced.
    fn options(self) -> &'static str {
        match self {
            Self::Ext4 | Self::Xfs => "loop",
            Self::Btrfs => "loop,commit=300",
        }
    }
}

/// A file system of its own on a loop device; taken down when dropped.
struct LoopMount {
    kind: Kind,
    image: PathBuf,
    at: PathBuf,
    _folder: tempfile::TempDir,
}

impl LoopMount {
    /// Why there is none, where there is none.
    fn make(kind: Kind) -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|fault| fault.to_string())?;
        let (image, at) = (folder.path().join("image"), folder.path().join("mount"));
        std::fs::create_dir(&at).map_err(|fault| fault.to_string())?;
        let file = File::create(&image).map_err(|fault| fault.to_string())?;
        file.set_len(512 << 20).map_err(|fault| fault.to_string())?;
        run(kind.mkfs().arg(&image))?;
        let made = Self { kind, image, at, _folder: folder };
        made.mount()?;
        Ok(made)
    }

    fn mount(&self) -> Result<(), String> {
        run(Command::new("mount").args(["-o", self.kind.options()]).arg(&self.image).arg(&self.at))
    }

    /// The power goes: nothing that is not on the device gets there any more.
    fn cut_power(&self) {
        match self.kind {
            Kind::Ext4 | Kind::Xfs => {
                testkit::power::cut(&self.at).expect("it can be shut down");
            }
            Kind::Btrfs => {
                std::fs::copy(&self.image, self.on_device()).expect("there is room for a copy");
            }
        }
    }

    /// What a cut left on the device of a file system that goes on.
    fn on_device(&self) -> PathBuf {
        self.image.with_extension("cut")
    }

    /// The power is back.
    fn restore(&self) {
        run(Command::new("umount").arg(&self.at)).expect("nothing holds the mount");
        if self.on_device().exists() {
            std::fs::rename(self.on_device(), &self.image).expect("both are files");
        }
        self.mount().expect("it was mounted before");
    }
}

impl Drop for LoopMount {
    fn drop(&mut self) {
        let _ = run(Command::new("umount").arg("-l").arg(&self.at));
    }
}

/// Somebody keeps a copy of a log's files, as `cp` makes it.
fn copy_aside(folder: &Path) {
    let aside = folder.with_extension("aside");
    let _ = std::fs::remove_dir_all(&aside);
    let mut copy = Command::new("cp");
    copy.args(["-a", "--reflink=always"]).arg(folder).arg(aside);
    run(&mut copy).expect("files can share what they hold");
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|fault| format!("{command:?}: {fault}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

fn clock() -> SteadyClock {
    let start = Instant::now();
    Arc::new(move || Millis(start.elapsed().as_millis() as u64))
}

fn place(volume: &Volume, folder: &Path, session: u64) -> LogPlace {
    LogPlace {
        volume: volume.clone(),
        cache: Arc::new(EntryCache::new(1 << 20)),
        folder: folder.to_path_buf(),
        session,
        observer: Arc::new(Nobody),
    }
}

/// What was told to be durable before the power went.
#[derive(Default)]
struct Told {
    /// Entries: one more than the last index.
    entries: AtomicU64,
    votes: AtomicU64,
}

fn payload(index: u64) -> Bytes {
    Bytes::from(vec![index as u8; (index as usize * 37) % 9_000])
}

/// Writes entries and votes until the disk fails, or the end.
fn work(log: &CopyLog, told: &Arc<Told>, term: u64, over: &AtomicBool) {
    let (failed, failing) = mpsc::channel();
    let first = log.bounds().last.map_or(0, |last| last.index + 1);
    for index in first.. {
        let (note, failed, end) = (told.clone(), failed.clone(), index + 1);
        let entry = LogEntry { id: LogId { term, index }, kind: 1, payload: payload(index) };
        log.append(
            vec![entry],
            Box::new(move |result| match result {
                Ok(()) => drop(note.entries.fetch_max(end, Ordering::SeqCst)),
                Err(_) => drop(failed.send(())),
            }),
        );
        if index % 16 == 0 {
            let (note, vote) = (told.clone(), term * 1_000_000 + index);
            let record = VoteRecord { term: vote, voted_for: 1, committed: false };
            let done = move |result: Result<(), _>| {
                if result.is_ok() {
                    note.votes.fetch_max(vote, Ordering::SeqCst);
                }
            };
            log.save_vote(record, Box::new(done));
        }
        std::thread::sleep(Duration::from_micros(200));
        if failing.try_recv().is_ok() {
            return;
        }
        if over.load(Ordering::SeqCst) {
            while told.entries.load(Ordering::SeqCst) <= index && failing.try_recv().is_err() {
                std::thread::sleep(Duration::from_millis(1));
            }
            return;
        }
    }
}

#[test]
#[ignore = "needs ext4"]
fn what_was_told_to_be_durable_survives_a_real_power_loss() {
    survives_power_loss(Kind::Ext4);
}

#[test]
#[ignore = "needs xfs"]
fn nothing_is_lost_where_a_copy_shares_the_extents_of_a_log() {
    survives_power_loss(Kind::Xfs);
}

#[test]
#[ignore = "needs btrfs"]
fn nothing_is_lost_on_a_file_system_that_copies_on_write() {
    survives_power_loss(Kind::Btrfs);
}

fn survives_power_loss(kind: Kind) {
    let mount = LoopMount::make(kind).expect("a file system on a loop device");
    let folders = ["one", "two"].map(|name| mount.at.join(name));
    let told = [(); 2].map(|()| Arc::new(Told::default()));
    for round in 1..=ROUNDS {
        let disk = Arc::new(RealDisk::new());
        let volume = Volume::start(disk, VolumeOptions::default(), clock()).expect("a volume");
        let logs = folders.each_ref().map(|folder| match round {
            1 => CopyLog::create(place(&volume, folder, round), None, None).expect("a new log"),
            _ => CopyLog::open(place(&volume, folder, round), LogExpectations::default())
                .expect("a loss of power fails no log"),
        });
        if round == 1 {
            File::open(&mount.at).and_then(|root| root.sync_all()).expect("the root is synced");
        }
        for (log, told) in logs.iter().zip(&told) {
            expect_all(log, told, round);
        }
        if let Kind::Xfs = kind {
            folders.iter().for_each(|folder| copy_aside(folder));
        }
        let before = told.each_ref().map(|told| told.entries.load(Ordering::SeqCst));
        let over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let workers = [0, 1].map(|number| {
                let (log, told, over) = (&logs[number], &told[number], &over);
                scope.spawn(move || work(log, told, round, over))
            });
            // A slow disk takes its time for the first ones.
            let end = Instant::now() + Duration::from_secs(60);
            for (told, before) in told.iter().zip(before) {
                while told.entries.load(Ordering::SeqCst) < before + 20 && Instant::now() < end {
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
            std::thread::sleep(Duration::from_millis(100 + round * 37));
            // What goes on must not write while its device is copied.
            if let Kind::Btrfs = kind {
                over.store(true, Ordering::SeqCst);
                workers.into_iter().for_each(|worker| worker.join().expect("it ends"));
            }
            mount.cut_power();
        });
        volume.stop();
        drop((logs, volume));
        mount.restore();
    }
}

/// A log has all that was told of it.
fn expect_all(log: &CopyLog, told: &Told, round: u64) {
    let kept = log.bounds().last.map_or(0, |last| last.index + 1);
    let vote = log.vote().map_or(0, |vote| vote.term);
    let (entries, votes) = (told.entries.load(Ordering::SeqCst), told.votes.load(Ordering::SeqCst));
    println!("round {round}: told {entries} entries, kept {kept}; vote {votes}, kept {vote}");
    assert!(kept >= entries && vote >= votes, "what was told is lost");
    let read = log.read(0, kept, usize::MAX);
    let whole =
        kept == 0 || read.expect("readable").iter().zip(0..).all(|(e, i)| e.payload == payload(i));
    assert!(whole, "an entry came back changed");
}
