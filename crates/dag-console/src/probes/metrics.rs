//! The metrics of probes and availability. A gauge is absent while its value is not measured.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use service_health::availability::BURN_RULES;
use service_health::probe::{Component, Outcome, Report, State};

use crate::state::metrics::add;
use crate::state::probes::budget::Budget;

type Labels<const COUNT: usize> = [(&'static str, String); COUNT];
type Gauges<const COUNT: usize> = Family<Labels<COUNT>, Gauge<f64, AtomicU64>>;

pub struct Metrics {
    probes: Family<Labels<3>, Counter>,
    durations: Family<[(&'static str, &'static str); 1], Histogram, fn() -> Histogram>,
    entrances: Gauges<2>,
    databases: Gauges<2>,
    cut_off: Gauge,
    availability: Gauges<2>,
    measured: Gauges<2>,
    budget: Gauges<2>,
    burn_rate: Gauges<3>,
    pub write_failures: Counter,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.005, 3.0, 10));
        let durations = Family::new_with_constructor(histogram);
        let help = "Time that a stage of a successful probe took";
        registry.register("probe_duration_seconds", help, durations.clone());
        Self {
            probes: add(
                registry,
                "probes",
                "Probes of databases, by entrance, component and outcome",
            ),
            durations,
            entrances: add(
                registry,
                "probe_entrance_up",
                "1 if probes through an entrance succeed",
            ),
            databases: add(
                registry,
                "probe_databases",
                "Databases in each state, as users see them",
            ),
            cut_off: add(registry, "probe_cut_off", "1 if this console may be cut off"),
            availability: add(
                registry,
                "availability_ratio",
                "Good share of the measured mailbox-time",
            ),
            measured: add(registry, "availability_measured_ratio", "Measured share of the period"),
            budget: add(
                registry,
                "error_budget_left_ratio",
                "Share of the error budget that is left",
            ),
            burn_rate: add(
                registry,
                "error_budget_burn_rate",
                "How many times too fast it is spent",
            ),
            write_failures: add(
                registry,
                "availability_write_failures",
                "Failed writes of the record",
            ),
        }
    }

    pub fn time(&self, stage: &'static str, took: Duration) {
        self.durations.get_or_create(&[("stage", stage)]).observe(took.as_secs_f64());
    }

    pub fn count(&self, entrance: &str, component: Component, outcome: &Outcome) {
        let outcome = match outcome {
            Outcome::Good => "good",
            Outcome::Silent(_) | Outcome::Unreachable(_) => "unreachable",
            Outcome::Failed(_) => "failed",
            Outcome::Rejected(_) => "rejected",
        };
        let labels = [("entrance", entrance.into()), label(component), ("outcome", outcome.into())];
        self.probes.get_or_create(&labels).inc();
    }

    pub fn show_report(&self, report: &Report) {
        self.cut_off.set(report.is_cut_off.into());
        for component in Component::ALL.into_iter().filter(|it| report.offered[*it]) {
            for it in &report.entrances {
                let state = it.states[component];
                let up = (state != State::Unmeasured).then(|| f64::from(state == State::Good));
                set(
                    &self.entrances,
                    [("entrance", it.entrance.name.clone()), label(component)],
                    up,
                );
            }
            for state in [State::Good, State::Failing { since: 0 }, State::Unmeasured].map(key) {
                let count =
                    report.databases.iter().filter(|it| key(it.states[component]) == state).count();
                set(
                    &self.databases,
                    [label(component), ("state", state.into())],
                    Some(count as f64),
                );
            }
        }
    }

    pub fn show_budgets(&self, budgets: &[Budget]) {
        for budget in budgets {
            let labels =
                || [label(budget.component), ("group", budget.group.clone().unwrap_or_default())];
            set(&self.availability, labels(), budget.time.ratio());
            set(&self.measured, labels(), Some(budget.time.coverage()));
            set(&self.budget, labels(), budget.left);
            for (rule, rate) in BURN_RULES.iter().zip(budget.rates) {
                let [component, group] = labels();
                set(
                    &self.burn_rate,
                    [component, group, ("window", format!("{}h", rule.long / 3_600))],
                    rate,
                );
            }
        }
    }
}

/// A state in metrics and JSON.
pub fn key(state: State) -> &'static str {
    match state {
        State::Good => "good",
        State::Failing { .. } => "failing",
        State::Unmeasured => "unmeasured",
    }
}

fn label(component: Component) -> (&'static str, String) {
    ("component", component.key().into())
}

fn set<const COUNT: usize>(gauges: &Gauges<COUNT>, labels: Labels<COUNT>, value: Option<f64>) {
    match value {
        Some(value) => _ = gauges.get_or_create(&labels).set(value),
        None => _ = gauges.remove(&labels),
    }
}
