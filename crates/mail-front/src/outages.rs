//! Keeps a database that is unavailable from holding up the mail for the others.
//!
//! A mail server has only a few connections to the gateway, and a delivery that waits occupies one. Deliveries
//! therefore wait through a failover, but fail immediately once their database has been unavailable for [`LIMIT`].
//!
//! While a request is overdue, a read every second shows whether its database is available, because a slow delivery
//! may just be a large one. The reads continue until an outage is over; an idle database gets none. A database that
//! can be read but stores nothing, as with a full disk, is *stalled*: one delivery at a time keeps waiting for it, and
//! the others get only a brief attempt.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_client::v1::LocateFolderRequest;
use dag_client::v1::locate_folder_request::Folder;
use dag_client::{Client, Error, Place};
use dag_types::probe::NOBODY;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::probe;

/// Longer than an ordinary failover.
const LIMIT: Duration = Duration::from_secs(10);
const OVERDUE: Duration = Duration::from_millis(500);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Enough for a request that can succeed.
const BRIEF: Duration = Duration::from_millis(300);
/// A larger message may need more than [`LIMIT`] on a slow link, so its wait proves nothing.
pub const SMALL_BYTES: usize = 128 << 10;

/// Why a request was not made, or not waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    subject: Subject,
    pub has_interrupted_delivery: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Subject {
    Directory,
    Database(u64),
    /// The directory, or the database that it has chosen for a new mailbox.
    Creation,
}

#[derive(Clone)]
pub struct Outages {
    client: Client,
    monitors: Arc<Mutex<HashMap<Subject, Arc<Monitor>>>>,
    /// Has no probes, and only ever stalls.
    creations: Arc<Monitor>,
    unavailable: Gauge,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Up,
    Stalled,
    Down,
}

/// What is known about one database.
struct Monitor {
    subject: Subject,
    state: watch::Sender<State>,
    last_response: Mutex<Instant>,
    /// The mailbox that probes read, which is the one that was last asked for. The directory has none.
    sample: Mutex<Option<Place>>,
    probe_wanted: Notify,
    /// Held by the delivery that waits for a stalled database.
    trial: Semaphore,
    unavailable: Gauge,
}

impl Outages {
    pub fn new(client: Client, unavailable: Gauge) -> Self {
        let creations = Arc::new(Monitor::new(Subject::Creation, Gauge::default()));
        Self { client, monitors: Arc::default(), creations, unavailable }
    }

    /// Fails if the mailbox's database is down. The mailbox then becomes the sample, or one that stays unavailable would
    /// keep the outage from ending.
    pub fn check(&self, place: Place) -> Result<(), Outage> {
        let monitors = self.monitors();
        let Some(monitor) = monitors.get(&Subject::Database(place.database.0)) else {
            return Ok(());
        };
        monitor.check().inspect_err(|_| {
            if !probe::is_place(place) {
                *monitor.sample() = Some(place);
            }
        })
    }

    /// Waits for a lookup of an address. While the directory is down, known addresses are still found.
    pub async fn look_up<T>(&self, lookup: impl Future<Output = T>) -> Result<T, Outage> {
        self.monitor(None).read(lookup).await
    }

    /// Waits for the creation of a mailbox, whose database is not known yet. After one has run into the limit, only
    /// one at a time waits that long, as for a stalled database.
    pub async fn create<T>(&self, creation: impl Future<Output = T>) -> Result<T, Outage> {
        let outage = Outage { subject: Subject::Creation, has_interrupted_delivery: false };
        let creation = async {
            let result = self.look_up(creation).await;
            let has_response = result.is_ok();
            (result, has_response)
        };
        self.creations.deliver(0, creation).await.unwrap_or(Err(outage))
    }

    /// Waits for a request to the mailbox's database that stores no message.
    pub async fn read<T>(&self, place: Place, read: impl Future<Output = T>) -> Result<T, Outage> {
        let monitor = self.monitor(Some(place));
        monitor.check()?;
        monitor.read(read).await
    }

    /// Waits for a delivery of so many bytes. It also returns whether the database gave a final response.
    pub async fn deliver<T>(
        &self,
        place: Place,
        bytes: usize,
        delivery: impl Future<Output = (T, bool)>,
    ) -> Result<T, Outage> {
        if !probe::is_place(place) {
            return self.monitor(Some(place)).deliver(bytes, delivery).await;
        }
        let subject = Subject::Database(place.database.0);
        // The console's probes start no monitor, but reveal an outage of a database that users' mail has gone to.
        let monitor = self.monitors().get(&subject).cloned();
        let overdue = async {
            match monitor {
                Some(monitor) => monitor.request_probes().await,
                None => std::future::pending().await,
            }
        };
        let result = tokio::select! {
            result = timeout(probe::PATIENCE, delivery) => result,
            never = overdue => match never {},
        };
        result
            .map(|(result, _)| result)
            .map_err(|_| Outage { subject, has_interrupted_delivery: true })
    }

    /// The monitor of a mailbox's database, or of the directory.
    fn monitor(&self, place: Option<Place>) -> Arc<Monitor> {
        let subject = place.map_or(Subject::Directory, |it| Subject::Database(it.database.0));
        let start = || {
            let monitor = Arc::new(Monitor::new(subject, self.unavailable.clone()));
            tokio::spawn(self.clone().run(monitor.clone()));
            monitor
        };
        let monitor = self.monitors().entry(subject).or_insert_with(start).clone();
        *monitor.sample() = place;
        monitor
    }

    async fn run(self, monitor: Arc<Monitor>) {
        monitor.follow(|| self.probe(*monitor.sample())).await;
    }

    /// Waits until the database responds. Returns false if the sample no longer leads to it, because the mailbox was
    /// moved or deleted; the next recipient then provides another one.
    async fn probe(&self, sample: Option<Place>) -> bool {
        loop {
            let (error, is_usable) = match sample {
                None => (self.client.locate(NOBODY).await.err(), true),
                Some(place) => {
                    let request = LocateFolderRequest {
                        mailbox: None,
                        folder: Some(Folder::Path(String::new())),
                    };
                    let error = self.client.locate_folder(place.mailbox, request).await.err();
                    let is_usable = error.is_none()
                        && self
                            .client
                            .locate_cached(place.mailbox)
                            .await
                            .is_ok_and(|it| it == place);
                    (error, is_usable)
                }
            };
            if !matches!(error, Some(Error::TimedOut { .. })) {
                return is_usable;
            }
        }
    }

    fn monitors(&self) -> MutexGuard<'_, HashMap<Subject, Arc<Monitor>>> {
        self.monitors.lock().expect("no panic while held")
    }
}

impl Monitor {
    fn new(subject: Subject, unavailable: Gauge) -> Self {
        Self {
            subject,
            state: watch::Sender::new(State::Up),
            last_response: Mutex::new(Instant::now()),
            sample: Mutex::default(),
            probe_wanted: Notify::new(),
            trial: Semaphore::new(1),
            unavailable,
        }
    }

    /// Probes on request, and for as long as the database is not up.
    async fn follow<F: Future<Output = bool>>(&self, probe: impl Fn() -> F) {
        loop {
            if self.state() == State::Up {
                self.probe_wanted.notified().await;
            }
            // The sample alone may be unavailable, as at the end of its move. Responses to other deliveries therefore
            // count too, and each probe in an outage reads the newest sample.
            let is_usable = tokio::select! {
                biased;
                is_usable = probe() => is_usable,
                () = self.silence() => {
                    self.change(|_| State::Down);
                    continue;
                }
            };
            if self.state() == State::Down {
                *self.last_response() = Instant::now();
            }
            self.change(
                |state| if state == State::Stalled && is_usable { state } else { State::Up },
            );
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Runs beside a request. A database that is responding to other deliveries needs no probe.
    async fn request_probes(&self) -> Infallible {
        loop {
            sleep(OVERDUE).await;
            if self.last_response().elapsed() >= OVERDUE {
                self.probe_wanted.notify_one();
            }
        }
    }

    fn check(&self) -> Result<(), Outage> {
        if self.state() == State::Down { Err(self.outage(false)) } else { Ok(()) }
    }

    async fn read<T>(&self, read: impl Future<Output = T>) -> Result<T, Outage> {
        tokio::select! {
            biased;
            result = read => Ok(result),
            never = self.request_probes() => match never {},
            () = self.lasting(|state| state != State::Up) => Err(self.outage(false)),
        }
    }

    async fn deliver<T>(
        &self,
        bytes: usize,
        delivery: impl Future<Output = (T, bool)>,
    ) -> Result<T, Outage> {
        self.check()?;
        let is_stalled = self.state() == State::Stalled;
        let trial = is_stalled.then(|| self.trial.try_acquire().ok()).flatten();
        let is_small = bytes <= SMALL_BYTES;
        let outlasts_stall = trial.is_some() || (!is_small && !is_stalled);
        let is_hopeless =
            |state| state == State::Down || (state == State::Stalled && !outlasts_stall);
        tokio::select! {
            biased;
            (result, has_response) = delivery => {
                if has_response {
                    *self.last_response() = Instant::now();
                    self.change(|state| if state == State::Stalled { State::Up } else { state });
                }
                return Ok(result);
            }
            never = self.request_probes() => match never {},
            () = self.lasting(is_hopeless) => {}
            () = self.silence(), if is_small => {
                self.change(|state| if state == State::Up { State::Stalled } else { state });
            }
        }
        Err(self.outage(true))
    }

    /// Returns once the state has met the condition for a brief time.
    async fn lasting(&self, condition: impl Fn(State) -> bool) {
        let mut states = self.state.subscribe();
        loop {
            drop(states.wait_for(|state| condition(*state)).await);
            if timeout(BRIEF, states.wait_for(|state| !condition(*state))).await.is_err() {
                return;
            }
        }
    }

    /// Returns once no delivery has had a response for the limit, counted from now at the earliest.
    async fn silence(&self) {
        let mut since = Instant::now();
        loop {
            sleep_until(since + LIMIT).await;
            let last = *self.last_response();
            if last <= since {
                return;
            }
            since = last;
        }
    }

    fn change(&self, next: impl FnOnce(State) -> State) {
        self.state.send_if_modified(|state| {
            let before = *state;
            *state = next(before);
            match (before, *state) {
                (State::Up, State::Stalled | State::Down) => {
                    self.unavailable.inc();
                    tracing::warn!("{}; deferring its mail without waiting", self.outage(false));
                }
                (State::Stalled | State::Down, State::Up) => {
                    self.unavailable.dec();
                    tracing::info!("{} is available again", self.subject);
                }
                _ => {}
            }
            before != *state
        });
    }

    fn state(&self) -> State {
        *self.state.borrow()
    }

    fn sample(&self) -> MutexGuard<'_, Option<Place>> {
        self.sample.lock().expect("no panic while held")
    }

    fn last_response(&self) -> MutexGuard<'_, Instant> {
        self.last_response.lock().expect("no panic while held")
    }

    fn outage(&self, has_interrupted_delivery: bool) -> Outage {
        Outage { subject: self.subject, has_interrupted_delivery }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory => f.write_str("the mailbox directory"),
            Self::Database(id) => write!(f, "database {id}"),
            Self::Creation => f.write_str("the database for a new mailbox"),
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} has been unavailable for at least {LIMIT:?} (see `dagctl status`)",
            self.subject
        )
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use dag_types::{DatabaseId, MailboxId};

    use super::*;

    /// A monitor whose probes wait while the returned switch is off. The tests run on virtual time.
    fn monitor() -> (Arc<Monitor>, watch::Sender<bool>) {
        let monitor = Arc::new(Monitor::new(Subject::Database(16), Gauge::default()));
        let (is_readable, receiver) = watch::channel(true);
        let probe = move || {
            let mut receiver = receiver.clone();
            async move { receiver.wait_for(|it| *it).await.is_ok() }
        };
        let follower = monitor.clone();
        tokio::spawn(async move { follower.follow(probe).await });
        (monitor, is_readable)
    }

    /// Delivers a message that takes so many seconds, or for ever. Returns the whole seconds that it waited, and
    /// for a failure whether the message may be stored.
    async fn deliver(
        monitor: &Monitor,
        bytes: usize,
        seconds: Option<u64>,
    ) -> (u64, Result<(), bool>) {
        let start = Instant::now();
        let delivery = async {
            match seconds {
                Some(seconds) => sleep(Duration::from_secs(seconds)).await,
                None => pending().await,
            }
            ((), true)
        };
        let result = monitor.deliver(bytes, delivery).await;
        (start.elapsed().as_secs(), result.map_err(|it| it.has_interrupted_delivery))
    }

    #[tokio::test(start_paused = true)]
    async fn deliveries_wait_through_a_failover_but_not_through_an_outage() {
        let (monitor, is_readable) = monitor();
        is_readable.send_replace(false);
        assert_eq!(deliver(&monitor, 1, Some(8)).await, (8, Ok(())));
        // The outage counts from that response, and not from the start of each delivery.
        sleep(Duration::from_secs(8)).await;
        assert_eq!(deliver(&monitor, 1 << 20, None).await, (2, Err(true)));
        assert_eq!(deliver(&monitor, 1, None).await, (0, Err(false)));
        assert_eq!(monitor.unavailable.get(), 1);
        is_readable.send_replace(true);
        sleep(BRIEF).await;
        assert_eq!(deliver(&monitor, 1, Some(1)).await, (1, Ok(())));
        assert_eq!(monitor.unavailable.get(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_database_is_probed_only_while_a_request_is_overdue() {
        let (monitor, probes) =
            (Monitor::new(Subject::Database(16), Gauge::default()), Cell::new(0));
        let probe = || {
            probes.set(probes.get() + 1);
            async { true }
        };
        let requests = async {
            for (seconds, expected) in [(0, 0..=0), (5, 5..=6)] {
                assert_eq!(deliver(&monitor, 1, Some(seconds)).await, (seconds, Ok(())));
                sleep(10 * LIMIT).await;
                assert!(expected.contains(&probes.get()), "{probes:?}");
            }
        };
        tokio::select! {
            () = monitor.follow(probe) => unreachable!("a monitor never ends"),
            () = requests => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_noticed_although_the_overdue_request_was_given_up() {
        let (monitor, is_readable) = monitor();
        is_readable.send_replace(false);
        assert!(timeout(2 * OVERDUE, monitor.read(pending::<()>())).await.is_err());
        sleep(LIMIT).await;
        assert_eq!(deliver(&monitor, 1, None).await, (0, Err(false)));
        assert_eq!(monitor.read(async { "cached" }).await, Ok("cached"));
        assert!(monitor.read(pending::<()>()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_database_that_stores_mail_is_up_although_its_sample_cannot_be_read() {
        let (monitor, is_readable) = monitor();
        is_readable.send_replace(false);
        for _ in 0..10 {
            assert_eq!(deliver(&monitor, 1, Some(3)).await, (3, Ok(())));
        }
    }

    #[tokio::test]
    async fn a_recipient_that_is_deferred_becomes_the_sample() {
        let client = Client::connect(["http://127.0.0.1:1"], Default::default()).unwrap();
        let (outages, (monitor, _is_readable)) =
            (Outages::new(client, Gauge::default()), monitor());
        outages.monitors().insert(monitor.subject, monitor.clone());
        monitor.change(|_| State::Down);
        let place = Place { mailbox: MailboxId([7; 16]), database: DatabaseId(16) };
        assert!(outages.check(place).is_err());
        assert_eq!(*monitor.sample(), Some(place));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_is_no_outage() {
        let (monitor, _is_readable) = monitor();
        assert_eq!(deliver(&monitor, 25 << 20, Some(600)).await, (600, Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_delivery_waits_for_a_database_that_stores_nothing() {
        let (monitor, _is_readable) = monitor();
        assert_eq!(deliver(&monitor, 1, None).await, (10, Err(true)));
        let both = futures::future::join(deliver(&monitor, 1, None), deliver(&monitor, 1, None));
        assert_eq!(both.await, ((10, Err(true)), (0, Err(true))));
        assert_eq!(deliver(&monitor, 1, Some(2)).await, (2, Ok(())));
        assert_eq!(monitor.state(), State::Up);
    }
}
