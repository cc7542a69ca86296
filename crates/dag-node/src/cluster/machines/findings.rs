//! What the status shows of the machines' reports.

use std::collections::BTreeSet;
use std::time::Duration;

use active_manager::check::Check;
use active_manager::control::ControlState;
use active_manager::health::Code;
use active_manager::health::consoles::GATEWAY_PREFIX;
use active_manager::removal::queue_is_empty;
use dag_api::admin::v1 as api;
use dag_api::mailbox::v1::MailQueue;
use dag_types::{Millis, NodeId};
use units::show;

use super::Entry;
use crate::cluster::ClusterNode;
use crate::cluster::access::caller::one_line;

/// The upkeep service reports every five seconds.
const QUEUE_REPORT_AGE_MAX: Duration = Duration::from_secs(15);

impl ClusterNode {
    /// Every reported certificate, the first to expire first. A CA's is listed once.
    pub fn certificate_expiries(&self) -> Vec<api::CertificateExpiry> {
        let entries = self.current_machines();
        let has_signer = entries.iter().any(|entry| entry.is_fresh() && entry.report.renews);
        let mut all = Vec::new();
        for Entry { report, .. } in &entries {
            for held in &report.certificates {
                let expiry = api::CertificateExpiry {
                    machine: if held.purpose == "authority" {
                        String::new()
                    } else {
                        report.name.clone()
                    },
                    purpose: held.purpose.clone(),
                    name: held.name.clone(),
                    expires_ms: held.expires_ms,
                    renews: has_signer && !held.der.is_empty(),
                };
                if !all.contains(&expiry) {
                    all.push(expiry);
                }
            }
        }
        all.sort_by_key(|it| it.expires_ms);
        all
    }

    /// What is wrong on the machines.
    pub fn machine_warnings(&self) -> Vec<api::Warning> {
        let (Some(state), entries) = (self.control(), self.current_machines()) else {
            return Vec::new();
        };
        let has_signer = entries.iter().any(|entry| entry.is_fresh() && entry.report.renews);
        let mut found = Vec::new();
        // A machine whose node is down has a finding already.
        let entries: Vec<&Entry> = entries
            .iter()
            .filter(|it| it.report.node_id == 0 || self.is_up(it.report.node_id))
            .collect();
        for entry in &entries {
            let due = entry.report.certificates.iter().filter(|it| it.warn_ms <= self.wall().0);
            for warning in due.map(|it| expiring(&entry.report, it, self.wall(), has_signer)) {
                if !found.contains(&warning) {
                    found.push(warning);
                }
            }
            found.extend(of_machine(entry));
        }
        let fresh = entries.iter().filter(|entry| entry.is_fresh()).map(|entry| &entry.report);
        found.extend(differences(&state, &fresh.collect::<Vec<_>>()));
        found
    }

    /// The gateways on the servers. If a machine's report and its node are both missing, its gateway is down too.
    pub fn gateways_of_machines(&self, state: &ControlState) -> Vec<api::GatewayStatus> {
        let gateway = |entry: Entry| {
            let (node, runs) =
                (state.node(NodeId(entry.report.node_id))?, entry.report.gateway_running?);
            let down = if entry.is_fresh() { !runs } else { !self.is_up(node.node) };
            Some(api::GatewayStatus {
                name: format!("{GATEWAY_PREFIX}{}", node.name),
                site: node.site.clone(),
                down,
            })
        };
        self.current_machines().into_iter().filter_map(gateway).collect()
    }

    /// Whether a server has a Postfix that is connected to its gateway, if its upkeep service has said so.
    pub fn has_postfix(&self, node: u64) -> Option<bool> {
        let entry = self.current_machines().into_iter().find(|it| it.report.node_id == node)?;
        entry.report.problems.is_empty().then_some(entry.report.postfix.is_some())
    }

    /// Whether any machine reports a Postfix that is connected to its gateway.
    pub fn has_any_postfix(&self) -> bool {
        self.current_machines().iter().any(|it| it.is_fresh() && it.report.postfix.is_some())
    }

    /// The mail in transit on each server, from the newest report that lists it.
    pub fn mail_queues(&self) -> Vec<MailQueue> {
        let fresh = self.current_machines().into_iter().filter(Entry::is_fresh);
        let listed = fresh.filter_map(|it| Some((it.heard, it.report.postfix?.queues)));
        let newest =
            listed.filter(|(_, queues)| !queues.is_empty()).max_by_key(|(heard, _)| *heard);
        newest.map(|(_, queues)| queues).unwrap_or_default()
    }

    /// Whether a server's Postfix lets it leave. A server that has none, or is dead, has no such check. No mail waits
    /// for its gateway if another server will take over its queue.
    pub fn check_postfix_queue(&self, node: u64) -> Option<Check> {
        let entries = self.current_machines();
        let entry = entries.iter().find(|it| it.report.node_id == node)?;
        let is_current = |it: &Entry| it.heard.elapsed() < QUEUE_REPORT_AGE_MAX;
        let uses_spool = |it: &Entry| {
            let postfix = it.report.postfix.as_ref().filter(|_| is_current(it));
            postfix.is_some_and(|it| it.running && it.protected && !it.queues.is_empty())
        };
        let has_survivor = entries.iter().any(|it| it.report.node_id != node && uses_spool(it));
        let waiting = entry.report.postfix.as_ref()?.waiting_messages;
        let waiting = if uses_spool(entry) && has_survivor { 0 } else { waiting };
        (is_current(entry) || self.is_up(node))
            .then(|| queue_is_empty(&entry.report.name, is_current(entry).then_some(waiting)))
    }

    fn is_up(&self, id: u64) -> bool {
        id == self.id().0 || self.reports.of(NodeId(id)).is_some_and(|it| it.is_fresh())
    }

    /// The reports of services, except on machines that were removed or blocked.
    fn current_machines(&self) -> Vec<Entry> {
        let (state, policy) = (self.control(), self.access.policy());
        let is_current = |((caller, ..), entry): &(&(String, String, bool), &Entry)| match entry
            .report
            .node_id
        {
            _ if entry.report.transient => false,
            0 => policy.grants.iter().any(|(name, it)| name.as_str() == caller && !it.blocked),
            // A new node can get the ID of a removed one.
            id => (state.as_ref().and_then(|state| state.node(NodeId(id))))
                .is_some_and(|node| node.name.eq_ignore_ascii_case(&entry.report.name)),
        };
        self.machines.entries().iter().filter(is_current).map(|(_, entry)| entry.clone()).collect()
    }
}

fn of_machine(entry: &Entry) -> Vec<api::Warning> {
    let api::MachineReport { name, problems, postfix, .. } = &entry.report;
    let finding = |code: Code, text: String| of_code(code, &entry.report, text);
    if !entry.is_fresh() {
        let silence = show::span(entry.heard.elapsed().as_millis() as u64);
        let text =
            format!("{name} has not reported for {silence}, so its certificates are not renewed");
        return vec![finding(Code::UpkeepFailing, text)];
    }
    let problems = problems.iter().map(|it| finding(Code::UpkeepFailing, format!("{name}: {it}")));
    let stopped = postfix
        .as_ref()
        .filter(|it| !it.running)
        .map(|_| finding(Code::PostfixStopped, format!("Postfix is not running on {name}")));
    let late = postfix.as_ref().filter(|it| it.late_messages > 0).map(|it| {
        let (count, age) = (it.late_messages, show::span(it.oldest_ms));
        let text = format!(
            "Postfix on {name} has not delivered {count} of its messages, the oldest for {age}"
        );
        finding(Code::PostfixQueueOld, text)
    });
    let gateway = (entry.report.gateway_running == Some(false))
        .then(|| finding(Code::GatewayStopped, format!("the gateway is not running on {name}")));
    let unprotected = postfix.as_ref().filter(|it| !it.protected).map(|it| {
        let reason = match &*it.unprotected_reason {
            "" => "the server runs an older release".into(),
            reason => one_line(reason),
        };
        finding(
            Code::PostfixUnprotected,
            format!("mail in Postfix's queue on {name} may be on one disk: {reason}"),
        )
    });
    problems.chain(gateway).chain(stopped).chain(late).chain(unprotected).collect()
}

/// Compares the settings of each Postfix with those of the first one.
fn differences(state: &ControlState, reports: &[&api::MachineReport]) -> Vec<api::Warning> {
    let servers = reports.iter().filter(|it| state.node(NodeId(it.node_id)).is_some());
    let mut all = servers.filter_map(|report| Some((*report, &report.postfix.as_ref()?.settings)));
    let Some((first, wanted)) = all.next() else { return Vec::new() };
    let differing = all.filter_map(|(report, own)| {
        // Releases may compare different settings.
        let keys =
            own.iter().filter(|(key, value)| wanted.get(*key).is_some_and(|it| it != *value));
        let keys = Vec::from_iter(keys.map(|(key, _)| one_line(key)).collect::<BTreeSet<_>>());
        let text =
            format!("Postfix on {} and {} differs in {}", first.name, report.name, keys.join(", "));
        (!keys.is_empty()).then(|| of_code(Code::PostfixDiffers, report, text))
    });
    differing.collect()
}

fn expiring(
    report: &api::MachineReport,
    held: &api::HeldCertificate,
    now: Millis,
    has_signer: bool,
) -> api::Warning {
    let api::HeldCertificate { purpose, name, .. } = held;
    let left = held.expires_ms.checked_sub(now.0);
    let when = left.map_or("has expired".into(), |left| format!("expires in {}", show::span(left)));
    let advice = match (purpose.as_str(), held.der.is_empty()) {
        ("authority", _) => {
            let text = format!("the certificate of the CA {name} {when}");
            return warning(
                "TLS_CERTIFICATE_ENDS",
                false,
                0,
                text,
                "replace the CA as described in docs/tls.md",
            );
        }
        ("mail", true) => "renew it with its CA, and run `dagctl cert install`",
        (_, true) => "renew it with its CA",
        _ if left.is_none() => &format!(
            "run `dagctl invite {} --renew`, with `--backup` or `--console` if it is one of those",
            report.name
        ),
        _ if has_signer => "it should have been renewed; `dagctl cert renew` shows why it was not",
        _ => "run `dagctl cert renew` on the machine that has the CA keys",
    };
    let text = format!("the {purpose} certificate {name} on {} {when}", report.name);
    warning("TLS_CERTIFICATE_ENDS", false, report.node_id, text, advice)
}

fn of_code(code: Code, report: &api::MachineReport, text: String) -> api::Warning {
    warning(
        code.name(),
        code.is_error(),
        report.node_id,
        text,
        &code.advice().replace("NODE", &report.name),
    )
}

fn warning(code: &str, is_error: bool, node_id: u64, text: String, advice: &str) -> api::Warning {
    api::Warning {
        code: code.into(),
        severity: if is_error { api::Severity::Error } else { api::Severity::Warning }.into(),
        message: format!("{text}; {advice}"),
        node_id,
        advice: advice.into(),
        ..api::Warning::default()
    }
}
