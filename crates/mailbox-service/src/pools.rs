//! The threads that work for clients, in turn by mailbox. Raft and the applying of entries use none of them.

use std::sync::Arc;

use dag_api::{Problem, Reason};
use dag_node::host::{Threads, Work};
use dag_node::node::Node;
use dag_types::MailboxId;
use fair_queue::{FairQueue, Permit};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::cancellation::Cancellation;
use super::queue;

/// Starts work on a thread of the host. The future ends when the work does.
type Start = Arc<dyn Fn(Work) -> BoxFuture<'static, ()> + Send + Sync>;

/// The pools of one node.
pub struct Pools {
    /// Reads rows and bodies, and parses large messages.
    pub reads: Pool,
    /// Searches and sorts, at low priority.
    pub searches: Pool,
}

/// Threads, and the queue for them.
pub struct Pool {
    name: &'static str,
    turns: FairQueue<MailboxId>,
    start: Start,
}

/// The right to one thread of a pool.
pub struct Turn(Start, Permit<MailboxId>);

/// The number of threads that read. There are more than cores, because reads wait for disks.
pub fn read_threads(cores: u64) -> u64 {
    (8 * cores).clamp(16, 64)
}

impl Pools {
    /// Creates the queues for the threads of this node's host.
    pub fn new(node: &Node) -> Self {
        let on = |threads| -> Start {
            let host = node.host.clone();
            Arc::new(move |work| host.blocking(threads, work))
        };
        let (cores, budget) = (node.host.cores(), &node.settings.budget);
        let threads = read_threads(cores);
        let reads = Pool::new("reads", threads, threads / 4, on(Threads::Reads));
        let searches = Pool::new("searches", cores, (cores / 2).clamp(1, 2), on(Threads::Searches));
        // A search holds one message at a time, so the number of searches bounds their memory.
        searches.turns.set_limit((budget.in_flight.0 / budget.message.0).clamp(1, cores));
        Self { reads, searches }
    }

    /// Waits until no thread works, so that the store can be closed.
    pub async fn drain(&self) {
        for pool in [&self.reads, &self.searches] {
            drop(pool.turns.acquire(MailboxId::NIL, u64::MAX).await);
        }
    }
}

impl Pool {
    fn new(name: &'static str, count: u64, per_mailbox: u64, start: Start) -> Self {
        Self { name, turns: FairQueue::new(count, per_mailbox), start }
    }

    /// Creates a pool with one thread of the test's runtime.
    #[cfg(test)]
    pub(crate) fn of_test() -> Self {
        let start: Start =
            Arc::new(|work| Box::pin(async { drop(tokio::task::spawn_blocking(work).await) }));
        Self::new("reads", 1, 1, start)
    }

    /// Waits for a thread, for work that would be expensive to request again.
    pub async fn turn(&self, mailbox: MailboxId) -> Turn {
        Turn(self.start.clone(), self.turns.acquire(mailbox, 1).await)
    }

    /// Waits for a thread, and fails with `OVERLOADED` if that takes too long.
    pub async fn turn_before(
        &self,
        mailbox: MailboxId,
        deadline: Instant,
    ) -> Result<Turn, Problem> {
        queue::wait(self.name, deadline, self.turn(mailbox)).await
    }
}

impl Turn {
    /// Runs `work`. Dropping the future cancels the work and discards its result.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&Cancellation) -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let (Self(start, permit), (cancellation, _cancels_on_drop)) = (self, Cancellation::new());
        let (done, result) = oneshot::channel();
        let working = start(Box::new(move || {
            let _permit = permit;
            drop(done.send(work(&cancellation)));
        }));
        working.await;
        let text = "a request's thread finished without a result";
        result.await.map_err(|_| Problem::new(Reason::Internal, text))
    }
}
