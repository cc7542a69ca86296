//! What a customer is told about one domain or mailbox, and how often the public may ask.

mod allowance;

pub use allowance::{Allowance, Limits};

use crate::availability::Condition;

/// Whether a customer's mailboxes are affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// All of them work, and nobody has announced a problem.
    NoKnownProblem,
    /// Some of them fail, or somebody has announced a problem that the probes do not locate.
    SomeAffected,
    /// All of them fail.
    AllAffected,
    /// None is known to fail, but not all are measured.
    Unknown,
}

impl Answer {
    /// The answer for mailboxes in databases with these conditions. An announcement can only make it worse.
    pub fn of(databases: impl IntoIterator<Item = Condition>, is_announced: bool) -> Self {
        let mut count = 0;
        let mut good = 0;
        let mut failing = 0;
        for condition in databases {
            count += 1;
            good += usize::from(condition == Condition::Good);
            failing += usize::from(condition == Condition::Failing);
        }
        if failing > 0 && failing == count {
            Self::AllAffected
        } else if failing > 0 || is_announced {
            Self::SomeAffected
        } else if good > 0 && good == count {
            Self::NoKnownProblem
        } else {
            Self::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::*;
    use super::Condition::*;
    use super::*;

    #[test]
    fn only_measured_and_unannounced_service_has_no_known_problem() {
        for (databases, measured, announced) in [
            (&[Good, Good][..], NoKnownProblem, SomeAffected),
            (&[Good, Failing], SomeAffected, SomeAffected),
            (&[Unmeasured, Failing], SomeAffected, SomeAffected),
            (&[Failing, Failing], AllAffected, AllAffected),
            (&[Good, Unmeasured], Unknown, SomeAffected),
            (&[], Unknown, SomeAffected),
        ] {
            let answer = |is_announced| Answer::of(databases.iter().copied(), is_announced);
            assert_eq!([answer(false), answer(true)], [measured, announced], "{databases:?}");
        }
    }
}
