//! Asks every node and gateway for its counters at the end of each step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use axum::http::{Request, header};
use bytes::Bytes;
use daemon::http::Connection;
use dag_api::admin::v1::{GetCountersRequest, GetCountersResponse};
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tonic::Code;
use units::HostPort;

use super::reading::Reading;
use crate::console::Console;
use crate::lock;
use crate::settings::Gateway;
use crate::state::calendar;
use crate::state::history::GatewayState;
use crate::state::history::series::{Measure, Sample, Source, Tier};
use crate::watch::Link;

/// How long a node or gateway may take.
const PATIENCE: Duration = Duration::from_secs(3);
/// The size of a gateway's metrics.
const METRICS_MAX: usize = 1 << 20;
const STEP_MS: u64 = Tier::Fine.step() * 1_000;

/// A reading, or the end of a sentence that begins with the source's name.
type Outcome = (Source, Result<Reading, String>);

pub async fn run(console: Arc<Console>) {
    let (started, history) = (Instant::now(), &console.history);
    let mut earlier = BTreeMap::new();
    // The first reading is only the base of the first rates. The nodes have a moment to connect.
    sleep(Duration::from_secs(1)).await;
    let mut is_first = true;
    loop {
        // A timer may fire a little early by the wall clock.
        let now = (calendar::now_ms() + 100) / 1_000;
        let links = console.watch.links();
        let gateways = console.settings.gateways.iter().map(|it| read_gateway(it, started));
        let (nodes, gateways) =
            tokio::join!(join_all(links.iter().map(read_node)), join_all(gateways));
        note_gateways(&console, &gateways);
        let outcomes: Vec<Outcome> = links.iter().zip(&nodes).map(outcome).collect();
        crate::baselines::count(&console, nodes.into_iter().flatten().collect(), now).await;

        let (mut readings, mut troubles) = (BTreeMap::new(), BTreeMap::new());
        for (source, outcome) in outcomes.into_iter().chain(gateways) {
            match outcome {
                Ok(reading) => drop(readings.insert(source, reading)),
                Err(why) => drop(troubles.insert(source, why)),
            }
        }
        troubles.retain(|source, _| !readings.contains_key(source));
        lock(&history.troubles).sources = troubles;
        if !std::mem::take(&mut is_first) {
            let time = now.saturating_sub(Tier::Fine.step());
            let samples = samples(&readings, &earlier, &sites(&console), time);
            let _ = history.blocking(move |history| history.record(&samples, now)).await;
        }
        earlier = readings;
        // Less than a second is too short for a rate.
        let left = STEP_MS - (calendar::now_ms() + 1_000) % STEP_MS;
        sleep(Duration::from_millis(left + 1_000)).await;
    }
}

/// The site of each node.
fn sites(console: &Console) -> BTreeMap<String, String> {
    let snapshot = console.watch.current();
    let nodes = snapshot.best().into_iter().flat_map(|best| &best.nodes).flat_map(|it| &it.node);
    nodes.map(|node| (node.name.clone(), node.site.clone())).collect()
}

/// The sample of each source, and the deliveries of each site and of the DAG.
fn samples(
    readings: &BTreeMap<Source, Reading>,
    earlier: &BTreeMap<Source, Reading>,
    sites: &BTreeMap<String, String>,
    time: u64,
) -> Vec<(Source, Sample)> {
    let (mut samples, mut sums) = (Vec::new(), BTreeMap::<Source, f64>::new());
    for (source, reading) in readings {
        let sample = reading.sample(earlier.get(source), time);
        if let (Source::Node(name), Some(rate)) = (source, sample.get(Measure::Deliveries)) {
            let site = sites.get(name).cloned().map(Source::Site);
            site.into_iter()
                .chain([Source::Dag])
                .for_each(|it| *sums.entry(it).or_default() += rate);
        }
        samples.push((source.clone(), sample));
    }
    let sum = |(source, rate)| (source, Sample::at(time).with(Measure::Deliveries, Some(rate)));
    samples.extend(sums.into_iter().map(sum));
    samples
}

async fn read_node(link: &Link) -> Result<GetCountersResponse, String> {
    let silent = || "does not respond".to_owned();
    let mut client = link.client().ok_or_else(silent)?;
    let response = timeout(PATIENCE, client.get_counters(GetCountersRequest {})).await;
    let response = response.map_err(|_| silent())?.map(tonic::Response::into_inner);
    response.map_err(|status| match status.code() {
        Code::PermissionDenied => format!("denies this console its counters: {}", status.message()),
        Code::Unavailable => silent(),
        _ => dag_admin::admin::in_words(&status),
    })
}

fn outcome((link, response): (&Link, &Result<GetCountersResponse, String>)) -> Outcome {
    match response {
        // The node's own name holds before any status has named it.
        Ok(counters) => (Source::Node(counters.node_name.clone()), Ok(Reading::of_node(counters))),
        Err(why) => (Source::Node(link.node.name.clone()), Err(why.clone())),
    }
}

async fn read_gateway(gateway: &Gateway, started: Instant) -> Outcome {
    let address = &gateway.metrics;
    let reading = match timeout(PATIENCE, metrics(address)).await {
        Ok(Ok(text)) => Reading::of_gateway(&text, started.elapsed())
            .ok_or_else(|| format!("has no gateway's metrics at {address}; use its `listen.web`")),
        Ok(Err(error)) => Err(format!("gives no metrics at {address}: {error:#}")),
        Err(_) => Err(format!("does not respond at {address}")),
    };
    (Source::Gateway(gateway.name.clone()), reading)
}

async fn metrics(address: &HostPort) -> anyhow::Result<String> {
    let request = Request::get("/metrics").header(header::CONNECTION, "close").body(Bytes::new())?;
    let connection = Connection::open(address.to_string(), None).await?;
    let (status, body) = connection.send(request, METRICS_MAX).await?;
    ensure!(status.is_success(), "HTTP status {status}");
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn note_gateways(console: &Console, outcomes: &[Outcome]) {
    let mut states = lock(&console.history.gateways);
    let state = |(at, (gateway, (_, reading))): (usize, (&Gateway, &Outcome))| {
        let before = states.get(at).and_then(|it| it.last_response_ms);
        GatewayState {
            name: gateway.name.clone(),
            site: gateway.site.clone(),
            responds: reading.is_ok(),
            last_response_ms: reading.is_ok().then(calendar::now_ms).or(before),
        }
    };
    *states = console.settings.gateways.iter().zip(outcomes).enumerate().map(state).collect();
    console.history.changed();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_count_only_nodes_and_a_site_without_a_rate_has_none() {
        let read = |running_ms, deliveries| {
            Reading::of_node(&GetCountersResponse { running_ms, deliveries, ..Default::default() })
        };
        let node = |name: &str| Source::Node(name.into());
        let known = [node("a1"), node("a2"), Source::Gateway("a1".into())];
        let earlier = known.iter().map(|it| (it.clone(), read(0, 0))).collect();
        let now = known.into_iter().chain([node("b1")]).map(|it| (it, read(10_000, 30))).collect();
        let sites = [("a1", "alpha"), ("a2", "alpha"), ("b1", "beta")];
        let sites = sites.map(|(node, site)| (node.to_owned(), site.to_owned())).into();
        let samples = samples(&now, &earlier, &sites, 0);
        let sums: Vec<_> =
            samples[4..].iter().map(|(of, it)| (of, it.get(Measure::Deliveries))).collect();
        assert_eq!(sums, [(&Source::Dag, Some(6.0)), (&Source::Site("alpha".into()), Some(6.0))]);
    }
}
