use alloc::collections::BTreeSet;
use alloc::vec;

use dag_types::{DagVersion, LogId, ReadableVersions};

use super::*;
use crate::control::command::{ActivateSite, ConfirmLink};
use crate::control::{
    ActivationPolicy, Command, CopyPolicy, FormControl, LineageLink, NodePolicy, OpeningRecord,
    Order, form_control,
};
use crate::health::advice::Adviser;
use crate::health::{Code, findings};
use crate::removal::plan_removal;
use crate::scene::{Scene, TERM};
use crate::takeover::{declares_most_lost, link_id, lost_nodes, plan};

fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn without(shape: &str, lost: &[u64]) -> Scene {
    lose(Scene::new(shape, &["DB1"]), lost)
}

fn lose(mut scene: Scene, lost: &[u64]) -> Scene {
    lost.iter().for_each(|node| scene.lose(*node));
    scene.reports.nodes.iter_mut().for_each(|it| it.gate = GateReport::Closed(String::new()));
    scene
}

fn failing(scene: &Scene, named: &[u64]) -> Vec<&'static str> {
    let found = plan(&scene.control, &scene.reports, &[], ("A", &ids(named)));
    found.checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
}

fn recovered(shape: &str, lost: &[u64], former: u64) -> Scene {
    recover(without(shape, lost), former)
}

fn recover(mut scene: Scene, former: u64) -> Scene {
    let id = link_id(&scene.control, &scene.reports, ("A", NodeId(former)), 5);
    let chain = scene.control.chain().unwrap().taken_over(id, &[]);
    let mut links: Vec<LineageLink> = chain.links().iter().map(LineageLink::of).collect();
    links.last_mut().unwrap().awaited = vec![former];
    let order = Order::ActivateSite(ActivateSite { site: "A".into(), ..Default::default() });
    let form = FormControl {
        command: Command { order: Some(order), ..Command::default() },
        links,
        former,
        lost_nodes: lost_nodes(&scene.control, &scene.reports, "A").iter().map(|it| it.0).collect(),
        ..FormControl::default()
    };
    let formed = form_control(&scene.state, LogId::default(), &form).unwrap();
    scene.state.write(formed.writes);
    scene.state.check_digest();
    scene.done(Order::ConfirmLink(ConfirmLink { term: TERM }));
    scene
}

#[test]
fn one_node_is_enough_once_all_others_are_named() {
    let scene = without("A1 A2 A3", &[1, 2]);
    assert_eq!(failing(&scene, &[1]), ["surely-lost"]);
    assert_eq!(failing(&scene, &[1, 2, 3]), ["lost-is-silent"]);
    assert!(failing(&scene, &[1, 2]).is_empty());
    let mut older = lose(Scene::of_version(2, "A1 A2 A3", &["DB1"]), &[1, 2]);
    older.node(3).reads = ReadableVersions { oldest: DagVersion(1), newest: DagVersion(2) };
    assert_eq!(failing(&older, &[1, 2]), ["newer-program"]);
    assert_eq!(failing(&without("A1 A2 A3", &[1, 2, 3]), &[1, 2, 3]), ["site-answers"]);
}

#[test]
fn a_lost_node_counts_again_once_its_gate_was_opened() {
    let mut scene = recovered("A1 A2 A3", &[1, 2], 3);
    assert!(scene.control.last_lineage().activation.is_by_minority());
    assert_eq!(scene.control.lists("A"), [BTreeSet::from([NodeId(3)])]);
    scene.control.openings.push(OpeningRecord { node: 1, ..OpeningRecord::default() });
    assert_eq!(scene.control.lists("A"), [BTreeSet::from([NodeId(1), NodeId(3)])]);
}

#[test]
fn a_recovery_raises_an_old_version_so_that_it_can_record_the_lost_nodes() {
    let recovered = |shape| recover(lose(Scene::of_version(2, shape, &["DB1"]), &[1, 2]), 3);
    assert_eq!(recovered("A1 A2 A3").control.dag.version(), DagVersion::LOST_NODES);
    let scene = recovered("A1 A2 A3 A4");
    assert_eq!((scene.control.dag.version().0, scene.control.counted_nodes("A").len()), (3, 2));
}

#[test]
fn the_survivor_keeps_the_only_vote_until_three_nodes_can_vote() {
    let scene = recovered("A1 A2 A3 A4 A5", &[1, 2, 3, 4], 5);
    let with = |nodes: &[u64]| {
        let mut dag = scene.control.electorate();
        dag.nodes.retain(|node| nodes.contains(&node.id.0));
        control_voters(&scene.control, &dag)
    };
    assert_eq!(electorate(&scene.control).nodes.len(), 1);
    assert_eq!((with(&[1, 5]), with(&[1, 2, 5])), (ids(&[5]), ids(&[1, 2, 5])));
    assert!(!can_form_majority(&scene.control, &scene.reports, &ids(&[1, 2, 5])));
    assert!(can_form_majority(&scene.control, &scene.reports, &ids(&[5])));
}

#[test]
fn a_lost_node_can_be_removed_and_the_survivor_cannot() {
    let scene = recovered("A1 A2 A3", &[1, 2], 3);
    let holds = |node, name: &str| {
        let node = scene.control.node(NodeId(node)).unwrap();
        let checks = plan_removal(&scene.control, &scene.reports, node, false).checks;
        checks.iter().any(|check| check.name == name && check.passed)
    };
    assert!(holds(1, "site-list") && holds(1, "site-keeps-a-node"));
    assert!(!holds(3, "site-keeps-a-node"));
}

#[test]
fn status_advises_the_command_that_works_and_no_other() {
    for (shape, lost, wanted) in [
        ("A1 A2 A3", &[1, 2][..], "dagctl recover --lost "),
        ("A1 A2 A3 A4 A5 A6 A7", &[4, 5, 6, 7], "dagctl recover --lost "),
        ("A1 A2 B3 B4", &[1, 2], "dagctl recover --lost A --plan"),
    ] {
        let scene = without(shape, lost);
        let (state, reports) = (&scene.control, &scene.reports);
        let command = command(state, reports).unwrap();
        assert!(command.starts_with(wanted), "{command}");
        let found = findings(state, reports);
        let adviser = Adviser::new(state, reports, &found);
        for finding in &found {
            let advice = adviser.advice(finding).text;
            assert!(!advice.contains("db reform") && !advice.contains("node replace"), "{advice}");
            assert!(finding.code != Code::NodeUnreachable || advice.contains(&command), "{advice}");
        }
    }
    assert!(!is_needed(&without("A1 A2 A3", &[1]).control, &without("A1 A2 A3", &[1]).reports));
}

#[test]
fn a_plan_names_the_commands_that_let_a_restricted_survivor_serve() {
    let mut scene = without("A1 A2 A3", &[1, 2]);
    let blocked =
        |node| NodePolicy { node, policy: ActivationPolicy::Blocked as i32, ..Default::default() };
    scene.control.node_policies = vec![blocked(1), blocked(3)];
    let suspended = CopyPolicy { database: 16, node: 3, suspended: true, ..Default::default() };
    scene.control.copy_policies = vec![suspended];
    scene.copy("DB1", 3).status = dag_types::CopyStatus::Suspended;
    let found = plan(&scene.control, &scene.reports, &[], ("A", &ids(&[1, 2])));
    let lifted = restrictions(&scene.control, &scene.reports, &found);
    let commands: Vec<String> = lifted.into_iter().map(|it| it.command).collect();
    assert_eq!(commands, ["dagctl copy resume DB1@n3", "dagctl node allow n3"]);
}

#[test]
fn a_control_majority_does_not_prevent_the_recovery_of_a_large_site() {
    let scene = without("A1 A2 A3 A4 A5 A6 A7", &[4, 5, 6, 7]);
    let declares =
        |named: &[u64]| declares_most_lost(&scene.control, &scene.reports, ("A", &ids(named)));
    assert!(declares(&[4, 5, 6, 7]) && !declares(&[]));
}
