//! The plan of a drain: whether a node can go into maintenance, and where its active databases would move.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord};
use crate::movement::{
    Motive, MoveDecision, MoveRequest, PlanToken, StalePlan, Target, decide_move, known_skips, part,
};
use crate::report::Reports;

/// What each part of a drain's token covers. The targets are left out: they follow the queues from moment to moment,
/// and each is chosen again when its move starts.
const PARTS: [&str; 4] = [
    "the lineage",
    "the node or the skipped checks",
    "the set of active databases",
    "the set of databases that can move",
];

/// What a drain would do.
#[derive(Debug, Clone)]
pub struct DrainPlan<'a> {
    /// The checks of the drain as a whole.
    pub checks: Vec<Check>,
    /// Each database that is active on the node. One without a plan would stay.
    pub moves: Vec<(&'a DatabaseRecord, MoveDecision)>,
    /// The node is in maintenance already.
    pub was_so: bool,
    /// Covers what the plan depends on.
    pub token: PlanToken,
}

impl DrainPlan<'_> {
    /// Whether the plan that had this token is still this one.
    pub fn check_token(&self, token: &str) -> Result<(), StalePlan> {
        token.parse::<PlanToken>()?.check_parts(&self.token, PARTS)
    }
}

/// What the operation that drains a node works on.
pub fn object(node: NodeId) -> String {
    format!("node {node}")
}

/// Plans a drain. Starting the maintenance leaves the token as it is, so an interrupted drain can be repeated.
pub fn plan_drain<'a>(
    state: &'a ControlState,
    reports: &Reports,
    node: NodeId,
    skip: &[String],
) -> DrainPlan<'a> {
    let mut checks = known_skips(skip);
    checks.extend([data_node(state, node), idle(state, node)]);
    let request = MoveRequest { target: Target::Best, motive: Motive::Drain, skip: skip.to_vec() };
    let is_here = |record: &&DatabaseRecord| {
        record.id() != DatabaseId::CONTROL && reports.active(record.id()) == Some(node)
    };
    let active = state.databases.iter().filter(is_here);
    let moves: Vec<_> =
        active.map(|record| (record, decide_move(state, reports, record, &request))).collect();
    let ids = |only_movable: bool| -> Vec<u8> {
        let chosen = moves.iter().filter(|(_, decision)| !only_movable || decision.plan.is_some());
        chosen.flat_map(|(record, _)| record.database.to_be_bytes()).collect()
    };
    let mut skipped = skip.to_vec();
    skipped.sort();
    skipped.dedup();
    let lineage = state.last_lineage();
    let token = PlanToken([
        part(&[&lineage.epoch.to_be_bytes(), &lineage.activation.0]),
        part(&[&node.0.to_be_bytes(), skipped.join(" ").as_bytes()]),
        part(&[&ids(false)]),
        part(&[&ids(true)]),
    ]);
    DrainPlan { checks, moves, was_so: state.node_policy(node).maintenance.is_some(), token }
}

fn data_node(state: &ControlState, node: NodeId) -> Check {
    let known = state.node(node);
    let value = match known {
        None => format!("no node {node}"),
        Some(known) if known.witness => format!("{} is a witness", known.name),
        Some(known) => known.name.clone(),
    };
    Check::new("data-node", known.is_some_and(|it| !it.witness), value, "a data node")
        .advice("`dagctl node list` shows the nodes; a witness holds no databases")
}

fn idle(state: &ControlState, node: NodeId) -> Check {
    let object = object(node);
    let running = state.running().find(|operation| operation.object == object);
    let value = match running {
        Some(operation) => format!("operation {} is moving its databases", operation.operation),
        None => "no operation is running".into(),
    };
    Check::new("operation-running", running.is_none(), value, "none on this node")
        .advice("`dagctl ops list` shows the operation")
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::control::Order;
    use crate::control::command::NodeOrder;
    use crate::scene::Scene;

    fn scene() -> (Scene, NodeId) {
        let scene = Scene::new("A1 A2 A3", &["DB1"]);
        let database = scene.control.database_named("DB1").unwrap().id();
        let active = scene.reports.active(database).unwrap();
        (scene, active)
    }

    fn plan(scene: &Scene, node: NodeId) -> DrainPlan<'_> {
        plan_drain(&scene.control, &scene.reports, node, &[])
    }

    #[test]
    fn the_token_outlasts_the_start_of_the_maintenance() {
        let (mut scene, node) = scene();
        let first = plan(&scene, node);
        assert!(!first.was_so && first.checks.iter().all(|check| check.passed));
        assert!(first.moves.iter().any(|(record, it)| record.name == "DB1" && it.plan.is_some()));
        let token = first.token.to_string();
        scene.done(Order::DrainNode(NodeOrder { node: node.0 }));
        assert!(plan(&scene, node).was_so);
        assert_eq!(plan(&scene, node).check_token(&token), Ok(()));
    }

    #[test]
    fn a_stale_token_names_what_changed() {
        let (mut scene, node) = scene();
        let token = plan(&scene, node).token.to_string();
        let skipping = plan_drain(&scene.control, &scene.reports, node, &["redundancy".into()]);
        assert_eq!(skipping.check_token(&token), Err(StalePlan::Changed(PARTS[1])));
        assert_eq!(skipping.check_token("p1"), Err(StalePlan::Unreadable));
        (1..=3).filter(|other| *other != node.0).for_each(|other| scene.lose(other));
        assert_eq!(plan(&scene, node).check_token(&token), Err(StalePlan::Changed(PARTS[3])));
        scene.lose(node.0);
        assert_eq!(plan(&scene, node).check_token(&token), Err(StalePlan::Changed(PARTS[2])));
    }

    #[test]
    fn only_a_data_node_is_drained() {
        let scene = Scene::new("A1 A2 C3w", &["DB1"]);
        for node in [3, 9] {
            let checks = plan(&scene, NodeId(node)).checks;
            assert!(checks.iter().any(|check| check.name == "data-node" && !check.passed));
        }
    }
}
