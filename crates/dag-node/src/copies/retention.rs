//! Tells each group how far the other copies have come, and how much log this node can afford to keep for them.
//!
//! Passive copies keep the log too, because any of them may be the leader when an absent copy returns. They learn the
//! positions from the reports that nodes exchange anyway.

use std::collections::BTreeMap;

use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, ReplicaId};
use replication::{GroupStatus, LogLimit, MemberStatus, Retention};
use storage::log::ENTRY_MEMORY_BYTES;

use crate::cluster::Member;
use crate::copies::CopyNode;

/// Without a setting, a database may keep half its size in log, and at least this much.
const LOG_BYTES_MIN: u64 = 1 << 30;
/// The index of the kept entries may take this part of `budget.cache`, in addition to it.
const CACHE_PART: u64 = 2;

/// Where a copy was when it was last reported as running.
#[derive(Debug, Clone, Copy)]
struct Position {
    applied: u64,
    last: u64,
}

/// The last known positions of the copies on other nodes.
#[derive(Debug, Default)]
pub struct KnownPositions(BTreeMap<(DatabaseId, ReplicaId), Position>);

impl KnownPositions {
    /// Takes in the latest reports, and tells every group what to keep.
    pub fn tell_groups(&mut self, node: &CopyNode, member: &Member, groups: &[GroupStatus]) {
        let Some(state) = node.control() else { return };
        let reports = member.peers.members().into_iter().filter_map(|(id, _)| node.reports.of(id));
        let reports: Vec<_> = reports.collect();
        let reported = reports.iter().flat_map(|report| &report.copies);
        let reported: BTreeMap<_, _> = reported
            .map(|it| ((DatabaseId(it.database_id), ReplicaId(it.replica_id)), it))
            .collect();
        let mut before = std::mem::take(&mut self.0);
        for status in groups {
            let Some(group) = member.registry.get(status.database) else { continue };
            if status.database == DatabaseId::CONTROL {
                group.retain(Retention::UNINFORMED);
                continue;
            }
            let mut positions = Vec::new();
            for other in other_copies(status) {
                let copy = (status.database, other.replica);
                let report = reported.get(&copy);
                // A failed copy is rebuilt, and never reads the log.
                if report.is_some_and(|it| it.status() == api::CopyStatus::Failed) {
                    continue;
                }
                let position = report.and_then(|it| position(it)).or(before.remove(&copy));
                self.0.extend(position.map(|position| (copy, position)));
                positions.push(position);
            }
            let index = |at: Option<dag_types::LogId>| at.map_or(0, |at| at.index);
            let purged = index(status.purged);
            let mut seeds = state.seeds.iter().filter(|seed| seed.database() == status.database);
            let is_seeded = seeds.clone().next().is_some();
            let is_seeding = seeds.any(|seed| {
                seed.node() == node.id()
                    || node.reports.of(seed.node()).is_some_and(|it| it.is_fresh())
            });
            // A seed that is about to start may take this copy's state as it is now.
            let needed = if is_seeded { purged } else { index(status.applied) };
            let (absent, present) = limits(node, status.database, groups.len() as u64);
            let needed_after = Some(needed_after(&positions, purged).min(needed));
            group.retain(Retention { needed_after, is_seeding, absent, present });
        }
    }
}

/// Whether a seed, or a copy whose node is not heard, may need the log of this one.
pub(super) fn is_awaited(node: &CopyNode, status: &GroupStatus) -> bool {
    let is_seeded = |state: &active_manager::control::ControlState| {
        state.seeds.iter().any(|seed| seed.database() == status.database)
    };
    node.control().is_some_and(|state| is_seeded(&state))
        || other_copies(status).any(|it| !node.reports.of(it.node).is_some_and(|it| it.is_fresh()))
}

fn other_copies(status: &GroupStatus) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|it| it.replica != status.replica && !it.log_only)
}

/// A copy that is closed or still opening reports no position.
fn position(copy: &api::DatabaseCopy) -> Option<Position> {
    let (applied, last) = (copy.applied_index, copy.last_log_index);
    (applied > 0).then_some(Position { applied, last: last.max(applied) })
}

/// A copy whose position is unknown may need everything, and one that the log has left behind needs nothing.
fn needed_after(positions: &[Option<Position>], purged: u64) -> u64 {
    let needed = positions.iter().filter_map(|position| match position {
        None => Some(purged),
        Some(Position { applied, last }) => (*last >= purged).then_some(purged.max(*applied)),
    });
    needed.min().unwrap_or(u64::MAX)
}

/// The limits for absent copies, which all databases may reach together, and for those that are catching up. Both are
/// taken from the space that is still free, so the logs never use more than they leave.
fn limits(node: &CopyNode, database: DatabaseId, databases: u64) -> (LogLimit, LogLimit) {
    let budget = &node.settings.budget;
    let free = node.admission.free_bytes(database);
    let room = free.map_or(LOG_BYTES_MIN, |free| free.saturating_sub(budget.disk_reserve.0));
    let entries = budget.cache.0 / CACHE_PART / ENTRY_MEMORY_BYTES;
    let wanted = budget.log.map(|size| size.0).unwrap_or_else(|| {
        let long =
            node.store.copy(database).filter(|it| it.log().payload_bytes() > LOG_BYTES_MIN / 2);
        long.map_or(0, |copy| copy.state().stored_bytes() / 2).max(LOG_BYTES_MIN)
    });
    let absent = LogLimit { bytes: wanted.min(room / databases), entries: entries / databases };
    (absent, LogLimit { bytes: absent.bytes.max(room / 2), entries })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_needed_from_the_slowest_copy_that_it_can_still_help() {
        let at = |applied, last| Some(Position { applied, last });
        assert_eq!(needed_after(&[at(900, 950), at(400, 400)], 100), 400);
        assert_eq!(needed_after(&[at(900, 950), None], 100), 100, "unknown");
        assert_eq!(needed_after(&[at(900, 950), at(90, 99)], 100), 900, "left behind");
        assert_eq!(needed_after(&[at(900, 950), at(90, 100)], 100), 100, "replaying");
    }
}
