//! HTTP for Prometheus and for supervisors.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::health::{Health, Job};

pub async fn serve(health: Arc<Health>, listener: TcpListener) {
    let router = Router::new()
        .route("/livez", get("alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics));
    let server = Server::builder().accept_http1(true).add_routes(router.with_state(health).into());
    if let Err(error) = server.serve_with_incoming(TcpIncoming::from(listener)).await {
        tracing::error!(%error, "the HTTP listener stopped");
    }
}

async fn ready(State(health): State<Arc<Health>>) -> (StatusCode, String) {
    let failures = health.failures(|job| job <= Job::Database);
    match (failures.is_empty(), health.rounds.get()) {
        (true, 1..) => (StatusCode::OK, "ready\n".into()),
        (true, 0) => (StatusCode::SERVICE_UNAVAILABLE, "starting\n".into()),
        (false, _) => (StatusCode::SERVICE_UNAVAILABLE, failures.join("\n") + "\n"),
    }
}

async fn metrics(State(health): State<Arc<Health>>) -> impl IntoResponse {
    let page = health.page(crate::system_now_ms());
    ([("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8")], page)
}
