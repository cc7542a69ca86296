//! Which node should lead the control group while only some links are broken.
//!
//! Gates stay open only on the nodes that the control leader reaches. If the link between two sites fails and both still
//! reach the witness, a leader in the passive site keeps its majority, and the active site would lose its leases.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dag_types::{DatabaseId, Millis, NodeId};

use crate::control::{ControlState, DatabaseRecord, ReplicaRecord};
use crate::report::{GateReport, NodeReport, Reports};

/// The nodes that a control leader reaches, without those whose lease it has not renewed for half of its length. Over a
/// flapping link, a node can answer often enough to count as reachable while its lease runs out.
pub fn sustained(reports: &Reports, lease: Millis, in_office: Millis) -> BTreeSet<NodeId> {
    let half = Millis(lease.0 / 2);
    let is_expiring = |it: &NodeReport| match it.gate {
        GateReport::Open(left) => in_office >= half && left.saturating_sub(it.last_heard) < half,
        GateReport::Closed(_) | GateReport::Unknown => false,
    };
    reports.nodes.iter().filter(|it| it.reachable && !is_expiring(it)).map(|it| it.node).collect()
}

/// The nodes that have answered a control leader without obtaining a lease, each with the time at which that began.
#[derive(Debug, Default)]
pub struct Applicants(BTreeMap<NodeId, Millis>);

impl Applicants {
    /// The longest wait, in leases.
    const PATIENCE: u64 = 4;

    /// The nodes that have answered for a whole lease with their gates closed, and whose link is the likely cause:
    /// this leader renews others, or its log does not reach them either.
    ///
    /// Their requests may reach no leader at all. Each leader therefore waits for as long as the gate had been closed
    /// when it began to wait, so that the time between two handovers doubles, up to a limit.
    pub fn overdue(&mut self, reports: &Reports, lease: Millis, now: Millis) -> BTreeSet<NodeId> {
        let answering = || reports.nodes.iter().filter(|it| it.reachable);
        let grants = answering().any(|it| matches!(it.gate, GateReport::Open(_)));
        let before = core::mem::take(&mut self.0);
        let mut overdue = BTreeSet::new();
        for report in answering().filter(|it| grants || it.control_copy_disconnected) {
            let Some(closed_for) = report.awaits_grant else { continue };
            let since = before.get(&report.node).copied().unwrap_or(now);
            self.0.insert(report.node, since);
            let wait = (closed_for.0 / 2).clamp(lease.0, Self::PATIENCE * lease.0);
            if now.saturating_sub(since).0 >= wait {
                overdue.insert(report.node);
            }
        }
        overdue
    }
}

/// The other voters of the control group that `leader` should ask whom they reach, in two rounds. Those of its own site
/// come last, because they probably share its link. There are none while it sustains a majority of every database.
pub fn candidates<'a>(
    state: &'a ControlState,
    sustained: &BTreeSet<NodeId>,
    leader: NodeId,
) -> [Vec<&'a ReplicaRecord>; 2] {
    if stranded(state, sustained).is_empty() {
        return Default::default();
    }
    let voters = state.database(DatabaseId::CONTROL).into_iter().flat_map(DatabaseRecord::voters);
    let others = voters.filter(|it| it.node() != leader && sustained.contains(&it.node()));
    let (near, far) = others.partition(|it| state.site_of(it.node()) == state.site_of(leader));
    [far, near]
}

/// Whether a leader that reaches these nodes would keep more databases in service, and stop none. Leadership therefore
/// never passes back while the same links are broken.
pub fn serves_more(
    state: &ControlState,
    sustained: &BTreeSet<NodeId>,
    reached: &BTreeSet<NodeId>,
) -> bool {
    let (here, there) = (stranded(state, sustained), stranded(state, reached));
    there.len() < here.len() && there.is_subset(&here)
}

/// The databases of whose voters these nodes are no majority.
fn stranded(state: &ControlState, nodes: &BTreeSet<NodeId>) -> BTreeSet<DatabaseId> {
    let lacks_majority = |database: &&DatabaseRecord| {
        let present = database.voters().filter(|it| nodes.contains(&it.node()));
        2 * present.count() <= database.voters().count()
    };
    let databases = state.databases.iter().filter(|it| it.id() != DatabaseId::CONTROL);
    databases.filter(lacks_majority).map(DatabaseRecord::id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn asked(scene: &Scene, sustained: &[u64], leader: u64) -> [Vec<u64>; 2] {
        let rounds = candidates(&scene.control, &nodes(sustained), NodeId(leader));
        rounds.map(|voters| voters.iter().map(|it| it.node().0).collect())
    }

    #[test]
    fn a_leader_without_the_active_site_gives_way_only_to_a_voter_that_reaches_it() {
        let scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        assert!(asked(&scene, &[2, 3, 4, 5], 3).concat().is_empty());
        assert_eq!(asked(&scene, &[3, 4, 5], 3), [[5], [4]]);
        let is_better = |it: &[u64]| serves_more(&scene.control, &nodes(&[3, 4, 5]), &nodes(it));
        assert!(is_better(&[1, 2, 3, 4, 5]));
        assert!(!is_better(&[3, 4, 5]));
    }

    #[test]
    fn a_leader_in_the_active_site_stays() {
        let scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        assert!(asked(&scene, &[1, 2, 5], 1).concat().is_empty());
        assert!(!serves_more(&scene.control, &nodes(&[1, 2, 5]), &nodes(&[1, 2, 3, 4, 5])));
    }

    #[test]
    fn a_node_that_answers_while_its_lease_runs_out_is_not_sustained() {
        let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        scene.node(1).gate = GateReport::Open(Millis(3900));
        scene.node(2).gate = GateReport::Open(Millis(5000));
        scene.node(2).last_heard = Millis(1100);
        scene.node(3).gate = GateReport::Closed("it has just started".into());
        scene.lose(4);
        let after = |in_office| sustained(&scene.reports, Millis(8000), Millis(in_office));
        assert_eq!(after(4000), nodes(&[3, 5]));
        // A new leader inherits leases that the election has used up.
        assert_eq!(after(3999), nodes(&[1, 2, 3, 5]));
    }

    #[test]
    fn a_node_that_answers_and_obtains_no_lease_becomes_overdue() {
        let mut scene = Scene::new("A1 A2 B3 B4 C5w", &["DB1"]);
        let mut applicants = Applicants::default();
        let mut look = |scene: &mut Scene, now: u64| {
            for (node, closed_for) in [(1, now), (2, now + 20_000)] {
                scene.node(node).gate = GateReport::Closed("the lease expired".into());
                scene.node(node).awaits_grant = Some(Millis(closed_for));
            }
            applicants.overdue(&scene.reports, Millis(8000), Millis(now))
        };
        // No other leader would open this gate.
        scene.node(3).gate = GateReport::Closed("the store failed".into());
        let expected: [(u64, &[u64]); 5] =
            [(0, &[]), (7999, &[]), (8000, &[1]), (19_998, &[1]), (20_000, &[1, 2])];
        for (now, overdue) in expected {
            assert_eq!(look(&mut scene, now), nodes(overdue), "at {now}");
        }
        // A node that returns needs time to ask.
        scene.lose(1);
        assert_eq!(look(&mut scene, 21_000), nodes(&[2]));
        scene.node(1).reachable = true;
        assert_eq!(look(&mut scene, 22_000), nodes(&[2]));
        // A leader that grants nothing is waiting for something other than a link.
        scene.node(4).gate = GateReport::Closed("the lease expired".into());
        assert_eq!(look(&mut scene, 90_000), nodes(&[]));
        // After a restart of all nodes, it may be waiting for the very site that it cannot reach.
        scene.node(1).control_copy_disconnected = true;
        let expected: [(u64, &[u64]); 3] = [(100_000, &[]), (131_999, &[]), (132_000, &[1])];
        for (now, overdue) in expected {
            assert_eq!(look(&mut scene, now), nodes(overdue), "at {now}");
        }
    }
}
