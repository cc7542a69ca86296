//! How the client yields to a server that asks for fewer requests.
//!
//! A provider may reject a share of the requests however few there are. The first pauses are therefore short, and the
//! number of concurrent requests falls only while most of them are rejected.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::http::Response;
use crate::ErrorKind;
use crate::error::Cause;

/// The bounds of the limit on concurrent requests.
const FEWEST: usize = 4;
const MOST: usize = 128;
/// A request that has waited this long is sent in spite of the limit, so that long transfers cannot hold it up.
const LONGEST_QUEUE: Duration = Duration::from_secs(2);
/// The bounds of the pause after a rejection, which doubles with each one.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// A longer `Retry-After` counts as this long.
const LONGEST_RETRY_AFTER: Duration = Duration::from_secs(300);

#[derive(Debug)]
struct Load {
    running: usize,
    limit: usize,
    /// The end of a `Retry-After` that was too long for its own call.
    closed_until: Option<Instant>,
}

/// What all calls of a client share.
#[derive(Debug)]
pub(super) struct Throttle(watch::Sender<Load>);

/// The permission for one request. It ends with this value.
#[derive(Debug)]
pub(super) struct Turn<'a>(&'a Throttle);

impl Throttle {
    pub fn new() -> Self {
        Self(watch::Sender::new(Load { running: 0, limit: MOST, closed_until: None }))
    }

    /// Waits until a request may be sent. It fails if the server has asked for a pause that lasts beyond `deadline`.
    pub async fn turn(&self, deadline: Instant) -> Result<Turn<'_>, Cause> {
        let closed_until = self.0.borrow().closed_until.filter(|until| *until > Instant::now());
        if let Some(until) = closed_until {
            if until > deadline {
                let seconds = until.duration_since(Instant::now()).as_secs() + 1;
                let detail = format!("the server has asked for a pause that ends in {seconds} s");
                return Err(Cause::new(ErrorKind::Unavailable, detail));
            }
            sleep_until(until).await;
        }
        let (mut changes, latest) = (self.0.subscribe(), Instant::now() + LONGEST_QUEUE);
        let admit = |load: &mut Load| {
            let is_admitted = load.running < load.limit || Instant::now() >= latest;
            load.running += usize::from(is_admitted);
            is_admitted
        };
        while !self.0.send_if_modified(admit) {
            let _ = timeout_at(latest, changes.changed()).await;
        }
        Ok(Turn(self))
    }

    /// Waits after a call was throttled, which had happened to it `earlier` times before. Returns false, without
    /// waiting, if the pause would last beyond `deadline`.
    pub async fn pause(&self, earlier: u32, asked: Option<Duration>, deadline: Instant) -> bool {
        let asked = asked.unwrap_or_default().min(LONGEST_RETRY_AFTER);
        let own = FIRST_PAUSE.saturating_mul(1 << earlier.min(16)).min(LONGEST_PAUSE);
        let (now, pause) = (Instant::now(), asked + jittered(own.max(asked / 4)));
        if now + pause > deadline {
            self.0.send_modify(|load| load.closed_until = load.closed_until.max(Some(now + asked)));
            return false;
        }
        sleep(pause).await;
        true
    }
}

impl Turn<'_> {
    /// Ends the turn of a request to which the server has responded.
    pub fn end(self, is_throttled: bool) {
        self.0.0.send_modify(|load| {
            let limit = if is_throttled { load.limit - 1 } else { load.limit + 1 };
            load.limit = limit.clamp(FEWEST, MOST);
        });
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|load| load.running -= 1);
    }
}

/// A random time between half of this one and all of it, so that concurrent calls do not retry together.
pub(super) fn jittered(pause: Duration) -> Duration {
    let random = RandomState::new().hash_one(()) % 512;
    pause * (512 + random as u32) / 1_024
}

/// The pause that a response asks for, in seconds or as a time by the server's clock.
pub(super) fn retry_after(response: &Response) -> Option<Duration> {
    if let Ok(seconds) = response.header("retry-after")?.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    response.time("retry-after")?.duration_since(response.date()?).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn far() -> Instant {
        Instant::now() + Duration::from_secs(20)
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_falls_only_while_most_requests_are_rejected() {
        let throttle = Throttle::new();
        for (percent, expected) in
            [(30, MOST - 30..=MOST), (100, FEWEST..=FEWEST), (30, MOST - 30..=MOST)]
        {
            for request in 0..1_000 {
                throttle.turn(far()).await.unwrap().end(request % 100 < percent);
            }
            let limit = throttle.0.borrow().limit;
            assert!(expected.contains(&limit), "{limit} at {percent}%");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_beyond_the_limit_waits_for_another_but_not_forever() {
        let throttle = Throttle::new();
        throttle.0.send_modify(|load| load.limit = 1);
        let (started, held) = (Instant::now(), throttle.turn(far()).await.unwrap());
        let release = async move {
            sleep(LONGEST_QUEUE / 2).await;
            drop(held);
        };
        let (_second, ()) = tokio::join!(throttle.turn(far()), release);
        assert_eq!(started.elapsed(), LONGEST_QUEUE / 2);
        throttle.turn(far()).await.unwrap();
        assert_eq!(started.elapsed(), LONGEST_QUEUE / 2 + LONGEST_QUEUE);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_pauses_are_short_and_a_long_retry_after_binds_later_calls() {
        let (throttle, started) = (Throttle::new(), Instant::now());
        for earlier in 0..3 {
            assert!(throttle.pause(earlier, None, far()).await);
        }
        assert!(started.elapsed() < Duration::from_millis(20));

        let (asked, started) = (Duration::from_secs(30), Instant::now());
        assert!(!throttle.pause(0, Some(asked), far()).await);
        assert!(throttle.turn(far()).await.is_err_and(|cause| cause.kind.is_transient()));
        sleep(asked / 2).await;
        throttle.turn(far()).await.unwrap();
        assert!(started.elapsed() >= asked);
    }
}
