//! Whether the first copy of a database may form its Raft group.
//!
//! An empty log does not prove that a group is new: the disk may have been rolled back, or the copy may have become
//! the first while its node was away. Forming the group again would reuse its first term for different entries. A
//! majority of the voters must therefore confirm that their logs are empty too.

use alloc::format;

use dag_types::{CopyStatus, NodeId};

use crate::check::Check;
use crate::control::{ControlState, DatabaseRecord, ReplicaRecord};
use crate::report::Reports;

/// The name of [`first_node_runs`].
pub const FIRST_NODE: &str = "first-node";
/// How long the nodes of a new DAG can take to hear of each other.
pub const FIRST_CONTACT_MS: u64 = 3_000;

/// What the other members' reports allow an empty first copy to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It forms the group.
    Form,
    /// It asks again soon, because enough members are about to start.
    Ask,
    /// It waits, because the group exists or has no majority.
    Wait,
}

/// What is known of another member's log.
#[derive(PartialEq, Eq)]
enum LogState {
    Empty,
    Written,
    Opening,
    Unavailable,
}

/// Only its first copy can form a new database, so that copy's node has to run.
pub fn first_node_runs(state: &ControlState, reports: &Reports, first: NodeId) -> Check {
    let report = reports.node(first);
    let is_away = report.is_some_and(|it| !it.reachable && it.last_heard.0 > FIRST_CONTACT_MS);
    let value = format!("the first copy is on {}", state.name_of(first));
    let check = Check::new(FIRST_NODE, !is_away, value, "a running node").advice(
        "name a running node first, or use `--skip first-node` to have it mounted when that node returns",
    );
    Check { skippable: true, ..check }
}

/// Decides for the empty copy on the node `own`.
pub fn decide(database: &DatabaseRecord, reports: &Reports, own: NodeId) -> Verdict {
    let state = |member: &ReplicaRecord| match member.node() == own {
        true => LogState::Empty,
        false => log_state(database, reports, member),
    };
    let count = |wanted: LogState| database.voters().filter(|it| state(it) == wanted).count();
    let (empty, half) = (count(LogState::Empty), database.voters().count() / 2);
    if database.members().any(|member| state(member) == LogState::Written) {
        Verdict::Wait
    } else if empty > half {
        Verdict::Form
    } else if empty + count(LogState::Opening) > half {
        Verdict::Ask
    } else {
        Verdict::Wait
    }
}

fn log_state(database: &DatabaseRecord, reports: &Reports, member: &ReplicaRecord) -> LogState {
    let (last, runs, opens) = match database.is_witness(member.id()) {
        true => {
            reports.witness(database).map(|log| (log.last, log.running, log.failure.is_empty()))
        }
        false => reports.copy(database.id(), member.node()).map(|copy| {
            let runs = copy.is_sound() || copy.is_disconnected();
            (copy.last.index, runs, copy.status == CopyStatus::Initializing)
        }),
    }
    .unwrap_or_default();
    match reports.reaches(member.node()) {
        _ if last > 0 => LogState::Written,
        true if runs => LogState::Empty,
        true if opens => LogState::Opening,
        _ => LogState::Unavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    fn new_database(shape: &str) -> Scene {
        let mut scene = Scene::new(shape, &["DB1"]);
        for copy in &mut scene.reports.copies {
            (copy.last.index, copy.status) = (0, CopyStatus::DisconnectedAndHealthy);
        }
        scene
    }

    fn verdict(scene: &Scene) -> Verdict {
        decide(&scene.database("DB1"), &scene.reports, NodeId(1))
    }

    #[test]
    fn a_group_is_formed_once_a_majority_is_known_to_be_empty() {
        assert_eq!(verdict(&new_database("A1")), Verdict::Form);
        for shape in ["A1 A2 A3", "A1 A2 C3w"] {
            let mut scene = new_database(shape);
            scene.lose(3);
            assert_eq!(verdict(&scene), Verdict::Form, "{shape}");
            scene.copy("DB1", 2).status = CopyStatus::Initializing;
            assert_eq!(verdict(&scene), Verdict::Ask, "{shape}");
            scene.copy("DB1", 2).status = CopyStatus::Failed;
            assert_eq!(verdict(&scene), Verdict::Wait, "{shape}");
        }
    }

    #[test]
    fn a_group_of_which_any_member_has_entries_is_not_formed_again() {
        let mut scene = new_database("A1 A2 C3w");
        scene.copy("DB1", 2).last.index = 1;
        assert_eq!(verdict(&scene), Verdict::Wait);
        let mut scene = new_database("A1 A2 C3w");
        scene.reports.witness_logs.iter_mut().for_each(|log| log.last = 1);
        assert_eq!(verdict(&scene), Verdict::Wait);
    }
}
