//! The service as users see it: probes through the real gateways, and the availability that they measure.
//!
//! `service_health::probe` decides what is due and what the results mean.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`settings`], [`secrets`] | `[probes]`; the passwords and the trusted CAs |
//! | [`run`] | starts the probes that are due, and publishes the conclusions |
//! | [`isolation`] | what the nodes reveal about hosts that the console cannot reach |
//! | [`successes`], [`evidence`] | the addresses that have worked; outages that are confirmed afterwards |
//! | [`trip`], [`lmtp`], [`imap`], [`wire`] | one probe; its two protocols; its connections |
//! | [`store`], [`budget`] | the record's files; availability against the objective |
//! | [`findings`], [`metrics`], [`page`] | for the nodes; for Prometheus; for people |

mod evidence;
mod findings;
#[cfg(test)]
#[path = "probes/fuzz_test.rs"]
mod fuzz;
mod imap;
mod isolation;
mod lmtp;
mod metrics;
pub mod page;
mod run;
mod trip;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context as _;
use service_health::availability::Record;
use service_health::probe::Report;
use tokio::sync::Notify;

use crate::console::Console;
use crate::lock;
use crate::state::calendar::DAY;
use crate::state::probes::budget::Budget;
use crate::state::probes::secrets::Secrets;
use crate::state::probes::store::Store;
use crate::state::probes::successes::Successes;
use crate::watch::now_ms;

/// How long a stopping console waits for the record to be saved.
const LAST_SAVE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Probes {
    report: Mutex<Arc<Report>>,
    record: Mutex<Record>,
    budgets: Mutex<Arc<Vec<Budget>>>,
    /// None unless this console probes.
    secrets: Mutex<Option<Arc<Secrets>>>,
    store: Option<Mutex<Store>>,
    successes: Successes,
    /// The days that evidence has changed since the last save, and the number of changes to days before today.
    corrected: Mutex<BTreeSet<u64>>,
    corrections: AtomicU64,
    troubles: Mutex<Troubles>,
    /// The mailboxes in each database, by the directory. None unless the latest count succeeded.
    mailboxes: Mutex<Option<BTreeMap<u64, u64>>>,
    /// A database has appeared, or has started to fail.
    count_wanted: Notify,
}

/// Why the record is incomplete.
#[derive(Debug, Clone, Default)]
struct Troubles {
    damage: Vec<String>,
    write_failure: Option<String>,
    is_clock_behind: bool,
}

impl Probes {
    /// Reads the passwords and the record, if the settings ask for probes. A personal console keeps its record
    /// in memory.
    pub fn open(settings: &crate::settings::Settings) -> anyhow::Result<Self> {
        let Some(directory) = settings.directory.as_ref().filter(|_| settings.probes.is_some())
        else {
            let secrets = Mutex::new(Secrets::load(settings)?.map(Arc::new));
            return Ok(Self { secrets, ..Self::default() });
        };
        let directory = directory.join("availability");
        let (store, record, damage) = Store::open(&directory)
            .with_context(|| format!("cannot use {} for the availability", directory.display()))?;
        damage.iter().for_each(|damage| tracing::warn!(%damage, "the availability is incomplete"));
        Ok(Self {
            record: Mutex::new(record),
            secrets: Mutex::new(Secrets::load(settings)?.map(Arc::new)),
            store: Some(Mutex::new(store)),
            successes: Successes::open(&directory),
            troubles: Mutex::new(Troubles { damage, ..Troubles::default() }),
            ..Self::default()
        })
    }

    /// The current conclusions. They are empty if this console does not probe.
    pub fn report(&self) -> Arc<Report> {
        lock(&self.report).clone()
    }

    /// What was measured in the last 13 months. Probes wait while it is held.
    pub fn record(&self) -> MutexGuard<'_, Record> {
        lock(&self.record)
    }

    /// Changes when the record of an earlier day does.
    pub fn corrections(&self) -> u64 {
        self.corrections.load(Ordering::Relaxed)
    }

    fn confirm(&self, outages: &[evidence::Outage], now: u64) {
        let mut record = self.record();
        for (database, component, period) in outages {
            if record.confirm(database, *component, period.start..period.end.min(now)) {
                lock(&self.corrected).extend(period.start / DAY..=period.end.min(now) / DAY);
                self.corrections
                    .fetch_add((period.start / DAY < now / DAY).into(), Ordering::Relaxed);
            }
        }
    }

    /// Replaces the number of mailboxes in each database, by its ID. An empty database need not be listed.
    pub fn set_mailboxes(&self, counts: Option<BTreeMap<u64, u64>>) {
        *lock(&self.mailboxes) = counts;
    }

    /// Returns when those numbers have become important.
    pub async fn count_wanted(&self) {
        self.count_wanted.notified().await;
    }

    /// Blocks until the record is on disk, and returns whether it is.
    fn save(&self) -> bool {
        let Some(store) = &self.store else { return true };
        let corrected = std::mem::take(&mut *lock(&self.corrected));
        lock(store).mark_changed(corrected);
        let failure =
            lock(store).save(&self.record, now_ms() / 1_000).err().map(|it| it.to_string());
        let is_saved = failure.is_none();
        let known = &mut lock(&self.troubles).write_failure;
        if let Some(error) = failure.as_ref().filter(|_| known.is_none()) {
            tracing::warn!(%error, "cannot save the availability; it is kept in memory");
        }
        *known = failure;
        is_saved
    }
}

/// Validates the files that `[probes]` refers to.
pub fn check(settings: &crate::settings::Settings) -> anyhow::Result<()> {
    Secrets::load(settings).map(drop)
}

/// Starts to probe, if the settings ask for it.
pub fn start(console: &Arc<Console>) {
    if let Some(settings) = console.settings.probes.clone() {
        drop(console.spawn(move |console| run::run(console, settings)));
    }
}

/// Saves what was measured since the last time.
pub async fn stop(console: &Arc<Console>) {
    let console = console.clone();
    let saved = tokio::task::spawn_blocking(move || console.probes.save());
    if tokio::time::timeout(LAST_SAVE, saved).await.is_err() {
        tracing::warn!("the last seconds of the availability were not saved in time");
    }
}
