//! The one loop that makes a node do what the control log says.
//!
//! ```text
//!  something happened ──► look (read the applied control log, see what runs)
//!                           ──► decide (plan.rs, pure) ──► act ──► wait for the next
//! ```
//! What needs a quorum is asked for by a task of its own, so that one group without a majority does
//! not hold up the others; each such step is under way at most once.

pub mod plan;
mod replays;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use active_manager::control::access::grants;
use active_manager::control::command::Founder;
use active_manager::control::{
    Command, ControlState, CreateDag, Order, Outcome, RegisterBoot, Response,
};
use active_manager::founding::{self, Verdict};
use active_manager::report::Reports;
use dac::keeper::Heard;
use dag_api::admin::v1::ListCopiesRequest;
use dag_types::change::Fault;
use dag_types::{Boot, Candidacy, DatabaseId, Generation, LogId, NodeId, ReplicaId, StoreId};
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt, stream};
use prost::Message as _;
use replication::peer::PeerRegistry as _;
use replication::{Group, GroupSpec, GroupStatus, Replay, Role};
use seeding::SeedFault;
use storage::copy_directory::OpenFault;
use storage::state::StateError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::cluster::Member;
use crate::cluster::events::journal_opening;
use crate::cluster::gate::keeper::settle;
use crate::cluster::outages::OutageLog;
use crate::cluster::reports::{INTERVAL, PATIENCE, SEEDING, STALE};
use crate::copies::retention::KnownPositions;
use crate::copies::{CopyNode, seeds, turned_back};
use crate::journal::{CopyOf, Event};
use crate::store::Opened;
use crate::store::closed::passes;
use crate::store::machine::{View, machine};
use plan::{Action, Origin, Place, Running, Situation};
use replays::{ReplayOutcome, Replays};

/// How long nothing is looked at while nothing happens.
const LOOK: Duration = Duration::from_millis(500);
/// For each database, so long are the events of groups gathered before the next look. A look visits every group, so
/// one for each event would make a mass failover quadratic.
const GATHER: Duration = Duration::from_micros(200);
/// How long a step that needs a quorum may take.
const STEP: Duration = Duration::from_secs(5);
/// Copies that are opened side by side.
const OPENING: usize = 4;
/// How long a copy that could not be opened for a passing reason is left alone.
const AGAIN: Duration = Duration::from_secs(2);

/// A node that left the DAG learns it from the control group alone, and openraft ends a member's stream
/// as soon as the leader has the change without it. For so many heartbeats it stays a member, so that
/// its gate closes now and not when its lease ends.
const FAREWELL_HEARTBEATS: u32 = 3;

/// Drives a node until it is stopped.
pub async fn run(node: Arc<CopyNode>) {
    let mut driver = Driver {
        node: node.clone(),
        applied: None,
        is_idle: false,
        under_way: Arc::default(),
        not_before: BTreeMap::new(),
        started: (!node.store.was_stopped_cleanly()).then(BTreeSet::new),
        replays: Replays::new(),
    };
    while !node.stopping.is_cancelled() {
        let starts = driver.starts();
        if let Ok(member) = node.member() {
            driver.look(member);
            driver.use_borrowed_state(member);
            driver.settle_limits(member);
            driver.act(member).await;
            driver.tell_served(member);
        }
        tokio::select! {
            () = node.wake.notified() => driver.gather_events().await,
            () = driver.rest(starts) => {}
            () = node.stopping.cancelled() => {}
        }
    }
    driver.replays.join().await;
}

/// Asks the others for their copies, once a second, and more often while a copy is built: its next step
/// waits for what is heard.
pub async fn collect_reports(node: Arc<CopyNode>) {
    let (mut outages, mut positions) = (OutageLog::default(), KnownPositions::default());
    while !node.stopping.is_cancelled() {
        if let Ok(member) = node.member() {
            let _ = tokio::time::timeout(PATIENCE, join_all(ask_others(&node, member))).await;
            outages.update(&node, member);
            let groups = member.registry.status();
            node.note_active_copies(&groups);
            positions.tell_groups(&node, member, &groups);
            for group in groups {
                node.store.acknowledged.note(&group);
                turned_back::keep_mail(&node, &group);
                turned_back::follow(&node, member, &group).await;
            }
        }
        node.pause(if node.is_seeding() { SEEDING } else { INTERVAL }).await;
    }
}

/// Asks every other node for its report. Each receiver resolves when that call has ended, and a late response counts
/// even if nobody waits for it.
fn ask_others(node: &Arc<CopyNode>, member: &Member) -> Vec<oneshot::Receiver<()>> {
    let addresses = node.announce(member);
    let others = member.peers.members().into_iter().filter(|(id, _)| *id != node.id());
    let asking = others.map(|(id, _)| {
        let (asking_node, addresses) = (node.id().0, addresses.clone());
        let request = ListCopiesRequest { asking_node, addresses, ..ListCopiesRequest::default() };
        let (done, heard) = oneshot::channel();
        node.spawn(hear(node.clone(), id, request).map(|()| drop(done)));
        heard
    });
    asking.collect()
}

/// Takes a node's word.
async fn hear(node: Arc<CopyNode>, id: NodeId, request: ListCopiesRequest) {
    let word = node.stopping.run_until_cancelled(node.ask(id, request, STALE)).await.flatten();
    let word = word.filter(|word| !node.reports.has_newer(id, word));
    let (Some(word), Ok(member)) = (word, node.member()) else { return };
    node.hear_addresses(member, None, &word.answer.addresses);
    node.access.hear(&word.answer);
    node.consoles.hear(&node.access.policy(), &word.answer);
    turned_back::hear(&node, member, id, word.answer.acknowledged.clone());
    node.reports.heard(id, word);
}

/// Writes down what was acknowledged.
pub async fn keep_house(node: Arc<CopyNode>) {
    const SAVE: Duration = Duration::from_secs(5);
    loop {
        let saving = node.clone();
        let saved =
            node.blocking(move || saving.store.acknowledged.save().and(saving.save_marks())).await;
        if let Some(Err(error)) = saved {
            tracing::warn!(%error, "failed to save the acknowledged log positions");
        }
        if !node.pause(SAVE).await {
            return;
        }
    }
}

/// A copy that this store was given.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CopyPlace {
    database: DatabaseId,
    generation: Generation,
    replica: ReplicaId,
    /// It was built from another copy, and is never made of nothing.
    seeded: bool,
    /// The database's folder; empty: the one below the root.
    path: String,
    /// What it is made of, where it is the first of its generation.
    from: Option<Origin>,
    /// It is the witness's log.
    log_only: bool,
}

/// Opens a copy on a thread that may wait for the disk; nothing where the runtime is ending.
async fn open(node: Arc<CopyNode>, place: CopyPlace) -> Option<Result<Opened, SeedFault>> {
    let CopyPlace { database, generation, replica, seeded, path, from, log_only } = place;
    let machine = machine(database, &node.watchers);
    let (host, random) = (node.clone(), node.random() as u32);
    let opening = move || match (from, seeded) {
        (Some(Origin::Snapshot(snapshot)), _) => {
            let made = (generation, replica);
            let made_of = (snapshot, random, node.retention_start());
            node.store.open_restored(database, made, &path, made_of, &*machine)
        }
        (Some(Origin::Copy(before, from)), _) => {
            let loss = node.loss(database, before, random);
            let (made, own) = ((generation, replica), (replica, node.id()));
            node.store.open_reformed(database, made, &path, (before, from), |log, state| {
                replication::reform::level(&*machine, log, state, own, loss)
            })
        }
        (Some(Origin::Salvage(before, from)), _) => {
            node.open_salvaged(database, (generation, replica), &path, (before, from))
        }
        (Some(Origin::Takeover), _) => node.open_control(generation, replica),
        (None, true) => node.store.open_seeded(database, generation, replica, &path),
        (None, false) if log_only => {
            Ok(node.store.open_witness_log(database, generation, replica)?)
        }
        (None, false) => Ok(node.store.open_copy(database, generation, replica)?),
    };
    host.blocking(opening).await
}

/// The databases whose copies on a node rest because somebody said so.
fn suspended(state: &ControlState, node: NodeId) -> impl Iterator<Item = DatabaseId> {
    let rest = state.copy_policies.iter().filter(move |copy| copy.suspended && copy.node == node.0);
    rest.map(|copy| DatabaseId(copy.database))
}

struct Driver {
    node: Arc<CopyNode>,
    /// Up to where the control log was read last.
    applied: Option<LogId>,
    /// The last look found nothing to do, and nothing that ends by time alone.
    is_idle: bool,
    /// Steps that a task is asking a quorum for.
    under_way: Arc<Mutex<HashSet<Step>>>,
    /// When a copy is tried again.
    not_before: BTreeMap<DatabaseId, Instant>,
    /// After an unclean stop, the databases whose copies have been started since.
    started: Option<BTreeSet<DatabaseId>>,
    replays: Replays,
}

/// A step that is under way at most once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    CreateDag,
    RegisterBoot(NodeId),
    /// The reports that new databases wait for.
    Reports,
    /// One change of a group's members at a time.
    Members(DatabaseId),
}

impl Driver {
    /// Waits until a look is due without an event. Only the start of another node is urgent and causes none.
    async fn rest(&self, starts: Option<BTreeMap<NodeId, (StoreId, Boot)>>) {
        let end = Instant::now() + if self.is_idle { self.node.paced(LOOK) } else { LOOK };
        while self.node.pause(LOOK).await && Instant::now() < end && self.starts() == starts {}
    }

    fn starts(&self) -> Option<BTreeMap<NodeId, (StoreId, Boot)>> {
        self.node.member().ok().map(|member| seen(member, &self.node))
    }

    /// Waits for more events. A change of the control log ends the wait, and a limit of active databases prevents it.
    async fn gather_events(&self) {
        let (node, Some(state)) = (&self.node, self.node.control()) else { return };
        let Ok(control) = node.group(DatabaseId::CONTROL) else { return };
        let end = Instant::now() + GATHER * state.databases.len() as u32;
        while state.node_policy(node.id()).maximum_active == 0
            && control.status().applied == self.applied
            && tokio::time::timeout_at(end, node.wake.notified()).await.is_ok()
            && Instant::now() < end
        {}
    }

    /// Reads the applied control log where it went on.
    fn look(&mut self, member: &Member) {
        let group = member.registry.get(DatabaseId::CONTROL);
        let has_failed = self.node.failed.of(DatabaseId::CONTROL).is_some();
        let Some(group) = group.filter(|_| !has_failed) else { return };
        let GroupStatus { applied, last, .. } = group.status();
        let Some(at) = applied.filter(|_| applied != self.applied) else { return };
        let (view, rebuilt) = (group.view(), self.node.control_rebuild.copy());
        let is_news = |state: &ControlState| rebuilt.is_none_or(|copy| !copy.is_ahead_of(state));
        let with_access = |state: ControlState| {
            self.node.learn_access(&state, at.index, || grants(&View(&*view))).map(|()| state)
        };
        let state = ControlState::read(&View(&*view));
        match state.and_then(|state| state.filter(is_news).map(with_access).transpose()) {
            Ok(Some(state)) => {
                self.learn(member, state, at);
                if last.is_none_or(|last| at.index >= last.index) {
                    self.node.startup.note_replayed();
                }
            }
            Ok(None) => {}
            Err(fault) => {
                tracing::error!(%fault, "the control group's state cannot be read");
                if let Fault::Store(StateError::Damaged { .. } | StateError::Corrupt { .. }) = fault
                {
                    self.node.fail_copy(DatabaseId::CONTROL, &fault.to_string());
                }
                return;
            }
        }
        self.applied = applied;
    }

    /// Publishes another node's control state while this node has none of its own. The gate does not hear of it.
    fn use_borrowed_state(&self, member: &Member) {
        let (node, rebuild) = (&self.node, &self.node.control_rebuild);
        let Some((state, index)) = rebuild.take_offer() else { return };
        let generation = state.control_generation();
        if node.has_own_control()
            || !member.peers.chain().allows_control(generation)
            || index <= rebuild.published_index(generation)
        {
            return;
        }
        if member.peers.learn(&state, index) {
            member.registry.recheck_peers();
        }
        rebuild.note_published((generation, index), false);
        node.publish(state);
        node.startup.note_replayed();
        settle(node, &member.registry.groups());
    }

    /// How many databases are led here changes without the control log: where it is limited, every
    /// change of a leadership is looked at.
    fn settle_limits(&self, member: &Member) {
        let control = self.node.control();
        let limited =
            control.is_some_and(|state| state.node_policy(self.node.id()).maximum_active != 0);
        if limited {
            settle(&self.node, &member.registry.groups());
        }
    }

    fn learn(&self, member: &Member, state: ControlState, at: LogId) {
        let (version, node) = (state.dag.version(), self.node.clone());
        if version > node.store.root.dag_version() {
            let noting = node.clone();
            node.spawn(async move {
                let root = noting.store.root.clone();
                if let Some(Err(fault)) =
                    noting.blocking(move || root.require_version(version)).await
                {
                    tracing::error!(%fault, "failed to save the DAG version");
                }
            });
        }
        match state.registry() {
            Ok(registry) => member.gate.tell(Heard::Applied(registry)),
            Err(error) => {
                tracing::error!(%error, "the lineage in the control log is not a valid chain")
            }
        }
        if member.peers.learn(&state, at.index) {
            member.registry.recheck_peers();
        }
        let position = (state.control_generation(), at.index);
        self.node.publish(state);
        self.node.control_rebuild.note_published(position, true);
        settle(&self.node, &member.registry.groups());
    }

    /// Says whether the directory and each mailbox database are mounted here, to whoever listens.
    fn tell_served(&self, member: &Member) {
        let Some(control) = self.node.control() else { return };
        let databases = control.databases.iter().filter(|it| it.id() != DatabaseId::CONTROL);
        let served = databases.map(|database| {
            let group = member.registry.get(database.id());
            (database.name.clone(), group.is_some_and(|group| group.serving().is_ok()))
        });
        let served: BTreeMap<String, bool> = served.collect();
        self.node.served.send_if_modified(|known| {
            let changed = *known != served;
            *known = served;
            changed
        });
    }

    async fn act(&mut self, member: &Member) {
        let control = self.node.control();
        let running = running(member, &self.node);
        let failed = self.node.failed.replicas();
        let mut held = self.node.held.databases(control.as_deref());
        held.extend(control.iter().flat_map(|state| suspended(state, self.node.id())));
        let actions = plan::decide(&Situation {
            node: self.node.id(),
            store: self.node.store_id(),
            formation: &member.formation,
            chain: &member.peers.chain(),
            control: control.as_deref(),
            rebuilt: self.node.control_rebuild.copy(),
            has_own_control: self.node.has_own_control(),
            read_in: self.applied.map_or(0, |at| at.term),
            running: &running,
            failed: &failed,
            held: &held,
            seen: &seen(member, &self.node),
        });
        self.is_idle = actions.is_empty() && held.is_empty();
        let (starts, others): (Vec<Action>, Vec<Action>) =
            actions.into_iter().partition(|action| matches!(action, Action::Start { .. }));
        self.start_all(member, starts).await;
        let reports = OnceLock::new();
        for action in others {
            match action {
                Action::Initialize { database, .. } if !self.may_form(database, &reports) => {}
                action => self.perform(member, action).await,
            }
        }
    }

    /// Whether the other members confirm that a database is new. If they are about to, they are asked now, and not in
    /// the next round. The control group is formed by the agreement of its founders.
    fn may_form(&self, database: DatabaseId, reports: &OnceLock<Reports>) -> bool {
        if database == DatabaseId::CONTROL {
            return true;
        }
        let (node, state) = (self.node.clone(), self.node.control());
        let Some(record) = state.as_ref().and_then(|it| it.database(database)) else {
            return false;
        };
        let reports = reports.get_or_init(|| node.cluster_reports(STALE));
        let verdict = founding::decide(record, reports, node.id());
        if verdict == Verdict::Ask {
            self.once(Step::Reports, async move {
                let asking = node.member().map(|member| ask_others(&node, member));
                let _ = tokio::time::timeout(PATIENCE, join_all(asking.unwrap_or_default())).await;
            });
        }
        verdict == Verdict::Form
    }

    /// Opens copies side by side, because opening mostly waits for the disk, and starts each group
    /// as soon as its copy is open and has replayed its log.
    async fn start_all(&mut self, member: &Member, starts: Vec<Action>) {
        let now = Instant::now();
        let due = |database: &DatabaseId| self.not_before.get(database).is_none_or(|at| *at <= now);
        let places = starts.into_iter().filter_map(|action| match action {
            Action::Start { database, generation, replica, seeded, path, from }
                if due(&database) =>
            {
                let log_only = database != DatabaseId::CONTROL && self.node.is_witness();
                Some(CopyPlace { database, generation, replica, seeded, path, from, log_only })
            }
            _ => None,
        });
        let mut places: Vec<CopyPlace> = places.collect();
        let replaying = self.replays.databases();
        self.finish_replays(member, &places).await;
        places.retain(|place| !replaying.contains(&place.database));
        let node = self.node.clone();
        let mut opening = stream::iter(places)
            .map(|place| {
                let node = node.clone();
                node.note_generation(place.database, place.generation);
                async move { (place.clone(), open(node, place).await) }
            })
            .buffer_unordered(OPENING);
        while let Some((place, opened)) = opening.next().await {
            match opened {
                Some(Ok(opened)) => self.replay_or_start(member, place, opened).await,
                Some(Err(fault)) => self.not_opened(place, &fault).await,
                None => {}
            }
        }
    }

    async fn perform(&mut self, member: &Member, action: Action) {
        match action {
            Action::Start { .. } => unreachable!("started before all others"),
            Action::Initialize { database, voters } => {
                initialize(member, database, &voters).await;
            }
            Action::AddLearners { database, learners } => {
                self.add_learners(member, database, learners);
            }
            Action::ChangeVoters { database, voters } => {
                self.change_voters(member, database, voters);
            }
            Action::RemoveLearners { database, learners } => {
                self.remove_learners(member, database, learners);
            }
            Action::LeaveControlToVoters => self.leave_control_to_voters(member),
            Action::Stop { database } => self.stop(member, database).await,
            Action::LeftBehind { database, generation, replica, why } => {
                self.fail(database, generation, replica, &why);
            }
            Action::CreateDag => {
                let order = Order::CreateDag(creation(member));
                self.order(member, Step::CreateDag, order);
            }
            Action::RegisterBoot { node, store, boot } => {
                let order = Order::RegisterBoot(RegisterBoot {
                    node: node.0,
                    store: store.0.to_vec().into(),
                    boot_counter: boot.counter,
                    boot_id: boot.id,
                });
                self.order(member, Step::RegisterBoot(node), order);
            }
        }
    }

    /// The control group replays as it starts, because nothing else can be decided without it. A
    /// witness applies no commands.
    async fn replay_or_start(&mut self, member: &Member, place: CopyPlace, opened: Opened) {
        let CopyPlace { database, generation, replica, .. } = place;
        let copy = CopyOf::new(database, generation, replica);
        journal_opening(&self.node, copy, &opened.path, opened.born);
        self.node.store.acknowledged.recall(database, opened.copy.log());
        if database == DatabaseId::CONTROL || place.log_only {
            return self.start(member, place, opened).await;
        }
        match Replay::of_committed(&opened.copy) {
            Ok(replay) if replay.is_done() => self.start(member, place, opened).await,
            Ok(replay) => self.replays.begin(&self.node, place, opened, replay),
            Err(fault) => self.fail(database, generation, replica, &fault.to_string()),
        }
    }

    /// Starts the copies that have replayed their log, and closes those that are no longer wanted.
    async fn finish_replays(&mut self, member: &Member, wanted: &[CopyPlace]) {
        for (place, opened, outcome) in self.replays.collect(wanted) {
            let CopyPlace { database, generation, replica, .. } = place;
            match outcome {
                ReplayOutcome::Complete => {
                    self.start(member, place, opened).await;
                    continue;
                }
                ReplayOutcome::Failed(fault) => {
                    self.fail(database, generation, replica, &format!("replay the log: {fault}"));
                }
                ReplayOutcome::Cancelled => {}
            }
            drop(opened);
            self.node.close_copy(database).await;
            self.node.wake.notify_one();
        }
    }

    async fn start(&mut self, member: &Member, place: CopyPlace, opened: Opened) {
        let CopyPlace { database, generation, replica, .. } = place;
        // The gate says more once the group is there.
        let may_mount = database == DatabaseId::CONTROL;
        let candidacy = if may_mount { Candidacy::Freely } else { Candidacy::Never };
        let spec = GroupSpec {
            database,
            generation,
            replica,
            candidacy,
            may_mount,
            log_only: place.log_only,
        };
        match member.registry.start(spec, opened.copy, machine(database, &self.node.watchers)).await
        {
            Ok(group) => {
                if database == DatabaseId::CONTROL {
                    self.begin_control(member, &group).await;
                }
                let is_first = self.started.as_mut().is_some_and(|it| it.insert(database));
                if is_first && opened.born.is_none() && database != DatabaseId::CONTROL {
                    group.inquire();
                }
                self.node.failed.forget(database);
                turned_back::check(&self.node, member, database);
                settle(&self.node, &[group]);
                tracing::info!(db = %database, %replica, born = opened.born.is_some(), "copy started");
                self.node.wake.notify_one();
            }
            Err(error) => self.fail(database, generation, replica, &error.to_string()),
        }
    }

    /// A copy of the control group has started. One that replaces another may end where that did, or be empty.
    async fn begin_control(&mut self, member: &Member, group: &Group) {
        self.applied = None;
        if self.node.control_rebuild.is_rebuilt(group.replica()) {
            return self.node.control_rebuild.begin_catching_up();
        }
        if group.spec().generation == Generation::FIRST {
            return;
        }
        let is_empty = matches!(ControlState::read(&View(&*group.view())), Ok(None));
        if is_empty
            && self.node.control().is_none()
            && let Some(state) = self.node.control_before(group.spec().generation).await
        {
            member.peers.learn(&state, 0);
            self.node.publish(state);
        }
    }

    /// A passing reason is tried again; any other fault fails the copy for good.
    async fn not_opened(&mut self, place: CopyPlace, fault: &SeedFault) {
        let CopyPlace { database, generation, replica, .. } = place;
        if passes(fault) {
            tracing::warn!(db = %database, %replica, %fault, "failed to open a copy; retrying");
            self.not_before.insert(database, Instant::now() + AGAIN);
            return;
        }
        // Until the control log is replayed, its state may name a copy that this node has already replaced.
        let is_behind = self.node.control().is_some() && self.node.control_state().is_err();
        if matches!(fault, SeedFault::Copy(OpenFault::Missing { .. })) {
            if is_behind {
                return;
            }
            let node = self.node.clone();
            match self.node.blocking(move || seeds::take_back(&node, database, replica)).await {
                None | Some(Ok(true)) => return self.node.wake.notify_one(),
                Some(Ok(false)) => {}
                Some(Err(error)) => {
                    tracing::warn!(db = %database, %error, "failed to take a copy from the trash");
                }
            }
        }
        self.fail(database, generation, replica, &fault.to_string());
    }

    fn fail(&self, database: DatabaseId, generation: Generation, replica: ReplicaId, why: &str) {
        let copy = CopyOf::new(database, generation, replica);
        self.node.failed.note(database, replica, why);
        tracing::error!(db = %database, why, "the copy has failed");
        self.node.journal.write(&Event::ReplicaFailed { copy, why });
    }

    fn add_learners(&self, member: &Member, database: DatabaseId, learners: Vec<Place>) {
        let Some(group) = member.registry.get(database) else { return };
        let key = learners.iter().any(|learner| learner.log_only).then(|| seal_key(&self.node));
        self.once(Step::Members(database), async move {
            if let Some(key) = key
                && let Err(error) = group.ensure_seal_key(key, Instant::now() + STEP).await
            {
                return tracing::debug!(db = %database, %error, "no seal key yet");
            }
            let added = group.add_learners(&members(&learners), Instant::now() + STEP).await;
            match added {
                Ok(()) => tracing::info!(db = %database, ?learners, "learners added"),
                Err(error) => tracing::debug!(db = %database, %error, "learners not added"),
            }
        });
    }

    fn change_voters(&self, member: &Member, database: DatabaseId, voters: BTreeSet<ReplicaId>) {
        let Some(group) = member.registry.get(database) else { return };
        self.once(Step::Members(database), async move {
            match group.change_voters(&voters, Instant::now() + STEP).await {
                Ok(()) => tracing::info!(db = %database, ?voters, "voters changed"),
                Err(error) => tracing::debug!(db = %database, %error, "voters not changed"),
            }
        });
    }

    fn remove_learners(
        &self,
        member: &Member,
        database: DatabaseId,
        learners: BTreeSet<ReplicaId>,
    ) {
        let Some(group) = member.registry.get(database) else { return };
        let farewell = match database {
            DatabaseId::CONTROL => heartbeat(member) * FAREWELL_HEARTBEATS,
            _ => Duration::ZERO,
        };
        self.once(Step::Members(database), async move {
            tokio::time::sleep(farewell).await;
            match group.remove_learners(&learners, Instant::now() + STEP).await {
                Ok(()) => tracing::info!(db = %database, ?learners, "copies left the group"),
                Err(error) => tracing::debug!(db = %database, %error, "copies not removed"),
            }
        });
    }

    fn leave_control_to_voters(&self, member: &Member) {
        let Some(group) = member.registry.get(DatabaseId::CONTROL) else { return };
        self.once(Step::Members(DatabaseId::CONTROL), async move {
            tracing::info!(
                "this node no longer votes, and gives up the control group's leadership"
            );
            if let Err(error) = group.step_down().await {
                tracing::error!(%error, "failed to step down as leader");
            }
        });
    }

    /// Stops and closes a copy that was replaced or taken away.
    async fn stop(&self, member: &Member, database: DatabaseId) {
        let Some(group) = member.registry.get(database) else { return };
        let spec = group.spec();
        drop(group);
        member.registry.stop(database).await;
        self.node.seeds.close_source(database);
        self.node.close_copy(database).await;
        self.node.failed.forget(database);
        tracing::info!(db = %database, replica = %spec.replica, "copy stopped: it is no longer \
            assigned to this node");
        self.node.wake.notify_one();
    }

    /// Proposes an order of the node itself to the control group, which is led here.
    fn order(&self, member: &Member, step: Step, order: Order) {
        let Some(group) = member.registry.get(DatabaseId::CONTROL) else { return };
        let node = self.node.clone();
        self.once(step, async move { propose_order(&node, &group, order).await });
    }

    fn once(&self, step: Step, work: impl Future<Output = ()> + Send + 'static) {
        if !self.under_way.lock().expect(UNPOISONED).insert(step) {
            return;
        }
        let (under_way, wake) = (self.under_way.clone(), self.node.wake.clone());
        self.node.spawn(async move {
            work.await;
            // A refused step is decided anew, and not faster than this.
            tokio::time::sleep(Duration::from_millis(50)).await;
            under_way.lock().expect(UNPOISONED).remove(&step);
            wake.notify_one();
        });
    }
}

pub(crate) fn seal_key(node: &CopyNode) -> [u8; 32] {
    blake3::derive_key(
        "holdfast seal key",
        [(); 3].map(|()| node.random().to_le_bytes()).as_flattened(),
    )
}

fn heartbeat(member: &Member) -> Duration {
    Duration::from_millis(member.timing().groups().heartbeat_ms.into())
}

async fn propose_order(node: &CopyNode, group: &Group, order: Order) {
    let (at_ms, who) = (node.wall().0, format!("node {}", node.id()));
    let command = Command { at_ms, who, order: Some(order), ..Command::default() };
    let proposed = group.propose(replication::Command::of(command), Instant::now() + STEP).await;
    let response = match proposed {
        Ok(committed) => Response::decode(committed.reply),
        Err(error) => {
            return tracing::debug!(%error, "a control command from this node was not executed");
        }
    };
    if let Ok(Response { outcome: Some(Outcome::Rejected(rejected)) }) = response
        && let Some(reason) = rejected.reason
    {
        tracing::warn!(%reason, "the control group rejected a command from this node");
    }
}

async fn initialize(member: &Member, database: DatabaseId, voters: &[Place]) {
    let Some(group) = member.registry.get(database) else { return };
    match group.initialize(&members(voters)).await {
        Ok(()) => tracing::info!(db = %database, ?voters, "group initialised"),
        Err(error) => tracing::warn!(db = %database, %error, "group not initialised"),
    }
}

fn members(places: &[Place]) -> BTreeMap<ReplicaId, replication::Member> {
    let member = |place: &Place| {
        (place.replica, replication::Member { node: place.node, log_only: place.log_only })
    };
    places.iter().map(member).collect()
}

fn creation(member: &Member) -> CreateDag {
    let formation = &member.formation;
    let founder = |founder: &dag_api::admin::v1::FoundingMember| Founder {
        node: founder.node_id,
        store: founder.store_id.clone(),
    };
    CreateDag {
        dag: formation.dag().0.to_vec().into(),
        definition: Some(formation.definition()),
        founders: formation.members().iter().map(founder).collect(),
        activation: formation.lineage().activation.0.to_vec().into(),
        version: formation.version(),
        restoring: formation.restoring(),
    }
}

/// The copies that run here, and those that a fault has stopped.
fn running(member: &Member, node: &CopyNode) -> BTreeMap<DatabaseId, Running> {
    let mut running = BTreeMap::new();
    for status in member.registry.status() {
        if let Some(reason) = &status.failed {
            node.failed.note(status.database, status.replica, reason);
        }
        let group = member.registry.get(status.database);
        let voters = status.members.iter().filter(|member| member.voter);
        running.insert(
            status.database,
            Running {
                replica: status.replica,
                generation: status.generation,
                blank: group.is_some_and(|group| group.is_blank()),
                leads: status.role == Role::Leader && !status.fenced,
                term: status.term,
                members: status.members.iter().map(|member| member.replica).collect(),
                voters: voters.map(|member| member.replica).collect(),
                joint: status.joint,
                voters_placed_by: node.steps.voters_placed_by(status.database),
                outgoing: outgoing(&status),
            },
        );
    }
    running
}

/// See [`Running::outgoing`].
fn outgoing(status: &GroupStatus) -> BTreeSet<ReplicaId> {
    let is_level = |replica: ReplicaId| {
        let known = status.followers.iter().find(|follower| follower.replica == replica);
        let matched = known.and_then(|follower| follower.matched).map(|at| at.index);
        matched >= status.committed.map(|at| at.index)
    };
    let learners = status.members.iter().filter(|it| !it.voter && !is_level(it.replica));
    let predecessors = learners.flat_map(|new| {
        status.members.iter().filter(|old| old.node == new.node && old.replica < new.replica)
    });
    predecessors.map(|old| old.replica).collect()
}

/// The starts that this node has seen, its own included.
fn seen(member: &Member, node: &CopyNode) -> BTreeMap<NodeId, (StoreId, Boot)> {
    let peers = member.peers.members().into_iter();
    let mut seen: BTreeMap<NodeId, (StoreId, Boot)> =
        peers.map(|(id, peer)| (id, (peer.store, peer.boot))).collect();
    seen.insert(node.id(), (node.store_id(), node.boot()));
    seen
}

const UNPOISONED: &str = "no holder of this lock panics";
