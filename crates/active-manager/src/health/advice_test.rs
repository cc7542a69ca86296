use alloc::vec;

use dag_types::{CopyStatus, LogId};

use super::*;
use crate::control::command::{CopySuspension, NodeOrder, SetNodePolicy};
use crate::control::{ActivationPolicy, Order};
use crate::health::findings;
use crate::scene::Scene;

/// The nodes are gone, and the remaining copies have noticed.
fn lose(scene: &mut Scene, nodes: &[u64]) {
    for node in nodes {
        scene.lose(*node);
        scene.node(*node).last_heard = Millis(10_000);
    }
    for copy in scene.reports.copies.iter_mut().filter(|it| it.status == CopyStatus::Healthy) {
        copy.status = CopyStatus::DisconnectedAndHealthy;
    }
}

fn restrict(scene: &mut Scene, node: u64, policy: Option<ActivationPolicy>, maximum: Option<u32>) {
    let (policy, maximum_active) = (policy.map(Into::into), maximum);
    let order = SetNodePolicy { node, policy, maximum_active, ..Default::default() };
    scene.done(Order::SetNodePolicy(order));
}

fn block(scene: &mut Scene, node: u64) {
    restrict(scene, node, Some(ActivationPolicy::Blocked), None);
}

/// The distinct commands that are advised for a code; none if the code is not found.
fn commands(scene: &Scene, code: Code) -> Option<Vec<String>> {
    let found = findings(&scene.control, &scene.reports);
    let adviser = Adviser::new(&scene.control, &scene.reports, &found);
    let with_code: Vec<_> = found.iter().filter(|it| it.code == code).collect();
    let mut all: Vec<_> = with_code.iter().filter_map(|it| adviser.advice(it).command).collect();
    all.dedup();
    (!with_code.is_empty()).then_some(all)
}

#[test]
fn no_activation_is_advised_if_the_databases_prefer_different_sites() {
    let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1", "DB2"]);
    scene.mount("DB1", 1);
    let second = scene.control.databases.iter_mut().find(|it| it.name == "DB2").expect("DB2");
    second.replicas.sort_by_key(|it| (it.node != 3, it.node));
    scene.mount("DB2", 1);
    let expected = vec!["dagctl db move DB2 --to n3".into()];
    assert_eq!(commands(&scene, Code::NotInPreferredSite), Some(expected));
}

#[test]
fn the_advised_command_fits_what_is_lost() {
    for (shape, lost, command) in [
        ("A1 A2 B3 B4 C5w", &[1, 2][..], "dagctl recover --plan"),
        ("A1 A2 B3 B4 C5w", &[1, 2, 5], "dagctl recover --lost A,n5 --plan"),
        ("A1 A2 B3 B4 C5w", &[1, 3], "dagctl recover --plan"),
        ("A1 A2 A3", &[1, 2], "dagctl recover --lost n1,n2 --plan"),
    ] {
        let mut scene = Scene::new(shape, &["DB1"]);
        lose(&mut scene, lost);
        assert_eq!(commands(&scene, Code::DatabaseMajorityLost).unwrap(), [command], "{lost:?}");
    }
}

#[test]
fn nothing_is_to_be_recovered_while_a_majority_runs() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    lose(&mut scene, &[1]);
    for status in [CopyStatus::DisconnectedAndHealthy, CopyStatus::Initializing] {
        scene.copy("DB1", 2).status = status;
        assert_eq!(commands(&scene, Code::DatabaseMajorityLost), None);
        assert_eq!(commands(&scene, Code::DatabaseNotMounted), Some(vec![]));
        assert_eq!(commands(&scene, Code::NodeUnreachable), Some(vec![]));
    }
}

#[test]
fn a_restriction_is_reported_before_and_after_it_matters_with_the_command_that_lifts_it() {
    let worlds: [(fn(&mut Scene), &str); 4] = [
        (|scene| block(scene, 2), "dagctl node allow n2"),
        (|scene| scene.done(Order::DrainNode(NodeOrder { node: 2 })), "dagctl node undrain n2"),
        (
            |scene| {
                let order = CopySuspension { database: 16, node: 2, ..Default::default() };
                scene.done(Order::SuspendCopy(order));
                scene.copy("DB1", 2).status = CopyStatus::Suspended;
            },
            "dagctl copy resume DB1@n2",
        ),
        (|scene| restrict(scene, 2, None, Some(1)), "dagctl node limit n2 --maximum-active 3"),
    ];
    for (impose, command) in worlds {
        let mut scene = Scene::new("A1 A2 A3", &["DB1", "DB2"]);
        scene.mount("DB1", 1);
        scene.mount("DB2", 2);
        block(&mut scene, 3);
        assert_eq!(commands(&scene, Code::NoFailoverTarget), None, "{command}");
        assert!(commands(&scene, Code::NodeBlocked).is_some());
        impose(&mut scene);
        assert_eq!(commands(&scene, Code::NoFailoverTarget).unwrap(), [command]);
        lose(&mut scene, &[1]);
        assert_eq!(commands(&scene, Code::ActivationBlocked).unwrap(), [command]);
        assert_eq!(commands(&scene, Code::DatabaseMajorityLost), None, "{command}");
    }
}

#[test]
fn the_countdown_of_a_site_failover_ends_when_it_is_overdue() {
    let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
    lose(&mut scene, &[1, 2]);
    for copy in &mut scene.reports.copies {
        let record = scene.control.database(copy.database).unwrap();
        copy.replica = record.replica_on(copy.node).unwrap().id();
        copy.last = LogId { term: 1, index: 9 };
        copy.whole = Some((Millis(scene.now), copy.last));
    }
    let left = |scene: &Scene| site_failover_in(&scene.control, &scene.reports);
    assert_eq!(left(&scene), None, "it is switched off");
    scene.control.settings.site_failover_ms = 60_000;
    for (silence, wanted) in [(10_000, Some(50_000)), (70_000, Some(0)), (90_000, None)] {
        [1, 2].into_iter().for_each(|node| scene.node(node).last_heard = Millis(silence));
        assert_eq!(left(&scene), wanted.map(Millis));
    }
    [1, 2].into_iter().for_each(|node| scene.node(node).last_heard = Millis(10_000));
    scene.node(3).withholds_failover = true;
    assert_eq!(left(&scene), None, "the leader withholds it");
    scene.node(3).withholds_failover = false;
    scene.reports.at_ms = scene.now + 20_000;
    assert_eq!(left(&scene), None, "ten seconds of mail are missing");
}

#[test]
fn no_node_is_to_be_started_when_all_respond() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    (1..=2).for_each(|node| scene.node(node).control_copy_runs = false);
    let advice = outage_advice(&scene.control, &scene.reports, false).unwrap();
    assert!(advice.text.starts_with("every node responds"), "{advice:?}");
    assert_eq!(advice.command.unwrap(), "dagctl recover --plan");
}

#[test]
fn a_fenced_database_with_an_unreadable_copy_is_removed_only_with_a_skip() {
    use crate::report::SalvageSummary;

    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    let database = scene.database("DB1");
    let fence = crate::control::fence::Fence { database: database.database, name: "DB1".into() };
    scene.control.fences.push(fence);
    (1..=2).for_each(|node| scene.copy("DB1", node).status = CopyStatus::Failed);
    scene.lose(3);
    let saved = Some(SalvageSummary { generation: database.generation(), ..Default::default() });
    scene.copy("DB1", 1).salvage = saved;
    for (found, passes, skip) in [
        (None, false, ""),
        (Some(SalvageSummary::default()), false, " --skip copies-readable --plan"),
        (saved, true, ""),
    ] {
        scene.copy("DB1", 2).salvage = found;
        let check = crate::restore::copies_readable(&scene.control, &scene.reports, &database);
        assert_eq!(check.passed, passes, "{check:?}");
        let advised = commands(&scene, Code::DatabaseMajorityLost).unwrap();
        assert_eq!(advised, [format!("dagctl db remove DB1{skip}")]);
    }
}

/// The advice for the first finding of a code.
fn words(scene: &Scene, code: Code) -> String {
    let found = findings(&scene.control, &scene.reports);
    let finding = found.iter().find(|it| it.code == code).unwrap();
    Adviser::new(&scene.control, &scene.reports, &found).advice(finding).text
}

#[test]
fn only_an_empty_node_is_to_be_replaced_and_it_is_never_to_be_started() {
    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    lose(&mut scene, &[1]);
    scene.copy("DB1", 2).status = CopyStatus::Failed;
    assert!(!words(&scene, Code::NodeUnreachable).contains("node replace"));
    assert!(words(&scene, Code::DatabaseMajorityLost).starts_with("bring back n1"));
    scene.node(1).is_empty = true;
    assert!(words(&scene, Code::NodeUnreachable).ends_with("`dagctl node replace n1`"));
    assert!(words(&scene, Code::DatabaseMajorityLost).starts_with("check whether n1 is empty"));
    lose(&mut scene, &[2]);
    let advice = words(&scene, Code::ControlMajorityLost);
    assert!(advice.starts_with("start n2, and check whether n1 is empty"), "{advice}");
}

#[test]
fn without_a_server_the_advice_names_the_export_and_the_backup() {
    use crate::control::backup::BackupRecord;

    let mut scene = Scene::new("A1 A2 A3w", &["DB1"]);
    lose(&mut scene, &[1, 2]);
    assert!(words(&scene, Code::ControlMajorityLost).contains("create a new DAG"));
    scene.control.backups = vec![BackupRecord { repository: "r".into(), ..Default::default() }];
    let advice = words(&scene, Code::ControlMajorityLost);
    assert!(advice.contains("export their mail, restore the backup "), "{advice}");
}

#[test]
fn a_copy_that_is_being_reseeded_is_not_to_be_reseeded() {
    use crate::control::SeedRecord;

    let mut scene = Scene::new("A1 A2 A3", &["DB1"]);
    scene.copy("DB1", 2).digest_equal = false;
    assert!(words(&scene, Code::ContentDiffers).contains("copy reseed DB1@n2"));
    scene.control.seeds.push(SeedRecord { database: 16, node: 2, ..Default::default() });
    assert!(words(&scene, Code::ContentDiffers).starts_with("no action is needed"));
}
