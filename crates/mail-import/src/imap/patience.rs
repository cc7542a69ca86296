//! Decides whether a failed command is tried again, and after which pause.

use std::time::Duration;

use crate::imap::error::Cause;

/// The pauses before the retries, in seconds.
const AFTER_DISCONNECTION: [u64; 4] = [0, 0, 1, 2];
const AFTER_TEMPORARY_FAULT: [u64; 6] = [0, 1, 2, 4, 8, 16];
/// The longest pause for a throttling server that suggests none.
const THROTTLING_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Prevents a busy loop if a server suggests a pause of nothing.
const THROTTLING_PAUSE_MIN: Duration = Duration::from_millis(100);

/// The failed attempts at one item.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    failed: usize,
    throttled: u32,
    waited: Duration,
}

impl Attempts {
    /// The pause before the next attempt, or none if there is no next attempt. All pauses together
    /// last at most `patience`.
    pub fn next_pause(&mut self, cause: Cause, patience: Duration) -> Option<Duration> {
        let schedule: &[u64] = match cause {
            Cause::Permanent => return None,
            Cause::Silence => &[0],
            Cause::Disconnection => &AFTER_DISCONNECTION,
            Cause::Temporary => &AFTER_TEMPORARY_FAULT,
            Cause::Throttling(suggested) => {
                self.throttled += 1;
                let doubled = Duration::from_secs(1 << self.throttled.min(6));
                let pause = suggested.unwrap_or(doubled.min(THROTTLING_PAUSE_MAX));
                return self.allow(pause.max(THROTTLING_PAUSE_MIN), patience);
            }
        };
        self.failed += 1;
        self.allow(Duration::from_secs(*schedule.get(self.failed - 1)?), patience)
    }

    fn allow(&mut self, pause: Duration, patience: Duration) -> Option<Duration> {
        self.waited += pause;
        (self.waited <= patience).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(cause: Cause, patience: u64) -> Vec<u64> {
        let mut attempts = Attempts::default();
        let next = || attempts.next_pause(cause, Duration::from_secs(patience));
        std::iter::from_fn(next).map(|pause| pause.as_secs()).collect()
    }

    #[test]
    fn every_series_of_attempts_ends_within_the_patience() {
        assert_eq!(pauses(Cause::Permanent, 600), [0; 0]);
        assert_eq!(pauses(Cause::Disconnection, 0), [0, 0]);
        assert_eq!(pauses(Cause::Temporary, 600), AFTER_TEMPORARY_FAULT);
        assert_eq!(pauses(Cause::Throttling(None), 200), [2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(pauses(Cause::Throttling(Some(Duration::from_secs(300))), 600), [300, 300]);
        assert_eq!(pauses(Cause::Throttling(Some(Duration::ZERO)), 1).len(), 10);
    }
}
