//! A running node: what its services and its driver share.
//!
//! A node is first [`Stage::Unprovisioned`], and answers only who it is. Once it is a member it has
//! a [`Member`]: what it knows of the others, and the groups of its copies.

mod access;
pub mod certificates;
mod duplicates;
mod poll;
pub mod rehearsals;
pub mod show;
pub mod sites;

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use active_manager::control::timing::Timing;
use active_manager::control::{ControlState, DatabaseRecord};
use active_manager::pace::Pace;
use active_manager::raising::TentativeRaise;
use bytes::Bytes;
use dac::LeaseTimes;
use dac::gate::Saved;
use dac::message::Holder;
use dag_api::{Problem, Token};
use dag_format::links;
use dag_types::{Boot, DagVersion, DatabaseId, Generation, Lineage, Millis, NodeId, StoreId};
use replication::{Committed, Confirmed, EventSink, Group, GroupEvent, Registry};
use storage::flusher::Pressure;
use storage::state::StateRead;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::absences::Absences;
use crate::cluster::access::Access;
use crate::cluster::access::audit_outbox::Outbox;
use crate::cluster::backups::OwnReports;
use crate::cluster::consoles::Consoles;
use crate::cluster::control_rebuild::ControlRebuild;
use crate::cluster::drift::Drift;
use crate::cluster::failovers::Failover;
use crate::cluster::gate::{self, NodeGate};
use crate::cluster::machines::Machines;
use crate::cluster::notes::Notes;
use crate::cluster::peers::Peers;
use crate::cluster::reports::PeerReports;
use crate::cluster::startup::Startup;
use crate::cluster::steps::Steps;
use crate::cluster::time::Timekeeper;
use crate::cluster::timing;
use crate::copies::compare::Differing;
use crate::copies::erasure::Erasures;
use crate::copies::examination::Examinations;
use crate::copies::held::Held;
use crate::copies::marks::Marks;
use crate::copies::repair::ledger::BadBodies;
use crate::copies::scrub::Scrubs;
use crate::copies::seeds::{Seeds, giver};
use crate::copies::snapshots::Snapshots;
use crate::formation::{Formation, Own, Refusal, Stage};
use crate::host::Host;
use crate::journal::{Acknowledged, CopyOf, Event, Journal, Role};
use crate::leader::operation::Operations;
use crate::mailboxes::merge::Merges;
use crate::mailboxes::restore::Awaited;
use crate::request::admission::{Admission, Kind, Permit};
use crate::request::calls::{self, Calls, Part};
use crate::request::deadline;
use crate::request::lanes::{Lanes, Passage};
use crate::request::status::{self, Hint};
use crate::request::turns::Turns;
use crate::settings::NodeSettings;
use crate::store::Store;
use crate::store::failures::Failures;
use crate::store::watchers::Watchers;

/// A node.
pub struct Node {
    /// From its file.
    pub settings: NodeSettings,
    /// What it takes from outside.
    pub host: Arc<dyn Host>,
    /// Its disk.
    pub store: Store,
    /// Who may call what.
    pub access: Arc<Access>,
    /// What people did here, until the control log has it.
    pub outbox: Outbox,
    /// How much is let in.
    pub admission: Admission,
    /// The large commands that are being replicated.
    pub lanes: Lanes,
    /// What is counted of calls.
    pub calls: Arc<Calls>,
    /// What it says happened.
    pub journal: Arc<dyn Journal>,
    /// What the others say.
    pub reports: PeerReports,
    /// What backup agents have reported to it.
    pub backups: OwnReports,
    /// What consoles have reported about the service.
    pub consoles: Consoles,
    /// When this node did not run.
    pub absences: Absences,
    /// What the upkeep service of each machine has reported.
    pub machines: Machines,
    /// The inventories of all machines.
    pub drift: Drift,
    /// How far this start has come.
    pub startup: Startup,
    /// What it knows of the time.
    pub time: Timekeeper,
    /// Who waits for changes of mailboxes.
    pub watchers: Arc<Watchers>,
    /// When it started; milliseconds since 1970.
    pub started_at: Millis,
    /// When it started, for ages.
    pub started: Instant,
    /// Wakes the driver.
    pub wake: Arc<Notify>,
    /// It was told to stop, and hands over what it serves.
    pub leaving: AtomicBool,
    /// The node is being stopped.
    pub stopping: CancellationToken,
    /// Long operations that it carries out as the control leader.
    pub operations: Operations,
    /// The requests of operators that are in progress, by their IDs.
    pub turns: Turns,
    /// Steps of long operations that it took.
    pub steps: Steps,
    /// The raise of the DAG's version that its leader may still withdraw.
    pub(crate) tentative_raise: Mutex<TentativeRaise>,
    /// Held by the control leader during a raise, so that one that fails does not withdraw another.
    pub(crate) raising: tokio::sync::Mutex<()>,
    /// Copies that are stopped while it is decided which one their database goes on from.
    pub held: Held,
    /// Why copies of this node have failed.
    pub failed: Failures,
    /// How far it is with replacing a failed copy of the control group.
    pub control_rebuild: ControlRebuild,
    /// The sources of reforms, restores and salvages that it is reading or has read.
    pub examinations: Examinations,
    /// Copies that are given to other nodes, and those that are built here.
    pub seeds: Seeds,
    /// How far its copies were read through.
    pub scrubs: Scrubs,
    /// The message bodies that its copies cannot read.
    pub bad_bodies: BadBodies,
    /// When removed mail was erased from its copies, and what operators have asked for.
    pub erasures: Erasures,
    /// What the mailboxes here have to send.
    pub outboxes: crate::mailboxes::outgoing::Outboxes,
    /// Copies that differed when they were compared.
    pub differing: Differing,
    /// Up to when its copies surely have everything that was acknowledged.
    pub marks: Marks,
    /// How far its old copies are merged.
    pub merges: Merges,
    /// The mailboxes of a holding database that clients are waiting for.
    pub awaited: Awaited,
    /// Held while it forms the control group anew.
    pub forming: tokio::sync::Mutex<()>,
    /// Where the logs of the active copies ended, and when.
    pub paces: Mutex<HashMap<DatabaseId, Pace>>,
    /// Snapshots of its copies.
    pub snapshots: Snapshots,
    /// Failovers to this node that the control log does not tell yet.
    pub failovers: Arc<Notes<Failover>>,
    /// The directory and the mailbox databases by name, and whether they are mounted here.
    pub served: watch::Sender<BTreeMap<String, bool>>,
    stage: watch::Sender<Stage>,
    control: watch::Sender<Option<Arc<ControlState>>>,
    /// Counts the changes of `control`.
    pub(crate) publications: AtomicU64,
    member: OnceLock<Member>,
    generations: Arc<Mutex<HashMap<DatabaseId, Generation>>>,
}

/// What a node has once it belongs to a DAG.
pub struct Member {
    /// What was agreed when the DAG was formed.
    pub formation: Formation,
    /// The others.
    pub peers: Arc<Peers>,
    /// Whether its databases may serve.
    pub gate: Arc<NodeGate>,
    /// The groups of its copies.
    pub registry: Registry,
    /// The timeouts that are on its disk and in effect.
    pub(crate) timing: Mutex<Timing>,
}

impl Member {
    /// See [`crate::cluster::timing`].
    pub fn timing(&self) -> Timing {
        *self.timing.lock().expect(UNPOISONED)
    }

    /// How long leases last in this DAG.
    pub fn lease_times(&self) -> LeaseTimes {
        self.gate.times()
    }
}

/// What a proposal came to.
pub struct Answer {
    /// The machine's reply.
    pub reply: Bytes,
    /// Where the entry stands.
    pub token: Token,
}

/// A state to read from, and how new it is.
pub struct Reading {
    /// The snapshot.
    pub view: Arc<dyn StateRead>,
    /// Everything up to there is in it.
    pub token: Token,
    /// None: it is labelled as possibly old, and needs no leave to serve.
    pub confirmed: Option<(Group, Confirmed)>,
}

impl Reading {
    /// Right before the answer leaves: whether this node still serves what was read.
    pub fn still(&self) -> Result<(), Problem> {
        let Some((group, confirmed)) = &self.confirmed else { return Ok(()) };
        let still = group.still_read(confirmed);
        still.map_err(|error| status::read(&error, self.token.database, None))
    }
}

impl Node {
    /// A node on its open store. It does nothing yet.
    pub fn new(
        settings: NodeSettings,
        store: Store,
        stage: Stage,
        journal: Arc<dyn Journal>,
        host: Arc<dyn Host>,
    ) -> Self {
        Self {
            access: Arc::new(Access::open(&store)),
            outbox: Outbox::open(&store),
            drift: Drift::open(&store),
            admission: Admission::new(settings.budget.clone()),
            lanes: Lanes::default(),
            calls: Arc::new(Calls::new(settings.slow_call)),
            settings,
            journal,
            reports: PeerReports::default(),
            backups: OwnReports::default(),
            consoles: Consoles::default(),
            absences: Absences::default(),
            machines: Machines::default(),
            startup: Startup::default(),
            time: Timekeeper::open(&store, &*host),
            watchers: Arc::default(),
            started_at: host.wall(),
            started: Instant::now(),
            wake: Arc::new(Notify::new()),
            leaving: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            operations: Operations::default(),
            turns: Turns::default(),
            steps: Steps::of(&store.root),
            tentative_raise: Mutex::default(),
            raising: tokio::sync::Mutex::default(),
            held: Held::default(),
            failed: Failures::default(),
            control_rebuild: ControlRebuild::of(&store),
            examinations: Examinations::default(),
            scrubs: Scrubs::default(),
            bad_bodies: BadBodies::default(),
            erasures: Erasures::default(),
            outboxes: Default::default(),
            differing: Differing::default(),
            marks: Marks::of(&store),
            merges: Merges::default(),
            awaited: Awaited::default(),
            forming: tokio::sync::Mutex::default(),
            seeds: Seeds::default(),
            paces: Mutex::default(),
            snapshots: Snapshots::default(),
            failovers: Arc::default(),
            served: watch::Sender::default(),
            stage: watch::Sender::new(stage),
            control: watch::Sender::new(None),
            publications: AtomicU64::new(0),
            member: OnceLock::new(),
            generations: Arc::default(),
            store,
            host,
        }
    }

    /// Its number.
    pub fn id(&self) -> NodeId {
        self.settings.node
    }

    /// Whether it is the witness, by the control log.
    pub fn is_witness(&self) -> bool {
        self.control().is_some_and(|state| state.node(self.id()).is_some_and(|own| own.witness))
    }

    /// Its store.
    pub fn store_id(&self) -> StoreId {
        self.store.root.identity().store
    }

    /// This start.
    pub fn boot(&self) -> Boot {
        self.store.root.identity().boot
    }

    /// How far it is with belonging to a DAG.
    pub fn stage(&self) -> Stage {
        self.stage.borrow().clone()
    }

    /// What it has as a member.
    pub fn member(&self) -> Result<&Member, Problem> {
        self.member.get().ok_or_else(status::unprovisioned)
    }

    /// The applied control log; none where there is nothing in it yet.
    pub fn control(&self) -> Option<Arc<ControlState>> {
        self.control.borrow().clone()
    }

    /// Tells of every change of the applied control log.
    pub fn control_changes(&self) -> watch::Receiver<Option<Arc<ControlState>>> {
        self.control.subscribe()
    }

    /// Whether a copy is built anywhere, as far as this node knows.
    pub fn is_seeding(&self) -> bool {
        self.control.borrow().as_ref().is_some_and(|state| !state.seeds.is_empty())
    }

    /// Publishes the applied control log.
    pub fn publish(&self, state: ControlState) {
        self.startup.note_state();
        if !state.backups.is_empty() {
            self.journal_changes();
        }
        self.control.send_replace(Some(Arc::new(state)));
        self.publications.fetch_add(1, Ordering::Release);
    }

    /// The newest lineage.
    pub fn lineage(&self) -> Lineage {
        self.member.get().map(|member| member.peers.lineage()).unwrap_or_default()
    }

    /// A database of the DAG, if this node's control log tells of it yet.
    pub fn database(&self, id: DatabaseId) -> Option<DatabaseRecord> {
        self.control()?.database(id).cloned()
    }

    /// Since its start.
    pub fn running(&self) -> Millis {
        Millis(self.started.elapsed().as_millis() as u64)
    }

    /// What all nodes can read, by the control log as this node knows it. It may have been raised since.
    pub fn dag_version(&self) -> DagVersion {
        self.control().map_or(DagVersion::FIRST, |state| state.dag.version())
    }

    fn own(&self) -> Own {
        let listen = self.settings.listen.peers;
        let anywhere = listen.ip().is_unspecified();
        let peer_address = if anywhere { String::new() } else { listen.to_string() };
        Own { node: self.id(), store: self.store_id(), peer_address }
    }

    // --- Belonging to a DAG ---------------------------------------------------------------------

    /// Carries out a round of creation: `next` decides, and what it decides is made durable before
    /// anybody hears of it. Gives whether anything was changed.
    pub fn advance(
        self: &Arc<Self>,
        next: impl FnOnce(&Stage, &Own) -> Result<Stage, Refusal>,
    ) -> Result<bool, Refusal> {
        let mut result = Ok(false);
        self.stage.send_if_modified(|stage| {
            result = next(stage, &self.own()).and_then(|next| {
                if next == *stage {
                    return Ok(false);
                }
                next.save(&*self.store.disk, self.store.root.folder())?;
                *stage = next;
                Ok(true)
            });
            matches!(result, Ok(true))
        });
        if result == Ok(true) {
            self.join().map_err(Refusal::Disk)?;
        }
        result
    }

    /// Becomes a running member where the stage says so. Repeating it is harmless.
    pub fn join(self: &Arc<Self>) -> Result<(), String> {
        let Stage::Member(formation) = self.stage() else { return Ok(()) };
        if self.member.get().is_some() {
            return Ok(());
        }
        let root = &self.store.root;
        root.join(formation.dag()).map_err(|fault| fault.to_string())?;
        let first = formation.chain();
        if root.lineage().0.epoch < first.last().epoch {
            let saved = root.save_lineage(first.last(), links::beside(&first));
            saved.map_err(|fault| fault.to_string())?;
        }
        let (lineage, beside) = root.lineage();
        let chain = links::chain_of(lineage, &beside).map_err(|fault| fault.to_string())?;
        self.journal.set_lineage(lineage);
        let holder = Holder { node: self.id(), store: self.store_id(), boot: self.boot() };
        let timing = formation.timing();
        let times = gate::lease_times(Some(timing.control));
        let saved = Saved { chain: chain.clone(), promise: root.promise() };
        let gate = Arc::new(NodeGate::at_boot(self.clock(), holder, times, saved));
        gate.set_times(timing::lease_times(&timing));
        let own = (holder.node, holder.store, holder.boot);
        let peers = Arc::new(Peers::founded(&formation, own, chain, self.store.addresses.clone()));
        peers.tell_of_chains(gate.clone());
        let options = options(&formation, &self.settings);
        let registry = self.host.registry(options, peers.clone(), self.event_sink(), gate.clone());
        registry.serve_seeds(giver::server(self));
        self.host.accept_peers(&registry, self.stopping.clone());
        let member = Member { formation, peers, gate, registry, timing: Mutex::new(timing) };
        assert!(self.member.set(member).is_ok(), "joined once, under the stage's lock or at start");
        tracing::info!(lineage = %self.lineage(), "member of a DAG");
        self.wake.notify_one();
        Ok(())
    }

    // --- Groups ---------------------------------------------------------------------------------

    /// Remembers which incarnation a copy belongs to, before its group starts and tells events.
    pub fn note_generation(&self, database: DatabaseId, generation: Generation) {
        self.generations.lock().expect(UNPOISONED).insert(database, generation);
    }

    /// The copy of a database on this node, or where to go instead. A witness's log is no copy.
    pub fn group(&self, database: DatabaseId) -> Result<Group, Problem> {
        if self.stopping.is_cancelled() {
            return Err(status::shutting_down());
        }
        if let Some(group) = self.member()?.registry.get(database)
            && !group.spec().log_only
        {
            return Ok(group);
        }
        match self
            .failed
            .of(database)
            .filter(|_| database == DatabaseId::CONTROL || !self.is_witness())
        {
            None => Err(status::not_active(database, self.hint(database))),
            Some(reason) => {
                let error = replication::ProposeError::Failed { reason };
                Err(status::propose(&error, database, self.hint(database)))
            }
        }
    }

    /// The same, but the error for a database that does not exist is final.
    pub async fn find_group(
        &self,
        database: DatabaseId,
        deadline: Instant,
    ) -> Result<Group, Problem> {
        match self.group(database) {
            Ok(group) => Ok(group),
            Err(problem) => Err(self.without_copy(database, problem, deadline).await),
        }
    }

    /// Fails this node's copy of a database, because its files are not as they were written. Another
    /// copy takes over, and a new one is built in its place.
    pub fn fail_copy(self: &Arc<Self>, database: DatabaseId, why: &str) {
        let group = self.member().ok().and_then(|member| member.registry.get(database));
        let Some(group) = group else { return };
        let spec = group.spec();
        if !self.failed.note(database, spec.replica, why) {
            return;
        }
        tracing::error!(db = %database, why, "the copy has failed");
        let copy = CopyOf::new(database, spec.generation, spec.replica);
        self.journal.write(&Event::ReplicaFailed { copy, why });
        let node = self.clone();
        self.spawn(async move {
            let Ok(member) = node.member() else { return };
            member.registry.stop(database).await;
            node.seeds.close_source(database);
            node.close_copy(database).await;
            node.wake.notify_one();
        });
    }

    /// Where a database is active, as far as this node knows: by its own copy's leader, else by
    /// what the others said.
    pub fn hint(&self, database: DatabaseId) -> Option<Hint> {
        let member = self.member.get()?;
        let led = member.registry.get(database).and_then(|group| group.leader());
        let serves = |node: NodeId| {
            database == DatabaseId::CONTROL
                || member.peers.member(node).is_none_or(|peer| !peer.witness)
        };
        let led = led.map(|leader| leader.node).filter(|node| *node != self.id() && serves(*node));
        let node = led.or_else(|| self.reports.active(database).filter(|n| *n != self.id()))?;
        let silence = match self.reports.of(node) {
            Some(report) => (!report.is_fresh()).then(|| Millis(report.age_ms())),
            None => Some(self.running()),
        };
        // A leader whose log still arrives is alive, even if its reports do not arrive.
        let silence = silence.filter(|_| !self.hears_leader(database));
        self.endpoint(node, database).map(|endpoint| Hint { node, endpoint, silence })
    }

    /// The node to send requests for a database to, this one included. It may only be the last one known; see
    /// [`Self::current_active`].
    pub fn active_node(&self, database: DatabaseId) -> Option<NodeId> {
        let member = self.member.get()?;
        let group = member.registry.get(database);
        if group.is_some_and(|group| group.serving().is_ok()) {
            return Some(self.id());
        }
        self.hint(database).map(|hint| hint.node)
    }

    /// A node's listener for those who ask for a database: operators for the control group, front
    /// ends for all others.
    pub fn endpoint(&self, node: NodeId, database: DatabaseId) -> Option<String> {
        // A duplicate must not send its clients to the original's DAG.
        let is_original = self.store.addresses.original().is_none();
        let member = self.member.get().filter(|_| is_original)?.peers.member(node)?;
        let address = match database {
            DatabaseId::CONTROL => member.admin_address,
            _ => member.client_address,
        };
        Some(self.host.url(&address))
    }

    /// Lets a request in.
    pub fn admit(&self, database: DatabaseId, kind: Kind, bytes: u64) -> Result<Permit, Problem> {
        calls::about(database);
        let stops = kind != Kind::Read && self.store.pressure(database) == Pressure::Stop;
        let refusal = match stops {
            true => crate::request::admission::Refusal::Flushing,
            false => match self.admission.admit(database, kind, bytes) {
                Ok(permit) => return Ok(permit),
                Err(refusal) => refusal,
            },
        };
        // Whoever serves the database may have room.
        let serves = || self.group(database).is_ok_and(|group| group.serving().is_ok());
        match kind != Kind::Read && !serves() {
            true => Err(status::not_active(database, self.hint(database))),
            false => Err(status::admission(&refusal)),
        }
    }

    /// Proposes a command, and waits until it is applied.
    pub async fn propose(
        &self,
        database: DatabaseId,
        request: &str,
        command: impl Into<replication::Command>,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        self.propose_through(None, database, request, command.into(), deadline).await
    }

    /// The same, but with a passage the deadline is not shortened to one attempt.
    pub async fn propose_through(
        &self,
        passage: Option<Passage>,
        database: DatabaseId,
        request: &str,
        command: replication::Command,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        let group = self.find_group(database, deadline).await?;
        if self.store.pressure(database) == Pressure::Slow {
            calls::spend(Part::HeldBack, tokio::time::sleep(SLOW_DOWN)).await;
        }
        deadline::check(deadline)?;
        self.check_jumped(database, &group)?;
        let committed = match passage {
            None => calls::spend(Part::Commit, group.propose(command, deadline)).await,
            Some(passage) => Box::pin(passage.propose(&group, command, deadline)).await,
        };
        let committed =
            committed.map_err(|error| status::propose(&error, database, self.hint(database)))?;
        if self.journal.is_kept() {
            self.journal_answer(&group, &committed, request, deadline);
        }
        let token = Token { log_part: committed.part, ..self.token(&group, committed.at.index) };
        Ok(Answer { reply: committed.reply, token })
    }

    /// A linearizable view.
    pub async fn read(&self, database: DatabaseId, deadline: Instant) -> Result<Reading, Problem> {
        let (reading, ()) = self.read_with(database, deadline, |_, _| async {}).await?;
        Ok(reading)
    }

    /// The same, with `work` done on the view while the voters are being asked. Its result is discarded unless they
    /// confirm the read, so it must have no other effect that depends on the view being current.
    pub async fn read_with<F: Future>(
        &self,
        database: DatabaseId,
        deadline: Instant,
        work: impl FnOnce(Arc<dyn StateRead>, Token) -> F,
    ) -> Result<(Reading, F::Output), Problem> {
        let group = self.find_group(database, deadline).await?;
        let refused = |error| status::read(&error, database, self.hint(database));
        let read =
            calls::spend(Part::Confirm, group.begin_read(deadline)).await.map_err(refused)?;
        self.check_jumped(database, &group)?;
        let (view, token) = (group.view(), self.token(&group, read.at().index));
        let result = work(view.clone(), token).await;
        let confirmed =
            calls::spend(Part::Confirm, group.finish_read(read)).await.map_err(refused)?;
        Ok((Reading { view, token, confirmed: Some((group, confirmed)) }, result))
    }

    /// Where an answer belongs.
    pub fn token(&self, group: &Group, log_index: u64) -> Token {
        let spec = group.spec();
        let lineage = self.lineage();
        Token {
            database: spec.database,
            lineage,
            generation: spec.generation,
            log_index,
            log_part: 0,
        }
    }

    fn journal_answer(
        &self,
        group: &Group,
        committed: &Committed,
        request: &str,
        deadline: Instant,
    ) {
        let at = committed.at;
        let spec = group.spec();
        let Some(copy) = self.store.copy(spec.database) else { return };
        let log = copy.log();
        let left = deadline.saturating_duration_since(Instant::now());
        let unleased = || self.host.boottime_ns() + left.as_nanos() as u64;
        let leased = committed.counts_until.map(|until| until.0 * 1_000_000);
        self.journal.write(&Event::Acknowledged(Acknowledged {
            copy: CopyOf::new(spec.database, spec.generation, spec.replica),
            term: at.term,
            index: at.index,
            chain: log.chain_at(at.index).map(|chain| chain.to_string()).unwrap_or_default(),
            durable: log.bounds().durable.map_or(0, |at| at.index),
            // It was applied before it was answered.
            applied: at.index,
            request,
            deadline: leased.unwrap_or_else(unleased),
            checked: committed.checked.map(|at| at.0 * 1_000_000),
        }));
    }

    // --- Events ---------------------------------------------------------------------------------

    /// Where groups tell what happens to them: the journal, and the driver's bell.
    fn event_sink(&self) -> EventSink {
        let (journal, wake) = (self.journal.clone(), self.wake.clone());
        let generations = self.generations.clone();
        let watchers = self.watchers.clone();
        let failovers = self.failovers.clone();
        let calls = self.calls.clone();
        Arc::new(move |GroupEvent { database, replica, event }| {
            if let replication::Event::TookOver { from, term, silence, ailment } = event {
                return failovers.add(Failover {
                    database,
                    from,
                    at: Instant::now(),
                    term,
                    silence,
                    ailment,
                });
            }
            match &event {
                replication::Event::Applied { took, .. } => {
                    calls.applied.note(*took);
                    watchers.applied(database);
                }
                replication::Event::Durable { .. } | replication::Event::Voted { .. } => {}
                replication::Event::Role { role, .. } => {
                    calls.placed(database, *role == replication::Role::Leader);
                    watchers.look(database);
                }
                replication::Event::Installed { .. } => {
                    watchers.changes.replaced(database);
                    watchers.look(database);
                }
                _ => watchers.look(database),
            }
            let known = generations.lock().expect(UNPOISONED).get(&database).copied();
            let copy = CopyOf::new(database, known.unwrap_or_default(), replica);
            tell(&*journal, copy, &event);
            if matters(database, &event) {
                wake.notify_one();
            }
        })
    }
}

/// Whether the driver has to look: anything but the daily work, and every change of the control
/// group's state.
fn matters(database: DatabaseId, event: &replication::Event) -> bool {
    use replication::Event as E;
    match event {
        E::Applied { .. } => database == DatabaseId::CONTROL,
        E::Durable { .. }
        | E::Cut { .. }
        | E::Voted { .. }
        | E::LongerLog { .. }
        | E::HandsOver { .. }
        | E::TookOver { .. } => false,
        E::Role { .. }
        | E::Mounted(_)
        | E::Dismounted { .. }
        | E::Installed { .. }
        | E::Failed { .. } => true,
    }
}

fn tell(journal: &dyn Journal, copy: CopyOf, event: &replication::Event) {
    use replication::Event as E;
    match event {
        E::Role { role, term } => {
            let role = match role {
                replication::Role::Leader => Role::Leader,
                replication::Role::Candidate => Role::Candidate,
                replication::Role::Follower => Role::Follower,
                replication::Role::Learner => Role::Learner,
                replication::Role::Stopped => return,
            };
            journal.write(&Event::Role { copy, term: *term, role });
        }
        E::Voted { term, replica, committed: false } => {
            journal.write(&Event::Voted { copy, term: *term, voted_for: replica.0 });
        }
        E::Mounted(mounted) => {
            let (term, index) = (mounted.at.term, mounted.at.index);
            journal.write(&Event::Mounted { copy, term, index });
        }
        E::Dismounted { why } => journal.write(&Event::Dismounted { copy, why }),
        E::Failed { reason } => journal.write(&Event::ReplicaFailed { copy, why: reason }),
        E::Voted { committed: true, .. }
        | E::LongerLog { .. }
        | E::HandsOver { .. }
        | E::TookOver { .. }
        | E::Durable { .. }
        | E::Cut { .. }
        | E::Applied { .. }
        | E::Installed { .. } => {}
    }
}

/// What groups are run with.
fn options(formation: &Formation, settings: &NodeSettings) -> replication::Options {
    let largest = replication::MAX_COMMAND_BYTES as u64;
    // Groups count bytes in 32 bits.
    let most = u64::from(u32::MAX);
    let group_bytes = settings.budget.in_flight_per_database.0.clamp(largest, most);
    let node_bytes = settings.budget.in_flight.0.clamp(group_bytes, most);
    replication::Options {
        timeouts: timing::group_timeouts(&formation.timing()),
        node_bytes: node_bytes as usize,
        group_bytes: group_bytes as usize,
        purge: replication::Purge { awaits_retention: true, ..replication::Purge::default() },
        ..replication::Options::default()
    }
}

/// The journal's line on where a copy lies.
pub fn journal_opening(node: &Node, copy: CopyOf, path: &Path, born: Option<&'static str>) {
    let store = node.store_id().to_string();
    if let Some(why) = born {
        node.journal.write(&Event::ReplicaBorn { copy, store: store.clone(), path, why });
    }
    node.journal.write(&Event::ReplicaOpened { copy, store, path });
}

/// How much a proposal waits while the flusher is behind.
const SLOW_DOWN: std::time::Duration = std::time::Duration::from_millis(5);

const UNPOISONED: &str = "no holder of this lock panics";
