//! The state that the public is shown. No name of a node, site or database gets past this file.

use service_health::incident::{Incident, Level, Measurement, Periods, Scope, public_level};
use service_health::probe::{Component, DatabaseReport, Report, State};

use super::words;
use crate::groups::{Audience, Groups};

/// One component for one audience.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    pub audience: Audience,
    pub component: Component,
    pub level: Level,
}

/// The page is written whenever this or a note changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    pub parts: Vec<Part>,
    /// The share of the mailboxes whose probes fail, in words.
    pub affected: Option<String>,
    /// Whether receiving and reading are measured for every database.
    pub is_measured: bool,
    /// Whether emergency access works for those who need it.
    pub has_emergency_access: bool,
    /// For each incident or maintenance that has not ended: whether it is in progress, and whether it is overdue.
    phases: Vec<(bool, bool)>,
}

impl Standing {
    pub fn new(
        report: &Report,
        groups: &Groups,
        incidents: &[Incident],
        periods: &Periods,
        now_ms: u64,
    ) -> Self {
        let current: Vec<Incident> =
            incidents.iter().filter(|it| it.ended_ms(now_ms).is_none()).cloned().collect();
        let is_shown = |it: &Component| Component::ESSENTIAL.contains(it) || report.offered[*it];
        let mut parts = Vec::new();
        for audience in Audience::all(groups, report) {
            let members = in_use(report, |it| audience.contains(groups, &it.name));
            for component in Component::ALL.into_iter().filter(is_shown) {
                let concerns = |scope: &Scope| scope.includes(component, audience.name());
                let level = public_level(level(&members, component), &current, concerns, now_ms);
                parts.push(Part { audience: audience.clone(), component, level });
            }
        }
        let all = in_use(report, |_| true);
        let weight = |it: &&DatabaseReport| it.mailboxes.max(1);
        let failing = all.iter().filter(|it| it.state().is_failing());
        let affected = words::share(failing.map(weight).sum(), all.iter().map(weight).sum());
        let is_measured = |it: &&DatabaseReport| it.state() != State::Unmeasured;
        let phase = |it: &Incident| (it.is_in_progress(now_ms), it.is_overdue(periods, now_ms));
        let is_emergency = |scope: &Scope| scope.includes(Component::Emergency, None);
        let is_disowned = current.iter().any(|it| it.claim(is_emergency, now_ms) != Level::Working);
        Self {
            parts,
            affected,
            is_measured: !all.is_empty() && all.iter().all(is_measured),
            has_emergency_access: has_emergency_access(&all) && !is_disowned,
            phases: current.iter().map(phase).collect(),
        }
    }

    /// The worst level of a component.
    pub fn level(&self, component: Component) -> Level {
        let parts = self.parts.iter().filter(|it| it.component == component);
        parts.map(|it| it.level).max().unwrap_or(Level::Unknown)
    }

    /// The level of the whole service. An outage is major only if nobody can receive or read mail.
    pub fn overall(&self) -> Level {
        let is_essential = |it: &&Part| Component::ESSENTIAL.contains(&it.component);
        let is_known_sending =
            |it: &&Part| it.component == Component::Sending && it.level != Level::Unknown;
        let essential = self.parts.iter().filter(is_essential).map(|it| it.level);
        let sending = self.parts.iter().filter(is_known_sending).map(|it| it.level);
        let worst = essential.clone().chain(sending).max().unwrap_or(Level::Unknown);
        if essential.min() == Some(worst) { worst } else { worst.min(Level::PartialOutage) }
    }

    /// Whether the failure that opened this incident is over, although the incident is not resolved yet.
    pub fn has_recovered(&self, incident: &Incident) -> bool {
        incident.is_open() && incident.notes[0].is_automatic() && self.overall() == Level::Working
    }
}

/// What decides about automatic notes.
pub fn measurement(report: &Report, groups: &Groups) -> Measurement {
    let all = in_use(report, |_| true);
    match State::worst(all.iter().map(|it| it.state())) {
        State::Good => Measurement::Good,
        State::Unmeasured => Measurement::Unknown,
        State::Failing { since } => {
            let mut services = Component::PROMISED.to_vec();
            services.retain(|it| level(&all, *it) >= Level::Degraded);
            let levels = services.iter().map(|it| level(&all, *it));
            let level = levels.filter(|it| *it > Level::Degraded).min().unwrap_or(Level::Degraded);
            let is_hit = |audience: &Audience| {
                all.iter().any(|it| it.state().is_failing() && audience.contains(groups, &it.name))
            };
            let hit = Audience::all(groups, report).into_iter().filter(is_hit);
            let groups = hit.filter_map(|it| it.name().map(str::to_owned)).take(100).collect();
            Measurement::Failing {
                since_ms: since * 1_000,
                level,
                scope: Scope { services, groups },
            }
        }
    }
}

/// An empty database concerns no customer, unless there are only empty ones.
fn in_use(report: &Report, is_member: impl Fn(&&DatabaseReport) -> bool) -> Vec<&DatabaseReport> {
    let mut members: Vec<_> = report.databases.iter().filter(is_member).collect();
    if members.iter().any(|it| it.mailboxes > 0) {
        members.retain(|it| it.mailboxes > 0);
    }
    members
}

fn level(databases: &[&DatabaseReport], component: Component) -> Level {
    let is_down = |it: &&DatabaseReport| it.is_down(component);
    match State::worst(databases.iter().map(|it| it.states[component])) {
        State::Good => Level::Working,
        State::Unmeasured => Level::Unknown,
        State::Failing { .. } if databases.iter().all(is_down) => Level::MajorOutage,
        State::Failing { .. } if databases.iter().any(is_down) => Level::PartialOutage,
        State::Failing { .. } => Level::Degraded,
    }
}

/// It is judged by the databases that cannot be read otherwise, or by all if there is none. In a large outage, only
/// some of them have a current result.
fn has_emergency_access(databases: &[&DatabaseReport]) -> bool {
    let is_unread = |it: &DatabaseReport| it.states[Component::Reading].is_failing();
    let has_unread = databases.iter().any(|it| is_unread(it));
    let needing = databases.iter().filter(|it| is_unread(it) || !has_unread);
    let states = needing.map(|it| it.states[Component::Emergency]);
    State::worst(states.filter(|it| *it != State::Unmeasured)) == State::Good
}
