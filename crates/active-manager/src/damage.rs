//! When a damaged body counts as lost, and when a disk counts as failing.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use dag_types::{DatabaseId, Millis, NodeId};

use crate::control::ControlState;

/// How long a fault counts against a disk.
const REMEMBERED: Millis = Millis(3_600_000);

/// The result of trying to repair one body on one copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BodyVerdict {
    /// This copy has the right bytes.
    Whole,
    /// The database no longer has this body.
    Removed,
    /// No copy that has answered has it, and these nodes have not answered.
    Awaiting(Vec<NodeId>),
    /// It is bad on every copy.
    Lost,
}

/// The nodes with a copy of the database, apart from those that were declared lost.
pub fn holders(state: &ControlState, database: DatabaseId) -> Vec<NodeId> {
    let copies = state.database(database).into_iter().flat_map(|record| &record.replicas);
    let counts = |node: &NodeId| !state.is_lost(*node) && state.is_started(state.site_of(*node));
    copies.map(|copy| copy.node()).filter(counts).collect()
}

/// The verdict on a body that none of the nodes in `answered` has. Silence never counts as an answer.
pub fn without_source(
    state: &ControlState,
    database: DatabaseId,
    answered: &BTreeSet<NodeId>,
) -> BodyVerdict {
    let mut silent = holders(state, database);
    silent.retain(|node| !answered.contains(node));
    if silent.is_empty() { BodyVerdict::Lost } else { BodyVerdict::Awaiting(silent) }
}

/// What one bad body says about its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The disk returned other bytes than were written.
    Altered,
    /// The disk reported an error.
    ReadError,
    /// The body was repaired a short time ago, and is bad again.
    Relapse,
}

impl DiskFault {
    /// How many of this kind within [`REMEMBERED`] show that the disk keeps failing. A single accident can alter
    /// many bodies, and a scrub then finds them all at once.
    fn limit(self) -> usize {
        match self {
            Self::Altered => 5_000,
            Self::ReadError => 10,
            Self::Relapse => 3,
        }
    }
}

/// The recent faults of one disk.
#[derive(Debug, Clone, Default)]
pub struct DiskFaults([VecDeque<Millis>; 3]);

impl DiskFaults {
    /// Counts one bad body. `now` is monotonic.
    pub fn note(&mut self, fault: DiskFault, now: Millis) {
        let times = &mut self.0[fault as usize];
        times.push_back(now);
        if times.len() > fault.limit() {
            times.pop_front();
        }
    }

    /// Whether the disk keeps failing, so that its copies should not be active.
    pub fn is_failing(&self, now: Millis) -> bool {
        [DiskFault::Altered, DiskFault::ReadError, DiskFault::Relapse].into_iter().any(|fault| {
            let times = &self.0[fault as usize];
            times.len() == fault.limit() && now.saturating_sub(times[0]) < REMEMBERED
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::scene::Scene;

    #[test]
    fn a_body_is_lost_only_once_every_copy_has_answered() {
        let scene = Scene::new("A1 A2 A3", &["DB1"]);
        let verdict = |answered: &[u64]| {
            let answered = answered.iter().copied().map(NodeId).collect();
            without_source(&scene.control, DatabaseId(16), &answered)
        };
        assert_eq!(verdict(&[1, 2]), BodyVerdict::Awaiting(vec![NodeId(3)]));
        assert_eq!(verdict(&[1, 2, 3]), BodyVerdict::Lost);
    }

    #[test]
    fn one_accident_is_forgiven_and_a_disk_that_keeps_failing_is_not() {
        let mut faults = DiskFaults::default();
        (0..1_000).for_each(|_| faults.note(DiskFault::Altered, Millis(0)));
        (0..2).for_each(|_| faults.note(DiskFault::Relapse, Millis(0)));
        assert!(!faults.is_failing(Millis(1)));
        faults.note(DiskFault::Relapse, Millis(1));
        assert!(faults.is_failing(Millis(1)));
        assert!(!faults.is_failing(REMEMBERED));
    }
}
