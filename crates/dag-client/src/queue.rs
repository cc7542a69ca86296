//! Limits the requests in progress. The others wait before their first attempt, so a flood causes no late responses.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fair_queue::FairQueue;
use tokio::time::{Instant, timeout, timeout_at};

use crate::nodes::Whom;

/// A request counts against the total for this long, or a few databases that are down would hold all of it.
const TOTAL_HOLD: Duration = Duration::from_secs(2);
const RECIPIENTS_PER_UNIT: usize = 8;
const BYTES_PER_UNIT: usize = 1 << 20;

/// A queue for [`Client::with_queue`](crate::Client::with_queue), in which databases take turns, and so do the
/// mailboxes of each database. Clones share the limits.
#[derive(Clone)]
pub struct Queue(Arc<Lines>);

struct Lines {
    total: FairQueue<Whom>,
    databases: Mutex<HashMap<Whom, FairQueue<String>>>,
    database_limit: u64,
    mailbox_limit: u64,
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
    /// MiB that it carries, and in a session for every eight recipients. After two seconds, it counts only against
    /// its database and its mailbox.
    pub fn new(total_limit: u64, database_limit: u64, mailbox_limit: u64) -> Self {
        let total = FairQueue::new(total_limit, total_limit);
        Self(Arc::new(Lines { total, databases: Mutex::default(), database_limit, mailbox_limit }))
    }

    /// Runs a request in its turn. Returns `None`, without having started it, if the deadline comes first.
    pub(crate) async fn run<F: Future>(
        &self,
        demand: Demand<'_>,
        deadline: Instant,
        mut request: Pin<&mut F>,
    ) -> Option<F::Output> {
        let units = 1 + demand.recipients / RECIPIENTS_PER_UNIT + demand.bytes / BYTES_PER_UNIT;
        let weight = self.0.mailbox_limit.min(units as u64);
        let turn = async {
            let share = self.database(demand.whom).acquire(demand.mailbox.to_owned(), weight).await;
            (share, self.0.total.acquire(demand.whom, weight).await)
        };
        let (_share, total) = timeout_at(deadline, turn).await.ok()?;
        if let Ok(output) = timeout(TOTAL_HOLD, &mut request).await {
            return Some(output);
        }
        drop(total);
        Some(request.await)
    }

    fn database(&self, whom: Whom) -> FairQueue<String> {
        let mut databases = self.0.databases.lock().expect("nobody panics while holding it");
        let new = || FairQueue::new(self.0.database_limit, self.0.mailbox_limit);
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
                start
            });
            let demand = Demand { whom, mailbox, recipients: 1, bytes: mib << 20 };
            queue.run(demand, begin + Duration::from_secs(30), request).await
        };
        join_all(requests.iter().map(run)).await
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_count_by_size_but_leave_room_for_other_mailboxes() {
        let requests = [(16, "a", 60, 1), (16, "a", 2, 1), (16, "a", 2, 1), (16, "b", 0, 1)];
        assert_eq!(starts(Queue::new(16, 8, 4), &requests).await, [0, 1, 2, 0].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn databases_that_are_down_hold_only_their_shares() {
        let requests = [(16, "a", 0, 99), (16, "b", 0, 99), (17, "c", 0, 99), (18, "d", 0, 1)];
        assert_eq!(starts(Queue::new(2, 1, 1), &requests).await, [Some(0), None, Some(0), Some(2)]);
    }
}
