//! One run of a schedule, from the first tick to the verdict.
//!
//! The phases: *setup* makes the groups and mailboxes; *before*, the clients work undisturbed;
//! *faults*, they work while the schedule's faults come and go; then everything is healed and must
//! become well; *after*, they work again; at last every mailbox is read and all copies are compared
//! at one mark. What was asked, answered and journalled is judged by `history`.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use dag_node::store::machine::View;
use dag_types::DatabaseId;
use history::event::{CopyDigest, ExpectedCopies, Phase, Run};
use history::{History, Report, Verdict, judge};
use mailbox::command::CreateMailbox;
use mailbox::query;
use replication::Group;
use storage::state::gaps::GapView;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::calls::AdminClient;
use crate::faults::UnderWay;
use crate::heal::{databases, heal, is_level, repeat, standing};
use crate::index_check::{self, INDEX_HELPED, query_for};
use crate::nemesis::{FAULTS_MIN, Planned};
use crate::operator::{self, MOVE_BLOCK_MS};
use crate::panics;
use crate::schedule::{Schedule, TICK_MS};
use crate::seeds::Counts;
use crate::server::Request;
use crate::shape::{DATA_NODES, LAST_DATABASE, NODES, copies_of, mailbox_databases, name_of};
use crate::work::{Client, address, mailbox_id};
use crate::world::{World, lock};
use crate::{bad_bodies, gates, witness};

/// How long something may take that a run needs before its first fault.
const MAKE: Duration = Duration::from_secs(50);
/// Between two snapshots of a database that are taken by schedule.
const SNAPSHOT_EVERY_MS: u64 = 20_000;

/// What came of a run.
pub struct Outcome {
    /// Hash of everything that happened.
    pub trace: u64,
    /// The trace as text, where it was asked for.
    pub trace_text: Option<String>,
    /// What the clients and the nodes said.
    pub history: History,
    /// The verdicts; `None` where the run did not come to its end.
    pub report: Option<Report>,
    /// Rules of this crate that were broken, and panics.
    pub findings: Vec<String>,
    /// Virtual milliseconds.
    pub simulated_ms: u64,
    /// Faults that happened.
    pub faults: usize,
    /// Gates that a running node closed while faults came and went, because its lease ended or it had
    /// slept, and gates that opened.
    pub gates: (u64, u64),
    /// Long operations that were carried through, by their kind.
    pub done: BTreeMap<String, u64>,
    /// How copies that were built from others fared.
    pub seeds: Counts,
}

impl Outcome {
    /// Whether nothing was found and every rule held.
    pub fn is_good(&self) -> bool {
        self.findings.is_empty() && self.report.as_ref().is_some_and(Report::is_good)
    }

    /// Whether every rule held and yet the run proves too little: faults that it was to have did not
    /// happen, because others had taken away what they needed (V1).
    pub fn proves_too_little(&self) -> bool {
        let held = self.report.as_ref().is_some_and(Report::is_good);
        let short = |finding: &String| finding.starts_with("V1: ");
        held && !self.findings.is_empty() && self.findings.iter().all(short)
    }

    /// What was found, in a line for each.
    pub fn words(&self) -> Vec<String> {
        let mut words = self.findings.clone();
        for (rule, verdict) in self.report.iter().flat_map(|report| &report.verdicts) {
            match verdict {
                Verdict::Violated(violation) => {
                    words.push(format!("{rule}: {}", violation.message))
                }
                Verdict::Unknown(why) => words.push(format!("{rule} unknown: {why}")),
                Verdict::Held(_) | Verdict::NotPromised(_) => {}
            }
        }
        words
    }

    /// The first finding, cut to what stays the same from run to run: its rule.
    pub fn kind(&self) -> Option<String> {
        let words = self.words();
        let first = words.first()?;
        Some(first.split([':', ' ']).next().unwrap_or_default().to_owned())
    }
}

/// Runs a schedule.
pub fn run(schedule: &Schedule, keep_trace: bool) -> Outcome {
    let mut world = World::new(schedule, keep_trace);
    let mut record = Record::default();
    let ended = catch_unwind(AssertUnwindSafe(|| phases(&mut world, &mut record)));
    if ended.is_err() {
        let what = panics::take().unwrap_or_else(|| "without words".to_owned());
        world.findings.push(format!("P1: a task panicked: {what}"));
        // Its runtimes are in no order any more; what was recorded is all there is.
    }
    let broken = broken_answers(&world);
    world.findings.extend(broken);
    let history = record.history(&mut world, schedule);
    let complete = ended.is_ok_and(|complete| complete);
    let report = complete.then(|| judge(&history));
    let (trace, trace_text) = (world.trace.hash(), world.trace.text());
    if world.damaged_body_files > 0 {
        world.operations.done.insert("BodyFileDamaged".to_owned(), world.damaged_body_files);
    }
    let outcome = Outcome {
        trace,
        trace_text,
        history,
        report,
        findings: std::mem::take(&mut world.findings),
        simulated_ms: world.now_ms,
        faults: record.under_way.happened.len(),
        gates: (world.gates.lapsed, world.gates.opened),
        done: std::mem::take(&mut world.operations.done),
        seeds: world.seeds.counts,
    };
    // A node that panicked may panic again while it is taken apart.
    let _ = catch_unwind(AssertUnwindSafe(|| world.end()));
    let _ = catch_unwind(AssertUnwindSafe(|| drop(world)));
    let _ = panics::take();
    outcome
}

/// What a run gathers beside the world.
#[derive(Default)]
struct Record {
    under_way: UnderWay,
    phases: Vec<(u64, Phase)>,
    digests: Vec<CopyDigest>,
}

/// True where the run came to its end.
fn phases(world: &mut World, record: &mut Record) -> bool {
    if !setup(world) {
        return false;
    }
    for database in mailbox_databases() {
        start_clients(world, database);
    }
    record.phases.push((world.now_ns(), Phase::Before));
    world.advance(world.schedule.before_ms);
    record.phases.push((world.now_ns(), Phase::Faults));
    if !witness::play(world, &mut record.under_way) {
        return false;
    }
    faults(world, record);
    record.under_way.end(world);
    if !heal(world) || !operator::all_over(world) {
        return false;
    }
    demand_gates(world);
    demand_seeds(world);
    record.phases.push((world.now_ns(), Phase::After));
    world.advance(5_000);
    world.work.going.store(false, Ordering::Relaxed);
    world.until(20_000, |world| world.work.open.load(Ordering::Relaxed) == 0);
    world.check_snapshots();
    // Damage that nobody had read before may show as late as this, and a failed log of an idle copy only when the
    // mark is written.
    let mut compare = |world: &mut World, mark| {
        (world.failed.is_empty() || heal(world)) && compare_copies(world, record, mark)
    };
    let is_complete = read_everything(world)
        && compare(world, 1)
        && (world.failed.is_empty() || compare(world, 2));
    if is_complete {
        demand_whole_bodies(world);
        compare_searches(world);
    }
    is_complete
}

/// Schedules harm one disk, so no body may stay bad.
fn demand_whole_bodies(world: &mut World) {
    bad_bodies::await_repairs(world);
    for (id, database) in (1..=NODES).flat_map(|id| mailbox_databases().map(move |it| (id, it))) {
        let lost = world.nodes[&id].running().map_or(0, |it| it.bad_bodies.summary(database).lost);
        if lost > 0 {
            world.find(format!("B1: node {id} has lost {lost} bodies of database {database}"));
        }
    }
}

/// Whatever the faults have done to the copies' indexes, their searches agree with the scan.
fn compare_searches(world: &mut World) {
    // Some of the keys in the headers have this, and the longer bodies have the other.
    let queries = [Condition::Text("7".into()), Condition::Body("x".repeat(200))].map(query_for);
    for database in mailbox_databases() {
        let place = (database, mailbox_id(database, 1));
        for node in 1..=DATA_NODES {
            // A harmed disk may have left a corrupt body in a passive copy, which is not the index's doing.
            let compared = index_check::compare(world, node, place, &queries).unwrap_or_default();
            let helped = compared.iter().filter(|it| it.indexed.read < it.scanned.read).count();
            *world.operations.done.entry(INDEX_HELPED.to_owned()).or_default() += helped as u64;
        }
    }
}

/// Starts all nodes, and makes the databases and their mailboxes; false where that fails.
pub fn setup(world: &mut World) -> bool {
    world.schedule.weather.founders().for_each(|id| world.start(id));
    let open = world.until(60_000, |world| {
        (1..=DATA_NODES).all(|id| world.gate_is_open(id)) && world.control().is_some()
    });
    if !open {
        let how = gates::standing(world);
        world.find(format!("S1: the DAG does not come up, or its gates do not open: {how}"));
        return false;
    }
    make_databases(world) && make_mailboxes(world)
}

/// Makes the databases, one after the other, as `dagctl` does.
fn make_databases(world: &mut World) -> bool {
    let (calls, (done, made)) = (world.calls.clone(), oneshot::channel());
    let weather = world.schedule.weather.clone();
    world.spawn_client(async move {
        let change = api::ChangeSettingsRequest {
            move_block_ms: Some(MOVE_BLOCK_MS),
            snapshot_every_ms: Some(SNAPSHOT_EVERY_MS),
            asynchronous: Some(weather.is_asynchronous),
            add_hook: Some(api::Hook {
                event: "database-moved".to_owned(),
                program: "tell".to_owned(),
                timeout_ms: 0,
            }),
            ..api::ChangeSettingsRequest::default()
        };
        let ask = |mut leader: AdminClient| {
            let change = change.clone();
            async move { leader.change_settings(change).await }
        };
        let mut all = calls.at_leader(MAKE, ask).await.is_ok();
        for database in mailbox_databases() {
            let create = api::CreateDatabaseRequest {
                skip: vec![active_manager::both_sites::BOTH_SITES.into()],
                holding: false,
                reason: String::new(),
                survive: if weather.witness_votes && database.0 != LAST_DATABASE {
                    api::Survive::Site.into()
                } else {
                    0
                },
                name: name_of(database),
                copy_nodes: copies_of(database, &weather),
                request_id: format!("create-{database}"),
            };
            let ask = |mut leader: AdminClient| {
                let create = create.clone();
                async move { leader.create_database(create).await }
            };
            all &= calls.at_leader(MAKE, ask).await.is_ok();
        }
        let _ = done.send(all);
    });
    let mut made = Waiting { done: made, result: None };
    let is_up = |world: &World| databases(world).all(|database| is_level(world, database));
    let up = world.until(60_000, |_| made.try_is_done()) && world.until(60_000, is_up);
    if !up {
        let how: Vec<String> = databases(world).map(|database| standing(world, database)).collect();
        world.find(format!("S2: the databases are not made: {}", how.join("; ")));
    }
    up
}

fn make_mailboxes(world: &mut World) -> bool {
    let mut waiting = Vec::new();
    for database in mailbox_databases() {
        for number in 1..=world.schedule.weather.mailboxes {
            let mailbox = mailbox_id(database, number);
            let operation = CreateMailbox::new(mailbox, vec![address(mailbox)]).into();
            let request_id = format!("create-{database}-{number}");
            waiting.push(insist(
                world,
                Request::Write { database, request_id, operation: Box::new(operation) },
            ));
        }
    }
    let done = world.until(60_000, |_| waiting.iter_mut().all(|waiting| waiting.try_is_done()));
    if !done {
        world.find("S3: the mailboxes are not made".to_owned());
    }
    done
}

/// Whether a task among the clients has ended, and how.
pub(crate) struct Waiting {
    done: oneshot::Receiver<bool>,
    result: Option<bool>,
}

impl Waiting {
    pub(crate) fn try_is_done(&mut self) -> bool {
        if self.result.is_none() {
            self.result = self.done.try_recv().ok();
        }
        self.result == Some(true)
    }
}

pub(crate) fn insist(world: &World, request: Request) -> Waiting {
    let (done, waiting) = oneshot::channel();
    let work = world.work.clone();
    world.spawn_client(async move {
        let _ = done.send(work.insist(request, MAKE).await);
    });
    Waiting { done: waiting, result: None }
}

fn start_clients(world: &World, database: DatabaseId) {
    let weather = &world.schedule.weather;
    for number in 1..=weather.clients {
        let name = format!("c{database}-{number}");
        let dice = world.dice(&name);
        let (mailboxes, think_ms) = (weather.mailboxes, weather.think_ms);
        let client = Client::new(world.work.clone(), dice, database, mailboxes, think_ms, name);
        world.spawn_client(client.run());
    }
}

fn faults(world: &mut World, record: &mut Record) {
    world.gates.count_from_here();
    let mut planned = world.schedule.faults.clone();
    planned.sort_by_key(|planned| planned.at_ms);
    let mut next = 0;
    let mut asked = world.schedule.asked.clone();
    for ms in (0..world.schedule.faults_ms).step_by(TICK_MS as usize) {
        let due = planned[next..].iter().take_while(|planned| planned.at_ms <= ms).count();
        let due: Vec<Planned> = planned[next..next + due].to_vec();
        next += due.len();
        record.under_way.step(world, &due);
        for asked in asked.extract_if(.., |asked| asked.at_ms <= ms) {
            world.ask_for(&asked);
        }
        world.tick();
    }
    let happened = record.under_way.happened.len();
    if happened < FAULTS_MIN.min(planned.len()) {
        world.find(format!("V1: only {happened} faults of {} happened", planned.len()));
    }
}

/// A run that cuts a node off for longer than a lease must have seen gates close and open.
fn demand_gates(world: &mut World) {
    let (closed, opened) = (world.gates.closed, world.gates.opened);
    if world.schedule.outlasts_a_lease() && (closed == 0 || opened == 0) {
        world.find(format!("V1: {closed} gates closed under faults and {opened} opened"));
    }
}

/// A run that is to build copies must have built one.
fn demand_seeds(world: &mut World) {
    world.check_voters();
    let counts = world.seed_counts();
    world.seeds.counts = counts;
    if world.schedule.seeds() && counts.finished == 0 {
        world.find(format!("V1: {} seeds were begun and none was finished", counts.begun));
    }
}

fn read_everything(world: &mut World) -> bool {
    let mut waiting = Vec::new();
    for database in mailbox_databases() {
        let name = format!("r{database}");
        let mailboxes = world.schedule.weather.mailboxes;
        let dice = world.dice(&name);
        let reader = Client::new(world.work.clone(), dice, database, mailboxes, 10, name);
        let (done, result) = oneshot::channel();
        world.spawn_client(async move {
            let _ = done.send(reader.read_all(Duration::from_secs(60)).await);
        });
        waiting.push(Waiting { done: result, result: None });
    }
    let read = world.until(80_000, |_| waiting.iter_mut().all(Waiting::try_is_done));
    if !read {
        world.find("L4: mailboxes cannot be read after healing".to_owned());
    }
    read
}

fn compare_copies(world: &mut World, record: &mut Record, mark: u64) -> bool {
    record.digests.clear();
    let all: Vec<DatabaseId> = databases(world).collect();
    all.into_iter().all(|database| {
        let marked = repeat(world, database, |group| async move {
            group.mark_digest(mark, Instant::now() + Duration::from_secs(10)).await.is_ok()
        });
        let level = marked && world.until(50_000, |world| is_level(world, database));
        if !level {
            let how = standing(world, database);
            world.find(format!("L5: database {database} takes no digest mark: {how}"));
        }
        collect_digests(world, record, database, mark);
        level
    })
}

fn collect_digests(world: &mut World, record: &mut Record, database: DatabaseId, mark: u64) {
    let groups: Vec<(u64, Group)> =
        world.nodes.values().filter_map(|node| Some((node.id, node.group(database)?))).collect();
    for (node, group) in groups.into_iter().filter(|(_, group)| !group.spec().log_only) {
        check_digest(world, node, &group);
        let marks = group.digest_marks().unwrap_or_default();
        record.digests.extend(marks.into_iter().filter(|at| at.mark == mark).map(|at| {
            CopyDigest {
                database: database.0,
                replica: group.replica().0,
                node,
                index: at.at.index,
                digest: at.digest.iter().map(|byte| format!("{byte:02x}")).collect(),
            }
        }));
    }
}

/// The digest that is kept with every command is that of the rows.
pub(crate) fn check_digest(world: &mut World, node: u64, group: &Group) {
    let (database, view) = (group.spec().database, GapView(group.view()));
    if database < DatabaseId::FIRST_MAILBOX_DATABASE {
        return;
    }
    let kept = query::database_digest(&View(&view)).ok();
    if kept.is_none() || kept != query::recompute_digest(&View(&view)).ok() {
        world.find(format!(
            "A2: node {node} database {database}: its digest is not that of its rows"
        ));
    }
}

impl Record {
    fn history(&mut self, world: &mut World, schedule: &Schedule) -> History {
        let state = world.control();
        let records = state.iter().flat_map(|state| &state.databases);
        let copies = records.map(|record| ExpectedCopies {
            database: record.database,
            copies: record.replicas.len(),
        });
        let run = Run {
            reproduce: format!("sim run --seed {} --count 1", schedule.seed),
            promised_faults: promised(schedule),
            acknowledged_min: 3,
            copies: copies.collect(),
            gated: true,
            rejected_activations: Vec::new(),
        };
        let mut journal = std::mem::take(&mut world.journal);
        journal.sort_by_key(|entry| entry.at);
        History {
            run,
            operations: std::mem::take(&mut *world.work.operations()),
            faults: self.under_way.happened.clone(),
            phases: std::mem::take(&mut self.phases),
            digests: std::mem::take(&mut self.digests),
            journal,
        }
    }
}

/// The faults without which the run proves nothing.
fn promised(schedule: &Schedule) -> Vec<String> {
    let planned = schedule.faults.iter().filter(|planned| planned.fault.always_happens());
    let kinds: BTreeSet<&str> = planned.map(|planned| planned.fault.kind()).collect();
    kinds.into_iter().map(str::to_owned).collect()
}

/// What answers could not be, and were, are findings too.
fn broken_answers(world: &World) -> Vec<String> {
    lock(&world.work.broken).iter().map(|what| format!("A1: {what}")).collect()
}
