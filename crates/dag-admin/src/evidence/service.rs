//! A console's measurements of databases, and what they mean for mailboxes that move between them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Period;
use super::homes::Homes;
use super::report::{Availability, Incident, Interruption, Service};

/// The seconds by which a console's record may trail the present.
const LAG: u64 = 5;

/// The measurements that a report needs. Times are Unix times in seconds.
#[derive(Debug, Serialize, Deserialize)]
pub struct Question {
    /// Their names.
    pub databases: Vec<String>,
    /// The start of the period.
    pub from: u64,
    /// Its end.
    pub until: u64,
}

/// A console's response to a [`Question`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Measurements {
    /// Whether mail could be delivered, by the name of the database.
    pub receiving: BTreeMap<String, Measured>,
    /// Whether mail could be read.
    pub reading: BTreeMap<String, Measured>,
    /// Whether mail could be sent.
    #[serde(default)]
    pub sending: BTreeMap<String, Measured>,
    /// The public incidents of the period.
    pub incidents: Vec<Incident>,
}

/// Disjoint spans, each with its start and its end. All other time is unmeasured.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Measured {
    /// Probes succeeded.
    pub good: Vec<(u64, u64)>,
    /// Probes failed.
    pub failing: Vec<(u64, u64)>,
    /// Some failed: the span, and their percentage.
    #[serde(default)]
    pub intermittent: Vec<((u64, u64), u8)>,
}

pub(super) fn of(homes: &Homes, period: Period, measurements: Measurements) -> Service {
    Service {
        receiving: availability(homes, period, &measurements.receiving),
        reading: availability(homes, period, &measurements.reading),
        sending: Some(availability(homes, period, &measurements.sending))
            .filter(|it| it.available.is_some()),
        incidents: measurements.incidents,
    }
}

/// Mailboxes in each condition, or the change of their numbers at one moment.
#[derive(Debug, Clone, Copy, Default)]
struct Level {
    good: i64,
    failing: i64,
    /// Of the failing ones, the hundredths that succeeded.
    spared: i64,
}

fn availability(homes: &Homes, period: Period, all: &BTreeMap<String, Measured>) -> Availability {
    let mut changes = BTreeMap::from([(period.until.0, Level::default())]);
    for ((database, stay), mailboxes) in &homes.stays {
        let measured = homes.names.get(database).and_then(|name| all.get(name));
        let Some((measured, stay)) = measured.zip(stay.overlap(period)) else { continue };
        let mut add = |spans: &[(u64, u64)], weight: u8, field: fn(&mut Level) -> &mut i64| {
            let amount = mailboxes.cast_signed() * i64::from(weight);
            for span in spans.iter().filter_map(|it| Period::between(it.0, it.1).overlap(stay)) {
                *field(changes.entry(span.from.0).or_default()) += amount;
                *field(changes.entry(span.until.0).or_default()) -= amount;
            }
        };
        add(&measured.good, 1, |level| &mut level.good);
        add(&measured.failing, 1, |level| &mut level.failing);
        for &(span, percent) in &measured.intermittent {
            add(&[span], 1, |level| &mut level.failing);
            add(&[span], 100_u8.saturating_sub(percent), |level| &mut level.spared);
        }
    }
    let mut result = Availability::default();
    let mut level = Level::default();
    let mut from = period.from.0;
    let mut good = 0.0;
    let mut failing = 0.0;
    for (until, change) in changes {
        let step = Period::between(from, until);
        let spared = level.spared as f64 / 100.0;
        good += step.seconds() as f64 * (level.good as f64 + spared);
        failing += step.seconds() as f64 * (level.failing as f64 - spared);
        let mailboxes = level.failing.unsigned_abs();
        if mailboxes > 0 {
            extend(&mut result.interruptions, step, mailboxes, 1.0 - spared / mailboxes as f64);
        }
        let unmeasured = homes.mailboxes.saturating_sub(level.good.unsigned_abs() + mailboxes);
        if unmeasured > 0 && step.seconds() > 0 {
            extend(&mut result.unmeasured, step, unmeasured, 1.0);
        }
        level = Level {
            good: level.good + change.good,
            failing: level.failing + change.failing,
            spared: level.spared + change.spared,
        };
        from = until;
    }
    let mut trailing = result.unmeasured.last_mut().filter(|it| it.period.until == period.until);
    trailing.iter_mut().for_each(|it| it.ongoing = true);
    let last_measured = trailing.map_or(period.until.0, |it| it.period.from.0);
    if let Some(last) = result.interruptions.last_mut() {
        last.ongoing = last.period.until.0 >= last_measured.max(period.until.0.saturating_sub(LAG));
    }
    let measured = good + failing;
    if measured > 0.0 {
        result.available = Some(good / measured);
        result.measured = measured / (period.seconds() as f64 * homes.mailboxes as f64);
    }
    result
}

/// A step that follows the last entry immediately becomes part of it.
fn extend(list: &mut Vec<Interruption>, step: Period, mailboxes: u64, share: f64) {
    let failed_seconds = step.seconds() as f64 * share;
    match list.last_mut().filter(|last| last.period.until == step.from) {
        Some(last) => {
            last.period.until = step.until;
            last.seconds = last.period.seconds();
            last.failed_seconds += failed_seconds;
            last.mailboxes = last.mailboxes.max(mailboxes);
        }
        None => list.push(Interruption {
            period: step,
            seconds: step.seconds(),
            failed_seconds,
            mailboxes,
            ongoing: false,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::homes::tests::homes;

    fn spans(list: &[Interruption]) -> Vec<(u64, u64, u64)> {
        list.iter().map(|it| (it.period.from.0, it.period.until.0, it.mailboxes)).collect()
    }

    #[test]
    fn an_interruption_counts_for_the_mailboxes_that_were_in_its_database() {
        let first = Measured {
            good: vec![(100, 200), (300, 1_200), (1_300, 2_000)],
            failing: vec![(200, 300), (1_200, 1_300)],
            intermittent: Vec::new(),
        };
        let second = Measured {
            good: vec![(0, 400), (500, 1_250), (1_400, 1_900)],
            failing: vec![(400, 500)],
            intermittent: vec![((1_250, 1_400), 100)],
        };
        let all = [("DB1".to_owned(), first), ("DB2".to_owned(), second)].into();
        let found = availability(&homes(), Period::between(0, 2_000), &all);
        assert_eq!(spans(&found.interruptions), [(200, 300, 3), (1_200, 1_400, 3)]);
        assert_eq!(spans(&found.unmeasured), [(0, 100, 3), (1_900, 2_000, 1)]);
        assert_eq!(found.available, Some((5_600.0 - 650.0) / 5_600.0));
        assert_eq!(found.measured, 5_600.0 / 6_000.0);
    }

    #[test]
    fn an_interruption_is_ongoing_until_a_probe_has_succeeded() {
        let is_ongoing = |failing_until, good: &[(u64, u64)]| {
            let measured = || Measured {
                good: good.into(),
                failing: vec![(100, failing_until)],
                ..Measured::default()
            };
            let all = ["DB1", "DB2"].map(|name| (name.to_owned(), measured())).into();
            availability(&homes(), Period::between(0, 200), &all).interruptions[0].ongoing
        };
        assert!(is_ongoing(300, &[]) && is_ongoing(199, &[]));
        assert!(!is_ongoing(197, &[(197, 199)]) && !is_ongoing(150, &[]));
    }

    #[test]
    fn intermittent_failures_count_by_their_share() {
        let measured = Measured { intermittent: vec![((0, 200), 25)], ..Measured::default() };
        let found =
            availability(&homes(), Period::between(0, 200), &[("DB1".into(), measured)].into());
        assert_eq!((found.available, found.interruptions[0].failed_seconds), (Some(0.75), 50.0));
    }

    #[test]
    fn without_measurements_nothing_is_available() {
        let found = availability(&homes(), Period::between(10, 20), &BTreeMap::new());
        assert_eq!((found.available, found.measured), (None, 0.0));
        assert_eq!(spans(&found.unmeasured), [(10, 20, 3)]);
    }
}
