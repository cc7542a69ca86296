//! What a witness has to hold of a database's log.
//!
//! The rule: it lacks an entry's body only if the servers that have the entry on disk are a majority of the voters
//! by themselves. An entry that is committed before the witness has it is such an entry. So a leader holds entries
//! back until they are committed, and sends bodies only where that does not happen.

use alloc::vec::Vec;

use crate::time::Millis;

/// The last index that a majority of `voters` has, given where the logs of the servers among them end.
pub fn held_by_servers(mut ends: Vec<Option<u64>>, voters: usize) -> Option<u64> {
    ends.sort_unstable_by(|one, other| other.cmp(one));
    ends.get(voters / 2).copied().flatten()
}

/// The last index that a set of `voters` has before it may take over. A lone server beside the witness is level by
/// itself: the witness is the second disk only for later entries.
pub fn level_among(ends: Vec<Option<u64>>, voters: usize) -> Option<u64> {
    let voters = if ends.len() == 1 { 1 } else { voters };
    held_by_servers(ends, voters)
}

/// Indexes in a leader's log at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last entry on the leader's own disk.
    pub durable: Option<u64>,
    /// The last committed entry for which the witness is not needed.
    pub released: Option<u64>,
}

/// Decides whether the servers keep up without the witness.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LagDetector {
    is_lagging: bool,
    /// What the next look is compared with.
    before: Option<(Millis, Progress)>,
}

impl LagDetector {
    /// Whether the witness needs bodies: from when the servers made no progress for `patience`, until they are less
    /// than that behind. A leader whose own disk stalls waits.
    pub fn is_lagging(&mut self, now: Millis, progress: Progress, patience: Millis) -> bool {
        let (since, before) = *self.before.get_or_insert((now, progress));
        let caught_up = progress.released >= before.durable;
        if caught_up || (!self.is_lagging && progress.released > before.released) {
            *self = Self { is_lagging: false, before: Some((now, progress)) };
        } else if now >= since + patience {
            *self = Self { is_lagging: true, before: Some((now, progress)) };
        }
        self.is_lagging
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn the_witness_counts_as_a_voter_and_not_as_a_holder() {
        assert_eq!(held_by_servers(vec![Some(9), Some(4)], 3), Some(4));
        assert_eq!(held_by_servers(vec![Some(9), None], 3), None);
        assert_eq!(held_by_servers(vec![Some(9)], 2), None);
        assert_eq!(held_by_servers(vec![Some(9), Some(2), Some(9), Some(5)], 5), Some(5));
    }

    #[test]
    fn bodies_are_sent_from_a_stall_of_the_other_server_until_it_has_caught_up() {
        let mut detector = LagDetector::default();
        for (now, durable, released, lags, why) in [
            (0, 5, 5, false, "level"),
            (500, 5, 5, false, "the leader's own disk stalls"),
            (550, 20, 5, false, "just written"),
            (690, 30, 6, false, "slow progress"),
            (830, 30, 6, false, "not long enough"),
            (840, 30, 6, true, "stalled"),
            (2000, 90, 20, true, "still far behind"),
            (2050, 99, 90, false, "one round trip behind"),
        ] {
            let progress = Progress { durable: Some(durable), released: Some(released) };
            assert_eq!(detector.is_lagging(Millis(now), progress, Millis(150)), lags, "{why}");
        }
    }
}
