//! A semaphore that serves its keys in turn, so that a flood under one key does not hold up the others.
//!
//! Each request has a key and a weight. The requests of one key start in their order of arrival, and the keys take
//! turns with one request each. A key that has reached its own limit is passed over. A request that lacks room in the
//! total keeps its turn, so light requests cannot starve a heavy one. A request that is heavier than a limit starts
//! when nothing else counts against that limit.
//!
//! The order depends only on the order of the calls. The queue has no clock and no bound on its length: a caller
//! limits its wait by dropping the future.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;

/// The queue. Its clones share one state.
#[derive(Debug, Clone)]
pub struct FairQueue<K>(Arc<Mutex<State<K>>>);

/// A request's share of the limits, which is returned when the permit is dropped.
#[derive(Debug)]
#[must_use = "dropping the permit returns its share"]
pub struct Permit<K: Ord + Clone> {
    queue: FairQueue<K>,
    key: K,
    ticket: u64,
    weight: u64,
}

#[derive(Debug)]
struct State<K> {
    limit: u64,
    key_limit: u64,
    in_use: u64,
    /// Numbers both the tickets and the turns.
    counter: u64,
    lines: BTreeMap<K, Line>,
    /// The keys whose first request waits only for room in the total.
    turns: BTreeMap<u64, K>,
}

/// The requests of one key.
#[derive(Debug, Default)]
struct Line {
    in_use: u64,
    waiters: BTreeMap<u64, Waiter>,
    turn: Option<u64>,
}

#[derive(Debug)]
struct Waiter {
    weight: u64,
    start: oneshot::Sender<()>,
}

impl<K: Ord + Clone> FairQueue<K> {
    /// Creates a queue whose permits weigh at most `limit` in total, and `key_limit` for each key.
    pub fn new(limit: u64, key_limit: u64) -> Self {
        let (lines, turns) = (BTreeMap::new(), BTreeMap::new());
        let state = State { limit, key_limit, in_use: 0, counter: 0, lines, turns };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Waits for the key's turn and for room. Dropping the future gives up its place. A weight of 0 counts as 1.
    pub async fn acquire(&self, key: K, weight: u64) -> Permit<K> {
        let (permit, started) = self.enqueue(key, weight);
        started.await.expect("a waiter is removed only by its start or by its own permit");
        permit
    }

    /// Returns a permit if that takes no waiting.
    pub fn try_acquire(&self, key: K, weight: u64) -> Option<Permit<K>> {
        let (permit, mut started) = self.enqueue(key, weight);
        started.try_recv().is_ok().then_some(permit)
    }

    /// Changes the total limit. Existing permits stay valid.
    pub fn set_limit(&self, limit: u64) {
        let mut state = self.state();
        state.limit = limit;
        state.start_waiters();
    }

    /// The total limit.
    pub fn limit(&self) -> u64 {
        self.state().limit
    }

    /// The weight of all permits.
    pub fn in_use(&self) -> u64 {
        self.state().in_use
    }

    /// The number of waiting requests with this key.
    pub fn waiting_for(&self, key: &K) -> usize {
        self.state().lines.get(key).map_or(0, |line| line.waiters.len())
    }

    /// The permit exists from the start, so that one destructor covers a cancellation at any moment.
    fn enqueue(&self, key: K, weight: u64) -> (Permit<K>, oneshot::Receiver<()>) {
        let (weight, (start, started)) = (weight.max(1), oneshot::channel());
        let mut state = self.state();
        state.counter += 1;
        let ticket = state.counter;
        let line = state.lines.entry(key.clone()).or_default();
        line.waiters.insert(ticket, Waiter { weight, start });
        state.update_turn(&key);
        state.start_waiters();
        (Permit { queue: self.clone(), key, ticket, weight }, started)
    }

    fn state(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl<K: Ord + Clone> State<K> {
    /// Gives the key a turn exactly if its own limit lets its first request start, and forgets an unused key.
    fn update_turn(&mut self, key: &K) {
        let line = self.lines.get_mut(key).expect(HAS_LINE);
        let first = line.waiters.values().next();
        let is_ready = first.is_some_and(|it| fits(line.in_use, it.weight, self.key_limit));
        if is_ready && line.turn.is_none() {
            self.counter += 1;
            line.turn = Some(self.counter);
            self.turns.insert(self.counter, key.clone());
        } else if !is_ready && let Some(turn) = line.turn.take() {
            self.turns.remove(&turn);
        }
        if line.in_use == 0 && line.waiters.is_empty() {
            self.lines.remove(key);
        }
    }

    fn start_waiters(&mut self) {
        while let Some(turn) = self.turns.first_entry() {
            let line = self.lines.get_mut(turn.get()).expect(HAS_LINE);
            let first = line.waiters.first_entry().expect("a key with a turn has a waiter");
            if !fits(self.in_use, first.get().weight, self.limit) {
                return;
            }
            let (key, waiter) = (turn.remove(), first.remove());
            line.turn = None;
            line.in_use += waiter.weight;
            self.in_use += waiter.weight;
            // If the receiver is gone, its permit is about to be dropped and returns the share.
            let _ = waiter.start.send(());
            self.update_turn(&key);
        }
    }
}

impl<K: Ord + Clone> Drop for Permit<K> {
    fn drop(&mut self) {
        let state = &mut *self.queue.state();
        let line = state.lines.get_mut(&self.key).expect(HAS_LINE);
        if line.waiters.remove(&self.ticket).is_none() {
            line.in_use -= self.weight;
            state.in_use -= self.weight;
        }
        state.update_turn(&self.key);
        state.start_waiters();
    }
}

const HAS_LINE: &str = "a key has a line while it has a permit or a waiter";

fn fits(in_use: u64, weight: u64, limit: u64) -> bool {
    in_use == 0 || weight <= limit.saturating_sub(in_use)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    type Request<'a> = Pin<Box<dyn Future<Output = Permit<char>> + 'a>>;

    fn poll(request: &mut Request<'_>) -> Option<Permit<char>> {
        match request.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    fn waiting(queue: &FairQueue<char>, key: char, weight: u64) -> Request<'_> {
        let mut request: Request<'_> = Box::pin(queue.acquire(key, weight));
        assert!(poll(&mut request).is_none(), "{key} did not wait");
        request
    }

    #[test]
    fn keys_take_turns_and_each_keeps_its_order() {
        let queue = FairQueue::new(1, 1);
        let first = queue.try_acquire('x', 1);
        let mut requests: Vec<_> = "aaabbc".chars().map(|key| waiting(&queue, key, 1)).collect();
        assert_eq!(queue.waiting_for(&'b'), 2);
        drop(first);
        for next in [0, 3, 5, 1, 4, 2] {
            assert_eq!(queue.in_use(), 1);
            assert!(poll(&mut requests[next]).is_some(), "request {next} did not start");
        }
    }

    #[test]
    fn a_key_at_its_limit_is_passed_over() {
        let queue = FairQueue::new(10, 2);
        let held = queue.try_acquire('a', 2);
        let mut next = waiting(&queue, 'a', 1);
        assert!(queue.try_acquire('b', 2).is_some());
        drop(held);
        assert!(poll(&mut next).is_some());
    }

    #[test]
    fn a_request_above_the_limits_keeps_its_turn_and_runs_alone() {
        let queue = FairQueue::new(4, 4);
        let held = queue.try_acquire('a', 1);
        let mut heavy = waiting(&queue, 'b', u64::MAX);
        let mut light = waiting(&queue, 'c', 1);
        drop(held);
        assert!(poll(&mut light).is_none());
        assert!(poll(&mut heavy).is_some());
        assert!(poll(&mut light).is_some());
    }

    #[test]
    fn a_cancellation_before_or_after_the_start_leaves_nothing_behind() {
        let queue = FairQueue::new(2, 2);
        let held = queue.try_acquire('a', 1);
        let (heavy, light) = (waiting(&queue, 'b', 2), waiting(&queue, 'c', 1));
        drop(heavy);
        assert_eq!(queue.in_use(), 2);
        drop((light, held));
        let state = queue.state();
        assert_eq!(state.in_use, 0);
        assert!(state.lines.is_empty() && state.turns.is_empty());
    }

    #[test]
    fn a_new_limit_applies_to_those_who_wait() {
        let queue = FairQueue::new(1, 9);
        let _held = queue.try_acquire('a', 1);
        let mut next = waiting(&queue, 'a', 1);
        queue.set_limit(2);
        assert!(poll(&mut next).is_some());
        queue.set_limit(1);
        assert!(queue.try_acquire('b', 1).is_none());
    }
}
