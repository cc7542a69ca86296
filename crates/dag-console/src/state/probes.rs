//! What the probes have measured, and what they need.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`secrets`], [`successes`] | the passwords and the trusted CAs; the addresses that have worked |
//! | [`store`], [`budget`] | the record's files; availability against the objective |

pub mod budget;
pub mod secrets;
pub mod store;
pub mod successes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::Context as _;
use service_health::availability::Record;
use service_health::probe::{Component, Report};
use tokio::sync::Notify;

use super::calendar::DAY;
use crate::lock;
use crate::settings::Settings;
use crate::watch::now_ms;
use budget::Budget;
use secrets::Secrets;
use store::Store;
use successes::Successes;

/// A database, what it did not offer, and when.
pub type Outage = (String, Component, Range<u64>);

#[derive(Default)]
pub struct Probes {
    pub report: Mutex<Arc<Report>>,
    pub record: Mutex<Record>,
    pub budgets: Mutex<Arc<Vec<Budget>>>,
    /// None unless this console probes.
    pub secrets: Mutex<Option<Arc<Secrets>>>,
    store: Option<Mutex<Store>>,
    pub successes: Successes,
    /// The days that evidence has changed since the last save, and the number of changes to days before today.
    corrected: Mutex<BTreeSet<u64>>,
    corrections: AtomicU64,
    pub troubles: Mutex<Troubles>,
    /// The mailboxes in each database, by the directory. None unless the latest count succeeded.
    pub mailboxes: Mutex<Option<BTreeMap<u64, u64>>>,
    /// A database has appeared, or has started to fail.
    pub count_wanted: Notify,
}

/// Why the record is incomplete.
#[derive(Debug, Clone, Default)]
pub struct Troubles {
    pub damage: Vec<String>,
    pub write_failure: Option<String>,
    pub is_clock_behind: bool,
}

impl Probes {
    /// Reads the passwords and the record, if the settings ask for probes. A personal console keeps its record
    /// in memory.
    pub fn open(settings: &Settings) -> anyhow::Result<Self> {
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

    pub fn confirm(&self, outages: &[Outage], now: u64) {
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
    pub fn save(&self) -> bool {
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
