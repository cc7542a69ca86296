//! The objective, its error budget, and the multiwindow alerts of Google's SRE Workbook.

use super::{Availability, share};

/// The availability that is promised.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Objective {
    /// The good share of the time, above 0 and below 1.
    pub ratio: f64,
    /// The seconds over which it is measured.
    pub period: u64,
}

/// An alert on the rate at which the error budget is spent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BurnRule {
    /// How many times faster than the objective allows.
    pub rate: f64,
    /// The window that shows that the loss matters, in seconds.
    pub long: u64,
    /// The window that shows that it continues.
    pub short: u64,
}

/// The faster rule comes first.
pub const BURN_RULES: [BurnRule; 2] = [
    BurnRule { rate: 14.4, long: 3_600, short: 300 },
    BurnRule { rate: 6.0, long: 21_600, short: 1_800 },
];

/// A rule that applies.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Burn {
    /// Which one.
    pub rule: BurnRule,
    /// The rate over its long window.
    pub rate: f64,
}

impl Objective {
    /// How many times faster than allowed the budget was spent in a window. None if nothing was measured.
    ///
    /// Only failures spend the budget. Dividing by the measured time alone would turn a few seconds of failure
    /// into an alert on a console that has just started.
    pub fn burn_rate(&self, window: Availability) -> Option<f64> {
        window.ratio()?;
        Some(share(window.failing, window.total())? / (1.0 - self.ratio))
    }

    /// The share of the error budget that known failures have left. It is negative once the budget is exceeded.
    pub fn budget_left(&self, period: Availability) -> Option<f64> {
        self.burn_rate(period).map(|spent| 1.0 - spent)
    }

    /// The first rule whose rate is reached in both of its windows. `last` gives the last so many seconds.
    pub fn burn(&self, mut last: impl FnMut(u64) -> Availability) -> Option<Burn> {
        BURN_RULES.into_iter().find_map(|rule| {
            let rate = self.burn_rate(last(rule.long))?;
            let recent = self.burn_rate(last(rule.short))?;
            (rate.min(recent) >= rule.rate).then_some(Burn { rule, rate })
        })
    }
}
