//! A simulated node: the daemon's own (`dag-node`), over a simulated disk and network, on a runtime of its own.
//!
//! A node is one tokio runtime on the world's thread, with its clock stopped. The world gives it
//! one tick of time after the other; within a tick everything runs that can. A pause gives no
//! ticks, a fast clock gives more, and dropping the runtime ends every task of the node wherever it
//! stands: a crash.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dag_leader::Leader;
use dag_node::cluster::gate::NodeGate;
use dag_node::formation::Stage;
use dag_node::journal::Event;
use dag_node::node::Node as DagNode;
use dag_node::settings::{Budget, Erasure, Indexing, Listen, NodeSettings, Scrubbing, Size};
use dag_node::store::{Store, StoreParts, start_root};
use dag_node::tasks;
use dag_types::{DatabaseId, Millis, NodeId};
use openraft_rt::AsyncRuntime;
use replication::Group;
use sim_disk::{SimDisk, SimDiskOptions};
use storage::body_file::BodyRules;
use storage::disk::Disk;
use storage::flusher::{FlushRules, Flusher};
use storage::identity::NodeRoot;
use storage::log::{EntryCache, SegmentSizes};
use storage::state::map::MapEngine;
use storage::volume::{Pumped, Volume, VolumeDriver, VolumeOptions};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::calls::Calls;
use crate::dice::Dice;
use crate::host::{Rt, SimHost};
use crate::power::PowerDisk;
use crate::schedule::{TICK_MS, Weather};
use crate::shape::{addresses, form, root_folder, store};
use crate::trace::Trace;

/// A node, with or without power.
pub struct Node {
    /// Its number.
    pub id: u64,
    /// Its disk.
    pub disk: PowerDisk,
    /// What it is while it runs.
    pub life: Option<Life>,
    /// Thousandths of a tick that its clock makes in a tick.
    pub clock_permille: u64,
    /// How far its wall clock is ahead of real time, also after a restart.
    wall_offset_ms: i64,
    /// Milliseconds that it has not been given.
    pub paused_ms: Option<u64>,
    /// It does not stand still but sleeps: MONOTONIC will not have gone on.
    pub sleeps: bool,
    /// Milliseconds that its clock made while it ran.
    pub ran_ms: u64,
    /// The same when it last stopped, having started.
    pub stopped_ran_ms: u64,
    fraction: u64,
    dice: Dice,
    starts: u64,
    weather: Weather,
    trace: Trace,
}

/// A node from its start to its end.
pub struct Life {
    runtime: tokio::runtime::Runtime,
    /// The machine that it runs on.
    pub host: Arc<SimHost>,
    /// The node itself, or why it did not start.
    pub node: Result<Arc<DagNode>, String>,
}

impl Node {
    /// A node without power: a member of the DAG, or the spare one.
    pub fn new(id: u64, dice: &Dice, weather: &Weather, trace: &Trace) -> Self {
        let dice = dice.fork(&format!("node {id}"));
        let in_place = !dice.fork("copy on write").bits().is_multiple_of(3);
        let options = SimDiskOptions { in_place, ..SimDiskOptions::default() };
        let disk = PowerDisk::new(SimDisk::new(dice.fork("disk").bits(), options));
        if weather.founders().contains(&id) {
            NodeRoot::format(&disk, &root_folder(id), NodeId(id), store(id))
                .expect("an empty disk");
            form(&disk, &root_folder(id), id, weather);
        }
        Self {
            id,
            disk,
            life: None,
            clock_permille: 1000,
            wall_offset_ms: 0,
            paused_ms: None,
            sleeps: false,
            ran_ms: 0,
            stopped_ran_ms: 0,
            fraction: 0,
            dice,
            starts: 0,
            weather: weather.clone(),
            trace: trace.clone(),
        }
    }

    /// Gives it power.
    pub fn start(&mut self, calls: &Calls) {
        assert!(self.life.is_none(), "a node runs once");
        seeding::choose_small_pieces();
        self.starts += 1;
        self.disk.restore();
        let mut dice = self.dice.fork(&format!("start {}", self.starts));
        let runtime = runtime(&mut dice);
        let host = Arc::new(SimHost::new(
            self.id,
            self.disk.clone(),
            calls.clone(),
            dice.fork("host"),
            self.weather.clone(),
            self.trace.clone(),
        ));
        host.clock.set_wall_offset(self.wall_offset_ms);
        calls.network.back(self.id);
        let boot = Boot { host: host.clone(), disk: self.disk.clone(), weather: &self.weather };
        let leader = runtime.block_on(Rt::scope(dice.bits(), boot.run(dice.fork("pace"))));
        match &leader {
            Ok(leader) => {
                calls.open(self.id, runtime.handle().clone(), leader.clone(), dice.fork("door"));
            }
            Err(why) => self.trace.tell(format!("node {} not started: {why}", self.id)),
        }
        let node = leader.map(|leader| leader.node().clone());
        self.life = Some(Life { runtime, host, node });
    }

    /// Puts an empty disk in the place of its own.
    pub fn exchange_disk(&mut self) {
        assert!(self.life.is_none(), "a disk is exchanged while its node is off");
        let seed = self.dice.fork(&format!("disk {}", self.starts)).bits();
        self.disk = PowerDisk::new(SimDisk::new(seed, SimDiskOptions::default()));
    }

    /// Ends its process. With `power_loss` what was not synced is torn or lost.
    pub fn stop(&mut self, calls: &Calls, power_loss: bool) -> Option<Arc<SimHost>> {
        let Life { runtime, host, node } = self.life.take()?;
        self.disk.cut();
        // A life that could not start opened no log, and wrote no claim on what was told before.
        if node.is_ok() {
            self.stopped_ran_ms = self.ran_ms;
        }
        calls.close(self.id);
        calls.network.leave(self.id, power_loss);
        drop(runtime);
        drop(node);
        match power_loss {
            true => self.disk.sim().crash(),
            false => self.disk.sim().kill(),
        }
        (self.paused_ms, self.sleeps) = (None, false);
        Some(host)
    }

    /// One tick of the world's time.
    pub fn tick(&mut self) {
        let Some(life) = &self.life else { return };
        if let Some(paused) = &mut self.paused_ms {
            *paused += TICK_MS;
            return;
        }
        self.fraction += self.clock_permille * TICK_MS;
        let whole = self.fraction / 1000;
        self.fraction %= 1000;
        self.ran_ms += whole;
        if whole > 0 {
            life.host.clock.advance(whole, 0);
            let tick = Duration::from_millis(whole);
            life.runtime.block_on(async { tokio::time::sleep(tick).await });
        }
    }

    /// Sets its wall clock this far ahead of real time.
    pub fn set_wall_offset(&mut self, ms: i64) {
        self.wall_offset_ms = ms;
        if let Some(life) = &self.life {
            life.host.clock.set_wall_offset(ms);
        }
    }

    /// Ends a pause: the clock went on meanwhile.
    pub fn resume(&mut self) {
        let Some(paused) = self.paused_ms.take() else { return };
        let slept = if std::mem::take(&mut self.sleeps) { paused } else { 0 };
        if let Some(life) = &self.life {
            life.host.clock.advance(paused, slept);
            life.runtime.block_on(tokio::time::advance(Duration::from_millis(paused)));
        }
    }

    /// What its BOOTTIME clock reads now, also while it stands still.
    pub fn boottime(&self) -> Option<Millis> {
        let read = self.life.as_ref()?.host.clock.boottime();
        Some(read + Millis(self.paused_ms.unwrap_or(0)))
    }

    /// The node itself, while it runs.
    pub fn running(&self) -> Option<&Arc<DagNode>> {
        self.life.as_ref()?.node.as_ref().ok()
    }

    /// Its gate, while it runs.
    pub fn gate(&self) -> Option<&Arc<NodeGate>> {
        Some(&self.running()?.member().ok()?.gate)
    }

    /// Runs a task among those of the node.
    pub fn spawn<F>(&mut self, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let seed = self.dice.bits();
        if let Some(life) = &self.life {
            life.runtime.spawn(Rt::scope(seed, future));
        }
    }

    /// The group of a database, while it runs.
    pub fn group(&self, database: DatabaseId) -> Option<Group> {
        self.running()?.member().ok()?.registry.get(database)
    }
}

/// A runtime whose clock stands still unless it is told otherwise, and whose own choices follow
/// from the dice. A panic in any task is a panic of the world, which looks for it after each tick:
/// tokio's own shutdown at a panic wakes tasks while it holds what waking needs, and ends the process.
pub fn runtime(dice: &mut Dice) -> tokio::runtime::Runtime {
    let seed = tokio::runtime::RngSeed::from_bytes(&dice.bits().to_be_bytes());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(seed)
        .build()
        .expect("a runtime needs nothing from the system");
    // Puts the clock on a whole millisecond, which timers are rounded to.
    runtime.block_on(async { tokio::time::sleep(Duration::from_millis(1)).await });
    runtime
}

/// What a node does at its start.
struct Boot<'a> {
    host: Arc<SimHost>,
    disk: PowerDisk,
    weather: &'a Weather,
}

impl Boot<'_> {
    async fn run(self, dice: Dice) -> Result<Leader, String> {
        let (id, folder) = (self.host.id, root_folder(self.host.id));
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let random = || dag_node::host::Host::random(&*self.host);
        let root = start_root(disk.clone(), &folder, NodeId(id), random);
        let root = root.map_err(|fault| fault.to_string())?;
        let began = Instant::now();
        let clock = move || Millis(began.elapsed().as_millis() as u64);
        let (volume, driver) = Volume::simulated(disk.clone(), volume_options(self.weather));
        let wake = Arc::new(Notify::new());
        let ring = wake.clone();
        volume.set_waker(Arc::new(move || ring.notify_one()));
        let pace = self.weather.disk_pause_permille;
        drop(Rt::spawn(drive(driver, self.disk, wake, clock, dice.fork("disk"), pace)));
        let flusher = Arc::new(Flusher::inline(flush_rules(self.weather)));
        drop(Rt::spawn(flush(flusher.clone(), clock)));
        let engine = Arc::new(MapEngine::new(disk.clone()));
        let parts = StoreParts { volume, engine, flusher, cache_bytes: EntryCache::BUDGET_BYTES };
        let store = Store::open(root, parts).map_err(|fault| fault.to_string())?;
        let stage = Stage::load(&*disk, &folder).map_err(|fault| fault.to_string())?;
        let (journal, host) = (self.host.clone(), self.host.clone());
        let node = Arc::new(DagNode::new(settings(id, self.weather), store, stage, journal, host));
        self.host.run(&node);
        node.journal.write(&Event::Started { store: node.store_id().to_string() });
        node.join()?;
        drop(tasks::start(&node));
        let leader = Leader::new(node.clone());
        leader.start_tasks();
        if self.weather.body_bytes_min.is_some() {
            drop(Rt::spawn(tidy(node)));
        }
        Ok(leader)
    }
}

fn settings(id: u64, weather: &Weather) -> NodeSettings {
    let mut erasure = Erasure::default();
    if weather.erases {
        erasure.deadline.0 = Duration::from_secs(20);
    }
    let mut scrub = Scrubbing::default();
    // Nothing else finds a damaged body in a passive copy.
    if id == weather.victim {
        scrub.every.0 = Duration::from_secs(4);
    }
    let [peers, clients, admin] =
        addresses(id).map(|address| address.parse::<SocketAddr>().expect("an address"));
    let mut index = Indexing::default();
    index.segment_emails = weather.segment_emails.unwrap_or(index.segment_emails);
    NodeSettings {
        node: NodeId(id),
        name: format!("node{id}"),
        listen: Listen { peers, clients, admin, web: None },
        budget: Budget {
            memory: Size::mib(8),
            disk_reserve: Size::mib(1),
            snapshot_floor: Size::mib(1),
            // About eight times the entries that are always kept.
            log: Some(Size(weather.keep_entries * 3_000)),
            ..Budget::default()
        },
        scrub,
        erasure,
        drift: Default::default(),
        index,
        compression: weather.compresses,
        hooks: Some("/hooks".into()),
        attempt: Duration::from_secs(2),
        slow_call: Duration::ZERO,
        commit: "simulated",
    }
}

fn volume_options(weather: &Weather) -> VolumeOptions {
    let segments = SegmentSizes {
        bytes_min: weather.segment_bytes,
        bytes_max: weather.segment_bytes * 4,
        recycled_max: 2,
    };
    let small = |batch_bytes_min| BodyRules {
        batch_bytes_min,
        file_bytes: 64 << 10,
        garbage_bytes_min: 100,
    };
    let bodies = weather.body_bytes_min.map_or_else(BodyRules::default, small);
    VolumeOptions { segments, bodies, ..VolumeOptions::default() }
}

fn flush_rules(weather: &Weather) -> FlushRules {
    FlushRules { age_max: Millis(weather.flush_age_ms), ..FlushRules::for_budget(4 << 20) }
}

/// The log thread, as a task. What a call takes is passed over or taken as a whole tick, by the
/// dice: virtual time has no finer grain, and crashes must be able to come between any two calls.
async fn drive(
    mut driver: VolumeDriver,
    disk: PowerDisk,
    wake: Arc<Notify>,
    clock: impl Fn() -> Millis,
    mut dice: Dice,
    pace_permille: u64,
) {
    loop {
        match driver.pump(clock()) {
            Pumped::Again(took) => {
                if dice.chance(pace_permille) {
                    tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
                }
                disk.pass(took).await;
                tokio::task::yield_now().await;
            }
            Pumped::Wait(None) => wake.notified().await,
            Pumped::Wait(Some(at)) => {
                let rest = Duration::from_millis(at.saturating_sub(clock()).0.max(1));
                tokio::select! {
                    biased;
                    () = wake.notified() => {}
                    () = tokio::time::sleep(rest) => {}
                }
            }
        }
    }
}

async fn flush(flusher: Arc<Flusher>, clock: impl Fn() -> Millis) {
    loop {
        let pause = if flusher.step(clock()) { TICK_MS } else { 10 * TICK_MS };
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

/// Rewrites body files; the node's own task does so too seldom for a run.
async fn tidy(node: Arc<DagNode>) {
    while node.pause(Duration::from_secs(7)).await {
        node.store.copies().values().for_each(|copy| drop(copy.tidy_if_due()));
    }
}
