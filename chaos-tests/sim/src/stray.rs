//! A copy of another generation: what a group that was formed anew leaves behind somewhere, and what
//! then speaks to the copies of today as if it were one of them.
//!
//! Its generation makes its terms greater than any of theirs, so that one frame taken for a frame of
//! their own group would depose their leader. Every frame therefore names its generation, and one of
//! another is refused before Raft sees it. Such a copy runs in a process of its own, on the witness's machine
//! and in its name, while the witness is down. Schedules start one beside other faults; the scene
//! here makes nothing else, and has the rule for its only subject.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dag_node::store::machine::machine;
use dag_types::{Boot, Candidacy, DatabaseId, Generation, Millis, NodeId, ReplicaId};
use replication::peer::{KnownPeers, PeerIdentity};
use replication::{Group, GroupSpec, Member, Offload, OpenCopy, Options, Registry};
use sim_disk::{SimDisk, SimDiskOptions};
use storage::copy_directory::{CopyDirectory, CopyPlace, CopyStart};
use storage::disk::Disk;
use storage::identity::NodeRoot;
use storage::log::EntryCache;
use storage::state::map::MapEngine;
use storage::volume::{Pumped, Volume, VolumeDriver, VolumeOptions};

use crate::dice::Dice;
use crate::heal::is_level;
use crate::host::Rt;
use crate::network::Network;
use crate::node::runtime;
use crate::run::setup;
use crate::scene::{Missing, calm, play};
use crate::schedule::TICK_MS;
use crate::shape::{DAG, FIRST_DATABASE, LINEAGE, NODES, WITNESS, store};
use crate::world::World;

/// The generation of the stray copy; that of all others is the first.
const OTHER: Generation = Generation(2);
/// The number of the stray copy: no DAG of a run gives out so many.
const REPLICA: ReplicaId = ReplicaId(9_999);
/// How long the stray copy speaks to the others: several elections of the slowest weather.
const SPEAKS_MS: u64 = 30_000;
/// Until a follower has forgotten its leader.
const FORGETS_MS: u64 = 10_000;

/// The process of a stray copy.
pub struct Stray {
    runtime: tokio::runtime::Runtime,
    driver: VolumeDriver,
    registry: Registry,
    database: DatabaseId,
    ran_ms: u64,
}

impl Stray {
    /// One tick of the world's time.
    pub fn tick(&mut self) {
        self.ran_ms += TICK_MS;
        while let Pumped::Again(_) = self.driver.pump(Millis(self.ran_ms)) {}
        let tick = Duration::from_millis(TICK_MS);
        self.runtime.block_on(async { tokio::time::sleep(tick).await });
    }

    fn group(&self) -> Option<Group> {
        self.registry.get(self.database)
    }
}

/// Starts a copy of generation 2 on the witness, which takes two of the others for its voters.
pub fn start(world: &mut World, database: DatabaseId) {
    let state = world.control();
    let record = state.as_ref().and_then(|state| state.database(database));
    let voters = record.into_iter().flat_map(|record| &record.replicas).filter(|copy| copy.voter);
    let mut members: BTreeMap<ReplicaId, Member> =
        voters.skip(1).map(|copy| (copy.id(), Member::copy(copy.node()))).collect();
    members.insert(REPLICA, Member::copy(NodeId(WITNESS)));
    let boot = world.boot(WITNESS);
    let options = Options {
        timeouts: world.schedule.weather.timeouts(),
        offload: Offload::InPlace,
        ..Options::default()
    };
    let mut dice = world.dice(&format!("stray {}", world.now_ms));
    let (network, runtime) = (world.network.clone(), runtime(&mut dice));
    let running = start_copy(network, dice.clone(), options, (database, boot), members);
    let (registry, driver) = runtime.block_on(Rt::scope(dice.bits(), running));
    world.stray = Some(Stray { runtime, driver, registry, database, ran_ms: 0 });
}

async fn start_copy(
    network: Network,
    mut dice: Dice,
    options: Options,
    (database, boot): (DatabaseId, Boot),
    members: BTreeMap<ReplicaId, Member>,
) -> (Registry, VolumeDriver) {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(dice.bits(), SimDiskOptions::default()));
    let (folder, node) = (PathBuf::from("/stray"), NodeId(WITNESS));
    NodeRoot::format(&*disk, &folder, node, store(WITNESS)).expect("an empty disk");
    let root = NodeRoot::start(disk.clone(), &folder, node, boot.id).expect("just formatted");
    root.join(DAG).expect("it belongs to none");
    let identity = root.copy_identity(database, OTHER, REPLICA);
    let (volume, mut driver) = Volume::simulated(disk.clone(), VolumeOptions::default());
    let engine = Arc::new(MapEngine::new(disk));
    let place = CopyPlace {
        root: Arc::new(root),
        volume: volume.clone(),
        cache: Arc::new(EntryCache::new(1 << 20)),
        folder: folder.join("copies"),
    };
    let made = CopyDirectory::create(&place, identity, CopyStart::Empty, &*engine);
    let copy = OpenCopy::new(made.expect("an empty disk"), engine, volume);
    while let Pumped::Again(_) = driver.pump(Millis(0)) {}
    let own = PeerIdentity {
        dag: DAG,
        lineage: LINEAGE,
        node,
        store: store(WITNESS),
        boot,
        registered_at: 0,
    };
    let peers = KnownPeers::new(own);
    (1..=NODES).for_each(|other| peers.register(NodeId(other), store(other), Boot::default()));
    let link = network.link(WITNESS);
    let sink = Arc::new(|_| {});
    let registry = Registry::with_runtime::<Rt>(options, link, Arc::new(peers), sink, None);
    network.back(WITNESS);
    network.listen(WITNESS, registry.acceptor());
    let spec = GroupSpec {
        database,
        generation: OTHER,
        replica: REPLICA,
        candidacy: Candidacy::Freely,
        may_mount: true,
        log_only: false,
    };
    let group = registry.start(spec, copy, machine(database, &Arc::default())).await;
    let group = group.expect("a new copy starts");
    drop(<Rt as openraft_rt::AsyncRuntime>::spawn(async move {
        drop(group.initialize(&members).await);
    }));
    (registry, driver)
}

/// The stray copy is gone, and the witness is itself again.
pub fn end(world: &mut World) {
    if world.stray.take().is_some() {
        world.network.leave(WITNESS, false);
        world.start(WITNESS);
    }
}

/// What was found; empty where no copy minded the stray one.
pub fn run(seed: u64) -> Vec<String> {
    play(&calm(seed), scene)
}

fn scene(world: &mut World) -> Result<(), Missing> {
    let database = DatabaseId(FIRST_DATABASE);
    if !setup(world) || !world.until(50_000, |world| is_level(world, database)) {
        return Err("the cluster does not come up");
    }
    // Whoever has heard a leader a moment ago gives nobody a vote, and an election of their own may
    // come first: so all but one of its voters go, and nobody but the stray copy can win that vote.
    let leader = world.serving(database).ok_or("nobody serves")?;
    let state = world.control().ok_or("there is no control log")?;
    let copies = &state.database(database).ok_or("there is no database")?.replicas;
    let voters = copies.iter().filter(|copy| copy.voter).map(|copy| copy.node);
    let left = voters.clone().skip(1).find(|node| *node != leader).ok_or("no voter follows")?;
    voters.filter(|node| *node != left).for_each(|node| world.stop(node, false));
    world.advance(FORGETS_MS);
    world.stop(WITNESS, false);
    start(world, database);
    world.advance(SPEAKS_MS);
    let stray = world.stray.as_ref().and_then(Stray::group);
    let asks = stray.is_some_and(|group| Generation::of_term(group.status().term) == OTHER);
    asks.then_some(()).ok_or("the stray copy never asks for a vote")
}
