//! The record of what was measured, availability, and the rate at which the error budget burns.
//!
//! Times are Unix times in seconds. The record holds only measured time, so whatever is missing from it, for
//! any reason, is unmeasured.

mod confirmation;
mod objective;
mod record;
mod recorder;
#[cfg(test)]
mod tests;

use core::ops::{AddAssign, Range};

pub use confirmation::overlap;
pub use objective::{BURN_RULES, Burn, BurnRule, Objective};
pub use record::Record;
pub use recorder::Recorder;

/// What is known about a span of time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Probes succeeded.
    Good,
    /// Probes failed: an interruption.
    Failing,
    /// This percentage of the probes failed, which counts as that share of the time.
    Intermittent(u8),
    /// The console was stopped, cut off or misconfigured.
    Unmeasured,
}

impl Condition {
    /// The percentage of its time that counts as an interruption.
    pub fn failing_percent(self) -> u64 {
        match self {
            Self::Good | Self::Unmeasured => 0,
            Self::Failing => 100,
            Self::Intermittent(percent) => percent.min(100).into(),
        }
    }
}

/// A time in one condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    /// Its first second.
    pub from: u64,
    /// The first second after it.
    pub to: u64,
    /// What is known about it.
    pub condition: Condition,
}

impl Span {
    /// Its length in seconds.
    pub fn seconds(&self) -> u64 {
        self.to - self.from
    }

    fn within(self, period: &Range<u64>) -> Self {
        Self { from: self.from.max(period.start), to: self.to.min(period.end), ..self }
    }
}

/// How a period divides, in seconds for one database and in mailbox-seconds for several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Availability {
    /// Probes succeeded.
    pub good: u64,
    /// Probes failed.
    pub failing: u64,
    /// Nothing is known.
    pub unmeasured: u64,
}

impl Availability {
    /// The good share of the measured time, from 0 to 1. None if nothing was measured.
    pub fn ratio(&self) -> Option<f64> {
        share(self.good, self.good + self.failing)
    }

    /// The measured share of the whole period, from 0 to 1.
    pub fn coverage(&self) -> f64 {
        share(self.good + self.failing, self.total()).unwrap_or(0.0)
    }

    /// The whole period.
    pub fn total(&self) -> u64 {
        self.good + self.failing + self.unmeasured
    }
}

impl AddAssign for Availability {
    fn add_assign(&mut self, other: Self) {
        self.good += other.good;
        self.failing += other.failing;
        self.unmeasured += other.unmeasured;
    }
}

fn share(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}
