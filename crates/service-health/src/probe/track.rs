//! The results of one series of probes.

use alloc::boxed::Box;
use alloc::string::String;

/// Contact counts as later than the start of a failure only after this many milliseconds.
pub(super) const CONTACT_MARGIN: u64 = 1_000;

/// Probes overlap, so results may arrive in any order.
#[derive(Debug, Clone, Default)]
pub(super) struct Track {
    /// When the latest success finished.
    pub good_at: Option<u64>,
    /// When the latest failure started.
    pub failed_at: Option<u64>,
    /// The failures since the latest success.
    pub streak: Option<Box<Streak>>,
}

#[derive(Debug, Clone)]
pub(super) struct Streak {
    /// When the first and the latest failed probe started.
    pub since: u64,
    pub latest: u64,
    pub count: u32,
    pub cause: String,
}

impl Track {
    /// Returns the streak of failures that this ends.
    pub fn succeed(&mut self, finished: u64) -> Option<Box<Streak>> {
        self.good_at = self.good_at.max(Some(finished));
        let ended = self.streak.take_if(|streak| streak.latest <= finished);
        // A success that arrives after later failures still ends the earlier ones.
        if let Some(streak) = self.streak.as_mut().filter(|streak| streak.since < finished) {
            (streak.since, streak.count) = (finished, 1);
        }
        ended
    }

    /// Returns whether this starts a streak. `heard` is the console's latest contact before the probe started.
    /// Without contact since the first failure, a second one may only mean that the console is cut off.
    pub fn fail(&mut self, started: u64, heard: u64, cause: String) -> bool {
        self.failed_at = self.failed_at.max(Some(started));
        if self.good_at.is_some_and(|good_at| started < good_at) {
            return false;
        }
        let Some(streak) = &mut self.streak else {
            self.streak =
                Some(Box::new(Streak { since: started, latest: started, count: 1, cause }));
            return true;
        };
        streak.since = streak.since.min(started);
        streak.latest = streak.latest.max(started);
        streak.count = streak.count.saturating_add((heard > streak.since + CONTACT_MARGIN).into());
        streak.cause = cause;
        false
    }

    /// The streak, if it has at least two failures.
    pub fn confirmed(&self) -> Option<&Streak> {
        self.streak.as_deref().filter(|streak| streak.count >= 2)
    }
}
