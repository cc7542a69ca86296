//! What is counted of each call of a front end: how long it took, where, and why it was refused.
//!
//! ```text
//!  Timed (around the service), a session's messages ──► measure ──┬─► durations by method
//!                                                                 ├─► refusals by database and reason
//!     admit, parse, propose, confirm, read ──► notes of this call ┴─► a line, if it was slow
//! ```
//! Notes of a call lie beside its task, so that nothing is handed through the services for them. Counters are
//! relaxed additions: nothing waits for them, and a scrape may see one a moment before the other.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, RwLock};
use std::task::{Context, Poll};
use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use futures::future::BoxFuture;
use prost::Message as _;
use storage::durations::Durations;
use tokio::time::Instant;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

/// Where the time of a call went, as far as it is told apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// It waited for its turn, or was slowed down because the flusher is behind.
    HeldBack,
    /// The message was read.
    Parse,
    /// From the proposal until it was applied: the log, the disks, the other copies.
    Commit,
    /// A majority was asked whether this copy is still the active one.
    Confirm,
    /// The state was read.
    Read,
}

const PARTS: usize = 5;

/// What is known of a call while it is worked on.
#[derive(Debug, Default)]
struct Notes {
    database: Option<DatabaseId>,
    refused: Option<Reason>,
    is_probe: bool,
    spent: [Duration; PARTS],
}

tokio::task_local! {
    static NOTES: RefCell<Notes>;
}

/// Outside of a call there is nobody to tell.
fn note(change: impl FnOnce(&mut Notes)) {
    let _ = NOTES.try_with(|notes| change(&mut notes.borrow_mut()));
}

/// The call is about this database.
pub fn about(database: DatabaseId) {
    note(|notes| notes.database = Some(database));
}

/// The call is for a probe mailbox, so it is not counted.
pub fn of_probe() {
    note(|notes| notes.is_probe = true);
}

/// The call ends with this.
pub fn refused(problem: &Problem) {
    note(|notes| notes.refused = Some(problem.reason));
}

/// Does a part of a call.
pub async fn spend<T>(part: Part, work: impl Future<Output = T>) -> T {
    let began = Instant::now();
    let done = work.await;
    note(|notes| notes.spent[part as usize] += began.elapsed());
    done
}

/// What is counted of one database on this node.
#[derive(Debug)]
pub struct OfDatabase {
    delivered: AtomicU64,
    expunged: AtomicU64,
    elected: AtomicU64,
    refused: [AtomicU64; Reason::ALL.len()],
}

impl Default for OfDatabase {
    fn default() -> Self {
        let refused = std::array::from_fn(|_| AtomicU64::new(0));
        let zero = AtomicU64::default;
        Self { delivered: zero(), expunged: zero(), elected: zero(), refused }
    }
}

impl OfDatabase {
    /// Deliveries that were acknowledged here, each once.
    pub fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Messages that users expunged here, or deleted with their folder.
    pub fn expunged(&self) -> u64 {
        self.expunged.load(Ordering::Relaxed)
    }

    /// How often this node's copy was elected.
    pub fn elected(&self) -> u64 {
        self.elected.load(Ordering::Relaxed)
    }

    /// How many calls ended with each reason; those that never occurred are left out.
    pub fn refused(&self) -> impl Iterator<Item = (Reason, u64)> {
        let counts = Reason::ALL.iter().zip(&self.refused);
        let counts = counts.map(|(reason, count)| (*reason, count.load(Ordering::Relaxed)));
        counts.filter(|(_, count)| *count > 0)
    }
}

/// A method of the service for front ends.
#[derive(Debug, Default)]
struct Method {
    durations: Durations,
    /// Each message of its stream is a call of its own.
    is_session: bool,
}

/// What is counted on a node.
#[derive(Debug)]
pub struct Calls {
    methods: BTreeMap<String, Method>,
    /// Those that have or had a copy here: a caller may name any number.
    databases: RwLock<HashMap<DatabaseId, Arc<OfDatabase>>>,
    /// All others together.
    elsewhere: OfDatabase,
    /// How long batches of entries took to apply.
    pub applied: Durations,
    /// Deliveries for which a Sieve script has failed.
    pub filter_failures: AtomicU64,
    slow: Slow,
}

impl Calls {
    /// Nothing yet. What takes longer than `slow` gets a line in the log; 0: nothing does.
    pub fn new(slow: Duration) -> Self {
        Self {
            methods: methods(),
            databases: RwLock::default(),
            elsewhere: OfDatabase::default(),
            filter_failures: AtomicU64::new(0),
            applied: Durations::default(),
            slow: Slow::new(slow),
        }
    }

    /// Works on a call of this method.
    pub async fn measure<T>(&self, method: &str, work: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let noted = async {
            let done = work.await;
            (done, NOTES.with(RefCell::take))
        };
        let (done, notes) = NOTES.scope(RefCell::default(), noted).await;
        let took = began.elapsed();
        self.slow.tell(method, took, &notes);
        if notes.is_probe {
            return done;
        }
        if let Some(method) = self.methods.get(method) {
            method.durations.note(took);
        }
        if let Some(reason) = notes.refused {
            self.count_refusal(notes.database, reason);
        }
        done
    }

    /// A message that was not even begun.
    pub fn turned_away(&self, database: DatabaseId, problem: &Problem) {
        self.count_refusal(Some(database), problem.reason);
    }

    fn count_refusal(&self, database: Option<DatabaseId>, reason: Reason) {
        let known = database.and_then(|database| self.known(database));
        let counts = known.as_deref().unwrap_or(&self.elsewhere);
        counts.refused[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// A delivery is acknowledged.
    pub fn delivered(&self, database: DatabaseId) {
        if let Some(known) = self.known(database) {
            known.delivered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A user's deletion of messages is acknowledged.
    pub fn expunged(&self, database: DatabaseId, messages: u64) {
        if let Some(known) = self.known(database) {
            known.expunged.fetch_add(messages, Ordering::Relaxed);
        }
    }

    /// A copy of this node has a place in its group; `elected`: to lead it.
    pub fn placed(&self, database: DatabaseId, elected: bool) {
        let known = self.known(database).unwrap_or_else(|| {
            self.databases.write().expect(UNPOISONED).entry(database).or_default().clone()
        });
        known.elected.fetch_add(u64::from(elected), Ordering::Relaxed);
    }

    /// What was counted of a database that has or had a copy here.
    pub fn known(&self, database: DatabaseId) -> Option<Arc<OfDatabase>> {
        self.databases.read().expect(UNPOISONED).get(&database).cloned()
    }

    /// What was counted of each database that has or had a copy here.
    pub fn databases(&self) -> HashMap<DatabaseId, Arc<OfDatabase>> {
        self.databases.read().expect(UNPOISONED).clone()
    }

    /// What was counted of all others.
    pub fn elsewhere(&self) -> &OfDatabase {
        &self.elsewhere
    }

    /// How long the calls of each method took.
    pub fn durations(&self) -> impl Iterator<Item = (&str, &Durations)> {
        self.methods.iter().map(|(name, method)| (name.as_str(), &method.durations))
    }
}

/// All methods, as the API itself names them.
fn methods() -> BTreeMap<String, Method> {
    static METHODS: LazyLock<Vec<prost_types::MethodDescriptorProto>> = LazyLock::new(|| {
        let files = prost_types::FileDescriptorSet::decode(dag_api::FILE_DESCRIPTOR_SET);
        let services =
            files.expect("the API's own description").file.into_iter().flat_map(|it| it.service);
        let mail = services.filter(|service| service.name() == "MailboxService");
        mail.flat_map(|service| service.method).collect()
    });
    let named = METHODS.iter().map(|method| {
        let is_session = method.client_streaming();
        (method.name().to_owned(), Method { is_session, ..Method::default() })
    });
    named.collect()
}

/// The lines about slow calls: one a second at most, because where one is slow most are.
#[derive(Debug)]
struct Slow {
    /// 0: nothing is slow.
    limit: Duration,
    began: Instant,
    /// The second after the start in which the last line was written, counted from 1.
    told: AtomicU64,
    untold: AtomicU64,
}

impl Slow {
    fn new(limit: Duration) -> Self {
        Self { limit, began: Instant::now(), told: AtomicU64::new(0), untold: AtomicU64::new(0) }
    }

    fn tell(&self, method: &str, took: Duration, notes: &Notes) {
        if self.limit.is_zero() || took < self.limit {
            return;
        }
        let second = self.began.elapsed().as_secs() + 1;
        if self.told.swap(second, Ordering::Relaxed) == second {
            self.untold.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let [held_back_ms, parse_ms, commit_ms, confirm_ms, read_ms] =
            notes.spent.map(|spent| spent.as_millis() as u64);
        tracing::warn!(
            call = method,
            db = notes.database.map(|database| database.0),
            took_ms = took.as_millis() as u64,
            held_back_ms,
            parse_ms,
            commit_ms,
            confirm_ms,
            read_ms,
            reason = notes.refused.map(Reason::as_str),
            untold = self.untold.swap(0, Ordering::Relaxed),
            "a slow call"
        );
    }
}

/// The service for front ends, with its calls measured.
#[derive(Clone)]
pub struct Timed<S> {
    service: S,
    calls: Arc<Calls>,
}

impl<S> Timed<S> {
    /// Measures the calls of this service.
    pub fn new(service: S, calls: Arc<Calls>) -> Self {
        Self { service, calls }
    }
}

impl<S: NamedService> NamedService for Timed<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<http::Request<B>> for Timed<S>
where
    S: Service<http::Request<B>, Error = Infallible>,
    S::Future: Send + 'static,
    S::Response: Send + 'static,
{
    type Response = S::Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<S::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let path = request.uri().path().to_owned();
        let work = self.service.call(request);
        let calls = self.calls.clone();
        Box::pin(async move {
            let name = path.rsplit('/').next().unwrap_or_default();
            match calls.methods.get(name) {
                Some(method) if !method.is_session => calls.measure(name, work).await,
                _ => work.await,
            }
        })
    }
}

const UNPOISONED: &str = "no holder of this lock panics";

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: DatabaseId = DatabaseId(16);

    fn refusals(counts: &OfDatabase) -> Vec<(Reason, u64)> {
        counts.refused().collect()
    }

    #[tokio::test]
    async fn a_refusal_counts_for_its_database_and_one_of_a_stranger_for_none() {
        let calls = Calls::new(Duration::ZERO);
        calls.placed(HERE, true);
        for database in [HERE, HERE, DatabaseId(77)] {
            let refusing = async {
                about(database);
                refused(&Problem::new(Reason::Overloaded, ""));
            };
            calls.measure("DeliverMessage", refusing).await;
        }
        let here = calls.known(HERE).expect("it has a copy here");
        assert_eq!(refusals(&here), [(Reason::Overloaded, 2)]);
        assert_eq!(refusals(calls.elsewhere()), [(Reason::Overloaded, 1)]);
        assert!(calls.known(DatabaseId(77)).is_none());
        let counted = |name| {
            let mut durations = calls.durations();
            durations.find(|(known, _)| *known == name).expect("a method").1.counted().count
        };
        assert_eq!((counted("DeliverMessage"), counted("FetchMessage")), (3, 0));
    }

    #[tokio::test]
    async fn notes_outside_of_a_call_are_nobody_s() {
        about(HERE);
        assert_eq!(spend(Part::Read, async { 7 }).await, 7);
    }

    #[test]
    fn sessions_are_measured_message_by_message() {
        let methods = methods();
        let sessions = methods.iter().filter(|(_, method)| method.is_session);
        let sessions: Vec<&str> = sessions.map(|(name, _)| name.as_str()).collect();
        assert_eq!(sessions, ["AppendMessages", "DeliverMessages", "NotifyMailboxes"]);
        assert!(methods.len() > 30);
    }

    #[test]
    fn of_many_slow_calls_one_a_second_is_told() {
        let slow = Slow::new(Duration::from_millis(10));
        for _ in 0..5 {
            slow.tell("FetchMessage", Duration::from_secs(1), &Notes::default());
        }
        slow.tell("FetchMessage", Duration::from_millis(9), &Notes::default());
        // The five may lie in two seconds.
        assert!((3..=4).contains(&slow.untold.load(Ordering::Relaxed)));
    }
}
