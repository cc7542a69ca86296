//! Baselines on generated office traffic, and on outside series with known results.

use std::path::Path;
use std::prelude::rust_2024::*;
use std::{println, vec};

use super::*;

const DAY: u64 = 24 * HOUR;
/// Monday, 4 January 2027.
const START: u64 = 20_822 * DAY;
const QUIET_AFTER: u64 = 10 * MINUTE;
/// The console's step.
const STEP: u64 = 10;

/// SplitMix64.
#[derive(Clone)]
struct Random(u64);

impl Random {
    fn uniform(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (((mixed ^ (mixed >> 31)) >> 11) + 1) as f64 / (1_u64 << 53) as f64
    }

    fn normal(&mut self) -> f64 {
        (-2.0 * self.uniform().ln()).sqrt() * (std::f64::consts::TAU * self.uniform()).cos()
    }

    fn poisson(&mut self, mean: f64) -> u64 {
        if mean > 30.0 {
            return (mean + mean.sqrt() * self.normal()).round() as u64;
        }
        let mut left = mean;
        let arrives = |_: &u64| {
            left += self.uniform().ln();
            left > 0.0
        };
        (0..).take_while(arrives).count() as u64
    }
}

/// Poisson arrivals that follow working hours, with a rush on Monday morning and noise for each day and hour.
#[derive(Clone)]
struct Office {
    per_day: f64,
    random: Random,
    baseline: Deliveries,
    time: u64,
    /// Hours by which people's clocks, and the console's, are ahead of UTC.
    people_ahead: u64,
    console_ahead: u64,
    day_noise: f64,
    hour_noise: f64,
    warnings: u64,
    surges: u64,
}

impl Office {
    /// An office whose baseline has been learned.
    fn new(per_day: u32, seed: u64) -> Self {
        let mut office = Self {
            per_day: per_day.into(),
            random: Random(seed),
            baseline: Deliveries::default(),
            time: START,
            people_ahead: 0,
            console_ahead: 0,
            day_noise: 1.0,
            hour_noise: 1.0,
            warnings: 0,
            surges: 0,
        };
        office.run(WEEKS * WEEK, 5 * MINUTE, 1.0);
        Self { warnings: 0, surges: 0, ..office }
    }

    fn hourly(&self) -> f64 {
        const WEIGHTS: [u32; 24] =
            [1, 1, 1, 1, 1, 1, 2, 6, 16, 20, 20, 18, 12, 16, 18, 18, 15, 10, 6, 4, 4, 3, 3, 2];
        let hours = (self.time - START) / HOUR + self.people_ahead;
        let weight = match (hours / 24 % 7, hours % 24) {
            (5 | 6, hour) => 1.0 + f64::from(WEIGHTS[hour as usize]) / 10.0,
            (0, hour @ (8 | 9)) => 2.5 * f64::from(WEIGHTS[hour as usize]),
            (_, hour) => f64::from(WEIGHTS[hour as usize]),
        };
        self.per_day * weight / f64::from(WEIGHTS.iter().sum::<u32>())
    }

    /// Lets time pass in which `share` of the mail arrives.
    fn run(&mut self, seconds: u64, step: u64, share: f64) {
        let mut hourly = self.hourly();
        for _ in 0..seconds / step {
            if self.time.is_multiple_of(DAY) {
                self.day_noise = (0.15 * self.random.normal()).exp();
            }
            if self.time.is_multiple_of(HOUR) {
                self.hour_noise = (0.2 * self.random.normal()).exp();
                hourly = self.hourly();
            }
            let mean = share * hourly * self.day_noise * self.hour_noise * step as f64 / 3_600.0;
            let hour = self.time / HOUR + self.console_ahead;
            let count = self.random.poisson(mean);
            let sample = Sample { time: self.time, seconds: step, hour, count };
            let was_quiet = self.baseline.quiet().is_some();
            self.surges += u64::from(self.baseline.observe(sample, QUIET_AFTER).is_some());
            self.warnings += u64::from(!was_quiet && self.baseline.quiet().is_some());
            self.time += step;
        }
    }

    /// The seconds until a warning if only `share` of the mail arrived from now on, up to four hours.
    fn delay(&self, share: f64) -> u64 {
        let mut office = self.clone();
        while office.baseline.quiet().is_none() && office.time < self.time + 4 * HOUR {
            office.run(STEP, STEP, share);
        }
        office.time - self.time
    }
}

#[test]
fn offices_raise_few_false_alarms_and_their_silence_is_found_quickly() {
    let weeks = std::env::var("HOLDFAST_BASELINE_WEEKS").map_or(30, |it| it.parse().unwrap());
    for per_day in [2_000, 100_000] {
        let mut office = Office::new(per_day, 58);
        let mut delays = Vec::new();
        for day in 0..7 * weeks {
            // Any moment between 8:00 and 17:00.
            let morning = 8 * HOUR + (office.random.uniform() * 3_240.0) as u64 * STEP;
            office.run(morning, STEP, 1.0);
            if day % 7 < 5 && office.baseline.quiet().is_none() {
                delays.push(office.delay(0.0));
            }
            office.run(DAY - morning, STEP, 1.0);
        }
        delays.sort_unstable();
        let median = delays[delays.len() / 2];
        let Office { warnings, surges, .. } = office;
        println!(
            "{per_day} a day, {weeks} weeks: {warnings} false alarms, {surges} surges; {} silences \
             found in a median of {median} s, at most {} s",
            delays.len(),
            delays[delays.len() - 1]
        );
        assert!(warnings * 10 < weeks, "{warnings} false alarms");
        assert!(surges * 10 < weeks, "Monday's rush is no surge");
        assert!(median <= 10 * MINUTE, "{median} s");
    }
}

#[test]
fn a_silent_monday_is_reported_with_its_counts_until_a_normal_hour_has_passed() {
    let mut office = Office::new(20_000, 1);
    office.run(8 * HOUR + 30 * MINUTE, STEP, 1.0);
    office.run(20 * MINUTE, STEP, 0.0);
    let found = office.baseline.quiet().expect("a warning").found;
    assert_eq!((found.until, found.seconds, found.actual), (office.time, 600, 0));
    assert!((500..850).contains(&found.usual), "{found:?}");
    office.run(55 * MINUTE, STEP, 1.0);
    assert!(office.baseline.quiet().is_some());
    office.run(50 * MINUTE, STEP, 1.0);
    assert_eq!((office.baseline.quiet(), office.warnings), (None, 1));
}

#[test]
fn a_decline_warns_and_a_surge_is_marked_once() {
    let mut office = Office::new(20_000, 2);
    office.run(DAY + 10 * HOUR + MINUTE, MINUTE, 1.0);
    // With noise, a fifth of the mail may be little enough for the quicker rule about silence.
    office.day_noise = 1.0;
    office.hour_noise = 1.0;
    let delay = office.delay(0.2);
    assert!((30 * MINUTE..=HOUR).contains(&delay), "{delay} s");
    office.run(2 * HOUR, STEP, 10.0);
    assert_eq!((office.surges, office.warnings), (1, 0));
}

#[test]
fn daylight_saving_raises_no_alarm_even_if_the_time_zone_is_not_set() {
    for follows in [true, false] {
        let mut office = Office::new(100_000, 3);
        for ahead in [1, 0] {
            office.people_ahead = ahead;
            office.console_ahead = if follows { ahead } else { 0 };
            office.run(WEEKS * WEEK, 5 * MINUTE, 1.0);
        }
        assert_eq!((office.warnings, office.surges), (0, 0), "{follows}");
    }
}

#[test]
fn nothing_is_judged_before_three_weeks_and_gaps_are_not_learned() {
    let mut office = Office { baseline: Deliveries::default(), ..Office::new(20_000, 4) };
    office.run(2 * WEEK + 10 * HOUR, 5 * MINUTE, 1.0);
    assert_eq!(office.delay(0.0), 4 * HOUR);
    office.time += 15 * MINUTE;
    office.run(WEEK - 15 * MINUTE, 5 * MINUTE, 1.0);
    let hour = office.time / HOUR;
    assert_eq!((office.baseline.weeks(hour), office.baseline.usual(hour)), (2, None));
    assert!(office.baseline.usual(hour + 1).is_some());
}

#[test]
fn a_clock_that_jumps_loses_no_baseline() {
    let mut office = Office::new(20_000, 5);
    office.run(10 * HOUR, MINUTE, 1.0);
    office.time += 500 * WEEK;
    office.run(DAY, MINUTE, 1.0);
    office.time -= 500 * WEEK + DAY + 30 * MINUTE;
    office.run(MINUTE, STEP, 1.0);
    assert_eq!(office.warnings, 0);
    assert!(office.delay(0.0) <= 11 * MINUTE);
}

/// A database in which a nightly job expunges `nightly` messages.
fn cleaned(weeks: u64, nightly: u64) -> (Deletions, u64) {
    let mut deletions = Deletions::default();
    let end = START + weeks * WEEK;
    for time in (START..end).step_by(300) {
        deletions.observe(time, time + 300, if time.is_multiple_of(DAY) { nightly } else { 0 });
        assert_eq!(deletions.warning(), None);
    }
    (deletions, end)
}

#[test]
fn a_mass_deletion_exceeds_a_thousand_and_twice_the_usual_peak() {
    for (weeks, nightly, limit) in [(2, 10, None), (4, 10, Some(1_000)), (9, 4_000, Some(8_000))] {
        let (mut deletions, now) = cleaned(weeks, nightly);
        assert_eq!(deletions.limit(now), limit);
        deletions.observe(now, now + 10, limit.unwrap_or(50_000));
        assert_eq!(deletions.warning(), None);
        deletions.observe(now + 600, now + 610, 1);
        let expected = limit.map(|limit| MassDeletion {
            since: now,
            until: now + 610,
            actual: limit + 1,
            usual: nightly,
        });
        assert_eq!(deletions.warning(), expected);
    }
}

#[test]
fn a_long_deletion_is_one_warning_which_ends_or_is_accepted() {
    let (mut deletions, now) = cleaned(4, 10);
    for time in (now..now + 2 * HOUR).step_by(10) {
        deletions.observe(time, time + 10, 100);
    }
    let end = now + 2 * HOUR;
    let warning = deletions.warning().expect("a warning");
    assert_eq!((warning.since, warning.until, warning.actual), (now, end, 72_000));

    let mut accepted = deletions.clone();
    accepted.accept(end);
    accepted.observe(end, end + 10, 100);
    assert_eq!(accepted.warning(), None);

    deletions.observe(end + HOUR - 20, end + HOUR - 10, 0);
    assert!(deletions.warning().is_some());
    deletions.observe(end + HOUR - 10, end + HOUR, 0);
    assert_eq!(deletions.warning(), None);
}

/// The seconds since 1970 of a time such as `2015-02-26 21:42:53`.
fn seconds(time: &str) -> u64 {
    let parts: Vec<u64> = time.split(['-', ' ', ':']).map(|it| it.parse().unwrap()).collect();
    let [year, month, day, hour, minute, second] = parts[..] else { std::panic!("{time}") };
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day;
    (days - 719_469) * DAY + hour * HOUR + minute * MINUTE + second
}

/// The directory has series as `NAME.csv`, and the rows at which warnings start in `expected.json`.
#[test]
#[ignore = "needs baseline-data"]
fn outside_series_give_their_expected_results() {
    let directory = std::env::var_os("HOLDFAST_BASELINE_DATA").expect("HOLDFAST_BASELINE_DATA");
    let read = |name: &str| std::fs::read_to_string(Path::new(&directory).join(name)).unwrap();
    let expected = read("expected.json");
    let expected: Vec<&str> = expected.split('"').skip(1).step_by(2).collect();
    let mut found = Vec::new();
    for name in expected.iter().filter(|text| text.ends_with(".csv")) {
        let text = read(name);
        let rows: Vec<_> = text.lines().skip(1).filter_map(|row| row.split_once(',')).collect();
        let step = seconds(rows[1].0) - seconds(rows[0].0);
        let mut baseline = Deliveries::default();
        let mut quiet = vec![*name, "quiet"];
        let mut surges = vec!["surge"];
        for (written, count) in rows {
            let time = seconds(written);
            let sample =
                Sample { time, seconds: step, hour: time / HOUR, count: count.parse().unwrap() };
            surges.extend(baseline.observe(sample, QUIET_AFTER).map(|_| written));
            quiet.extend(baseline.quiet().filter(|it| it.since == time + step).map(|_| written));
        }
        found.extend(quiet.into_iter().chain(surges).map(str::to_owned));
    }
    assert!(!found.is_empty());
    assert_eq!(found, expected);
}
