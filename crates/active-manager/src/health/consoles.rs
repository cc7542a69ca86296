//! The findings that follow from what consoles report about the service.
//!
//! These reports are not part of [`Reports`](crate::report::Reports), so no failover and no check of an operation can
//! depend on them. A console may be wrong, cut off or stolen: it chooses a code and a description, but never the
//! severity, the advice or a command.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::{DatabaseId, Millis};

use super::advice::Advice;
use super::{Code, Finding, clocks};
use crate::control::ControlState;

/// The gateway on a node's machine has this before the node's name.
pub const GATEWAY_PREFIX: &str = "gateway-";
/// A console is silent once its last report is this old.
pub const SILENT_AFTER: Millis = Millis(30_000);
/// The consoles whose reports a node keeps.
pub const CONSOLES_MAX: usize = 16;
/// The findings of one report.
pub const FINDINGS_MAX: usize = 64;
/// The size of one report. Nodes pass the reports of all consoles on in a single response.
pub const REPORT_BYTES_MAX: usize = 96 << 10;

/// A name with the role `delegate`, and what it reported last.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Console {
    /// The name in its certificate.
    pub name: String,
    /// The age of its report, or else the time for which one has been expected.
    pub age: Millis,
    /// None if no node remembers a report.
    pub report: Option<Report>,
}

/// What a console observed at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// What it finds wrong.
    pub observations: Vec<Observation>,
    /// The databases that it has probed.
    pub probes: BTreeMap<DatabaseId, Probe>,
}

/// Something that a console finds wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// One of [`Code::FROM_CONSOLES`].
    pub code: Code,
    /// Identifies it across consoles, together with the code and the database.
    pub subject: String,
    /// The database, if it concerns a single one.
    pub database: Option<DatabaseId>,
    /// One printable line.
    pub message: String,
    /// When it started, in RFC 3339 and UTC.
    pub since: Option<String>,
    /// Where probes fail, unless that is between the gateways and the nodes.
    pub place: Option<Place>,
    /// The gateway, if it concerns a single one.
    pub gateway: String,
}

/// Where a fault lies, as far as the advice depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Gateway,
    PublicAddress,
    Certificate,
    MailServer,
}

impl Place {
    fn advice(self) -> String {
        let check = match self {
            Self::Gateway => "check that holdfast-front runs there, and that its ports are open",
            Self::PublicAddress => "check that address's DNS record, load balancer and firewall",
            Self::Certificate => "install a valid certificate with `dagctl cert install`",
            Self::MailServer => "check that Postfix and its filter run there, and read their logs",
        };
        format!("{check}, as described in docs/runbooks/probe-failing.md")
    }
}

/// Whether the users of a database have service. None is unmeasured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Probe {
    /// Deliveries succeed.
    pub receives: Option<bool>,
    /// Reading succeeds.
    pub reads: Option<bool>,
    /// Submission succeeds.
    pub sends: Option<bool>,
    /// For how long any of them has been failing.
    pub failing: Millis,
    /// What fails succeeds in some attempts.
    pub is_intermittent: bool,
}

/// The databases whose probes fail from every console that measures them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outage {
    /// In ascending order.
    pub databases: Vec<DatabaseId>,
    /// Those of them that cannot receive mail, that cannot be read, and whose users cannot send.
    pub stopped: [Vec<DatabaseId>; 3],
    /// Each of them succeeds in some attempts.
    pub is_intermittent: bool,
    /// The longest time for which one of them has been failing.
    pub lasted: Millis,
}

impl Console {
    fn is_silent(&self) -> bool {
        self.age >= SILENT_AFTER
    }

    fn current(&self) -> Option<&Report> {
        self.report.as_ref().filter(|_| !self.is_silent())
    }

    fn expired(&self) -> Option<&Report> {
        self.report.as_ref().filter(|_| self.is_silent())
    }
}

impl Report {
    fn has_measured(&self) -> bool {
        self.probes.values().any(|probe| probe.receives.or(probe.reads).is_some())
    }
}

/// The findings of all consoles and about them, with their advice.
///
/// What any console observes counts, because the users near that console may be affected.
pub fn findings(state: &ControlState, consoles: &[Console]) -> Vec<(Finding, Advice)> {
    let mut merged = BTreeMap::<_, (&Observation, Vec<&str>)>::new();
    for console in consoles {
        for seen in console.current().into_iter().flat_map(|report| &report.observations) {
            let key = (seen.code, seen.database, &seen.subject);
            let (first, names) = merged.entry(key).or_insert((seen, Vec::new()));
            // A console that started later has missed the beginning.
            if seen.since.is_some() && seen.since < first.since {
                *first = seen;
            }
            if !names.contains(&&*console.name) {
                names.push(&console.name);
            }
        }
    }
    let probing: Vec<&str> = consoles
        .iter()
        .filter(|console| console.current().is_some_and(Report::has_measured))
        .map(|console| &*console.name)
        .collect();
    let observed =
        merged.into_values().map(|(seen, names)| observed(state, seen, &names, &probing));
    let mut found: Vec<_> = observed.collect();
    let had_probed = consoles.iter().filter_map(Console::expired).any(Report::has_measured);
    if had_probed && probing.is_empty() {
        let message = "no console reports probes, so it is unknown whether users have service";
        found.push(general(Code::ProbesUnknown, message.into()));
    }
    let silent = consoles.iter().filter(|console| console.is_silent()).take(CONSOLES_MAX);
    found.extend(silent.map(|console| general(Code::ConsoleSilent, silence(console))));
    found
}

fn general(code: Code, message: String) -> (Finding, Advice) {
    let advice = Advice { text: code.advice().into(), command: None, site_to_activate: None };
    (Finding { code, node: None, database: None, message }, advice)
}

fn observed(
    state: &ControlState,
    seen: &Observation,
    names: &[&str],
    probing: &[&str],
) -> (Finding, Advice) {
    let mut message = format!("{}, reported by {}", seen.message, names.join(", "));
    let others: Vec<&str> = probing.iter().copied().filter(|name| !names.contains(name)).collect();
    if seen.code == Code::ProbeFailing && !others.is_empty() {
        message += &format!(", but not by {}", others.join(", "));
    }
    let (mut finding, mut advice) = general(seen.code, message);
    if let Some(place) = seen.place.filter(|_| seen.code == Code::ProbeFailing) {
        advice.text = place.advice();
    }
    // A gateway on a node's machine fails with that machine.
    let name = seen.gateway.strip_prefix(GATEWAY_PREFIX).unwrap_or(&seen.gateway);
    let machine = state.nodes.iter().find(|node| node.name.eq_ignore_ascii_case(name));
    finding.node = machine.map(|node| node.id());
    let database = seen.database.and_then(|id| state.database(id));
    let database = database.filter(|record| record.is_mailbox_database());
    if let (Code::MassDeletion, Some(record), Some(since)) = (seen.code, database, &seen.since) {
        let command = format!("dagctl mail recover --db {} --since {since}", record.name);
        advice.text += &format!("; to restore the messages, run `{command}`");
        advice.command = Some(command);
    }
    (Finding { database: database.map(|record| record.id()), ..finding }, advice)
}

fn silence(console: &Console) -> String {
    let name = &console.name;
    let age = clocks::span(console.age);
    let Some(report) = &console.report else {
        return format!("the console {name} has not reported for at least {age}");
    };
    let mut codes: Vec<&str> = report.observations.iter().map(|seen| seen.code.name()).collect();
    codes.sort_unstable();
    codes.dedup();
    let mut message = format!("the console {name} has not reported for {age}");
    if !codes.is_empty() {
        message += &format!(", and its last report had {}", codes.join(", "));
    }
    message
}

/// Whether this code may be absent only because the console that reported it has fallen silent.
pub fn is_unconfirmed(consoles: &[Console], code: &str) -> bool {
    let expired = consoles.iter().filter_map(Console::expired);
    let was_reported =
        expired.flat_map(|report| &report.observations).any(|seen| seen.code.name() == code);
    // Another console's probes can confirm that the service has recovered.
    let is_probed = consoles.iter().filter_map(Console::current).any(Report::has_measured);
    was_reported && !(code == Code::ProbeFailing.name() && is_probed)
}

/// What users cannot do. One console whose probes succeed shows that a database has service.
pub fn outage(state: &ControlState, consoles: &[Console]) -> Option<Outage> {
    let mut outage = Outage { is_intermittent: true, ..Outage::default() };
    for record in state.databases.iter().filter(|record| record.is_mailbox_database()) {
        let reports = consoles.iter().filter_map(Console::current);
        let probes = reports.filter_map(|report| report.probes.get(&record.id()));
        let works = probes.clone().map(|it| [it.receives, it.reads, it.sends]);
        let stops = [0, 1, 2].map(|at| works.clone().filter_map(|it| it[at]).max() == Some(false));
        if stops.contains(&true) {
            outage.databases.push(record.id());
            for (stopped, stops) in outage.stopped.iter_mut().zip(stops) {
                stopped.extend(stops.then_some(record.id()));
            }
            outage.is_intermittent &= probes.clone().any(|it| it.is_intermittent);
            outage.lasted = probes.map(|it| it.failing).fold(outage.lasted, Millis::max);
        }
    }
    (!outage.databases.is_empty()).then_some(outage)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    const DB1: DatabaseId = DatabaseId(16);

    fn state() -> ControlState {
        Scene::new("A1 A2 A3", &["DB1"]).control
    }

    fn observation(code: Code) -> Observation {
        let message = "it is wrong".into();
        let (subject, gateway) = ("DB1".into(), String::new());
        Observation {
            code,
            subject,
            database: Some(DB1),
            message,
            since: None,
            place: None,
            gateway,
        }
    }

    /// A console whose deliveries to DB1 succeed or fail.
    fn console(name: &str, age_ms: u64, receives: bool) -> Console {
        let failing = Millis(if receives { 0 } else { 9_000 });
        let report = Report {
            observations: (!receives)
                .then(|| observation(Code::ProbeFailing))
                .into_iter()
                .collect(),
            probes: [(
                DB1,
                Probe { receives: Some(receives), reads: Some(true), failing, ..Probe::default() },
            )]
            .into(),
        };
        Console { name: name.into(), age: Millis(age_ms), report: Some(report) }
    }

    fn lines(consoles: &[Console]) -> Vec<String> {
        let found = findings(&state(), consoles);
        found.iter().map(|(it, _)| format!("{}: {}", it.code.name(), it.message)).collect()
    }

    #[test]
    fn consoles_that_agree_give_one_finding_and_an_outage() {
        let consoles = [console("a", 0, false), console("b", 0, false)];
        assert_eq!(lines(&consoles), ["PROBE_FAILING: it is wrong, reported by a, b"]);
        let expected = Outage {
            databases: [DB1].into(),
            stopped: [[DB1].into(), Vec::new(), Vec::new()],
            is_intermittent: false,
            lasted: Millis(9_000),
        };
        assert_eq!(outage(&state(), &consoles), Some(expected));
    }

    #[test]
    fn consoles_that_disagree_give_a_finding_and_no_outage() {
        let consoles = [console("a", 0, false), console("b", 0, true)];
        assert_eq!(lines(&consoles), ["PROBE_FAILING: it is wrong, reported by a, but not by b"]);
        assert_eq!(outage(&state(), &consoles), None);
        let consoles = [console("a", 0, false), console("b", 30_000, true)];
        assert!(outage(&state(), &consoles).is_some(), "an old success proves nothing");
    }

    #[test]
    fn silence_is_neither_a_failure_nor_a_recovery() {
        let alone = [console("a", 40_000, false)];
        let silent = "CONSOLE_SILENT: the console a has not reported for 40 seconds, and its last \
                      report had PROBE_FAILING";
        assert!(lines(&alone)[0].starts_with("PROBES_UNKNOWN"));
        assert_eq!(lines(&alone)[1..], [silent]);
        assert_eq!(outage(&state(), &alone), None);
        assert!(is_unconfirmed(&alone, "PROBE_FAILING") && !is_unconfirmed(&alone, "DISK_LOW"));

        let replaced = [console("a", 40_000, false), console("b", 0, true)];
        assert_eq!(lines(&replaced), [silent]);
        assert!(!is_unconfirmed(&replaced, "PROBE_FAILING"));
    }

    #[test]
    fn a_console_that_has_never_reported_has_time_to_start() {
        let expected = |age| [Console { name: "a".into(), age: Millis(age), report: None }];
        assert!(lines(&expected(29_999)).is_empty());
        assert_eq!(
            lines(&expected(30_000)),
            ["CONSOLE_SILENT: the console a has not reported for at least 30 seconds"]
        );
    }

    #[test]
    fn the_command_after_a_mass_deletion_has_none_of_the_consoles_text() {
        let command = |database| {
            let seen = Observation {
                database: Some(database),
                subject: "DB1; rm -r /".into(),
                since: Some("2027-01-04T09:00:00Z".into()),
                ..observation(Code::MassDeletion)
            };
            let report = Some(Report { observations: [seen].into(), ..Report::default() });
            findings(&state(), &[Console { report, ..Console::default() }]).remove(0).1.command
        };
        let expected = "dagctl mail recover --db DB1 --since 2027-01-04T09:00:00Z";
        assert_eq!(command(DB1).as_deref(), Some(expected));
        assert_eq!(command(DatabaseId(99)), None);
        assert_eq!(command(DatabaseId::DIRECTORY), None);
    }
}
