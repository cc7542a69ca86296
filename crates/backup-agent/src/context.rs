//! What the rounds and the upkeep share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::ensure;
use backup::{Repository, Sealed, Settings};
use backup_rules::{CLOCK_TOLERANCE_MS, Round, clock_offset_ms, is_clock_right};
use dag_types::DatabaseId;
use tokio::sync::{Notify, RwLock, Semaphore, watch};

use crate::calendar::Confirmation;
use crate::gaps::Gaps;
use crate::health::Health;
use crate::lock;
use crate::mirror::{Saved, Snapshot};
use crate::source::{Source, View};
use crate::upkeep::Damage;

/// Objects are closed at this size. Each writer holds its object twice, and several write at the same time.
const OBJECT_BYTES: u64 = 16 << 20;
const CACHE_BYTES: usize = 48 << 20;
/// The captures that may read whole mailboxes, or fill an object with bodies, at the same time.
const COMPARING: usize = 4;
const PACKING: usize = 2;

/// The agent's time, in milliseconds since 1970.
pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// A restore point that the agent has uploaded. It is not expired while anybody holds it.
pub struct Point {
    pub saved: Saved,
    pub rows: Snapshot,
    /// The round that it was taken in. A point from before the agent's start has none.
    pub round: Option<Arc<Round>>,
    /// The views that its rows came from. They may have expired.
    pub views: BTreeMap<DatabaseId, Arc<dyn View>>,
}

pub struct Context {
    pub settings: Settings,
    pub source: Arc<dyn Source>,
    pub repository: Repository,
    pub health: Arc<Health>,
    pub damage: Mutex<Damage>,
    pub gaps: Mutex<Gaps>,
    pub comparing: Semaphore,
    pub packing: Semaphore,
    /// Held exclusively while the repository is listed again. That would miss a base that is uploaded meanwhile, and
    /// for a moment the newest segments seem lost. Rounds never wait for it.
    pub listing: RwLock<()>,
    /// Objects of bodies from this number on may belong to a segment that is still to come. Before the first round, any
    /// may belong to the one in the outbox.
    pub ahead_from: AtomicU64,
    /// Set when damage makes the next point unreadable without a `dag/` object of its own.
    pub needs_description: AtomicBool,
    pub upload_failed: Notify,
    pub confirmation: Confirmation,
    clock: Clock,
    latest: watch::Sender<Option<Arc<Point>>>,
    published: Mutex<Vec<Weak<Point>>>,
}

impl Context {
    pub fn new(
        settings: Settings,
        source: Arc<dyn Source>,
        repository: &Repository,
        health: Arc<Health>,
        clock: Clock,
    ) -> Self {
        repository.set_cache_bytes(CACHE_BYTES);
        health.gauges().is_locked = Some(repository.config().locked);
        Self {
            ahead_from: AtomicU64::new(if settings.retired { u64::MAX } else { 0 }),
            settings,
            source,
            repository: repository.with_object_bytes(OBJECT_BYTES),
            health,
            damage: Mutex::default(),
            gaps: Mutex::default(),
            comparing: Semaphore::new(COMPARING),
            packing: Semaphore::new(PACKING),
            listing: RwLock::new(()),
            needs_description: AtomicBool::new(false),
            upload_failed: Notify::new(),
            confirmation: Confirmation::default(),
            clock,
            latest: watch::Sender::new(None),
            published: Mutex::default(),
        }
    }

    /// The time of this machine's clock.
    pub fn own_ms(&self) -> u64 {
        (self.clock)()
    }

    /// The same, or the DAG's time while that contradicts it; see [`crate::calendar`].
    pub fn now_ms(&self) -> u64 {
        self.confirmation.corrected_ms(self.own_ms())
    }

    /// The earlier of this machine's time and the target's. It fails if they differ much, because then a point would get a
    /// wrong time or expire too early.
    pub async fn checked_now_ms(&self) -> anyhow::Result<u64> {
        let before_ms = self.own_ms();
        let target_ms = backup::millis(self.repository.target().now().await?);
        let offset_ms = clock_offset_ms(before_ms, target_ms, self.own_ms());
        self.health.gauges().clock_offset_ms =
            Some(offset_ms.saturating_sub(self.confirmation.correction_ms()));
        ensure!(
            is_clock_right(offset_ms),
            "this machine's clock is {} s {} that of {}, and only {} s are allowed. Nothing is \
             uploaded or deleted until both clocks are synchronised",
            offset_ms.unsigned_abs() / 1_000,
            if offset_ms > 0 { "ahead of" } else { "behind" },
            self.repository.location(),
            CLOCK_TOLERANCE_MS / 1_000,
        );
        Ok(before_ms.min(target_ms))
    }

    pub async fn upload(&self, object: &Sealed) -> Result<(), backup::Error> {
        self.repository.put(object).await.inspect_err(|_| self.upload_failed.notify_one())?;
        self.health.uploaded_bytes.inc_by(object.bytes.len() as u64);
        Ok(())
    }

    /// Uploads objects in their order.
    pub async fn upload_all(&self, objects: Vec<Sealed>) -> Result<(), backup::Error> {
        for object in objects {
            self.upload(&object).await?;
        }
        Ok(())
    }

    /// Makes this the latest point.
    pub fn publish(&self, point: Point) -> Arc<Point> {
        let (point, mut published) = (Arc::new(point), lock(&self.published));
        published.retain(|earlier| earlier.strong_count() > 0);
        published.push(Arc::downgrade(&point));
        self.latest.send_replace(Some(point.clone()));
        point
    }

    /// The latest point, if this agent has taken one since its start.
    pub fn latest(&self) -> Option<Arc<Point>> {
        self.latest.borrow().clone().filter(|point| point.round.is_some())
    }

    /// Wakes up with each new point.
    pub fn points(&self) -> watch::Receiver<Option<Arc<Point>>> {
        self.latest.subscribe()
    }

    /// The number of the oldest point that anybody holds.
    pub fn oldest_in_use(&self) -> u64 {
        let published = lock(&self.published);
        published.iter().find_map(Weak::upgrade).map_or(u64::MAX, |point| point.saved.number())
    }
}

pub fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
