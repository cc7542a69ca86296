//! The target: copies that the control log wants here are built, each by a task that may block its thread.
//!
//! What is durable is on record beside the files, so a killed node goes on where it was. A source
//! that is lost is replaced by the next one, and what was received from the first is kept as far as
//! the digests agree.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use active_manager::control::{SeedPhase, SeedRecord};
use active_manager::seed;
use dag_types::{NodeId, ReplicaId};
use replication::MEMBERSHIP_KEY;
use replication::link::{LinkError, Pipe};
use seeding::SeedFault;
use seeding::install;
use seeding::progress::{Phase, Progress};
use seeding::relocate::{MoveOrder, MoveStep, Relocation};
use seeding::target::{SeedOrder, Step, Target, seed_folder};
use seeding::wire::{CheckpointId, Refusal, Reply, Request};
use storage::copy_directory::CopyPlace;
use storage::identity::CopyIdentity;
use tokio::sync::oneshot;

use super::wire;
use crate::cluster::reports::STALE;
use crate::copies::CopyNode;

/// How often it is looked for what to build.
const LOOK: Duration = Duration::from_millis(100);
/// How long a seed waits before it tries the next source.
const PAUSE: Duration = Duration::from_millis(500);

/// A copy that a task builds.
struct Building {
    stop: Arc<AtomicBool>,
    /// Closed when the task is over.
    ended: oneshot::Receiver<()>,
}

impl Building {
    fn is_over(&mut self) -> bool {
        self.ended.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }
}

/// Builds what the control log wants here, until the node is stopped.
pub async fn run(node: Arc<CopyNode>) {
    let mut building: BTreeMap<ReplicaId, Building> = BTreeMap::new();
    let mut control = node.control_changes();
    while !node.stopping.is_cancelled() {
        look(&node, &mut building);
        tokio::select! {
            () = tokio::time::sleep(LOOK) => {}
            // The node outlives this task, and with it what tells.
            _ = control.changed() => {}
            () = node.stopping.cancelled() => {}
        }
    }
    for (_, Building { stop, ended }) in building {
        stop.store(true, Ordering::SeqCst);
        let _ = ended.await;
    }
}

fn look(node: &Arc<CopyNode>, building: &mut BTreeMap<ReplicaId, Building>) {
    building.retain(|_, running| !running.is_over());
    let Some(state) = node.control() else { return };
    let here = |seed: &&SeedRecord| seed.node() == node.id() && seed.store() == node.store_id();
    let mut wanted: Vec<&SeedRecord> = state.seeds.iter().filter(here).collect();
    wanted.sort_by_key(|seed| seed.operation);
    let known = |replica: &ReplicaId| wanted.iter().any(|seed| seed.replica() == *replica);
    node.seeds.held().retain(|replica, _| known(replica));
    wanted.retain(|seed| seed.phase() == SeedPhase::Building);
    for (replica, running) in building.iter() {
        if !wanted.iter().any(|seed| seed.replica() == *replica) {
            running.stop.store(true, Ordering::SeqCst);
        }
    }
    wanted.retain(|seed| {
        let shown = node.seeds.shown(seed.replica()).unwrap_or_default();
        !shown.failed && shown.progress.phase < Phase::Built
    });
    if wanted.len() > seed::PER_NODE {
        let is_feasible = |seed: &&SeedRecord| seed.relocates() || source(node, seed, 0).is_some();
        let is_running = |seed: &&SeedRecord| building.contains_key(&seed.replica());
        let (order, displaced) = prefer_feasible(wanted, is_feasible, is_running);
        for running in displaced.iter().filter_map(|seed| building.get(&seed.replica())) {
            running.stop.store(true, Ordering::SeqCst);
        }
        wanted = order;
    }
    for seed in wanted {
        if building.contains_key(&seed.replica()) {
            continue;
        }
        let waits = building.len() >= seed::PER_NODE;
        node.seeds.show(seed.replica(), |shown| shown.waits = waits);
        if !waits {
            building.insert(seed.replica(), start(node, seed));
        }
    }
}

/// Puts the seeds that have a source first. If one of them is waiting, those without a source give up their places,
/// and resume later; they are returned too.
fn prefer_feasible<T: Copy>(
    wanted: Vec<T>,
    is_feasible: impl Fn(&T) -> bool,
    is_running: impl Fn(&T) -> bool,
) -> (Vec<T>, Vec<T>) {
    let (feasible, stalled): (Vec<_>, Vec<_>) = wanted.into_iter().partition(is_feasible);
    let is_one_waiting = !feasible.iter().all(&is_running);
    let displaced = stalled.iter().copied().filter(|seed| is_one_waiting && is_running(seed));
    let displaced = displaced.collect();
    ([feasible, stalled].concat(), displaced)
}

/// The sources of a seed in turn, the best one first.
fn source(node: &CopyNode, seed: &SeedRecord, turn: usize) -> Option<NodeId> {
    let state = node.control()?;
    let record = state.database(seed.database())?;
    let reports = node.cluster_reports(STALE);
    let wish = (seed.from != 0).then_some(NodeId(seed.from));
    let sources = seed::sources(&state, &reports, record, node.id(), wish);
    (!sources.is_empty()).then(|| sources[turn % sources.len()])
}

fn start(node: &Arc<CopyNode>, seed: &SeedRecord) -> Building {
    let stop = Arc::new(AtomicBool::new(false));
    let build = Build { node: node.clone(), seed: seed.clone(), stop: stop.clone() };
    let (running, ended) = oneshot::channel::<()>();
    node.spawn_blocking(async move {
        build.run().await;
        drop(running);
    });
    Building { stop, ended }
}

/// Why a connection to a source ended.
enum Ended {
    /// The copy is built.
    Built,
    /// The node stops, or nobody wants the copy any more.
    Stopped,
    /// Another connection is needed.
    Reconnect(String),
}

struct Build {
    node: Arc<CopyNode>,
    seed: SeedRecord,
    stop: Arc<AtomicBool>,
}

impl Build {
    async fn run(&self) {
        let replica = self.seed.replica();
        let (database, operation) = (self.seed.database(), self.seed.operation);
        tracing::info!(db = %database, %replica, op = operation, "seeding a copy");
        match self.build().await {
            Ok(true) => {
                tracing::info!(db = %database, %replica, op = operation, "finished seeding a copy");
                self.node.scrubs.built(replica);
                self.show(|shown| shown.progress.phase = shown.progress.phase.max(Phase::Built));
            }
            Ok(false) => {}
            Err(fault) => {
                tracing::error!(db = %database, %replica, %fault, "failed to seed a copy");
                let failed = fault.is_final();
                self.show(|shown| {
                    (shown.message, shown.failed) = (fault.to_string(), failed);
                });
                if !failed {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    fn show(&self, change: impl FnOnce(&mut super::Shown)) {
        self.node.seeds.show(self.seed.replica(), change);
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst) || self.node.stopping.is_cancelled()
    }

    /// Whether the copy is built; not where it was stopped.
    async fn build(&self) -> Result<bool, SeedFault> {
        let (store, seed) = (&self.node.store, &self.seed);
        let place = store.place(seed.database(), &seed.path);
        let identity = store.root.copy_identity(seed.database(), seed.generation(), seed.replica());
        // A control log that is read again after a restart may be behind.
        if install::is_installed(&place, &identity)? {
            return Ok(true);
        }
        let disk = store.disk.clone();
        store.claim_folder(seed.database(), &place.folder)?;
        // A copy that failed meanwhile is no source: the others are.
        let failed = self.node.failed.of_copy(seed.database(), ReplicaId(seed.replaces));
        if seed.relocates() && failed.is_none() {
            return self.relocate(place, identity).await;
        }
        let order = SeedOrder {
            identity,
            at_least: None,
            reserve_bytes: self.node.settings.budget.disk_reserve.0,
            link_from: None,
        };
        let folder = seed_folder(&place.folder, seed.replica());
        let mut target = Target::open(self.node.host.behind(disk), &folder, order)?;
        if !target.is_built() && !seed.whole {
            target.take_over(store.engine(), super::old::open(&self.node, seed, &folder).await);
        }
        let mut turn = 0;
        while !self.stopped() {
            self.tell(&target, None, "");
            if target.is_built() {
                return Ok(true);
            }
            let Some(source) = source(&self.node, seed, turn) else {
                self.tell(&target, None, "no healthy copy is reachable to seed from");
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            turn += 1;
            match self.build_from(&mut target, source).await? {
                Ended::Built => {
                    self.tell(&target, None, "");
                    return Ok(true);
                }
                Ended::Stopped => return Ok(false),
                Ended::Reconnect(why) => {
                    tracing::warn!(
                        db = %seed.database(), peer = %source, why,
                        "reconnecting to a seed source"
                    );
                    target.disconnected();
                    self.tell(&target, None, &format!("node {source}: {why}"));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        Ok(false)
    }

    /// Builds it from the copy whose place it takes, which goes on meanwhile.
    async fn relocate(&self, to: CopyPlace, new: CopyIdentity) -> Result<bool, SeedFault> {
        let (store, seed) = (&self.node.store, &self.seed);
        let database = seed.database();
        let unfit = || SeedFault::Refused(Refusal::Unfit);
        let copy = store.copy(database).ok_or_else(unfit)?;
        let from = store.place_in(store.folder_of(database).ok_or_else(unfit)?);
        let old = ReplicaId(seed.replaces);
        let old = store.root.copy_identity(database, seed.generation(), old);
        let mut relocation = Relocation::open(MoveOrder {
            from,
            to,
            old,
            new,
            membership_key: MEMBERSHIP_KEY.to_vec(),
            limit: (seed.limit > 0).then_some(seed.limit),
            reserve_bytes: self.node.settings.budget.disk_reserve.0,
        })?;
        let id = CheckpointId(self.node.random());
        let engine = store.engine();
        relocation.checkpoint(self.node.seeds.now(), id, &*copy.state(), &*engine)?;
        while !self.stopped() {
            self.show(|shown| {
                let progress = relocation.progress().unwrap_or_default();
                *shown = super::Shown { progress, source: Some(self.node.id()), ..shown.clone() };
            });
            if relocation.next(false)? != MoveStep::Stage {
                return Ok(true);
            }
            let now = self.node.seeds.now();
            if let Some(later) = relocation.stage(now)? {
                let wait = later.saturating_sub(now).0.min(LOOK.as_millis() as u64);
                tokio::time::sleep(Duration::from_millis(wait)).await;
            }
            self.node.disk_took().await;
        }
        Ok(false)
    }

    async fn build_from(&self, target: &mut Target, source: NodeId) -> Result<Ended, SeedFault> {
        let Ok(member) = self.node.member() else { return Ok(Ended::Stopped) };
        let mut pipe = match member.registry.open_seed(source).await {
            Ok(pipe) => pipe,
            Err(error) => return Ok(Ended::Reconnect(error.to_string())),
        };
        self.tell(target, Some(source), "");
        let ended = self.exchange(target, source, &mut pipe).await;
        if matches!(ended, Ok(Ended::Built)) {
            // The source keeps its checkpoint only for those who still want it.
            let _ = self.send(&mut pipe, &Request::Close).await;
        }
        match ended {
            Err(fault) if fault.is_the_sources() => Ok(Ended::Reconnect(fault.to_string())),
            Err(fault) if target.takes_rows() && fault.is_the_states() => {
                // With whole files nothing is read of the old copy, nor written through the engine.
                target.give_up_rows()?;
                Ok(Ended::Reconnect(format!("continuing without a delta: {fault}")))
            }
            ended => ended,
        }
    }

    async fn exchange(
        &self,
        target: &mut Target,
        source: NodeId,
        pipe: &mut Pipe,
    ) -> Result<Ended, SeedFault> {
        let mut told = self.node.seeds.now();
        let mut reply: Option<Reply> = None;
        while !self.stopped() {
            let now = self.node.seeds.now();
            if now.saturating_sub(told).0 >= LOOK.as_millis() as u64 {
                told = now;
                self.tell(target, Some(source), "");
            }
            let step = target.step(now, reply.take())?;
            self.node.disk_took().await;
            match step {
                Step::Again => {}
                Step::Built => return Ok(Ended::Built),
                Step::Reconnect => {
                    return Ok(Ended::Reconnect("the received data is corrupt or missing".into()));
                }
                Step::Ask(request) => {
                    if let Err(error) = self.send(pipe, &request).await {
                        return Ok(Ended::Reconnect(error.to_string()));
                    }
                }
                Step::Wait => match wire::receive(pipe).await {
                    Ok(received) => reply = Some(received),
                    Err(error) => return Ok(Ended::Reconnect(error.to_string())),
                },
            }
        }
        Ok(Ended::Stopped)
    }

    async fn send(&self, pipe: &mut Pipe, request: &Request) -> Result<(), LinkError> {
        let (database, replica) = (self.seed.database(), self.seed.replica());
        wire::send(pipe, wire::request(database, replica, self.seed.limit, request)).await
    }

    fn tell(&self, target: &Target, source: Option<NodeId>, message: &str) {
        let mut progress: Progress = target.progress();
        if source.is_none() {
            (progress.rate, progress.left) = (0, None);
        }
        let (message, way) = (message.to_owned(), target.way());
        self.show(|shown| {
            let (waits, failed) = (false, false);
            *shown = super::Shown { progress, waits, source, message, failed, way };
        });
    }
}

#[cfg(test)]
mod tests {
    use super::prefer_feasible;

    #[test]
    fn seeds_without_a_source_give_up_their_places_only_to_one_that_can_use_them() {
        let share = |feasible: &[u8], running: &[u8]| {
            prefer_feasible(vec![1, 2, 3], |it| feasible.contains(it), |it| running.contains(it))
        };
        assert_eq!(share(&[3], &[1, 2]), (vec![3, 1, 2], vec![1, 2]));
        assert_eq!(share(&[2], &[1, 2]), (vec![2, 1, 3], vec![]));
        assert_eq!(share(&[], &[1, 2]), (vec![1, 2, 3], vec![]));
    }
}
