//! Proposals that may outlast their attempt, because they are large or wait behind large ones on a thin link.
//!
//! Such a proposal runs in its own task. A retry waits for that task instead of proposing the same bytes again. A
//! result that misses the attempt which proposed it is no success yet: a majority must first confirm, under a new
//! permit, that this copy is still active. A retry that is answered from the log proves no more than that.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_node::cluster::proposals::Answer;
use dag_node::request::calls::{self, Part};
use dag_node::request::lanes::{LARGE_BYTES, TRANSFER_TIME};
use dag_types::DatabaseId;
use futures::TryFutureExt as _;
use mailbox::{Command, Operation};
use prost::Message as _;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::{Instant, timeout_at};

use super::MailboxServer;

/// How long a result waits for a retry.
const RESULT_KEPT: Duration = Duration::from_secs(10);

/// Locked while its command is in flight. It then holds the result until an attempt has reported it.
type Slot = Arc<tokio::sync::Mutex<Option<Answer>>>;
type Key = (DatabaseId, blake3::Hash);

/// The slow proposals of a node.
#[derive(Default)]
pub(super) struct SlowCommits(Mutex<HashMap<Key, Slot>>);

/// Keeps a slot in the table.
struct SlotUse {
    table: Arc<SlowCommits>,
    key: Key,
    slot: Option<Slot>,
}

impl SlowCommits {
    fn open(self: &Arc<Self>, key: Key) -> SlotUse {
        let slot = Some(self.slots().entry(key).or_default().clone());
        SlotUse { table: self.clone(), key, slot }
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<Key, Slot>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl SlotUse {
    async fn lock(&self) -> OwnedMutexGuard<Option<Answer>> {
        self.slot.clone().expect("only the destructor takes it").lock_owned().await
    }
}

impl Drop for SlotUse {
    fn drop(&mut self) {
        let mut slots = self.table.slots();
        self.slot = None;
        if slots.get(&self.key).is_some_and(|slot| Arc::strong_count(slot) == 1) {
            slots.remove(&self.key);
        }
    }
}

fn proposal(command: Command) -> replication::Command {
    let needs = replication::Needs { two_disks: command.adds_mail(), two_sites: false };
    replication::Command::of(command).needing(needs)
}

impl MailboxServer {
    /// Proposes a command, and waits until it is applied. A large message is waited for beyond the deadline.
    pub(super) async fn commit(
        &self,
        database: DatabaseId,
        request_id: &str,
        command: Command,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        let is_large = belongs_to_large_upload(&command);
        let may_be_slow = is_large || (!request_id.is_empty() && self.node.lanes.is_congested());
        if !may_be_slow || self.node.group(database).is_err() {
            let command = proposal(command);
            return self.node.propose(database, request_id, command, deadline).await;
        }
        let end = if is_large { Instant::now() + 2 * TRANSFER_TIME } else { deadline };
        dag_node::request::deadline::check(end)?;
        // Boxed, so that the future of every delivery does not grow by it.
        let work = Box::pin(self.commit_once(database, request_id, command, deadline));
        let late = |_| Err(unknown(database, "the deadline passed before a majority had it"));
        calls::spend(Part::Commit, timeout_at(end, work)).await.unwrap_or_else(late)
    }

    async fn commit_once(
        &self,
        database: DatabaseId,
        request_id: &str,
        command: Command,
        deadline: Instant,
    ) -> Result<Answer, Problem> {
        // A chunk is acknowledged to nobody.
        let mut counts = matches!(command.operation, Some(Operation::StageChunk(_)));
        let slot = self.slow_commits.open((database, identity(&command)));
        let mut result = slot.lock().await;
        // The task keeps the slot for a retry, unless it is told here that the result has been reported.
        let (report, reported) = oneshot::channel();
        if result.is_none() {
            let (node, request_id) = (self.node.clone(), request_id.to_owned());
            let passage = node.lanes.enter(&node.group(database)?, command.encoded_len()).await?;
            let permit_time = Duration::from_millis(node.member()?.lease_times().attempt.0);
            let (start, kept) = (Instant::now(), self.slow_commits.open(slot.key));
            let (finish, finished) = oneshot::channel();
            self.node.spawn(async move {
                let (command, end) = (proposal(command), start + TRANSFER_TIME);
                let answer =
                    node.propose_through(Some(passage), database, &request_id, command, end).await;
                drop(finish.send(answer.map(move |answer| {
                    *result = Some(answer);
                    result
                })));
                if reported.await.is_err() {
                    node.pause(RESULT_KEPT).await;
                }
                drop(kept);
            });
            result = finished.await.map_err(|_| unknown(database, "the node is stopping"))??;
            counts |= Instant::now() < deadline.min(start + permit_time);
        }
        let mut confirmed = None;
        if !counts {
            let read = || self.node.read(database, Instant::now() + self.node.settings.attempt);
            // A second try costs much less than the upload that a failure would repeat.
            let reading = read().or_else(|_| read()).await;
            confirmed = Some(reading.map_err(|it| unknown(database, &it.message))?.token);
        }
        let answer = result.take().expect("it was there, or has been stored by the task");
        let _ = report.send(());
        let history = (answer.token.lineage, answer.token.generation);
        if confirmed.is_some_and(|now| (now.lineage, now.generation) != history) {
            return Err(unknown(database, "the database has been activated from another copy"));
        }
        Ok(answer)
    }
}

fn belongs_to_large_upload(command: &Command) -> bool {
    let size = match &command.operation {
        Some(Operation::StageChunk(_)) => return true,
        Some(Operation::Deliver(deliver)) => deliver.content.size,
        Some(Operation::Append(append)) => append.content.size,
        Some(Operation::AppendMany(many)) => many.messages.iter().map(|it| it.content.size).sum(),
        _ => 0,
    };
    size > LARGE_BYTES as u64
}

/// What all attempts of a request have in common. Bodies are represented by their digests.
fn identity(command: &Command) -> blake3::Hash {
    let mut command = Command { proposed_at_ms: 0, ..command.clone() };
    match &mut command.operation {
        Some(Operation::StageChunk(chunk)) => chunk.bytes.clear(),
        Some(Operation::Deliver(it)) => (it.content.body, it.received_ms) = (Bytes::new(), 0),
        Some(Operation::Append(append)) => append.content.body.clear(),
        Some(Operation::AppendMany(many)) => {
            many.messages.iter_mut().for_each(|it| it.content.body.clear());
        }
        _ => {}
    }
    blake3::hash(&command.encode_to_vec())
}

fn unknown(database: DatabaseId, why: &str) -> Problem {
    let text = format!("the request may have been executed, but {why}; retry with the same ID");
    Problem::new(Reason::OutcomeUnknown, text).database(database)
}
