//! Medians, quantiles and latencies, and the units in which they are reported.

use std::time::Duration;

use hdrhistogram::Histogram;

/// A longer response counts as this long.
const LATENCY_MAX_US: u64 = 600_000_000;

/// The least, the median and the greatest of some values. Without values, they are not numbers.
pub struct Spread {
    pub least: f64,
    pub median: f64,
    pub most: f64,
}

impl Spread {
    pub fn of(values: impl IntoIterator<Item = f64>) -> Self {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let at = |place: usize| values.get(place).copied().unwrap_or(f64::NAN);
        let last = values.len().saturating_sub(1);
        Self { least: at(0), median: at(last / 2).midpoint(at(last.div_ceil(2))), most: at(last) }
    }

    pub fn text(&self, digits: usize) -> String {
        let Self { least, median, most } = self;
        format!("{median:.digits$} ({least:.digits$} to {most:.digits$})")
    }
}

pub fn median(values: &[f64]) -> f64 {
    Spread::of(values.iter().copied()).median
}

/// The value that so many hundredths of the values do not exceed.
pub fn quantile(values: &[f64], hundredths: usize) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let place = (values.len() * hundredths).div_ceil(100).max(1) - 1;
    values.get(place).copied().unwrap_or_default()
}

/// More latencies than could be kept one by one.
#[derive(Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        // With fixed bounds: one that grows by itself saturates at the bound it has so far.
        Self(Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("valid bounds"))
    }
}

impl Latencies {
    pub fn add(&mut self, took: Duration) {
        self.0.saturating_record(took.as_micros() as u64);
    }

    pub fn merge(&mut self, other: &Self) {
        self.0.add(&other.0).expect("both have the same bounds");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn micros(&self, quantile: f64) -> u64 {
        self.0.value_at_quantile(quantile)
    }

    pub fn millis(&self, quantile: f64) -> f64 {
        self.micros(quantile) as f64 / 1e3
    }
}

pub fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

pub fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Runs `work`, and calls `sample` at its start and then at this interval.
pub async fn sampled<T, S>(
    interval: Duration,
    work: impl Future<Output = anyhow::Result<T>>,
    sample: impl Fn() -> anyhow::Result<S>,
) -> anyhow::Result<(T, Vec<S>)> {
    let (mut work, mut samples) = (std::pin::pin!(work), Vec::new());
    loop {
        samples.push(sample()?);
        if let Ok(result) = tokio::time::timeout(interval, &mut work).await {
            return Ok((result?, samples));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_is_a_value_that_so_many_do_not_exceed() {
        let first = |count: u32| Vec::from_iter((1..=count).rev().map(f64::from));
        let of_200 = [1, 50, 99, 100].map(|part| quantile(&first(200), part));
        assert_eq!(of_200, [2.0, 100.0, 198.0, 200.0]);
        let p99 = [1, 50, 100, 400].map(|count| quantile(&first(count), 99));
        assert_eq!(p99, [1.0, 50.0, 99.0, 396.0]);
        assert_eq!((quantile(&[7.0], 99), quantile(&[], 50)), (7.0, 0.0));
    }
}
