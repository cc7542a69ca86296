//! How the DAG is, from any single node, and how many nodes it can still lose.

use dag_api::admin::v1::{CopyStatus, GetStatusResponse, NodeState, Severity};
use dag_types::DatabaseId;
use serde::Serialize;

use super::copies::{self, CopyLine};
use super::databases::{self, DatabaseLine};
use super::gates;
use super::witness_logs::{self, WitnessLine};
use crate::names::Names;
use crate::words::{hex, state_name};

/// Errors that pass by themselves when all nodes have started.
const OF_A_START: [&str; 9] = [
    "WITNESS_NOT_VOTING",
    "GATE_CLOSED",
    "NO_CONTROL_LEADER",
    "CONTROL_MAJORITY_AT_RISK",
    "DIRECTORY_NOT_MOUNTED",
    "DATABASE_NOT_MOUNTED",
    "DATABASE_MAJORITY_LOST",
    "DATABASE_REDUNDANCY",
    "COPY_DISCONNECTED",
];

/// A node's line.
#[derive(Debug, Serialize)]
pub struct NodeLine {
    pub node_id: u64,
    pub name: String,
    pub site: String,
    pub witness: bool,
    pub reachable: bool,
    pub last_heard_ms: u64,
    /// Its gate, as it last said: open, closed, none (a witness), unknown.
    pub gate: &'static str,
    pub active_copies: u32,
    pub copies: u32,
    pub boot_counter: u64,
    pub insecure: bool,
    /// Where front ends reach it.
    pub clients: String,
    /// What keeps active copies away by a person's wish: drained, blocked; empty: nothing.
    pub maintenance: String,
    /// It started a moment ago and may not serve yet.
    pub starting: bool,
    /// Its program's; empty: it has not said yet.
    pub version: String,
    /// What that was built from.
    pub commit: String,
}

/// Something that is wrong, or soon will be.
#[derive(Debug, Serialize)]
pub struct WarningLine {
    pub code: String,
    pub severity: &'static str,
    pub message: String,
    pub node: Option<String>,
}

/// The whole answer.
#[derive(Debug, Serialize)]
pub struct Shown {
    pub healthy: bool,
    /// It is not healthy yet, and nothing but a start a moment ago is the cause.
    pub starting: bool,
    pub answered_by: String,
    pub state: &'static str,
    pub age_ms: Option<u64>,
    pub dag_name: String,
    pub dag_id: String,
    pub lineage_epoch: Option<u64>,
    pub control_leader: Option<String>,
    pub control_voters: Vec<String>,
    /// How many more nodes may be lost, whichever they are, before a database stops.
    pub failure_tolerance: Option<u64>,
    pub nodes: Vec<NodeLine>,
    pub databases: Vec<DatabaseLine>,
    pub copies: Vec<CopyLine>,
    pub witness_logs: Vec<WitnessLine>,
    pub warnings: Vec<WarningLine>,
    pub message: String,
}

/// Whether a copy with this status needs no attention.
pub fn is_well(status: &str) -> bool {
    ["Mounted", "Healthy", "SeedingSource"].contains(&status)
}

/// The leader of the control group. A node remembers the last one, over a restart too: one that it hears neither as
/// a node nor in that group is none.
fn control_leader(status: &GetStatusResponse) -> Option<u64> {
    use CopyStatus::{DisconnectedAndHealthy, DisconnectedAndResynchronizing};
    let leader = status.control.as_ref().map(|it| it.leader_node).filter(|node| *node != 0)?;
    let own = status.answered_by.as_ref().map(|node| node.node_id);
    let is_disconnected = status.copies.iter().any(|copy| {
        (copy.database_id, Some(copy.node_id)) == (DatabaseId::CONTROL.0, own)
            && matches!(copy.status(), DisconnectedAndHealthy | DisconnectedAndResynchronizing)
    });
    let mut silent = status.nodes.iter().filter(|node| !node.reachable).flat_map(|it| &it.node);
    let is_lost = is_disconnected && silent.any(|node| node.node_id == leader);
    (!is_lost).then_some(leader)
}

/// A status as people see it.
pub fn shown(status: &GetStatusResponse) -> Shown {
    let names = Names::of(status);
    let control = status.control.clone().unwrap_or_default();
    let mut shown = Shown {
        healthy: false,
        starting: false,
        answered_by: status.answered_by.as_ref().map_or(String::new(), |node| node.name.clone()),
        state: state_name(status.state().as_str_name(), "NODE_STATE_"),
        age_ms: status.age.as_ref().map(|age| age.age_ms),
        dag_name: status.dag_name.clone(),
        dag_id: hex(&status.dag_id),
        lineage_epoch: status.lineage.as_ref().map(|lineage| lineage.epoch),
        control_leader: control_leader(status).map(|node| names.name(node)),
        control_voters: names.list(&control.voters),
        failure_tolerance: failure_tolerance(status),
        nodes: node_lines(status),
        databases: status
            .databases
            .iter()
            .map(|database| databases::line(database, &names))
            .collect(),
        copies: status.copies.iter().map(|copy| copies::line(copy, &names)).collect(),
        witness_logs: status
            .witness_logs
            .iter()
            .map(|log| witness_logs::line(log, &names))
            .collect(),
        warnings: warning_lines(status, &names),
        message: status.message.clone(),
    };
    shown.healthy = status.state() == NodeState::Member
        && shown.control_leader.is_some()
        && shown.nodes.iter().all(|node| node.reachable)
        && shown.databases.iter().all(|database| database.active.is_some())
        && shown.copies.iter().all(|copy| is_well(&copy.status))
        && status.witness_logs.iter().all(|log| log.running && log.voter)
        && shown.warnings.iter().all(|warning| warning.severity != "ERROR");
    let errors = shown.warnings.iter().filter(|warning| warning.severity == "ERROR");
    shown.starting = !shown.healthy
        && shown.nodes.iter().any(|node| node.starting)
        && shown.nodes.iter().all(|node| node.reachable)
        && errors.map(|error| error.code.as_str()).all(|code| OF_A_START.contains(&code));
    shown
}

/// The smallest number, over all databases, of voting copies that may still be lost.
fn failure_tolerance(status: &GetStatusResponse) -> Option<u64> {
    let spare = |database: &dag_api::admin::v1::Database| {
        let well = status.copies.iter().filter(|copy| {
            let serves = matches!(copy.status(), CopyStatus::Mounted | CopyStatus::Healthy);
            copy.database_id == database.database_id && copy.voter && serves
        });
        let needed = database.voters.len() / 2 + 1;
        let witness = status
            .witness_logs
            .iter()
            .filter(|log| log.database_id == database.database_id && log.running && log.voter);
        (well.count() + witness.count()).saturating_sub(needed) as u64
    };
    status.databases.iter().map(spare).min()
}

/// The nodes as a status has them.
pub fn node_lines(status: &GetStatusResponse) -> Vec<NodeLine> {
    let line = |node: &dag_api::admin::v1::NodeStatus| {
        let identity = node.node.clone().unwrap_or_default();
        NodeLine {
            node_id: identity.node_id,
            name: identity.name,
            site: identity.site,
            witness: node.witness,
            reachable: node.reachable,
            gate: gate_of(status, identity.node_id),
            last_heard_ms: node.last_heard_ms,
            active_copies: node.active_copies,
            copies: node.copies,
            boot_counter: identity.boot_counter,
            insecure: node.insecure,
            clients: node.api_address.clone(),
            maintenance: node.maintenance.clone(),
            starting: status.gates.iter().any(|it| it.node_id == identity.node_id && it.starting),
            version: node.version.clone(),
            commit: node.commit.clone(),
        }
    };
    status.nodes.iter().map(line).collect()
}

fn gate_of(status: &GetStatusResponse, node: u64) -> &'static str {
    let known = status.gates.iter().find(|gate| gate.node_id == node);
    known.map_or("unknown", |gate| gates::state_name(gates::known_state(gate)))
}

fn warning_lines(status: &GetStatusResponse, names: &Names) -> Vec<WarningLine> {
    let line = |warning: &dag_api::admin::v1::Warning| WarningLine {
        code: warning.code.clone(),
        severity: match warning.severity() {
            Severity::Error => "ERROR",
            Severity::Warning | Severity::Unspecified => "WARNING",
        },
        message: warning.message.clone(),
        node: (warning.node_id != 0).then(|| names.name(warning.node_id)),
    };
    status.warnings.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{Database, DatabaseCopy};

    use super::*;

    fn copy(node: u64, status: CopyStatus) -> DatabaseCopy {
        DatabaseCopy {
            database_id: 16,
            node_id: node,
            status: status.into(),
            voter: true,
            ..DatabaseCopy::default()
        }
    }

    #[test]
    fn failure_tolerance_counts_copies_that_could_take_over() {
        let mut status = GetStatusResponse {
            databases: vec![Database {
                database_id: 16,
                voters: vec![1, 2, 3],
                ..Database::default()
            }],
            copies: vec![
                copy(1, CopyStatus::Mounted),
                copy(2, CopyStatus::Healthy),
                copy(3, CopyStatus::Healthy),
            ],
            ..GetStatusResponse::default()
        };
        assert_eq!(failure_tolerance(&status), Some(1));
        status.copies[2].set_status(CopyStatus::Failed);
        assert_eq!(failure_tolerance(&status), Some(0));
        assert_eq!(failure_tolerance(&GetStatusResponse::default()), None);
    }

    #[test]
    fn a_control_leader_that_is_only_remembered_is_none() {
        use CopyStatus::{DisconnectedAndHealthy, Healthy};
        use dag_api::admin::v1::{ControlGroupStatus, NodeIdentity, NodeStatus};
        let node = |node_id| Some(NodeIdentity { node_id, ..NodeIdentity::default() });
        for (own, reachable, leader) in [
            (DisconnectedAndHealthy, false, None),
            (DisconnectedAndHealthy, true, Some(1)),
            (Healthy, false, Some(1)),
        ] {
            let status = GetStatusResponse {
                answered_by: node(2),
                control: Some(ControlGroupStatus { leader_node: 1, ..Default::default() }),
                nodes: vec![NodeStatus { node: node(1), reachable, ..NodeStatus::default() }],
                copies: vec![DatabaseCopy { database_id: DatabaseId::CONTROL.0, ..copy(2, own) }],
                ..GetStatusResponse::default()
            };
            assert_eq!(control_leader(&status), leader, "{own:?}, {reachable}");
        }
    }

    #[test]
    fn a_start_hides_no_error_that_stays() {
        use dag_api::admin::v1::{GateStatus, NodeIdentity, NodeStatus, Warning};
        let error = |code: &str| Warning {
            code: code.into(),
            severity: Severity::Error.into(),
            ..Warning::default()
        };
        let node = NodeIdentity { node_id: 1, name: "a1".into(), ..NodeIdentity::default() };
        let mut status = GetStatusResponse {
            state: NodeState::Member.into(),
            nodes: vec![NodeStatus { node: Some(node), reachable: true, ..NodeStatus::default() }],
            gates: vec![GateStatus { node_id: 1, starting: true, ..GateStatus::default() }],
            warnings: vec![error("GATE_CLOSED")],
            ..GetStatusResponse::default()
        };
        assert!(shown(&status).starting);
        status.warnings.push(error("COPY_FAILED"));
        assert!(!shown(&status).starting);
    }
}
