//! A set of UIDs in a request, however many ranges it has.

use dag_api::mailbox::v1 as api;
use mailbox::command::UidRange;

/// Passing over this many rows takes about as long as starting a new scan.
const GAP_MAX: u32 = 32;

/// Ranges of one window.
const JOINED_MAX: usize = 512;

pub(super) struct Selection {
    /// They ascend and do not overlap.
    ranges: Vec<api::UidRange>,
    count: u64,
}

impl Selection {
    /// Without a set, all messages are selected.
    pub fn new(uids: Option<api::UidSet>) -> Self {
        let all = || vec![api::UidRange { first: 1, last: u32::MAX }];
        let mut ranges = uids.map_or_else(all, |set| set.ranges);
        for range in &mut ranges {
            (range.first, range.last) = (range.first.min(range.last), range.first.max(range.last));
        }
        ranges.sort_unstable_by_key(|range| range.first);
        ranges.dedup_by(|next, kept| {
            let overlaps = next.first <= kept.last;
            if overlaps {
                kept.last = kept.last.max(next.last);
            }
            overlaps
        });
        let count = ranges.iter().map(|range| u64::from(range.last - range.first) + 1).sum();
        Self { ranges, count }
    }

    /// The number of UIDs, whether or not they have a message.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn contains(&self, uid: u32) -> bool {
        let at = self.ranges.partition_point(|range| range.last < uid);
        self.ranges.get(at).is_some_and(|range| range.first <= uid)
    }

    /// The range to read next, which starts at the first selected UID after this one. It spans the small gaps that
    /// follow, or all of them.
    pub fn window(&self, after: u32, spans_all_gaps: bool) -> Option<UidRange> {
        let left = &self.ranges[self.ranges.partition_point(|range| range.last <= after)..];
        let first = left.first()?.first.max(after + 1);
        let last = if spans_all_gaps {
            left.len() - 1
        } else {
            let pairs = left.windows(2).take(JOINED_MAX);
            pairs.take_while(|pair| pair[1].first - pair[0].last <= GAP_MAX).count()
        };
        Some(UidRange::new(first, left[last].last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_starts_at_a_selected_uid_and_ends_before_a_wide_gap() {
        let ranges = [(900, u32::MAX), (20, 10), (15, 30), (40, 41), (0, 0)];
        let ranges = ranges.map(|(first, last)| api::UidRange { first, last }).into();
        let selection = Selection::new(Some(api::UidSet { ranges }));
        let window = |after, all| selection.window(after, all).map(|it| (it.first, it.last));
        assert_eq!(window(0, false), Some((10, 41)));
        assert_eq!(window(25, true), Some((26, u32::MAX)));
        assert_eq!(window(41, false), Some((900, u32::MAX)));
        assert_eq!(window(u32::MAX, false), None);
        assert!(selection.contains(30) && !selection.contains(31));
    }
}
