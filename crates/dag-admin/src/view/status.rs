//! How the DAG is, from any single node, and how many nodes it can still lose.

use dag_api::admin::v1::{
    CopyAilment, CopyStatus, DatabaseCopy, GetStatusResponse, Interruption, Severity, Warning,
};
use dag_types::DatabaseId;
use serde::Serialize;

use super::backups::{self, BackupLine};
use super::certificates::{self, CertificateLine};
use super::copies::{self, CopyLine};
use super::databases::{self, DatabaseLine};
use super::gates;
use super::witness_logs::{self, WitnessLine};
use crate::admin::{Survey, Unanswered};
use crate::names::Names;
use crate::verdict::Verdict;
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

/// Whether this is the active copy of a database or of the directory, and stores no new mail.
pub fn is_stalled(status: &GetStatusResponse, copy: &DatabaseCopy) -> bool {
    let stops_writes = |it: &Warning| {
        it.database_id == copy.database_id
            && matches!(&*it.code, "WRITES_STALLED" | "NO_SECOND_DISK" | "DISK_LOW")
    };
    copy.status() == CopyStatus::Mounted
        && copy.database_id != DatabaseId::CONTROL.0
        && (copy.ailment() == CopyAilment::LowDisk || status.warnings.iter().any(stops_writes))
}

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
    /// The whole DAG is being restored from a backup.
    pub restoring: bool,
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
    pub backups: Vec<BackupLine>,
    /// The first to expire comes first.
    pub certificates: Vec<CertificateLine>,
    /// The mail in transit on each server.
    pub queues: Vec<super::queues::QueueLine>,
    pub warnings: Vec<WarningLine>,
    pub message: String,
    /// The groups without an active copy, and since when.
    pub interruptions: Vec<InterruptionLine>,
    /// The nodes that were asked and gave no status.
    pub unanswered: Vec<Unanswered>,
    pub verdict: Verdict,
}

/// A database, the directory or the control group that has no active copy.
#[derive(Debug, Serialize)]
pub struct InterruptionLine {
    pub name: String,
    /// Null: the responding node has not seen it active since it started.
    pub last_active: Option<String>,
    pub since_ms: u64,
}

/// The leader of the control group.
fn control_leader(status: &GetStatusResponse) -> Option<u64> {
    status.control.as_ref().map(|it| it.leader_node).filter(|node| *node != 0)
}

/// Whether the responding node knows which databases exist. The directory always does.
pub fn knows_databases(status: &GetStatusResponse) -> bool {
    !status.starting && status.copies.iter().any(|it| it.database_id != DatabaseId::CONTROL.0)
}

fn errors(status: &GetStatusResponse) -> impl Iterator<Item = &str> {
    let errors = status.warnings.iter().filter(|warning| warning.severity() == Severity::Error);
    errors.map(|error| error.code.as_str())
}

/// Whether every node, copy and database is as it should be.
pub fn is_healthy(status: &GetStatusResponse) -> bool {
    knows_databases(status)
        && control_leader(status).is_some()
        && status.nodes.iter().all(|node| node.reachable)
        && status.databases.iter().all(|database| database.active_node != 0)
        && status.copies.iter().all(|copy| copy.status().is_well())
        && status.witness_logs.iter().all(|log| log.running && log.voter)
        && errors(status).next().is_none()
}

/// Whether the DAG is not healthy only because a node has just started.
pub fn is_only_starting(status: &GetStatusResponse) -> bool {
    let others_start = status.gates.iter().any(|gate| gate.starting)
        && status.nodes.iter().all(|node| node.reachable);
    !is_healthy(status)
        && (status.starting || others_start)
        && errors(status).all(|code| OF_A_START.contains(&code))
}

/// A status as people see it. There must be a response.
pub fn shown(survey: &Survey) -> Shown {
    let status = &survey.responses[0];
    let names = Names::of(status);
    let control = status.control.clone().unwrap_or_default();
    let interruption = |known: &Interruption| InterruptionLine {
        name: known.database_name.clone(),
        last_active: (known.last_active_node != 0).then(|| names.name(known.last_active_node)),
        since_ms: known.since_ms,
    };
    Shown {
        healthy: is_healthy(status),
        starting: is_only_starting(status),
        restoring: status.restoring,
        answered_by: status.responder().to_owned(),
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
        backups: status.backups.iter().map(backups::line).collect(),
        certificates: status.certificates.iter().map(certificates::line).collect(),
        queues: super::queues::lines(status),
        warnings: warning_lines(status, &names),
        message: status.message.clone(),
        interruptions: status.interruptions.iter().map(interruption).collect(),
        unanswered: survey.unanswered.clone(),
        verdict: Verdict::of(survey),
    }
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
    let spare = status.databases.iter().map(spare).min();
    let cannot_fail_over = status.has_warning("NO_FAILOVER_TARGET");
    spare.map(|spare| if cannot_fail_over { 0 } else { spare })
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
    let line = |warning: &Warning| WarningLine {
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
    use dag_api::admin::v1::{Database, NodeState};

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
    fn a_database_whose_other_voters_are_full_stores_no_mail() {
        let mut status = GetStatusResponse::default();
        let active = copy(1, CopyStatus::Mounted);
        status.warnings.push(Warning { code: "DISK_LOW".into(), node_id: 2, ..Warning::default() });
        assert!(!is_stalled(&status, &active));
        status.warnings[0].database_id = active.database_id;
        assert!(is_stalled(&status, &active));
        assert!(!is_stalled(&status, &copy(2, CopyStatus::Healthy)));
    }

    #[test]
    fn a_start_hides_no_error_that_stays() {
        use dag_api::admin::v1::{GateStatus, NodeIdentity, NodeStatus};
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
            copies: vec![copy(1, CopyStatus::Initializing)],
            warnings: vec![error("GATE_CLOSED")],
            ..GetStatusResponse::default()
        };
        assert!(is_only_starting(&status));
        status.warnings.push(error("COPY_FAILED"));
        assert!(!is_only_starting(&status));
    }
}
