use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec;

use dag_types::{Millis, NodeId};

use super::course::{self, CANCELLED, Step};
use super::journey::remainder;
use super::plan::{Evidence, RehearsalPlan, Wish, plan};
use super::probes::{Condition, Probes};
use super::watch::{
    Counts, FAILING_MS, Meter, UNPROBED_MS, UNSERVED_MS, Verdict, Watch, check_load,
};
use super::*;
use crate::control::command::{ActivateSite, BeginOperation, NodeOrder};
use crate::control::rehearsal::{BeginRehearsal, Load, REPORTS_KEPT};
use crate::control::{CreateDatabase, Operation, OperationState, Order, Outcome, StepRecord};
use crate::course::UNDO;
use crate::movement::Target;
use crate::scene::Scene;
use crate::site::{SITES, plan_activation};

const DAY: u64 = 86_400_000;

fn scene() -> Scene {
    Scene::new("A1 A2 B3 B4 C5w", &["DB1"])
}

fn probes(scene: &Scene, condition: Condition) -> Probes {
    Probes {
        gateways: BTreeMap::from([(("B".into(), "mx".into()), Condition::Good(0))]),
        databases: BTreeMap::from([(scene.database("DB1").id(), condition)]),
        ..Probes::default()
    }
}

#[test]
fn a_mail_server_that_fails_its_probe_fails_the_check() {
    let scene = scene();
    let faults = ["the mail server at mx".into()].into();
    let probes = Probes { faults, ..probes(&scene, Condition::Good(0)) };
    assert_eq!(forbidding(&planned(&scene, Level::Check, &probes, &[]).record), ["probes"]);
}

fn planned(scene: &Scene, level: Level, probes: &Probes, skip: &[&str]) -> RehearsalPlan {
    let (reports, asked) = (&scene.reports, Millis(0));
    let evidence = Evidence { reports, asked, drift: Ok(&[]), machines: &[], probes };
    let skip = skip.iter().map(ToString::to_string).collect();
    let hold_ms = if level == Level::Full { 60_000 } else { 0 };
    plan(&scene.control, evidence, &Wish { site: "B".into(), level, hold_ms, skip })
}

#[test]
fn the_check_of_drift_names_every_difference() {
    let scene = scene();
    let finding = |number| crate::lint::Finding {
        code: crate::lint::Code::SettingsDiffer,
        subject: "gateways".into(),
        node: None,
        database: None,
        found: format!("setting {number} {}", "differs ".repeat(20)),
        advice: String::new(),
    };
    let evidence = Evidence {
        reports: &scene.reports,
        asked: Millis(0),
        drift: Ok(&[1, 2, 3, 4, 5].map(finding)),
        machines: &["Postfix is not running on n4".into()],
        probes: &probes(&scene, Condition::Good(0)),
    };
    let wish = Wish { site: "B".into(), level: Level::Check, hold_ms: 0, skip: Vec::new() };
    let record = plan(&scene.control, evidence, &wish).record;
    assert_eq!(forbidding(&record), ["drift"]);
    let found = &record.checks.iter().find(|it| it.name == "drift").unwrap().found;
    assert!(["setting 1", "setting 5", "Postfix"].iter().all(|it| found.contains(it)), "{found}");
}

fn full(scene: &Scene) -> RehearsalPlan {
    planned(scene, Level::Full, &probes(scene, Condition::Good(0)), &[])
}

fn forbidding(record: &RehearsalRecord) -> Vec<&str> {
    record.checks.iter().filter(|it| it.forbids()).map(|it| it.name.as_str()).collect()
}

fn operation(request: &str, kind: OperationKind, object: &str) -> BeginOperation {
    BeginOperation {
        request_id: request.into(),
        kind: kind.into(),
        object: object.into(),
        plan: "{}".into(),
    }
}

fn begin(scene: &mut Scene) -> u64 {
    let operation = operation("rehearsal", OperationKind::Rehearse, OBJECT);
    let record = full(scene).record;
    match scene.run(Order::BeginRehearsal(BeginRehearsal { operation, record })) {
        Outcome::OperationBegun(begun) => begun.operation,
        other => panic!("{other:?}"),
    }
}

fn note(scene: &mut Scene, level: Level, conclusion: Conclusion) {
    let mut record = RehearsalRecord { level: level.into(), ..full(scene).record };
    record.end(conclusion, "so", scene.now);
    scene.done(Order::NoteRehearsal(record));
}

#[test]
fn unknown_is_no_pass_and_only_a_skip_lets_it_start() {
    let mut scene = scene();
    let concluded = |scene: &Scene, probes: &Probes| {
        let mut record = planned(scene, Level::Check, probes, &[]).record;
        record.conclude("ready", 1);
        record.conclusion()
    };
    assert_eq!(concluded(&scene, &probes(&scene, Condition::Good(0))), Conclusion::Passed);
    assert_eq!(concluded(&scene, &probes(&scene, Condition::Failing(0))), Conclusion::Failed);
    assert_eq!(concluded(&scene, &probes(&scene, Condition::Unmeasured)), Conclusion::Inconclusive);
    let no_gateway = Probes { gateways: BTreeMap::new(), ..probes(&scene, Condition::Good(0)) };
    assert_eq!(concluded(&scene, &no_gateway), Conclusion::Inconclusive);
    assert_eq!(forbidding(&planned(&scene, Level::Full, &no_gateway, &[]).record), ["probes"]);
    assert!(forbidding(&planned(&scene, Level::Full, &no_gateway, &["probes"]).record).is_empty());

    let active = scene.reports.active(scene.database("DB1").id()).unwrap();
    scene.done(Order::DrainNode(NodeOrder { node: active.0 }));
    assert_eq!(forbidding(&full(&scene).record), ["way-back"]);
    scene.lose(3);
    scene.lose(4);
    assert_eq!(forbidding(&full(&scene).record), ["activation", "moves", "way-back"]);
    let found = &full(&scene).record.checks[1].found;
    assert!(found.starts_with("directory, DB1: ") && !found.contains("node 3:"), "{found}");
}

#[test]
fn a_token_covers_the_places_and_starts_one_rehearsal() {
    let mut scene = scene();
    scene.mount("DB1", 1);
    let token = full(&scene).token;
    note(&mut scene, Level::Check, Conclusion::Passed);
    assert_eq!(full(&scene).token, token);
    scene.mount("DB1", 2);
    assert_ne!(full(&scene).token, token);
    scene.mount("DB1", 1);
    note(&mut scene, Level::Full, Conclusion::Passed);
    assert_ne!(full(&scene).token, token);
}

#[test]
fn the_canary_accepts_no_mailbox_and_is_no_part_of_an_activation() {
    let mut scene = scene();
    let order = CreateDatabase {
        request_id: "canary".into(),
        name: CANARY.into(),
        canary: true,
        ..CreateDatabase::default()
    };
    scene.run(Order::CreateDatabase(order));
    assert!(!scene.database(CANARY).accepts_mailboxes());
    let activation = plan_activation(&scene.control, (&scene.reports, Millis(0)), "B", &[]);
    assert!(activation.databases.iter().all(|it| it.name != CANARY));
}

#[test]
fn a_real_activation_ends_a_rehearsal_which_then_moves_and_writes_nothing() {
    let planned_switch = operation("real", OperationKind::ActivateSite, SITES);
    let takeover = ActivateSite {
        site: "B".into(),
        lost: vec!["A".into()],
        activation: vec![9; 16].into(),
        term: scene().term,
        plan: "{}".into(),
        paired: Vec::new(),
    };
    for real in [Order::BeginOperation(planned_switch), Order::ActivateSite(takeover)] {
        let mut scene = scene();
        let number = begin(&mut scene);
        let part = operation(&format!("op{number}-db0-there"), OperationKind::ActivateSite, SITES);
        scene.run(Order::BeginOperation(part));
        let record = running(&scene.control).expect("its own activation ends nothing").clone();
        let back = plan_activation(&scene.control, (&scene.reports, Millis(0)), "A", &[]);
        assert!(!back.is_so && back.checks.iter().all(|check| check.passed), "{back:?}");

        scene.run(real);
        assert_eq!(scene.control.running().count(), 1);
        scene.done(Order::NoteRehearsal(record));
        assert_eq!(scene.control.rehearsals[0].conclusion(), Conclusion::Superseded);
        let late = operation(&format!("op{number}-db16-1"), OperationKind::MoveSite, "database 16");
        assert_eq!(scene.refused(Order::BeginOperation(late)), "rehearsal-running");
        let operation = operation("again", OperationKind::Rehearse, OBJECT);
        let again = BeginRehearsal { operation, record: RehearsalRecord::default() };
        assert_eq!(scene.refused(Order::BeginRehearsal(again)), "operation-running");
    }
}

#[test]
fn reports_are_bounded_and_failures_never_displace_the_last_proof() {
    let mut scene = scene();
    note(&mut scene, Level::Full, Conclusion::Passed);
    for _ in 0..20 {
        note(&mut scene, Level::Check, Conclusion::Passed);
        note(&mut scene, Level::Full, Conclusion::Failed);
    }
    assert_eq!(scene.control.rehearsals.len(), 2 * REPORTS_KEPT);
    assert_eq!(last_proof(&scene.control, "B").map(|it| it.number), Some(1));
    assert_eq!(latest(&scene.control).map(|it| it.number).collect::<Vec<_>>(), [1, 40, 41]);
    assert_eq!(failures(&scene.control).count(), 1);
    note(&mut scene, Level::Check, Conclusion::Passed);
    assert_eq!(failures(&scene.control).count(), 0);
}

#[test]
fn a_failure_is_not_cleared_by_looking_away() {
    let mut scene = scene();
    let mut rehearse = |level, condition, skip: &[&str]| {
        let mut record = planned(&scene, level, &probes(&scene, condition), skip).record;
        record.conclude("ready", scene.now);
        scene.done(Order::NoteRehearsal(record));
        (failures(&scene.control).count(), last_proof(&scene.control, "B").is_some())
    };
    assert_eq!(rehearse(Level::Check, Condition::Failing(0), &[]), (1, false));
    assert_eq!(rehearse(Level::Canary, Condition::Failing(0), &["probes"]), (1, false));
    assert_eq!(rehearse(Level::Check, Condition::Unmeasured, &[]), (1, false));
    assert_eq!(rehearse(Level::Check, Condition::Good(0), &[]), (0, false));
    assert_eq!(rehearse(Level::Canary, Condition::Good(0), &["probes"]), (0, true));

    // Without a console, every check is inconclusive, and still ends a failure that it can judge.
    note(&mut scene, Level::Full, Conclusion::Failed);
    let mut record = planned(&scene, Level::Check, &Probes::default(), &[]).record;
    record.conclude("ready", scene.now);
    scene.done(Order::NoteRehearsal(record));
    assert_eq!(failures(&scene.control).count(), 0);
}

#[test]
fn the_check_is_due_daily_and_hourly_after_a_failure() {
    let mut scene = scene();
    assert_eq!(due_check(&scene.control, scene.now + DAY - 1), None);
    assert_eq!(due_check(&scene.control, scene.now + DAY), Some("B"));
    note(&mut scene, Level::Check, Conclusion::Failed);
    assert_eq!(due_check(&scene.control, scene.now + RETRY_MS), Some("B"));
    begin(&mut scene);
    assert_eq!(due_check(&scene.control, scene.now + 2 * DAY), None);
}

/// Takes the steps of an operation in which one step may fail, and which may be cancelled during one.
fn walk(level: Level, fails: Option<Step>, cancels: Option<Step>) -> (Vec<Step>, Conclusion) {
    let mut known = Operation::default();
    let mut taken = Vec::new();
    while let Some((number, step)) = course::next(level, &known) {
        let what = if step.undoes() { UNDO } else { "" }.into();
        known.steps.push(StepRecord { step: number, what, ..StepRecord::default() });
        if cancels == Some(step) {
            known.set_state(OperationState::Cancelling);
        }
        assert_eq!(course::next(level, &known), Some((number, step)), "a new leader resumes it");
        let stops = cancels == Some(step) && matches!(step, Step::Move | Step::Hold);
        let record = known.steps.last_mut().unwrap();
        record.ended_ms = 1;
        record.succeeded = fails != Some(step) && !stops;
        record.outcome = if stops { CANCELLED } else { "why" }.into();
        taken.push(step);
    }
    let mut record = RehearsalRecord { level: level.into(), ..RehearsalRecord::default() };
    course::conclude(&mut record, &known, 1);
    (taken, record.conclusion())
}

#[test]
fn every_failure_and_every_cancellation_takes_the_way_back() {
    for level in [Level::Canary, Level::Full] {
        let all = course::steps(level);
        assert_eq!(walk(level, None, None), (all.to_vec(), Conclusion::Passed));
        for (at, step) in all.iter().enumerate().filter(|(_, step)| !step.undoes()) {
            let expected = [&all[..=at], &all[3..]].concat();
            assert_eq!(walk(level, Some(*step), None), (expected.clone(), Conclusion::Failed));
            assert_eq!(walk(level, None, Some(*step)), (expected, Conclusion::Cancelled));
        }
        assert_eq!(walk(level, None, Some(Step::Return)), (all.to_vec(), Conclusion::Passed));
    }
    let (stranded, conclusion) = walk(Level::Full, Some(Step::Return), None);
    assert_eq!((stranded.last(), conclusion), (Some(&Step::Return), Conclusion::Failed));
    assert_eq!(walk(Level::Canary, Some(Step::Return), None).0.last(), Some(&Step::Remove));
}

#[test]
fn a_database_returns_to_its_node_or_else_to_its_site_and_never_by_force() {
    let mut scene = scene();
    scene.mount("DB1", 2);
    let mut homes = full(&scene).homes;
    let database = scene.database("DB1").id();
    homes.retain(|home| home.database == database);
    let left = |scene: &Scene| remainder(&scene.control, &scene.reports, &homes, true);
    assert_eq!(left(&scene), Default::default());
    scene.mount("DB1", 3);
    assert_eq!(left(&scene).moves, [(database, Target::Node(NodeId(2)))]);
    scene.lose(2);
    assert_eq!(left(&scene).moves, [(database, Target::Site("A".into()))]);
    scene.lose(1);
    assert!(left(&scene).moves.is_empty() && left(&scene).away.len() == 1);
}

#[test]
fn a_hold_needs_fresh_probes_and_returns_early_only_for_lasting_trouble() {
    let mut scene = scene();
    let record = full(&scene).record;
    scene.mount("DB1", 3);
    scene.mount("directory", 3);
    let looks = |scene: &Scene, seen: &[(u64, Condition)]| {
        let mut record = record.clone();
        let mut watch = Watch::new(1_000);
        let look = |(held_ms, condition): &(u64, Condition)| {
            let world = (&scene.control, &scene.reports);
            watch.look(&mut record, world, &probes(scene, *condition), *held_ms)
        };
        let verdicts: Vec<Verdict> = seen.iter().map(look).collect();
        (verdicts.last().cloned().unwrap(), record.interruptions)
    };
    let fresh = Condition::Good(1_000);
    let stale = Condition::Good(999);
    assert_eq!(looks(&scene, &[(0, fresh), (60_000, fresh)]), (Verdict::Done, vec![]));
    assert_eq!(looks(&scene, &[(0, stale), (60_000, stale)]).0, Verdict::Hold);
    assert!(matches!(looks(&scene, &[(0, stale), (UNPROBED_MS, stale)]).0, Verdict::Return(_)));
    let failing = Condition::Failing(2_000);
    let (verdict, brief) = looks(&scene, &[(5_000, failing), (9_000, failing), (60_000, fresh)]);
    assert_eq!((verdict, brief[0].started_ms, brief[0].duration_ms), (Verdict::Done, 4_000, 6_000));
    let lasting = looks(&scene, &[(5_000, failing), (3_000 + FAILING_MS, failing)]).0;
    assert_eq!(lasting, Verdict::Return("probes of DB1 failed for 15 s".into()));
    scene.mount("DB1", 1);
    let away = looks(&scene, &[(0, fresh), (UNSERVED_MS, fresh)]).0;
    assert_eq!(away, Verdict::Return("DB1 was not active in B for 30 s".into()));
}

#[test]
fn a_node_that_restarts_or_is_silent_leaves_a_gap_in_the_load() {
    let sample = |nodes: &[(u64, u64, u64)]| {
        let counts = |&(node, started_ms, deliveries): &(u64, u64, u64)| {
            (NodeId(node), Counts { started_ms, deliveries, ..Counts::default() })
        };
        nodes.iter().map(counts).collect()
    };
    let mut load = Load::default();
    let mut meter = Meter::default();
    meter.add(&mut load, 0, sample(&[(3, 1, 500), (4, 1, 500)]), 2);
    assert_eq!(check_load(&load, &[]).found, "it is not measured yet");
    assert_eq!(check_load(&load, &["b1".into()]).found, "the counters of b1 could not be read");
    meter.add(&mut load, 5_000, sample(&[(3, 1, 510), (4, 1, 520)]), 2);
    meter.add(&mut load, 10_000, sample(&[(3, 1, 515), (4, 2, 900)]), 2);
    meter.add(&mut load, 10_100, sample(&[(3, 1, 520)]), 2);
    assert_eq!((load.deliveries, load.measured_ms), (40, 5_000));
    assert_eq!(load.peak_deliveries_per_minute, 360);
}
