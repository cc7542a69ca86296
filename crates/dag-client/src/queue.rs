//! Limits the requests in progress. The others wait before their first attempt, so a flood causes no late responses.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use fair_queue::FairQueue;
use tokio::time::{Instant, timeout_at};

use crate::nodes::Whom;

/// A request stops counting against the total when nothing has succeeded in its database for this long. Otherwise a
/// few databases that are down would hold all of it.
const SILENCE: Duration = Duration::from_secs(2);
const RECIPIENTS_PER_UNIT: usize = 8;
const BYTES_PER_UNIT: usize = 1 << 20;

/// A queue for [`Client::with_queue`](crate::Client::with_queue), in which databases take turns, and so do the
/// mailboxes of each database. Clones share the limits.
#[derive(Clone)]
pub struct Queue(Arc<Lines>);

struct Lines {
    total: FairQueue<Whom>,
    databases: Mutex<HashMap<Whom, Arc<Database>>>,
    database_limit: u64,
    mailbox_limit: u64,
}

struct Database {
    mailboxes: FairQueue<String>,
    last_success: Mutex<Instant>,
}

impl Database {
    fn last_success(&self) -> MutexGuard<'_, Instant> {
        self.last_success.lock().expect("nobody panics while holding it")
    }
}

/// What a request needs a turn for.
pub(crate) struct Demand<'a> {
    pub(crate) whom: Whom,
    pub(crate) mailbox: &'a str,
    pub(crate) recipients: usize,
    pub(crate) bytes: usize,
}

impl Queue {
    /// Allows so many requests in total, for one database and for one mailbox. A request counts once more for each
    /// MiB that it carries, and in a session for every eight recipients. The requests of a database in which nothing
    /// has succeeded for two seconds do not count against the total.
    pub fn new(total_limit: u64, database_limit: u64, mailbox_limit: u64) -> Self {
        let total = FairQueue::new(total_limit, total_limit);
        Self(Arc::new(Lines { total, databases: Mutex::default(), database_limit, mailbox_limit }))
    }

    /// Runs a request in its turn. Returns `None`, without having started it, if the deadline comes first.
    pub(crate) async fn run<T, E>(
        &self,
        demand: Demand<'_>,
        deadline: Instant,
        mut request: Pin<&mut impl Future<Output = Result<T, E>>>,
    ) -> Option<Result<T, E>> {
        let units = 1 + demand.recipients / RECIPIENTS_PER_UNIT + demand.bytes / BYTES_PER_UNIT;
        let weight = self.0.mailbox_limit.min(units as u64);
        let database = self.database(demand.whom);
        let turn = async {
            let share = database.mailboxes.acquire(demand.mailbox.to_owned(), weight).await;
            (share, self.0.total.acquire(demand.whom, weight).await)
        };
        let (_share, total) = timeout_at(deadline, turn).await.ok()?;
        let mut since = Instant::now();
        let result = loop {
            if let Ok(result) = timeout_at(since + SILENCE, &mut request).await {
                break result;
            }
            let last = *database.last_success();
            if last <= since {
                drop(total);
                break request.await;
            }
            since = last;
        };
        Some(result.inspect(|_| *database.last_success() = Instant::now()))
    }

    fn database(&self, whom: Whom) -> Arc<Database> {
        let mut databases = self.0.databases.lock().expect("nobody panics while holding it");
        let new = || {
            let mailboxes = FairQueue::new(self.0.database_limit, self.0.mailbox_limit);
            Arc::new(Database { mailboxes, last_success: Mutex::new(Instant::now()) })
        };
        databases.entry(whom).or_insert_with(new).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use dag_types::DatabaseId;
    use futures::future::join_all;

    use super::*;

    /// Each request is a database, a mailbox, its MiB and its seconds. Returns the second in which each one started.
    async fn starts(queue: Queue, requests: &[(u64, &str, usize, u64)]) -> Vec<Option<u64>> {
        let begin = Instant::now();
        let run = async |&(database, mailbox, mib, seconds): &(u64, &str, usize, u64)| {
            let whom = Whom::Active(DatabaseId(database));
            let request = pin!(async {
                let start = begin.elapsed().as_secs();
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok::<_, ()>(start)
            });
            let demand = Demand { whom, mailbox, recipients: 1, bytes: mib << 20 };
            queue.run(demand, begin + Duration::from_secs(30), request).await.and_then(Result::ok)
        };
        join_all(requests.iter().map(run)).await
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_count_by_size_but_leave_room_for_other_mailboxes() {
        let requests = [(16, "a", 60, 1), (16, "a", 2, 1), (16, "a", 2, 1), (16, "b", 0, 1)];
        assert_eq!(starts(Queue::new(16, 8, 4), &requests).await, [0, 1, 2, 0].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_to_a_database_that_responds_keeps_counting() {
        let mut requests = [(16, "b", 0, 1); 6];
        requests[0] = (16, "a", 0, 99);
        assert_eq!(starts(Queue::new(2, 8, 8), &requests).await, [0, 0, 1, 2, 3, 4].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn databases_that_are_down_hold_only_their_shares() {
        let requests = [(16, "a", 0, 99), (16, "b", 0, 99), (17, "c", 0, 99), (18, "d", 0, 1)];
        assert_eq!(starts(Queue::new(2, 1, 1), &requests).await, [Some(0), None, Some(0), Some(2)]);
    }
}
