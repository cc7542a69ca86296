//! A set of UIDs or sequence numbers.

use alloc::vec::Vec;
use core::fmt;

/// Ascending ranges that neither touch nor overlap; both ends belong to them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ranges(Vec<(u32, u32)>);

impl Ranges {
    /// Of any ranges, their ends in either order.
    pub fn new(ranges: impl IntoIterator<Item = (u32, u32)>) -> Self {
        let mut ranges: Vec<_> =
            ranges.into_iter().map(|(one, other)| (one.min(other), one.max(other))).collect();
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1.saturating_add(1);
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        ranges.shrink_to_fit();
        Self(ranges)
    }

    /// First and last of each range.
    pub fn ranges(&self) -> &[(u32, u32)] {
        &self.0
    }

    /// Each number, ascending.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = u32> + '_ {
        self.0.iter().flat_map(|(first, last)| *first..=*last)
    }

    /// How many numbers.
    pub fn len(&self) -> u64 {
        self.0.iter().map(|(first, last)| u64::from(last - first) + 1).sum()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a number is in it.
    pub fn contains(&self, number: u32) -> bool {
        self.position(number).is_some()
    }

    /// Which range has a number.
    pub(crate) fn position(&self, number: u32) -> Option<usize> {
        let at = self.0.partition_point(|(_, last)| *last < number);
        (self.0.get(at)?.0 <= number).then_some(at)
    }

    /// What is in either.
    pub fn union(&self, other: &Self) -> Self {
        Self::new(self.0.iter().chain(&other.0).copied())
    }

    /// What is in both.
    pub fn intersection(&self, other: &Self) -> Self {
        let within = |&(first, last): &(u32, u32)| {
            let from = other.0.partition_point(|range| range.1 < first);
            let overlapping = other.0[from..].iter().take_while(move |range| range.0 <= last);
            overlapping.map(move |range| (range.0.max(first), range.1.min(last)))
        };
        Self(self.0.iter().flat_map(within).collect())
    }

    /// What is not in the other.
    pub fn difference(&self, other: &Self) -> Self {
        let firsts =
            [Some(0)].into_iter().chain(other.0.iter().map(|range| range.1.checked_add(1)));
        let lasts = other.0.iter().map(|range| range.0.checked_sub(1)).chain([Some(u32::MAX)]);
        self.intersection(&Self(
            firsts.zip(lasts).filter_map(|(first, last)| first.zip(last)).collect(),
        ))
    }

    /// In sets of at most so many numbers.
    pub fn batches(&self, size: usize) -> Vec<Self> {
        let mut numbers = self.iter();
        core::iter::repeat_with(|| numbers.by_ref().take(size).collect::<Self>())
            .take_while(|it| !it.is_empty())
            .collect()
    }
}

impl FromIterator<u32> for Ranges {
    fn from_iter<I: IntoIterator<Item = u32>>(numbers: I) -> Self {
        Self::new(numbers.into_iter().map(|number| (number, number)))
    }
}

/// As IMAP writes it: `1:3,7`.
impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(at, (first, last))| {
            let comma = if at == 0 { "" } else { "," };
            if first == last {
                write!(f, "{comma}{first}")
            } else {
                write!(f, "{comma}{first}:{last}")
            }
        })
    }
}
