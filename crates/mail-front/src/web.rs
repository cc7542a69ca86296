//! HTTP for load balancers and Prometheus.

use std::sync::Arc;
use std::time::Duration;

use daemon::http::{self, Monitored};
use dag_client::Reason;
use dag_types::probe::NOBODY;
use tokio::net::TcpListener;

use crate::gateway::{Gateway, reason};

/// Longer than a failover, which is no reason to take a gateway out.
const READY_WITHIN: Duration = Duration::from_secs(4);

pub async fn serve(gateway: Arc<Gateway>, listener: TcpListener) {
    if let Err(error) = http::serve_monitoring(gateway, listener).await {
        tracing::error!(%error, "the HTTP listener stopped");
    }
}

impl Monitored for Gateway {
    async fn obstacle(&self) -> Option<String> {
        match tokio::time::timeout(READY_WITHIN, directory_responds(self)).await {
            _ if self.stopping.is_cancelled() => Some("stopping".into()),
            Ok(true) => None,
            _ => Some("the mailbox directory is not responding; see `dagctl status`".into()),
        }
    }

    fn metrics_page(&self) -> String {
        let expiry = self.certificate.as_ref().map_or(0, |it| it.expiry().as_secs() as i64);
        self.metrics.certificate_ends.set(expiry);
        self.metrics.read_ahead_bytes.set(self.read_ahead.used_bytes() as i64);
        http::encode_metrics(&self.metrics.registry)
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
