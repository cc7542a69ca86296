use alloc::vec::Vec;

use dag_types::CopyStatus;

use super::*;
use crate::scene::Scene;

const FROM: SnapshotPlace = SnapshotPlace { node: NodeId(2), snapshot: 77 };

fn planned(scene: &Scene, from: SnapshotPlace) -> Reform {
    let database = scene.database("DB1");
    plan_restore(&scene.control, &scene.reports, &database, Some(Millis(0)), from)
}

fn fails(scene: &Scene, from: SnapshotPlace) -> Vec<&'static str> {
    let plan = planned(scene, from);
    plan.checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
}

/// Node 1 is silent, and of the others these copies have failed.
fn scene(failed: &[u64]) -> Scene {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    scene.lose(1);
    for copy in &mut scene.reports.copies {
        if failed.contains(&copy.node.0) {
            copy.status = CopyStatus::Failed;
        }
    }
    scene
}

#[test]
fn a_database_goes_on_from_a_snapshot_only_where_every_copy_that_answers_has_failed() {
    let all = scene(&[2, 3]);
    assert_eq!(fails(&all, FROM), [] as [&str; 0]);
    let reason = planned(&all, FROM).reason;
    assert!(reason.contains("start that node first") && planned(&all, FROM).merges, "{reason}");
    assert!(fails(&scene(&[2]), FROM).contains(&"no-copy-left"));
}

#[test]
fn a_copy_that_has_received_nothing_prevents_no_recovery() {
    let mut scene = scene(&[2]);
    let database = scene.database("DB1");
    let copy = scene.copy("DB1", 3);
    copy.replica = database.replica_on(NodeId(3)).unwrap().id();
    (copy.status, copy.last) = (CopyStatus::DisconnectedAndHealthy, Default::default());
    assert_eq!(fails(&scene, FROM), [] as [&str; 0]);
    assert_eq!(reform::missing(&scene.control, &scene.reports, &database, &[]), [NodeId(1)]);
    scene.copy("DB1", 3).last = dag_types::LogId { term: 1, index: 1 };
    assert_eq!(fails(&scene, FROM), ["no-copy-left"]);
}

#[test]
fn the_node_of_the_snapshot_has_a_copy_of_the_database() {
    let elsewhere = SnapshotPlace { node: NodeId(9), ..FROM };
    assert!(fails(&scene(&[2, 3]), elsewhere).contains(&"snapshot-node"));
}

#[test]
fn a_plan_for_another_snapshot_has_another_token() {
    let token = |from| planned(&scene(&[2, 3]), from).token;
    assert_eq!(token(FROM), token(FROM));
    assert_ne!(token(FROM), token(SnapshotPlace { snapshot: 78, ..FROM }));
}

#[test]
fn a_database_is_fenced_only_when_no_copy_can_still_acknowledge_mail() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let failing = |scene: &Scene, wait| -> Vec<&str> {
        let checks = plan_fence(&scene.control, &scene.reports, &scene.database("DB1"), wait);
        checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
    };
    assert_eq!(failing(&scene, None), ["not-mounted", "no-copy-left"]);
    scene.lose(1);
    scene.lose(2);
    assert_eq!(failing(&scene, Some(Millis(0))), ["no-copy-left"]);
    scene.copy("DB1", 3).status = dag_types::CopyStatus::Failed;
    for wait in [None, Some(Millis(1))] {
        assert_eq!(failing(&scene, wait), ["takeover-wait"]);
    }
    assert!(failing(&scene, Some(Millis(0))).is_empty());
}
