//! Lets idle groups rest, by withholding openraft's ticks.
//!
//! A follower that hears its leader has no use for a tick, because [`crate::standing`] times its campaigns. The leader
//! of an idle group skips the tick after a heartbeat that every follower has answered, which halves its heartbeats.
//! Followers count their silence from the last heartbeat, so a failover takes no longer.

use std::time::Duration;

use dag_types::LogId;
use openraft::AsyncRuntime;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::{Instance, RaftGroup};
use crate::event::Role;

/// A leader rests only if its lease spans this many heartbeats, so that it can still lose one at half the rate.
const LEASE_HEARTBEATS_MIN: u64 = 6;

/// The end of a log, and since when it has been there.
pub(super) type LastChange = (Option<LogId>, Instant);

impl<R: AsyncRuntime> RaftGroup<R> {
    /// Decides whether the group gets its next tick. The control group always does.
    pub(crate) fn pace(&self, now: Instant) {
        let Some(instance) = self.instance().filter(|_| self.inner.needs_mount) else { return };
        let rests = match self.role().0 {
            Role::Leader => self.is_idle(now) && self.is_answered_by_all(&instance),
            Role::Follower | Role::Learner => self.inner.link.standing().hears_leader(now),
            _ => false,
        };
        instance.raft.runtime_config().tick(!rests);
    }

    fn is_idle(&self, now: Instant) -> bool {
        let (timeouts, last) = (self.inner.options.timeouts, self.last());
        let mut change = self.inner.last_change.lock().expect("no panic while held");
        if change.0 != last {
            *change = (last, now);
        }
        timeouts.election_max >= LEASE_HEARTBEATS_MIN * timeouts.heartbeat
            && now - change.1 >= Duration::from_millis(timeouts.election_max)
    }

    fn is_answered_by_all(&self, instance: &Instance<R>) -> bool {
        let heartbeat = Duration::from_millis(self.inner.options.timeouts.heartbeat);
        let metrics = instance.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(answers) = metrics.heartbeat.as_ref().filter(|answers| answers.len() > 1) else {
            return false;
        };
        let mut others = answers.iter().filter(|(replica, _)| **replica != self.replica().0);
        others.all(|(_, answered)| answered.as_ref().is_some_and(|at| at.elapsed() < heartbeat))
    }
}
