//! Whether memory stays as it is while mails come in for a long time at a fixed rate.

use std::path::Path;
use std::time::Duration;

use crate::arena::Arena;
use crate::cells::size_name;
use crate::load::{self, Supply, Window};
use crate::report::Report;
use crate::statistics::{quantile, sampled};

const MAILBOXES: usize = 64;
const EVERY: Duration = Duration::from_secs(10);

/// The most of the second quarter, and of the last: the first fills caches and budgets.
fn quarters(samples: &[f64]) -> (f64, f64) {
    let quarter = (samples.len() / 4).max(1);
    let second = samples.get(quarter..2 * quarter).unwrap_or(&[]);
    (quantile(second, 100), quantile(&samples[samples.len().saturating_sub(quarter)..], 100))
}

/// Measures for so long.
pub async fn run(
    folder: &Path,
    size: usize,
    rate: u64,
    seconds: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let arena = Arena::up(folder, "three-node", 1, MAILBOXES).await?;
    let (supply, window) = (Supply::new(size, 1), Window::from_now(seconds));
    let sample = || {
        let now = arena.anonymous_mib();
        eprintln!("{:>5.0} s {now:>5.0} MiB", window.from.elapsed().as_secs_f64());
        Ok(now)
    };
    let (tally, memory) = sampled(EVERY, load::open(&arena, &supply, rate, window), sample).await?;
    let (second, last) = quarters(&memory);
    let subject = format!("{rate} messages of {} a second for {seconds:?}", size_name(size));
    let figures = [
        ("acknowledged", tally.acknowledged as f64),
        ("refused, or not answered in time", tally.refused as f64),
        ("most memory of all nodes in the second quarter, MiB", second),
        ("most memory of all nodes in the last quarter, MiB", last),
    ];
    report.figures(&subject, &figures)?;
    report.series(format!("{subject}, memory of all nodes every {EVERY:?}, MiB"), memory)?;
    arena.verify()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_shows_between_the_second_quarter_and_the_last() {
        assert_eq!(quarters(&Vec::from_iter((1..=8).map(f64::from))), (4.0, 8.0));
        assert_eq!(quarters(&[9.0; 8]), (9.0, 9.0));
    }
}
