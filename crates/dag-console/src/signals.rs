//! The task that reports to the nodes what this console finds wrong with the service.
//!
//! The nodes turn the reports into health codes. A personal console is no delegate, and reports nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dag_admin::admin::in_words;
use dag_api::admin::v1::console_service_client::ConsoleServiceClient;
use dag_api::admin::v1::{ReportServiceRequest, ServiceReport};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::console::Console;
use crate::watch::now_ms;

/// The longest and the shortest time between two reports.
const EVERY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(250));
/// How long a node may take to accept a report.
const LIMIT: Duration = Duration::from_secs(2);

/// Starts to report, unless this is a personal console.
pub fn start(console: &Arc<Console>) {
    if !console.is_personal() {
        drop(console.spawn(send));
    }
}

async fn send(console: Arc<Console>) {
    let mut complaints = BTreeSet::new();
    for serial in now_ms()..u64::MAX {
        let dag_id = console.watch.current().best().map(|it| it.dag_id.clone()).unwrap_or_default();
        let report = ServiceReport {
            usual_peak: console.history.usual_peak(),
            ..console.signals.report(serial)
        };
        let request = ReportServiceRequest { dag_id, report: Some(report) };
        let way = console.way();
        let calls = console.watch.links().into_iter().filter_map(|link| {
            let mut client = ConsoleServiceClient::new(link.channel?);
            let request = request.clone();
            let way = &way;
            Some(async move {
                let why = match way.answer(LIMIT, client.report_service(request)).await {
                    Ok(response) if response.ignored_codes.is_empty() => return None,
                    Ok(response) => format!("it ignores {}", response.ignored_codes.join(", ")),
                    Err(failure) => in_words(&failure),
                };
                Some((link.node.to_string(), why))
            })
        });
        let failures: Vec<(String, String)> = join_all(calls).await.into_iter().flatten().collect();
        for (peer, why) in failures.iter().filter(|(peer, _)| !complaints.contains(peer)) {
            tracing::warn!(peer, why, "a node does not accept this console's report");
        }
        complaints = failures.into_iter().map(|(peer, _)| peer).collect();
        sleep(EVERY.1).await;
        let _ = timeout(EVERY.0 - EVERY.1, console.signals.changed.notified()).await;
    }
}
