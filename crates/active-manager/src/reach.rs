//! Which node should lead the control group while only some links are broken.
//!
//! Gates stay open only on the nodes that the control leader reaches. If the link between two sites fails and both still
//! reach the witness, a leader in the passive site keeps its majority, and the active site would lose its leases.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::control::{ControlState, DatabaseRecord, ReplicaRecord};
use crate::report::Reports;

/// The other voters of the control group that `leader` should ask whom they reach. There are none while it reaches a
/// majority of every database.
pub fn candidates<'a>(
    state: &'a ControlState,
    reports: &Reports,
    leader: NodeId,
) -> Vec<&'a ReplicaRecord> {
    if reports.is_forked() || stranded(state, |node| reports.reaches(node)).is_empty() {
        return Vec::new();
    }
    let voters = state.database(DatabaseId::CONTROL).into_iter().flat_map(DatabaseRecord::voters);
    voters.filter(|it| it.node() != leader && reports.reaches(it.node())).collect()
}

/// Whether a leader that reaches these nodes would keep more databases in service, and stop none. Leadership therefore
/// never passes back while the same links are broken.
pub fn serves_more(state: &ControlState, reports: &Reports, reached: &BTreeSet<NodeId>) -> bool {
    let here = stranded(state, |node| reports.reaches(node));
    let there = stranded(state, |node| reached.contains(&node));
    there.len() < here.len() && there.is_subset(&here)
}

/// The databases of whose voters a node reaches no majority.
fn stranded(state: &ControlState, reaches: impl Fn(NodeId) -> bool) -> BTreeSet<DatabaseId> {
    let lacks_majority = |database: &&DatabaseRecord| {
        2 * database.voters().filter(|it| reaches(it.node())).count() <= database.voters().count()
    };
    let databases = state.databases.iter().filter(|it| it.id() != DatabaseId::CONTROL);
    databases.filter(lacks_majority).map(DatabaseRecord::id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    #[test]
    fn a_leader_without_the_active_site_gives_way_only_to_a_voter_that_reaches_it() {
        let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        let asked = |scene: &Scene| {
            let voters = candidates(&scene.control, &scene.reports, NodeId(3));
            Vec::from_iter(voters.iter().map(|it| it.node().0))
        };
        scene.lose(1);
        assert!(asked(&scene).is_empty());
        scene.lose(2);
        assert_eq!(asked(&scene), [4, 5]);
        let is_better = |nodes: &[u64]| {
            let reached = nodes.iter().copied().map(NodeId).collect();
            serves_more(&scene.control, &scene.reports, &reached)
        };
        assert!(is_better(&[1, 2, 3, 4, 5]));
        assert!(!is_better(&[3, 4, 5]));
    }

    #[test]
    fn a_leader_in_the_active_site_stays() {
        let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        [3, 4].into_iter().for_each(|node| scene.lose(node));
        assert!(candidates(&scene.control, &scene.reports, NodeId(1)).is_empty());
        assert!(!serves_more(&scene.control, &scene.reports, &(1..=5).map(NodeId).collect()));
    }
}
