//! Paces large commands by the speed at which their majority takes them.
//!
//! Everything that a node replicates to a peer shares one stream, so a small command waits for all bytes before it.
//! Databases with the same voters therefore share a *lane*, which holds as many bytes of large commands as it has
//! recently committed in a second, or a single command. The databases take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Millis, NodeId};
use fair_queue::{FairQueue, Permit};
use replication::{Command, Committed, Group, ProposeError};
use tokio::time::{Instant, sleep, timeout};

use super::status;

/// A command above this size may need more than an attempt on a thin link.
pub const LARGE_BYTES: usize = 128 << 10;
/// The longest wait for a lane, and again for the commit.
pub const TRANSFER_TIME: Duration = Duration::from_secs(60);

const WIDTH_MIN: u64 = 512 << 10;
const WIDTH_MAX: u64 = 16 << 20;
/// A majority that has been silent for so long is absent rather than slow.
const SILENCE: Millis = Millis(4_000);

/// The lanes of a node, by their voters.
#[derive(Debug, Default)]
pub struct Lanes(Mutex<BTreeMap<BTreeSet<NodeId>, FairQueue<DatabaseId>>>);

/// The permission to propose a command that may take longer than an attempt.
#[derive(Debug)]
pub struct Passage {
    /// A small command takes no room in the lane.
    room: Option<(FairQueue<DatabaseId>, Permit<DatabaseId>)>,
}

impl Lanes {
    /// Whether a command that is proposed now may wait behind large ones for much of an attempt.
    pub fn is_congested(&self) -> bool {
        let is_slow = |lane: &&FairQueue<DatabaseId>| lane.limit() < WIDTH_MAX;
        self.lock().values().filter(is_slow).any(|lane| lane.in_use() > lane.limit() / 2)
    }

    /// Waits until the group's lane has room for a command of this size.
    pub async fn enter(&self, group: &Group, bytes: usize) -> Result<Passage, Problem> {
        if bytes <= LARGE_BYTES || group.serving().is_err() {
            return Ok(Passage { room: None });
        }
        let (database, members) = (group.spec().database, group.status().members);
        let voters = members.iter().filter(|it| it.voter).map(|it| it.node).collect();
        let new = || FairQueue::new(WIDTH_MIN, u64::MAX);
        let lane = self.lock().entry(voters).or_insert_with(new).clone();
        let Ok(permit) = timeout(TRANSFER_TIME, lane.acquire(database, bytes as u64)).await else {
            let text = "the link to the other copies is busy with large messages; try again later";
            let problem = Problem::new(Reason::Overloaded, text).database(database);
            return Err(problem.retry_after(status::SOON));
        };
        Ok(Passage { room: Some((lane, permit)) })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<BTreeSet<NodeId>, FairQueue<DatabaseId>>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl Passage {
    /// Proposes, and waits for as long as the copy serves and hears a majority.
    pub(crate) async fn propose(
        self,
        group: &Group,
        command: Command,
        deadline: Instant,
    ) -> Result<Committed, ProposeError> {
        let (start, ahead) = (Instant::now(), self.room.as_ref().map_or(0, |it| it.0.in_use()));
        let silence = async {
            sleep(Duration::from_secs(1)).await;
            while group.status().is_followed(SILENCE) {
                sleep(Duration::from_millis(250)).await;
            }
        };
        let committed = tokio::select! {
            biased;
            committed = group.propose_renewing(command, deadline) => committed?,
            () = silence => {
                let why = "a majority stopped responding while the request was in progress";
                return Err(ProposeError::OutcomeUnknown { why });
            }
        };
        if let Some((lane, _)) = &self.room {
            let per_second = ahead * 1_000 / (start.elapsed().as_millis() as u64).max(1);
            lane.set_limit(per_second.clamp(WIDTH_MIN, WIDTH_MAX));
        }
        Ok(committed)
    }
}
