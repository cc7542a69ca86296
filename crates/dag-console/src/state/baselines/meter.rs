//! The traffic of each database between two readings of the nodes' counters.

use std::collections::BTreeMap;

use dag_api::admin::v1::{Database, GetCountersResponse, GetStatusResponse};

/// Deliveries are not attributed to a longer step, in seconds.
const STEP_MAX: u64 = 30;
/// The expunges of a node that was unreachable for up to this many seconds still count.
const ABSENCE_MAX: u64 = 15 * 60;

/// What happened since the previous step.
#[derive(Debug, Default)]
pub struct Step {
    pub from: u64,
    pub now: u64,
    /// Empty if the state of the DAG is unknown.
    pub databases: Vec<Traffic>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Traffic {
    pub id: u64,
    pub name: String,
    /// None during a gap or a known outage.
    pub deliveries: Option<u64>,
    /// The time from which they were counted, and their number. None during a gap.
    pub expunges: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
pub struct Meter {
    /// When the previous step ended.
    time: u64,
    /// Each node's last counters, and when they were read.
    nodes: BTreeMap<u64, (u64, GetCountersResponse)>,
}

impl Meter {
    pub fn step(
        &mut self,
        mut counters: Vec<GetCountersResponse>,
        status: Option<&GetStatusResponse>,
        now: u64,
    ) -> Step {
        // The settings may list one node under two addresses.
        counters.sort_by_key(|it| it.node_id);
        counters.dedup_by_key(|it| it.node_id);
        self.nodes.retain(|_, (time, _)| *time < now && now - *time <= ABSENCE_MAX);
        let databases = status.into_iter().flat_map(|status| {
            let outage = status.probe_outage.as_ref().filter(|outage| outage.receiving);
            status.databases.iter().filter(|it| !it.canary).map(move |database| {
                let is_out =
                    outage.is_some_and(|it| it.database_ids.contains(&database.database_id));
                (database, is_out || status.restoring)
            })
        });
        let databases = databases.map(|(database, is_out)| {
            let traffic = self.traffic(database, &counters, now);
            Traffic { deliveries: traffic.deliveries.filter(|_| !is_out), ..traffic }
        });
        let step = Step { from: self.time, now, databases: databases.collect() };
        self.time = now;
        self.nodes.extend(counters.into_iter().map(|it| (it.node_id, (now, it))));
        step
    }

    /// Only the active copy counts, and it may have been on several nodes during the step.
    fn traffic(&self, database: &Database, counters: &[GetCountersResponse], now: u64) -> Traffic {
        let id = database.database_id;
        let mut is_measured = false;
        let mut deliveries = 0_u64;
        let mut expunged = 0_u64;
        let mut from = self.time;
        for current in counters {
            let Some((time, earlier)) = self.nodes.get(&current.node_id) else { continue };
            let is_same_process = earlier.start_time_ms == current.start_time_ms;
            let before = earlier.databases.get(&id).filter(|_| is_same_process);
            let before = before.copied().unwrap_or_default();
            let after = current.databases.get(&id).copied().unwrap_or_default();
            if is_same_process && *time == self.time && now - time <= STEP_MAX {
                is_measured |= current.node_id == database.active_node;
                deliveries =
                    deliveries.saturating_add(after.deliveries.saturating_sub(before.deliveries));
            }
            if after.expunged > before.expunged {
                expunged = expunged.saturating_add(after.expunged - before.expunged);
                from = from.min(*time);
            }
        }
        Traffic {
            id,
            name: database.name.clone(),
            deliveries: is_measured.then_some(deliveries),
            expunges: (is_measured || expunged > 0).then_some((from, expunged)),
        }
    }
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{DatabaseTraffic, ProbeOutage};

    use super::*;

    fn counters(node_id: u64, start_time_ms: u64, count: u64) -> GetCountersResponse {
        GetCountersResponse {
            node_id,
            start_time_ms,
            databases: [(16, DatabaseTraffic { deliveries: count, expunged: count })].into(),
            ..Default::default()
        }
    }

    fn active_on(active_node: u64) -> GetStatusResponse {
        let database = Database { database_id: 16, active_node, ..Default::default() };
        GetStatusResponse { databases: vec![database], ..Default::default() }
    }

    #[test]
    fn what_was_not_measured_is_never_counted_as_silence() {
        let mut meter = Meter::default();
        let mut step = |counters, status: GetStatusResponse, now| {
            let traffic = meter.step(counters, Some(&status), now).databases.remove(0);
            (traffic.deliveries, traffic.expunges)
        };
        let both = |first, second| vec![counters(1, 0, first), counters(2, 0, second)];
        assert_eq!(step(both(5, 0), active_on(1), 100), (None, None), "the first reading");
        assert_eq!(step(both(8, 4), active_on(2), 110), (Some(7), Some((100, 7))), "a switchover");
        assert_eq!(step(both(8, 4), active_on(0), 120), (None, None), "not mounted");
        assert_eq!(step(vec![counters(1, 0, 8)], active_on(2), 130), (None, None), "unreachable");
        assert_eq!(step(both(8, 9), active_on(2), 140), (None, Some((120, 5))), "reachable again");
        let restarted = || vec![counters(2, 1, 2)];
        assert_eq!(step(restarted(), active_on(2), 150), (None, Some((140, 2))), "a restart");
        assert_eq!(step(restarted(), active_on(2), 160), (Some(0), Some((150, 0))), "silence");
        let outage = ProbeOutage { database_ids: vec![16], receiving: true, ..Default::default() };
        let out = GetStatusResponse { probe_outage: Some(outage), ..active_on(2) };
        assert_eq!(step(restarted(), out, 170).0, None, "a known outage");
        assert_eq!(step(restarted(), active_on(2), 50), (None, None), "the clock was set back");
    }
}
