//! The usual rate of deliveries, and whether a site has shown that it can carry it.

use dag_admin::verdict::outlook::Answer;

use super::series::{Measure, Sample, Series, Source, Tier};
use crate::state::calendar::{self, DAY, HOUR, WEEK};
use crate::words::number;

const STEP: u64 = Tier::Coarse.step();
/// The weeks that are compared.
const WEEKS: u64 = 7;

/// The rate of a step that was measured for at least four fifths of its length.
fn rate(sample: Sample) -> Option<f64> {
    sample.get(Measure::Deliveries).filter(|_| u64::from(sample.covered) * 5 >= STEP * 4)
}

/// The lowest and highest rate at this time of the week, if at least two earlier weeks have one.
pub fn usual(series: &Series, time: u64) -> Option<(f64, f64)> {
    let of_week = |weeks: u64| {
        let from = time.checked_sub(weeks * WEEK)? / STEP * STEP;
        series.samples(&Source::Dag, Tier::Coarse, from, from + STEP).find_map(rate)
    };
    let mut rates: Vec<f64> = (1..=WEEKS).filter_map(of_week).collect();
    rates.sort_by(f64::total_cmp);
    match rates[..] {
        [lowest, .., highest] => Some((lowest, highest)),
        _ => None,
    }
}

fn rates(series: &Series, source: &Source, from: u64, to: u64) -> Vec<(u64, f64)> {
    let samples = series.samples(source, Tier::Coarse, from, to);
    samples.filter_map(|it| Some((it.time, rate(it)?))).collect()
}

/// The start and the mean rate of the busiest hour without a gap.
fn busiest_hour(rates: &[(u64, f64)]) -> Option<(u64, f64)> {
    let steps = (HOUR / STEP) as usize;
    let hours = rates.windows(steps).filter(|it| it[steps - 1].0 - it[0].0 == HOUR - STEP);
    let means = hours.map(|it| (it[0].0, it.iter().map(|it| it.1).sum::<f64>() / steps as f64));
    means.max_by(|a, b| a.1.total_cmp(&b.1))
}

/// The median of the busiest hours of the coming 24 hours in earlier weeks. A day with long gaps may have missed
/// its peak, so it does not count.
fn usual_peak(series: &Series, now: u64) -> Option<f64> {
    let of_week = |weeks: u64| {
        let from = now.checked_sub(weeks * WEEK)?;
        let rates = rates(series, &Source::Dag, from, from + DAY);
        busiest_hour(&rates).filter(|_| rates.len() as u64 * STEP >= DAY - HOUR).map(|it| it.1)
    };
    let mut peaks: Vec<f64> = (1..=WEEKS).filter_map(of_week).collect();
    peaks.sort_by(f64::total_cmp);
    peaks.get(peaks.len() / 2).copied()
}

/// The highest usual peak of the coming seven days, in deliveries a minute.
pub fn weekly_peak(series: &Series, now: u64) -> Option<u64> {
    let usual = (0..7).filter_map(|days| usual_peak(series, now + days * DAY));
    usual.max_by(f64::total_cmp).map(|rate| (rate * 60.0).ceil() as u64)
}

/// Whether a site has served the coming day's usual peak for an hour. None without a usual peak.
pub fn capacity(series: &Series, site: &str, now: u64) -> Option<Answer> {
    let peak = usual_peak(series, now).filter(|peak| *peak > 0.0)?;
    let served =
        rates(series, &Source::Site(site.to_owned()), now.saturating_sub(WEEKS * WEEK), now);
    let usually = format!("the next 24 hours usually peak at {} deliveries a second", number(peak));
    let (answer, evidence) = match busiest_hour(&served).filter(|(_, rate)| *rate > 0.0) {
        Some((start, rate)) if rate >= peak => {
            let date = calendar::format(start, "%-d %B");
            ("yes", format!("{site} served {} for an hour on {date}", number(rate)))
        }
        Some((_, rate)) => {
            ("not proven", format!("the busiest hour of {site} had {}", number(rate)))
        }
        None => {
            ("not proven", format!("{site} has not served mail for a whole hour in seven weeks"))
        }
    };
    Some(Answer { answer: answer.to_owned(), why: format!("{usually}; {evidence}") })
}

#[cfg(test)]
mod tests {
    use super::super::series::tests::{MONDAY, fill};
    use super::*;

    const NOW: u64 = MONDAY + 3 * WEEK;

    /// Mondays at 10 a second, each with a busy hour.
    fn mondays(peaks: &[f32]) -> Series {
        let mut series = Series::default();
        for (week, peak) in (0..).zip(peaks) {
            let day = MONDAY + week * WEEK;
            fill(&mut series, &Source::Dag, day + 9 * HOUR, day + 10 * HOUR, *peak);
            fill(&mut series, &Source::Dag, day, day + DAY, 10.0);
        }
        series
    }

    #[test]
    fn only_a_whole_hour_at_the_usual_peak_proves_a_site() {
        let beta = Source::Site("beta".into());
        let mut series = mondays(&[40.0, 400.0, 45.0]);
        let answer = |series: &Series| capacity(series, "beta", NOW).unwrap();
        assert_eq!(answer(&series).answer, "not proven");
        fill(&mut series, &beta, MONDAY, MONDAY + HOUR, 44.0);
        fill(&mut series, &beta, MONDAY + DAY, MONDAY + DAY + HOUR - 300, 90.0);
        fill(&mut series, &beta, MONDAY + DAY + HOUR, MONDAY + DAY + HOUR + 600, 90.0);
        let Answer { answer: word, why } = answer(&series);
        assert_eq!(word, "not proven");
        assert!(why.ends_with("45 deliveries a second; the busiest hour of beta had 44"), "{why}");
        fill(&mut series, &beta, MONDAY + 2 * DAY, MONDAY + 2 * DAY + HOUR, 58.0);
        let Answer { answer: word, why } = answer(&series);
        assert_eq!(word, "yes");
        assert!(why.ends_with("beta served 58 for an hour on 9 October"), "{why}");
    }

    #[test]
    fn a_day_that_was_idle_or_partly_measured_proves_nothing() {
        for (length, rate) in [(DAY, 0.0), (8 * HOUR, 5.0)] {
            let mut series = Series::default();
            fill(&mut series, &Source::Dag, MONDAY, MONDAY + length, rate);
            fill(&mut series, &Source::Site("beta".into()), MONDAY, MONDAY + length, rate);
            assert_eq!(capacity(&series, "beta", NOW), None);
        }
    }

    #[test]
    fn the_usual_range_needs_two_weeks() {
        assert_eq!(usual(&mondays(&[40.0]), NOW + 9 * HOUR), None);
        assert_eq!(usual(&mondays(&[40.0, 30.0, 45.0]), NOW + 9 * HOUR + 7), Some((30.0, 45.0)));
    }
}
