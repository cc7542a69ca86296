//! The erasures of one node: which of them are asked for now, and when waiting for them is pointless.

use std::time::{Duration, Instant};

use dag_api::admin::v1::{EraseCopyResponse, ErasurePhase};
use serde::Serialize;

/// A node erases one copy at a time. A few more are queued, so that one copy that lags does not hold up the others.
const WINDOW: usize = 4;
/// How long a request gets to start on a node that has already stalled.
const GRACE: Duration = Duration::from_secs(2);

/// What became of an erasure on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// The node would erase it.
    Planned,
    /// The content is in none of the node's files, apart from snapshots.
    Done,
    /// It did not start within the timeout.
    Waiting,
    /// The node did not respond.
    Unreachable,
    /// The node has failed, or has rejected the request.
    Failed,
}

/// The result for one database on one node.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub state: State,
    /// The node's last response. If there was none, only its `detail` is set.
    pub response: EraseCopyResponse,
}

impl Outcome {
    /// The outcome of a call that has failed.
    pub fn without_response(state: State, detail: impl Into<String>) -> Self {
        Self { state, response: EraseCopyResponse { detail: detail.into(), ..Default::default() } }
    }
}

/// An erasure that has been asked for and has not ended.
struct Request {
    target: usize,
    begun: Instant,
    last: Option<EraseCopyResponse>,
}

/// See the module. Targets are identified by their position.
pub struct Queue {
    outcomes: Vec<Option<Outcome>>,
    open: Vec<Request>,
    /// The first target that has not been asked for.
    next: usize,
    patience: Duration,
    progress_at: Instant,
    /// The database of the erasure that the node was already running when it was found to be stalled.
    awaited: Option<u64>,
}

impl Queue {
    /// `patience` limits the time in which the node makes no progress.
    pub fn new(targets: usize, patience: Duration, now: Instant) -> Self {
        let (outcomes, open) = (vec![None; targets], Vec::new());
        Self { outcomes, open, next: 0, patience, progress_at: now, awaited: None }
    }

    /// The targets to ask for now. Empty once all have ended.
    pub fn window(&mut self, now: Instant) -> Vec<usize> {
        while self.open.len() < WINDOW && self.next < self.outcomes.len() {
            self.open.push(Request { target: self.next, begun: now, last: None });
            self.next += 1;
        }
        self.open.iter().map(|request| request.target).collect()
    }

    /// How many targets have ended.
    pub fn finished(&self) -> usize {
        self.next - self.open.len()
    }

    /// Records a response to a request that is no plan.
    pub fn note(&mut self, target: usize, response: EraseCopyResponse, now: Instant) {
        let Some(request) = self.open.iter_mut().find(|it| it.target == target) else { return };
        let phase = response.phase();
        // The node limits the time of a running erasure itself.
        let is_running = matches!(phase, ErasurePhase::Log | ErasurePhase::State);
        let has_changed = request.last.as_ref().is_some_and(|last| last.detail != response.detail);
        match phase {
            ErasurePhase::Done => self.end(target, Outcome { state: State::Done, response }),
            ErasurePhase::Failed => self.end(target, Outcome { state: State::Failed, response }),
            _ => request.last = Some(response),
        }
        if is_running || has_changed || self.outcomes[target].is_some() {
            (self.progress_at, self.awaited) = (now, None);
        }
    }

    /// Records the result for a target.
    pub fn end(&mut self, target: usize, outcome: Outcome) {
        self.open.retain(|request| request.target != target);
        self.outcomes[target] = Some(outcome);
    }

    /// Whether the node has only been waiting, and for the same things, for the whole timeout.
    pub fn is_stalled(&self, now: Instant) -> bool {
        self.open.iter().any(|request| self.has_expired(request, now))
    }

    fn has_expired(&self, request: &Request, now: Instant) -> bool {
        now >= self.progress_at + self.patience && now >= request.begun + GRACE.min(self.patience)
    }

    /// Stops waiting for the stalled targets, unless the node is busy. `running` is the database that it is erasing
    /// on its own schedule or for another caller. Only one such erasure is waited for.
    pub fn resolve_stall(&mut self, running: Option<u64>, now: Instant) {
        if running.is_some_and(|database| *self.awaited.get_or_insert(database) == database) {
            self.progress_at = now;
            return;
        }
        let expired = self.open.iter().filter(|request| self.has_expired(request, now));
        let expired: Vec<_> =
            expired.map(|it| (it.target, it.last.clone().unwrap_or_default())).collect();
        for (target, response) in expired {
            self.end(target, Outcome { state: State::Waiting, response });
        }
    }

    /// All outcomes. The targets that have not ended get `rest`.
    pub fn close(self, rest: &Outcome) -> Vec<Outcome> {
        self.outcomes.into_iter().map(|it| it.unwrap_or_else(|| rest.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use ErasurePhase::{Done, Waiting};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn response(phase: ErasurePhase, detail: &str) -> EraseCopyResponse {
        EraseCopyResponse { phase: phase.into(), detail: detail.into(), ..Default::default() }
    }

    fn states(queue: Queue) -> Vec<State> {
        let outcomes = queue.close(&Outcome::without_response(State::Unreachable, ""));
        outcomes.iter().map(|outcome| outcome.state).collect()
    }

    #[test]
    fn only_a_few_of_500_databases_are_requested_at_a_time() {
        let now = Instant::now();
        let mut queue = Queue::new(500, PATIENCE, now);
        assert_eq!(queue.window(now), [0, 1, 2, 3]);
        queue.note(1, response(Done, ""), now);
        queue.note(2, response(ErasurePhase::Failed, "no space"), now);
        assert_eq!((queue.finished(), queue.window(now)), (2, vec![0, 3, 4, 5]));
        assert_eq!(states(queue)[..3], [State::Unreachable, State::Done, State::Failed]);
    }

    #[test]
    fn a_copy_may_wait_for_hours_behind_one_that_is_being_erased() {
        let mut now = Instant::now();
        let mut queue = Queue::new(2, PATIENCE, now);
        queue.window(now);
        for _ in 0..1_000 {
            now += PATIENCE;
            queue.note(0, response(ErasurePhase::State, ""), now);
            queue.note(1, response(Waiting, "queued"), now);
            assert!(!queue.is_stalled(now));
        }
    }

    #[test]
    fn waiting_for_the_same_thing_ends_and_costs_the_timeout_only_once() {
        let mut now = Instant::now();
        let mut queue = Queue::new(WINDOW + 1, PATIENCE, now);
        for (detail, is_stalled) in [("at 1", false), ("at 2", false), ("at 2", true)] {
            for target in queue.window(now) {
                queue.note(target, response(Waiting, detail), now);
            }
            assert_eq!(queue.is_stalled(now), is_stalled, "{detail}");
            now += PATIENCE;
        }
        queue.resolve_stall(None, now);
        assert_eq!(queue.window(now), [WINDOW]);
        queue.note(WINDOW, response(Waiting, "at 2"), now);
        assert!(!queue.is_stalled(now) && queue.is_stalled(now + GRACE));
        queue.resolve_stall(None, now + GRACE);
        assert_eq!(states(queue), [State::Waiting; WINDOW + 1]);
    }

    #[test]
    fn one_scheduled_erasure_is_waited_for_but_not_an_endless_series() {
        let mut now = Instant::now();
        let mut queue = Queue::new(1, PATIENCE, now);
        queue.window(now);
        for (running, finished) in [(17, 0), (17, 0), (18, 1)] {
            now += PATIENCE;
            assert!(queue.is_stalled(now));
            queue.resolve_stall(Some(running), now);
            assert_eq!(queue.finished(), finished);
        }
    }
}
