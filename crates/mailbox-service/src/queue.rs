//! The queue in which the requests of front ends wait before they start, in turn by mailbox.
//!
//! A request needs a *place*, which it keeps until it ends, and then a *slot*, which it keeps for one pass of the
//! scheduler. The places bound what is in progress, and no mailbox or database gets all of them. The slots bound the
//! work that is put in front of Raft's tasks. A request that waits for a majority or a disk has no slot.

use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_node::request::calls::{self, Part};
use dag_types::{DatabaseId, MailboxId};
use fair_queue::{FairQueue, Permit};
use tokio::time::{Instant, timeout};

const WAIT_MAX: Duration = Duration::from_millis(500);
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The size of all waiting requests, each of which counts with [`OVERHEAD_BYTES`] in addition.
const WAITING_BYTES: u64 = 64 << 20;
const OVERHEAD_BYTES: u64 = 8 << 10;
/// There are fewer slots after a pass of the scheduler that took longer.
const LATE: Duration = Duration::from_millis(5);
const SLOTS_MIN: u64 = 8;
const SLOTS_MAX: u64 = 128;
/// A request takes one more slot for each of these.
const SLOT_BYTES: u64 = 16 << 10;

/// The queue of one node.
pub struct RequestQueue {
    waiting: FairQueue<MailboxId>,
    mailbox_places: FairQueue<MailboxId>,
    places: FairQueue<DatabaseId>,
    slots: FairQueue<MailboxId>,
}

/// The place of a request that is in progress.
pub(super) type Ticket = (Permit<MailboxId>, Permit<DatabaseId>);

impl RequestQueue {
    /// Creates a queue that lets so many requests be in progress.
    pub fn new(requests: u32) -> Self {
        let requests = u64::from(requests);
        Self {
            waiting: FairQueue::new(WAITING_BYTES, WAITING_BYTES / 2),
            mailbox_places: FairQueue::new(u64::MAX, (requests / 2).min(1_024)),
            places: FairQueue::new(requests, requests * 3 / 4),
            slots: FairQueue::new(SLOTS_MAX, u64::MAX),
        }
    }

    /// Waits until a request of this size may start.
    pub(super) async fn enter(
        &self,
        database: DatabaseId,
        mailbox: MailboxId,
        bytes: u64,
        deadline: Instant,
    ) -> Result<Ticket, Problem> {
        calls::about(database);
        let waiting = self.waiting.try_acquire(mailbox, bytes + OVERHEAD_BYTES);
        let _waiting = waiting.ok_or_else(|| overloaded("requests"))?;
        let turn = async {
            let own = self.mailbox_places.acquire(mailbox, 1).await;
            let ticket = (own, self.places.acquire(database, 1).await);
            (ticket, self.slots.acquire(mailbox, (1 + bytes / SLOT_BYTES).min(SLOTS_MIN)).await)
        };
        let (ticket, _slot) = wait("requests", deadline, turn).await.map_err(|refusal| {
            // The more are waiting, the longer each stays away, so that refusing them takes little time.
            let crowd = self.mailbox_places.waiting_for(&mailbox).min(500) as u32;
            refusal.retry_after(RETRY_AFTER + crowd * Duration::from_millis(10))
        })?;
        // All requests of one pass see the same limit, so together they change it by one step.
        let (slots, start) = (self.slots.limit(), Instant::now());
        tokio::task::yield_now().await;
        let slots = if start.elapsed() > LATE { slots * 3 / 4 } else { slots + 1 };
        self.slots.set_limit(slots.clamp(SLOTS_MIN, SLOTS_MAX));
        Ok(ticket)
    }
}

/// Waits for a turn, but leaves the request half of its time. `kind` names those that it waits behind.
pub(super) async fn wait<T>(
    kind: &'static str,
    deadline: Instant,
    turn: impl Future<Output = T>,
) -> Result<T, Problem> {
    let limit = WAIT_MAX.min(deadline.saturating_duration_since(Instant::now()) / 2);
    calls::spend(Part::HeldBack, timeout(limit, turn)).await.map_err(|_| overloaded(kind))
}

fn overloaded(kind: &'static str) -> Problem {
    let text = format!("this node has too many {kind} waiting to start this one; try again soon");
    Problem::new(Reason::Overloaded, text).check(kind).retry_after(RETRY_AFTER)
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    async fn enter(queue: &RequestQueue, database: u64, mailbox: u8) -> Result<Ticket, Problem> {
        let deadline = Instant::now() + Duration::from_secs(2);
        queue.enter(DatabaseId(database), MailboxId([mailbox; 16]), 0, deadline).await
    }

    #[tokio::test(start_paused = true)]
    async fn no_mailbox_and_no_database_gets_all_places() {
        let (queue, mut held) = (RequestQueue::new(16), Vec::new());
        for (database, mailbox, started) in [(16, 1, 8), (16, 2, 4), (17, 3, 4), (18, 4, 0)] {
            let start = Instant::now();
            let results = join_all((0..20).map(|_| enter(&queue, database, mailbox))).await;
            assert_eq!((results.iter().flatten().count(), start.elapsed()), (started, WAIT_MAX));
            assert_eq!(results[19].as_ref().unwrap_err().reason, Reason::Overloaded);
            held.push(results);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_have_started_hold_no_slots() {
        let queue = RequestQueue::new(4_096);
        let tickets = join_all((0..1_000).map(|_| enter(&queue, 16, 1))).await;
        assert_eq!((tickets.iter().flatten().count(), queue.slots.in_use()), (1_000, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn the_slots_follow_the_lateness_of_the_scheduler() {
        let queue = RequestQueue::new(16);
        for _ in 0..20 {
            let mut entering = std::pin::pin!(enter(&queue, 16, 1));
            assert!(futures::poll!(&mut entering).is_pending());
            tokio::time::advance(2 * LATE).await;
            drop(entering.await.unwrap());
        }
        assert_eq!(queue.slots.limit(), SLOTS_MIN);
        drop(enter(&queue, 16, 1).await.unwrap());
        assert_eq!(queue.slots.limit(), SLOTS_MIN + 1);
    }
}
