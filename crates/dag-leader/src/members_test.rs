use active_manager::control::{DatabaseRecord, NodeRecord, ReplicaRecord};
use dag_node::copies::reports::copies::a_status;

use super::*;

/// Nodes 1 to 3 of a site, and the last of them is leaving since entry 10.
pub(crate) fn leaving(site: &[u64]) -> ControlState {
    let node = |node: &u64| NodeRecord {
        node: *node,
        site: "A".into(),
        leaving_since: if Some(node) == site.last() { 10 } else { 0 },
        ..NodeRecord::default()
    };
    ControlState {
        dag: active_manager::control::DagRecord::default(),
        lineage: Vec::new(),
        sites: Vec::new(),
        nodes: site.iter().map(node).collect(),
        databases: vec![control_group(site)],
        node_policies: Vec::new(),
        database_policies: Vec::new(),
        copy_policies: Vec::new(),
        operations: Vec::new(),
        openings: Vec::new(),
        settings: active_manager::control::Settings::DEFAULT,
        seeds: Vec::new(),
        losses: Vec::new(),
        past_losses: Vec::new(),
        merges: Vec::new(),
        access: Default::default(),
        drift: Default::default(),
        backups: Vec::new(),
        rehearsals: Vec::new(),
        fences: Vec::new(),
        pairings: Vec::new(),
        next_replica: 9,
        next_database: 16,
    }
}

/// Each node's copy has a number of its own, a hundred above the node's.
fn control_group(site: &[u64]) -> DatabaseRecord {
    let copy = |node: &u64| ReplicaRecord {
        replica: node + 100,
        node: *node,
        voter: true,
        ..ReplicaRecord::default()
    };
    let replicas = site.iter().map(copy).collect();
    DatabaseRecord { database: CONTROL.0, replicas, ..DatabaseRecord::default() }
}

#[test]
fn a_store_that_was_given_up_says_nothing_for_the_one_in_its_place() {
    use dag_types::{LogId, ReplicaId};
    let follower = |replica, index| replication::FollowerStatus {
        replica: ReplicaId(replica),
        node: NodeId(2),
        matched: Some(LogId { term: 1, index }),
        silent_ms: None,
    };
    let mut status = a_status(replication::Role::Leader);
    // The lost store of node 2 still votes; its new one, 102, has everything.
    status.followers = vec![follower(12, 3), follower(102, 10)];
    let state = leaving(&[1, 2]);
    assert_eq!(matched(&state, &status, NodeId(2)), Some(10));
    status.followers = vec![follower(12, 30)];
    assert_eq!(matched(&state, &status, NodeId(2)), None);
}

#[test]
fn nobody_votes_for_certain_while_a_change_is_under_way() {
    use replication::MemberStatus;
    let member = |node: u64, voter| MemberStatus {
        log_only: false,
        replica: dag_types::ReplicaId(node + 10),
        node: NodeId(node),
        voter,
    };
    let members = vec![member(3, true), member(1, true), member(2, false)];
    let mut status = a_status(replication::Role::Leader);
    status.members = members;
    assert_eq!(votes_of(&status), sorted(&[1, 3]));
    assert!(has_left(&status, NodeId(4)) && !has_left(&status, NodeId(2)));
    status.joint = true;
    assert_eq!(votes_of(&status), None);
    assert!(!has_left(&status, NodeId(4)));
}
