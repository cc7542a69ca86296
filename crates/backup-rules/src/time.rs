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
    /// Whether the agent's time may date a restore point.
    pub fn confirms(self, now_ms: u64) -> bool {
        self.agreed_ms.abs_diff(now_ms) <= DAG_TOLERANCE_MS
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
    fn no_clock_that_is_behind_refutes_a_date() {
        for (now_ms, agreed_ms) in [(NOW - YEAR, NOW), (NOW, NOW - YEAR), (NOW - YEAR, NOW - YEAR)]
        {
            assert!(!DagTime { agreed_ms, steady_ms: NOW }.refutes(NOW, now_ms));
        }
        assert!(DagTime { agreed_ms: NOW, steady_ms: NOW }.refutes(NOW + YEAR, NOW));
        assert!(!DagTime { agreed_ms: NOW, steady_ms: 0 }.refutes(NOW + YEAR, NOW));
    }
}
