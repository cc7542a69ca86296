use dag_types::CopyStatus;

use super::*;
use crate::control::command::{PlaceWitness, SetSurvive};
use crate::control::{Order, Survive};
use crate::scene::Scene;
use crate::witness::wanted;

const WITNESS: NodeId = NodeId(5);

/// The directory is active in A, DB1 on this node, and the link between A and B has failed.
fn cut(active: u64) -> Scene {
    let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
    scene.done(Order::SetSurvive(SetSurvive {
        databases: [16].into(),
        survive: Survive::Site.into(),
    }));
    for name in ["directory", "DB1"] {
        let before = scene.database(name);
        let voters = wanted(&scene.control, &before, None).voters().map(|it| it.node).collect();
        let order =
            PlaceWitness { before, voters, active_site: "".into(), witness: 5, renews: true };
        scene.done(Order::PlaceWitness(order));
    }
    for (name, active) in [("directory", 1), ("DB1", active)] {
        scene.mount(name, active);
        for node in (1..=4).filter(|node| (*node <= 2) != (active <= 2)) {
            scene.copy(name, node).status = CopyStatus::DisconnectedAndHealthy;
        }
    }
    scene
}

#[test]
fn the_primary_site_is_kept_until_the_link_works_again() {
    let mut scene = cut(3);
    assert_eq!(site_to_close(&scene.control, &scene.reports, WITNESS, None), Some("B"));
    assert_eq!(site_to_close(&scene.control, &scene.reports, NodeId(1), None), None);
    scene = cut(1);
    assert_eq!(site_to_close(&scene.control, &scene.reports, WITNESS, None), None);
    assert_eq!(site_to_close(&scene.control, &scene.reports, WITNESS, Some("B")), Some("B"));
    scene.copy("DB1", 4).status = CopyStatus::Resynchronizing;
    assert_eq!(site_to_close(&scene.control, &scene.reports, WITNESS, Some("B")), None);
}

#[test]
fn the_site_that_can_serve_is_kept() {
    let mut scene = cut(3);
    scene.lose(2);
    assert_eq!(site_to_close(&scene.control, &scene.reports, WITNESS, None), Some("A"));
}
