//! The conclusions in words, and their way to the nodes.

use service_health::availability::Objective;
use service_health::probe::{Component, Components, DatabaseReport, Fault, Place, Report, State};
use units::show::percent;

use crate::state::probes::budget::Budget;
use crate::state::signals::{Code, FaultPlace, Finding, ProbeResult, ProbeState, Signals};
use crate::words;

/// A fault's subject, and a clause that says where it lies.
pub fn describe(report: &Report, fault: &Fault) -> (String, String) {
    let entrance = |name: &str| match report.entrances.iter().find(|it| it.entrance.name == name) {
        _ if name.is_empty() => "the mail exchanger".to_owned(),
        Some(it) if !is_of_relay(fault) && it.entrance.is_public => {
            format!("public address {name}")
        }
        Some(_) if !is_of_relay(fault) => format!("gateway {name}"),
        _ => format!("the mail server at {name}"),
    };
    let what = words::listed(&fault.components.iter().map(|it| it.words()).collect::<Vec<_>>());
    let databases = words::listed(&fault.databases);
    let (subject, rest) = match &fault.place {
        Place::Entrance(name) | Place::Relay(name) if is_of_certificate(fault) => {
            (entrance(name), format!("presents a certificate that clients reject for {what}"))
        }
        Place::Relay(name) if fault.cause.starts_with("sender: 4") => {
            (entrance(name), "defers every sender, as it does if its filter is down".to_owned())
        }
        Place::Entrance(name) | Place::Relay(name) => {
            (entrance(name), format!("does not respond for {what}"))
        }
        Place::Intermittent(name) => (entrance(name), format!("fails intermittently for {what}")),
        Place::Node(node) => (
            format!("node {node}"),
            format!("was last reported to serve {databases}, but no gateway can use it for {what}"),
        ),
        Place::Database(name) => {
            (format!("database {name}"), format!("fails for {what} through every gateway"))
        }
        Place::Path { entrance: name, node: Some(node) } => (
            format!("the path from {} to node {node}", entrance(name)),
            format!("fails for {what} in {databases}"),
        ),
        Place::Path { entrance: name, node: None } => (
            format!("the path through {}", entrance(name)),
            format!("fails for {what} in {databases}"),
        ),
        Place::Account(name) => {
            (format!("the ordinary account at {}", entrance(name)), format!("fails for {what}"))
        }
        Place::Exchanger => ("the mail exchanger".to_owned(), "does not deliver".to_owned()),
        Place::Configuration(name) => {
            (entrance(name), format!("does not accept the probes of {what}"))
        }
    };
    let clause = format!("{subject} {rest}");
    (subject, clause)
}

fn is_of_relay(fault: &Fault) -> bool {
    matches!(fault.place, Place::Relay(_) | Place::Exchanger)
        || fault.components == [Component::Sending]
}

fn is_of_certificate(fault: &Fault) -> bool {
    fault.cause.starts_with("TLS with ") && fault.cause.contains("invalid peer certificate")
}

/// What selects the advice, and the gateway if the fault lies in one.
fn locate(report: &Report, fault: &Fault) -> (FaultPlace, String) {
    let entrance = match &fault.place {
        _ if is_of_certificate(fault) => return (FaultPlace::Certificate, String::new()),
        _ if is_of_relay(fault) => None,
        Place::Entrance(name) | Place::Intermittent(name) => {
            report.entrances.iter().find(|it| it.entrance.name == *name)
        }
        _ => return Default::default(),
    };
    match entrance.map(|it| &it.entrance) {
        Some(it) if it.is_public => (FaultPlace::PublicAddress, String::new()),
        Some(it) => (FaultPlace::Gateway, it.name.clone()),
        None => (FaultPlace::MailServer, String::new()),
    }
}

/// A clause on a budget that burns too fast.
pub fn describe_burn(budget: &Budget, objective: Objective) -> Option<(String, String)> {
    let burn = budget.burn?;
    let subject = match &budget.group {
        Some(group) => format!("{} in the group {group}", budget.component.words()),
        None => budget.component.words().to_owned(),
    };
    let clause = format!(
        "{subject} has spent its error budget {:.0} times as fast as the objective of {} allows, over the \
         last {}; {} of the budget is left",
        burn.rate,
        percent(objective.ratio, 6),
        words::span(burn.rule.long * 1_000),
        percent(budget.left.unwrap_or(0.0).max(0.0), 0),
    );
    Some((subject, clause))
}

pub fn send_report(signals: &Signals, report: &Report) {
    let finding = |fault: &Fault| {
        let (subject, clause) = describe(report, fault);
        let database_id = match &fault.place {
            Place::Database(name) => report.database(name).map_or(0, |it| it.id),
            _ => 0,
        };
        let message = format!("{clause}: {}", fault.cause.replace(['(', ')'], ""));
        let (place, gateway) = locate(report, fault);
        Finding { subject, database_id, message, since_ms: fault.since * 1_000, place, gateway }
    };
    let is_setting = |fault: &&Fault| matches!(fault.place, Place::Configuration(_));
    signals.set(
        Code::ProbeFailing,
        report.faults.iter().filter(|it| !is_setting(it)).map(finding).collect(),
    );
    signals.set(
        Code::ProbeMisconfigured,
        report.faults.iter().filter(is_setting).map(finding).collect(),
    );
    let entrances = report.entrances.iter().map(|it| ProbeResult {
        gateway: it.entrance.name.clone(),
        site: it.entrance.site.clone().unwrap_or_default(),
        sessions: probe_state(if it.entrance.is_public { State::Unmeasured } else { it.sessions })
            .into(),
        ..result(report, it.states)
    });
    let database = |it: &DatabaseReport, states| ProbeResult {
        database_id: it.id,
        success_age_ms: it.success_age_ms,
        intermittent: it.state().is_failing()
            && !Component::PROMISED.iter().any(|part| it.is_down(*part)),
        ..result(report, states)
    };
    // A canary that fails affects no user, so it must not turn the verdict into an outage.
    let harmless = |state: State| if state.is_failing() { State::Unmeasured } else { state };
    let canaries =
        report.canaries.iter().map(|it| database(it, Components(it.states.0.map(harmless))));
    let databases = canaries.chain(report.databases.iter().map(|it| database(it, it.states)));
    signals.set_probes(entrances.chain(databases).collect());
}

fn result(report: &Report, states: Components<State>) -> ProbeResult {
    let state = |component| probe_state(states[component]);
    ProbeResult {
        receiving: state(Component::Receiving).into(),
        reading: state(Component::Reading).into(),
        sending: state(Component::Sending).into(),
        failing_ms: match State::worst(Component::PROMISED.map(|component| states[component])) {
            State::Failing { since } => report.at.saturating_sub(since).max(1) * 1_000,
            State::Good | State::Unmeasured => 0,
        },
        ..ProbeResult::default()
    }
}

fn probe_state(state: State) -> ProbeState {
    match state {
        State::Unmeasured => ProbeState::Unspecified,
        State::Good => ProbeState::Good,
        State::Failing { .. } => ProbeState::Failing,
    }
}

pub fn send_budgets(signals: &Signals, budgets: &[Budget], objective: Objective) {
    // One outage burns many budgets, which make one finding. Those of the whole service come first.
    let mut burning = budgets.iter().filter_map(|budget| describe_burn(budget, objective));
    let finding = burning.next().map(|(_, mut message)| {
        let others: Vec<String> = burning.map(|(subject, _)| subject).collect();
        if !others.is_empty() {
            message += &format!("; it also burns for {}", words::listed(&others));
        }
        Finding { subject: "the error budget".into(), message, ..Finding::default() }
    });
    signals.set(Code::SloBurning, finding.into_iter().collect());
}
