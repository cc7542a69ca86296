//! The spool: shadows, takeovers, and servers that fail at any step.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dag_types::Millis;
use mailbox::command::{CloseDatabase, QueueReport, ShadowChange, StoreShadow, UpdateQueue};
use mailbox::keys::{self, SpoolId, table};
use mailbox::query::{self, Shadow, TraceFilter};
use mailbox::records::{QueueRecord, ShadowEnvelope, ShadowRecipient};
use mailbox::response::{Outcome, Reason};
use mailbox::spool::{Action, Adoption, Observation, abandoned, decide};
use mailbox::{Command, Operation};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::salvage::salvaged;
use crate::world::*;

const N1: SpoolId = [1; 16];
const N2: SpoolId = [2; 16];
const TAKEOVER_MS: u64 = 600_000;

fn bytes(id: &SpoolId) -> Bytes {
    Bytes::copy_from_slice(id)
}

fn envelope(entry: &str, recipients: &[(&str, &str)]) -> ShadowEnvelope {
    let recipient = |(address, deferral): &(&str, &str)| ShadowRecipient {
        address: (*address).into(),
        deferral: (*deferral).into(),
        ..Default::default()
    };
    let recipients = recipients.iter().map(recipient).collect();
    ShadowEnvelope { delivery_id: entry.into(), recipients, ..Default::default() }
}

fn shadow(queue: &SpoolId, entry: &str) -> StoreShadow {
    StoreShadow {
        queue_id: bytes(queue),
        shadow_id: bytes(&keys::hash_id(entry)),
        entry: entry.into(),
        envelope: envelope(entry, &[("a@x", ""), ("b@y", "")]),
        content: content(entry),
    }
}

fn update(queue: &SpoolId) -> UpdateQueue {
    UpdateQueue { queue_id: bytes(queue), ..Default::default() }
}

fn report(queue: &SpoolId, is_protected: bool) -> UpdateQueue {
    let server = format!("n{}", queue[0]);
    let report =
        QueueReport { server, node_store: bytes(queue), is_protected, ..Default::default() };
    UpdateQueue { report: Some(report), is_heartbeat: true, ..update(queue) }
}

fn take_over(survivor: &SpoolId, dead: &SpoolId) -> UpdateQueue {
    UpdateQueue { abandoned_queue_id: bytes(dead), ..update(survivor) }
}

/// Returns whether the queue is fenced.
fn run(world: &mut World, operation: impl Into<Operation>) -> bool {
    let command = Command::new("", Millis(world.now_ms), operation.into()).traced();
    match world.apply(&command).0.outcome {
        Some(Outcome::Spooled(spooled)) => spooled.is_fenced,
        other => panic!("{other:?}"),
    }
}

fn shadows(world: &World, queue: &SpoolId) -> Vec<Shadow> {
    let mut all = Vec::new();
    let mut after = Some(Bytes::new());
    while let Some(key) = after {
        let page = query::list_shadows(&world.view, queue, &key).unwrap();
        all.extend(page.items);
        after = page.next;
    }
    all
}

fn record(world: &World, queue: &SpoolId) -> QueueRecord {
    query::list_queues(&world.view).unwrap().into_iter().find(|it| it.0 == *queue).unwrap().1
}

fn two_servers() -> World {
    let mut world = World { now_ms: 1_000, ..World::default() };
    run(&mut world, report(&N1, true));
    run(&mut world, report(&N2, true));
    world
}

#[test]
fn the_trace_follows_a_message_and_nothing_else_is_left_of_it() {
    let mut world = two_servers();
    run(&mut world, shadow(&N1, "Q1"));
    let narrowed =
        ShadowEnvelope { is_expanded: true, is_held: true, ..envelope("Q1", &[("b@y", "busy")]) };
    let change = ShadowChange {
        shadow_id: bytes(&keys::hash_id("Q1")),
        entry: "Q1".into(),
        envelope: Some(narrowed),
    };
    for _ in 0..2 {
        run(&mut world, shadow(&N1, "Q1"));
        run(&mut world, UpdateQueue { changed: vec![change.clone()], ..update(&N1) });
    }
    assert_eq!(world.reason(CloseDatabase {}), Reason::DatabaseInUse);
    run(&mut world, take_over(&N2, &N1));
    assert!(run(&mut world, shadow(&N1, "Q1")), "a late repetition changes nothing");
    let taken = shadows(&world, &N2).remove(0);
    assert!(taken.record.envelope.is_held && taken.record.entry.is_empty());
    let envelope = Some(ShadowEnvelope { is_held: false, ..taken.record.envelope });
    let release = ShadowChange { shadow_id: bytes(&taken.id), entry: "Q2".into(), envelope };
    run(&mut world, UpdateQueue { changed: vec![release], ..update(&N2) });
    for queue in [N1, N2] {
        let removed = shadows(&world, &queue).iter().map(|it| bytes(&it.id)).collect();
        assert!(!run(&mut world, UpdateQueue { removed, ..update(&queue) }));
    }

    let filter = TraceFilter { recipient: "b@y".into(), ..Default::default() };
    let events = query::search_trace(&world.view, &filter, None, 100).unwrap().0;
    let events =
        events.iter().map(|it| format!("{:?} {}", it.record.kind(), it.record.places[0].detail));
    let expected = [
        "Queued n1",
        "Deferred n1: busy",
        "Held n1",
        "TakenOver n2: from n1",
        "Queued n2: released",
        "Dequeued n2",
    ];
    assert_eq!(Vec::from_iter(events), expected);
    world.sweep_all();
    assert_eq!([table::SHADOW, table::BODY, table::BODY_RECORD].map(|it| world.rows(it)), [0; 3]);
    assert_eq!((record(&world, &N2).messages, record(&world, &N2).bytes), (0, 0));
    world.check_digest();
}

#[test]
fn a_queue_is_abandoned_only_if_the_survivor_has_watched_its_silence_or_its_node_has_left() {
    let mut world = two_servers();
    run(&mut world, shadow(&N1, "Q1"));
    let victim = |world: &World, members: &[SpoolId]| {
        let queues = query::list_queues(&world.view).unwrap();
        let is_member = |store: &[u8]| members.iter().any(|it| it == store);
        abandoned(&queues, &N2, world.now_ms, TAKEOVER_MS, is_member).copied()
    };
    assert_eq!((victim(&world, &[N1, N2]), victim(&world, &[N2])), (None, Some(N1)));
    // The spool is down for an hour, and n2 reaches it first.
    world.now_ms += 3_600_000;
    for _ in 0..=TAKEOVER_MS / 10_000 {
        assert_eq!(victim(&world, &[N1, N2]), None);
        world.now_ms += 10_000;
        run(&mut world, report(&N2, true));
    }
    assert_eq!(victim(&world, &[N1, N2]), Some(N1));
    run(&mut world, take_over(&N2, &N1));
    assert_eq!(victim(&world, &[N2]), None);
}

#[test]
fn an_unprotected_period_reaches_from_the_last_good_report_to_the_next() {
    let mut world = two_servers();
    for is_protected in [true, false, false, true, true] {
        world.now_ms += 1_000;
        run(&mut world, report(&N1, is_protected));
    }
    let periods = |world: &World| {
        Vec::from_iter(record(world, &N1).unprotected.iter().map(|it| (it.from_ms, it.until_ms)))
    };
    assert_eq!(periods(&world), [(2_000, 5_000)]);
    for round in 0..100 {
        world.now_ms += 1_000;
        run(&mut world, report(&N1, round % 2 == 1));
    }
    let periods = periods(&world);
    assert_eq!((periods.len(), periods[0].0, periods[15].1), (16, 2_000, world.now_ms));
}

#[test]
fn a_long_queue_is_listed_and_taken_over_in_parts() {
    let mut world = two_servers();
    let addresses = Vec::from_iter((0..3_000).map(|it| format!("{it:0200}@example.net")));
    let recipients = Vec::from_iter(addresses.iter().map(|it| (it.as_str(), "")));
    for entry in ["Q1", "Q2", "Q3", "Q4", "Q5"] {
        world.run(StoreShadow { envelope: envelope(entry, &recipients), ..shadow(&N1, entry) });
    }
    assert_eq!(query::list_shadows(&world.view, &N1, b"").unwrap().items.len(), 1);
    for left in [1, 0] {
        world.run(take_over(&N2, &N1));
        assert_eq!((record(&world, &N1).messages, shadows(&world, &N1).len()), (left, 5));
    }
    assert_eq!(shadows(&world, &N2).len(), 5);
}

#[test]
fn a_salvage_keeps_the_bodies_of_shadows() {
    let mut world = two_servers();
    for entry in ["Q1", "Q2"] {
        run(&mut world, shadow(&N1, entry));
    }
    let lost = keys::body_record(content("Q2").blake3[..].try_into().unwrap());
    let damage = [lost, keys::queue(&N1)].map(|key| dag_types::Write::Delete { key });
    let mut world = salvaged(&world, damage.into(), 1).0;
    world.now_ms += 365 * 86_400_000;
    world.sweep_all();
    assert_eq!((record(&world, &N1).messages, world.rows(table::BODY)), (1, 1));
    assert!(query::shadow_body(&world.view, &N1, &keys::hash_id("Q1")).unwrap().is_some());
}

/// A mail server with its queue directory.
#[derive(Clone, Default)]
struct Server {
    queue_id: SpoolId,
    /// The message of each entry.
    entries: BTreeMap<String, String>,
    marks: BTreeMap<SpoolId, String>,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Accept,
    Send,
    /// It stops after so many actions.
    Reconcile(usize),
    TakeOver,
    /// The marks are discarded, and the queue may lose its entries.
    PowerCut(bool),
    Snapshot,
    RollBack,
    Destroy,
}

#[derive(Default)]
struct Model {
    world: World,
    servers: [Server; 2],
    snapshots: [Server; 2],
    accepted: BTreeSet<String>,
    sent: Vec<String>,
    last_id: u8,
}

impl Model {
    fn new_id(&mut self) -> u8 {
        self.last_id += 1;
        self.last_id
    }

    fn step(&mut self, at: usize, step: Step) {
        let queue_id = self.servers[at].queue_id;
        match step {
            Step::Accept => {
                let entry = format!("Q{}", self.new_id());
                self.servers[at].marks.insert(keys::hash_id(&entry), entry.clone());
                self.world.run(shadow(&queue_id, &entry));
                self.servers[at].entries.insert(entry.clone(), entry.clone());
                self.accepted.insert(entry);
            }
            Step::Send if !run(&mut self.world, update(&queue_id)) => {
                self.sent.extend(self.servers[at].entries.pop_first().map(|it| it.1));
            }
            Step::Send => {}
            Step::Reconcile(actions) => self.reconcile(at, actions),
            Step::TakeOver => {
                for (other, _) in query::list_queues(&self.world.view).unwrap() {
                    self.world.run(take_over(&queue_id, &other));
                }
            }
            Step::PowerCut(loses_entries) => {
                self.servers[at].marks.clear();
                self.servers[at].entries.retain(|_, _| !loses_entries);
            }
            Step::Snapshot => self.snapshots[at] = self.servers[at].clone(),
            Step::RollBack => self.servers[at] = self.snapshots[at].clone(),
            Step::Destroy => {
                self.servers[at] = Server { queue_id: [self.new_id(); 16], ..Default::default() };
                self.snapshots[at] = self.servers[at].clone();
            }
        }
    }

    fn reconcile(&mut self, at: usize, actions: usize) {
        let queue_id = self.servers[at].queue_id;
        for shadow in shadows(&self.world, &queue_id).into_iter().take(actions) {
            let server = &mut self.servers[at];
            let mark = server.marks.get(&shadow.id).cloned();
            let entry = mark.clone().unwrap_or(shadow.record.entry);
            let is_queued = server.entries.contains_key(&entry);
            match decide(Observation {
                is_ceded: shadow.is_ceded,
                is_queued,
                was_queued: mark.is_some(),
            }) {
                Action::Follow => {
                    server.marks.insert(shadow.id, entry.clone());
                    let change =
                        ShadowChange { shadow_id: bytes(&shadow.id), entry, envelope: None };
                    self.world.run(UpdateQueue { changed: vec![change], ..update(&queue_id) });
                }
                Action::Remove => {
                    self.world
                        .run(UpdateQueue { removed: vec![bytes(&shadow.id)], ..update(&queue_id) });
                    server.marks.remove(&shadow.id);
                }
                Action::Submit => {
                    let entry = format!("R{}", self.world.index);
                    self.world.run(update(&queue_id));
                    server.entries.insert(entry.clone(), shadow.record.envelope.delivery_id);
                    server.marks.insert(shadow.id, entry);
                }
                Action::DeleteEntry => drop(server.entries.remove(&entry)),
            }
        }
    }

    /// Plays the steps, and then lets the servers work until nothing is left.
    fn play(steps: &[(usize, Step)]) -> Self {
        let mut model = Self::default();
        let start = [(0, Step::Destroy), (1, Step::Destroy)];
        for (at, step) in start.iter().chain(steps) {
            model.step(*at, *step);
        }
        model.step(0, Step::TakeOver);
        for at in (0..2).cycle().take(2 * steps.len() + 8) {
            model.step(at, Step::Reconcile(usize::MAX));
            model.step(at, Step::Send);
        }
        assert!(model.servers.iter().all(|it| it.entries.is_empty()));
        assert!(query::list_queues(&model.world.view).unwrap().iter().all(|it| it.1.messages == 0));
        assert_eq!(BTreeSet::from_iter(model.sent.iter().cloned()), model.accepted);
        model
    }
}

#[test]
fn no_failure_of_a_server_loses_a_message_or_sends_it_for_ever() {
    let faults = prop_oneof![
        Just(Step::TakeOver),
        any::<bool>().prop_map(Step::PowerCut),
        Just(Step::Snapshot),
        Just(Step::RollBack),
        Just(Step::Destroy),
    ];
    let step = prop_oneof![
        3 => Just(Step::Accept),
        2 => Just(Step::Send),
        3 => (0..4_usize).prop_map(Step::Reconcile),
        3 => faults,
    ];
    let config = Config { cases: 200, failure_persistence: None, ..Config::default() };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let steps = prop::collection::vec((0..2_usize, step), 0..40);
    let result = runner.run(&steps, |steps| {
        Model::play(&steps);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_server_that_returns_does_not_send_what_was_taken_over() {
    let steps = [Step::Accept, Step::Accept, Step::PowerCut(false)].map(|step| (1, step));
    let there_and_back =
        [(0, Step::TakeOver), (1, Step::Send), (1, Step::TakeOver), (1, Step::Send)];
    assert_eq!(Model::play(&[&steps[..], &there_and_back].concat()).sent.len(), 2);
}

#[test]
fn a_finished_shadow_outlasts_an_uncertain_round_and_every_unfinished_one() {
    let permitted = |adoption: Adoption| [false, true].map(|it| adoption.permits_removal(it));
    assert_eq!(permitted(Adoption::Complete), [true, true]);
    assert_eq!(permitted(Adoption::Uncertain), [false, true]);
    assert_eq!(permitted(Adoption::Unfinished), [false, false]);
}

#[test]
fn a_message_that_may_have_been_requeued_is_not_submitted_before_all_entries_are_examined() {
    let permitted = |adoption: Adoption| [false, true].map(|it| adoption.permits_submission(it));
    assert_eq!(permitted(Adoption::Complete), [true, true]);
    assert_eq!(permitted(Adoption::Uncertain), [true, true]);
    assert_eq!(permitted(Adoption::Unfinished), [true, false]);
}
