use alloc::vec;

use dag_types::pairing::{Epoch, Order as Pairing};
use dag_types::{DatabaseId, LogId, Millis, NodeId};

use super::SetPairing;
use crate::control::command::{ActivateSite, RemoveCopy};
use crate::control::{Order, Settings};
use crate::health::{Code, findings};
use crate::reform::{Verdict, has_every_entry, plan_reform, survivors};
use crate::scene::{Scene, TERM};
use crate::seed::check_removal;
use crate::site::{Fate, Ground, failover, plan_activation};

const DB1: DatabaseId = DatabaseId(16);

fn order(database: DatabaseId, number: u64, removals: Option<u64>) -> Order {
    let epoch = Epoch { term: 1, number };
    let order =
        removals.map_or(Pairing::Alone(epoch), |removals| Pairing::Paired { epoch, removals });
    Order::SetPairing(SetPairing::new(database, 1, NodeId(1), order))
}

fn paired() -> Scene {
    let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
    for copy in &mut scene.reports.copies {
        let record = scene.control.database(copy.database).unwrap();
        copy.replica = record.replica_on(copy.node).unwrap().id();
        copy.last = LogId { term: 1, index: 9 };
    }
    for database in [DatabaseId::DIRECTORY, DB1] {
        scene.done(order(database, 1, Some(0)));
    }
    scene
}

fn lose(scene: &mut Scene, nodes: &[u64]) {
    for node in nodes {
        scene.lose(*node);
        scene.node(*node).last_heard = Millis(10_000);
    }
}

fn activation() -> Order {
    Order::ActivateSite(ActivateSite {
        site: "B".into(),
        lost: vec!["A".into()],
        activation: vec![9; 16].into(),
        term: TERM,
        paired: vec![DB1.0],
        ..ActivateSite::default()
    })
}

#[test]
fn a_site_fails_over_by_default_only_if_nothing_can_be_missing() {
    let ground = |lost: &[u64], change: fn(&mut Scene)| {
        let mut scene = paired();
        lose(&mut scene, lost);
        change(&mut scene);
        failover(&scene.control, &scene.reports).map(|due| due.ground)
    };
    assert_eq!(ground(&[1, 2], |_| {}), Some(Ground::Lossless));
    assert_eq!(ground(&[1, 2], |it| it.node(1).last_heard = Millis(9_999)), None);
    assert_eq!(ground(&[1, 2], |it| it.done(order(DB1, 2, None))), None, "it has run alone");
    assert_eq!(ground(&[1, 2, 4], |_| {}), None, "the silent copy may have the last change");
    assert_eq!(ground(&[1, 2, 5], |_| {}), None, "no witness");
    assert_eq!(ground(&[3, 4], |_| {}), None, "the passive site is not needed");
    let drain = |scene: &mut Scene| {
        for node in [3, 4] {
            scene.done(Order::DrainNode(crate::control::command::NodeOrder { node }));
        }
    };
    assert_eq!(ground(&[1, 2], drain), None);
}

#[test]
fn a_lossless_failover_and_an_order_to_run_alone_exclude_each_other() {
    let mut scene = paired();
    scene.done(order(DB1, 2, None));
    assert_eq!(scene.refused(activation()), "sites-paired");

    let mut scene = paired();
    scene.done(activation());
    scene.done(order(DB1, 2, None));
    assert!(scene.control.is_paired(DB1));
}

#[test]
fn a_paired_database_is_reformed_without_loss_only_once_its_site_is_declared_lost() {
    let mut scene = paired();
    lose(&mut scene, &[1, 2]);
    let plan = plan_activation(&scene.control, (&scene.reports, Millis(5)), "B", &[]);
    assert!(matches!(plan.databases[1].fate, Fate::GoesOn(_, Verdict::Zero, _)));
    let database = scene.database("DB1");
    let left = survivors(&scene.reports, &database);
    let verdict =
        |it: &Scene| plan_reform(&it.control, &it.reports, &database, &left, None).verdict;
    assert_eq!(verdict(&scene), Verdict::Unknown);
    scene.done(activation());
    assert_eq!(verdict(&scene), Verdict::Zero);
    assert!(
        !has_every_entry((&scene.control, &scene.reports, &database), &left),
        "its counters must jump"
    );
}

#[test]
fn the_removal_of_a_copy_voids_the_pairing_and_every_earlier_order_for_it() {
    let mut scene = paired();
    scene.done(Order::RemoveCopy(RemoveCopy { database: DB1.0, node: 4, ..Default::default() }));
    assert!(!scene.control.is_paired(DB1) && scene.control.is_paired(DatabaseId::DIRECTORY));
    scene.done(order(DB1, 2, Some(0)));
    assert!(!scene.control.is_paired(DB1));
    scene.done(order(DB1, 3, Some(1)));
    assert!(scene.control.is_paired(DB1));
}

#[test]
fn the_only_current_copy_of_a_site_is_not_removed_before_those_that_are_behind() {
    let mut scene = paired();
    let stays = |scene: &Scene, node| {
        let database = scene.database("DB1");
        let checks = check_removal(&scene.control, &scene.reports, &database, NodeId(node));
        checks.iter().any(|it| it.name == "site-keeps-changes" && !it.passed)
    };
    assert!(!stays(&scene, 4));
    scene.lose(3);
    assert!(stays(&scene, 4) && !stays(&scene, 3));
}

#[test]
fn running_alone_is_a_finding_unless_an_operator_has_chosen_it() {
    let is_found =
        |it: &Scene| findings(&it.control, &it.reports).iter().any(|it| it.code == Code::RunsAlone);
    let mut scene = paired();
    assert!(!is_found(&scene));
    scene.done(order(DB1, 2, None));
    assert!(is_found(&scene));
    scene.done(Order::SetSettings(Settings { asynchronous: true, ..Settings::DEFAULT }));
    assert!(!is_found(&scene));
}

#[test]
fn responses_wait_from_the_raise_to_version_5() {
    let policy = |scene: Scene| scene.control.pairing_policy(DB1).map(|it| it.is_in_one_site);
    assert_eq!(policy(Scene::of_version(4, "A1 A2 B3 B4", &["DB1"])), None);
    assert_eq!(policy(Scene::raised_from(4, "A1 A2 B3 B4", &["DB1"])), Some(false));
    assert_eq!(policy(Scene::new("A1 A2 C3w", &["DB1"])), Some(true));
}
