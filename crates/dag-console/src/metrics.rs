//! HTTP for Prometheus and for load balancers.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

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

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        fn new<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
            let metric = M::default();
            registry.register(name, help, metric.clone());
            metric
        }
        let requests = Histogram::new(exponential_buckets(0.001, 3.0, 10));
        let help = "Time from a request's head to its response";
        registry.register("request_duration_seconds", help, requests.clone());
        Self {
            requests,
            refusals: new(registry, "refusals", "Requests that were refused or failed, by code"),
            connections: new(registry, "connections", "Open connections"),
            evictions: new(registry, "evictions", "Connections closed to make room for a new one"),
            sessions: new(registry, "sessions", "Sessions that have not ended"),
            nodes: new(registry, "nodes", "Nodes that the console knows"),
            responding_nodes: new(registry, "responding_nodes", "Nodes that respond to it"),
            admitted: new(registry, "admitted", "1 if it knows grants that make it a delegate"),
            certificate_end: new(
                registry,
                "certificate_end_seconds",
                "Expiry time of the certificate for browsers, in seconds since the Unix epoch",
            ),
            client_certificate_end: new(
                registry,
                "client_certificate_end_seconds",
                "Expiry time of the certificate for nodes, in seconds since the Unix epoch",
            ),
            reload_failing: new(
                registry,
                "certificate_reload_failing",
                "1 if the certificates' files have changed and cannot be used",
            ),
        }
    }
}

pub async fn serve(console: Arc<Console>, listener: TcpListener) {
    let router = Router::new()
        .route("/livez", get("alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics));
    let server = Server::builder().accept_http1(true).add_routes(router.with_state(console).into());
    if let Err(error) = server.serve_with_incoming(TcpIncoming::from(listener)).await {
        tracing::error!(%error, "the listener for metrics stopped");
    }
}

/// A console that no node answers is ready: showing that is its purpose.
async fn ready(State(console): State<Arc<Console>>) -> (StatusCode, String) {
    match console.grants.obstacle(&console.name) {
        _ if console.stopping.is_cancelled() => {
            (StatusCode::SERVICE_UNAVAILABLE, "stopping\n".into())
        }
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        None => (StatusCode::OK, "ready\n".into()),
    }
}

async fn metrics(State(console): State<Arc<Console>>) -> impl IntoResponse {
    let (metrics, links) = (&console.metrics, console.watch.links());
    metrics.sessions.set(console.sessions.count() as i64);
    metrics.nodes.set(links.len() as i64);
    metrics.responding_nodes.set(links.iter().filter(|it| it.channel.is_some()).count() as i64);
    metrics.admitted.set(console.grants.obstacle(&console.name).is_none().into());
    metrics.reload_failing.set(console.credentials.is_failing().into());
    if let Some(tls) = console.credentials.service() {
        metrics.certificate_end.set(tls.server_expiry.as_secs() as i64);
        metrics.client_certificate_end.set(tls.client_expiry.as_secs() as i64);
    }
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &lock(&console.registry))
        .expect("a string takes all");
    ([("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8")], text)
}
