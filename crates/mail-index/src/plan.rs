//! Decides which segments of a mailbox to merge.

use core::ops::Range;

/// The most emails in one segment.
pub const EMAILS_MAX: usize = 1 << 16;
/// The most segments in one merge.
pub const INPUTS_MAX: usize = 16;
/// Segments are not merged beyond this size, which bounds the duration of a merge.
pub const BYTES_MAX: u64 = 256 << 20;

/// What the planner needs to know about a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Outline {
    /// The first email id of the covered range.
    pub first: u64,
    /// The last email id of the covered range.
    pub last: u64,
    /// The emails in the file.
    pub emails: u64,
    /// How many of them are known to have been removed from the mailbox.
    pub removed: u64,
    /// The size of the file.
    pub bytes: u64,
}

impl Outline {
    fn live(&self) -> u64 {
        self.emails.saturating_sub(self.removed)
    }
}

/// The segments to replace next with a single one, from a list in ascending order.
///
/// A segment is rewritten alone when half of its emails are gone. Otherwise, adjacent
/// segments are merged when the result is 3.5 times as large as the largest of them. Four segments of similar
/// size therefore become one, and an email is rewritten only a logarithmic number of times. A segment
/// also absorbs the segments of a lower order of magnitude before it, which would otherwise never find partners.
pub fn next_merge(segments: &[Outline]) -> Option<Range<usize>> {
    let is_wasteful = |it: &Outline| it.removed > 0 && it.removed >= it.live();
    if let Some(at) = segments.iter().position(is_wasteful) {
        return Some(at..at + 1);
    }
    (0..segments.len()).find_map(|start| Some(start..start + worthwhile(&segments[start..])?))
}

/// The length of the longest prefix that is worth merging.
fn worthwhile(segments: &[Outline]) -> Option<usize> {
    let (mut live, mut bytes, mut weight, mut largest, mut best) = (0, 0, 0, 0, None);
    for (at, segment) in segments.iter().enumerate().take(INPUTS_MAX) {
        live = segment.live().saturating_add(live);
        bytes = segment.bytes.saturating_add(bytes);
        let follows = at == 0 || segments[at - 1].last.checked_add(1) == Some(segment.first);
        if !follows || live > EMAILS_MAX as u64 || bytes > BYTES_MAX {
            break;
        }
        let size = segment.live().max(1);
        let outgrows = at > 0 && size.ilog(4) > u64::ilog(largest, 4);
        (weight, largest) = (weight + size, size.max(largest));
        if outgrows || 2 * weight >= 7 * largest {
            best = Some(at + 1);
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use fuzzing::Dice;

    use super::*;

    fn outlines(sizes: &[u64]) -> Vec<Outline> {
        let outline = |(at, emails): (u64, &u64)| Outline {
            first: at,
            last: at,
            emails: *emails,
            ..Outline::default()
        };
        (0..).zip(sizes).map(outline).collect()
    }

    #[test]
    fn four_segments_of_similar_size_become_one() {
        assert_eq!(next_merge(&outlines(&[1024, 64, 64, 64])), None);
        assert_eq!(next_merge(&outlines(&[1024, 64, 64, 70, 64])), Some(1..5));
        assert_eq!(next_merge(&outlines(&[0, 0, 0, 0])), Some(0..4));
        assert_eq!(next_merge(&outlines(&[4096, 64, 3, 1024, 64])), Some(1..4));
    }

    #[test]
    fn a_merge_crosses_no_gap_and_exceeds_no_limit() {
        assert_eq!(next_merge(&outlines(&[20_000; 8])), None);
        let mut segments = outlines(&[64; 5]);
        segments.remove(2);
        assert_eq!(next_merge(&segments), None);
        let mut segments = outlines(&[64; 4]);
        segments[1].bytes = BYTES_MAX + 1;
        assert_eq!(next_merge(&segments), None);
    }

    #[test]
    fn a_segment_is_rewritten_when_half_is_gone() {
        let mut segments = outlines(&[1000, 100]);
        segments[1].removed = 49;
        assert_eq!(next_merge(&segments), None);
        segments[1].removed = 50;
        assert_eq!(next_merge(&segments), Some(1..2));
    }

    #[test]
    fn segments_stay_few_and_emails_are_rewritten_rarely_for_any_arrivals() {
        for largest in [1, 64, 700, 5000] {
            let mut dice = Dice::new(largest as u64, "arrivals");
            let (mut sizes, mut total, mut written) = (Vec::new(), 0, 0);
            while total < 100_000.min(5_000 * largest as u64) {
                let emails = 1 + dice.length(largest) as u64;
                sizes.push(emails);
                total += emails;
                while let Some(range) = next_merge(&outlines(&sizes)) {
                    let sum: u64 = sizes.drain(range.clone()).sum();
                    sizes.insert(range.start, sum);
                    written += sum;
                }
                assert!(sizes.len() <= 40, "{sizes:?}");
            }
            assert!(written <= 9 * total, "{written} for {total}");
        }
    }
}
