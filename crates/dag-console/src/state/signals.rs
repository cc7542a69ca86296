//! What this console finds wrong with the service.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

pub use active_manager::health::Code;
use active_manager::health::consoles::{FINDINGS_MAX, REPORT_BYTES_MAX};
pub use dag_api::admin::v1::{FaultPlace, ProbeResult, ProbeState};
use dag_api::admin::v1::{ServiceFinding, ServiceReport};
use prost::Message as _;
use tokio::sync::Notify;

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
    pub changed: Notify,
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

    pub fn report(&self, serial: u64) -> ServiceReport {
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
