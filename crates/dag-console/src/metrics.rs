//! HTTP for Prometheus and for load balancers.

use std::sync::Arc;

use daemon::http::{self, Monitored};
use tokio::net::TcpListener;

use crate::console::Console;
use crate::lock;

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
