//! Availability against the objective, for the whole service and for each group.

use service_health::availability::{Availability, BURN_RULES, Burn, Objective, Record};
use service_health::probe::Component;

use crate::groups::Groups;

#[derive(Debug, Clone)]
pub struct Budget {
    /// None for all databases.
    pub group: Option<String>,
    pub component: Component,
    /// Over the objective's period.
    pub time: Availability,
    /// The share of the error budget that is left.
    pub left: Option<f64>,
    /// The burn rate over the long window of each rule.
    pub rates: [Option<f64>; 2],
    pub burn: Option<Burn>,
}

pub fn all(
    record: &Record,
    groups: &Groups,
    promised: &[Component],
    objective: Objective,
    now: u64,
) -> Vec<Budget> {
    let mut budgets = Vec::new();
    for group in std::iter::once(None).chain(groups.names().map(Some)) {
        let is_member =
            |database: &&str| group.is_none_or(|group| groups.contains(group, database));
        let databases: Vec<&str> = record.databases().filter(is_member).collect();
        for &component in promised {
            let last = |seconds| {
                record.availability(&databases, component, now.saturating_sub(seconds)..now)
            };
            let time = last(objective.period);
            // A database that was just created must not shorten the windows.
            let window = |seconds: u64| {
                let mut time = last(seconds);
                let living = databases.iter().filter(|it| record.life(it).end > now);
                let whole: u64 = living.map(|it| record.mailboxes(it).max(1) * seconds).sum();
                time.unmeasured += whole.saturating_sub(time.total());
                time
            };
            budgets.push(Budget {
                group: group.map(str::to_owned),
                component,
                time,
                left: objective.budget_left(window(objective.period)),
                rates: BURN_RULES.map(|rule| objective.burn_rate(window(rule.long))),
                burn: objective.burn(window),
            });
        }
    }
    budgets
}
