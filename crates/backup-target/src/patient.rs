//! A target that outlasts throttling and outages, for commands that cannot simply try again in their next round.

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use tokio::time::{Instant, sleep, timeout};

use crate::{Error, ErrorKind, Operation, Reply, Retention, Target, Version, VersionId};

/// The pause after a failure doubles from the first to the last of these.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LAST_PAUSE: Duration = Duration::from_secs(8);
/// The time between two reports, and the time without any response after which a call is reported.
const REPORTS: Duration = Duration::from_secs(10);

/// What a call is waiting for.
#[derive(Debug, Clone, Copy)]
pub enum Wait<'a> {
    /// The call has failed, and is repeated for this much longer.
    Retry(&'a Error, Duration),
    /// The target has not finished the call after this long.
    Response(Duration),
}

#[derive(Default)]
struct State {
    succeeded: Option<Instant>,
    /// The first failure since the last success.
    failing_since: Option<Instant>,
    reported: Option<Instant>,
}

/// Repeats each call that fails for a transient reason. Dropping a call ends its waiting.
pub struct Patient {
    target: Arc<dyn Target>,
    limit: Duration,
    report: Box<dyn Fn(Wait<'_>) + Send + Sync>,
    state: Mutex<State>,
}

impl fmt::Debug for Patient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.target.fmt(f)
    }
}

impl Patient {
    /// A call gives up when it has failed for `limit`, or when all calls have. `report` is called at most every ten
    /// seconds, however many calls are waiting.
    pub fn new(
        target: Arc<dyn Target>,
        limit: Duration,
        report: impl Fn(Wait<'_>) + Send + Sync + 'static,
    ) -> Self {
        Self { target, limit, report: Box::new(report), state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, wait: Wait<'_>) {
        let mut state = self.state();
        if state.reported.is_none_or(|last| last.elapsed() >= REPORTS) {
            state.reported = Some(Instant::now());
            drop(state);
            (self.report)(wait);
        }
    }

    fn insist<'a, T: Send + 'a>(
        &'a self,
        call: impl Fn() -> Reply<'a, T> + Send + 'a,
    ) -> Reply<'a, T> {
        Box::pin(async move {
            let (mut first_failure, mut pause) = (None, FIRST_PAUSE);
            loop {
                let error = match self.watch(call()).await {
                    Err(error) if may_pass(&error) => error,
                    result => {
                        let mut state = self.state();
                        (state.succeeded, state.failing_since) = (Some(Instant::now()), None);
                        return result;
                    }
                };
                let own = *first_failure.get_or_insert_with(Instant::now);
                let all = *self.state().failing_since.get_or_insert(own);
                let left = self.limit.saturating_sub(own.min(all).elapsed());
                if left.is_zero() {
                    return Err(error);
                }
                self.report(Wait::Retry(&error, left));
                sleep(jittered(pause).min(left)).await;
                pause = LAST_PAUSE.min(2 * pause);
            }
        })
    }

    async fn watch<T>(&self, mut reply: Reply<'_, T>) -> Result<T, Error> {
        let started = Instant::now();
        loop {
            if let Ok(result) = timeout(REPORTS, &mut reply).await {
                return result;
            }
            let succeeded = self.state().succeeded;
            if succeeded.is_none_or(|last| last.elapsed() >= REPORTS) {
                self.report(Wait::Response(started.elapsed()));
            }
        }
    }
}

/// A target that has no room for an object stays full until somebody acts.
fn may_pass(error: &Error) -> bool {
    error.kind.is_transient() && (error.kind, error.operation) != (ErrorKind::Full, Operation::Put)
}

/// Between half of the pause and all of it, so that calls which failed together do not return together.
fn jittered(pause: Duration) -> Duration {
    pause / 2 + pause / 2_000 * (RandomState::new().hash_one(0) % 1_000) as u32
}

impl Target for Patient {
    fn location(&self) -> &str {
        self.target.location()
    }

    fn without_waiting(&self) -> Option<&dyn Target> {
        Some(&*self.target)
    }

    fn can_lock(&self) -> bool {
        self.target.can_lock()
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.insist(move || self.target.put(name, content.clone()))
    }

    fn get<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        range: Option<Range<u64>>,
    ) -> Reply<'a, Bytes> {
        self.insist(move || self.target.get(name, version, range.clone()))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> Reply<'a, Vec<Version>> {
        self.insist(move || self.target.list(prefix, after))
    }

    fn delete<'a>(&'a self, name: &'a str, version: &'a VersionId) -> Reply<'a, ()> {
        self.insist(move || self.target.delete(name, version))
    }

    fn retention<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
    ) -> Reply<'a, Option<Retention>> {
        self.insist(move || self.target.retention(name, version))
    }

    fn retain<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        until: Timestamp,
    ) -> Reply<'a, ()> {
        self.insist(move || self.target.retain(name, version, until))
    }

    fn now(&self) -> Reply<'_, Timestamp> {
        self.insist(move || self.target.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Fault, Memory};

    const LIMIT: Duration = Duration::from_secs(120);

    fn patient(memory: &Memory) -> (Patient, Arc<Mutex<Vec<String>>>) {
        let reports = Arc::new(Mutex::new(Vec::new()));
        let list = reports.clone();
        let report = move |wait: Wait<'_>| list.lock().unwrap().push(format!("{wait:?}"));
        (Patient::new(Arc::new(memory.clone()), LIMIT, report), reports)
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_within_the_limit_is_reported_and_outlasted() {
        let (memory, end) = (Memory::new(), Instant::now() + LIMIT / 2);
        memory.inject(move |_, _| {
            (Instant::now() < end).then_some(Fault::Fail(ErrorKind::Unavailable))
        });
        let (target, reports) = patient(&memory);
        let calls = (0..64).map(|_| target.list("", None));
        assert!(futures::future::join_all(calls).await.iter().all(Result::is_ok));
        assert!((2..=6).contains(&reports.lock().unwrap().len()), "{reports:?}");

        memory.inject(|_, _| Some(Fault::Delay(LIMIT)));
        target.list("", None).await.unwrap();
        assert!(reports.lock().unwrap().last().unwrap().starts_with("Response"), "{reports:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_outage_is_waited_for_once_and_a_refusal_never() {
        let (memory, started) = (Memory::new(), Instant::now());
        let (target, _) = patient(&memory);
        for kind in [ErrorKind::Denied, ErrorKind::Full] {
            memory.inject(move |_, _| Some(Fault::Fail(kind)));
            assert_eq!(target.put("config", Bytes::new()).await.unwrap_err().kind, kind);
        }
        assert_eq!(started.elapsed(), Duration::ZERO);
        memory.inject(|_, _| Some(Fault::Fail(ErrorKind::TimedOut)));
        for _ in 0..3 {
            assert_eq!(target.list("", None).await.unwrap_err().kind, ErrorKind::TimedOut);
        }
        assert!((LIMIT..LIMIT + FIRST_PAUSE).contains(&started.elapsed()));
    }
}
