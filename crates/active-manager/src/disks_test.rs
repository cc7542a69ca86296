use dag_types::{DatabaseId, ReplicaId};

use super::*;
use crate::control::Order;
use crate::control::command::ReformDatabase;
use crate::scene::{Scene, TERM};
use crate::witness;

const DB1: DatabaseId = DatabaseId(16);

/// DB1 has been formed anew on node 3, and these nodes are down.
fn reformed(shape: &str, lost: &[u64]) -> Scene {
    let mut scene = Scene::new(shape, &["DB1"]);
    let replica = scene.database("DB1").replica_on(NodeId(3)).unwrap().replica;
    let order = ReformDatabase {
        database: DB1.0,
        generation: 1,
        node: 3,
        replica,
        term: TERM,
        ..Default::default()
    };
    scene.done(Order::ReformDatabase(ReformDatabase { operation: 1, ..order }));
    scene.hear_everything();
    scene.mount("DB1", 3);
    lost.iter().for_each(|node| scene.lose(*node));
    let database = scene.database("DB1");
    let active = scene.copy("DB1", 3);
    active.generation = database.generation();
    active.group.voters = database.voters().map(|it| it.id()).collect();
    scene
}

fn is_required(scene: &Scene) -> bool {
    scene.control.pairing_policy(DB1).unwrap().needs_two_disks
}

#[test]
fn a_consent_lasts_until_there_is_a_second_disk() {
    let mut scene = reformed("A1 A2 B3 B4", &[1, 2, 4]);
    assert!(
        is_required(&scene) && lacks_second(&scene.control, &scene.reports, &scene.database("DB1"))
    );
    scene.done(Order::AcceptOneDisk(consent(&scene.control, &scene.reports)));
    assert!(!is_required(&scene));
    assert_eq!(ended_consents(&scene.control, &scene.reports), None);
    scene.copy("DB1", 3).group.voters.push(ReplicaId(99));
    scene.done(Order::AcceptOneDisk(ended_consents(&scene.control, &scene.reports).unwrap()));
    assert!(is_required(&scene));
    assert!(consent(&scene.control, &scene.reports).databases.is_empty());
}

#[test]
fn a_lone_copy_votes_with_a_witness_that_responds_and_has_room() {
    let mut scene = reformed("A1 A2 B3 B4 C5w", &[1, 2, 4]);
    let due = |scene: &Scene| witness::due(&scene.control, &scene.reports, &scene.database("DB1"));
    scene.node(5).disk_low = true;
    assert_eq!(due(&scene), None);
    scene.node(5).disk_low = false;
    let (order, _) = due(&scene).unwrap();
    assert_eq!(order.voters, [3, 5]);
    scene.done(Order::PlaceWitness(order));
    assert_eq!(due(&scene), None);
}

#[test]
fn only_a_recovery_without_any_other_disk_includes_the_consent() {
    let includes = |lost: &[u64]| {
        let scene = reformed("A1 A2 B3 B4 C5w", lost);
        finds_no_second(&scene.control, &scene.reports, &scene.database("DB1"), NodeId(3))
    };
    assert!(includes(&[1, 2, 4, 5]) && !includes(&[1, 2, 4]) && !includes(&[1, 2, 5]));
}
