//! A target in memory for tests. It behaves like a versioned bucket, with a clock and faults that the test sets.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;

use crate::error::Cause;
use crate::{ErrorKind, Operation, Reply, Retention, Target, Version, VersionId, name};

const LOCATION: &str = "memory";

/// What happens to a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It fails without an effect.
    Fail(ErrorKind),
    /// It has its effect, and then fails with [`ErrorKind::TimedOut`].
    LoseResponse,
    /// It waits before it has its effect.
    Delay(Duration),
}

type Faults = Box<dyn FnMut(Operation, &str) -> Option<Fault> + Send>;

struct Stored {
    version: Version,
    content: Bytes,
    locked_until: Option<Timestamp>,
}

#[derive(Default)]
struct State {
    /// The versions of each name, oldest first.
    objects: BTreeMap<String, Vec<Stored>>,
    versions: u64,
    lock: Option<Duration>,
    /// `None` follows the machine's clock.
    clock: Option<Timestamp>,
    faults: Option<Faults>,
    calls: BTreeMap<Operation, u64>,
    bytes_read: u64,
}

impl State {
    fn now(&self) -> Timestamp {
        self.clock.unwrap_or_else(Timestamp::now)
    }

    /// Adds a version, or without content a delete marker.
    fn add(&mut self, name: &str, content: Option<Bytes>) {
        self.versions += 1;
        let (received, is_delete_marker) = (self.now(), content.is_none());
        let content = content.unwrap_or_default();
        let version = Version {
            name: name.to_owned(),
            id: VersionId(self.versions.to_string()),
            size: content.len() as u64,
            received,
            is_delete_marker,
        };
        let locked_until = self.lock.filter(|_| !is_delete_marker).map(|lock| received + lock);
        let stored = Stored { version, content, locked_until };
        self.objects.entry(name.to_owned()).or_default().push(stored);
    }

    fn version(&mut self, name: &str, id: &VersionId) -> Result<&mut Stored, Cause> {
        let mut versions = self.objects.get_mut(name).into_iter().flatten();
        versions
            .find(|it| it.version.id == *id && !it.version.is_delete_marker)
            .ok_or_else(|| Cause::new(ErrorKind::NotFound, "it does not exist"))
    }

    fn oldest(&mut self, name: &str) -> Option<&mut Stored> {
        self.objects.get_mut(name)?.iter_mut().find(|it| !it.version.is_delete_marker)
    }
}

/// See the module. Clones share their objects.
#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<State>>);

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Memory")
    }
}

impl Memory {
    /// An empty target without locks. Its clock is the machine's until it is set.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty target that locks every new version for this long.
    pub fn locking(period: Duration) -> Self {
        let it = Self::new();
        it.set_lock(Some(period));
        it
    }

    /// Changes how long new versions are locked.
    pub fn set_lock(&self, period: Option<Duration>) {
        self.state().lock = period;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the clock at this time.
    pub fn set_clock(&self, now: Timestamp) {
        self.state().clock = Some(now);
    }

    /// Moves the clock forward and stops it there.
    pub fn advance(&self, by: Duration) {
        let mut state = self.state();
        state.clock = Some(state.now() + by);
    }

    /// Lets `faults` decide the fate of every later call, given the object's name or the listing's prefix. It must not
    /// call this target.
    pub fn inject(&self, faults: impl FnMut(Operation, &str) -> Option<Fault> + Send + 'static) {
        self.state().faults = Some(Box::new(faults));
    }

    /// Ends the injection of faults.
    pub fn heal(&self) {
        self.state().faults = None;
    }

    /// How many calls of this kind were made, including those that failed.
    pub fn calls(&self, operation: Operation) -> u64 {
        self.state().calls.get(&operation).copied().unwrap_or(0)
    }

    /// How many bytes [`Target::get`] has returned.
    pub fn bytes_read(&self) -> u64 {
        self.state().bytes_read
    }

    /// The names of all objects, sorted.
    pub fn names(&self) -> Vec<String> {
        self.state().objects.keys().cloned().collect()
    }

    /// The content of an object's oldest version.
    pub fn content(&self, name: &str) -> Option<Bytes> {
        self.state().oldest(name).map(|it| it.content.clone())
    }

    /// Replaces the content of an object's oldest version in spite of its lock, as a faulty server would.
    ///
    /// # Panics
    /// If there is no such object.
    pub fn corrupt(&self, name: &str, content: impl Into<Bytes>) {
        let mut state = self.state();
        let stored = state.oldest(name).expect("the object to corrupt exists");
        stored.content = content.into();
        stored.version.size = stored.content.len() as u64;
    }

    /// Removes every version of an object in spite of its lock, as a faulty server would.
    pub fn lose(&self, name: &str) {
        self.state().objects.remove(name);
    }

    /// Adds a delete marker, as an intruder can in spite of a lock.
    pub fn hide(&self, name: &str) {
        self.state().add(name, None);
    }

    fn call<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        name: &'a str,
        effect: impl FnOnce(&mut State) -> Result<T, Cause> + Send + 'a,
    ) -> Reply<'a, T> {
        Box::pin(async move {
            let fault = {
                let mut state = self.state();
                *state.calls.entry(operation).or_default() += 1;
                state.faults.as_mut().and_then(|faults| faults(operation, name))
            };
            if let Some(Fault::Delay(delay)) = fault {
                tokio::time::sleep(delay).await;
            }
            let result = match fault {
                Some(Fault::Fail(kind)) => Err(Cause::new(kind, "a fault was injected")),
                Some(Fault::LoseResponse) => effect(&mut self.state())
                    .and(Err(Cause::new(ErrorKind::TimedOut, "the response was lost"))),
                Some(Fault::Delay(_)) | None => effect(&mut self.state()),
            };
            result.map_err(|cause| cause.of(operation, LOCATION, name))
        })
    }
}

impl Target for Memory {
    fn location(&self) -> &str {
        LOCATION
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.call(Operation::Put, name, move |state| {
            name::check(name)?;
            state.add(name, Some(content));
            Ok(())
        })
    }

    fn get<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        range: Option<Range<u64>>,
    ) -> Reply<'a, Bytes> {
        self.call(Operation::Get, name, move |state| {
            let content = &state.version(name, version)?.content;
            let range = crate::within(range, content.len() as u64);
            let content = content.slice(range.start as usize..range.end as usize);
            state.bytes_read += content.len() as u64;
            Ok(content)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> Reply<'a, Vec<Version>> {
        self.call(Operation::List, prefix, move |state| {
            name::check_prefix(prefix)?;
            let start = prefix.max(after.unwrap_or_default()).to_owned();
            let names = state.objects.range(start..).take_while(|it| it.0.starts_with(prefix));
            let versions = names.filter(|it| Some(it.0.as_str()) != after).flat_map(|it| it.1);
            Ok(versions.map(|it| it.version.clone()).collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str, version: &'a VersionId) -> Reply<'a, ()> {
        self.call(Operation::Delete, name, move |state| {
            let now = state.now();
            let lock = state.version(name, version).ok().and_then(|it| it.locked_until);
            if let Some(until) = lock.filter(|until| *until > now) {
                return Err(Cause::new(ErrorKind::Locked, format!("it is locked until {until}")));
            }
            if let Some(versions) = state.objects.get_mut(name) {
                versions.retain(|it| it.version.id != *version);
                if versions.is_empty() {
                    state.objects.remove(name);
                }
            }
            Ok(())
        })
    }

    fn retention<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
    ) -> Reply<'a, Option<Retention>> {
        self.call(Operation::Retention, name, move |state| {
            let until = state.version(name, version)?.locked_until;
            Ok(until.map(|until| Retention { until, is_compliance: true }))
        })
    }

    fn retain<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        until: Timestamp,
    ) -> Reply<'a, ()> {
        self.call(Operation::Retain, name, move |state| {
            if state.lock.is_none() {
                return Err(Cause::new(ErrorKind::Unsupported, "this target has no locks"));
            }
            let stored = state.version(name, version)?;
            stored.locked_until = stored.locked_until.max(Some(until));
            Ok(())
        })
    }

    fn now(&self) -> Reply<'_, Timestamp> {
        self.call(Operation::Now, "", |state| Ok(state.now()))
    }
}
