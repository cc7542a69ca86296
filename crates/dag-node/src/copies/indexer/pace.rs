//! Keeps the indexer out of the way of deliveries.

use std::time::Duration;

use tokio::time::Instant;

/// The shortest time over which the rate of writes is measured.
pub(super) const WINDOW: Duration = Duration::from_millis(500);
/// A node that stores at least this many emails per second is in a burst.
const BURST_RATE: f64 = 100.0;
/// A burst that lasts longer is the normal load, and the index has to keep up with it.
const POSTPONEMENT: Duration = Duration::from_secs(300);

/// How much the indexer may work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Allowance {
    Full,
    /// It rests for as long as it has worked.
    Half,
    Nothing,
}

/// The recent rate of writes.
#[derive(Debug)]
pub(super) struct Pace {
    /// When the current window began, and how many emails had been written by then.
    window: (Instant, u64),
    burst_since: Option<Instant>,
}

impl Pace {
    pub fn new(now: Instant, written: u64) -> Self {
        Self { window: (now, written), burst_since: None }
    }

    pub fn allowance(&mut self, now: Instant, written: u64) -> Allowance {
        let elapsed = now - self.window.0;
        if elapsed >= WINDOW {
            let rate = (written - self.window.1) as f64 / elapsed.as_secs_f64();
            self.burst_since = (rate >= BURST_RATE).then(|| self.burst_since.unwrap_or(now));
            self.window = (now, written);
        }
        match self.burst_since {
            None => Allowance::Full,
            Some(since) if now - since < POSTPONEMENT => Allowance::Nothing,
            Some(_) => Allowance::Half,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_postpones_the_work_but_not_for_ever() {
        let start = Instant::now();
        let mut pace = Pace::new(start, 0);
        let mut after =
            |seconds, written| pace.allowance(start + Duration::from_secs(seconds), written);
        assert_eq!(after(1, 99), Allowance::Full);
        assert_eq!(after(2, 1_000), Allowance::Nothing);
        assert_eq!(after(301, 301_000), Allowance::Nothing);
        assert_eq!(after(302, 302_000), Allowance::Half);
        assert_eq!(after(303, 302_010), Allowance::Full);
    }
}
