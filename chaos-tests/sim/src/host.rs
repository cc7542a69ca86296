//! A simulated machine as a node sees it: clocks, dice, disk and network are the world's.

use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use dag_node::host::{Connection, Host, PeerAddresses, Protection, Threads, Work};
use dag_node::journal::{Event, Journal};
use dag_node::node::Node;
use dag_types::{DatabaseId, Generation, Lineage, LogId, Millis, ReplicaId};
use futures::future::BoxFuture;
use history::journal::{self, LineageText};
use openraft_rt::AsyncRuntime;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use replication::ServingGate;
use replication::peer::PeerRegistry;
use replication::{EventSink, GroupEvent, Offload, Options, Purge, Registry, Rounds};
use tokio_util::sync::CancellationToken;

use crate::calls::{Calls, node_at};
use crate::dice::Dice;
use crate::power::PowerDisk;
use crate::schedule::{TICK_MS, Weather};
use crate::trace::Trace;
use crate::world::lock;

/// The runtime of simulated nodes: tokio's, with random numbers from the seed.
pub type Rt = DeterministicRng<TokioRuntime>;

/// Nanoseconds of a millisecond.
pub const NANOS: u64 = 1_000_000;
/// When runs begin, in milliseconds since 1970.
pub const EPOCH: u64 = 1_767_225_600_000;
/// What BOOTTIME reads when a node starts: a machine runs for a while before its daemon does.
const SWITCHED_ON: u64 = 100_000;

/// A node's clocks, which the world moves.
#[derive(Debug)]
pub struct Clock {
    boottime: AtomicU64,
    /// For how long of it the machine slept.
    asleep: AtomicU64,
    /// How far its wall clock is ahead of real time, in milliseconds.
    wall_offset: AtomicI64,
}

impl Default for Clock {
    fn default() -> Self {
        Self { boottime: SWITCHED_ON.into(), asleep: 0.into(), wall_offset: 0.into() }
    }
}

impl Clock {
    /// Milliseconds since the machine started, sleep included.
    pub fn boottime(&self) -> Millis {
        Millis(self.boottime.load(Ordering::SeqCst))
    }

    /// The same without the time that the machine slept.
    fn monotonic(&self) -> Millis {
        Millis(self.boottime().0 - self.asleep.load(Ordering::SeqCst))
    }

    /// Sets the wall clock this far ahead of real time. The other clocks do not move.
    pub fn set_wall_offset(&self, ms: i64) {
        self.wall_offset.store(ms, Ordering::SeqCst);
    }

    /// So much time passed, and for some of it the machine slept.
    pub fn advance(&self, ms: u64, asleep: u64) {
        self.boottime.fetch_add(ms, Ordering::SeqCst);
        self.asleep.fetch_add(asleep, Ordering::SeqCst);
    }
}

/// What happened on a node.
pub enum Noted {
    /// To one of its groups.
    Group(GroupEvent),
    /// A line of its journal, by its own clock in nanoseconds.
    Line(u64, Option<LineageText>, journal::Event),
    /// A copy was opened.
    Opened(Opened),
}

/// What was found when a copy was opened.
#[derive(Debug, Clone, Copy)]
pub struct Opened {
    /// Of which database.
    pub database: DatabaseId,
    /// Which copy.
    pub replica: ReplicaId,
    /// Of which incarnation of its group.
    pub generation: Generation,
    /// The end of its log then.
    pub last: Option<LogId>,
    /// The term of its vote then.
    pub vote_term: u64,
}

/// What happened on a node and the world has not taken yet, each with the world's time.
pub struct Notes {
    id: u64,
    trace: Trace,
    noted: Mutex<Vec<(u64, Noted)>>,
}

impl Notes {
    fn add(&self, noted: Noted) {
        lock(&self.noted).push((self.trace.now_ns(), noted));
    }

    /// Takes all of it.
    pub fn take(&self) -> Vec<(u64, Noted)> {
        std::mem::take(&mut *lock(&self.noted))
    }

    /// Something happened to a group. What happens often is traced in numbers.
    fn group(&self, event: GroupEvent) {
        match &event.event {
            replication::Event::Durable { last } | replication::Event::Applied { last, .. } => {
                let durable = matches!(event.event, replication::Event::Durable { .. });
                let copy = [self.id, event.database.0, durable.into(), last.term, last.index];
                self.trace.note("log", &copy);
            }
            other => self.trace.tell(format!("node {} db {} {other:?}", self.id, event.database)),
        }
        self.add(Noted::Group(event));
    }
}

/// The machine of one start of a node.
pub struct SimHost {
    /// Which node.
    pub id: u64,
    /// Its clocks.
    pub clock: Clock,
    /// What happened on it.
    pub notes: Arc<Notes>,
    running: OnceLock<Weak<Node>>,
    lineage: Mutex<Option<Lineage>>,
    dice: Mutex<Dice>,
    disk: PowerDisk,
    calls: Calls,
    weather: Weather,
}

impl SimHost {
    /// A machine that was switched on.
    pub fn new(
        id: u64,
        disk: PowerDisk,
        calls: Calls,
        dice: Dice,
        weather: Weather,
        trace: Trace,
    ) -> Self {
        Self {
            id,
            clock: Clock::default(),
            notes: Arc::new(Notes { id, trace, noted: Mutex::default() }),
            running: OnceLock::new(),
            lineage: Mutex::default(),
            dice: Mutex::new(dice),
            disk,
            calls,
            weather,
        }
    }

    /// The node that runs on it.
    pub fn run(&self, node: &Arc<Node>) {
        assert!(self.running.set(Arc::downgrade(node)).is_ok(), "a machine runs one node");
    }

    /// What the run's weather says of groups.
    fn options(&self, options: Options) -> Options {
        let purge = Purge {
            keep_entries: self.weather.keep_entries,
            lagging_entries: self.weather.keep_entries * 8,
            batch_entries: 8,
            interval: Duration::from_secs(2),
            ..options.purge
        };
        let gather = |ms| Rounds { under_way: 0, wait_max: Duration::from_millis(ms) };
        let rounds = self.weather.gather_ms.map_or(options.rounds, gather);
        Options { purge, rounds, offload: Offload::InPlace, ..options }
    }

    fn draw(&self) -> u64 {
        lock(&self.dice).bits()
    }

    /// What a copy was opened with, before its group runs.
    fn note_opened(&self, copy: &journal::CopyOf) {
        let (database, replica) = (DatabaseId(copy.database), ReplicaId(copy.replica));
        let generation = Generation(copy.generation);
        let node = self.running.get().and_then(Weak::upgrade);
        let Some(copy) = node.and_then(|node| node.store.copy(database)) else { return };
        let (last, vote) = (copy.log().bounds().last, copy.log().vote());
        let vote_term = vote.map_or(0, |vote| vote.term);
        self.notes.add(Noted::Opened(Opened { database, replica, generation, last, vote_term }));
    }
}

impl Journal for SimHost {
    fn is_kept(&self) -> bool {
        true
    }

    fn set_lineage(&self, lineage: Lineage) {
        *lock(&self.lineage) = Some(lineage);
    }

    fn write(&self, event: &Event<'_>) {
        let line = serde_json::to_value(event).expect("texts and numbers");
        let event: journal::Event = serde_json::from_value(line).expect("the checkers read all");
        self.notes.trace.tell(format!("node {} {event:?}", self.id));
        if let journal::Event::ReplicaOpened { copy, .. } = &event {
            self.note_opened(copy);
        }
        let lineage = lock(&self.lineage).map(LineageText);
        self.notes.add(Noted::Line(self.boottime_ns(), lineage, event));
    }
}

impl Host for SimHost {
    fn wall(&self) -> Millis {
        let real = EPOCH + self.notes.trace.now_ns() / NANOS;
        Millis(real.saturating_add_signed(self.clock.wall_offset.load(Ordering::SeqCst)))
    }

    fn boottime_ns(&self) -> u64 {
        self.clock.boottime().0 * NANOS
    }

    fn both_clocks(&self) -> Option<(u64, Millis)> {
        Some((self.boottime_ns(), self.clock.monotonic()))
    }

    fn random(&self) -> u128 {
        (u128::from(self.draw()) << 64) | u128::from(self.draw())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(Rt::spawn(task));
    }

    fn spawn_blocking(&self, task: BoxFuture<'static, ()>) {
        self.spawn(task);
    }

    fn blocking(&self, _: Threads, work: Work) -> BoxFuture<'static, ()> {
        work();
        let disk = self.disk.clone();
        Box::pin(async move { disk.wait().await })
    }

    fn breathe(&self, pause: Duration) {
        self.disk.owe(pause);
    }

    /// Now and then a whole tick, so that a crash can come between any two calls.
    fn disk_took(&self) -> Option<BoxFuture<'static, ()>> {
        let (disk, pause) = (self.disk.clone(), self.draw().is_multiple_of(4));
        Some(Box::pin(async move {
            disk.wait().await;
            match pause {
                true => tokio::time::sleep(Duration::from_millis(TICK_MS)).await,
                false => tokio::task::yield_now().await,
            }
        }))
    }

    fn registry(
        &self,
        options: Options,
        peers: Arc<dyn PeerRegistry>,
        _: PeerAddresses,
        events: EventSink,
        gate: Arc<dyn ServingGate>,
    ) -> Registry {
        let notes = self.notes.clone();
        let sink = Arc::new(move |event: GroupEvent| {
            notes.group(event.clone());
            events(event);
        });
        let link = self.calls.network.link(self.id);
        Registry::with_runtime::<Rt>(self.options(options), link, peers, sink, Some(gate))
    }

    fn accept_peers(&self, registry: &Registry, _: CancellationToken) {
        self.calls.network.listen(self.id, registry.acceptor());
    }

    fn connect(&self, url: &str) -> Result<Connection, String> {
        let to = node_at(url).ok_or_else(|| format!("{url} is no node of the run"))?;
        Ok(self.calls.connection(self.id, to))
    }

    fn url(&self, address: &str) -> String {
        address.to_owned()
    }

    fn protection(&self) -> Protection {
        Protection { tls: true, web: true, ..Protection::default() }
    }

    fn execute(
        &self,
        program: &Path,
        _: String,
        _: Duration,
    ) -> BoxFuture<'static, Result<String, String>> {
        let said = format!("{} ran", program.display());
        Box::pin(async move { Ok(said) })
    }
}
