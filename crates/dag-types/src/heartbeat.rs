//! What a heartbeat proves: that a voter had accepted no later leader when the heartbeat arrived.
//!
//! Linearizable reads and statements of loss rest on this.

use alloc::collections::BTreeSet;

use crate::{LogId, Millis, Mutant};

/// What a follower's log says when a heartbeat arrives. `V` is a vote.
#[derive(Debug, Clone, Copy)]
pub struct FollowerLog<V> {
    /// Its vote. It changes before the follower responds to any later candidate or leader.
    pub vote: Option<V>,
    /// Its entry at the index that the heartbeat names.
    pub entry: Option<LogId>,
    /// Whether all of its entries are durable.
    pub is_durable: bool,
}

impl<V: PartialEq> FollowerLog<V> {
    /// Whether the follower may confirm the leader with `vote` without asking Raft. `acknowledged` is the last entry
    /// that it acknowledged to that leader.
    ///
    /// A follower that has acknowledged nothing may not have the vote on disk yet, and would forget it in a crash.
    pub fn confirms(&self, vote: &V, acknowledged: Option<LogId>) -> bool {
        (self.vote.as_ref() == Some(vote) || Mutant::HeartbeatIgnoresVote.planted())
            && acknowledged.is_some()
            && self.entry == acknowledged
            && self.is_durable
    }
}

/// Whether the voters that `counts` accepts are a quorum. During a change of members, that is a majority of the old
/// voters and a majority of the new ones.
pub fn is_quorum(voter_sets: &[BTreeSet<u64>], counts: impl Fn(u64) -> bool) -> bool {
    let has_majority =
        |voters: &BTreeSet<u64>| 2 * voters.iter().filter(|it| counts(**it)).count() > voters.len();
    !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
}

/// The longest supported round trip between a leader and its majority. A candidate waits `election_min` for its
/// votes, and a client's attempt must have time for three round trips.
pub fn round_trip_max(election_min: Millis) -> Millis {
    election_min.min(Millis(500))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn a_quorum_is_a_majority_of_every_set_of_voters() {
        let check = |sets: &[&[u64]], confirmed: &[u64]| {
            let sets: Vec<_> = sets.iter().map(|set| set.iter().copied().collect()).collect();
            is_quorum(&sets, |voter| confirmed.contains(&voter))
        };
        assert!(check(&[&[1]], &[1]) && check(&[&[1, 2, 3]], &[1, 3]));
        assert!(!check(&[&[1, 2]], &[1]) && !check(&[&[1, 2, 3, 4]], &[1, 2]));
        // A leader that is being removed does not count for the new voters.
        assert!(!check(&[&[2, 3, 4]], &[1, 2]));
        assert!(!check(&[&[1, 2, 3], &[3, 4, 5]], &[1, 2, 3]));
        assert!(check(&[&[1, 2, 3], &[3, 4, 5]], &[1, 3, 4]));
        assert!(!check(&[], &[1]));
    }

    #[test]
    fn only_an_equal_vote_and_a_durable_entry_confirm_a_leader() {
        let at = |term, index| Some(LogId { term, index });
        let log = FollowerLog { vote: Some(3), entry: at(3, 7), is_durable: true };
        assert!(log.confirms(&3, at(3, 7)));
        assert!(!log.confirms(&2, at(3, 7)) && !log.confirms(&4, at(3, 7)));
        assert!(!log.confirms(&3, at(2, 7)));
        assert!(!FollowerLog { entry: None, ..log }.confirms(&3, None));
        assert!(!FollowerLog { is_durable: false, ..log }.confirms(&3, at(3, 7)));
    }
}
