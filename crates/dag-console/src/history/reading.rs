//! The counters of a node or gateway at one moment, and the sample that two such readings give.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_api::admin::v1::{DurationCounts, GetCountersResponse};

use crate::state::history::series::{Measure, Sample};

/// Readings that are farther apart than this do not describe one step.
const APART_MAX: Duration = Duration::from_secs(15);
/// The methods that deliver mail.
const DELIVERIES: [&str; 2] = ["DeliverMessage", "DeliverMessages"];

/// The number of durations in each bucket, by its upper bound in microseconds. The last bound is `u64::MAX`.
#[derive(Debug, Clone, Default, PartialEq)]
struct Histogram(BTreeMap<u64, u64>);

impl Histogram {
    fn add(&mut self, up_to_seconds: f64, count: u64) {
        let bucket = self.0.entry((up_to_seconds * 1e6).round() as u64).or_default();
        *bucket = bucket.saturating_add(count);
    }

    fn of<'a>(all: impl IntoIterator<Item = &'a DurationCounts>) -> Self {
        let mut sum = Self::default();
        all.into_iter()
            .flat_map(|it| &it.buckets)
            .for_each(|it| sum.add(it.up_to_seconds, it.count));
        sum
    }

    /// The 99th percentile of what was counted since `earlier`, in seconds. It is interpolated within its bucket,
    /// and is the last finite bound if it lies beyond that, as in Prometheus.
    fn slowest_since(&self, earlier: &Self) -> Option<f64> {
        let added = |(bound, count): (&u64, &u64)| {
            Some((*bound, count.checked_sub(*earlier.0.get(bound).unwrap_or(&0))? as f64))
        };
        let buckets: Vec<(u64, f64)> = self.0.iter().map(added).collect::<Option<_>>()?;
        let (mut rank, mut lower) = (0.99 * buckets.iter().map(|it| it.1).sum::<f64>(), 0.0);
        for (bound, count) in buckets {
            let upper = if bound == u64::MAX { lower } else { bound as f64 / 1e6 };
            if count > 0.0 && count >= rank {
                return Some(lower + (upper - lower) * rank / count);
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Reading {
    /// Differs after a restart. A gateway does not report it; there, a count that falls shows the restart.
    run: u64,
    /// By a monotonic clock.
    taken: Duration,
    deliveries: u64,
    rejections: u64,
    delivery_times: Histogram,
    other_times: Histogram,
    sync_times: Histogram,
    copy_queue: Option<u64>,
    replay_queue: Option<u64>,
    disk_free: Option<u64>,
}

impl Reading {
    pub fn of_node(counters: &GetCountersResponse) -> Self {
        let calls = |delivers: bool| {
            let all = counters.calls.iter();
            Histogram::of(
                all.filter(|it| DELIVERIES.contains(&it.0.as_str()) == delivers).map(|it| it.1),
            )
        };
        Self {
            run: counters.start_time_ms,
            taken: Duration::from_millis(counters.running_ms),
            deliveries: counters.deliveries,
            rejections: counters.refusals.values().fold(0, |sum, it| sum.saturating_add(*it)),
            delivery_times: calls(true),
            other_times: calls(false),
            sync_times: Histogram::of(&counters.fsync),
            copy_queue: Some(counters.copy_queue_max),
            replay_queue: Some(counters.replay_queue_max),
            disk_free: counters.disk_free_bytes,
        }
    }

    /// Reads a gateway's `/metrics`. None if the text is not a gateway's.
    pub fn of_gateway(metrics: &str, taken: Duration) -> Option<Self> {
        let lines = metrics.lines().filter_map(|line| {
            let (name, value) =
                line.strip_prefix("holdfast_front_")?.trim_end().rsplit_once(' ')?;
            Some((name, value.parse::<f64>().ok()? as u64))
        });
        let values: BTreeMap<&str, u64> = lines.collect();
        let recipients = |result: &str| {
            values.get(&*format!("recipients_total{{result=\"{result}\"}}")).copied().unwrap_or(0)
        };
        let histogram = |name: &str| {
            let prefix = format!("{name}_duration_seconds_bucket{{le=\"");
            let mut cumulative = Histogram::default();
            for (name, count) in &values {
                let bound = name.strip_prefix(&prefix).and_then(|it| it.strip_suffix("\"}"));
                bound
                    .and_then(|it| it.parse().ok())
                    .into_iter()
                    .for_each(|it| cumulative.add(it, *count));
            }
            let mut below = 0;
            for count in cumulative.0.values_mut() {
                (*count, below) = (count.saturating_sub(below), *count);
            }
            cumulative
        };
        Some(Self {
            taken,
            deliveries: recipients("stored"),
            rejections: values.get("deferrals_total")?.saturating_add(recipients("refused")),
            delivery_times: histogram("delivery"),
            other_times: histogram("command"),
            ..Self::default()
        })
    }

    /// The step that starts at `time`. Rates and latencies need a recent reading of the same process.
    pub fn sample(&self, earlier: Option<&Self>, time: u64) -> Sample {
        let level = |value: Option<u64>| value.map(|it| it as f64);
        let levels = Sample::at(time)
            .with(Measure::CopyQueue, level(self.copy_queue))
            .with(Measure::ReplayQueue, level(self.replay_queue))
            .with(Measure::DiskFree, level(self.disk_free));
        let with_rates = |earlier: &Self| {
            let apart = self.taken.checked_sub(earlier.taken);
            let apart = apart.filter(|it| *it <= APART_MAX && self.run == earlier.run)?;
            let rate = |now: u64, then| Some(now.checked_sub(then)? as f64 / apart.as_secs_f64());
            let sample = levels
                .with(Measure::Deliveries, Some(rate(self.deliveries, earlier.deliveries)?))
                .with(Measure::Rejections, Some(rate(self.rejections, earlier.rejections)?))
                .with(
                    Measure::DeliveryLatency,
                    self.delivery_times.slowest_since(&earlier.delivery_times),
                )
                .with(Measure::OtherLatency, self.other_times.slowest_since(&earlier.other_times))
                .with(Measure::SyncLatency, self.sync_times.slowest_since(&earlier.sync_times));
            Some(sample)
        };
        earlier.and_then(with_rates).unwrap_or(levels)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use dag_api::admin::v1::DurationBucket;

    use super::*;

    /// A gateway's page after so many quick and slow deliveries.
    pub fn metrics(quick: u64, slow: u64) -> String {
        let (bucket, all) = ("holdfast_front_delivery_duration_seconds_bucket", quick + slow);
        format!(
            "# TYPE holdfast_front_deferrals counter\nholdfast_front_deferrals_total {slow}\n\
             holdfast_front_recipients_total{{result=\"stored\"}} {all}\n\
             holdfast_front_recipients_total{{result=\"deferred\"}} {slow}\n\
             {bucket}{{le=\"0.01\"}} {quick}\n{bucket}{{le=\"2.0\"}} {quick}\n\
             {bucket}{{le=\"10.0\"}} {all}\n{bucket}{{le=\"+Inf\"}} {all}\n# EOF\n"
        )
    }

    fn node(start_time_ms: u64, seconds: u64, deliveries: u64) -> Reading {
        let bucket = |up_to_seconds, count| DurationBucket { up_to_seconds, count };
        let buckets = vec![bucket(0.5, 0), bucket(f64::INFINITY, deliveries)];
        Reading::of_node(&GetCountersResponse {
            start_time_ms,
            running_ms: seconds * 1_000,
            deliveries,
            calls: [("DeliverMessages".into(), DurationCounts { buckets, ..Default::default() })]
                .into(),
            disk_free_bytes: Some(64),
            ..Default::default()
        })
    }

    #[test]
    fn a_rate_needs_two_recent_readings_of_one_process() {
        let now = node(1, 100, 500);
        let sample = now.sample(Some(&node(1, 92, 100)), 0);
        assert_eq!(sample.get(Measure::Deliveries), Some(50.0));
        assert_eq!(sample.get(Measure::DeliveryLatency), Some(0.5), "beyond the last bound");
        assert_eq!(sample.get(Measure::OtherLatency), None, "no call is not a quick call");
        let (restarted, long_ago, same) = (node(0, 90, 100), node(1, 40, 100), node(1, 100, 500));
        for earlier in [None, Some(&restarted), Some(&long_ago), Some(&same)] {
            let sample = now.sample(earlier, 0);
            assert_eq!(sample.get(Measure::Deliveries), None, "{earlier:?}");
            assert_eq!(sample.get(Measure::DiskFree), Some(64.0));
        }
    }

    #[test]
    fn a_gateways_latency_is_that_of_the_step_alone() {
        let read = |quick, slow, seconds| {
            Reading::of_gateway(&metrics(quick, slow), Duration::from_secs(seconds)).unwrap()
        };
        let sample = read(1_000_098, 2, 20).sample(Some(&read(1_000_000, 0, 10)), 0);
        assert_eq!(sample.get(Measure::Deliveries), Some(10.0));
        assert_eq!(sample.get(Measure::Rejections), Some(0.2_f32.into()));
        assert_eq!(sample.get(Measure::DeliveryLatency), Some(6.0));
        let restarted = read(5, 0, 30).sample(Some(&read(1_000_098, 2, 20)), 0);
        assert_eq!(restarted.get(Measure::Deliveries), None);
        assert_eq!(Reading::of_gateway("holdfast_deliveries_total 7\n", Duration::ZERO), None);
    }
}
