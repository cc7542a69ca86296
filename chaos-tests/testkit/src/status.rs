//! Statuses for tests: two sites and a witness. Every database has a copy on each data node, and votes on a1, a2
//! and b1.

use dag_api::admin::v1::{
    ControlGroupStatus, CopyStatus, Database, DatabaseCopy, GateState, GateStatus,
    GetStatusResponse, Interruption, NodeIdentity, NodeState, NodeStatus, Severity, SiteStatus,
    StateAge, Warning, WholeUntil,
};
use dag_api::mailbox::v1::Lineage;

const NODES: [(&str, &str); 5] =
    [("a1", "alpha"), ("a2", "alpha"), ("b1", "beta"), ("b2", "beta"), ("w", "third")];
/// 2 December 2025, 09:41:05.9 UTC.
const WHOLE_MS: u64 = 1_764_668_465_900;

/// The node with an ID from 1 to 5.
pub fn identity(node_id: u64) -> Option<NodeIdentity> {
    let (name, site) = NODES[node_id as usize - 1];
    Some(NodeIdentity { node_id, name: name.into(), site: site.into(), ..Default::default() })
}

/// The lineage with this epoch.
pub fn lineage(epoch: u8) -> Option<Lineage> {
    Some(Lineage { epoch: epoch.into(), activation_id: vec![epoch; 16].into() })
}

/// Everything is active on a1, and b1 leads the control group.
pub fn healthy(answered_by: u64, databases: u64) -> GetStatusResponse {
    let node = |id| NodeStatus {
        node: identity(id),
        witness: id == 5,
        reachable: true,
        ..Default::default()
    };
    let gate = |node_id| GateStatus {
        node_id,
        state: if node_id == 5 { GateState::None } else { GateState::Open }.into(),
        left_ms: 8_000,
        lineage: lineage(1),
        ..Default::default()
    };
    let named = (1..=databases).map(|number| (15 + number, format!("DB{number}")));
    let groups = [(0, "control".to_owned()), (1, "directory".to_owned())].into_iter();
    let copies = groups.chain(named.clone()).flat_map(|(database_id, name)| {
        (1..=if database_id == 0 { 5 } else { 4 }).map(move |node_id| DatabaseCopy {
            database_id,
            database_name: name.clone(),
            node_id,
            voter: node_id < 4 || database_id == 0,
            status: if node_id == 1 { CopyStatus::Mounted } else { CopyStatus::Healthy }.into(),
            last_log_index: 100,
            whole_until: Some(WholeUntil { time_ms: WHOLE_MS, ago_ms: 300, entry: None }),
            ..Default::default()
        })
    });
    let database = |(database_id, name)| Database {
        database_id,
        name,
        active_node: 1,
        mailboxes: if answered_by == 5 { 0 } else { 1_500 },
        ..Default::default()
    };
    let site = |name: &str| SiteStatus {
        name: name.into(),
        started: true,
        primary: name == "alpha",
        holds_control_majority: false,
        takeover_ms: 10_900,
        paired_database_ids: Vec::new(),
    };
    let voters = (1..=5).collect();
    GetStatusResponse {
        answered_by: identity(answered_by),
        state: NodeState::Member.into(),
        age: Some(StateAge::default()),
        dag_id: vec![7; 16].into(),
        dag_name: "mail.example.org".into(),
        lineage: lineage(1),
        control: Some(ControlGroupStatus { leader_node: 3, voters, ..Default::default() }),
        nodes: (1..=5).map(node).collect(),
        gates: (1..=5).map(gate).collect(),
        copies: copies.collect(),
        databases: named.map(database).collect(),
        sites: vec![site("alpha"), site("beta")],
        ..Default::default()
    }
}

/// Alpha has been unreachable for six minutes, and nothing is served.
pub fn without_alpha(answered_by: u64, databases: u64) -> GetStatusResponse {
    let mut status = healthy(answered_by, databases);
    for (node, gate) in status.nodes.iter_mut().zip(&mut status.gates).take(2) {
        (node.reachable, node.last_heard_ms, gate.age_ms) = (false, 370_000, 370_000);
    }
    for copy in &mut status.copies {
        let is_lost = copy.node_id < 3;
        copy.set_status(if is_lost {
            CopyStatus::ServiceDown
        } else {
            CopyStatus::DisconnectedAndHealthy
        });
    }
    for database in &mut status.databases {
        database.active_node = 0;
        status.interruptions.push(Interruption {
            database_id: database.database_id,
            database_name: database.name.clone(),
            last_active_node: 1,
            since_ms: 370_000,
        });
        status.warnings.push(Warning {
            code: "DATABASE_MAJORITY_LOST".into(),
            severity: Severity::Error.into(),
            message: format!("{} has lost its majority; activate beta", database.name),
            database_id: database.database_id,
            command: "dagctl site activate beta --plan".into(),
            ..Default::default()
        });
    }
    status
}
