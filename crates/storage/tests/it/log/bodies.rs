//! Body files, with the log that writes them and the state that points into them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dag_format::body::BodyPointer;
use dag_types::Write;
use storage::body_file::{BodyFile, BodyRules};
use storage::disk::Disk;
use storage::log::{BodyConsumer, LogEntry, LogExpectations, LogFault};
use storage::state::bodies::BodyEngine;
use storage::state::gaps::GapView;
use storage::state::map::MapEngine;
use storage::state::{Row, StateEngine, StateError, StateRead, StateStore};
use storage::volume::VolumeOptions;

use super::rig::{FOLDER, Outcome, Rig, Rng, all, entry, flushed, small_segments};

const STATE: &str = "/volume/state";
const RULES: BodyRules =
    BodyRules { batch_bytes_min: 2_000, file_bytes: 64 << 10, garbage_bytes_min: 1 };
const KEYS: u64 = 40;

type Model = BTreeMap<Bytes, Bytes>;

fn key(number: u64) -> Bytes {
    vec![0x80, (number % KEYS) as u8].into()
}

/// The middle of a payload is its body.
fn body_of(entry: &LogEntry) -> Row {
    (key(entry.id.index), entry.payload.slice(10..entry.payload.len() - 5))
}

struct Consumer(Weak<dyn StateStore>);

impl BodyConsumer for Consumer {
    fn bodies_of(&self, entry: &LogEntry) -> Vec<Row> {
        vec![body_of(entry)]
    }

    fn offer(&self, file: &Arc<BodyFile>, bodies: Vec<(Bytes, BodyPointer)>) {
        self.0.upgrade().unwrap().offer_bodies(file, bodies);
    }
}

/// A log and its state.
struct Store {
    rig: Rig,
    state: Arc<dyn StateStore>,
    model: Model,
}

fn engine(rig: &Rig) -> BodyEngine {
    BodyEngine::new(Arc::new(MapEngine::new(Arc::new(rig.disk.clone()))), rig.volume().clone())
}

impl Store {
    fn new(seed: u64) -> Self {
        let rig = Rig::new(seed, VolumeOptions { bodies: RULES, ..small_segments() });
        let state = engine(&rig).create(Path::new(STATE)).unwrap();
        let store = Self { rig, state, model: Model::new() };
        store.connect();
        store
    }

    fn connect(&self) {
        self.rig.log().share_bodies(Arc::new(Consumer(Arc::downgrade(&self.state))));
    }

    fn crash_and_open(&mut self) {
        let expected = self.rig.log().flushed().map_or_else(LogExpectations::default, flushed);
        self.rig.crash();
        self.rig.open(expected).unwrap();
        self.state = engine(&self.rig).open(Path::new(STATE)).unwrap();
        self.connect();
    }

    fn next(&self, bytes: usize) -> LogEntry {
        entry(1, self.rig.log().bounds().last.map_or(0, |last| last.index + 1), bytes)
    }

    /// Appends an entry, and applies it before or after it is durable.
    fn deliver(&mut self, bytes: usize, applies_first: bool) -> LogEntry {
        let entry = self.next(bytes);
        let outcome = self.rig.append(vec![entry.clone()]);
        if !applies_first {
            self.rig.settle();
        }
        self.put(body_of(&entry));
        self.rig.settle();
        assert!(outcome.is_ok());
        entry
    }

    fn put(&mut self, (key, value): Row) {
        self.model.insert(key.clone(), value.clone());
        self.state.write(vec![Write::Put { key, value }]).unwrap();
    }

    fn delete(&mut self, key: Bytes) {
        self.model.remove(&key);
        self.state.write(vec![Write::Delete { key }]).unwrap();
    }

    fn flush_and_purge(&mut self) {
        self.state.flush().unwrap();
        let Some(last) = self.rig.log().bounds().last else { return };
        self.rig.flush_through(last.index);
        self.rig.log().purge(last).unwrap();
        self.rig.rest();
    }

    fn files(&self, folder: &str) -> Vec<PathBuf> {
        let is_wanted = |path: &PathBuf| {
            path.starts_with(folder) && path.extension().is_some_and(|it| it == "body")
        };
        self.rig.disk.files().into_iter().filter(is_wanted).collect()
    }

    fn bytes_in(&self, folder: &str) -> usize {
        self.files(folder).iter().map(|path| self.rig.disk.content(path).unwrap().len()).sum()
    }

    /// Any of the things that change a state's content.
    fn change(&mut self, rng: &mut Rng) {
        let bytes = 100 + rng.below(6_000) as usize;
        match rng.below(8) {
            0..4 => drop(self.deliver(bytes, rng.below(2) == 0)),
            4 => self.put(body_of(&entry(2, rng.below(1_000), bytes))),
            5 => {
                self.put((vec![[0x7f, 0x81, 0xc0][bytes % 3], 1].into(), bytes.to_string().into()))
            }
            _ => self.delete(key(rng.next())),
        }
    }
}

fn rows(state: &dyn StateRead) -> Model {
    state.scan(&[0], &[0xff], usize::MAX).unwrap().into_iter().collect()
}

#[test]
fn a_body_is_on_the_disk_once_whether_it_is_applied_before_or_after_its_sync() {
    let mut store = Store::new(1);
    let before = store.rig.disk.used_bytes();
    let entries = [false, true].map(|applies_first| store.deliver(500_000, applies_first));
    store.state.flush().unwrap();
    assert_eq!((store.files(FOLDER).len(), store.files(STATE).len()), (2, 2));
    // The simulated engine keeps replaced rows in its files; a checkpoint has only what holds.
    store.state.checkpoint(Path::new("/volume/checkpoint")).unwrap();
    store.crash_and_open();
    assert!(all(store.rig.log()) == entries && rows(&*store.state) == store.model);
    store.rig.disk.remove_dir_all(Path::new(STATE)).unwrap();
    assert!(store.rig.disk.used_bytes() - before < 1_100_000);
}

#[test]
fn small_bodies_of_many_flushes_share_a_file_that_is_never_rewritten() {
    let mut store = Store::new(1);
    for _ in 0..10 {
        store.deliver(1_900, false);
        store.deliver(1_900, false);
        store.flush_and_purge();
        assert_eq!(store.state.tidy_if_due(), Ok(None));
    }
    assert_eq!((store.files(FOLDER).len(), store.files(STATE).len()), (0, 1));
    store.crash_and_open();
    assert!(rows(&*store.state) == store.model);
}

#[test]
fn a_checkpoint_ends_the_growth_of_the_file_that_it_shares() {
    let mut store = Store::new(1);
    store.deliver(1_500, false);
    store.state.checkpoint(Path::new("/checkpoint")).unwrap();
    let before = store.bytes_in("/checkpoint");
    store.deliver(1_500, false);
    store.state.flush().unwrap();
    assert_eq!((store.bytes_in("/checkpoint"), store.files(STATE).len()), (before, 2));
}

#[test]
fn a_part_of_a_body_is_read_and_checked_without_the_rest() {
    let mut store = Store::new(1);
    // It comes by no log, as in a delta.
    let (key, body) = body_of(&entry(1, 0, 100_000));
    store.put((key.clone(), body.clone()));
    store.state.flush().unwrap();
    store.rig.disk.flip_bit(&store.files(STATE)[0], 40_000, 0).unwrap();
    let read = |range| store.state.get_range(&key, range);
    for range in [0..700, 16_000..17_000, 60_000..body.len(), body.len()..body.len()] {
        assert_eq!(read(range.clone()), Ok(Some(body.slice(range))));
    }
    assert_eq!(read(99_000..200_000), Ok(Some(body.slice(99_000..))));
    assert!(matches!(read(35_000..35_001), Err(StateError::BadBody { .. })));
}

#[test]
fn a_body_file_that_is_cut_flipped_or_missing_costs_the_state_only_its_bodies() {
    for damage in ["cut", "flipped", "missing", "misdirected"] {
        let mut store = Store::new(1);
        store.deliver(5_000, false);
        let (disk, file) = (store.rig.disk.clone(), store.files(FOLDER).remove(0));
        if damage == "misdirected" {
            disk.misdirect_write(&file, 0);
        }
        store.deliver(5_000, false);
        store.state.flush().unwrap();
        match damage {
            "cut" => disk.cut_file(&file, 4_000).unwrap(),
            "flipped" => disk.flip_bit(&file, 4_000, 3).unwrap(),
            "missing" => store.files("/").iter().for_each(|file| disk.remove_file(file).unwrap()),
            _ => {}
        }
        assert!(matches!(store.state.get(&key(0)), Err(StateError::BadBody { .. })), "{damage}");
        assert_eq!(store.state.take_damage().rows, [key(0)].into(), "{damage}");
        let reopened = engine(&store.rig).open(Path::new(STATE)).unwrap();
        assert_eq!(reopened.take_damage().has_cut_file, damage != "flipped", "{damage}");
        assert_eq!(GapView(reopened).scan(&[0x80], &[0x81], 9).unwrap().len(), 2, "{damage}");
        store.rig.kill();
        store.rig.open(LogExpectations::default()).expect(damage);
        let read = store.rig.log().read(0, 1, usize::MAX);
        assert!(matches!(read, Err(LogFault::BodyDamaged { .. })), "{damage}: {read:?}");
        let stored = store.rig.log().read_stored(0, 2, usize::MAX).expect(damage);
        assert!(stored[0].bad_body.is_some(), "{damage}");
        assert!(damage != "flipped" || stored[1].bad_body.is_none());
    }
}

/// Three bodies in one file, of which the second is bad.
fn with_bad_body() -> Store {
    let mut store = Store::new(1);
    (0..3).for_each(|_| drop(store.deliver(5_000, false)));
    store.flush_and_purge();
    store.rig.disk.flip_bit(&store.files(STATE)[0], 9_000, 3).unwrap();
    store
}

#[test]
fn a_mended_body_is_whole_in_older_views_and_a_deleted_one_never_returns() {
    let mut store = with_bad_body();
    let view = store.state.snapshot();
    let mut with_gap = store.model.clone();
    with_gap.insert(key(1), key(1));
    assert!(rows(&GapView(view.clone())) == with_gap);
    assert_eq!(store.state.mend_body(key(1), store.model[&key(1)].clone()), Ok(true));
    store.state.take_damage();
    assert!(rows(&*view) == store.model);
    assert!(store.state.take_damage().rows.is_empty());

    let deleted = store.model[&key(2)].clone();
    store.delete(key(2));
    assert_eq!(store.state.mend_body(key(2), deleted), Ok(false));
    store.state.flush().unwrap();
    store.crash_and_open();
    assert!(rows(&*store.state) == store.model);
}

#[test]
fn an_erasure_keeps_the_file_of_a_bad_body_until_that_is_replaced() {
    let mut store = with_bad_body();
    store.delete(key(0));
    let refused = store.state.erase_bodies(0);
    assert!(matches!(refused, Err(StateError::BadBody { .. })), "{refused:?}");
    assert_eq!(store.state.mend_body(key(1), dag_types::gap::value(&key(1))), Ok(true));
    store.state.erase_bodies(0).unwrap();
    let gap = store.state.get_range(&key(1), 0..1);
    assert!(matches!(gap, Err(StateError::BadBody { .. })), "{gap:?}");
    assert_eq!(store.state.get(&key(2)), Ok(store.model.get(&key(2)).cloned()));
}

#[test]
fn a_start_reads_no_flushed_body_and_a_later_read_still_finds_its_damage() {
    let mut store = Store::new(1);
    store.deliver(5_000, false);
    store.state.flush().unwrap();
    store.rig.flush_through(0);
    store.rig.disk.flip_bit(&store.files(FOLDER)[0], 4_000, 3).unwrap();
    store.crash_and_open();
    let read = store.rig.log().read(0, 1, usize::MAX);
    assert!(matches!(read, Err(LogFault::BodyDamaged { .. })), "{read:?}");
}

#[test]
fn a_full_disk_before_or_behind_a_body_loses_nothing_and_its_space_comes_back() {
    for file in [".body", ".seg"] {
        let mut store = Store::new(1);
        let kept = store.deliver(RULES.file_bytes as usize, false);
        store.state.flush().unwrap();
        let before = store.bytes_in(STATE);
        store.rig.disk.fail_write(file, 0, ErrorKind::StorageFull);
        let outcome = store.rig.append(vec![store.next(50_000)]);
        store.rig.settle();
        assert!(matches!(outcome.get(), Some(Err(LogFault::NoSpace { .. }))));
        store.crash_and_open();
        assert!(all(store.rig.log()) == [kept] && rows(&*store.state) == store.model);
        store.flush_and_purge();
        assert_eq!(store.bytes_in("/"), before);
    }
}

#[test]
fn a_power_cut_in_a_round_leaves_no_pointer_without_its_body() {
    for seed in 0..200 {
        let mut store = Store::new(seed);
        let mut entries = vec![store.deliver(3_000, false), store.next(30_000)];
        match seed % 8 {
            0 => store.rig.disk.fail_sync(".body", 0, ErrorKind::Other),
            1 => store.rig.disk.fail_write(".seg", 0, ErrorKind::Other),
            _ => {}
        }
        let outcome = store.rig.append(entries[1..].to_vec());
        (0..seed % 5).for_each(|_| _ = store.rig.pump());
        store.rig.disk.disarm();
        store.put(body_of(&entries[1]));
        store.state.flush().unwrap();
        store.crash_and_open();
        let found = all(store.rig.log());
        entries.truncate(found.len().max(1 + usize::from(outcome.is_ok())));
        assert!(found == entries && rows(&*store.state) == store.model, "seed {seed}");
    }
}

#[test]
fn deleted_bodies_stay_for_views_and_checkpoints_and_then_their_space_comes_back() {
    let mut store = Store::new(1);
    (0..KEYS).for_each(|_| drop(store.deliver(16_000, false)));
    store.flush_and_purge();
    let (view, whole, checkpoint) =
        (store.state.snapshot(), store.model.clone(), Path::new("/checkpoint"));
    store.state.checkpoint(checkpoint).unwrap();
    (0..KEYS).filter(|number| number % 8 != 0).for_each(|number| store.delete(key(number)));
    assert!(store.state.tidy_if_due().unwrap().is_some());
    assert!(rows(&*view) == whole);
    drop(view);
    assert_eq!(store.state.tidy_if_due(), Ok(None));
    assert!(store.bytes_in("/volume") <= 5 * (16 << 10));
    store.crash_and_open();
    assert!(rows(&*store.state) == store.model);
    assert!(rows(&*engine(&store.rig).open_read_only(checkpoint).unwrap()) == whole);
}

#[test]
fn random_changes_passes_and_crashes_meet_a_plain_map() {
    for seed in 0..20 {
        let (mut store, mut rng) = (Store::new(seed), Rng(seed));
        let mut since_flush = vec![Model::new()];
        for _ in 0..400 {
            match rng.below(30) {
                0 => {
                    store.flush_and_purge();
                    since_flush.clear();
                }
                1 | 2 => drop(store.state.tidy_if_due().unwrap()),
                3 => {
                    store.crash_and_open();
                    store.model = rows(&*store.state);
                    assert!(since_flush.contains(&store.model), "seed {seed}");
                }
                _ => store.change(&mut rng),
            }
            since_flush.push(store.model.clone());
            let (from, limit) = (key(rng.next()), rng.below(8) as usize);
            let row = |(key, value): (&Bytes, &Bytes)| (key.clone(), value.clone());
            let forth = store.model.range(from.clone()..).take(limit).map(row);
            assert!(forth.eq(store.state.scan(&from, &[0xff], limit).unwrap()), "seed {seed}");
            let back = store.model.range(..from.clone()).rev().take(limit).map(row);
            assert!(back.eq(store.state.scan_back(&[0], &from, limit).unwrap()), "seed {seed}");
        }
    }
}

#[test]
fn passes_and_flushes_on_other_threads_bring_back_nothing_that_was_changed_meanwhile() {
    let (mut store, mut rng) = (Store::new(1), Rng(1));
    let (state, stopped) = (store.state.clone(), AtomicBool::new(false));
    let going = || {
        std::iter::repeat_with(std::thread::yield_now)
            .take_while(|()| !stopped.load(Ordering::Relaxed))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| going().for_each(|()| _ = state.tidy_if_due().unwrap()));
        scope.spawn(|| going().for_each(|()| state.flush().unwrap()));
        let changes = scope.spawn(|| {
            for _ in 0..2_000 {
                store.change(&mut rng);
                assert!(rows(&*state) == store.model);
            }
        });
        let ended = changes.join();
        stopped.store(true, Ordering::Relaxed);
        ended.unwrap();
    });
}

impl Store {
    /// The steps of a node's erasure; false where an older view holds it up.
    fn erase(&mut self) -> bool {
        let left = Outcome::default();
        self.rig.log().leave_files(left.done());
        self.rig.rest();
        assert!(left.is_ok());
        self.flush_and_purge();
        let log = self.rig.log();
        assert!(log.has_deleted(log.old_files().unwrap()).unwrap());
        self.state.erase_bodies(0).unwrap();
        self.state.erase_rows(u64::MAX).unwrap()
    }

    /// Whether a file of the log, or a body file of the state, has a piece of this body.
    fn holds(&self, body: &[u8]) -> bool {
        let mut files = self.rig.disk.files();
        files.retain(|path| path.starts_with(FOLDER));
        let has = |path: PathBuf| {
            let content = self.rig.disk.content(&path).unwrap();
            content.windows(40).any(|window| window == &body[20..60])
        };
        files.into_iter().chain(self.files(STATE)).any(has)
    }
}

/// Purges recycle segments, and deleted bodies of all sizes lie between live ones and in the place of padding.
#[test]
fn no_deleted_body_survives_an_erasure_and_every_live_one_does() {
    for seed in 0..6 {
        let (mut store, mut rng) = (Store::new(seed), Rng(seed));
        let mut deleted = Vec::new();
        for round in 0..KEYS {
            let mut entry = store.next(100 + rng.below(6_000) as usize);
            entry.payload = entry.payload.iter().map(|_| rng.next() as u8).collect();
            store.rig.append(vec![entry.clone()]);
            store.rig.settle();
            store.put(body_of(&entry));
            if rng.below(4) == 0 {
                deleted.push(body_of(&entry));
            }
            if round % 12 == 11 {
                store.flush_and_purge();
            }
        }
        store.state.flush().unwrap();
        assert!(deleted.iter().any(|(_, body)| store.holds(body)));
        deleted.iter().for_each(|(key, _)| store.delete(key.clone()));
        assert!(store.erase());
        assert!(!deleted.iter().any(|(_, body)| store.holds(body)), "seed {seed}");

        let files = store.files(STATE);
        assert!(store.erase());
        assert_eq!(store.files(STATE), files, "clean files are not rewritten");
        store.crash_and_open();
        assert!(rows(&*store.state) == store.model);
    }
}

#[test]
fn an_erasure_waits_for_older_views_and_for_room() {
    let mut store = Store::new(1);
    let (gone, _) = (body_of(&store.deliver(5_000, false)), store.deliver(5_000, false));
    let view = store.state.snapshot();
    store.delete(gone.0.clone());
    assert!(matches!(store.state.erase_bodies(u64::MAX), Err(StateError::Full { .. })));
    assert!(!store.erase());
    assert_eq!(view.get(&gone.0).unwrap(), Some(gone.1.clone()));
    drop(view);
    assert!(store.state.erase_rows(u64::MAX).unwrap() && !store.holds(&gone.1));
}

#[test]
fn a_log_of_many_segments_is_read_and_purged_though_the_old_ones_are_closed() {
    let mut store = Store::new(1);
    let mut entries = Vec::new();
    while store.rig.segments().len() < 40 {
        entries.push(store.deliver(1_500, false));
    }
    assert!(all(store.rig.log()) == entries);
    store.crash_and_open();
    assert!(all(store.rig.log()) == entries);
    store.flush_and_purge();
    assert!(store.rig.segments().len() <= 2);
}
