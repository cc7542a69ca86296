//! Which restore points are retained, and when an object may be deleted.

/// The oldest point that must stay restorable. `points` are numbers with their times, and `in_use` is the oldest point
/// that the agent still works with, which is at most the latest.
///
/// A restore to the very start of the period uses the last point before it, so that one is retained too. If no point was
/// taken for a long time, this keeps the last backup for a whole period after the next one. A point that a
/// wrong clock has dated in the future expires with the next one that has a right date.
pub fn oldest_retained(
    points: impl IntoIterator<Item = (u64, u64)>,
    now_ms: u64,
    keep_ms: u64,
    in_use: u64,
) -> Option<u64> {
    let (start_ms, mut oldest) = (now_ms.saturating_sub(keep_ms), None);
    for (number, time_ms) in points {
        if oldest.is_none() || (time_ms <= start_ms && number <= in_use) {
            oldest = Some(number);
        }
    }
    oldest
}

/// Whether an object may be deleted. Its lock counts even if the target would not enforce it.
pub fn may_delete(is_needed: bool, locked_until_ms: Option<u64>, now_ms: u64) -> bool {
    !is_needed && locked_until_ms.is_none_or(|until_ms| until_ms < now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_within_the_period_has_its_point() {
        let points = [(1, 100), (2, 200), (3, 300), (4, 5_000)];
        for (now_ms, in_use, expected) in [
            (0, 4, 1),
            (1_199, 4, 1),
            (1_200, 4, 2),
            (5_999, 4, 3),
            (6_000, 4, 4),
            (u64::MAX, 4, 4),
            (u64::MAX, 2, 2),
        ] {
            assert_eq!(oldest_retained(points, now_ms, 1_000, in_use), Some(expected), "{now_ms}");
        }
        assert_eq!(oldest_retained([], 1, 1, 1), None);
    }

    #[test]
    fn a_point_that_is_dated_in_the_future_does_not_stop_expiry() {
        let points = [(1, 100), (2, 900_000), (3, 300), (4, 400)];
        assert_eq!(oldest_retained(points, 1_299, 1_000, 4), Some(1));
        assert_eq!(oldest_retained(points, 1_300, 1_000, 4), Some(3));
    }

    #[test]
    fn neither_a_needed_nor_a_locked_object_is_deleted() {
        assert!(may_delete(false, None, 10) && may_delete(false, Some(9), 10));
        assert!(!may_delete(false, Some(10), 10) && !may_delete(true, None, 10));
    }
}
