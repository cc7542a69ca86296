//! The console's own metrics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

pub struct Metrics {
    pub requests: Histogram,
    pub refusals: Family<[(&'static str, &'static str); 1], Counter>,
    pub connections: Gauge,
    pub evictions: Counter,
    pub sessions: Gauge,
    pub nodes: Gauge,
    pub responding_nodes: Gauge,
    pub admitted: Gauge,
    pub certificate_end: Gauge,
    pub client_certificate_end: Gauge,
    pub reload_failing: Gauge,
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
