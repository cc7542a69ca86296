//! When mail for an unknown address is deferred instead of rejected, because the directory may be incomplete.
//!
//! | Cause | It ends |
//! | --- | --- |
//! | The DAG is being restored. | with the restore |
//! | The directory went on with a possible loss. From DAG version 4. | with the merge, or after [`PERIOD_MS`] |
//! | An operator or a finished restore has set a time. From DAG version 4. | at that time |
//!
//! A time that is set replaces the period of the losses before it, and does not affect later ones.

use dag_types::change::Change;
use dag_types::{DagVersion, DatabaseId, StateView};

use super::apply::{Ruling, Verdict, read_state};
use super::merge::LossRecord;
use super::record::{DAG, DagRecord};
use super::state::ControlState;

/// How long a deferral lasts unless an operator decides. Most mail servers retry for at least four days.
pub const PERIOD_MS: u64 = 3 * 24 * 3_600_000;

/// See [`Order::DeferAddresses`](super::Order::DeferAddresses).
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct DeferAddresses {
    /// Milliseconds since 1970. 0 ends the deferral.
    #[prost(uint64, tag = "1")]
    pub until_ms: u64,
}

/// The last [`DeferAddresses`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct DeferralRecord {
    /// As in the order.
    #[prost(uint64, tag = "1")]
    pub until_ms: u64,
    /// The round of the directory's last loss that was unmerged then, or 0. The record lapses with its merge.
    #[prost(uint64, tag = "2")]
    pub round: u64,
}

/// Why unknown addresses are deferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deferral {
    /// The restore of the DAG has not entered all addresses and forwards yet.
    Filling,
    /// It has, but no mailbox can be created until it has finished.
    Restoring,
    /// An old copy of the directory may have more addresses. It lasts until this time at most.
    Unmerged(u64),
    /// Nothing can be merged, and it lasts until this time.
    Until(u64),
}

impl Deferral {
    /// Whether the DAG is being restored.
    pub fn is_restore(self) -> bool {
        matches!(self, Self::Filling | Self::Restoring)
    }

    /// The time at which it ends at the latest, in milliseconds since 1970. A restore has none.
    pub fn until_ms(self) -> Option<u64> {
        match self {
            Self::Filling | Self::Restoring => None,
            Self::Unmerged(until_ms) | Self::Until(until_ms) => Some(until_ms),
        }
    }
}

impl ControlState {
    /// Why unknown addresses are deferred at this time, if they are.
    pub fn deferral(&self, now_ms: u64) -> Option<Deferral> {
        match (self.dag.restoring, self.dag.directory_complete) {
            (true, false) => return Some(Deferral::Filling),
            (true, true) => return Some(Deferral::Restoring),
            // An operator could not end it.
            _ if self.dag.version() < DagVersion::PROPERTIES => return None,
            _ => {}
        }
        let set = self.dag.deferral.unwrap_or_default();
        let loss = self.unmerged_directory_loss();
        let until_ms = match loss {
            Some(loss) if loss.round != set.round => loss.until_ms.saturating_add(PERIOD_MS),
            None if set.round != 0 => 0,
            _ => set.until_ms,
        };
        let may_merge = loss.is_some() && self.awaits_merge();
        let deferral = if may_merge { Deferral::Unmerged } else { Deferral::Until };
        (until_ms > now_ms).then(|| deferral(until_ms))
    }

    /// The last one. It stays unmerged if a node is replaced before its merge.
    fn unmerged_directory_loss(&self) -> Option<&LossRecord> {
        let is_unmerged = self.merges.iter().any(|merge| merge.result.is_none());
        let losses = self.losses.iter().filter(|loss| loss.database == DatabaseId::DIRECTORY.0);
        losses.max_by_key(|loss| loss.round).filter(|_| is_unmerged)
    }
}

pub(super) fn apply<V: StateView>(change: &mut Change<'_, V>, order: &DeferAddresses) -> Ruling<V> {
    let state = read_state(change)?;
    let round = state.unmerged_directory_loss().map_or(0, |loss| loss.round);
    let deferral = Some(DeferralRecord { until_ms: order.until_ms, round });
    if state.dag.deferral == deferral {
        return Ok(Verdict::was_so());
    }
    change.put(DAG, &DagRecord { deferral, ..state.dag });
    Ok(Verdict::changed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{MergeRecord, Order};
    use crate::scene::Scene;

    fn lose(state: &mut ControlState, database: DatabaseId, round: u64) {
        let (node, store) = (state.nodes[0].node, state.nodes[0].store.clone());
        state.merges = [MergeRecord { node, store, round, result: None }].into();
        state.losses.push(LossRecord { round, database: database.0, after_ms: 0, until_ms: round });
    }

    #[test]
    fn a_loss_of_the_directory_defers_until_its_merge_a_decision_or_its_time() {
        let state = &mut Scene::new("A1 A2 A3", &["DB1"]).control;
        lose(state, DatabaseId(16), 4);
        assert_eq!(state.deferral(9), None);
        lose(state, DatabaseId::DIRECTORY, 5);
        assert_eq!(state.deferral(9), Some(Deferral::Unmerged(5 + PERIOD_MS)));
        assert_eq!(state.deferral(5 + PERIOD_MS), None);

        state.dag.deferral = Some(DeferralRecord { until_ms: 0, round: 5 });
        assert_eq!(state.deferral(9), None);
        lose(state, DatabaseId::DIRECTORY, 6);
        assert_eq!(state.deferral(9), Some(Deferral::Unmerged(6 + PERIOD_MS)));
        state.dag.deferral = Some(DeferralRecord { until_ms: u64::MAX, round: 6 });
        assert_eq!(state.deferral(2 * PERIOD_MS), Some(Deferral::Unmerged(u64::MAX)));
        state.merges[0].store = "replaced".into();
        assert_eq!(state.deferral(9), Some(Deferral::Until(u64::MAX)));
        state.merges[0].result = Some(Default::default());
        assert_eq!(state.deferral(9), None);

        lose(state, DatabaseId::DIRECTORY, 7);
        state.dag.version = 3;
        assert_eq!(state.deferral(9), None);
    }

    #[test]
    fn a_set_time_follows_a_restore() {
        let mut scene = Scene::new("A1 A2 A3", &[]);
        scene.done(Order::DeferAddresses(DeferAddresses { until_ms: 10 }));
        assert_eq!(scene.control.deferral(9), Some(Deferral::Until(10)));
        assert_eq!(scene.control.deferral(10), None);
        scene.control.dag.restoring = true;
        assert_eq!(scene.control.deferral(10), Some(Deferral::Filling));
    }
}
