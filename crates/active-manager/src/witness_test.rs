use super::*;
use crate::control::Order;
use crate::control::command::SetSurvive;
use crate::scene::Scene;

fn scene(shape: &str) -> Scene {
    Scene::new(shape, &["DB1"])
}

fn voting(scene: &Scene) -> Vec<u64> {
    let mut nodes: Vec<u64> = scene.database("DB1").voters().map(|voter| voter.node).collect();
    nodes.sort_unstable();
    nodes
}

fn set(scene: &mut Scene, survive: Survive) {
    let databases = alloc::vec![scene.database("DB1").database];
    scene.done(Order::SetSurvive(SetSurvive { databases, survive: survive.into() }));
}

/// Carries out what is due, and gives the voters afterwards.
fn step(scene: &mut Scene) -> Vec<u64> {
    scene.reports.copies.iter_mut().for_each(|copy| copy.generation = dag_types::Generation::FIRST);
    if let Some((order, _)) = due(&scene.control, &scene.reports, &scene.database("DB1")) {
        scene.done(Order::PlaceWitness(order.clone()));
        assert_eq!(scene.refused(Order::PlaceWitness(order)), "same-record");
    }
    voting(scene)
}

#[test]
fn each_shape_has_its_voters() {
    for (shape, survive, voters) in [
        ("A1 A2 C3w", Survive::Node, &[1, 2, 3][..]),
        ("A1 A2 A3 C4w", Survive::Node, &[1, 2, 3]),
        ("A1 B2 C3w", Survive::Site, &[1, 2, 3]),
    ] {
        let mut scene = scene(shape);
        assert_eq!(
            (scene.database("DB1").survive(), &step(&mut scene)[..]),
            (survive, voters),
            "{shape}"
        );
    }
    for (shape, count) in [("A1 A2 B3 B4 C5w", 5), ("A1 A2 B3 C5w", 3)] {
        let mut scene = scene(shape);
        assert!(!step(&mut scene).contains(&5));
        set(&mut scene, Survive::Site);
        let voters = step(&mut scene);
        assert!(voters.len() == count && voters.contains(&3) && voters.contains(&5), "{voters:?}");
    }
}

#[test]
fn a_database_of_before_keeps_its_voters() {
    assert_eq!(step(&mut Scene::raised_from(1, "A1 A2 C3w", &["DB1"])), [1, 2]);
}

#[test]
fn a_full_witness_loses_its_vote_only_while_a_server_is_away() {
    let mut scene = scene("A1 A2 C3w");
    scene.mount("DB1", 1);
    scene.node(3).disk_low = true;
    assert_eq!(step(&mut scene), [1, 2, 3]);
    scene.lose(2);
    assert_eq!(step(&mut scene), [1]);
    scene.node(3).disk_low = false;
    assert_eq!(step(&mut scene), [1], "it lacks what was taken meanwhile");
    scene.hear_everything();
    assert_eq!(step(&mut scene), [1, 2, 3]);
}

#[test]
fn no_copy_votes_alone_while_a_second_one_is_level() {
    for (shape, lost, interim) in [
        ("A1 A2 B3 B4 C5w", &[3, 4][..], [1, 2, 5]),
        ("A1 A2 B3 B4 C5w", &[2, 3], [1, 4, 5]),
        ("A1 A2 B3 C5w", &[3], [1, 2, 5]),
    ] {
        let mut scene = scene(shape);
        set(&mut scene, Survive::Site);
        scene.mount("DB1", 1);
        let (all, record) = (step(&mut scene), scene.database("DB1"));
        let report_voters = |scene: &mut Scene, nodes: &[u64]| {
            let voters = record.members().filter(|it| nodes.contains(&it.node));
            let group = &mut scene.copy("DB1", 1).group;
            (group.voters, group.settled) = (voters.map(ReplicaRecord::id).collect(), true);
        };
        report_voters(&mut scene, &[1]);
        for node in lost {
            scene.copy("DB1", *node).status = dag_types::CopyStatus::Initializing;
        }
        assert_eq!(step(&mut scene), all, "the others are about to join");
        let later = Reports { at_ms: record.created_at_ms + JOINING_MS, ..scene.reports.clone() };
        let order =
            due(&scene.control, &later, &record).expect("they do not reach the active copy");
        assert_eq!(order.0.voters.len(), 3);
        lost.iter().for_each(|node| scene.lose(*node));
        report_voters(&mut scene, &all);
        assert_eq!(step(&mut scene), all, "the witness already stands in for them");
        report_voters(&mut scene, &[1]);
        assert_eq!(step(&mut scene), interim, "{shape}");
        scene.hear_everything();
        scene.mount("DB1", 1);
        assert_eq!(step(&mut scene), all, "{shape}");
    }
}

#[test]
fn the_witness_stands_in_until_the_active_site_has_a_second_copy_again() {
    let scene = scene("A1 A2 B3 B4 C5w");
    let voters = |database: &DatabaseRecord| -> Vec<u64> {
        let after = wanted(&scene.control, database, Some(NodeId(1)));
        let mut nodes: Vec<u64> = after.voters().map(|it| it.node).collect();
        nodes.sort_unstable();
        nodes
    };
    let mut database = scene.database("DB1");
    assert_eq!(voters(&database), [1, 2, 3]);
    database.replicas[1].unfit = "it was left behind".into();
    assert_eq!(voters(&database), [1, 3, 5]);
    database = wanted(&scene.control, &database, Some(NodeId(1)));
    database.replicas[1].unfit.clear();
    assert_eq!(voters(&database), [1, 2, 3]);
}

#[test]
fn a_server_stays_while_only_the_witness_has_its_mail() {
    let mut scene = scene("A1 A2 C3w");
    scene.mount("DB1", 2);
    scene.lose(2);
    scene.reports.witness_logs.iter_mut().for_each(|log| log.last = 7);
    let check = |scene: &Scene| {
        mail_is_passed_on(&scene.control, &scene.reports, [&scene.database("DB1")], NodeId(2))
    };
    assert!(check(&scene).is_some_and(|check| !check.passed));
    scene.copy("DB1", 1).last.index = 7;
    assert!(check(&scene).is_none());
}

#[test]
fn the_status_says_when_every_copy_lacks_what_the_witness_has_released() {
    let mut scene = scene("A1 A2 C3w");
    for node in [1, 2] {
        let copy = scene.copy("DB1", node);
        (copy.status, copy.last.index) = (dag_types::CopyStatus::Healthy, 6);
    }
    scene.reports.witness_logs.iter_mut().for_each(|log| log.released = 7);
    let is_said = |scene: &Scene| {
        let findings = crate::health::findings(&scene.control, &scene.reports);
        findings.iter().any(|it| it.message.starts_with("DB1 is not mounted, because every copy"))
    };
    assert!(is_said(&scene));
    scene.copy("DB1", 2).last.index = 7;
    assert!(!is_said(&scene));
}
