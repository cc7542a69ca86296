//! HTTP for Prometheus and for supervisors.

use std::sync::Arc;

use daemon::http::{self, Monitored};
use tokio::net::TcpListener;

use crate::health::{Health, Job};

pub async fn serve(health: Arc<Health>, listener: TcpListener) {
    if let Err(error) = http::serve_monitoring(health, listener).await {
        tracing::error!(%error, "the HTTP listener stopped");
    }
}

impl Monitored for Health {
    async fn obstacle(&self) -> Option<String> {
        let failures = self.failures(|job| job <= Job::Database);
        match failures.is_empty() {
            true => (self.rounds.get() == 0).then(|| "starting".into()),
            false => Some(failures.join("\n")),
        }
    }

    fn metrics_page(&self) -> String {
        self.page(crate::system_now_ms())
    }
}
