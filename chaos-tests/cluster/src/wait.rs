//! Waits for a condition, with a deadline.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::anyhow;

const PAUSE: Duration = Duration::from_millis(200);
const SHORT_PAUSE: Duration = Duration::from_millis(2);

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

/// Returns [`not_yet`] unless the condition holds.
pub fn expect<S: Into<String>>(holds: bool, seen: impl FnOnce() -> S) -> anyhow::Result<()> {
    if holds { Ok(()) } else { not_yet(seen()) }
}

/// Repeats an attempt while it returns [`not_yet`]. Any other error ends the wait at once.
pub fn until<T>(within: Duration, attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    repeat(within, PAUSE, attempt)
}

/// The same for an asynchronous attempt.
pub async fn until_async<T>(
    within: Duration,
    attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    repeat_async(within, PAUSE, attempt).await
}

/// Like [`until`], with hardly a pause, for a state that soon passes.
pub fn closely<T>(
    within: Duration,
    attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    repeat(within, SHORT_PAUSE, attempt)
}

/// The same for an asynchronous attempt.
pub async fn closely_async<T>(
    within: Duration,
    attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    repeat_async(within, SHORT_PAUSE, attempt).await
}

/// Repeats an attempt until it succeeds.
pub fn for_success<T>(
    within: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    until(within, || attempt().or_else(|error| not_yet(format!("{error:#}"))))
}

fn repeat<T>(
    within: Duration,
    pause: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match outcome(attempt(), begun, within) {
            Some(result) => return result,
            None => std::thread::sleep(pause),
        }
    }
}

async fn repeat_async<T>(
    within: Duration,
    pause: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match outcome(attempt().await, begun, within) {
            Some(result) => return result,
            None => tokio::time::sleep(pause).await,
        }
    }
}

/// How the wait ends after this attempt, or None if it continues.
fn outcome<T>(
    attempt: anyhow::Result<T>,
    begun: Instant,
    within: Duration,
) -> Option<anyhow::Result<T>> {
    match attempt {
        Err(seen) if seen.is::<Pending>() => {
            (begun.elapsed() >= within).then(|| Err(anyhow!("after {within:?}: {seen}")))
        }
        result => Some(result),
    }
}
