//! The timeouts of a group, and openraft's settings that follow from them.
//!
//! There is one table of shapes for all of Holdfast; a test shape scales everything together.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use dag_types::{DatabaseId, Millis, heartbeat};
use openraft::{Config, SnapshotPolicy};

/// How many copies of a group campaign one after the other; a sixth goes with the last.
pub(crate) const TURNS: u32 = 5;

/// How long openraft waits for the response to a heartbeat of its own, in ms, and half of what it waits for a vote.
const RAFT_CALL: u64 = 2_000;
/// The length of openraft's leader lease, in ms: a century. `group/election.rs` ends it.
const RAFT_LEASE: u64 = 100 * 365 * 86_400_000;

/// Milliseconds that elections and leases are measured with. Equal on all copies of a group, which campaign
/// in turn: see [`Timeouts::turn`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// How often a leader tells its followers that it is there, in ms.
    pub heartbeat: u64,
    /// How long a copy waits for the votes that it asked for, in ms. Turns lie half the difference to
    /// `election_max` apart.
    pub election_min: u64,
    /// How long a follower keeps its promise to a leader that it hears no more, in ms. The first copy campaigns
    /// one heartbeat later.
    pub election_max: u64,
}

/// The timeouts that all groups of a node use now.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedTimeouts(Arc<RwLock<Timeouts>>);

impl SharedTimeouts {
    pub fn get(&self) -> Timeouts {
        *self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set(&self, timeouts: Timeouts) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = timeouts;
    }
}

impl From<Timeouts> for SharedTimeouts {
    fn from(timeouts: Timeouts) -> Self {
        Self(Arc::new(RwLock::new(timeouts)))
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Timeouts {
    /// Voters in one site.
    pub const DEFAULT: Self = Self { heartbeat: 150, election_min: 600, election_max: 1200 };
    /// Voters in one rack.
    pub const FAST: Self = Self { heartbeat: 20, election_min: 80, election_max: 160 };
    /// Voters in several sites.
    pub const WAN: Self = Self { heartbeat: 300, election_min: 1000, election_max: 2000 };

    /// How long after the last word of a leader the first copy campaigns. The others promised that leader
    /// [`Self::election_max`], and may have heard it one heartbeat later.
    pub(crate) fn silence(&self) -> Duration {
        Duration::from_millis(self.election_max + self.heartbeat)
    }

    /// How long a copy waits for votes before it asks again: it may be about to win.
    pub(crate) fn election(&self) -> Duration {
        Duration::from_millis(self.election_min)
    }

    /// The same while it only asks whether it would win.
    pub(crate) fn inquiry(&self) -> Duration {
        Duration::from_millis(2 * self.heartbeat)
    }

    /// How much later a copy campaigns than the one whose turn is before: copies that campaign together split
    /// the votes, and each split costs the clients one more timeout.
    pub(crate) fn turn(&self) -> Duration {
        Duration::from_millis((self.election_max - self.election_min) / 2)
    }

    /// How long a copy refuses votes after its Raft instance started: it may have promised a
    /// leader a lease that openraft forgets at a restart, so it waits that lease out, and a tenth.
    pub fn vote_quarantine(&self) -> Duration {
        Duration::from_millis(self.election_max + self.election_max / 10)
    }

    /// A group takes part in every so many of its node's beats. Databases skip every second one if a follower's promise
    /// still spans three heartbeats then. Silence counts from the last request, so a failover takes no longer.
    pub(crate) fn stride(&self, database: DatabaseId) -> u64 {
        if database != DatabaseId::CONTROL && self.election_max >= 6 * self.heartbeat {
            2
        } else {
            1
        }
    }

    /// After so many of a group's heartbeats without a response, a follower is silent.
    pub(crate) fn patience(&self, database: DatabaseId) -> u64 {
        self.election_max.div_ceil(self.heartbeat * self.stride(database))
    }

    /// The longest round trip between a leader and its majority that is supported.
    pub(crate) fn round_trip_max(&self) -> Duration {
        Duration::from_millis(heartbeat::round_trip_max(Millis(self.election_min)).0)
    }

    /// How long entries gather for a witness that is not needed.
    pub(crate) fn witness_batch(&self) -> Duration {
        Duration::from_millis(self.heartbeat) / 3
    }

    /// How long a call on the control stream may take.
    pub fn call(&self) -> Duration {
        Duration::from_millis(self.election_min)
    }

    /// openraft's settings of one instance. Every deviation from its defaults has a reason beside.
    pub(crate) fn config(&self, name: &str, database: DatabaseId) -> Arc<Config> {
        let config = Config {
            cluster_name: name.to_owned(),
            // Heartbeats and campaigns are timed by `pulse` and `Standing`, so these are only deadlines.
            enable_tick: false,
            enable_heartbeat: false,
            enable_elect: false,
            heartbeat_interval: RAFT_CALL.max(self.election_min),
            election_timeout_min: 2 * RAFT_CALL.max(self.election_min),
            election_timeout_max: RAFT_LEASE,
            // A candidate that could not win must not raise the term.
            enable_pre_vote: Some(true),
            // A restarted leader asks again: its state machine is not fsynced, and its followers'
            // promises may be over.
            enable_leader_restore: Some(false),
            // Bytes are bounded by the log reader; these only bound bookkeeping.
            max_payload_entries: 1024,
            max_append_entries: Some(1024),
            api_channel_size: Some(1024),
            notification_channel_size: Some(4096),
            state_machine_channel_size: Some(256),
            // Snapshots and purging are ours: both follow what the flusher has made durable.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX / 2,
            // Never reached: the transport has deadlines of its own.
            install_snapshot_timeout: 600_000,
            // In entries; it only decides when a blocking `add_learner` returns.
            replication_lag_threshold: 1_000,
            backoff: Some("50ms 100ms ...1s".to_owned()),
            // A copy of the control group on a disk that was turned back is sent its log again; other copies are
            // built anew. openraft ignores a permission that comes after the first conflict.
            allow_log_reversion: Some(database == DatabaseId::CONTROL),
            ..Config::default()
        };
        Arc::new(config.validate().expect("the shapes satisfy openraft's inequalities"))
    }

    /// What keeps the settings from working, in words; empty where nothing does.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.heartbeat == 0 {
            problems
                .push("heartbeat is 0 ms: a leader would send heartbeats continuously".to_owned());
        }
        if self.election_min <= 2 * self.heartbeat {
            problems.push(format!(
                "election_min ({} ms) is not above two heartbeats ({} ms): one lost heartbeat \
                 would start an election",
                self.election_min, self.heartbeat
            ));
        }
        if self.election_max <= self.election_min {
            problems.push(format!(
                "election_max ({} ms) is not above election_min ({} ms): candidates would collide",
                self.election_max, self.election_min
            ));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shape_is_accepted_by_openraft() {
        for shape in [Timeouts::DEFAULT, Timeouts::FAST, Timeouts::WAN] {
            assert_eq!(shape.problems(), Vec::<String>::new());
            let config = shape.config("test", DatabaseId::CONTROL);
            assert!(!config.enable_elect);
            assert_eq!(config.enable_leader_restore, Some(false));
            assert_eq!(config.enable_pre_vote, Some(true));
        }
    }

    #[test]
    fn timeouts_that_would_make_leaders_flap_are_named() {
        let shape = Timeouts { heartbeat: 100, election_min: 150, election_max: 150 };
        assert_eq!(shape.problems().len(), 2);
    }
}
