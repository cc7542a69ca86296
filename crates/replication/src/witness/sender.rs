//! The leader's side: holds entries back, and sends stubs or sealed bodies.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dag_format::witness::STUB;
use dag_types::witness::{self, LagDetector, Progress};
use dag_types::{Millis, Mutant};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use openraft::{AsyncRuntime, EntryPayload, RaftMetrics};
use tokio::time::Instant;

use crate::membership::is_witness;
use crate::state_machine::CopyState;
use crate::timeouts::SharedTimeouts;
use crate::types::{Payload, Types, log_id};

/// What a Raft instance publishes. Its network is made before it.
pub(crate) type Metrics<R> = Arc<OnceLock<WatchReceiverOf<Types<R>, RaftMetrics<Types<R>>>>>;

/// Where the logs of the servers among these voters end.
pub(crate) fn ends_of_servers<R: AsyncRuntime>(
    metrics: &RaftMetrics<Types<R>>,
    voters: &BTreeSet<u64>,
) -> Vec<Option<u64>> {
    let members = metrics.membership_config.membership();
    let servers = voters.iter().filter(|voter| !is_witness(members, **voter));
    servers.map(|server| metrics.replication.as_ref()?.get(server)?.map(|at| at.index)).collect()
}

/// The last committed index for which a witness is not needed.
pub(crate) fn released<R: AsyncRuntime>(
    metrics: &RaftMetrics<Types<R>>,
    witness: u64,
) -> Option<u64> {
    let sets = metrics.membership_config.membership().get_joint_config();
    let voting = sets.iter().filter(|voters| voters.contains(&witness));
    let committed = metrics.local_committed.map(|at| at.index);
    let held = |voters| witness::held_by_servers(ends_of_servers(metrics, voters), voters.len());
    voting.map(held).fold(committed, Option::min)
}

/// From a leader to one witness.
pub(crate) struct WitnessSender<R: AsyncRuntime> {
    pub witness: u64,
    pub copy: Arc<CopyState>,
    pub metrics: Metrics<R>,
    pub timeouts: SharedTimeouts,
    /// The same for all groups of a node: they send together, and the witness syncs once for all.
    pub epoch: Instant,
    /// This leader replaces one that crashed, so it does not wait for a server that it has never heard.
    pub after_crash: bool,
    pub lag: Mutex<LagDetector>,
}

impl<R: AsyncRuntime> WitnessSender<R> {
    /// Replaces the bodies of a request, as soon as that is allowed or needed. None if the leader is deposed first.
    pub async fn abridge(
        &self,
        mut request: AppendEntriesRequest<Types<R>>,
    ) -> Option<AppendEntriesRequest<Types<R>>> {
        let mut key = None;
        for entry in &mut request.entries {
            let EntryPayload::Normal(Payload(payload)) = &mut entry.payload else { continue };
            let at = log_id(&entry.log_id);
            *payload = loop {
                let log = self.copy.store().log();
                let is_committed = log.committed().is_some_and(|last| at.index <= last.index);
                // Checked second, because a deposed leader may know of another entry that is committed there.
                log.vote().filter(|vote| vote.term == request.vote.leader_id().term)?;
                if !is_committed && key.is_none() && self.needs_bodies() {
                    key = self.copy.seal_key();
                }
                match key {
                    _ if is_committed => break Bytes::from_static(STUB),
                    Some(_) if Mutant::BodyReleasedEarly.planted() => {
                        break Bytes::from_static(STUB);
                    }
                    Some(key) => break key.seal(at, payload),
                    None => self.pause().await,
                }
            };
        }
        Some(request)
    }

    fn needs_bodies(&self) -> bool {
        let votes = self.metrics.get().is_some_and(|metrics| {
            metrics.borrow_watched().membership_config.voter_ids().any(|id| id == self.witness)
        });
        let durable = self.copy.store().log().bounds().durable.map(|at| at.index);
        let released =
            self.metrics.get().and_then(|it| released(&it.borrow_watched(), self.witness));
        let progress = Progress { durable, released };
        let now = Millis(self.epoch.elapsed().as_millis() as u64);
        let patience = Millis(if self.after_crash && released.is_none() {
            0
        } else {
            self.timeouts.get().heartbeat
        });
        votes && self.lag.lock().expect("no panic while held").is_lagging(now, progress, patience)
    }

    async fn pause(&self) {
        let period = self.timeouts.get().witness_batch();
        let begun = self.epoch.elapsed().as_nanos() % period.as_nanos();
        tokio::time::sleep(period - Duration::from_nanos(begun as u64)).await;
    }
}
