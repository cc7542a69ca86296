use alloc::string::String;
use alloc::vec;

use dag_types::{CopyStatus, Generation, LogId, Millis, NodeId, ReplicaId};

use super::{OldCopy, OldCopyReport, last_resort, missed_generations, whole_until};
use crate::control::command::{ActivateSite, ReformDatabase, ReformFromOldCopy};
use crate::control::{LinkKind, Order};
use crate::reform::{Verdict, plan_reform, survivors};
use crate::scene::{Scene, TERM};
use crate::site::{Fate, failover, plan_activation};

fn reform_on(scene: &Scene, node: u64) -> ReformDatabase {
    let database = scene.database("DB1");
    ReformDatabase {
        database: database.database,
        generation: database.generation,
        node,
        replica: database.replica_on(NodeId(node)).unwrap().replica,
        operation: node,
        term: TERM,
        ..ReformDatabase::default()
    }
}

fn old(replica: u64, index: u64) -> OldCopy {
    let (generation, replica) = (Generation::FIRST, ReplicaId(replica));
    OldCopy { generation, replica, last: LogId { term: 1, index }, whole: Some(Millis(500)) }
}

/// DB1 went on in site B. Site A is back and is being seeded when B is lost.
fn scene() -> Scene {
    after_second_loss(Scene::new("A1 A2 B3 B4 C5w", &["DB1"]))
}

fn after_second_loss(mut scene: Scene) -> Scene {
    scene.done(Order::ActivateSite(ActivateSite {
        site: "B".into(),
        lost: vec!["A".into()],
        activation: vec![9; 16].into(),
        term: TERM,
        ..ActivateSite::default()
    }));
    scene.done(Order::ReformDatabase(reform_on(&scene, 3)));
    scene.hear_everything();
    for node in [1, 2] {
        let copy = scene.copy("DB1", node);
        (copy.status, copy.old) = (CopyStatus::Seeding, OldCopyReport::Found(old(node, node)));
        scene.lose(node + 2);
    }
    scene
}

fn chosen(scene: &Scene) -> Option<u64> {
    last_resort(&scene.control, &scene.reports, &scene.database("DB1")).map(|(node, _)| node.0)
}

#[test]
fn an_old_copy_is_used_only_when_no_current_copy_can_be_left() {
    let mut scene = scene();
    assert_eq!(chosen(&scene), Some(2), "its log ends last");
    scene.node(3).reachable = true;
    for status in [CopyStatus::Initializing, CopyStatus::Suspended, CopyStatus::Healthy] {
        scene.copy("DB1", 3).status = status;
        assert_eq!(chosen(&scene), None, "{status:?}");
    }
    scene.copy("DB1", 3).status = CopyStatus::Failed;
    assert_eq!(chosen(&scene), Some(2));
    scene.copy("DB1", 2).old = OldCopyReport::Pending;
    assert_eq!(chosen(&scene), None, "the better copy may be about to be reported");
    scene.lose(2);
    assert_eq!(chosen(&scene), Some(1));
}

#[test]
fn only_an_operator_activates_a_site_with_old_copies() {
    let mut scene = scene();
    let plan =
        |scene: &Scene| plan_activation(&scene.control, (&scene.reports, Millis(5)), "A", &[]);
    let before = plan(&scene);
    assert_eq!(before.databases[1].fate, Fate::FromOldCopy(NodeId(2), Some(Millis(500))));
    scene.control.sites.iter_mut().for_each(|site| site.started = true);
    scene.control.settings.site_failover_ms = 10_000;
    for node in [3, 4] {
        scene.node(node).last_heard = Millis(60_000);
    }
    assert_eq!(failover(&scene.control, &scene.reports), None);
    scene.lose(2);
    assert_ne!(plan(&scene).token, before.token, "another copy is another loss");
}

#[test]
fn the_stated_time_is_not_later_than_an_unfenced_activation() {
    let mut scene = scene();
    scene.control.lineage[1].at_ms = 300;
    assert_eq!(whole_until(&scene.control, &old(1, 1)), Some(Millis(500)));
    scene.control.lineage[1].kind = LinkKind::ActivateUnfenced.into();
    assert_eq!(whole_until(&scene.control, &old(1, 1)), Some(Millis(300)));
    let rejected = OldCopy { generation: Generation(20_101), ..old(1, 1) };
    assert_eq!(whole_until(&scene.control, &rejected), None);
    scene.control.lineage[1].at_ms = 0;
    assert_eq!(whole_until(&scene.control, &old(1, 1)), None);
}

#[test]
fn every_later_generation_is_counted() {
    let mut scene = scene();
    let missed = |scene: &Scene| {
        missed_generations(&scene.control, &scene.database("DB1"), old(1, 1).generation)
    };
    assert_eq!(missed(&scene), 2);
    scene.done(Order::ReformDatabase(ReformDatabase { operation: 9, ..reform_on(&scene, 3) }));
    assert_eq!(missed(&scene), 3);
}

#[test]
fn the_next_generation_is_made_of_the_old_copy_and_every_node_merges() {
    let mut scene = scene();
    let id = scene.database("DB1").id();
    assert!(scene.control.keeps_old_copies(NodeId(2), id));
    assert!(!scene.control.keeps_old_copies(NodeId(3), id));
    let reform = ReformDatabase { missing_after_ms: Some(500), ..reform_on(&scene, 2) };
    let order = |generation| {
        let reform = Some(reform.clone());
        Order::ReformFromOldCopy(ReformFromOldCopy { reform, generation, replica: 7, missed: 2 })
    };
    let mut older = after_second_loss(Scene::of_version(2, "A1 A2 B3 B4 C5w", &["DB1"]));
    assert_eq!(older.refused(order(1)), "dag-version");
    assert_eq!(scene.refused(order(u32::MAX)), "old-copy");
    assert_eq!(scene.refused(Order::ReformDatabase(reform.clone())), "survivor");
    scene.done(order(1));
    let database = scene.database("DB1");
    for copy in &database.replicas {
        let origin = (copy.from_generation, copy.from_replica);
        let expected = if copy.node == 2 { (1, 7) } else { (0, 0) };
        assert_eq!((origin, copy.left_behind), (expected, copy.node != 2));
    }
    assert_eq!(database.abandoned_generations, 2);
    assert_eq!(scene.control.pending_merges().count(), 4);
    assert_eq!(scene.control.open_losses(id).last().map(|loss| loss.after_ms), Some(500));
}

#[test]
fn a_copy_that_is_being_seeded_does_not_block_a_reform_from_one_that_is_in_place() {
    let mut scene = scene();
    let id = scene.database("DB1").id();
    let record = scene.control.databases.iter_mut().find(|it| it.id() == id).unwrap();
    let joining = record.replicas.iter_mut().find(|copy| copy.node == 1).unwrap();
    (joining.left_behind, joining.unfit) = (false, String::new());
    let replica = joining.id();
    let copy = scene.copy("DB1", 1);
    (copy.replica, copy.last) = (replica, LogId { term: 7, index: 9 });
    assert_eq!(chosen(&scene), None);
    let database = scene.database("DB1");
    let left = survivors(&scene.reports, &database);
    let found = plan_reform(&scene.control, &scene.reports, &database, &left, Some(Millis(0)));
    assert!(found.is_possible(), "{:?}", found.checks);
    assert_eq!((found.best.unwrap().node, found.verdict), (NodeId(1), Verdict::Unknown));
}
