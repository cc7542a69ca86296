//! HTTP for Prometheus and for load balancers.

use std::sync::Arc;

use daemon::http::{self, Monitored};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use tokio::net::TcpListener;

use crate::console::Console;
use crate::lock;

pub struct Metrics {
    pub requests: Histogram,
    pub refusals: Family<[(&'static str, &'static str); 1], Counter>,
    pub connections: Gauge,
    pub evictions: Counter,
    sessions: Gauge,
    nodes: Gauge,
    responding_nodes: Gauge,
    admitted: Gauge,
    certificate_end: Gauge,
    client_certificate_end: Gauge,
    reload_failing: Gauge,
}

/// Registers a metric with its default value, and returns it.
pub fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        let requests = Histogram::new(exponential_buckets(0.001, 3.0, 10));
        let help = "Time from a request's head to its response";
        registry.register("request_duration_seconds", help, requests.clone());
        Self {
            requests,
            refusals: add(registry, "refusals", "Requests that were refused or failed, by code"),
            connections: add(registry, "connections", "Open connections"),
            evictions: add(registry, "evictions", "Connections closed to make room for a new one"),
            sessions: add(registry, "sessions", "Sessions that have not ended"),
            nodes: add(registry, "nodes", "Nodes that the console knows"),
            responding_nodes: add(registry, "responding_nodes", "Nodes that respond to it"),
            admitted: add(registry, "admitted", "1 if it knows grants that make it a delegate"),
            certificate_end: add(
                registry,
                "certificate_end_seconds",
                "Expiry time of the certificate for browsers, in seconds since the Unix epoch",
            ),
            client_certificate_end: add(
                registry,
                "client_certificate_end_seconds",
                "Expiry time of the certificate for nodes, in seconds since the Unix epoch",
            ),
            reload_failing: add(
                registry,
                "certificate_reload_failing",
                "1 if the certificates' files have changed and cannot be used",
            ),
        }
    }
}

pub async fn serve(console: Arc<Console>, listener: TcpListener) {
    if let Err(error) = http::serve_monitoring(console, listener).await {
        tracing::error!(%error, "the listener for metrics stopped");
    }
}

impl Monitored for Console {
    /// A console that no node answers is ready: showing that is its purpose.
    async fn obstacle(&self) -> Option<String> {
        match self.stopping.is_cancelled() {
            true => Some("stopping".into()),
            false => self.grants.obstacle(&self.name),
        }
    }

    fn metrics_page(&self) -> String {
        let (metrics, links) = (&self.metrics, self.watch.links());
        metrics.sessions.set(self.sessions.count() as i64);
        metrics.nodes.set(links.len() as i64);
        metrics.responding_nodes.set(links.iter().filter(|it| it.channel.is_some()).count() as i64);
        metrics.admitted.set(self.grants.obstacle(&self.name).is_none().into());
        metrics.reload_failing.set(self.credentials.is_failing().into());
        if let Some(tls) = self.credentials.service() {
            metrics.certificate_end.set(tls.server_expiry.as_secs() as i64);
            metrics.client_certificate_end.set(tls.client_expiry.as_secs() as i64);
        }
        http::encode_metrics(&lock(&self.registry))
    }
}
