//! What must hold before the agent uploads or deletes anything.

use dag_types::DagId;

/// How far the agent's clock may differ from the target's.
pub const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// How far the agent's clock is ahead of the target's, which was read between `before_ms` and `after_ms`. A slow
/// response is no evidence of a wrong clock.
pub fn clock_offset_ms(before_ms: u64, target_ms: u64, after_ms: u64) -> i64 {
    let closest = target_ms.clamp(before_ms.min(after_ms), before_ms.max(after_ms));
    closest.checked_signed_diff(target_ms).unwrap_or(i64::MAX)
}

/// Whether times from the agent's clock may be recorded, and used to expire restore points.
pub fn is_clock_right(offset_ms: i64) -> bool {
    offset_ms.unsigned_abs() <= CLOCK_TOLERANCE_MS
}

/// Whether the DAG that responds may be saved. `saved` is the DAG of the latest point or of the repository's
/// configuration, and `restored_to` the target of the latest restore of a whole DAG.
///
/// Any other DAG is empty or somebody else's. Saving it would record every mailbox as removed, and the real ones would
/// expire.
pub fn accepts_dag(found: DagId, saved: Option<DagId>, restored_to: Option<DagId>) -> bool {
    saved.is_none_or(|saved| saved == found) || restored_to == Some(found)
}

/// Whether the repository's latest segment shows no other agent. Segments are given with their numbers: `own` is this
/// agent's last one, and `sending` one whose upload may have succeeded.
///
/// A chain that ends early has lost segments. That is damage, and no reason to stop saving mail.
pub fn is_sole_writer<S: PartialEq>(
    latest: Option<(u64, S)>,
    own: Option<(u64, S)>,
    sending: Option<(u64, S)>,
) -> bool {
    let Some((number, _)) = &latest else { return true };
    own.as_ref().is_some_and(|(own, _)| number < own) || latest == own || latest == sending
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_a_wrong_clock() {
        assert_eq!(clock_offset_ms(1_000, 200_000, 500_000), 0);
        assert_eq!(clock_offset_ms(100_000, 1_000, 500_000), 99_000);
        assert_eq!(clock_offset_ms(1_000, 100_000, 2_000), -98_000);
        assert!(is_clock_right(-60_000) && !is_clock_right(60_001) && !is_clock_right(i64::MIN));
    }

    #[test]
    fn a_segment_that_this_agent_did_not_write_shows_another() {
        let (own, sending) = (Some((5, "own")), Some((6, "sending")));
        for latest in [None, Some((4, "earlier")), own, sending] {
            assert!(is_sole_writer(latest, own, sending), "{latest:?}");
        }
        for latest in [(5, "rival"), (6, "rival"), (7, "rival")] {
            assert!(!is_sole_writer(Some(latest), own, sending), "{latest:?}");
        }
        assert!(!is_sole_writer(Some((1, "rival")), None, None));
    }

    #[test]
    fn another_dag_needs_a_restore_record() {
        let [old, new, other] = [1, 2, 3].map(|byte| DagId([byte; 16]));
        assert!(accepts_dag(old, None, None));
        assert!(accepts_dag(old, Some(old), Some(new)));
        assert!(accepts_dag(new, Some(old), Some(new)));
        assert!(!accepts_dag(new, Some(old), None));
        assert!(!accepts_dag(other, Some(old), Some(new)));
        assert!(!accepts_dag(old, Some(new), Some(new)));
    }
}
