//! What traffic is usual, and when it is not.
//!
//! [`Deliveries`] learns a rate for each hour of the week, and finds silence and surges. [`Deletions`] learns the
//! weekly peak of one database's expunges. Both take the median of six weeks, so one odd week changes nothing. All
//! arithmetic is in integers, and times are Unix seconds.

mod deletions;
mod deliveries;

pub use deletions::{Deletions, MassDeletion, Week};
pub use deliveries::{Comparison, Deliveries, Hour, Quiet, Sample, Usual};

use alloc::vec::Vec;

/// The weeks from which a baseline is learned.
pub const WEEKS: u64 = 6;
/// With fewer weeks than this, nothing is judged.
pub const WEEKS_NEEDED: usize = 3;
/// A warning ends after this many normal seconds.
const CALM: u64 = HOUR;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const WEEK: u64 = 7 * 24 * HOUR;

/// Twice the median, which is a whole number. None while there are too few values.
fn double_median(values: impl Iterator<Item = u128>) -> Option<u128> {
    let mut values: Vec<u128> = values.collect();
    values.sort_unstable();
    let count = values.len();
    (count >= WEEKS_NEEDED).then(|| values[(count - 1) / 2] + values[count / 2])
}

#[cfg(test)]
#[path = "baseline_test.rs"]
mod tests;
