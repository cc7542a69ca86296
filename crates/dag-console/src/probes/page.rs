//! The page Service: what probes show, where a fault lies, availability and the error budget.

use std::collections::BTreeSet;
use std::ops::Range;

use askama::Template;
use serde_json::{Value, json};
use service_health::availability::{Condition, Objective, Record};
use service_health::probe::{
    Component, Components, DatabaseReport, EntranceReport, Fault, Place, Report, State,
};
use units::show::percent;

use super::{findings, metrics};
use crate::console::{Console, Visit};
use crate::layout::{Frame, Icon, Mark, fragments};
use crate::lock;
use crate::settings::probes::Settings;
use crate::state::probes::budget::Budget;
use crate::web::{Outcome, Reply, printable};
use crate::words;

/// Of faults, databases and interruptions, so many are listed.
const LISTED: usize = 25;
/// Failures that last fewer seconds and touch intermittent ones are part of those.
const BRIEF: u64 = 15;

#[derive(Template)]
#[template(path = "view/service.html")]
struct Service {
    frame: Frame,
    state: Mark,
    /// None if this console does not probe.
    objective: Option<String>,
    notices: Vec<String>,
    faults: Vec<Line>,
    more_faults: usize,
    budgets: Vec<BudgetRow>,
    tables: [Table; 2],
    interruptions: Vec<[String; 4]>,
}

struct Line {
    icon: Icon,
    text: String,
    detail: String,
    code: &'static str,
}

struct BudgetRow {
    scope: String,
    component: String,
    availability: Mark,
    measured: String,
    left: String,
    rate: String,
}

struct Table {
    id: &'static str,
    title: &'static str,
    columns: [&'static str; 2],
    rows: Vec<Row>,
    /// Including the rows that are not listed.
    count: usize,
}

/// An entrance or a database.
struct Row {
    name: String,
    place: String,
    /// None for a component that is not probed.
    states: [Option<Mark>; 4],
}

/// A time in which some database was failing.
struct Interruption {
    component: Component,
    from: u64,
    to: u64,
    databases: BTreeSet<String>,
    /// Only some attempts failed.
    is_intermittent: bool,
}

impl Interruption {
    fn is_part_of(&self, episode: &Self) -> bool {
        self.to - self.from < BRIEF
            && self.from <= episode.to
            && episode.from <= self.to
            && self.databases.is_subset(&episode.databases)
    }
}

pub async fn page(visit: Visit) -> Outcome {
    fragments::serve(
        &visit,
        |_| "Service".to_owned(),
        |frame, _| Ok(Service::of(frame, &visit.console)),
    )
    .await
}

/// The same for programs.
pub async fn json(visit: Visit) -> Outcome {
    let console = &visit.console;
    let report = console.probes.report();
    let states = |states: Components<State>| -> Value {
        let listed =
            states.iter().filter(|(it, _)| *it != Component::Sending || report.offered[*it]);
        listed.map(|(component, state)| (component.key(), metrics::key(*state))).collect()
    };
    let fault = |it: &Fault| {
        let (subject, message) = findings::describe(&report, it);
        json!({"code": code(it), "subject": subject, "message": message, "cause": it.cause,
               "since": it.since, "databases": it.databases})
    };
    let budget = |it: &Budget| {
        json!({"group": it.group, "component": it.component.key(), "availability": it.time.ratio(),
               "measured": it.time.coverage(), "budget_left": it.left, "burning": it.burn.is_some(),
               "mailbox_seconds": {"good": it.time.good, "failing": it.time.failing,
                                   "unmeasured": it.time.unmeasured}})
    };
    let interruption = |it: &Interruption| {
        json!({"component": it.component.key(), "from": it.from, "to": it.to,
               "databases": it.databases, "intermittent": it.is_intermittent})
    };
    let entrance = |it: &EntranceReport| (it.entrance.name.clone(), states(it.states));
    let budgets = lock(&console.probes.budgets).clone();
    let document = json!({
        "probing": console.settings.probes.is_some(),
        "at": report.at,
        "cut_off": report.is_cut_off,
        "faults": report.faults.iter().map(fault).collect::<Value>(),
        "entrances": report.entrances.iter().map(entrance).collect::<Value>(),
        "databases": report.databases.iter().map(|it| (it.name.clone(), states(it.states))).collect::<Value>(),
        "availability": budgets.iter().map(budget).collect::<Value>(),
        "interruptions": recent(console, &report).iter().map(interruption).collect::<Value>(),
    });
    Ok(Reply::bytes("application/json", document.to_string()))
}

impl Service {
    fn of(frame: Frame, console: &Console) -> Self {
        let report = console.probes.report();
        let budgets = lock(&console.probes.budgets).clone();
        let objective = console.settings.probes.as_ref().map(Settings::objective);
        let burning = objective
            .iter()
            .flat_map(|it| budgets.iter().filter_map(|budget| Line::of_burn(budget, *it)));
        let faults = report.faults.iter().take(LISTED).map(|fault| Line::of(&report, fault));
        let mut databases: Vec<&DatabaseReport> = report.databases.iter().collect();
        databases.sort_by_key(|it| {
            let offered = it.states.iter().filter(|(component, _)| report.offered[*component]);
            let worst = State::worst(offered.map(|(_, state)| *state));
            (!it.state().is_failing(), !worst.is_failing(), worst == State::Good)
        });
        let interruption = |it: &Interruption| {
            let kind = if it.is_intermittent { ", intermittent" } else { "" };
            let ongoing = if it.to >= report.at { ", ongoing" } else { "" };
            [
                words::moment(it.from * 1_000),
                format!("{}{kind}{ongoing}", words::span((it.to - it.from) * 1_000)),
                title(it.component),
                printable(words::listed(&it.databases.iter().collect::<Vec<_>>())),
            ]
        };
        Self {
            frame,
            state: match State::worst(report.databases.iter().map(DatabaseReport::state)) {
                State::Failing { .. } => Icon::STOP.with("Users are affected"),
                State::Unmeasured => Icon::UNKNOWN.with("Not measured"),
                State::Good if report.faults.is_empty() => Icon::OK.with("Working"),
                State::Good => Icon::WARN.with("Working, with faults"),
            },
            objective: objective.map(|it| {
                format!("{} over {}", percent(it.ratio, 6), words::span(it.period * 1_000))
            }),
            notices: notices(console, &report),
            faults: faults.chain(burning).collect(),
            more_faults: report.faults.len().saturating_sub(LISTED),
            budgets: objective
                .iter()
                .flat_map(|it| budgets.iter().map(|budget| BudgetRow::of(budget, *it)))
                .collect(),
            tables: [
                Table {
                    id: "entrances",
                    title: "Gateways and public addresses",
                    columns: ["Name", "Kind"],
                    rows: report.entrances.iter().map(Row::of_entrance).collect(),
                    count: report.entrances.len(),
                },
                Table {
                    id: "databases",
                    title: "Databases, as users see them",
                    columns: ["Database", "Last active on"],
                    rows: databases
                        .iter()
                        .take(LISTED)
                        .map(|it| Row::of_database(&report, it))
                        .collect(),
                    count: databases.len(),
                },
            ],
            interruptions: recent(console, &report).iter().map(interruption).collect(),
        }
    }
}

impl Line {
    fn of(report: &Report, fault: &Fault) -> Self {
        let (_, clause) = findings::describe(report, fault);
        Self {
            icon: if matches!(fault.place, Place::Configuration(_)) {
                Icon::WARN
            } else {
                Icon::STOP
            },
            text: printable(words::sentence(&clause, |_| false)),
            detail: format!("Since {}: {}", words::moment(fault.since * 1_000), fault.cause),
            code: code(fault),
        }
    }

    fn of_burn(budget: &Budget, objective: Objective) -> Option<Self> {
        let (_, clause) = findings::describe_burn(budget, objective)?;
        let text = printable(words::sentence(&clause, |_| false));
        Some(Self { icon: Icon::WARN, text, detail: String::new(), code: "SLO_BURNING" })
    }
}

impl BudgetRow {
    fn of(budget: &Budget, objective: Objective) -> Self {
        let unknown = || "Unknown".to_owned();
        let left = |left: f64| if left > 0.0 { percent(left, 0) } else { "None".to_owned() };
        Self {
            scope: budget.group.as_ref().map_or_else(|| "All databases".to_owned(), printable),
            component: title(budget.component),
            availability: match budget.time.ratio() {
                Some(ratio) if ratio >= objective.ratio => Icon::OK.with(percent(ratio, 3)),
                Some(ratio) => {
                    Icon::WARN.with(format!("{}, below the objective", percent(ratio, 3)))
                }
                None => Icon::UNKNOWN.with("Not measured"),
            },
            measured: percent(budget.time.coverage(), 2),
            left: budget.left.map_or_else(unknown, left),
            rate: budget.rates[0].map_or_else(unknown, |rate| format!("{rate:.1}")),
        }
    }
}

impl Row {
    fn of_entrance(report: &EntranceReport) -> Self {
        let entrance = &report.entrance;
        let place = match &entrance.site {
            Some(site) => format!("Gateway in {}", printable(site)),
            None if entrance.is_public => "Public address".to_owned(),
            None => "Gateway".to_owned(),
        };
        Self {
            name: printable(&entrance.name),
            place,
            states: marks(entrance.offers, report.states, Components::default()),
        }
    }

    fn of_database(report: &Report, database: &DatabaseReport) -> Self {
        let place = database.node.as_ref().map_or_else(|| "Unknown".to_owned(), printable);
        Self {
            name: printable(&database.name),
            place,
            states: marks(report.offered, database.states, database.intermittent),
        }
    }
}

fn marks(
    offered: Components<bool>,
    states: Components<State>,
    intermittent: Components<Option<u8>>,
) -> [Option<Mark>; 4] {
    let mark = |component| match states[component] {
        State::Good => Icon::OK.with("Working"),
        State::Failing { since } => {
            let share = intermittent[component].map(|it| format!(" {it} % of attempts"));
            let since = words::moment(since * 1_000);
            Icon::STOP.with(format!("Failing{} since {since}", share.unwrap_or_default()))
        }
        State::Unmeasured => Icon::UNKNOWN.with("Not measured"),
    };
    Component::ALL.map(|component| offered[component].then(|| mark(component)))
}

fn title(component: Component) -> String {
    let (first, rest) = component.words().split_at(1);
    first.to_uppercase() + rest
}

fn code(fault: &Fault) -> &'static str {
    if matches!(fault.place, Place::Configuration(_)) {
        "PROBE_MISCONFIGURED"
    } else {
        "PROBE_FAILING"
    }
}

fn notices(console: &Console, report: &Report) -> Vec<String> {
    let troubles = lock(&console.probes.troubles).clone();
    let mut notices = Vec::new();
    if report.is_cut_off {
        notices.push(
            "This console cannot reach gateways that may be serving. It may be the one that is cut off, so failures count as unmeasured."
                .to_owned(),
        );
    }
    if troubles.is_clock_behind {
        notices.push(
            "This console's clock has gone back. Availability is not recorded while it repeats time that was \
             already measured."
                .to_owned(),
        );
    }
    notices.extend(troubles.write_failure.map(|error| {
        format!("This console cannot save the availability: {error}. Check the free space in its directory.")
    }));
    let damage = troubles.damage.iter().take(3);
    notices.extend(damage.map(|it| format!("{it} That time counts as unmeasured.")));
    let names: Vec<&str> = report.databases.iter().map(|it| it.name.as_str()).collect();
    let unmatched =
        console.settings.groups.unmatched(&names).into_iter().filter(|_| !names.is_empty());
    notices.extend(unmatched.take(3).map(|(group, entry)| {
        printable(format!("The group {group} lists {entry}, which matches no database."))
    }));
    notices
}

/// The newest interruptions of the objective's period.
fn recent(console: &Console, report: &Report) -> Vec<Interruption> {
    let period = console.settings.probes.as_ref().map_or(0, |it| it.objective().period);
    let record = console.probes.record();
    let period = report.at.saturating_sub(period)..report.at;
    let of = |component| interruptions(&record, component, &period);
    let mut all: Vec<_> = Component::ALL.into_iter().flat_map(of).collect();
    all.sort_by_key(|it| std::cmp::Reverse(it.from));
    all.truncate(LISTED);
    all
}

/// The complete outages, and then the periods of intermittent failures.
fn interruptions(record: &Record, component: Component, period: &Range<u64>) -> Vec<Interruption> {
    let episodes = join(record, component, period, true);
    let mut outages = join(record, component, period, false);
    outages.retain(|it| !episodes.iter().any(|episode| it.is_part_of(episode)));
    outages.extend(episodes);
    outages
}

/// Joins the failing spans of one kind that overlap, the newest first.
fn join(
    record: &Record,
    component: Component,
    period: &Range<u64>,
    is_intermittent: bool,
) -> Vec<Interruption> {
    let mut spans = Vec::new();
    for database in record.databases() {
        let failing = record.measured(database, component, period.clone()).filter(|it| {
            it.condition.failing_percent() > 0
                && matches!(it.condition, Condition::Intermittent(_)) == is_intermittent
        });
        spans.extend(failing.map(|span| (span.to, span.from, database)));
    }
    spans.sort_unstable();
    let mut joined: Vec<Interruption> = Vec::new();
    for (to, from, database) in spans.into_iter().rev() {
        if let Some(last) = joined.last_mut().filter(|last| to >= last.from) {
            last.from = last.from.min(from);
            last.databases.insert(database.to_owned());
        } else if joined.len() < LISTED {
            joined.push(Interruption {
                component,
                from,
                to,
                databases: [database.to_owned()].into(),
                is_intermittent,
            });
        } else {
            break;
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use service_health::availability::Span;

    use super::*;

    #[test]
    fn an_outage_is_listed_separately_from_the_intermittent_failures_before_it() {
        let mut record = Record::default();
        for (from, to, condition) in [
            (98, 100, Condition::Failing),
            (100, 200, Condition::Intermittent(50)),
            (200, 260, Condition::Failing),
        ] {
            record.set("DB1", Component::Reading, Span { from, to, condition });
        }
        let found = interruptions(&record, Component::Reading, &(0..300));
        let listed: Vec<_> = found.iter().map(|it| (it.from, it.to, it.is_intermittent)).collect();
        assert_eq!(listed, [(200, 260, false), (100, 200, true)]);
    }
}
