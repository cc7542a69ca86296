//! The hold of a rehearsal: feeds the probes, the copies' states and the nodes' counters to
//! `active_manager::rehearsal::watch`.

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::control::rehearsal::{Level, RehearsalRecord};
use active_manager::control::{ControlState, OperationState};
use active_manager::rehearsal::course::CANCELLED;
use active_manager::rehearsal::probes::{Condition, Probes};
use active_manager::rehearsal::watch::{Counts, Meter, Verdict, Watch, check_load};
use dag_api::Reason;
use dag_api::admin::v1 as api;
use dag_node::cluster::reports::{PATIENCE, STALE};
use dag_node::node::Node;
use dag_types::{DatabaseId, NodeId};
use futures::future::join_all;
use tokio::time::Instant;

use super::steps::report_of;
use crate::Leader;
use crate::operation::{Execution, StepError, StepResult};

const LOOK: Duration = Duration::from_millis(500);
/// How often the counters are read.
const SAMPLE: Duration = Duration::from_secs(5);
/// How often the report is stored. A change of the control leader loses the measurements since then.
const STORE: Duration = Duration::from_secs(15);

impl Leader {
    /// Holds until the time is over, or fails with the reason to return early.
    pub(super) async fn hold(&self, at: &Execution) -> StepResult {
        // What was heard a second ago may be from before the last move.
        self.node.ask_all(STALE).await;
        let (lead, known) = self.record(at).await?;
        let mut record = report_of(&lead.state, &known)?;
        let since_ms = known.steps.last().map_or(0, |step| step.begun_ms);
        // The wall clock only tells how long earlier leaders have held.
        let before_ms = self.node.wall().0.saturating_sub(since_ms).min(record.hold_ms);
        let before_ms = before_ms.max(record.held_ms);
        let began = Instant::now();
        let mut watch = Watch::new(since_ms);
        let mut meter = Meter::default();
        let mut next_sample = began;
        let mut next_store = began;
        loop {
            let (lead, known) = self.record(at).await?;
            let reports = self.node.cluster_reports(STALE);
            let held_ms = before_ms + began.elapsed().as_millis() as u64;
            let verdict =
                watch.look(&mut record, (&lead.state, &reports), &probes(&self.node), held_ms);
            let end = match verdict {
                Verdict::Return(why) => Some(Err(StepError::failed(why))),
                Verdict::Done => {
                    Some(Ok(format!("{} served for {} s", record.site, held_ms / 1000)))
                }
                Verdict::Hold if known.state() == OperationState::Cancelling => {
                    Some(Err(StepError::failed(CANCELLED)))
                }
                Verdict::Hold => None,
            };
            let now = Instant::now();
            if record.level() == Level::Full && (end.is_some() || now >= next_sample) {
                next_sample = now + SAMPLE;
                self.sample(&lead.state, &mut record, &mut meter, held_ms).await;
            }
            if end.is_some() || now >= next_store {
                next_store = now + STORE;
                self.store_report(at, record.clone()).await?;
            }
            match end {
                Some(end) => return end,
                None => tokio::time::sleep(LOOK).await,
            }
        }
    }

    async fn sample(
        &self,
        state: &ControlState,
        record: &mut RehearsalRecord,
        meter: &mut Meter,
        at_ms: u64,
    ) {
        let nodes: Vec<NodeId> = state.data_nodes(&record.site).collect();
        let read = join_all(nodes.iter().map(|node| self.counts_at(*node))).await;
        let read = nodes.iter().zip(read).filter_map(|(node, counts)| Some((*node, counts?)));
        let read = BTreeMap::from_iter(read);
        let silent = nodes.iter().filter(|node| !read.contains_key(*node));
        let silent: Vec<String> = silent.map(|node| state.name_of(*node)).collect();
        let mut load = record.load.unwrap_or_default();
        meter.add(&mut load, at_ms, read, nodes.len());
        record.load = Some(load);
        record.set_check(check_load(&load, &silent));
    }

    async fn counts_at(&self, node: NodeId) -> Option<Counts> {
        if node == self.node.id() {
            let own = self.node.clone();
            return self.node.blocking(move || counts(&own.counters())).await;
        }
        let mut client = self.node.admin_client(node).ok()?;
        let call = client.get_counters(api::GetCountersRequest {});
        let response = tokio::time::timeout(PATIENCE, call).await.ok()?.ok()?;
        Some(counts(response.get_ref()))
    }
}

fn counts(counters: &api::GetCountersResponse) -> Counts {
    let deliveries = counters.calls.iter().filter(|(method, _)| method.starts_with("Deliver"));
    let buckets = deliveries.flat_map(|(_, durations)| &durations.buckets);
    let refused = |reason: Reason| counters.refusals.get(reason.as_str()).copied().unwrap_or(0);
    Counts {
        started_ms: counters.start_time_ms,
        deliveries: counters.deliveries,
        requests: counters.calls.values().map(|durations| durations.count).sum(),
        slow_deliveries: buckets.filter(|it| it.up_to_seconds > 1.0).map(|it| it.count).sum(),
        overloads: refused(Reason::Overloaded) + refused(Reason::DiskLow),
    }
}

/// The current results of all consoles. A failure that any of them sees counts.
pub(super) fn probes(node: &Node) -> Probes {
    let mut probes = Probes::default();
    let now_ms = node.wall().0;
    for console in node.probe_results() {
        let report = console.report.unwrap_or_default();
        let places = [api::FaultPlace::MailServer, api::FaultPlace::Certificate];
        let faults = report.findings.into_iter().filter(|it| places.contains(&it.place()));
        probes.faults.extend(faults.map(|it| it.subject));
        for result in report.probes {
            let states = [result.receiving(), result.reading()];
            let condition = if states.contains(&api::ProbeState::Failing) {
                Condition::Failing(result.failing_ms.saturating_add(console.age_ms))
            } else if states == [api::ProbeState::Good; 2] {
                let age_ms = result.success_age_ms.map(|age| age.saturating_add(console.age_ms));
                Condition::Good(age_ms.map_or(0, |age| now_ms.saturating_sub(age)))
            } else {
                Condition::Unmeasured
            };
            let known = match result.database_id {
                0 => probes.gateways.entry((result.site, result.gateway)).or_default(),
                id => probes.databases.entry(DatabaseId(id)).or_default(),
            };
            *known = condition.max(*known);
        }
    }
    probes
}
