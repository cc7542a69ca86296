//! What MH keeps beside its mails.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

/// The numbers of the mails that nobody has read: `unseen: 3-5 7`.
pub(crate) fn unseen(folder: &Path) -> HashSet<u64> {
    let text = fs::read_to_string(folder.join(".mh_sequences")).unwrap_or_default();
    let numbers = text.lines().find_map(|line| line.strip_prefix("unseen:")).unwrap_or_default();
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    // A range is as long as a folder, or it is no range of this file.
    let ranges = numbers.split_whitespace().filter_map(range);
    ranges
        .filter(|range: &std::ops::RangeInclusive<u64>| {
            range.end() - range.start().min(range.end()) < 10_000_000
        })
        .flatten()
        .collect()
}
