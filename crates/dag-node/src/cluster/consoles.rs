//! The last report of each console, which nodes pass to each other, and what the status shows of them.
//!
//! Reports are kept in memory. The grants say which consoles are expected, so a silent console is noticed even after
//! every node has restarted, and a removed one is forgotten when its roles are revoked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use active_manager::access::Policy;
use active_manager::control::ControlState;
use active_manager::health::Code;
use active_manager::health::consoles::{
    self, CONSOLES_MAX, Console, FINDINGS_MAX, Observation, Place, Probe, Report, SILENT_AFTER,
};
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_types::{DatabaseId, Millis, Role};
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::cluster::access::caller::one_line;
use crate::cluster::reports::as_warning;

/// The end of the year 9999, after which RFC 3339 has no dates.
const TIME_MAX_MS: u64 = 253_402_300_799_000;

/// What this node knows of each console, by its name.
#[derive(Debug, Default)]
pub struct Consoles(Mutex<BTreeMap<String, Entry>>);

#[derive(Debug)]
struct Entry {
    /// When this node learned of the report, or else of the console.
    learned: Instant,
    /// How old the report was then.
    age_ms: u64,
    report: Option<api::ServiceReport>,
}

impl Entry {
    fn new(age_ms: u64, report: Option<api::ServiceReport>) -> Self {
        Self { learned: Instant::now(), age_ms, report }
    }

    fn age(&self) -> Millis {
        Millis(self.age_ms.saturating_add(self.learned.elapsed().as_millis() as u64))
    }
}

impl Consoles {
    /// One entry for each name that may report.
    fn expected(&self, policy: &Policy) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        let grants = policy.grants.iter().filter(|(_, grant)| !grant.blocked);
        let delegates = grants.filter(|(_, grant)| grant.roles.contains(Role::Delegate));
        let names: BTreeSet<&str> = delegates.map(|(name, _)| name.as_str()).collect();
        let mut entries = self.0.lock().expect("no panic while it is held");
        entries.retain(|name, _| names.contains(name.as_str()));
        for name in names {
            entries.entry(name.to_owned()).or_insert_with(|| Entry::new(0, None));
        }
        entries
    }

    /// Keeps a report unless a later one is known. Returns false if there is no place for that console.
    fn keep(&self, policy: &Policy, name: &str, age_ms: u64, report: &api::ServiceReport) -> bool {
        let mut entries = self.expected(policy);
        let is_full = entries.values().filter(|it| it.report.is_some()).count() >= CONSOLES_MAX;
        let Some(entry) = entries.get_mut(name) else { return false };
        match &entry.report {
            None if is_full => return false,
            // An age omits the time in transit, so a report would grow younger each time it was passed on.
            Some(known) if known.serial == report.serial && age_ms > 0 => {}
            Some(_) if entry.age().0 < age_ms => {}
            _ => *entry = Entry::new(age_ms, Some(report.clone())),
        }
        true
    }

    /// Takes the reports that another node passes on.
    pub fn hear(&self, policy: &Policy, response: &api::ListCopiesResponse) {
        for heard in response.facts.iter().flat_map(|facts| &facts.consoles) {
            if let Some(report) = &heard.report {
                self.keep(policy, &heard.name, heard.age_ms.max(1), report);
            }
        }
    }

    /// The last report of each console, however old.
    pub fn heard(&self, policy: &Policy) -> Vec<api::HeardConsole> {
        let entries = self.expected(policy);
        let reported = entries.iter().filter(|(_, entry)| entry.report.is_some());
        let heard = reported.map(|(name, entry)| api::HeardConsole {
            name: name.clone(),
            age_ms: entry.age().0,
            report: entry.report.clone(),
        });
        heard.collect()
    }
}

impl ClusterNode {
    /// Takes the report of the console with this name.
    pub fn report_service(
        &self,
        name: &str,
        request: api::ReportServiceRequest,
    ) -> Result<api::ReportServiceResponse, Problem> {
        if !request.dag_id.is_empty() {
            self.check_own_dag(&request.dag_id)?;
        }
        let report = request.report.filter(|report| report.findings.len() <= FINDINGS_MAX);
        let wanted = "a report with at most 64 findings";
        let mut report = report.ok_or(BadMessage { field: "report", wanted })?;
        let ignored = report.findings.extract_if(.., |finding| code(finding).is_none());
        let ignored_codes = ignored.map(|finding| one_line(&finding.code)).collect();
        for finding in &mut report.findings {
            finding.message = one_line(&finding.message);
        }
        for probe in &mut report.probes {
            probe.gateway = one_line(&probe.gateway);
            probe.site = one_line(&probe.site);
        }
        if !self.consoles.keep(&self.access.policy(), name, 0, &report) {
            let text = format!(
                "reports are accepted from at most {CONSOLES_MAX} names with the role `delegate`; \
                 grant it to {name}, or revoke it from consoles that were removed"
            );
            return Err(Problem::new(Reason::InvalidRequest, text));
        }
        Ok(api::ReportServiceResponse { ignored_codes })
    }

    /// The reports of the consoles that are not silent.
    pub fn probe_results(&self) -> Vec<api::HeardConsole> {
        let mut heard = self.consoles.heard(&self.access.policy());
        heard.retain(|console| console.age_ms < SILENT_AFTER.0);
        heard
    }

    /// Whether a health code may be absent only because the console that reported it has fallen silent.
    pub fn is_unconfirmed(&self, code: &str) -> bool {
        consoles::is_unconfirmed(&self.known_consoles(), code)
    }

    /// What the consoles find wrong, and which of them are silent.
    pub fn console_warnings(&self) -> Vec<api::Warning> {
        let Some(state) = self.control().filter(|_| !self.is_starting()) else { return Vec::new() };
        let found = consoles::findings(&state, &self.known_consoles());
        found.into_iter().map(|(finding, advice)| as_warning(&finding, advice)).collect()
    }

    /// The databases whose users have no service, according to every console that probes them.
    pub fn probe_outage(&self, state: &ControlState) -> Option<api::ProbeOutage> {
        let outage = consoles::outage(state, &self.known_consoles())?;
        let ids = |databases: Vec<DatabaseId>| Vec::from_iter(databases.iter().map(|id| id.0));
        let [receiving_ids, reading_ids, sending_ids] = outage.stopped.map(ids);
        Some(api::ProbeOutage {
            database_ids: ids(outage.databases),
            receiving: !receiving_ids.is_empty(),
            reading: !reading_ids.is_empty(),
            failing_ms: outage.lasted.0,
            receiving_ids,
            reading_ids,
            sending_ids,
            intermittent: outage.is_intermittent,
        })
    }

    /// Adds what is known of the gateways and of the usual load. One console that reaches a gateway shows that it runs.
    pub fn show_gateways(&self, state: &ControlState, status: &mut api::GetStatusResponse) {
        let reports = self.probe_results().into_iter().filter_map(|it| it.report);
        let mut gateways = BTreeMap::<String, api::GatewayStatus>::new();
        for report in reports {
            status.usual_peak = status.usual_peak.max(report.usual_peak);
            for result in report.probes {
                let down = result.sessions() == api::ProbeState::Failing;
                if down || result.sessions() == api::ProbeState::Good {
                    let api::ProbeResult { gateway: name, site, .. } = result;
                    let new = api::GatewayStatus { name: name.clone(), site, down };
                    gateways.entry(name).or_insert(new).down &= down;
                }
            }
        }
        for local in self.gateways_of_machines(state) {
            gateways.entry(local.name.clone()).or_insert(local);
        }
        status.gateways = gateways.into_values().collect();
    }

    fn known_consoles(&self) -> Vec<Console> {
        let entries = self.consoles.expected(&self.access.policy());
        let known = entries.iter().map(|(name, entry)| Console {
            name: name.clone(),
            age: entry.age(),
            report: entry.report.as_ref().map(report),
        });
        known.collect()
    }
}

fn code(finding: &api::ServiceFinding) -> Option<Code> {
    Code::FROM_CONSOLES.into_iter().find(|code| code.name() == finding.code)
}

fn report(report: &api::ServiceReport) -> Report {
    let works = |state| match state {
        api::ProbeState::Unspecified => None,
        api::ProbeState::Good => Some(true),
        api::ProbeState::Failing => Some(false),
    };
    let probes = report.probes.iter().filter(|result| result.database_id != 0).map(|result| {
        let probe = Probe {
            receives: works(result.receiving()),
            reads: works(result.reading()),
            sends: works(result.sending()),
            failing: Millis(result.failing_ms),
            is_intermittent: result.intermittent,
        };
        (DatabaseId(result.database_id), probe)
    });
    let observations = report.findings.iter().filter_map(observation).collect();
    Report { observations, probes: probes.collect() }
}

fn observation(finding: &api::ServiceFinding) -> Option<Observation> {
    let since = Some(finding.since_ms).filter(|ms| (1..=TIME_MAX_MS).contains(ms));
    Some(Observation {
        code: code(finding)?,
        subject: finding.subject.clone(),
        database: (finding.database_id != 0).then_some(DatabaseId(finding.database_id)),
        message: finding.message.clone(),
        since: since.map(|ms| dag_api::convert::timestamp(Millis(ms - ms % 1_000)).to_string()),
        place: match finding.place() {
            api::FaultPlace::Unspecified => None,
            api::FaultPlace::Gateway => Some(Place::Gateway),
            api::FaultPlace::PublicAddress => Some(Place::PublicAddress),
            api::FaultPlace::Certificate => Some(Place::Certificate),
            api::FaultPlace::MailServer => Some(Place::MailServer),
        },
        gateway: finding.gateway.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use active_manager::control::access::GrantRecord;
    use dag_types::Roles;

    use super::*;

    fn policy(names: &[String]) -> Policy {
        let roles = Roles::from(Role::Delegate).0;
        let grant = |name: &String| GrantRecord { name: name.clone(), roles, blocked: false };
        let records: Vec<GrantRecord> = names.iter().map(grant).collect();
        Policy { enforced: true, grants: Policy::table(&records), ..Policy::default() }
    }

    fn numbered(serial: u64) -> api::ServiceReport {
        api::ServiceReport { serial, ..Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_that_is_passed_around_keeps_ageing_and_replaces_no_later_one() {
        let consoles = Consoles::default();
        let policy = policy(&["a".into()]);
        let known = || {
            let heard = consoles.heard(&policy).remove(0);
            (heard.report.unwrap().serial, heard.age_ms)
        };
        consoles.keep(&policy, "a", 0, &numbered(2));
        tokio::time::advance(Duration::from_secs(5)).await;
        consoles.keep(&policy, "a", 4_000, &numbered(2));
        consoles.keep(&policy, "a", 7_000, &numbered(1));
        assert_eq!(known(), (2, 5_000));
        consoles.keep(&policy, "a", 1_000, &numbered(3));
        assert_eq!(known(), (3, 1_000));
    }

    #[tokio::test]
    async fn only_a_limited_number_of_delegates_is_remembered() {
        let consoles = Consoles::default();
        let names: Vec<String> = (0..20).map(|number| format!("console-{number}")).collect();
        let all = policy(&names);
        assert!(!consoles.keep(&all, "stranger", 0, &numbered(1)));
        let kept = names.iter().filter(|name| consoles.keep(&all, name, 0, &numbered(1)));
        assert_eq!(kept.count(), CONSOLES_MAX);
        assert_eq!(consoles.heard(&policy(&names[..1])).len(), 1, "revoked names are forgotten");
    }
}
