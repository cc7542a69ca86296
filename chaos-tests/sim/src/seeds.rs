//! Copies that are built from others while faults come and go: what is asked for, where faults hit them,
//! and what must be true of all this, watched from outside.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | B2 | a new copy votes before its digest was found equal to the active copy's at one mark |
//! | B3 | two replicas of one database are open on one node |
//! | B4 | a seed stays running though everything is healed |
//! | B5 | a new copy's digest differs from the active copy's, and no disk did anything |
//! | B6 | fewer copies vote than did before, though every copy is there again |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use active_manager::control::{ControlState, OperationKind, OperationState, SeedPhase, SeedRecord};
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, NodeId, ReplicaId};
use history::journal::Event;
use serde::{Deserialize, Serialize};

use crate::calls::AdminClient;
use crate::dice::Dice;
use crate::nemesis::{Fault, Planned};
use crate::operator::{Asked, What};
use crate::shape::{
    DATA_NODES, FIRST_DATABASE, LAST_DATABASE, copies_of, mailbox_databases, name_of,
};
use crate::world::World;

/// How long whoever asks for a seed goes on asking.
const PATIENCE: Duration = Duration::from_secs(4);
/// After how long it is asked for again.
const AGAIN_MS: u64 = 6_000;
/// Runs without seeds, in a thousand.
const WITHOUT: u64 = 300;
/// Copies of a database that vote.
const VOTERS: usize = 3;

/// Where a fault hits a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hit {
    /// The target's process ends.
    KillTarget,
    /// The target loses power.
    CrashTarget,
    /// The target loses power in the middle of what its disk does.
    PowerCutTarget,
    /// The source's process ends.
    KillSource,
    /// The source loses power.
    CrashSource,
    /// The node that leads the control group loses power.
    CrashControl,
    /// Target and source do not hear each other.
    Cut,
    /// A bit of what the source sends next flips on its way.
    Flip,
}

impl Hit {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::KillTarget,
        Self::CrashTarget,
        Self::PowerCutTarget,
        Self::KillSource,
        Self::CrashSource,
        Self::CrashControl,
        Self::Cut,
        Self::Flip,
    ];

    /// As it stands in histories.
    pub fn kind(self) -> &'static str {
        match self {
            Self::KillTarget => "seed_target_killed",
            Self::CrashTarget => "seed_target_crash",
            Self::PowerCutTarget => "seed_target_power_cut",
            Self::KillSource => "seed_source_killed",
            Self::CrashSource => "seed_source_crash",
            Self::CrashControl => "seed_control_crash",
            Self::Cut => "seed_cut",
            Self::Flip => "seed_bit_flip",
        }
    }
}

/// Draws what is built in a run, and the faults that hit it. From the moment in which a new copy takes
/// the place of a voter until it is admitted, one vote is missing: where the disk of one node takes a
/// second one, nobody can lead. So where a disk harms copies, only that node's are built anew.
pub fn draw(dice: &mut Dice, within_ms: u64, only: Option<u64>) -> (Vec<Asked>, Vec<Planned>) {
    let (mut asked, mut faults) = (Vec::new(), Vec::new());
    if dice.chance(WITHOUT) {
        return (asked, faults);
    }
    for _ in 0..dice.between(1, 3) {
        let at_ms = dice.between(1_000, within_ms * 2 / 3);
        let database = dice.between(FIRST_DATABASE, LAST_DATABASE);
        let any = dice.between(1, DATA_NODES);
        let node = only.unwrap_or(any);
        // A database grows by up to 5,500 bytes a second here. Under a limit near that, every checkpoint is outdated
        // when it has arrived, and the seed spends the whole run on its renewals.
        let (whole, limit) = (dice.chance(500), *dice.pick(&[0, 12_800, 25_600, 51_200]));
        // Mails are so small here that body files are mostly padding; a delta may fall back to files.
        let limit = limit * if whole { 12 } else { 3 };
        asked.push(Asked { at_ms, what: What::Reseed { database, node, whole, limit } });
        for _ in 0..dice.between(1, 3) {
            let hit = *dice.pick(&Hit::ALL);
            let (after_ms, draw) = (dice.between(10, 5_000), dice.bits() >> 16);
            let fault = Fault::Seed { database, hit, after_ms, draw };
            faults.push(Planned { at_ms, for_ms: *dice.pick(&[200, 2_000, 6_000]), fault });
        }
    }
    (asked, faults)
}

/// A copy that somebody wants to be built.
#[derive(Debug, Clone, Copy)]
pub struct Wished {
    /// Of which database.
    pub database: DatabaseId,
    /// Where.
    pub node: u64,
    /// Everything is sent, also what the old copy has.
    pub whole: bool,
    /// Bytes a second; 0: no limit.
    pub limit: u64,
}

/// What is known of seeds.
#[derive(Default)]
pub struct Seeds {
    /// Copies that are built, or were built and never admitted.
    new: BTreeMap<ReplicaId, DatabaseId>,
    /// Copies that were found equal to the active one.
    admitted: BTreeSet<ReplicaId>,
    /// Copies that were found to differ.
    differing: BTreeSet<ReplicaId>,
    /// What is open on each node.
    open: BTreeMap<(u64, DatabaseId), BTreeSet<ReplicaId>>,
    /// When each seed was seen first.
    since: BTreeMap<ReplicaId, u64>,
    /// Of copies that are being built: whom from, how many bytes there are, and whether their node went down.
    building: BTreeMap<ReplicaId, Building>,
    /// Copies that were found once already.
    found: BTreeSet<ReplicaId>,
    wished: u64,
    /// What was not begun yet, when it is asked for again, and whether it was begun.
    waiting: Vec<(u64, Wished, Arc<AtomicBool>)>,
    /// How often what happened.
    pub counts: Counts,
}

#[derive(Default)]
struct Building {
    node: u64,
    source: Option<NodeId>,
    bytes: u64,
    interrupted: bool,
}

/// How seeds of a run, or of many, fared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Seeds that the control log took in.
    pub begun: u64,
    /// Those whose copy was admitted.
    pub finished: u64,
    /// Those that went on where an earlier try had left them.
    pub resumed: u64,
    /// Those that went on with another source.
    pub changed: u64,
    /// Faults that hit one in its middle.
    pub hit: u64,
    /// Of them bits that flipped on their way.
    pub flipped: u64,
}

impl Counts {
    /// Both together.
    pub fn and(self, other: Self) -> Self {
        Self {
            begun: self.begun + other.begun,
            finished: self.finished + other.finished,
            resumed: self.resumed + other.resumed,
            changed: self.changed + other.changed,
            hit: self.hit + other.hit,
            flipped: self.flipped + other.flipped,
        }
    }
}

/// A seed under way, for a fault that is to hit it.
pub struct Aim {
    /// Who builds.
    pub target: u64,
    /// From whom, at this moment.
    pub source: Option<u64>,
}

impl World {
    /// Asks for a copy to be built, and goes on until it is begun: what forbids it passes.
    pub fn want_seed(&mut self, wished: Wished) {
        let begun = self.ask_for_seed(wished);
        self.seeds.waiting.push((self.now_ms + AGAIN_MS, wished, begun));
    }

    /// Asks once for a copy to be built, at whichever node leads the control group; gives whether it was
    /// begun, once that is known.
    pub fn ask_for_seed(&mut self, wished: Wished) -> Arc<AtomicBool> {
        let Wished { database, node, whole, limit } = wished;
        // A copy that Failed may have opened again since: as its node says it now.
        let failed = self.nodes[&node].running().is_some_and(|it| it.failed.of(database).is_some());
        let kind = if failed { api::SeedKind::Seed } else { api::SeedKind::Reseed };
        self.seeds.wished += 1;
        let request = api::SeedCopyRequest {
            database_name: name_of(database),
            node_id: node,
            kind: kind.into(),
            bytes_per_second: limit,
            request_id: format!("seed-{}", self.seeds.wished),
            whole,
            ..api::SeedCopyRequest::default()
        };
        self.trace.tell(format!("{request:?}"));
        let (calls, begun) = (self.calls.clone(), Arc::new(AtomicBool::new(false)));
        let (done, trace) = (begun.clone(), self.trace.clone());
        self.spawn_client(async move {
            let ask = |mut leader: AdminClient| {
                let request = request.clone();
                async move { leader.seed_copy(request).await }
            };
            let answer = calls.at_leader(PATIENCE, ask).await;
            trace.tell(format!("a seed is answered with {answer:?}"));
            done.store(answer.is_ok(), Ordering::Relaxed);
        });
        begun
    }

    /// Asks again for what was not begun.
    fn ask_again(&mut self) {
        let (now, mut due) = (self.now_ms, Vec::new());
        self.seeds.waiting.retain(|(at, wished, begun)| {
            let again = !begun.load(Ordering::Relaxed);
            due.extend((again && *at <= now).then_some(*wished));
            again && *at > now
        });
        due.into_iter().for_each(|wished| self.want_seed(wished));
    }

    /// Nobody asks any more for what was not begun: a run has an end.
    pub fn stop_wishing(&mut self) {
        self.seeds.waiting.clear();
    }

    /// Of what a run is to build, the first, where nothing was built yet: nothing keeps it from that when
    /// everything is healed.
    pub fn still_wished(&self) -> Option<(u64, DatabaseId)> {
        let first = self.schedule.asked.iter().find_map(|asked| match asked.what {
            What::Reseed { database, node, .. } => Some((node, DatabaseId(database))),
            _ => None,
        });
        // An active copy is not built anew, and nothing moves it any more.
        let first = first.map(|(node, database)| match self.serving(database) {
            Some(active) if active == node => (node % DATA_NODES + 1, database),
            _ => (node, database),
        });
        first.filter(|_| self.seed_counts().finished == 0)
    }

    /// A seed of a database that has been under way for so long.
    pub fn aim(&self, database: DatabaseId, after_ms: u64) -> Option<Aim> {
        let state = self.control()?;
        let old = |seed: &&SeedRecord| {
            let since = self.seeds.since.get(&seed.replica());
            seed.database() == database && since.is_some_and(|at| at + after_ms <= self.now_ms)
        };
        let seed = state.seeds.iter().find(old)?;
        let target = seed.node().0;
        let shown = self.nodes[&target].running().and_then(|node| node.seeds.shown(seed.replica()));
        let source = shown.and_then(|shown| shown.source);
        let source = source.filter(|_| seed.phase() == SeedPhase::Building).map(|node| node.0);
        Some(Aim { target, source })
    }

    /// A node said something of its copies. B3.
    pub fn note_copies(&mut self, node: u64, event: &Event) {
        match event {
            Event::ReplicaOpened { copy, .. } => {
                let database = DatabaseId(copy.database);
                let open = self.seeds.open.entry((node, database)).or_default();
                open.insert(ReplicaId(copy.replica));
                if open.len() > 1 {
                    let what = format!("B3: node {node} database {database}: {open:?} are open");
                    self.find(what);
                }
            }
            Event::ReplicaClosed { copy, .. } | Event::ReplicaFailed { copy, .. } => {
                let open = self.seeds.open.entry((node, DatabaseId(copy.database))).or_default();
                open.remove(&ReplicaId(copy.replica));
            }
            _ => {}
        }
    }

    /// Looks at what a node's control log says of copies that are built. B5.
    pub fn note_seeds(&mut self, state: &ControlState) {
        for seed in &state.seeds {
            self.seeds.since.entry(seed.replica()).or_insert(self.now_ms);
            self.seeds.new.insert(seed.replica(), seed.database());
        }
        for record in state.databases.iter().filter(|record| record.id() != DatabaseId::CONTROL) {
            for copy in &record.replicas {
                let building = state.seeds.iter().any(|seed| seed.replica() == copy.id());
                if building || !self.seeds.new.contains_key(&copy.id()) {
                    continue;
                }
                if copy.unfit.is_empty() {
                    self.seeds.admitted.insert(copy.id());
                } else if self.seeds.differing.insert(copy.id())
                    && self.harmed.is_empty()
                    && !self.emptied.contains(&copy.node().0)
                {
                    let (database, replica, why) = (record.id(), copy.id(), &copy.unfit);
                    self.find(format!(
                        "B5: database {database}: new replica {replica} was not admitted: {why}"
                    ));
                }
            }
        }
    }

    /// B2: a copy that is not known to be equal asks for votes, leads, or is counted for a voter.
    pub fn note_vote(&mut self, node: u64, database: DatabaseId, replica: ReplicaId) {
        let new = self.seeds.new.get(&replica) == Some(&database);
        if new && !self.seeds.admitted.contains(&replica) && self.seeds.found.insert(replica) {
            self.find(format!(
                "B2: node {node} database {database}: replica {replica} votes, and was never \
                 compared"
            ));
        }
    }

    /// Nothing of a node is open any more.
    pub fn note_stopped(&mut self, node: u64) {
        self.seeds.open.retain(|(at, _), _| *at != node);
        for building in self.seeds.building.values_mut().filter(|it| it.node == node) {
            building.interrupted |= building.bytes > 0;
        }
    }

    /// Looks at seeds at the end of a tick.
    pub fn watch_seeds(&mut self) {
        self.ask_again();
        let seeding =
            self.nodes.values().filter_map(|node| node.running()).any(|node| node.is_seeding());
        let Some(state) = seeding.then(|| self.control()).flatten() else { return };
        for seed in &state.seeds {
            self.watch_building(seed);
            let (replica, database) = (seed.replica(), seed.database());
            let counts = |id: &u64| {
                let group = self.nodes[id].group(database);
                group.is_some_and(|group| group.is_voter(replica))
            };
            if let Some(node) = (1..=DATA_NODES).find(counts) {
                self.note_vote(node, database, replica);
            }
        }
    }

    fn watch_building(&mut self, seed: &SeedRecord) {
        let node = seed.node().0;
        let shown = self.nodes[&node].running().and_then(|node| node.seeds.shown(seed.replica()));
        let Some(shown) = shown else { return };
        let known = self.seeds.building.entry(seed.replica()).or_default();
        let changed =
            known.source.is_some() && shown.source.is_some_and(|it| Some(it) != known.source);
        let resumed = known.interrupted && shown.progress.bytes > 0;
        self.seeds.counts.changed += u64::from(changed);
        self.seeds.counts.resumed += u64::from(resumed);
        known.node = node;
        known.source = shown.source.or(known.source);
        known.bytes = shown.progress.bytes;
        known.interrupted &= !resumed;
    }

    /// Copies that were built and never admitted: they are of no use.
    pub fn unfit(&self) -> BTreeSet<(u64, DatabaseId)> {
        let Some(state) = self.control() else { return BTreeSet::new() };
        let unfit = |database: DatabaseId| {
            let record = state.database(database).into_iter();
            let copies = record.flat_map(|record| &record.replicas);
            let unfit = copies.filter(|copy| !copy.unfit.is_empty());
            unfit.map(|copy| (copy.node().0, database)).collect::<Vec<_>>()
        };
        mailbox_databases().flat_map(unfit).collect()
    }

    /// B6, once everything is healed.
    pub fn check_voters(&mut self) {
        let Some(state) = self.control() else { return };
        for database in mailbox_databases() {
            let record = state.database(database).into_iter();
            let voters = record.flat_map(|record| record.voters());
            let (now, all) = (voters.count(), copies_of(database, &self.schedule.weather).len());
            let wanted = all.min(VOTERS);
            if now < wanted {
                self.find(format!("B6: database {database}: {now} of {wanted} copies vote"));
            }
        }
    }

    /// How many new copies were found to differ from the active one.
    pub fn differing(&self) -> usize {
        self.seeds.differing.len()
    }

    /// Seeds that are under way.
    pub fn seeding(&self) -> Vec<(u64, DatabaseId)> {
        let state = self.control();
        let seeds = state.iter().flat_map(|state| &state.seeds);
        seeds.map(|seed| (seed.node().0, seed.database())).collect()
    }

    /// How the seeds of the run fared.
    pub fn seed_counts(&self) -> Counts {
        let state = self.control();
        let operations = state.iter().flat_map(|state| &state.operations);
        let seeds = operations.filter(|known| known.kind() == OperationKind::SeedCopy);
        let done = seeds.clone().filter(|known| known.state() == OperationState::Done).count();
        Counts {
            begun: seeds.count() as u64,
            finished: done as u64,
            flipped: self.network.flipped(),
            ..self.seeds.counts
        }
    }
}
