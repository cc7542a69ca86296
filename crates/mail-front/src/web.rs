//! HTTP for load balancers and Prometheus.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use dag_client::Reason;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::gateway::{Gateway, reason};
use crate::outages::NOBODY;

/// Longer than a failover, which is no reason to take a gateway out.
const READY_WITHIN: Duration = Duration::from_secs(4);

pub async fn serve(gateway: Arc<Gateway>, listener: TcpListener) {
    let router = Router::new()
        .route("/livez", get("alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics));
    let server = Server::builder().accept_http1(true).add_routes(router.with_state(gateway).into());
    if let Err(error) = server.serve_with_incoming(TcpIncoming::from(listener)).await {
        tracing::error!(%error, "the HTTP listener stopped");
    }
}

async fn ready(State(gateway): State<Arc<Gateway>>) -> (StatusCode, &'static str) {
    match tokio::time::timeout(READY_WITHIN, directory_responds(&gateway)).await {
        _ if gateway.stopping.is_cancelled() => (StatusCode::SERVICE_UNAVAILABLE, "stopping\n"),
        Ok(true) => (StatusCode::OK, "ready\n"),
        _ => (
            StatusCode::SERVICE_UNAVAILABLE,
            "the mailbox directory is not responding; see `dagctl status`\n",
        ),
    }
}

/// A gateway that may locate mailboxes may still lack the role for logins.
async fn directory_responds(gateway: &Gateway) -> bool {
    let located = gateway.client.locate(NOBODY).await;
    let locates = located.is_err_and(|error| reason(&error) == Some(Reason::MailboxNotFound));
    match gateway.authenticator.directory() {
        Some(directory) => locates && directory.responds().await,
        None => locates,
    }
}

async fn metrics(State(gateway): State<Arc<Gateway>>) -> impl IntoResponse {
    let mut text = String::new();
    gateway
        .metrics
        .certificate_ends
        .set(gateway.certificate.as_ref().map_or(0, |it| it.expiry().as_secs() as i64));
    gateway.metrics.read_ahead_bytes.set(gateway.read_ahead.used_bytes() as i64);
    prometheus_client::encoding::text::encode(&mut text, &gateway.metrics.registry)
        .expect("a string takes all");
    ([("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8")], text)
}
