//! Warns when the majority of a group is nearly too far away, or would be after the loss of one voter.

use alloc::format;
use alloc::vec::Vec;

use dag_types::heartbeat::round_trip_max;
use dag_types::{DatabaseId, Millis, NodeId};

use super::{Code, Finding};
use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;
use crate::witness;

/// A round trip is near the limit from this percentage of it.
const NEAR_PERCENT: u64 = 75;

/// The link that a majority depends on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CriticalLink {
    is_needed_now: bool,
    round_trip: Millis,
    from: NodeId,
    to: NodeId,
}

/// One finding for the worst link, because hundreds of databases can share it.
pub(super) fn finding(state: &ControlState, reports: &Reports) -> Option<Finding> {
    let timeouts = state.dag.database_timeouts.unwrap_or_default();
    let limit = round_trip_max(Millis(timeouts.election_ms_min.into()));
    let near_us = limit.0 * 10 * NEAR_PERCENT;
    reports.nodes.iter().flat_map(|it| it.round_trips_us.values()).find(|us| **us >= near_us)?;
    let links = state.databases.iter().filter_map(|database| {
        Some((critical_link(state, reports, database, near_us)?, &database.name))
    });
    let (CriticalLink { is_needed_now, round_trip, from, to }, name) = links.max()?;
    let needs = if is_needed_now { "needs" } else { "would, after one more failure, need" };
    let message = format!(
        "the majority of {name} {needs} the link from {} to {}, whose round trip is {round_trip}; \
         at most {limit} is supported",
        state.name_of(from),
        state.name_of(to),
    );
    Some(Finding { code: Code::MajorityDistant, node: Some(to), database: None, message })
}

fn critical_link(
    state: &ControlState,
    reports: &Reports,
    database: &DatabaseRecord,
    near_us: u64,
) -> Option<CriticalLink> {
    let copies = database.replicas.iter().filter(|copy| copy.voter);
    let mut voters: Vec<NodeId> = copies.map(|copy| copy.node()).collect();
    let leader = match database.id() {
        DatabaseId::CONTROL => reports.control.leader,
        id => {
            let active = reports.active(id);
            voters.extend(witness::wanted(state, database, active).witness.map(|it| it.node()));
            active
        }
    };
    // A group that has no leader may lack one because of the distance.
    let from = leader.or_else(|| voters.iter().copied().find(|it| reports.reaches(*it)))?;
    let measured = &reports.node(from)?.round_trips_us;
    let others = voters.iter().filter(|to| **to != from && reports.reaches(**to));
    let mut links: Vec<_> = others.filter_map(|to| Some((*measured.get(to)?, *to))).collect();
    links.sort_unstable();
    let (needed, near) = (voters.len() / 2, links.partition_point(|(us, _)| *us < near_us));
    let (us, to) = *links.get(near.max(needed.checked_sub(1)?)).filter(|_| near <= needed)?;
    Some(CriticalLink { is_needed_now: near < needed, round_trip: Millis(us / 1000), from, to })
}
