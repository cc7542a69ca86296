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
fn a_salvage_needs_every_copy_to_be_accounted_for_and_its_token_names_the_loss() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let plan = |scene: &Scene, remains| {
        let (state, reports, database) = (&scene.control, &scene.reports, scene.database("DB1"));
        plan_salvage(state, reports, &database, &[], Some(Millis(0)), &[remains])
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

#[test]
fn a_running_copy_gives_way_only_to_a_failed_one_that_is_ahead() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let database = scene.database("DB1");
    for own in &database.replicas {
        let copy = scene.copy("DB1", own.node);
        (copy.status, copy.replica) = (CopyStatus::DisconnectedAndHealthy, own.id());
        copy.last = LogId { term: 1, index: 48 };
    }
    let plan = |scene: &Scene, left: &[Survivor], all: &[Remains]| {
        let (state, reports) = (&scene.control, &scene.reports);
        let plan = plan_salvage(state, reports, &database, left, Some(Millis(0)), all);
        let failing = plan.checks.iter().filter(|it| !it.passed).map(|it| it.name);
        (plan.best.map(|it| it.node.0), failing.collect::<Vec<_>>())
    };
    scene.copy("DB1", 1).status = CopyStatus::Failed;
    let majority = reform::survivors(&scene.reports, &database);
    assert_eq!(plan(&scene, &majority, &[whole(1)]).1, ["no-copy-left"]);

    scene.copy("DB1", 2).status = CopyStatus::Failed;
    let left = reform::survivors(&scene.reports, &database);
    let level = Remains { last: left[0].last, ..whole(1) };
    let lossy = Remains { lost_messages: 5, ..whole(2) };
    assert_eq!(plan(&scene, &left, &[level, lossy]), (Some(2), Vec::new()));
    assert_eq!(plan(&scene, &left, &[level]).1, ["newer-than-survivor"]);
    assert_eq!(plan(&scene, &[], &[lossy]).1, ["no-copy-left"], "the running copy is not held");
    let mut since = reform::LostSince::from([(database.id(), 0)]);
    let due = reform::due_by_itself(&scene.control, &scene.reports, &mut since, u64::MAX);
    assert!(due.is_empty(), "the stale copy is not taken automatically");

    assert!(!is_awaited(&scene.control, &scene.reports, &database));
    scene.copy("DB1", 3).status = CopyStatus::Failed;
    assert!(is_awaited(&scene.control, &scene.reports, &database));
}

#[test]
fn the_other_copies_are_merged_if_they_may_have_what_the_salvaged_one_lacks() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let database = scene.database("DB1");
    let plan = |scene: &Scene, all: &[Remains]| {
        let plan = plan_salvage(&scene.control, &scene.reports, &database, &[], None, all);
        (plan.merges, plan.no_loss_found, plan.reason)
    };
    let whole_one = whole(0);
    for (damage, expected) in [
        (whole_one, (false, true)),
        (Remains { bad_bodies: 1, ..whole_one }, (false, false)),
        (Remains { lost_entries: 1, ..whole_one }, (true, false)),
        (Remains { rows_lost: true, ..whole_one }, (true, false)),
    ] {
        let all = [1, 2, 3].map(|node| Remains { node: NodeId(node), ..damage });
        let (merges, no_loss_found, reason) = plan(&scene, &all);
        assert_eq!((merges, no_loss_found), expected, "{reason}");
    }
    scene.lose(3);
    let (merges, no_loss_found, reason) = plan(&scene, &[whole(1), whole(2)]);
    assert!(merges && !no_loss_found && reason.contains("start that node"), "{reason}");
    scene.node(3).is_empty = true;
    let (merges, no_loss_found, reason) = plan(&scene, &[whole(1), whole(2)]);
    assert!(!merges && !no_loss_found && !reason.contains("start that node"), "{reason}");

    let reform = ReformDatabase {
        database: database.database,
        generation: 1,
        node: 1,
        replica: database.replica_on(NodeId(1)).unwrap().replica,
        operation: 7,
        term: TERM,
        missing_after_ms: Some(0),
        ..ReformDatabase::default()
    };
    let replica = reform.replica;
    let salvage = ReformFromOldCopy { reform: Some(reform), generation: 1, replica, missed: 0 };
    scene.done(Order::SalvageDatabase(salvage));
    let awaits = |node| scene.control.awaits_copy(NodeId(node), database.id(), Generation::FIRST);
    assert_eq!([1, 2, 3].map(awaits), [false, true, true]);
}

#[test]
fn a_recovery_that_passes_over_a_failed_copy_names_it_and_merges_it() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let database = scene.database("DB1");
    scene.lose(1);
    let copy = scene.copy("DB1", 3);
    (copy.replica, copy.last) = (database.replica_on(NodeId(3)).unwrap().id(), whole(3).last);
    copy.status = CopyStatus::DisconnectedAndHealthy;
    let plans = |scene: &Scene| {
        let (state, reports) = (&scene.control, &scene.reports);
        let left = reform::survivors(reports, &database);
        let merges = reform::plan_reform(state, reports, &database, &left, None).merges;
        let recovery = crate::takeover::plan(state, reports, &[], ("A", &[]));
        let planned = recovery.databases.into_iter().find(|it| it.database == database.id());
        (merges, planned.unwrap().failed_copies)
    };
    scene.copy("DB1", 2).status = CopyStatus::Failed;
    assert_eq!(plans(&scene), (true, alloc::vec![NodeId(2)]));
    scene.lose(2);
    assert_eq!(plans(&scene), (true, Vec::new()));
}
