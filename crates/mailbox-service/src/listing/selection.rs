//! A set of UIDs in a request, however many ranges it has.

use dag_api::mailbox::v1 as api;
use imap_state::Ranges;
use mailbox::command::UidRange;

/// Passing over this many rows takes about as long as starting a new scan.
const GAP_MAX: u32 = 32;

/// Ranges of one window.
const JOINED_MAX: usize = 512;

pub(super) struct Selection {
    uids: Ranges,
    count: u64,
}

impl Selection {
    /// Without a set, all messages are selected.
    pub fn new(uids: Option<api::UidSet>) -> Self {
        let set = uids.unwrap_or_else(|| api::UidSet::range(1, u32::MAX));
        let uids = Ranges::new(set.ranges.iter().map(|it| (it.first, it.last)));
        Self { count: uids.len(), uids }
    }

    /// The number of UIDs, whether or not they have a message.
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn contains(&self, uid: u32) -> bool {
        self.uids.contains(uid)
    }

    /// The range to read next, which starts at the first selected UID after this one. It spans the small gaps that
    /// follow, or all of them.
    pub fn window(&self, after: u32, spans_all_gaps: bool) -> Option<UidRange> {
        let ranges = self.uids.ranges();
        let left = &ranges[ranges.partition_point(|(_, last)| *last <= after)..];
        let first = left.first()?.0.max(after + 1);
        let last = if spans_all_gaps {
            left.len() - 1
        } else {
            let pairs = left.windows(2).take(JOINED_MAX);
            pairs.take_while(|pair| pair[1].0 - pair[0].1 <= GAP_MAX).count()
        };
        Some(UidRange::new(first, left[last].1))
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
