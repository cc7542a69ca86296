//! How long a command may take.
//!
//! A short command has one deadline for all of its calls. Any other command may run as long as it makes progress,
//! so each of its steps gets the whole time.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How long a command keeps trying where `--timeout` says nothing.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// How long a call may run past the deadline, so that the last attempt can still bring an answer.
pub const GRACE: Duration = Duration::from_millis(500);

/// See the module.
#[derive(Debug, Clone)]
pub struct Deadline {
    timeout: Option<Duration>,
    /// The time where no timeout was given. All clones share it.
    default: Arc<Mutex<Duration>>,
    /// When the time began to run. `None` if it begins again with each step.
    begun: Option<Instant>,
}

impl Default for Deadline {
    fn default() -> Self {
        Self::per_step(None)
    }
}

impl Deadline {
    /// One deadline for everything, counted from now.
    pub fn overall(timeout: Option<Duration>) -> Self {
        Self { begun: Some(Instant::now()), ..Self::per_step(timeout) }
    }

    /// A limit on the time without progress.
    pub fn per_step(timeout: Option<Duration>) -> Self {
        Self { timeout, default: Arc::new(Mutex::new(PATIENCE)), begun: None }
    }

    /// Whether progress renews it.
    pub fn is_per_step(&self) -> bool {
        self.begun.is_none()
    }

    /// The timeout, if one was given.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// Raises the time that applies where no timeout was given.
    pub fn raise_default(&self, patience: Duration) {
        let mut default = self.default_span();
        *default = patience.max(*default);
    }

    /// The whole time.
    pub fn span(&self) -> Duration {
        self.timeout.unwrap_or_else(|| *self.default_span())
    }

    /// The time that is left for a step that begins now.
    pub fn left(&self) -> Duration {
        self.left_with(Duration::ZERO)
    }

    /// The same, if the deadline is exceeded by `extra`.
    pub fn left_with(&self, extra: Duration) -> Duration {
        let spent = self.begun.map_or(Duration::ZERO, |begun| begun.elapsed());
        self.span().saturating_add(extra).saturating_sub(spent)
    }

    /// The deadline of the calls of a step that begins now.
    pub fn step(&self) -> Self {
        let begun = self.begun.or(self.timeout.map(|_| Instant::now()));
        Self { begun, ..self.clone() }
    }

    /// How much of `wanted` a call gets. A call that is known to take long is not cut short by the default time
    /// of a step, only by a timeout that was given.
    pub fn allows(&self, wanted: Duration) -> Duration {
        match self.is_per_step() && self.timeout.is_none() {
            true => wanted,
            false => wanted.min(self.left_with(GRACE)),
        }
    }

    fn default_span(&self) -> MutexGuard<'_, Duration> {
        self.default.lock().expect("no panic while held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_overall_deadline_is_not_renewed_by_a_step() {
        let begun = Instant::now().checked_sub(SECOND * 2);
        let over = Deadline { begun, ..Deadline::overall(Some(SECOND)) };
        assert_eq!(over.step().left(), Duration::ZERO);
        assert_eq!(over.allows(HOUR), Duration::ZERO);
        assert_eq!(Deadline::per_step(Some(SECOND)).left(), SECOND);
    }

    #[test]
    fn a_timeout_that_was_given_beats_every_default() {
        let given = Deadline::per_step(Some(SECOND));
        given.raise_default(HOUR);
        assert_eq!((given.left(), given.allows(HOUR)), (SECOND, SECOND + GRACE));
        let default = Deadline::per_step(None);
        assert_eq!((default.left(), default.step().allows(HOUR)), (PATIENCE, HOUR));
        default.step().raise_default(HOUR);
        assert_eq!(default.left(), HOUR);
    }
}
