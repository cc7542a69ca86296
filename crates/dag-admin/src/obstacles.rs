//! What a command waits for: a database without a majority, a control group without a leader, nodes
//! that have just started, a full disk.

use std::collections::BTreeSet;

use dag_api::Reason;
use dag_api::admin::v1::{Database, GetStatusResponse, NodeState};

use crate::names::{Names, is_reachable};

/// With a site a hundred databases may be lost, each for the same reason.
const TOLD: usize = 3;

/// What keeps a DAG from answering, one sentence each.
pub fn obstacles(status: &GetStatusResponse) -> Vec<String> {
    if status.state() != NodeState::Member {
        return Vec::new();
    }
    let names = Names::of(status);
    let mut found = Vec::new();
    let starting = status.gates.iter().filter(|gate| gate.starting);
    let starting: Vec<u64> = starting.map(|gate| gate.node_id).collect();
    if !starting.is_empty() {
        let nodes = names.list(&starting).join(", ");
        found.push(format!("{nodes}: just started, and not allowed to serve yet"));
    }
    let control = status.control.clone().unwrap_or_default();
    if control.leader_node == 0 && !control.voters.is_empty() {
        let up = up(status, &control.voters);
        found.push(format!(
            "the control group has no leader: {}",
            counted(&up, &control.voters, &names)
        ));
    }
    let stopped = status.databases.iter().filter(|database| database.active_node == 0);
    let told = stopped.clone().take(TOLD);
    found.extend(told.map(|database| without_active(status, database, &names)));
    if let Some(more) = stopped.count().checked_sub(TOLD).filter(|more| *more > 0) {
        found.push(format!("{more} more databases have no active copy"));
    }
    let full = status.warnings.iter().filter(|it| it.code == Reason::DiskLow.as_str());
    let full: BTreeSet<u64> = full.map(|it| it.node_id).collect();
    if !full.is_empty() {
        let nodes = names.list(&Vec::from_iter(full)).join(", ");
        found.push(format!("{nodes}: the disk has less free space than its reserve"));
    }
    found
}

fn without_active(status: &GetStatusResponse, database: &Database, names: &Names) -> String {
    let up = up(status, &database.voters);
    let name = &database.name;
    match up.len() > database.voters.len() / 2 {
        true => format!("{name}: no copy is active yet"),
        false => format!("{name}: {}", counted(&up, &database.voters, names)),
    }
}

fn up(status: &GetStatusResponse, voters: &[u64]) -> Vec<u64> {
    voters.iter().copied().filter(|id| is_reachable(status, *id)).collect()
}

fn counted(up: &[u64], voters: &[u64], names: &Names) -> String {
    let needed = voters.len() / 2 + 1;
    let is = if up.len() == 1 { "is" } else { "are" };
    let down: Vec<u64> = voters.iter().filter(|id| !up.contains(id)).copied().collect();
    let down = names.list(&down).join(", ");
    format!(
        "{} of {} voters {is} up, but quorum requires {needed}; down: {down}",
        up.len(),
        voters.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dag_api::admin::v1::GateStatus;

    fn status(up: [bool; 3]) -> GetStatusResponse {
        let mut status = testkit::status::healthy(3, 1);
        status.nodes.iter_mut().zip(up).for_each(|(node, is_up)| node.reachable = is_up);
        (status.databases[0].voters, status.databases[0].active_node) = (vec![1, 2, 3], 0);
        status
    }

    #[test]
    fn a_database_without_a_majority_says_who_is_missing() {
        let told = obstacles(&status([false, false, true]));
        assert_eq!(told, ["DB1: 1 of 3 voters is up, but quorum requires 2; down: a1, a2"]);
        assert_eq!(obstacles(&status([true, false, true])), ["DB1: no copy is active yet"]);
    }

    #[test]
    fn what_serves_and_what_has_no_dag_waits_for_nothing() {
        let mut status = status([true; 3]);
        status.databases[0].active_node = 1;
        assert_eq!(obstacles(&status), Vec::<String>::new());
        status.gates = vec![GateStatus { node_id: 2, starting: true, ..GateStatus::default() }];
        assert_eq!(obstacles(&status), ["a2: just started, and not allowed to serve yet"]);
        status.set_state(NodeState::Unprovisioned);
        assert_eq!(obstacles(&status), Vec::<String>::new());
    }
}
