use alloc::vec::Vec;

use dag_types::ReadableVersions;

use super::*;
use crate::check::refusal;
use crate::control::Order;
use crate::control::backup::{BackupRecord, NoteBackup, Progress};
use crate::control::command::RaiseVersion;
use crate::lint::drift::inventory::Inventory;
use crate::scene::{NOW, Scene, TERM};

const OLD: ReadableVersions =
    ReadableVersions { oldest: DagVersion::FIRST, newest: DagVersion::FIRST };

fn scene() -> Scene {
    Scene::of_version(1, "A1 A2 A3", &["DB1"])
}

fn fails(scene: &Scene) -> Vec<&'static str> {
    let checks = plan_raising(&scene.control, &scene.reports).checks;
    checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
}

#[test]
fn the_version_is_raised_once_every_node_runs_the_new_program() {
    let mut scene = scene();
    let plan = plan_raising(&scene.control, &scene.reports);
    assert!(plan.is_possible());
    assert_eq!((plan.from, plan.to), (DagVersion(1), ReadableVersions::OURS.newest));
    scene.node(2).reads = OLD;
    assert_eq!(fails(&scene), ["newer-program"]);
    let refused =
        refusal(&plan_raising(&scene.control, &scene.reports).checks, "the version").unwrap();
    assert!(refused.value.contains("node2") || refused.value.contains('2'), "{refused}");
}

#[test]
fn a_node_that_is_away_may_come_back_with_the_old_program() {
    let mut scene = scene();
    scene.lose(3);
    assert_eq!(fails(&scene), ["nodes-answer"]);
    let mut scene = self::scene();
    (scene.node(2).version, scene.node(2).reads) = (Default::default(), OLD);
    assert_eq!(fails(&scene), ["nodes-answer"], "it has not said what it runs");
}

#[test]
fn programs_that_are_two_releases_apart_have_no_version_in_common() {
    let mut scene = scene();
    scene.node(1).reads = ReadableVersions { oldest: DagVersion(8), newest: DagVersion(9) };
    assert!(fails(&scene).contains(&"versions-meet"));
}

#[test]
fn it_is_raised_by_itself_after_a_day_of_all_nodes() {
    let mut scene = scene();
    assert!(!is_due(&scene.control, &scene.reports));
    for node in [1, 2, 3] {
        assert!(!is_due(&scene.control, &scene.reports));
        scene.node(node).running = BY_ITSELF;
    }
    assert!(is_due(&scene.control, &scene.reports));
}

#[test]
fn a_node_of_the_last_release_keeps_every_older_dag_at_its_version() {
    let mut scene = scene();
    scene.node(2).reads = ReadableVersions { oldest: DagVersion::FIRST, newest: DagVersion(2) };
    assert_eq!(fails(&scene), ["newer-program"]);
    scene.done(Order::RaiseVersion(RaiseVersion { version: 2, term: TERM }));
    let plan = plan_raising(&scene.control, &scene.reports);
    assert_eq!((plan.from, plan.to, plan.is_possible()), (DagVersion(2), DagVersion(2), false));
    scene.node(2).reads = ReadableVersions::OURS;
    let plan = plan_raising(&scene.control, &scene.reports);
    let newest = ReadableVersions::OURS.newest;
    assert_eq!((plan.from, plan.to, plan.is_possible()), (DagVersion(2), newest, true));
}

#[test]
fn only_the_leader_that_asked_for_a_raise_withdraws_it() {
    let [first, second, third] = [1, 2, 3].map(DagVersion);
    let mut raise = TentativeRaise::default();
    assert_eq!(raise.decide(third, second, 7), third, "it was noted before this start");
    assert_eq!(raise.decide(second, third, 7), third);
    assert_eq!(raise.decide(third, third, 7), third, "a retry");
    assert_eq!(raise.decide(third, second, 8), third, "a later leader may lack the raise");
    assert_eq!(raise.decide(third, first, 7), second, "no further back than it was");
}

#[test]
fn an_old_gateway_or_agent_that_reported_within_a_day_blocks_the_raise() {
    let mut scene = Scene::of_version(1, "A1 A2 A3", &["DB1"]);
    let newest = ReadableVersions::OURS.newest.0;
    let is_possible = |scene: &Scene, ledger: &Ledger, skip: &[String]| {
        let plan = plan_raising(&scene.control, &scene.reports);
        plan.with_clients(&scene.control, &scene.reports, ledger, skip).is_possible()
    };
    let gateway = |newest_dag_version, taken_ms| {
        let gateway = "mx1".into();
        let it = Inventory { gateway, newest_dag_version, taken_ms, ..Inventory::default() };
        Ledger { inventories: alloc::vec![it], ..Ledger::default() }
    };
    scene.reports.at_ms = NOW + CLIENT_GONE.0;
    assert!(!is_possible(&scene, &gateway(0, NOW + 1), &[]));
    assert!(is_possible(&scene, &gateway(0, NOW + 1), &["newer-clients".into()]));
    assert!(is_possible(&scene, &gateway(0, NOW), &[]));
    assert!(is_possible(&scene, &gateway(newest, NOW + 1), &[]));

    let agent = |serial, newest_dag_version| BackupRecord {
        repository: "r".into(),
        progress: Some(Progress { serial, reported_ms: NOW + 1, ..Progress::default() }),
        newest_dag_version,
        ..BackupRecord::default()
    };
    scene.done(Order::NoteBackup(NoteBackup { record: agent(1, 0), only_if_known: false }));
    scene.reports.at_ms = NOW + 2;
    for (heard, expected) in [
        (alloc::vec![], false),
        (alloc::vec![agent(1, 0), agent(2, newest)], true),
        (alloc::vec![agent(3, 0), agent(2, newest)], false),
    ] {
        scene.reports.backups = heard;
        assert_eq!(is_possible(&scene, &Ledger::default(), &[]), expected);
    }
}
