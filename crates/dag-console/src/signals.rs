//! What this console finds wrong with the service, and the task that reports it to the nodes.
//!
//! The nodes turn the reports into health codes. A personal console is no delegate, and reports nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

pub use active_manager::health::Code;
use active_manager::health::consoles::{FINDINGS_MAX, REPORT_BYTES_MAX};
use dag_admin::admin::in_words;
use dag_api::admin::v1::console_service_client::ConsoleServiceClient;
pub use dag_api::admin::v1::{FaultPlace, ProbeResult, ProbeState};
use dag_api::admin::v1::{ReportServiceRequest, ServiceFinding, ServiceReport};
use futures::future::join_all;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::console::Console;
use crate::watch::now_ms;

/// The longest and the shortest time between two reports.
const EVERY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(250));
/// How long a node may take to accept a report.
const LIMIT: Duration = Duration::from_secs(2);
/// Results that have not been renewed for this long are no longer reported.
const PROBES_LAST: Duration = Duration::from_secs(30);
/// The findings of one code that are reported. The last one counts the rest.
const FINDINGS_OF_A_CODE: usize = FINDINGS_MAX / Code::FROM_CONSOLES.len();
const MESSAGE_CHARACTERS: usize = 450;

/// Something that is wrong now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Finding {
    /// What it is about, in the same words on every console.
    pub subject: String,
    /// 0 unless it concerns a single database.
    pub database_id: u64,
    /// One clause that starts in lower case and has no advice, which the node adds.
    pub message: String,
    /// When it started, as Unix time, or 0.
    pub since_ms: u64,
    /// For failing probes: where the fault lies, and the gateway if it is a single one.
    pub place: FaultPlace,
    pub gateway: String,
}

#[derive(Default)]
pub struct Signals {
    current: Mutex<Current>,
    changed: Notify,
}

#[derive(Default)]
struct Current {
    findings: BTreeMap<Code, Vec<Finding>>,
    probes: Option<(Vec<ProbeResult>, Instant)>,
}

impl Signals {
    /// Replaces all findings of a code. Put the most important ones first.
    pub fn set(&self, code: Code, mut findings: Vec<Finding>) {
        let omitted = findings.len().saturating_sub(FINDINGS_OF_A_CODE);
        findings.truncate(FINDINGS_OF_A_CODE);
        for finding in &mut findings {
            finding.message = finding.message.chars().take(MESSAGE_CHARACTERS).collect();
        }
        if let Some(last) = findings.last_mut().filter(|_| omitted > 0) {
            last.message += &format!(" (and {omitted} more)");
        }
        let mut current = self.current();
        let known = current.findings.entry(code).or_default();
        if !known.iter().map(|it| &it.subject).eq(findings.iter().map(|it| &it.subject)) {
            self.changed.notify_one();
        }
        *known = findings;
    }

    /// Replaces the results of all probes. They expire unless this is called every few seconds.
    pub fn set_probes(&self, results: Vec<ProbeResult>) {
        self.current().probes = Some((results, Instant::now()));
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().expect("no panic while held")
    }

    fn report(&self, serial: u64) -> ServiceReport {
        let current = self.current();
        let findings = current.findings.iter().flat_map(|(code, findings)| {
            findings.iter().map(|finding| ServiceFinding {
                code: code.name().to_owned(),
                subject: finding.subject.clone(),
                database_id: finding.database_id,
                message: finding.message.clone(),
                since_ms: finding.since_ms,
                place: finding.place.into(),
                gateway: finding.gateway.clone(),
            })
        });
        let probes = current.probes.iter().filter(|(_, at)| at.elapsed() < PROBES_LAST);
        let mut report = ServiceReport {
            serial,
            findings: findings.take(FINDINGS_MAX).collect(),
            probes: probes.flat_map(|(results, _)| results.iter().cloned()).collect(),
            usual_peak: None,
        };
        // A node would reject all of a report that is too large. Results that are left out count as unmeasured.
        report.probes.sort_by_key(|it| (it.database_id != 0, it.failing_ms == 0));
        while report.encoded_len() > REPORT_BYTES_MAX - 1024 && !report.probes.is_empty() {
            report.probes.truncate(report.probes.len() / 2);
        }
        report
    }
}

/// Starts to report, unless this is a personal console.
pub fn start(console: &Arc<Console>) {
    if !console.is_personal() {
        drop(console.spawn(send));
    }
}

async fn send(console: Arc<Console>) {
    let mut complaints = BTreeSet::new();
    for serial in now_ms().. {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_stays_within_the_limits_of_a_node_and_keeps_what_fails() {
        let signals = Signals::default();
        let finding = |number: u64| Finding {
            subject: format!("DB{number}"),
            message: "ü".repeat(5_000),
            ..Finding::default()
        };
        for code in Code::FROM_CONSOLES {
            signals.set(code, (0..500).map(finding).collect());
        }
        let result = |database_id| ProbeResult {
            database_id,
            failing_ms: u64::from(database_id == 50_000),
            ..ProbeResult::default()
        };
        signals.set_probes((16..=50_000).map(result).collect());
        let report = signals.report(1);
        assert!(report.encoded_len() < REPORT_BYTES_MAX);
        assert_eq!(report.findings.len(), Code::FROM_CONSOLES.len() * FINDINGS_OF_A_CODE);
        assert!(report.findings[FINDINGS_OF_A_CODE - 1].message.ends_with("(and 491 more)"));
        assert_eq!(report.probes[0].database_id, 50_000);
    }
}
