//! Waits for a condition, with a deadline.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::ensure;

const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct Pending(String);

impl fmt::Display for Pending {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// The result with which an attempt asks for another one. `seen` becomes the error if the time is up.
pub fn not_yet<T>(seen: impl Into<String>) -> anyhow::Result<T> {
    Err(anyhow::Error::msg(Pending(seen.into())))
}

/// Repeats an attempt while it returns [`not_yet`]. Any other error ends the wait at once.
pub fn until<T>(
    within: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let end = Instant::now() + within;
    loop {
        match attempt() {
            Err(seen) if seen.is::<Pending>() => {
                ensure!(Instant::now() < end, "after {within:?}: {seen}")
            }
            result => return result,
        }
        std::thread::sleep(PAUSE);
    }
}

/// Repeats an attempt until it succeeds.
pub fn for_success<T>(
    within: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    until(within, || attempt().or_else(|error| not_yet(format!("{error:#}"))))
}
