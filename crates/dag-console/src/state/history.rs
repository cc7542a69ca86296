//! Measurements, events and notes. A service also writes them to its directory, and reads them back when it starts.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`series`], [`load`] | samples in three resolutions; the usual load and the proof of capacity |
//! | [`events`], [`blocks`] | the nodes' audit log and the changes of the verdict; their form in memory |
//! | [`notes`], [`entry`] | operators' notes; one line of the timeline |

mod blocks;
pub mod entry;
pub mod events;
pub mod load;
pub mod notes;
pub mod series;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context as _, bail};
use dag_admin::verdict::outlook::Answer;
use prometheus_client::metrics::counter::Counter;

use super::calendar;
use super::journal::{Journal, Shelf};
use crate::lock;
use crate::web::Markup;
use events::{Archive, Event};
use notes::{Note, Notes};
use series::{Row, Sample, Series, Source, Tier};

/// The files of each [`Tier`], of events and of notes. Together they stay below 250 MB.
const SERIES: [Shelf; 3] = [
    Shelf { name: "seconds", files: 2, bytes: 70_000_000 },
    Shelf { name: "minutes", files: 51, bytes: 100_000_000 },
    Shelf { name: "days", files: 398, bytes: 5_000_000 },
];
const EVENTS: Shelf = Shelf { name: "events", files: 398, bytes: 45_000_000 };
const NOTES: Shelf = Shelf { name: "notes", files: 1_000, bytes: 20_000_000 };

/// A gateway, as the last reading of its metrics found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayState {
    pub name: String,
    pub site: Option<String>,
    pub responds: bool,
    /// Unix time. None if it has not responded since this console started.
    pub last_response_ms: Option<u64>,
}

/// Why something is missing from the pages.
#[derive(Debug, Default)]
pub struct Troubles {
    /// For each node or gateway that gave no counters.
    pub sources: BTreeMap<Source, String>,
    /// For each kind of file whose last write failed.
    files: BTreeMap<&'static str, String>,
    /// For each console whose notes cannot be read.
    pub peers: BTreeMap<String, String>,
}

/// The graphs of a page. An open page asks every second, but they change only every ten, so they are drawn once and
/// not sent again to a reader who has them.
#[derive(Debug)]
pub struct Drawn {
    pub tiles: Markup,
    pub digest: String,
}

/// What is derived from the history, until that changes or ten seconds pass.
#[derive(Debug, Default)]
pub struct Derived {
    /// The generation and the step.
    version: (u64, u64),
    pub deliveries: Option<Markup>,
    pub events: Option<Markup>,
    /// The graphs that were drawn last, by their range and source.
    pub graphs: VecDeque<((&'static str, Option<String>), Arc<Drawn>)>,
    capacities: BTreeMap<String, Option<Answer>>,
}

/// The files of a service. No page waits for their locks.
struct Files {
    series: [Mutex<Journal>; 3],
    events: Mutex<Journal>,
    notes: Mutex<Journal>,
    /// Its lock keeps a second console out.
    _directory: File,
}

#[derive(Default)]
pub struct History {
    pub series: Mutex<Series>,
    pub archive: Mutex<Archive>,
    pub notes: Mutex<Notes>,
    files: Option<Files>,
    /// What was found wrong with the files at the start.
    pub damage: Vec<String>,
    pub troubles: Mutex<Troubles>,
    pub gateways: Mutex<Vec<GatewayState>>,
    derived: Mutex<Derived>,
    /// With the hour in which it was computed.
    usual_peak: Mutex<(u64, Option<u64>)>,
    generation: AtomicU64,
    /// When the audit log was last read, as Unix time. 0 before the first time.
    pub followed_ms: AtomicU64,
    pub write_failures: Counter,
}

impl History {
    /// Reads the history below a service's directory. Without one, the history is kept in memory.
    pub fn open(directory: Option<&Path>) -> anyhow::Result<Arc<Self>> {
        let mut history = Self::default();
        if let Some(directory) = directory.map(|it| it.join("history")) {
            let failed = || format!("cannot use {} for the history", directory.display());
            history.files = Some(history.read(&directory).with_context(failed)?);
        }
        history
            .damage
            .iter()
            .for_each(|damage| tracing::warn!(%damage, "the history is incomplete"));
        Ok(Arc::new(history))
    }

    fn read(&mut self, directory: &Path) -> anyhow::Result<Files> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let held = File::open(directory)?;
        match held.try_lock() {
            Err(TryLockError::WouldBlock) => {
                bail!("another console uses it; give each its own `directory`")
            }
            locked => locked.map_err(io::Error::from)?,
        }
        let mut keep = |(journal, damage): (Journal, Vec<String>)| {
            self.damage.extend(damage);
            Mutex::new(journal)
        };
        let now = calendar::now();
        let [fine, coarse, daily] = Tier::ALL.map(|tier| {
            let load = |row: Row| lock(&self.series).load(tier, row, now);
            Journal::open(directory, SERIES[tier as usize], load).map(&mut keep)
        });
        let archive = |event: Event| _ = lock(&self.archive).add(&event);
        Ok(Files {
            series: [fine?, coarse?, daily?],
            events: keep(Journal::open(directory, EVENTS, archive)?),
            notes: keep(Journal::open(directory, NOTES, |note| lock(&self.notes).add(note))?),
            _directory: held,
        })
    }

    /// Grows whenever the history changes.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether a site has already served the coming day's usual peak for an hour: `yes` or `not proven`. None while
    /// the history is too short to know that peak.
    pub fn capacity(&self, site: &str) -> Option<Answer> {
        let now = calendar::now();
        let prove = || load::capacity(&lock(&self.series), site, now);
        self.derived(now).capacities.entry(site.to_owned()).or_insert_with(prove).clone()
    }

    /// Deliveries a minute in the busiest hour of a usual week. None while the history is too short.
    pub fn usual_peak(&self) -> Option<u64> {
        let now = calendar::now();
        let mut known = lock(&self.usual_peak);
        if known.0 != now / calendar::HOUR {
            *known = (now / calendar::HOUR, load::weekly_peak(&lock(&self.series), now));
        }
        known.1
    }

    /// Adds something that this console has noticed to the timeline.
    pub async fn remark(self: &Arc<Self>, label: &str, text: &str) {
        let event = Event::remark(label, text, calendar::now_ms());
        let _ = self.blocking(move |history| history.archive(vec![event], calendar::now())).await;
    }

    /// The gateways of the settings, once they have been asked.
    pub fn gateways(&self) -> Vec<GatewayState> {
        lock(&self.gateways).clone()
    }

    pub fn derived(&self, now: u64) -> MutexGuard<'_, Derived> {
        let (mut derived, version) =
            (lock(&self.derived), (self.generation(), now / Tier::Fine.step()));
        if derived.version != version {
            *derived = Derived { version, ..Derived::default() };
        }
        derived
    }

    pub fn card(
        &self,
        place: fn(&mut Derived) -> &mut Option<Markup>,
        render: fn(&Self, u64) -> askama::Result<Markup>,
    ) -> askama::Result<Markup> {
        let now = calendar::now();
        match place(&mut self.derived(now)) {
            Some(card) => Ok(card.clone()),
            empty => Ok(empty.insert(render(self, now)?).clone()),
        }
    }

    pub fn changed(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Sentences on a failing disk.
    pub fn write_troubles(&self) -> Vec<String> {
        let troubles = lock(&self.troubles);
        let sentence = |error: &String| {
            format!(
                "This console cannot write its history: {error}. What it collects in the meantime \
                 is lost if it restarts. Check the free space and the permissions of its directory."
            )
        };
        troubles.files.values().take(1).map(sentence).collect()
    }

    /// Logs the start and the end of a series of failed writes.
    fn wrote(&self, shelf: Shelf, result: &io::Result<()>) {
        let (files, kind) = (&mut lock(&self.troubles).files, shelf.name);
        match result {
            Ok(()) if files.remove(kind).is_some() => {
                tracing::info!(kind, "the history is written again")
            }
            Ok(()) => {}
            Err(error) => {
                self.write_failures.inc();
                if files.insert(kind, error.to_string()).is_none() {
                    tracing::warn!(kind, %error, "cannot write the history; it is kept in memory");
                }
            }
        }
    }

    /// Adds the samples of one step. It waits for the disk, after they are visible.
    pub fn record(&self, samples: &[(Source, Sample)], now: u64) {
        let rows: [Vec<Row>; 3] = {
            let mut series = lock(&self.series);
            let fine = samples.iter().filter_map(|(of, it)| series.record(of, *it, now)).collect();
            let coarse = series.roll_up(Tier::Coarse, now);
            // A day ends with a step of five minutes, unless nothing was measured in it.
            let may_end_day = !coarse.is_empty() || samples.is_empty();
            let daily = if may_end_day { series.roll_up(Tier::Daily, now) } else { Vec::new() };
            [fine, coarse, daily]
        };
        self.changed();
        let journals = self.files.iter().flat_map(|files| &files.series);
        for ((journal, rows), shelf) in journals.zip(&rows).zip(SERIES) {
            self.wrote(shelf, &lock(journal).append(now, rows));
        }
        // Events that met a full disk do not have to wait for the next event.
        self.archive(Vec::new(), now);
    }

    /// Adds the events that are new. It waits for the disk, after they are visible.
    pub fn archive(&self, mut events: Vec<Event>, now: u64) {
        events.retain(|event| lock(&self.archive).add(event));
        if !events.is_empty() {
            self.changed();
        }
        if let Some(files) = &self.files {
            self.wrote(EVENTS, &lock(&files.events).append(now, &events));
        }
    }

    /// Adds the notes that are new, once they are safely on disk.
    pub fn annotate(&self, mut notes: Vec<Note>, now: u64) -> io::Result<()> {
        let mut journal = self.files.as_ref().map(|files| lock(&files.notes));
        notes.retain(|note| lock(&self.notes).is_new(note));
        if notes.is_empty() {
            return Ok(());
        }
        if let Some(journal) = &mut journal {
            // Its author or the exchange reports a failure, and no note waits in memory.
            journal.commit(now, &notes).inspect_err(|_| _ = self.write_failures.inc())?;
        }
        notes.into_iter().for_each(|note| lock(&self.notes).add(note));
        self.changed();
        Ok(())
    }

    /// Runs work that waits for the disk, away from the threads that serve pages.
    pub async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> io::Result<T> {
        let history = self.clone();
        tokio::task::spawn_blocking(move || work(&history)).await.map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::calendar::{DAY, HOUR};
    use super::events::tests::event;
    use super::notes::tests::note;
    use super::series::{Measure, Window};
    use super::*;

    fn record(history: &History, time: u64, rate: f64) {
        history.record(
            &[(Source::Dag, Sample::at(time).with(Measure::Deliveries, Some(rate)))],
            time + 10,
        );
    }

    fn contents(history: &History, now: u64) -> impl PartialEq + std::fmt::Debug + use<> {
        let line = |span| {
            lock(&history.series).line(&Source::Dag, Measure::Deliveries, Window::last(span, now))
        };
        let lines = [HOUR, DAY, 300 * DAY].map(line);
        assert!(lines.iter().all(|line| line.iter().any(Option::is_some)));
        (lines, lock(&history.archive).entries(), lock(&history.notes).entries().clone())
    }

    #[test]
    fn everything_survives_a_restart_and_a_second_console_is_kept_out() {
        let directory = tempfile::tempdir().unwrap();
        let history = History::open(Some(directory.path())).unwrap();
        let midnight = calendar::now() / DAY * DAY;
        (0..120).for_each(|step| record(&history, midnight - 600 + step * 10, step as f64 / 3.0));
        history
            .archive(vec![Event::recorded(&event(4, "ann", "drain", "node 1"), "1.aa")], midnight);
        history.annotate(vec![note(7)], midnight).unwrap();
        let before = contents(&history, midnight + 600);

        let error = History::open(Some(directory.path())).err().unwrap();
        assert!(format!("{error:#}").contains("another console uses it"), "{error:#}");
        drop(history);
        let history = History::open(Some(directory.path())).unwrap();
        assert_eq!(contents(&history, midnight + 600), before);
        assert_eq!(
            lock(&history.series).samples(&Source::Dag, Tier::Daily, 0, u64::MAX).count(),
            1
        );
        assert!(history.damage.is_empty());
    }

    #[test]
    fn a_full_disk_keeps_graphs_going_and_rejects_notes() {
        let directory = tempfile::tempdir().unwrap();
        let history = History::open(Some(directory.path())).unwrap();
        let now = series::tests::MONDAY;
        let file = |kind: &str| directory.path().join(format!("history/{kind}-2024-10-07.log"));
        for kind in ["seconds", "notes"] {
            std::os::unix::fs::symlink("/dev/full", file(kind)).unwrap();
        }
        record(&history, now, 5.0);
        assert!(lock(&history.series).latest(&Source::Dag, now + 10).is_some());
        assert!(history.write_troubles()[0].contains("No space left"));
        assert!(history.annotate(vec![note(1)], now).is_err());
        assert!(lock(&history.notes).entries().is_empty(), "a note that is shown is on disk");

        std::fs::remove_file(file("seconds")).unwrap();
        record(&history, now + 10, 6.0);
        assert!(history.write_troubles().is_empty());
        assert_eq!(std::fs::read_to_string(file("seconds")).unwrap().lines().count(), 2);
    }

    #[test]
    fn the_files_fit_in_250_megabytes_with_their_last_blocks() {
        let shelves = SERIES.iter().chain([&EVENTS, &NOTES]);
        assert!(shelves.map(|it| it.bytes + it.files as u64 * 4_096).sum::<u64>() <= 250_000_000);
    }
}
