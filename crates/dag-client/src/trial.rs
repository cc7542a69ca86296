//! One operation's series of attempts: what is left of its patience, and what it has seen.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_types::Lineage;
use tokio::time::{Instant, sleep};

use crate::error::{Error, Outcome, Stop};
use crate::nodes::Node;
use crate::options::Options;
use crate::queue::{Demand, Queue};

/// The longest wait for a mailbox that is being restored. Mail clients give up on a login after about a minute.
const RESTORE_WAIT: Duration = Duration::from_secs(30);

/// The attempts of a change that may have been executed; [`crate::doubt`] judges them.
#[derive(Clone, Default)]
pub(crate) struct Doubts {
    /// The lineage in which each attempt's node had last responded when it was sent.
    pub(crate) lineages: Vec<Option<Lineage>>,
    /// The nodes that those attempts were sent to.
    pub(crate) receivers: Vec<Node>,
    /// The nodes that responded after such an attempt.
    pub(crate) responders: Vec<Node>,
}

/// What the current attempt asks for.
#[derive(Clone)]
pub(crate) enum Sent {
    Read,
    /// With its node, and the lineage in which that has last responded.
    Change(Node, Option<Lineage>),
}

#[derive(Clone)]
pub(crate) struct Trial {
    options: Options,
    deadline: Instant,
    /// The deadline is the caller's own, which is earlier than the end of the patience.
    has_callers_deadline: bool,
    queue: Option<Queue>,
    pause: Duration,
    /// The span of the last pause for a node that was too busy.
    backoff: Duration,
    maybe_done: bool,
    last: String,
    sent: Sent,
    /// Shared with the clones that serve the recipients of one delivery.
    doubts: Arc<Mutex<Doubts>>,
}

/// What a request needs in order to wait for its turn while it has the trial.
pub(crate) struct Ticket {
    queue: Option<Queue>,
    deadline: Instant,
    patience: Duration,
    outcome: Outcome,
}

impl Ticket {
    pub(crate) async fn run<T>(
        self,
        demand: Demand<'_>,
        request: Pin<&mut impl Future<Output = Result<T, Stop>>>,
    ) -> Result<T, Stop> {
        let Self { queue: Some(queue), deadline, patience, outcome } = self else {
            return request.await;
        };
        queue.run(demand, deadline, request).await.unwrap_or_else(|| {
            let last = "earlier requests were still waiting for the database, which is overloaded \
                        or unavailable (see `dagctl status`)";
            Err(Stop::Failed(Error::TimedOut { patience, outcome, last: last.into() }))
        })
    }
}

impl Trial {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            options: options.clone(),
            deadline: Instant::now() + options.patience,
            has_callers_deadline: false,
            queue: None,
            pause: options.pause_first,
            backoff: options.pause_first,
            maybe_done: false,
            last: "no node was contacted".into(),
            sent: Sent::Read,
            doubts: Arc::default(),
        }
    }

    pub(crate) fn with_queue(self, queue: Option<Queue>) -> Self {
        Self { queue, ..self }
    }

    /// Shortens the patience so that it ends by this time.
    pub(crate) fn with_deadline(mut self, deadline: Option<Instant>) -> Self {
        if let Some(deadline) = deadline.filter(|it| *it < self.deadline) {
            self.options.patience = self.options.patience.saturating_sub(self.deadline - deadline);
            self.deadline = deadline;
            self.has_callers_deadline = true;
        }
        self
    }

    /// Whether the caller's own deadline has passed. A node that has not responded by then may well be healthy.
    pub(crate) fn is_cut_short(&self) -> bool {
        self.has_callers_deadline && Instant::now() >= self.deadline
    }

    pub(crate) fn ticket(&self) -> Ticket {
        let Self { deadline, options: Options { patience, .. }, .. } = *self;
        Ticket { queue: self.queue.clone(), deadline, patience, outcome: self.outcome() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Adds time that does not count against the patience.
    pub(crate) fn extend(&mut self, time: Duration) {
        self.deadline += time;
    }

    /// Where an attempt that begins now ends; `None` when the patience is over.
    pub(crate) fn attempt_until(&self, extra: Duration) -> Option<Instant> {
        let now = Instant::now();
        (now < self.deadline).then(|| self.deadline.min(now + self.options.attempt + extra))
    }

    /// An attempt starts.
    pub(crate) fn sends(&mut self, sent: Sent) {
        self.sent = sent;
    }

    /// A node has given a response that counts, or a final rejection.
    pub(crate) fn answered_by(&self, node: &Node) {
        let mut doubts = self.lock();
        let is_known = doubts.responders.iter().any(|known| known.endpoint == node.endpoint);
        if !doubts.lineages.is_empty() && !is_known {
            doubts.responders.push(node.clone());
        }
    }

    pub(crate) fn doubts(&self) -> Doubts {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Doubts> {
        self.doubts.lock().expect("nobody panics while holding it")
    }

    /// An attempt ended without having been carried out.
    pub(crate) fn not_done(&mut self, why: String) {
        self.last = why;
    }

    /// An attempt may have been carried out.
    pub(crate) fn maybe_done(&mut self, why: String) {
        if let Sent::Change(node, lineage) = &self.sent {
            let mut doubts = self.lock();
            doubts.lineages.push(*lineage);
            if doubts.receivers.iter().all(|known| known.endpoint != node.endpoint) {
                doubts.receivers.push(node.clone());
            }
        }
        self.maybe_done = true;
        self.last = why;
    }

    /// Waits before the next attempt, at least as long as the node asked for.
    pub(crate) async fn pause(&mut self, asked: Option<Duration>) {
        let wait = self.next_pause(asked);
        self.wait(wait).await;
    }

    pub(crate) fn next_pause(&mut self, asked: Option<Duration>) -> Duration {
        let jitter = &self.options.jitter;
        let asked = asked.map_or(Duration::ZERO, |asked| asked + jitter.spread(asked / 4));
        let wait = jitter.spread(self.pause).max(asked);
        self.pause = (self.pause * 2).min(self.options.pause_max);
        wait
    }

    /// The pause for a node that is too busy. It starts at what the node asked for, and doubles each time.
    pub(crate) fn next_backoff(&mut self, asked: Option<Duration>) -> Duration {
        let last = self.backoff.max(asked.unwrap_or_default());
        self.backoff = last.saturating_mul(2).min(self.options.attempt);
        self.next_pause(asked).max(self.options.jitter.spread(self.backoff))
    }

    /// Waits so long, or until the patience is over.
    pub(crate) async fn wait(&self, wait: Duration) {
        let left = self.deadline.saturating_duration_since(Instant::now());
        sleep(wait.min(left)).await;
    }

    /// How it ends when a node refuses for good. A refusal of the caller says nothing of the attempts before it.
    pub(crate) fn refused(&self, problem: Problem) -> Error {
        if !self.maybe_done || !problem.reason.is_about_caller() {
            return problem.into();
        }
        outcome_unknown(problem)
    }

    /// Whether there is time for the pause that a mailbox's restore asks for, and for another attempt after it.
    pub(crate) fn may_await_restore(&self, problem: &Problem) -> bool {
        let unused = self.options.patience.saturating_sub(RESTORE_WAIT);
        Instant::now() + 2 * problem.retry_after.unwrap_or(self.pause) + unused < self.deadline
    }

    /// How it ends when a refusal that will pass is not waited for. It says nothing of the changes sent before it.
    pub(crate) fn gave_up(&self, problem: Problem) -> Error {
        if self.lock().lineages.is_empty() { problem.into() } else { outcome_unknown(problem) }
    }

    fn outcome(&self) -> Outcome {
        if self.maybe_done { Outcome::Unknown } else { Outcome::NotCarriedOut }
    }

    pub(crate) fn timed_out(&self) -> Error {
        let outcome = self.outcome();
        Error::TimedOut { patience: self.options.patience, outcome, last: self.last.clone() }
    }
}

/// The error for a rejection that says nothing about the attempts before it. Its `check` is the rejection's reason.
pub(crate) fn outcome_unknown(problem: Problem) -> Error {
    let message = format!("an earlier attempt may have succeeded; a later one failed: {problem}");
    let rejection = problem.reason.as_str();
    Problem { reason: Reason::OutcomeUnknown, message, ..problem }.check(rejection).into()
}
