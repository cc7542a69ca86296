use alloc::vec;

use super::*;
use crate::check::refusal;
use crate::control::command::{CopySuspension, CreateDatabase, NodeOrder, Order};
use crate::scene::Scene;

/// The copies of a database on these nodes, whose logs end at these entries.
fn left(scene: &Scene, ends: &[(u64, u64, u64)]) -> Vec<Survivor> {
    let database = scene.database("DB1");
    let voters: Vec<ReplicaId> =
        database.replicas.iter().filter(|copy| copy.voter).map(|copy| copy.id()).collect();
    let survivor = |(node, term, index): &(u64, u64, u64)| Survivor {
        node: NodeId(*node),
        replica: database.replica_on(NodeId(*node)).unwrap().id(),
        last: LogId { term: *term, index: *index },
        committed: None,
        terms: vec![],
        voters: voters.clone(),
        joint: false,
        whole: None,
    };
    ends.iter().map(survivor).collect()
}

/// DB1 with a copy on each of five nodes of a site; the first `lost` of them are gone.
fn lost(shape: &str, lost: &[u64]) -> Scene {
    let mut scene = Scene::new(shape, &["DB1"]);
    for node in lost {
        scene.lose(*node);
    }
    scene
}

fn plan(scene: &Scene, left: &[Survivor], wait: Option<Millis>) -> Reform {
    plan_reform(&scene.control, &scene.reports, &scene.database("DB1"), left, wait)
}

fn fails(reform: &Reform) -> Vec<&'static str> {
    reform.checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
}

#[test]
fn the_copy_whose_log_ends_last_by_term_and_then_by_index_is_taken() {
    let scene = lost("A1 A2 A3", &[1]);
    let best = |ends: &[(u64, u64, u64)]| {
        plan(&scene, &left(&scene, ends), Some(Millis(0))).best.unwrap().node.0
    };
    assert_eq!(best(&[(2, 5, 90), (3, 5, 91)]), 3);
    assert_eq!(best(&[(2, 6, 80), (3, 5, 91)]), 2);
    assert_eq!(best(&[(2, 5, 90), (3, 5, 90)]), 2, "of equal ones always the same");
}

#[test]
fn a_drained_copy_is_taken_only_if_it_has_more_and_the_advice_ends_the_drain() {
    let mut scene = Scene::new("A1 A2 A3 A4 A5", &[]);
    let (request_id, name, nodes) = ("1".into(), "DB1".into(), vec![1, 2, 3, 4, 5]);
    let five_copies = CreateDatabase { request_id, name, nodes, ..Default::default() };
    scene.run(Order::CreateDatabase(five_copies));
    scene.hear_everything();
    scene.done(Order::DrainNode(NodeOrder { node: 2 }));
    for node in [1, 4, 5] {
        scene.lose(node);
    }
    let equal = plan(&scene, &left(&scene, &[(2, 5, 90), (3, 5, 90)]), Some(Millis(0)));
    assert_eq!((equal.best.as_ref().unwrap().node.0, fails(&equal)), (3, vec![]));
    let ahead = plan(&scene, &left(&scene, &[(2, 5, 91), (3, 5, 90)]), Some(Millis(0)));
    assert_eq!(fails(&ahead), ["survivor-may-serve"]);
    let command = format!("`dagctl node undrain {}`", scene.control.name_of(NodeId(2)));
    assert!(refusal(&ahead.checks, "DB1").unwrap().to_string().contains(&command));
}

#[test]
fn a_suspended_copy_has_to_be_resumed_only_if_that_reduces_the_loss() {
    // The voters are 1, 2 and 3. The survivor's log ends at 90.
    let failing = |lost_nodes: &[u64], survivor, node, last_index| {
        let mut scene = lost("A1 A2 B3 B4", lost_nodes);
        let database = scene.database("DB1").database;
        let order = CopySuspension { database, node, activation_only: false, last_index };
        scene.done(Order::SuspendCopy(order));
        scene.copy("DB1", node).status = CopyStatus::Suspended;
        fails(&plan(&scene, &left(&scene, &[(survivor, 5, 90)]), Some(Millis(0))))
    };
    assert_eq!(failing(&[1, 2], 3, 4, 90), [""; 0]);
    assert_eq!(failing(&[1, 2], 4, 3, 90), [""; 0]);
    assert_eq!(failing(&[1, 2], 3, 4, 91), ["suspended-copy"]);
    assert_eq!(failing(&[1, 4], 2, 3, 80), ["suspended-copy"]);
}

/// n2 led in term 5, and nobody followed; the leader of term 7 committed what is older, at n3.
#[test]
fn a_copy_that_lacks_a_committed_entry_is_not_taken_though_its_log_ends_later() {
    let scene = lost("A1 A2 A3", &[1]);
    let id = |term, index| LogId { term, index };
    let mut both = left(&scene, &[(2, 5, 90), (3, 3, 90)]);
    let best = |both: &[Survivor]| plan(&scene, both, Some(Millis(0))).best.unwrap().node.0;
    assert_eq!(best(&both), 2, "nobody said more");
    (both[0].committed, both[0].terms) = (Some(id(3, 80)), vec![id(3, 60), id(5, 81)]);
    (both[1].committed, both[1].terms) = (Some(id(3, 85)), vec![id(3, 60)]);
    assert_eq!(best(&both), 3);
    both[1].committed = Some(id(3, 80));
    assert_eq!(best(&both), 2, "it has that one");
    both[0].terms = vec![id(5, 86)];
    both[1].committed = Some(id(3, 85));
    assert_eq!(best(&both), 2, "it purged that one, so it had it");
    both[0].last = id(5, 84);
    assert_eq!(best(&both), 3, "it ends before");
}

#[test]
fn nothing_is_given_up_for_a_copy_that_could_not_serve() {
    let mut scene = lost("A1 A2 A3", &[1, 2]);
    scene.node(3).gate = GateReport::Closed("site A is silent".into());
    let closed = plan(&scene, &left(&scene, &[(3, 5, 90)]), Some(Millis(0)));
    assert_eq!(fails(&closed), ["survivor-gate"]);
    assert!(refusal(&closed.checks, "DB1").unwrap().to_string().contains("gate explain"));
}

#[test]
fn one_of_two_is_lossless_and_one_of_three_is_not() {
    let scene = lost("A1 A2", &[1]);
    let two = plan(&scene, &left(&scene, &[(2, 5, 90)]), Some(Millis(0)));
    assert_eq!((two.verdict.clone(), fails(&two)), (Verdict::Zero, vec![]));
    assert!(two.is_possible() && two.missing == [NodeId(1)]);
    let mut scene = lost("A1 A2 A3", &[1, 2]);
    scene.copy("DB1", 1).last.index = 95;
    let three = plan(&scene, &left(&scene, &[(3, 5, 90)]), Some(Millis(0)));
    assert_eq!((three.verdict.clone(), fails(&three)), (Verdict::Unknown, vec![]));
    assert!(three.reason.contains("5 beyond the best surviving copy"), "{}", three.reason);
    assert_eq!((two.estimated_loss, three.estimated_loss), (None, Some(5)));
    assert_ne!(two.token, three.token);
}

#[test]
fn what_the_group_itself_agreed_to_counts_and_not_what_the_control_log_wants() {
    let scene = lost("A1 A2", &[1]);
    let mut other = left(&scene, &[(2, 5, 90)]);
    other[0].voters.pop();
    assert_eq!(plan(&scene, &other, Some(Millis(0))).verdict, Verdict::Unknown);
    let mut joint = left(&scene, &[(2, 5, 90)]);
    joint[0].joint = true;
    assert_eq!(plan(&scene, &joint, Some(Millis(0))).verdict, Verdict::Unknown);
}

#[test]
fn nothing_is_given_up_that_may_still_serve() {
    let mut scene = lost("A1 A2 A3", &[1, 2]);
    let alone = left(&scene, &[(3, 5, 90)]);
    let early = plan(&scene, &alone, Some(Millis(5230)));
    assert_eq!(fails(&early), ["takeover-wait"]);
    let check = early.checks.iter().find(|check| check.name == "takeover-wait").unwrap();
    assert_eq!(check.value, "5.3 s left for n1, n2");
    assert_eq!(fails(&plan(&scene, &alone, None)), ["takeover-wait"]);
    // One of them answers again, and its gate is open.
    scene.node(1).reachable = true;
    assert_eq!(fails(&plan(&scene, &alone, Some(Millis(0)))), ["gates-closed"]);
    scene.node(1).gate = GateReport::Closed("it started".into());
    assert!(fails(&plan(&scene, &alone, Some(Millis(0)))).is_empty());
    // A copy that its own node calls failed does not come back by itself.
    scene.node(1).gate = GateReport::Open(Millis(8000));
    scene.copy("DB1", 1).status = CopyStatus::Failed;
    let failed = plan(&scene, &alone, Some(Millis(0)));
    assert!(fails(&failed).is_empty() && failed.missing == [NodeId(2)]);
}

#[test]
fn a_database_that_has_a_majority_or_is_mounted_is_left_alone() {
    let scene = lost("A1 A2 A3", &[1]);
    let two = plan(&scene, &left(&scene, &[(2, 5, 90), (3, 5, 90)]), Some(Millis(0)));
    assert_eq!(fails(&two), ["majority-lost"]);
    let mut scene = lost("A1 A2 A3", &[1, 2]);
    scene.copy("DB1", 3).status = CopyStatus::Mounted;
    let mounted = plan(&scene, &left(&scene, &[(3, 5, 90)]), Some(Millis(0)));
    assert_eq!(fails(&mounted), ["not-mounted"]);
    let none = plan(&lost("A1 A2 A3", &[1, 2, 3]), &[], Some(Millis(0)));
    assert_eq!(fails(&none), ["survivor"]);
    assert!(!none.is_possible() && refusal(&none.checks, "DB1").is_some());
}

#[test]
fn a_copy_whose_store_was_given_up_is_not_waited_for_though_its_node_answers() {
    let mut scene = lost("A1 A2", &[]);
    let survivors = left(&scene, &[(2, 5, 90)]);
    assert_eq!(fails(&plan(&scene, &survivors, Some(Millis(0)))), ["not-mounted", "gates-closed"]);
    scene.control.nodes[0].store = crate::scene::store(9);
    let plan = plan(&scene, &survivors, Some(Millis(0)));
    assert_eq!((fails(&plan), plan.missing), (vec!["not-mounted"], vec![]));
}
