//! The baselines of the DAG, of each group and of each database, and the words of their warnings.

use std::collections::BTreeMap;

use service_health::baseline::{Comparison, Deletions, Deliveries, MassDeletion, Sample, WEEKS};

use super::meter::{Step, Traffic};
use crate::groups::Groups;
use crate::settings::baselines::Settings;
use crate::state::signals::Finding;
use crate::words;

/// Stands for the whole DAG among the names of groups.
pub const DAG: &str = "";
const WEEK: u64 = 7 * 86_400;
/// A recovery starts this many seconds early, because the console's clock is not the database's.
const CLOCK_MARGIN: u64 = 60;

#[derive(Debug, Clone, Default)]
pub struct Learned {
    /// By the name of the group, or [`DAG`].
    pub deliveries: BTreeMap<String, Deliveries>,
    /// By the ID of the database, with its name. The name is empty while the DAG does not have it.
    pub deletions: BTreeMap<u64, (String, Deletions)>,
    /// The groups that were measured in the last step.
    pub measured: Vec<String>,
}

/// A label and a text for the timeline.
pub type Remark = (&'static str, String);

impl Learned {
    /// Returns what has started in this step.
    pub fn observe(&mut self, step: &Step, settings: &Settings, groups: &Groups) -> Vec<Remark> {
        let mut remarks = Vec::new();
        self.measured.clear();
        self.deliveries.retain(|name, _| name == DAG || groups.names().any(|it| it == name));
        for name in std::iter::once(DAG).chain(groups.names()) {
            let baseline = self.deliveries.entry(name.to_owned()).or_default();
            let is_member = |it: &&Traffic| name == DAG || groups.contains(name, &it.name);
            let counts = step.databases.iter().filter(is_member).map(|it| it.deliveries);
            // The sum of some databases would look like a decline.
            let count = counts.reduce(|sum, count| Some(sum?.saturating_add(count?))).flatten();
            if settings.is_holiday(step.now) {
                baseline.pause();
                continue;
            }
            let Some(count) = count else { continue };
            self.measured.push(name.to_owned());
            let seconds = step.now.saturating_sub(step.from);
            let sample = Sample { time: step.from, seconds, hour: settings.hour(step.from), count };
            let was_quiet = baseline.quiet().is_some();
            let surge = baseline.observe(sample, settings.quiet_after());
            remarks.extend(surge.map(|found| ("Surge", received(name, found))));
            let quiet = baseline.quiet().filter(|_| !was_quiet);
            remarks.extend(quiet.map(|quiet| ("Quiet", received(name, quiet.found))));
        }
        for Traffic { id, name, expunges, .. } in &step.databases {
            let (known_name, baseline) = self.deletions.entry(*id).or_default();
            known_name.clone_from(name);
            let Some((from, count)) = *expunges else { continue };
            let had_warning = baseline.warning().is_some();
            baseline.observe(from, step.now, count);
            let warning = baseline.warning().filter(|_| !had_warning);
            remarks.extend(warning.map(|warning| ("Mass deletion", expunged(name, warning))));
        }
        self.forget_removed(step);
        remarks
    }

    /// A database that is missing may only be unknown to the node that responded, so what it has learned is kept.
    fn forget_removed(&mut self, step: &Step) {
        if step.databases.is_empty() || step.databases.len() == self.deletions.len() {
            return;
        }
        self.deletions.retain(|id, (name, baseline)| {
            if step.databases.iter().any(|it| it.id == *id) {
                return true;
            }
            name.clear();
            *baseline = Deletions::resume(baseline.weeks().clone(), None);
            baseline.weeks().keys().any(|week| week.abs_diff(step.now / WEEK) <= WEEKS)
        });
    }

    /// Whether a mass deletion has grown in the step that ended now.
    pub fn is_deleting(&self, now: u64) -> bool {
        self.deletions.values().any(|(_, it)| it.warning().is_some_and(|it| it.until == now))
    }

    pub fn quiet_findings(&self) -> Vec<Finding> {
        let findings = self.deliveries.iter().filter_map(|(name, baseline)| {
            let quiet = baseline.quiet()?;
            Some(Finding {
                subject: name.clone(),
                message: received(name, quiet.found),
                since_ms: quiet.since.saturating_mul(1_000),
                ..Finding::default()
            })
        });
        findings.collect()
    }

    pub fn deletion_findings(&self) -> Vec<Finding> {
        let findings = self.deletions.iter().filter_map(|(id, (name, baseline))| {
            let warning = baseline.warning()?;
            Some(Finding {
                subject: name.clone(),
                database_id: *id,
                message: expunged(name, warning),
                since_ms: warning.since.saturating_sub(CLOCK_MARGIN).saturating_mul(1_000),
                ..Finding::default()
            })
        });
        findings.collect()
    }
}

/// `the DAG` or `the group NAME`.
pub fn subject(name: &str) -> String {
    if name == DAG { "the DAG".to_owned() } else { format!("the group {name}") }
}

pub fn received(name: &str, Comparison { until, seconds, actual, usual }: Comparison) -> String {
    format!(
        "{} received {} in the {} before {} UTC, where {} are usual",
        subject(name),
        words::counted(actual, "message", "messages"),
        words::span(seconds.saturating_mul(1_000)),
        moment(until),
        words::count(usual),
    )
}

pub fn expunged(name: &str, MassDeletion { since, until, actual, usual }: MassDeletion) -> String {
    format!(
        "{} messages were expunged in {name} from {} to {} UTC, where a week's busiest quarter of \
         an hour usually has {}",
        words::count(actual),
        moment(since),
        moment(until),
        words::count(usual),
    )
}

fn moment(time: u64) -> String {
    words::format(time.saturating_mul(1_000), "%Y-%m-%d %H:%M:%S")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Monday, 4 January 2027.
    const START: u64 = 20_822 * 86_400;

    /// Delivers these counts to two databases every five minutes, and returns the labels of the remarks.
    fn run(
        learned: &mut Learned,
        times: std::ops::Range<u64>,
        counts: [Option<u64>; 2],
    ) -> Vec<&'static str> {
        let settings: Settings = toml::from_str("holidays = ['2027-01-26']").unwrap();
        let groups: Groups = toml::from_str("Business = ['DB2']").unwrap();
        let traffic = |id: u64, deliveries| Traffic {
            id,
            name: format!("DB{id}"),
            deliveries,
            expunges: None,
        };
        let remarks = times.step_by(300).flat_map(|from| {
            let databases = vec![traffic(1, counts[0]), traffic(2, counts[1])];
            learned.observe(&Step { from, now: from + 300, databases }, &settings, &groups)
        });
        remarks.map(|(label, _)| label).collect()
    }

    #[test]
    fn a_silent_group_warns_unless_it_is_unmeasured_or_has_a_holiday() {
        let mut learned = Learned::default();
        let monday = START + 3 * WEEK;
        let tuesday = monday + 86_400;
        assert!(run(&mut learned, START..monday, [Some(500), Some(50)]).is_empty());
        assert!(run(&mut learned, monday..monday + 7_200, [None, Some(50)]).is_empty());
        assert_eq!(learned.measured, ["Business"]);

        let silence = run(&mut learned, monday + 7_200..monday + 7_800, [Some(500), Some(0)]);
        assert_eq!(silence, ["Quiet"]);
        let messages: Vec<_> = learned.quiet_findings().into_iter().map(|it| it.message).collect();
        let [message] = &messages[..] else { panic!("{messages:?}") };
        assert!(message.starts_with("the group Business received 0 messages in the 10"));
        assert!(message.ends_with("before 2027-01-25 02:10:00 UTC, where 100 are usual"));

        assert!(run(&mut learned, tuesday..tuesday + 36_000, [Some(0), Some(0)]).is_empty());
        assert!(learned.quiet_findings().is_empty());
        assert!(learned.deliveries[DAG].hours().keys().all(|hour| *hour < tuesday / 3_600));
        let wednesday = tuesday + 86_400;
        let flood = run(&mut learned, wednesday..wednesday + 3_600, [Some(5_000), Some(50)]);
        assert_eq!(flood, ["Surge"]);
    }
}
