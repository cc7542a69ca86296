//! The threads that work for clients, in turn by mailbox. Raft and the applying of entries use none of them.

use std::sync::LazyLock;

use dag_api::{Problem, Reason};
use dag_node::settings::Budget;
use dag_types::MailboxId;
use fair_queue::{FairQueue, Permit};
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use super::cancellation::Cancellation;
use super::queue;

/// Reads rows and bodies, and parses large messages. It has more threads than cores, because reads wait for disks.
pub(super) static READS: LazyLock<Pool> = LazyLock::new(|| {
    let threads = (8 * cores()).clamp(16, 64);
    Pool::new("reads", threads, threads / 4, || {})
});

/// Searches and sorts, at low priority.
pub(super) static SEARCHES: LazyLock<Pool> = LazyLock::new(|| {
    Pool::new("searches", cores(), (cores() / 2).clamp(1, 2), crate::bulk::yield_to_mail)
});

/// Threads, and the queue for them.
pub(super) struct Pool {
    name: &'static str,
    turns: FairQueue<MailboxId>,
    /// Only its blocking threads are used.
    threads: Runtime,
}

/// The right to one thread of a pool.
pub(super) struct Turn(&'static Pool, Permit<MailboxId>);

/// A search holds one message at a time, so the number of searches bounds their memory.
pub fn limit_searches(budget: &Budget) {
    SEARCHES.turns.set_limit((budget.in_flight.0 / budget.message.0).clamp(1, cores()));
}

/// Waits until no thread works, so that the store can be closed.
pub async fn drain() {
    for pool in [&READS, &SEARCHES] {
        drop(pool.turns.acquire(MailboxId::NIL, u64::MAX).await);
    }
}

fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

impl Pool {
    fn new(name: &'static str, count: u64, per_mailbox: u64, prepare: fn()) -> Self {
        let threads = Builder::new_current_thread()
            .max_blocking_threads(count as usize)
            .thread_name(name)
            .on_thread_start(prepare)
            .build()
            .expect("a runtime without drivers needs nothing from the system");
        Self { name, turns: FairQueue::new(count, per_mailbox), threads }
    }

    /// Waits for a thread, for work that would be expensive to request again.
    pub async fn turn(&'static self, mailbox: MailboxId) -> Turn {
        Turn(self, self.turns.acquire(mailbox, 1).await)
    }

    /// Waits for a thread, and fails with `OVERLOADED` if that takes too long.
    pub async fn turn_before(
        &'static self,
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
        let (Self(pool, permit), (cancellation, _cancels_on_drop)) = (self, Cancellation::new());
        let result = pool.threads.spawn_blocking(move || {
            let _permit = permit;
            work(&cancellation)
        });
        let text = "a request's thread finished without a result";
        result.await.map_err(|_| Problem::new(Reason::Internal, text))
    }
}
