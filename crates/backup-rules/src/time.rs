//! What the DAG's clocks allow the agent to date and to expire.
//!
//! On a local disk, the target's clock is the agent's own. The DAG is then the only second opinion.

use crate::CLOCK_TOLERANCE_MS;

/// How far the agent's clock may differ from the DAG's. From this difference on, the nodes report a jump themselves.
pub const DAG_TOLERANCE_MS: u64 = 15 * 60_000;

/// The two times of a DAG. Each is 0 while it is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DagTime {
    /// The time of most nodes' clocks.
    pub agreed_ms: u64,
    /// The time that follows it only as fast as time really elapses.
    pub steady_ms: u64,
}

impl DagTime {
    /// Whether the agent's clock agrees with those of the nodes.
    pub fn confirms(self, now_ms: u64) -> bool {
        self.agreed_ms.abs_diff(now_ms) <= DAG_TOLERANCE_MS
    }

    /// The date of a new restore point: the agent's time if either of the DAG's supports it, and otherwise the later
    /// of those. A date that is too early would expire the point too soon. Nothing if the nodes agree on no time.
    pub fn date_ms(self, now_ms: u64) -> Option<u64> {
        if self.confirms(now_ms) || self.steady_ms.abs_diff(now_ms) <= DAG_TOLERANCE_MS {
            return Some(now_ms);
        }
        (self.agreed_ms > 0).then(|| self.agreed_ms.max(self.steady_ms))
    }

    /// What was due before this time may be deleted. No jump of any number of clocks advances it.
    pub fn horizon_ms(self, now_ms: u64) -> u64 {
        now_ms.min(self.agreed_ms).min(self.steady_ms)
    }

    /// Whether a point's date is certainly wrong, so that its successor may have an earlier one. If all clocks have
    /// jumped back instead, the steady time still supports the date.
    pub fn refutes(self, dated_ms: u64, now_ms: u64) -> bool {
        let latest_ms = now_ms.max(self.agreed_ms).max(self.steady_ms);
        self.confirms(now_ms) && self.steady_ms > 0 && is_in_future(dated_ms, latest_ms)
    }
}

/// Whether a recorded time is further ahead than two right clocks can differ.
pub fn is_in_future(time_ms: u64, now_ms: u64) -> bool {
    time_ms > now_ms.saturating_add(CLOCK_TOLERANCE_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: u64 = 365 * 86_400_000;
    const NOW: u64 = 57 * YEAR;

    #[test]
    fn no_clock_that_is_ahead_advances_the_horizon() {
        for (now_ms, agreed_ms) in [(NOW + YEAR, NOW), (NOW, NOW + YEAR), (NOW + YEAR, NOW + YEAR)]
        {
            assert_eq!(DagTime { agreed_ms, steady_ms: NOW }.horizon_ms(now_ms), NOW);
        }
        assert_eq!(DagTime { agreed_ms: NOW, steady_ms: 0 }.horizon_ms(NOW), 0);
    }

    #[test]
    fn neither_the_agents_clock_nor_a_jump_of_the_nodes_dates_a_point() {
        let date = |now_ms, agreed_ms, steady_ms| DagTime { agreed_ms, steady_ms }.date_ms(now_ms);
        for wrong_ms in [NOW + YEAR, NOW - YEAR] {
            assert_eq!(date(wrong_ms, NOW, NOW), Some(NOW));
            assert_eq!(date(wrong_ms, NOW, NOW - 86_400_000), Some(NOW));
            assert_eq!(date(NOW + 1, wrong_ms, NOW), Some(NOW + 1));
            assert_eq!(date(wrong_ms, 0, NOW), None);
        }
        assert_eq!(date(NOW + YEAR, NOW - YEAR, NOW), Some(NOW));
        assert_eq!(date(NOW + 1, 0, NOW), Some(NOW + 1));
    }

    #[test]
    fn no_clock_that_is_behind_refutes_a_date() {
        for (now_ms, agreed_ms) in [(NOW - YEAR, NOW), (NOW, NOW - YEAR), (NOW - YEAR, NOW - YEAR)]
        {
            assert!(!DagTime { agreed_ms, steady_ms: NOW }.refutes(NOW, now_ms));
        }
        assert!(DagTime { agreed_ms: NOW, steady_ms: NOW }.refutes(NOW + YEAR, NOW));
        assert!(!DagTime { agreed_ms: NOW, steady_ms: 0 }.refutes(NOW + YEAR, NOW));
    }
}
