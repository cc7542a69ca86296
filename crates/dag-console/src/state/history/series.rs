//! The measurements of each node and gateway over time, in three resolutions.
//!
//! A step without a measurement has no sample, and a value that was not measured is absent. Neither is ever filled
//! in, so an outage shows as a gap and not as zero. In memory, a value is rounded to within 0.05%.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::state::calendar::{self, DAY, HOUR, MINUTE, WEEK};

/// Sources beyond this number displace the one that has been silent for longest.
const SOURCES_MAX: usize = 48;

/// What is measured. The order is that of the stored values, so new measures go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// Per second.
    Deliveries,
    /// Per second.
    Rejections,
    /// The 99th percentile, in seconds.
    DeliveryLatency,
    /// The same for all other calls of a node, or for the IMAP commands of a gateway.
    OtherLatency,
    /// The same for syncs of the log.
    SyncLatency,
    /// The longest queue of any copy, in log entries.
    CopyQueue,
    /// The longest queue of any copy, in log entries.
    ReplayQueue,
    /// Bytes, on the fullest volume.
    DiskFree,
}

impl Measure {
    const ALL: [Self; 8] = [
        Self::Deliveries,
        Self::Rejections,
        Self::DeliveryLatency,
        Self::OtherLatency,
        Self::SyncLatency,
        Self::CopyQueue,
        Self::ReplayQueue,
        Self::DiskFree,
    ];

    /// One value for several steps: the mean of a rate, and the worst of anything else.
    fn combine(self, samples: &[Packed]) -> Option<f64> {
        let values = samples.iter().filter_map(|it| Some((it.get(self)?, f64::from(it.covered()))));
        match self {
            Self::Deliveries | Self::Rejections => {
                let weighted = values.map(|(value, weight)| (value * weight, weight));
                let (sum, weight) = weighted.reduce(|a, b| (a.0 + b.0, a.1 + b.1))?;
                Some(sum / weight)
            }
            Self::DiskFree => values.map(|(value, _)| value).reduce(f64::min),
            _ => values.map(|(value, _)| value).reduce(f64::max),
        }
    }
}

/// What a series describes. Sums have series of their own, because the means of nodes that were measured at
/// different times do not add up.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// All nodes that responded.
    Dag,
    /// The nodes of a site that responded.
    Site(String),
    Node(String),
    Gateway(String),
}

/// A resolution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Fine,
    Coarse,
    Daily,
}

impl Tier {
    pub const ALL: [Self; 3] = [Self::Fine, Self::Coarse, Self::Daily];

    /// The length of a step, in seconds.
    pub const fn step(self) -> u64 {
        match self {
            Self::Fine => 10,
            Self::Coarse => 5 * MINUTE,
            Self::Daily => DAY,
        }
    }

    /// The number of steps that are kept.
    fn capacity(self) -> usize {
        let span = match self {
            Self::Fine => 6 * HOUR,
            Self::Coarse => 7 * WEEK + DAY,
            Self::Daily => 397 * DAY,
        };
        (span / self.step()) as usize
    }

    fn finer(self) -> Option<Self> {
        match self {
            Self::Fine => None,
            Self::Coarse => Some(Self::Fine),
            Self::Daily => Some(Self::Coarse),
        }
    }
}

/// The values of one step.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// The start of the step.
    pub time: u64,
    /// The seconds of the step that were measured. Never 0.
    pub covered: u32,
    /// Not a number where nothing was measured.
    values: [f32; Measure::ALL.len()],
}

impl Sample {
    /// A step of the finest resolution, without values yet.
    pub fn at(time: u64) -> Self {
        let step = Tier::Fine.step();
        Self { time: time - time % step, covered: step as u32, values: [f32::NAN; _] }
    }

    /// The same with this value, if it is a possible one.
    pub fn with(mut self, measure: Measure, value: Option<f64>) -> Self {
        let value = value.map(|it| it as f32).filter(|it| it.is_finite() && *it >= 0.0);
        self.values[measure as usize] = value.unwrap_or(f32::NAN);
        self
    }

    pub fn get(&self, measure: Measure) -> Option<f64> {
        Some(f64::from(self.values[measure as usize])).filter(|value| !value.is_nan())
    }

    fn of_all(time: u64, samples: &[Packed]) -> Self {
        let covered = samples.iter().map(Packed::covered).sum();
        let empty = Self { covered, ..Self::at(time) };
        Measure::ALL.iter().fold(empty, |all, it| all.with(*it, it.combine(samples)))
    }
}

/// A sample in half the memory. A full history has 800,000 of them.
#[derive(Debug, Clone, Copy)]
struct Packed {
    /// The time, and below it the seconds covered.
    stamp: u64,
    /// Floating-point numbers without a sign: the low six bits of an `f32`'s exponent, and ten of its fraction.
    values: [u16; Measure::ALL.len()],
}

impl Packed {
    const COVERED_BITS: u32 = 20;
    const DROPPED_BITS: u32 = 13;
    const ABSENT: u16 = u16::MAX;

    fn new(sample: &Sample) -> Self {
        let pack = |measure: Measure| {
            let Some(value) = sample.get(measure) else { return Self::ABSENT };
            let bits = ((value * Self::scale(measure)) as f32).abs().to_bits();
            let rounded = (bits + (1 << (Self::DROPPED_BITS - 1))) >> Self::DROPPED_BITS;
            rounded.min(u32::from(Self::ABSENT - 1)) as u16
        };
        let stamp = sample.time << Self::COVERED_BITS | u64::from(sample.covered);
        Self { stamp, values: Measure::ALL.map(pack) }
    }

    /// Brings a measure's values to the lowest 64 exponents: bytes from 2 to 2^64, others from 2^-19 to 2^44.
    fn scale(measure: Measure) -> f64 {
        1.0 / (1_u128 << if measure == Measure::DiskFree { 127 } else { 107 }) as f64
    }

    fn time(&self) -> u64 {
        self.stamp >> Self::COVERED_BITS
    }

    fn covered(&self) -> u32 {
        (self.stamp % (1 << Self::COVERED_BITS)) as u32
    }

    fn get(&self, measure: Measure) -> Option<f64> {
        let bits = Some(self.values[measure as usize]).filter(|it| *it != Self::ABSENT)?;
        Some(
            f64::from(f32::from_bits(u32::from(bits) << Self::DROPPED_BITS)) / Self::scale(measure),
        )
    }

    fn sample(&self) -> Sample {
        let values = Measure::ALL.map(|it| self.get(it).map_or(f32::NAN, |value| value as f32));
        Sample { time: self.time(), covered: self.covered(), values }
    }
}

/// A sample as it is stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    of: Source,
    time: u64,
    covered: u32,
    values: Vec<Option<f32>>,
}

impl Row {
    fn new(source: &Source, sample: &Sample) -> Self {
        let measured = sample.values.iter().rposition(|it| !it.is_nan()).map_or(0, |at| at + 1);
        let values = sample.values[..measured].iter().map(|it| (!it.is_nan()).then_some(*it));
        let (time, covered) = (sample.time, sample.covered);
        Self { of: source.clone(), time, covered, values: values.collect() }
    }
}

/// Equal buckets of time, which end with the last complete step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub tier: Tier,
    pub from: u64,
    /// The length of a bucket: a multiple of the tier's step.
    pub bucket: u64,
    pub buckets: usize,
}

impl Window {
    /// The last `span` seconds, in at most 180 buckets.
    pub fn last(span: u64, now: u64) -> Self {
        let fits = |tier: &Tier| span <= tier.capacity() as u64 * tier.step();
        let tier = Tier::ALL.into_iter().find(fits).unwrap_or(Tier::Daily);
        let bucket = span.div_ceil(180).next_multiple_of(tier.step());
        let end = (now - now % Tier::Fine.step()).next_multiple_of(bucket);
        let buckets = span.div_ceil(bucket).min(end / bucket).max(1);
        Self { tier, from: end.saturating_sub(buckets * bucket), bucket, buckets: buckets as usize }
    }

    pub fn end(&self) -> u64 {
        self.start(self.buckets)
    }

    /// The start of a bucket.
    pub fn start(&self, bucket: usize) -> u64 {
        self.from + bucket as u64 * self.bucket
    }
}

/// All series.
#[derive(Debug, Default)]
pub struct Series {
    /// Each tier is in the order of time.
    sources: BTreeMap<Source, [VecDeque<Packed>; 3]>,
}

impl Series {
    /// Takes a stored row, unless it is impossible.
    pub fn load(&mut self, tier: Tier, row: Row, now: u64) {
        let is_step = row.time < calendar::END && row.time.is_multiple_of(tier.step());
        if is_step && (1..=tier.step()).contains(&row.covered.into()) {
            let empty = Sample { covered: row.covered, ..Sample::at(row.time) };
            let values = Measure::ALL.iter().zip(&row.values);
            let sample = values.fold(empty, |all, (it, value)| all.with(*it, value.map(f64::from)));
            self.insert(tier, &row.of, sample, now);
        }
    }

    /// Adds a measurement, and returns its row. A step that a clock repeats keeps its first measurement.
    pub fn record(&mut self, source: &Source, sample: Sample, now: u64) -> Option<Row> {
        self.insert(Tier::Fine, source, sample, now).then(|| Row::new(source, &sample))
    }

    /// Like the files, a full series gives up what is farthest from the present.
    fn insert(&mut self, tier: Tier, source: &Source, sample: Sample, now: u64) -> bool {
        if !self.sources.contains_key(source) {
            self.make_room(now);
        }
        let samples = &mut self.sources.entry(source.clone()).or_default()[tier as usize];
        let Err(place) = samples.binary_search_by_key(&sample.time, Packed::time) else {
            return false;
        };
        // A ring touches all of its memory in time, so it must not grow beyond its limit.
        if samples.len() == samples.capacity() {
            samples.reserve_exact(samples.len().max(16).min(tier.capacity() + 1 - samples.len()));
        }
        samples.insert(place, Packed::new(&sample));
        if samples.len() <= tier.capacity() {
            return true;
        }
        let distance = |place: usize| samples[place].time().abs_diff(now);
        let dropped = match distance(0) >= distance(samples.len() - 1) {
            true => samples.pop_front(),
            false => samples.pop_back(),
        };
        dropped.is_none_or(|it| it.time() != sample.time)
    }

    fn make_room(&mut self, now: u64) {
        let silence = |tiers: &[VecDeque<Packed>; 3]| {
            tiers.iter().filter_map(VecDeque::back).map(|it| it.time().abs_diff(now)).min()
        };
        let stalest = self.sources.iter().max_by_key(|(_, tiers)| silence(tiers));
        if let Some((source, _)) = stalest.filter(|_| self.sources.len() >= SOURCES_MAX) {
            self.sources.remove(&source.clone());
        }
    }

    /// Summarises the finer tier for every step of this one that has ended and has no sample yet.
    pub fn roll_up(&mut self, tier: Tier, now: u64) -> Vec<Row> {
        let Some(finer) = tier.finer() else { return Vec::new() };
        let (step, mut due) = (tier.step(), Vec::new());
        for (source, tiers) in &mut self.sources {
            tiers[finer as usize].make_contiguous();
            let (details, known) = (tiers[finer as usize].as_slices().0, &tiers[tier as usize]);
            for samples in details.chunk_by(|a, b| a.time() / step == b.time() / step) {
                let time = samples[0].time() / step * step;
                if time + step <= now && known.binary_search_by_key(&time, Packed::time).is_err() {
                    due.push((source.clone(), Sample::of_all(time, samples)));
                }
            }
        }
        due.retain(|(source, sample)| self.insert(tier, source, *sample, now));
        due.iter().map(|(source, sample)| Row::new(source, sample)).collect()
    }

    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.sources.keys()
    }

    /// The samples of one tier that start at or after `from` and before `to`.
    pub fn samples(
        &self,
        source: &Source,
        tier: Tier,
        from: u64,
        to: u64,
    ) -> impl DoubleEndedIterator<Item = Sample> {
        self.packed(source, tier, from, to).map(Packed::sample)
    }

    fn packed(
        &self,
        source: &Source,
        tier: Tier,
        from: u64,
        to: u64,
    ) -> impl DoubleEndedIterator<Item = &Packed> {
        self.sources.get(source).into_iter().flat_map(move |tiers| {
            let samples = &tiers[tier as usize];
            let place = |time: u64| samples.partition_point(|it| it.time() < time);
            samples.range(place(from)..place(to.max(from)))
        })
    }

    /// One value for each bucket. Finer tiers supply the time that the window's tier has not summarised yet.
    pub fn line(&self, source: &Source, measure: Measure, window: Window) -> Vec<Option<f64>> {
        let (mut samples, mut from) = (Vec::new(), window.from);
        for tier in std::iter::successors(Some(window.tier), |tier| tier.finer()) {
            for sample in self.packed(source, tier, from, window.end()) {
                from = sample.time() + tier.step();
                samples.push(*sample);
            }
        }
        let bucket = |sample: &Packed| ((sample.time() - window.from) / window.bucket) as usize;
        let mut line = vec![None; window.buckets];
        for samples in samples.chunk_by(|a, b| bucket(a) == bucket(b)) {
            line[bucket(&samples[0])] = measure.combine(samples);
        }
        line
    }

    /// The sample of the last complete step, allowing for one that is still being collected.
    pub fn latest(&self, source: &Source, now: u64) -> Option<Sample> {
        let from = now.saturating_sub(3 * Tier::Fine.step() - 1);
        self.samples(source, Tier::Fine, from, now).next_back()
    }

    /// The time of the first sample, to within a day.
    pub fn first(&self) -> Option<u64> {
        let tiers = self.sources.values().flat_map(|tiers| &tiers[..Tier::Daily as usize]);
        tiers.filter_map(VecDeque::front).map(Packed::time).min()
    }
}

#[cfg(test)]
pub mod tests {
    use super::Measure::{CopyQueue, Deliveries, DiskFree};
    use super::*;

    /// A Monday at midnight.
    pub const MONDAY: u64 = 20_003 * DAY;

    /// Stores a rate for each complete step of five minutes between two times.
    pub fn fill(series: &mut Series, source: &Source, from: u64, to: u64, rate: f32) {
        for time in (from..to).step_by(300) {
            let row = Row { of: source.clone(), time, covered: 300, values: vec![Some(rate)] };
            series.load(Tier::Coarse, row, to);
        }
    }

    fn record(series: &mut Series, time: u64, value: f64) -> bool {
        let all = |sample: Sample, measure| sample.with(measure, Some(value));
        let sample = [Deliveries, CopyQueue, DiskFree].into_iter().fold(Sample::at(time), all);
        series.record(&Source::Dag, sample, time + 10).is_some()
    }

    #[test]
    fn memory_keeps_every_plausible_value_to_within_a_twentieth_of_a_percent() {
        let kept = |measure, value| {
            let sample = Sample { covered: DAY as u32, ..Sample::at(calendar::END - DAY) };
            let kept = Packed::new(&sample.with(measure, value)).sample();
            assert_eq!((kept.time, kept.covered), (sample.time, sample.covered));
            kept.get(measure)
        };
        for (measure, lowest, highest) in [(Deliveries, 2e-6, 1e13), (DiskFree, 2.0, 1e19)] {
            let values = std::iter::successors(Some(lowest), |it: &f64| Some(it * 1.07));
            for value in values.take_while(|it| *it < highest) {
                let error = (kept(measure, Some(value)).unwrap() / value - 1.0).abs();
                assert!(error < 0.0005, "{measure:?} {value}");
            }
            assert_eq!([None, Some(-0.0)].map(|it| kept(measure, it)), [None, Some(0.0)]);
            assert!(kept(measure, Some(3e38)) >= Some(highest));
        }
        assert_eq!(size_of::<Packed>(), 8 + 2 * Measure::ALL.len().next_multiple_of(4));
    }

    #[test]
    fn a_step_without_a_sample_is_a_gap_and_zero_is_not() {
        let mut series = Series::default();
        for (step, value) in [(0, 4.0), (1, 0.0), (4, 6.0)] {
            record(&mut series, MONDAY + step * 10, value);
        }
        let line = series.line(&Source::Dag, Deliveries, Window::last(50, MONDAY + 53));
        assert_eq!(line, [Some(4.0), Some(0.0), None, None, Some(6.0)]);
        assert!(series.latest(&Source::Dag, MONDAY + 69).is_some());
        assert!(series.latest(&Source::Dag, MONDAY + 70).is_none());
    }

    #[test]
    fn a_longer_step_has_the_mean_rate_and_the_worst_level() {
        let mut series = Series::default();
        for (time, value) in [(0, 2.0), (10, 4.0), (290, 9.0), (300, 1.0)] {
            record(&mut series, MONDAY + time, value);
        }
        assert!(series.roll_up(Tier::Coarse, MONDAY + 299).is_empty());
        assert_eq!(series.roll_up(Tier::Coarse, MONDAY + 310).len(), 1);
        assert!(series.roll_up(Tier::Coarse, MONDAY + 310).is_empty());
        let first = |series: &Series, tier| {
            let sample = series.samples(&Source::Dag, tier, 0, u64::MAX).next().unwrap();
            ([Deliveries, CopyQueue, DiskFree].map(|it| sample.get(it).unwrap()), sample.covered)
        };
        assert_eq!(first(&series, Tier::Coarse), ([5.0, 9.0, 2.0], 30));
        // The step that has not ended counts once.
        let line = series.line(&Source::Dag, Deliveries, Window::last(DAY, MONDAY + 310));
        assert_eq!(line.into_iter().flatten().collect::<Vec<_>>(), [4.0]);
        // A console that was stopped for a week catches up.
        series.roll_up(Tier::Coarse, MONDAY + WEEK);
        series.roll_up(Tier::Daily, MONDAY + WEEK);
        assert_eq!(first(&series, Tier::Daily), ([4.0, 9.0, 1.0], 40));
    }

    #[test]
    fn a_clock_that_jumps_neither_rewrites_nor_erases_the_past() {
        let mut series = Series::default();
        let steps = Tier::Fine.capacity() as u64;
        (0..steps).for_each(|step| assert!(record(&mut series, MONDAY + step * 10, 1.0)));
        assert!(!record(&mut series, MONDAY + 100, 7.0), "a repeated step");
        assert!(record(&mut series, MONDAY + 1_000 * DAY, 7.0));
        assert!(record(&mut series, MONDAY + steps * 10, 1.0));
        let kept: Vec<_> = series.samples(&Source::Dag, Tier::Fine, 0, u64::MAX).collect();
        assert_eq!(kept.len() as u64, steps);
        assert!(kept.iter().all(|it| it.get(Deliveries) == Some(1.0)));
    }

    #[test]
    fn a_new_source_displaces_the_one_that_was_silent_for_longest() {
        let mut series = Series::default();
        for number in 0..=SOURCES_MAX as u64 {
            let time = MONDAY + number * 10;
            series.record(&Source::Node(number.to_string()), Sample::at(time), time);
        }
        assert_eq!(series.sources().count(), SOURCES_MAX);
        assert!(series.sources().all(|it| *it != Source::Node("0".into())));
    }

    #[test]
    fn a_row_of_a_later_release_keeps_the_measures_that_this_one_knows() {
        let text = r#"{"of":{"node":"a1"},"time":20,"covered":10,"values":[1.5,null,0,0,0,0,0,0,3],"x":1}"#;
        let mut series = Series::default();
        series.load(Tier::Fine, serde_json::from_str(text).unwrap(), 30);
        let sample = series.latest(&Source::Node("a1".into()), 30).unwrap();
        assert_eq!((sample.get(Deliveries), sample.get(Measure::Rejections)), (Some(1.5), None));
    }
}
