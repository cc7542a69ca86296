use dag_types::CopyStatus;

use super::*;
use crate::control::Order;
use crate::control::command::{RebuildControlCopy, ReformDatabase, ReformFromOldCopy};
use crate::scene::{Scene, TERM};

fn whole(node: u64) -> Remains {
    let last = LogId { term: 1, index: 50 };
    Remains { node: NodeId(node), generation: Generation::FIRST, last, ..Remains::default() }
}

#[test]
fn the_failed_copy_that_loses_least_is_salvaged() {
    let behind = Remains { last: LogId { term: 1, index: 45 }, ..whole(1) };
    for (worse, better) in [
        (Remains { lost_messages: 3, ..whole(1) }, Remains { lost_entries: 2, ..whole(2) }),
        (behind, Remains { lost_messages: 4, ..whole(2) }),
        (Remains { lost_messages: 1, ..whole(1) }, Remains { bad_bodies: 9, ..whole(2) }),
        (Remains { lost_mailboxes: 1, ..whole(1) }, Remains { lost_messages: 9, ..whole(2) }),
        (whole(1), Remains { generation: Generation(2), lost_messages: 1, ..whole(2) }),
    ] {
        assert_eq!(best(&[worse, better]), Some(&better));
    }
}

#[test]
fn a_salvage_needs_every_copy_to_have_failed_and_its_token_names_the_loss() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let plan = |scene: &Scene, remains| {
        let (state, reports, database) = (&scene.control, &scene.reports, scene.database("DB1"));
        let checks = preconditions(state, reports, &database, Some(Millis(0)));
        plan_salvage(state, reports, &database, checks, &[remains])
    };
    let is_left = |it: &Check| it.name == "no-copy-left" && !it.passed;
    for node in 1..=3 {
        assert!(plan(&scene, whole(1)).checks.iter().any(is_left));
        scene.copy("DB1", node).status = CopyStatus::Failed;
    }
    assert!(!plan(&scene, whole(1)).checks.iter().any(is_left));
    let lossy = Remains { lost_messages: 1, ..whole(1) };
    assert_ne!(plan(&scene, whole(1)).token, plan(&scene, lossy).token);
}

#[test]
fn a_salvage_and_a_new_control_copy_need_version_4_and_get_new_ids() {
    for version in [3, 4] {
        let mut scene = Scene::of_version(version, "A1 A2 A3", &["DB1"]);
        let copy_of =
            |scene: &Scene, name| scene.database(name).replica_on(NodeId(2)).cloned().unwrap();
        let (control, mail) = (copy_of(&scene, "control"), copy_of(&scene, "DB1"));
        let rebuild = RebuildControlCopy { node: 2, replica: control.replica, term: TERM };
        let reform = ReformDatabase {
            database: scene.database("DB1").database,
            generation: 1,
            node: 2,
            replica: mail.replica,
            operation: 7,
            term: TERM,
            ..ReformDatabase::default()
        };
        let salvage = ReformFromOldCopy {
            reform: Some(reform),
            generation: 1,
            replica: mail.replica,
            missed: 0,
        };
        let orders = [Order::RebuildControlCopy(rebuild.clone()), Order::SalvageDatabase(salvage)];
        if version == 3 {
            orders.into_iter().for_each(|order| assert_eq!(scene.refused(order), "dag-version"));
            continue;
        }
        let next = scene.control.next_replica;
        orders.into_iter().for_each(|order| scene.done(order));
        scene.run(Order::RebuildControlCopy(rebuild));
        let (new, salvaged) = (copy_of(&scene, "control"), copy_of(&scene, "DB1"));
        assert_eq!((new.replica, new.rebuilt, new.voter), (next, true, control.voter));
        assert_eq!((salvaged.from_replica, salvaged.salvaged), (mail.replica, true));
    }
}
