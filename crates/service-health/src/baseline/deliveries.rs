//! The usual rate of deliveries in each local hour of the week.

use alloc::collections::{BTreeMap, VecDeque};

use super::{CALM, HOUR, MINUTE, WEEK, WEEKS, double_median};

const WEEK_HOURS: u64 = WEEK / HOUR;
/// An hour is learned only if five sixths of it were measured.
const HOUR_NEEDED: u64 = HOUR * 5 / 6;
/// No window reaches further back.
const LOOK_BACK: u64 = 12 * HOUR;
/// Windows start at marks that are at least this far apart, which bounds the memory.
const MARK_EVERY: u64 = 30;
/// One message in the unit of rates and expectations. Every multiple of five minutes up to an hour divides half of
/// it, so ties are decided exactly.
const ONE: u128 = 2 * 300 * 27_720;
const QUARTER: u64 = 15 * MINUTE;

/// The deliveries of a short time, all of which was measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// When it starts.
    pub time: u64,
    /// How long it lasts.
    pub seconds: u64,
    /// The hours from 1970 to its start, by the local calendar.
    pub hour: u64,
    /// The messages that were delivered.
    pub count: u64,
}

/// What was measured in one local hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hour {
    /// The messages that were delivered.
    pub count: u64,
    /// The time in which they were counted.
    pub seconds: u64,
}

/// The messages that an hour usually has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usual {
    /// The least median of the hour and its two neighbours.
    pub low: u64,
    /// The hour's own median.
    pub median: u64,
    /// The greatest median of the three.
    pub high: u64,
}

/// The actual and the usual count of one window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    /// When the window ends.
    pub until: u64,
    /// The time in it that was judged.
    pub seconds: u64,
    /// The messages that were delivered.
    pub actual: u64,
    /// The messages that the medians predict.
    pub usual: u64,
}

/// A warning that far fewer messages arrive than usual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quiet {
    /// When it was raised.
    pub since: u64,
    /// The latest window that had too few.
    pub found: Comparison,
    /// The normal seconds since then.
    pub calm: u64,
}

/// Messages a second, or their sum over a time, in units of [`ONE`].
#[derive(Debug, Clone, Copy, Default)]
struct Expectation {
    low: u128,
    median: u128,
    high: u128,
}

/// The sum of judged samples.
#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    seconds: u64,
    count: u128,
    expected: Expectation,
}

impl Totals {
    fn add(&mut self, sample: &Sample, rate: Expectation) {
        let seconds = u128::from(sample.seconds);
        self.seconds += sample.seconds;
        self.count += u128::from(sample.count);
        self.expected.low += rate.low * seconds;
        self.expected.median += rate.median * seconds;
        self.expected.high += rate.high * seconds;
    }

    fn since(&self, earlier: &Self) -> Self {
        let expected = Expectation {
            low: self.expected.low - earlier.expected.low,
            median: self.expected.median - earlier.expected.median,
            high: self.expected.high - earlier.expected.high,
        };
        Self {
            seconds: self.seconds - earlier.seconds,
            count: self.count - earlier.count,
            expected,
        }
    }

    fn exceeds_thrice_high_by(&self, messages: u128) -> bool {
        self.count * ONE > 3 * self.expected.high + messages * ONE
    }

    fn compared(&self, until: u64) -> Comparison {
        let actual = u64::try_from(self.count).unwrap_or(u64::MAX);
        Comparison { until, seconds: self.seconds, actual, usual: whole(self.expected.median) }
    }
}

/// The baseline of the whole DAG or of one group.
///
/// Time without a sample is neither learned nor judged. That is how gaps and known outages are left out.
#[derive(Debug, Clone, Default)]
pub struct Deliveries {
    hours: BTreeMap<u64, Hour>,
    quiet: Option<Quiet>,
    /// The hour of the last sample, with its expected rate.
    current: Option<(u64, Option<Expectation>)>,
    totals: Totals,
    /// Times, each with the totals before it.
    marks: VecDeque<(u64, Totals)>,
    /// The normal seconds that must pass before a surge is a new one.
    surge_lasts: u64,
}

impl Deliveries {
    /// Continues with what [`Self::hours`] and [`Self::quiet`] returned.
    pub fn resume(hours: BTreeMap<u64, Hour>, quiet: Option<Quiet>) -> Self {
        Self { hours, quiet, ..Self::default() }
    }

    /// What has been measured, by local hour.
    pub fn hours(&self) -> &BTreeMap<u64, Hour> {
        &self.hours
    }

    /// The current warning.
    pub fn quiet(&self) -> Option<Quiet> {
        self.quiet
    }

    /// The earlier weeks in which this hour was measured.
    pub fn weeks(&self, hour: u64) -> usize {
        self.earlier(hour).count()
    }

    /// None while this hour is being learned.
    pub fn usual(&self, hour: u64) -> Option<Usual> {
        let hourly = |rate| whole(rate * u128::from(HOUR));
        let rate = self.expectation(hour)?;
        Some(Usual { low: hourly(rate.low), median: hourly(rate.median), high: hourly(rate.high) })
    }

    /// Takes the place of a sample on a holiday, when little mail is no reason for a warning.
    pub fn pause(&mut self) {
        self.quiet = None;
        self.marks.clear();
    }

    /// Judges and learns a sample. Silence is reported after at least `quiet_after` seconds. Returns a surge that
    /// starts with this sample.
    pub fn observe(&mut self, sample: Sample, quiet_after: u64) -> Option<Comparison> {
        let rate = self.learn(&sample)?;
        let end = sample.time + sample.seconds;
        // The clock may have been set back.
        self.marks.truncate(self.marks.partition_point(|(time, _)| *time < sample.time));
        if self.marks.back().is_none_or(|(time, _)| time + MARK_EVERY <= sample.time) {
            self.marks.push_back((sample.time, self.totals));
        }
        while self.marks.front().is_some_and(|(time, _)| time + LOOK_BACK < end) {
            self.marks.pop_front();
        }
        self.totals.add(&sample, rate);

        let silence = || self.shortfall(20, quiet_after, 10);
        let decline = || self.shortfall(100, HOUR.max(quiet_after), 3);
        let found = if rate.low > 0 { silence().or_else(decline) } else { None };
        self.quiet = match (found, self.quiet) {
            (Some(window), known) => {
                let since = known.map_or(end, |quiet| quiet.since);
                Some(Quiet { since, found: window.compared(end), calm: 0 })
            }
            (None, known) => known
                .map(|quiet| Quiet { calm: quiet.calm.saturating_add(sample.seconds), ..quiet })
                .filter(|quiet| quiet.calm < CALM),
        };

        let is_new = self.surge_lasts == 0;
        let surge = self.surge(end);
        self.surge_lasts =
            if surge.is_some() { CALM } else { self.surge_lasts.saturating_sub(sample.seconds) };
        surge.filter(|_| is_new).map(|window| window.compared(end))
    }

    /// Returns the rate that is expected during the sample.
    fn learn(&mut self, sample: &Sample) -> Option<Expectation> {
        let hour = self.hours.entry(sample.hour).or_default();
        hour.count = hour.count.saturating_add(sample.count);
        hour.seconds = hour.seconds.saturating_add(sample.seconds);
        if self.current.is_none_or(|(hour, _)| hour != sample.hour) {
            // The farthest hours go first, so a clock that was wrong for a while does not erase the rest.
            while self.hours.len() as u64 > (WEEKS + 1) * WEEK_HOURS {
                let hours = self.hours.keys().copied();
                let farthest = hours.max_by_key(|hour| hour.abs_diff(sample.hour))?;
                self.hours.remove(&farthest);
            }
            self.current = Some((sample.hour, self.expectation(sample.hour)));
        }
        self.current?.1
    }

    fn earlier(&self, hour: u64) -> impl Iterator<Item = &Hour> {
        let hours = (1..=WEEKS).filter_map(move |weeks| hour.checked_sub(weeks * WEEK_HOURS));
        hours.filter_map(|hour| self.hours.get(&hour)).filter(|it| it.seconds >= HOUR_NEEDED)
    }

    /// The neighbouring hours absorb the morning's ramp and a change of the clocks.
    fn expectation(&self, hour: u64) -> Option<Expectation> {
        let half_rate = |it: &Hour| u128::from(it.count) * (ONE / 2) / u128::from(it.seconds);
        let median_of = |hour| double_median(self.earlier(hour).map(half_rate));
        let median = median_of(hour)?;
        let [before, after] =
            [hour.saturating_sub(1), hour + 1].map(|hour| median_of(hour).unwrap_or(median));
        Some(Expectation {
            low: median.min(before).min(after),
            median,
            high: median.max(before).max(after),
        })
    }

    /// The start and the totals of the shortest window that is long enough.
    fn window(&self, is_enough: impl Fn(&Totals) -> bool) -> Option<(u64, Totals)> {
        let enough = self.marks.partition_point(|(_, mark)| is_enough(&self.totals.since(mark)));
        let (time, mark) = self.marks.get(enough.checked_sub(1)?)?;
        Some((*time, self.totals.since(mark)))
    }

    /// The window that lasts `seconds` and should have `messages`, if it has at most one `part` of what it should.
    fn shortfall(&self, messages: u128, seconds: u64, part: u128) -> Option<Totals> {
        let (_, window) =
            self.window(|it| it.seconds >= seconds && it.expected.low >= messages * ONE)?;
        (window.count * ONE * part <= window.expected.low).then_some(window)
    }

    /// The last half hour, if both of its quarters have far more than usual.
    fn surge(&self, end: u64) -> Option<Totals> {
        let (_, second) = self.window(|it| it.seconds >= QUARTER)?;
        if !second.exceeds_thrice_high_by(10) {
            return None;
        }
        let (start, both) = self.window(|it| it.seconds >= 2 * QUARTER)?;
        let first = both.since(&second);
        // A sample of half an hour cannot be divided.
        let is_high = if first.seconds == 0 {
            both.exceeds_thrice_high_by(20)
        } else {
            first.exceeds_thrice_high_by(10)
        };
        (is_high && end < start + 3 * QUARTER).then_some(both)
    }
}

/// Rounds to whole messages.
fn whole(expected: u128) -> u64 {
    u64::try_from((expected + ONE / 2) / ONE).unwrap_or(u64::MAX)
}
