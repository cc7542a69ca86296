//! Each code has a world that shows it.

use dag_types::{Lineage, Millis};

use super::*;
use crate::control::Order;
use crate::control::command::{CopySuspension, NodeOrder};
use crate::scene::Scene;

fn scene() -> Scene {
    Scene::new("A1 A2 B3 B4 C5w", &["DB1"])
}

fn codes(scene: &Scene) -> Vec<Code> {
    findings(&scene.control, &scene.reports).iter().map(|finding| finding.code).collect()
}

#[test]
fn a_healthy_dag_has_no_findings() {
    assert_eq!(findings(&scene().control, &scene().reports), []);
}

#[test]
fn every_check_of_exchange_has_a_world_that_fails_it() {
    let worlds: [fn(&mut Scene); 18] = [
        |scene| scene.node(2).control_copy_runs = false,
        |scene| drop(scene.reports.nodes.remove(1)),
        |scene| scene.reports.control.leader = None,
        |scene| scene.lose(2),
        |scene| scene.lose(2),
        |scene| scene.copy("directory", 1).status = CopyStatus::Dismounted,
        |scene| scene.lose(2),
        |scene| scene.copy("DB1", 2).status = CopyStatus::DisconnectedAndHealthy,
        |scene| {
            scene.lose(5);
            scene.lose(4);
        },
        |scene| scene.lose(5),
        |scene| {
            scene.lose(2);
            scene.lose(3);
            scene.lose(4);
        },
        |scene| scene.copy("DB1", 1).status = CopyStatus::Dismounted,
        |scene| {
            let order =
                CopySuspension { database: 16, node: 2, activation_only: true, last_index: 0 };
            scene.done(Order::SuspendCopy(order));
        },
        |scene| scene.copy("DB1", 2).status = CopyStatus::FailedAndSuspended,
        |scene| scene.copy("DB1", 2).status = CopyStatus::Initializing,
        |scene| scene.copy("DB1", 2).status = CopyStatus::DisconnectedAndHealthy,
        |scene| scene.copy("DB1", 2).copy_queue = 1001,
        |scene| scene.copy("DB1", 2).replay_queue = 1001,
    ];
    for ((exchange, code), spoil) in EXCHANGE.iter().zip(worlds) {
        let mut scene = scene();
        spoil(&mut scene);
        assert!(codes(&scene).contains(code), "{exchange}: {:?}", codes(&scene));
    }
}

#[test]
fn an_active_copy_that_waits_for_its_majority_is_not_to_be_reseeded() {
    let mut scene = scene();
    let active = scene.copy("DB1", 1);
    (active.replay_queue, active.replay_queue_age) = (1, Millis(15_000));
    assert!(codes(&scene).contains(&Code::CopyStandsStill));
    scene.copy("DB1", 1).ailment = Some(Ailment::Unreplicated);
    assert!(!codes(&scene).contains(&Code::CopyStandsStill));
}

#[test]
fn what_exchange_does_not_have_is_found_too() {
    let worlds: [(Code, fn(&mut Scene)); 13] = [
        (Code::GateClosed, |scene| scene.node(2).gate = GateReport::Closed("x".into())),
        (Code::LineageDiffers, |scene| scene.node(2).lineage = Lineage::default()),
        (Code::ControlMajorityLost, |scene| (3..6).for_each(|node| scene.lose(node))),
        (Code::DatabaseMajorityLost, |scene| (2..4).for_each(|node| scene.lose(node))),
        (Code::DatabaseOneFromStopping, |scene| scene.lose(3)),
        (Code::NotOnPreferredCopy, |scene| scene.mount("DB1", 2)),
        (Code::DiskLow, |scene| scene.node(2).disk_low = true),
        (Code::ClockSkew, |scene| scene.node(2).clock_skew = Millis(3000)),
        (Code::WritesStalled, |scene| scene.copy("DB1", 1).ailment = Some(Ailment::Unreplicated)),
        (Code::DiskSlow, |scene| scene.copy("DB1", 2).ailment = Some(Ailment::SlowDisk)),
        (Code::ContentDiffers, |scene| scene.copy("DB1", 2).digest_equal = false),
        (Code::CopyStandsStill, |scene| {
            scene.copy("DB1", 2).copy_queue = 1;
            scene.copy("DB1", 2).copy_queue_age = Millis(15_000);
        }),
        (Code::MailToRestore, |scene| scene.node(2).mail_to_restore.push(DatabaseId(16))),
    ];
    for (code, spoil) in worlds {
        let mut scene = scene();
        spoil(&mut scene);
        assert!(codes(&scene).contains(&code), "{code:?}: {:?}", codes(&scene));
    }
    let mut scene = scene();
    scene.done(Order::DrainNode(NodeOrder { node: 2 }));
    scene.reports.at_ms += scene.control.settings.nag_after_ms;
    assert_eq!(codes(&scene), [Code::ForgottenByPeople]);
}

#[test]
fn a_database_goes_back_by_itself_within_its_site_and_never_to_another() {
    let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
    let told = |scene: &Scene| {
        let found = findings(&scene.control, &scene.reports);
        let found = found.into_iter().filter(|finding| !finding.code.is_error());
        found.map(|finding| (finding.code, finding.message)).collect::<Vec<_>>()
    };
    scene.mount("DB1", 2);
    let words = "DB1 is active on n2 (A) and prefers n1 (A)";
    assert_eq!(told(&scene), [(Code::NotOnPreferredCopy, words.into())]);
    scene.mount("DB1", 3);
    let words = "DB1 is active on n3 (B) and prefers n1 (A)";
    assert_eq!(told(&scene), [(Code::NotInPreferredSite, words.into())]);
    scene.mount("DB1", 4);
    assert_eq!(told(&scene)[0].0, Code::NotOnPreferredCopy, "n3 comes first in its site");
}

#[test]
fn a_database_with_one_copy_is_told_of_where_there_is_a_place_for_another() {
    for (shape, told) in [("A1 A2 A3", true), ("A1", false)] {
        let mut scene = Scene::new(shape, &["DB1"]);
        scene.control.databases.last_mut().expect("DB1").replicas.truncate(1);
        assert_eq!(codes(&scene).contains(&Code::DatabaseOneCopy), told, "{shape}");
    }
}

#[test]
fn clocks_that_jumped_and_a_database_in_the_future_are_reported() {
    const DAY: u64 = 86_400_000;
    let mut scene = scene();
    let now = scene.reports.at_ms;
    scene.reports.steady_time = Some(Millis(now));
    assert_eq!(codes(&scene), []);
    scene.reports.future_times.insert(DatabaseId(16), Millis(now + DAY));
    assert_eq!(codes(&scene), [Code::DatabaseTimeAhead]);
    scene.reports.at_ms += DAY;
    assert_eq!(codes(&scene), [Code::ClocksJumped]);
    (scene.reports.at_ms, scene.reports.steady_time) = (now, Some(Millis(now + DAY)));
    assert_eq!(codes(&scene), [Code::ClocksJumped]);
}

#[test]
fn a_restore_is_reported_until_its_flag_and_its_holding_database_are_gone() {
    let mut scene = scene();
    for (restoring, holding) in [(true, false), (true, true), (false, true), (false, false)] {
        scene.control.dag.restoring = restoring;
        scene.control.databases.last_mut().expect("DB1").holding = holding;
        let expected = (restoring || holding).then_some(Code::RestoreUnfinished);
        assert_eq!(codes(&scene), Vec::from_iter(expected));
    }
}

#[test]
fn an_overdue_erasure_is_a_warning_with_its_cause_and_the_command() {
    let mut scene = scene();
    let what = "DB1 on n2: removed mail may remain in its files beyond the erasure deadline";
    for (failure, cause) in [("", ""), ("no space", ", because the last erasure failed: no space")]
    {
        scene.copy("DB1", 2).erasure_overdue = Some(failure.into());
        let [found] = &findings(&scene.control, &scene.reports)[..] else { panic!("one finding") };
        assert_eq!((found.code, found.code.is_error()), (Code::ErasureOverdue, false));
        assert_eq!(found.message.strip_prefix(what), Some(cause));
        assert_eq!(found.advice(&scene.control), "run `dagctl db erase DB1 --apply`");
    }
}

#[test]
fn an_obstacle_to_indexing_is_a_warning_only_once_it_persists() {
    let mut scene = scene();
    scene.copy("DB1", 2).index_obstacle = Some(("no space".into(), Millis(INDEX_STALLED_MS - 1)));
    assert_eq!(codes(&scene), []);
    scene.copy("DB1", 2).index_obstacle = Some(("no space".into(), Millis(INDEX_STALLED_MS)));
    let [found] = &findings(&scene.control, &scene.reports)[..] else { panic!("one finding") };
    assert_eq!((found.code, found.code.is_error()), (Code::IndexStalled, false));
    assert!(found.message.ends_with(": no space"), "{}", found.message);
    assert!(found.advice(&scene.control).starts_with("free disk space on n2"));
}

#[test]
fn errors_come_before_warnings() {
    let mut scene = scene();
    scene.mount("DB1", 2);
    scene.copy("DB1", 3).status = CopyStatus::Failed;
    assert_eq!(codes(&scene)[0], Code::CopyFailed);
    assert!(!codes(&scene).last().unwrap().is_error());
}

#[test]
fn a_distant_majority_is_reported_also_if_it_takes_one_more_failure() {
    let found = |ms: [u64; 4]| {
        let mut scene = scene();
        scene.reports.control.leader = Some(NodeId(1));
        scene.node(1).round_trips_us = (2..).map(NodeId).zip(ms.map(|ms| ms * 1000)).collect();
        let found = findings(&scene.control, &scene.reports);
        assert!(found.iter().all(|it| it.code == Code::MajorityDistant), "{found:?}");
        found.first().map(|it| it.message.contains("after one more failure"))
    };
    assert_eq!(found([1, 370, 370, 370]), None);
    assert_eq!(found([1, 1, 1, 900]), None, "no majority needs the witness after one failure");
    assert_eq!(found([1, 400, 1, 1]), Some(true));
    assert_eq!(found([400, 400, 400, 400]), Some(false));
}

#[test]
fn every_code_stands_in_its_row_and_in_the_document() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/health.md");
    let text = std::fs::read_to_string(path).unwrap();
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with("| `")).collect();
    assert_eq!(rows.len(), CODES.len());
    for (i, ((code, name, advice), row)) in CODES.iter().zip(rows).enumerate() {
        assert_eq!((*code as usize, code.name(), code.advice()), (i, *name, *advice));
        let kind = if code.is_error() { "error" } else { "warning" };
        let same = EXCHANGE.iter().filter(|(_, same)| same == code);
        let checks: Vec<&str> = same.map(|(check, _)| *check).collect();
        let exchange = if checks.is_empty() { "-".into() } else { checks.join(", ") };
        assert_eq!(row, format!("| `{name}` | {kind} | {advice} | {exchange} |"));
    }
}

#[test]
fn the_advice_to_wait_agrees_with_the_code() {
    for (code, name, advice) in CODES {
        assert_eq!(code.ends_by_itself(), advice.starts_with("no action is needed"), "{name}");
    }
}

#[test]
fn voters_that_run_are_no_majority_if_the_copies_know_others() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let database = scene.database("DB1");
    let ids = [1, 2, 3].map(|node| database.replica_on(NodeId(node)).unwrap().id());
    scene.lose(1);
    for node in [2, 3] {
        let copy = scene.copy("DB1", node);
        copy.status = CopyStatus::DisconnectedAndHealthy;
        (copy.replica, copy.last.term) = (ids[node as usize - 1], 1);
        copy.group.voters = ids.into();
    }
    let is_lost = |scene: &mut Scene, idle| {
        scene.reports.idle.insert(database.id(), Millis(idle));
        codes(scene).contains(&Code::DatabaseMajorityLost)
    };
    assert!(!is_lost(&mut scene, 60_000));
    // The third has been admitted, and the group has not given it its vote yet.
    [2, 3].into_iter().for_each(|node| scene.copy("DB1", node).group.voters.truncate(2));
    assert!(!is_lost(&mut scene, 1_000) && is_lost(&mut scene, 5_000));
    [2, 3].into_iter().for_each(|node| scene.copy("DB1", node).last.term = 0);
    assert!(is_lost(&mut scene, 5_000), "the node that would form the group is gone");
    scene.node(1).reachable = true;
    scene.copy("DB1", 1).status = CopyStatus::DisconnectedAndHealthy;
    assert!(!is_lost(&mut scene, 5_000) && is_lost(&mut scene, 30_000), "all are blank");
}

#[test]
fn a_database_from_the_time_of_a_failover_is_at_home_after_the_failback() {
    let mut scene = scene();
    let mut link = scene.control.lineage[0].clone();
    let database = scene.control.databases.iter_mut().find(|it| it.name == "DB1").unwrap();
    database.replicas.sort_by_key(|copy| copy.node <= 2);
    link.at_ms = database.created_at_ms;
    scene.mount("DB1", 1);
    assert!(codes(&scene).contains(&Code::NotInPreferredSite), "it was placed in B");
    scene.control.lineage.push(link);
    assert!(!codes(&scene).contains(&Code::NotInPreferredSite));
}
