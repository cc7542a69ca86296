//! A state whose bodies may lie in [body files](crate::body_file), over any engine.
//!
//! To its users a body is a row of table `80`. The engine has that row, or a pointer in its place:
//!
//! | table | key after the byte | value |
//! | --- | --- | --- |
//! | `be` | that of the body | its pointer; it hides a row of table `80` |
//! | `bf` | a file's number | bytes that the file must have |
//!
//! Neither table shows in a scan, so digests and deltas are the same wherever a copy keeps its bodies. A pointer is
//! written only for what is durable under a durable name. Until then the body is a row, so that the engine may be
//! flushed at any moment.
//!
//! Read on in: `ledger` (which body becomes a pointer), `view` (reading), `tidy` (getting space back),
//! `erasure` (leaving no deleted body behind), `damage` (bodies that cannot be read).

mod damage;
mod erasure;
mod ledger;
mod rows;
mod tidy;
mod view;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_types::{Write, gap};

use self::damage::DamageLog;
pub use self::damage::{Damage, DamageKind};
use self::ledger::Ledger;
use self::view::BodyView;
use super::salvage::Pace;
use super::{Row, StateEngine, StateError, StateRead, StateStore, Tidied};
use crate::body_file::{BodyFile, BodyFolder};
use crate::disk::{BLOCK, FileLoss, LossKind, OpenMode, expect_file, link_or_copy};
use crate::volume::Volume;

/// Bytes that are written and synced at a time when bodies are moved.
const PIECE_BYTES: usize = 4 << 20;
/// A shorter body stays a row, where it costs the engine little more than its pointer would.
const FILED_BYTES_MIN: usize = 1 << 10;

/// Opens the states of another engine with their body files.
pub struct BodyEngine {
    rows: Arc<dyn StateEngine>,
    volume: Volume,
}

impl BodyEngine {
    /// For states on this volume.
    pub fn new(rows: Arc<dyn StateEngine>, volume: Volume) -> Self {
        Self { rows, volume }
    }

    fn state(&self, rows: Arc<dyn StateStore>, path: &Path, ledger: Ledger) -> Arc<BodyState> {
        Arc::new(BodyState {
            rows,
            volume: self.volume.clone(),
            path: path.into(),
            next_number: AtomicU64::new(ledger.files.keys().last().map_or(1, |last| last + 1)),
            flushing: Mutex::default(),
            ledger: Mutex::new(ledger),
            offers: Mutex::default(),
            readers: Mutex::default(),
            damage: Arc::default(),
            cut_files: Mutex::default(),
            pointed_bytes: AtomicU64::new(0),
            ended: AtomicBool::new(false),
        })
    }
}

impl StateEngine for BodyEngine {
    fn create(&self, path: &Path) -> Result<Arc<dyn StateStore>, StateError> {
        Ok(self.state(self.rows.create(path)?, path, Ledger::default()))
    }

    /// Removes the body files that the state does not name. One that is missing or cut costs only its bodies.
    fn open(&self, path: &Path) -> Result<Arc<dyn StateStore>, StateError> {
        let rows = self.rows.open(path)?;
        let files = rows::files(&*rows)?;
        let folder = BodyFolder { disk: &**self.volume.disk(), path };
        let io = |error| StateError::io("open", &error);
        let mut cut = Vec::new();
        for (number, needed) in &files {
            let found = folder.file_bytes(*number).map_err(io)?;
            let Some(found) = found.filter(|found| found >= needed) else {
                cut.push(*number);
                continue;
            };
            // An interrupted append may lie in a cache, and a checkpoint's files must not change with a power cut.
            if found > needed.next_multiple_of(BLOCK as u64) {
                let file = folder.disk.open(&folder.path_of(*number), OpenMode::Read);
                file.and_then(|file| file.sync()).map_err(io)?;
            }
        }
        for number in folder.list().map_err(io)? {
            if !files.contains_key(&number) {
                folder.remove(number).map_err(io)?;
            }
        }
        let state = self.state(rows, path, Ledger::with_files(files));
        cut.into_iter().for_each(|number| state.note_cut_file(number));
        Ok(state)
    }

    fn open_read_only(&self, path: &Path) -> Result<Arc<dyn StateRead>, StateError> {
        let (rows, disk) = (self.rows.open_read_only(path)?, self.volume.disk().clone());
        let (damage, _reader) = (Arc::default(), Arc::default());
        Ok(Arc::new(BodyView { rows, disk, path: path.into(), live: None, damage, _reader }))
    }

    /// Body files get a second name. Their list may be damaged, so it is made anew from the directory.
    fn salvage(&self, from: &Path, to: &Path, pace: Pace<'_>) -> Result<bool, StateError> {
        let is_whole = self.rows.salvage(from, to, pace)?;
        let (rows, disk) = (self.rows.open(to)?, &**self.volume.disk());
        let io = |error| StateError::io("salvage", &error);
        let (old, new) = (BodyFolder { disk, path: from }, BodyFolder { disk, path: to });
        let forget = |number| Write::Delete { key: rows::file_key(number) };
        rows.write(rows::files(&*rows)?.into_keys().map(forget).collect())?;
        let numbers = if disk.exists(from).map_err(io)? { old.list().map_err(io)? } else { vec![] };
        for number in numbers {
            link_or_copy(disk, &old.path_of(number), &new.path_of(number)).map_err(io)?;
            let bytes = new.file_bytes(number).map_err(io)?.unwrap_or_default();
            rows.write(vec![rows::file_write(number, bytes)])?;
        }
        disk.sync_dir(to).map_err(io)?;
        rows.flush().map(|()| is_whole)
    }
}

/// Its locks are taken in the order of the fields.
struct BodyState {
    rows: Arc<dyn StateStore>,
    volume: Volume,
    path: Arc<Path>,
    next_number: AtomicU64,
    /// Held through a flush and a checkpoint.
    flushing: Mutex<Flushing>,
    /// Held while the engine is written to.
    ledger: Mutex<Ledger>,
    offers: Mutex<Offers>,
    /// Shared by all views since files were last retired.
    readers: Mutex<Arc<()>>,
    damage: Arc<DamageLog>,
    /// The files that are known to be too short or missing.
    cut_files: Mutex<BTreeSet<u64>>,
    /// Bytes of the bodies behind unflushed pointers. They count as unflushed, which bounds what a start replays.
    pointed_bytes: AtomicU64,
    ended: AtomicBool,
}

/// What only a flush may change.
#[derive(Default)]
struct Flushing {
    /// Files that the flushed state does not name, oldest first, with the views that may still read them.
    retired: VecDeque<(Weak<()>, Vec<u64>)>,
    /// The file that flushes append bodies to. Once it is dropped, it never changes again.
    growing: Option<BodyFile>,
}

/// What the log thread left for the next write; it never waits for the engine.
#[derive(Default)]
struct Offers {
    /// The log's newest file, and its number here; none where it could not get a second name.
    growing: Option<(Arc<BodyFile>, Option<u64>)>,
    bodies: Vec<(Bytes, BodyPointer)>,
}

impl BodyState {
    fn folder(&self) -> BodyFolder<'_> {
        BodyFolder { disk: &**self.volume.disk(), path: &self.path }
    }

    fn view(&self) -> BodyView {
        // Counts the reader first: its rows are then no older than the files that wait for it.
        let _reader = lock(&self.readers).clone();
        let (disk, path) = (self.volume.disk().clone(), self.path.clone());
        let (live, damage) = (Some(self.rows.clone()), self.damage.clone());
        BodyView { rows: self.rows.snapshot(), disk, path, live, damage, _reader }
    }

    fn note_cut_file(&self, number: u64) {
        if lock(&self.cut_files).insert(number) {
            let file = self.folder().path_of(number);
            tracing::warn!(file = %file.display(), "a body file is too short or missing");
            self.damage.note_cut_file();
        }
    }

    /// The ledger, with all that was offered so far.
    fn ledger(&self) -> Result<MutexGuard<'_, Ledger>, StateError> {
        let mut ledger = lock(&self.ledger);
        let offered = std::mem::take(&mut lock(&self.offers).bodies);
        ledger.take_offers(&*self.rows, offered)?;
        Ok(ledger)
    }

    /// Has the log go on in a new file, if its newest is one of these.
    fn seal(&self, numbers: &[u64]) {
        let growing = lock(&self.offers).growing.clone();
        if let Some((file, Some(number))) = growing
            && numbers.contains(&number)
        {
            file.seal();
        }
    }

    /// Moves bodies into a new file, wherever they are now.
    fn relocate(&self, keys: &[Bytes]) -> Result<(), StateError> {
        self.move_bodies(keys, None).map(drop)
    }

    /// Appends bodies to a file, or to a new one, and returns the file if the state names it. A body that is written
    /// or deleted meanwhile stays so, and one that cannot be read stays where it is.
    fn move_bodies(
        &self,
        keys: &[Bytes],
        file: Option<BodyFile>,
    ) -> Result<Option<BodyFile>, StateError> {
        if keys.is_empty() {
            return Ok(file);
        }
        let is_new = file.is_none();
        let file = match file {
            Some(file) => file,
            None => {
                let number = self.next_number.fetch_add(1, Ordering::Relaxed);
                let created = self.folder().create(number);
                created.map_err(|error| StateError::io("move bodies of", &error))?
            }
        };
        self.ledger()?.begin_move(keys, file.number());
        let written = self.append(keys, &file);
        let moved = written.as_deref().unwrap_or_default();
        let is_named = self.ledger()?.finish_move(&*self.rows, file.number(), moved)? || !is_new;
        if !is_named {
            // The next opening removes what stays.
            let _ = self.folder().remove(file.number());
        }
        written.map(|_| is_named.then_some(file))
    }

    fn append(
        &self,
        keys: &[Bytes],
        file: &BodyFile,
    ) -> Result<Vec<(Bytes, BodyPointer)>, StateError> {
        let (view, io) = (self.view(), |error| StateError::io("move bodies of", &error));
        let (mut keys, mut moved) = (keys.iter(), Vec::new());
        while keys.len() > 0 && !self.ended.load(Ordering::Relaxed) {
            let (mut piece, mut bytes) = (Vec::new(), 0);
            while bytes < PIECE_BYTES
                && let Some(key) = keys.next()
            {
                let body = match view.get(key) {
                    Err(StateError::BadBody { .. }) => None,
                    read => read?,
                };
                bytes += body.as_ref().map_or(0, Bytes::len);
                piece.extend(body.map(|body| (key.clone(), body)));
            }
            if piece.is_empty() {
                continue;
            }
            let bodies: Vec<&[u8]> = piece.iter().map(|(_, body)| &body[..]).collect();
            let pointers = file.append(&bodies).map_err(io)?.expect("nobody else has the file");
            moved.extend(piece.into_iter().map(|(key, _)| key).zip(pointers));
        }
        Ok(moved)
    }

    /// Flushes. Bodies that the log did not put into a body file go to one now, so that the engine's files, which are
    /// rewritten again and again, never hold them.
    fn flush_locked(&self, flushing: &mut Flushing) -> Result<(), StateError> {
        let rules = self.volume.options().bodies;
        let unfiled = self.ledger()?.begin_flush(rules.batch_bytes_min.min(FILED_BYTES_MIN));
        let has_room = |file: &BodyFile| file.open_bytes() < Some(rules.file_bytes);
        let file = flushing.growing.take().filter(has_room);
        flushing.growing = self.move_bodies(&unfiled, file)?;
        let before = self.pointed_bytes.load(Ordering::Acquire);
        self.rows.flush()?;
        self.pointed_bytes.fetch_sub(before, Ordering::AcqRel);
        self.remove_unread(flushing)
    }

    /// What reads a range: a view where it has bodies, so that pointers and rows are of one moment.
    fn reader(&self, from: &[u8], to: &[u8]) -> Arc<dyn StateRead> {
        if rows::is_plain(from, to) { self.rows.clone() } else { self.snapshot() }
    }
}

impl StateRead for BodyState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if rows::is_body(key) { self.view().get(key) } else { self.rows.get(key) }
    }

    fn get_range(&self, key: &[u8], range: Range<usize>) -> Result<Option<Bytes>, StateError> {
        self.view().get_range(key, range)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.reader(from, to).scan(from, to, limit)
    }

    fn scan_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.reader(from, to).scan_once(from, to, limit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.reader(from, to).scan_back(from, to, limit)
    }
}

impl StateStore for BodyState {
    fn write(&self, batch: Vec<Write>) -> Result<(), StateError> {
        for write in &batch {
            if let Write::Put { key, value } = write
                && rows::is_body(key)
                && gap::is_gap(key, value)
            {
                self.damage.note_row(key);
            }
        }
        let pointed = self.ledger()?.write(&*self.rows, batch)?;
        self.pointed_bytes.fetch_add(pointed, Ordering::AcqRel);
        Ok(())
    }

    fn offer_bodies(&self, file: &Arc<BodyFile>, mut bodies: Vec<(Bytes, BodyPointer)>) {
        let known =
            lock(&self.offers).growing.clone().filter(|(known, _)| Arc::ptr_eq(known, file));
        let number = known.map(|(_, number)| number).unwrap_or_else(|| {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let adopted = self.folder().adopt(file, number).inspect_err(|error| {
                let state = self.path.display();
                tracing::warn!(
                    %state,
                    %error,
                    "cannot link a body file; its message bodies will be written twice"
                );
            });
            adopted.is_ok().then_some(number)
        });
        let mut offers = lock(&self.offers);
        offers.growing = Some((file.clone(), number));
        // A sealed file may be on its way out.
        if let Some(number) = number.filter(|_| file.open_bytes().is_some()) {
            bodies.iter_mut().for_each(|(_, pointer)| pointer.file = number);
            offers.bodies.append(&mut bodies);
        }
    }

    fn take_damage(&self) -> Damage {
        self.damage.take()
    }

    fn mend_body(&self, key: Bytes, value: Bytes) -> Result<bool, StateError> {
        self.replace_body(key, value)
    }

    fn flush(&self) -> Result<(), StateError> {
        self.flush_locked(&mut lock(&self.flushing))
    }

    fn unflushed_bytes(&self) -> u64 {
        self.rows.unflushed_bytes() + self.pointed_bytes.load(Ordering::Acquire)
    }

    fn snapshot(&self) -> Arc<dyn StateRead> {
        Arc::new(self.view())
    }

    fn checkpoint(&self, path: &Path) -> Result<(), StateError> {
        let mut flushing = lock(&self.flushing);
        self.flush_locked(&mut flushing)?;
        flushing.growing = None;
        self.rows.checkpoint(path)?;
        let numbers: Vec<u64> = self.ledger()?.files.keys().copied().collect();
        // The view keeps the files, and flushes need not wait for thousands of links.
        let _view = self.view();
        drop(flushing);
        if numbers.is_empty() {
            return Ok(());
        }
        self.seal(&numbers);
        let (from, io) = (self.folder(), |error| StateError::io("copy", &error));
        let to = BodyFolder { path, ..from };
        for number in numbers {
            let file = from.path_of(number);
            if !lock(&self.cut_files).contains(&number) || from.disk.exists(&file).map_err(io)? {
                link_or_copy(from.disk, &file, &to.path_of(number)).map_err(io)?;
            }
        }
        from.disk.sync_dir(path).map_err(io)
    }

    fn tidy_if_due(&self) -> Result<Option<Tidied>, StateError> {
        let of_engine = self.rows.tidy_if_due()?;
        Ok(self.tidy_files()?.or(of_engine))
    }

    fn erase_bodies(&self, reserve_bytes: u64) -> Result<(), StateError> {
        self.erase_files(reserve_bytes)
    }

    fn erase_rows(&self, room_bytes: u64) -> Result<bool, StateError> {
        let mut flushing = lock(&self.flushing);
        self.remove_unread(&mut flushing)?;
        if !flushing.retired.is_empty() {
            return Ok(false);
        }
        drop(flushing);
        let synced = self.volume.disk().sync_dir(&self.path);
        synced.map_err(|error| StateError::io("erase deleted mail from", &error))?;
        self.rows.erase_rows(room_bytes)
    }

    fn stored_bytes(&self) -> u64 {
        let in_files: u64 = lock(&self.ledger).files.values().sum();
        in_files + self.rows.stored_bytes()
    }

    fn check_files(&self) -> Result<(), FileLoss> {
        self.rows.check_files()?;
        let (files, folder) = (lock(&self.ledger).files.clone(), self.folder());
        for (number, needed) in files.into_iter().filter(|(_, needed)| *needed > 0) {
            // A file leaves the ledger before it is removed.
            if let Err(loss) = expect_file(folder.disk, &folder.path_of(number), None, needed)
                && lock(&self.ledger).files.contains_key(&number)
                && !lock(&self.cut_files).contains(&number)
            {
                // A file that disappears is a sign of a deletion or an unmount, which the operator can undo.
                if loss.kind != LossKind::Overwritten {
                    return Err(loss);
                }
                self.note_cut_file(number);
            }
        }
        Ok(())
    }

    fn end_work(&self) {
        self.ended.store(true, Ordering::Relaxed);
        self.rows.end_work();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}
