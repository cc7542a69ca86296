//! `/livez`, `/readyz` and `/metrics`, for load balancers and Prometheus.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Error, Server};

/// A service that can be monitored.
pub trait Monitored: Send + Sync + 'static {
    /// Why it is not ready, if it is not.
    fn obstacle(&self) -> impl Future<Output = Option<String>> + Send;

    /// Its current metrics, from [`encode_metrics`].
    fn metrics_page(&self) -> String;
}

/// Encodes a registry in the OpenMetrics format.
pub fn encode_metrics(registry: &Registry) -> String {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, registry).expect("a string takes all");
    text
}

/// Serves the three paths until the listener fails.
pub async fn serve_monitoring<M: Monitored>(
    service: Arc<M>,
    listener: TcpListener,
) -> Result<(), Error> {
    let router = Router::new()
        .route("/livez", get("alive\n"))
        .route("/readyz", get(ready::<M>))
        .route("/metrics", get(metrics::<M>));
    let server = Server::builder().accept_http1(true).add_routes(router.with_state(service).into());
    server.serve_with_incoming(TcpIncoming::from(listener)).await
}

async fn ready<M: Monitored>(State(service): State<Arc<M>>) -> (StatusCode, String) {
    match service.obstacle().await {
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
        None => (StatusCode::OK, "ready\n".into()),
    }
}

async fn metrics<M: Monitored>(State(service): State<Arc<M>>) -> impl IntoResponse {
    let page = service.metrics_page();
    ([("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8")], page)
}
