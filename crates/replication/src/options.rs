//! What a node's groups are run with.

use std::time::Duration;

use crate::mux::append::Credit;
use crate::mux::serve::SESSION_QUEUE;
use crate::offload::Offload;
use crate::timeouts::Timeouts;

/// Settings of a [`crate::Registry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Elections, leases, heartbeats. They apply until [`crate::Registry::set_timeouts`].
    pub timeouts: Timeouts,
    /// Bytes of commands under way, all groups of the node together.
    pub node_bytes: usize,
    /// Bytes of commands under way in one group.
    pub group_bytes: usize,
    /// Unanswered bytes from a leader to one follower of one group.
    pub append_credit_bytes: usize,
    /// Unanswered messages from a leader to one follower of one group; 1 to 64.
    pub append_credit_calls: usize,
    /// Snapshots that the node sends at a time.
    pub snapshots_at_a_time: usize,
    /// How commands are gathered into entries.
    pub rounds: Rounds,
    /// When log is purged.
    pub purge: Purge,
    /// Where work that may wait for a disk is done.
    pub offload: Offload,
}

/// How commands are gathered into entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rounds {
    /// Commands gather while so many entries are under way.
    pub under_way: usize,
    /// How long they gather at most: entries to a distant site, or without a quorum, are under way for long.
    pub wait_max: Duration,
}

impl Rounds {
    /// Whether the waiting commands wait for more. `newest` counts the commands of the newest entry under way.
    ///
    /// Clients that were answered together return one by one. If the first of them did not wait for the others, the
    /// entries would shrink until the log no longer put their bodies into a body file.
    pub(crate) fn gathers(&self, waiting: usize, under_way: usize, newest: usize) -> bool {
        under_way >= self.under_way || (under_way > 0 && waiting < newest)
    }
}

/// How much log is kept behind what the state has flushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purge {
    /// Entries that are always kept; a round counts for each of its commands.
    pub keep_entries: u64,
    /// Bytes of payload that those entries have at most, because a start reads them.
    pub keep_bytes: u64,
    /// Whether nothing is purged before [`crate::GroupCalls::retain`] has been called.
    pub awaits_retention: bool,
    /// Entries that may always be kept for a copy that lags; [`crate::Retention`] can allow more.
    pub lagging_entries: u64,
    /// Entries that are purged at a time, counted alike.
    pub batch_entries: u64,
    /// How often it is looked at.
    pub interval: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeouts: Timeouts::DEFAULT,
            node_bytes: 256 << 20,
            group_bytes: 64 << 20,
            append_credit_bytes: 8 << 20,
            append_credit_calls: 16,
            snapshots_at_a_time: 2,
            rounds: Rounds { under_way: 2, wait_max: Duration::from_millis(10) },
            purge: Purge::default(),
            offload: Offload::Threads,
        }
    }
}

impl Default for Purge {
    fn default() -> Self {
        Self {
            keep_entries: 4096,
            keep_bytes: 4 << 20,
            awaits_retention: false,
            lagging_entries: 65_536,
            batch_entries: 512,
            interval: Duration::from_secs(1),
        }
    }
}

impl Options {
    /// Every setting that cannot work, in words; empty where all can.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = self.timeouts.problems();
        let mut check = |holds: bool, problem: &str| {
            if !holds {
                problems.push(problem.to_owned());
            }
        };
        check(
            (1..=SESSION_QUEUE).contains(&self.append_credit_calls),
            "append_credit_calls is not within 1 and 64: the follower's queue has 64 places",
        );
        check(self.append_credit_bytes > 0, "append_credit_bytes is 0");
        check(self.snapshots_at_a_time > 0, "snapshots_at_a_time is 0: no copy could be seeded");
        check(
            self.group_bytes >= crate::MAX_COMMAND_BYTES && self.node_bytes >= self.group_bytes,
            "group_bytes must hold the largest command, and node_bytes one group",
        );
        check(
            self.node_bytes <= u32::MAX as usize,
            "node_bytes is above 4 GiB, more than is counted",
        );
        problems
    }

    pub(crate) fn credit(&self) -> Credit {
        Credit { calls: self.append_credit_calls, bytes: self.append_credit_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_entry_waits_until_it_is_as_large_as_the_first() {
        let rounds = Options::default().rounds;
        assert!(!rounds.gathers(1, 0, 32), "a command that finds the group idle goes at once");
        assert!(rounds.gathers(31, 1, 32));
        assert!(!rounds.gathers(32, 1, 32));
        assert!(!rounds.gathers(1, 1, 1), "two lone clients do not wait for each other");
        assert!(rounds.gathers(100, rounds.under_way, 32));
    }
}
