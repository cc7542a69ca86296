//! The clock by which a node judges the silence of others.
//!
//! It stands still while the node's own heartbeat is overdue. A node that was paused, or is behind with its work, has
//! not listened during that time, and so blames nobody for it. Leases and proofs never use this clock.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A timer that fires within this time of its deadline is punctual.
pub(crate) const TIMER_SLACK: Duration = Duration::from_millis(10);

/// The time for which this node has kept up. Its readings can be compared only with each other.
pub(crate) struct AwakeClock(Mutex<State>);

struct State {
    /// The real time at which the clock stops.
    limit: Instant,
    /// For how long it has stood still in all.
    lost: Duration,
}

impl AwakeClock {
    pub fn new() -> Self {
        Self(Mutex::new(State { limit: Instant::now(), lost: Duration::ZERO }))
    }

    pub fn now(&self) -> Instant {
        let state = self.state();
        Instant::now().min(state.limit) - state.lost
    }

    /// Lets the clock run until the next heartbeat, which is due after `interval`.
    pub fn wind(&self, interval: Duration) {
        let (state, now) = (&mut *self.state(), Instant::now());
        state.lost += now.saturating_duration_since(state.limit);
        state.limit = now + interval + TIMER_SLACK;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_counts_as_one_heartbeat_whichever_task_runs_first_after_it() {
        let (clock, beat) = (AwakeClock::new(), Duration::from_millis(150));
        let start = clock.now();
        clock.wind(beat);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(clock.now() - start, beat + TIMER_SLACK);
        clock.wind(beat);
        assert_eq!(clock.now() - start, beat + TIMER_SLACK);
        tokio::time::advance(beat).await;
        assert_eq!(clock.now() - start, 2 * beat + TIMER_SLACK);
    }
}
