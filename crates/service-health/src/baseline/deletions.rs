//! The usual peak of one database's expunges.

use alloc::collections::{BTreeMap, VecDeque};

use super::{CALM, MINUTE, WEEK, WEEKS, double_median};

/// Expunges are counted over this time.
const WINDOW: u64 = 15 * MINUTE;
/// This many in one window are never a mass deletion.
const HARMLESS: u64 = 1_000;
/// A week is learned only if half of it was measured.
const WEEK_NEEDED: u64 = WEEK / 2;

/// What was measured in one week.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Week {
    /// The most expunges in a quarter of an hour.
    pub peak: u64,
    /// The time that was measured.
    pub seconds: u64,
}

/// A warning that far more messages were expunged than usual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MassDeletion {
    /// No counted expunge is earlier.
    pub since: u64,
    /// When the limit was last exceeded.
    pub until: u64,
    /// The expunges between these times.
    pub actual: u64,
    /// The median of the weekly peaks.
    pub usual: u64,
}

impl MassDeletion {
    /// Whether the warning still applies.
    pub fn lasts(&self, now: u64) -> bool {
        now.abs_diff(self.until) < CALM
    }
}

/// The baseline of one database.
#[derive(Debug, Clone, Default)]
pub struct Deletions {
    weeks: BTreeMap<u64, Week>,
    warning: Option<MassDeletion>,
    /// The expunges of the last window, each count with the earliest time at which it may have started.
    recent: VecDeque<(u64, u64)>,
    /// The expunges since the warning's `until`.
    uncounted: u64,
}

impl Deletions {
    /// Continues with what [`Self::weeks`] and [`Self::warning`] returned.
    pub fn resume(weeks: BTreeMap<u64, Week>, warning: Option<MassDeletion>) -> Self {
        Self { weeks, warning, ..Self::default() }
    }

    /// What has been measured, by the number of weeks since 1970.
    pub fn weeks(&self) -> &BTreeMap<u64, Week> {
        &self.weeks
    }

    /// The current warning.
    pub fn warning(&self) -> Option<MassDeletion> {
        self.warning
    }

    /// The median of the weekly peaks. None while it is being learned.
    pub fn usual(&self, now: u64) -> Option<u64> {
        self.double_usual(now).map(|double| double / 2)
    }

    /// The most expunges in a quarter of an hour that raise no warning.
    pub fn limit(&self, now: u64) -> Option<u64> {
        self.double_usual(now).map(|double| double.max(HARMLESS))
    }

    fn double_usual(&self, now: u64) -> Option<u64> {
        let week = now / WEEK;
        let earlier = self.weeks.range(week.saturating_sub(WEEKS)..week).map(|(_, week)| week);
        let learned = earlier.filter(|week| week.seconds >= WEEK_NEEDED);
        double_median(learned.map(|week| week.peak.into()))
            .map(|double| u64::try_from(double).unwrap_or(u64::MAX))
    }

    /// Judges and learns the expunges between two times.
    pub fn observe(&mut self, from: u64, now: u64, count: u64) {
        self.recent.retain(|(time, _)| (now.saturating_sub(WINDOW)..=now).contains(time));
        match self.recent.back_mut() {
            _ if count == 0 => {}
            Some((time, sum)) if (*time..*time + MINUTE).contains(&from) => {
                *sum = sum.saturating_add(count);
            }
            _ => self.recent.push_back((from, count)),
        }
        let sum = self.recent.iter().fold(0, |sum: u64, (_, count)| sum.saturating_add(*count));
        self.learn(now, now.saturating_sub(from), sum);

        self.warning = self.warning.filter(|warning| warning.lasts(now));
        self.uncounted = self.uncounted.saturating_add(count);
        if count == 0 || sum <= HARMLESS || self.limit(now).is_none_or(|limit| sum <= limit) {
            return;
        }
        let since = self.recent.iter().map(|(time, _)| *time).min().unwrap_or(from);
        let usual = self.usual(now).unwrap_or_default();
        let more = core::mem::take(&mut self.uncounted);
        self.warning = Some(match self.warning {
            Some(known) => {
                MassDeletion { until: now, actual: known.actual.saturating_add(more), ..known }
            }
            None => MassDeletion { since, until: now, actual: sum, usual },
        });
    }

    fn learn(&mut self, now: u64, seconds: u64, sum: u64) {
        let current = now / WEEK;
        let week = self.weeks.entry(current).or_default();
        week.peak = week.peak.max(sum);
        week.seconds = week.seconds.saturating_add(seconds);
        if self.weeks.len() as u64 > WEEKS + 2 {
            let farthest = self.weeks.keys().copied().max_by_key(|week| week.abs_diff(current));
            self.weeks.retain(|week, _| Some(*week) != farthest);
        }
    }

    /// Ends the warning, and takes the highest peak of this week and the last as usual.
    pub fn accept(&mut self, now: u64) {
        let latest = self.weeks.range((now / WEEK).saturating_sub(1)..);
        let peak = latest.map(|(_, week)| week.peak).max().unwrap_or_default();
        self.weeks.values_mut().for_each(|week| week.peak = week.peak.max(peak));
        self.warning = None;
    }
}
