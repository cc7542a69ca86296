//! This node's own numbers, summed over its databases, for callers that draw graphs.

use dag_api::admin::v1 as api;
use storage::durations::Durations;

use crate::copies::reports::copies::known_copies;
use crate::node::Node;

impl Node {
    /// The counters as of now.
    pub fn counters(&self) -> api::GetCountersResponse {
        let mut copies = known_copies(self);
        copies.retain(|copy| copy.node_id == self.id().0);
        let longest = |queue: fn(&api::DatabaseCopy) -> u64| copies.iter().map(queue).max();
        let calls = self.calls.durations().map(|(name, it)| (name.to_owned(), counts(it)));
        let space = self.admission.space();
        let mut response = api::GetCountersResponse {
            node_id: self.id().0,
            node_name: self.settings.name.clone(),
            start_time_ms: self.started_at.0,
            running_ms: self.running().0,
            calls: calls.filter(|(_, counts)| counts.count > 0).collect(),
            fsync: Some(counts(self.store.syncs())),
            copy_queue_max: longest(|copy| copy.copy_queue_length).unwrap_or(0),
            replay_queue_max: longest(|copy| copy.replay_queue_length).unwrap_or(0),
            disk_free_bytes: space.root.iter().chain(space.copies.values()).map(|it| it.free).min(),
            disk_reserve_bytes: self.settings.budget.disk_reserve.0,
            counts_databases: true,
            ..api::GetCountersResponse::default()
        };
        let databases = self.calls.databases();
        for (database, counted) in &databases {
            let traffic = api::DatabaseTraffic {
                deliveries: counted.delivered(),
                expunged: counted.expunged(),
            };
            if traffic != api::DatabaseTraffic::default() {
                response.databases.insert(database.0, traffic);
            }
        }
        for counted in databases.values().map(|it| &**it).chain([self.calls.elsewhere()]) {
            response.deliveries += counted.delivered();
            for (reason, count) in counted.refused() {
                *response.refusals.entry(reason.as_str().to_owned()).or_default() += count;
            }
        }
        response
    }
}

fn counts(durations: &Durations) -> api::DurationCounts {
    let counted = durations.counted();
    let bucket = |(up_to_seconds, count)| api::DurationBucket { up_to_seconds, count };
    api::DurationCounts {
        count: counted.count,
        seconds: counted.seconds,
        buckets: counted.buckets.into_iter().map(bucket).collect(),
    }
}
