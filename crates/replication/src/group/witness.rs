//! What a witness does by itself: it leads only to pass entries on, and drops what the servers have.

use std::cmp::Reverse;
use std::time::Duration;

use dag_types::{LogId, Mutant, ReplicaId};
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver as _;
use storage::flusher::Flushable as _;
use tokio::time::Instant;

use super::upkeep::{HAND_OVER_PAUSE, LEVEL};
use super::{RaftGroup, TransferError};
use crate::types::log_id;

/// Between two looks for a follower, right after an election.
const SOON: Duration = Duration::from_millis(10);
/// Bytes that are worth a purge, in however few entries.
const PURGE_BYTES: u64 = 1 << 20;

/// What a witness holds for the servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WitnessStatus {
    /// It cannot help a copy that lacks this entry.
    pub released: Option<u64>,
    /// Bytes of the entries behind that one.
    pub held_bytes: u64,
    /// The voters of all sets, by the last membership in its log.
    pub voters: Vec<ReplicaId>,
    /// Its last entry, or the one before if the last only begins a change of voters.
    pub last_change: Option<LogId>,
}

impl<R: AsyncRuntime> RaftGroup<R> {
    /// Takes a leader's word that the servers have everything up to this index.
    pub(crate) fn release(&self, index: Option<u64>) {
        self.inner.link.release(index);
    }

    pub fn witness_status(&self) -> WitnessStatus {
        let log = &self.inner.log;
        let released = self.inner.link.release(log.bounds().purged.map(|at| at.index));
        let members =
            self.instance().map(|it| it.metrics.borrow_watched().membership_config.clone());
        let members = members.unwrap_or_default();
        let is_joint = members.membership().get_joint_config().len() > 1;
        let joint_entry = members.log_id().as_ref().map(log_id).filter(|_| is_joint);
        // A leader changes voters only after an entry of its own term.
        let last_change = self
            .last()
            .map(|last| LogId { index: last.index - u64::from(joint_entry == Some(last)), ..last });
        WitnessStatus {
            released,
            held_bytes: log.payload_bytes_after(released),
            voters: members.membership().voter_ids().map(ReplicaId).collect(),
            last_change,
        }
    }

    /// Hands leadership to the copy with the longest log, once that has everything.
    pub(super) async fn pass_on(&self) {
        if self.leading().is_none() {
            return;
        }
        let (status, timeouts) = (self.status(), self.inner.link.timeouts.get());
        let mut copies = status.followers;
        copies.retain(|copy| {
            self.is_voter(copy.replica)
                && copy.silent_ms.is_some_and(|ms| ms < timeouts.election_max)
        });
        copies.sort_by_key(|copy| Reverse(copy.matched));
        if Mutant::HandOverToShorter.planted() {
            copies.reverse();
        }
        for copy in &copies {
            let (db, replica) = (status.database, copy.replica);
            match self.transfer(replica, Instant::now() + LEVEL).await {
                Ok(()) => {
                    return tracing::info!(%db, %replica, "handed over: the copy has all that the witness held");
                }
                Err(TransferError::NotLeader(_) | TransferError::Repaired { .. }) => return,
                Err(error) => tracing::debug!(%db, %replica, %error, "not handed over"),
            }
        }
        let is_late = status.leads_for.0 >= 2 * timeouts.election_max;
        // A copy that is handed nothing may still campaign in need, but not while it hears a leader.
        if is_late && copies.iter().any(|copy| copy.matched == status.last) {
            return drop(self.give_way().await);
        }
        self.wake_after(if is_late { HAND_OVER_PAUSE } else { SOON });
    }

    /// Makes its position durable, and gives the last index that may go. The node's flusher would wait for minutes
    /// with so small a state.
    pub(super) async fn flush_released(&self) -> Option<u64> {
        let (log, copy) = (&self.inner.log, &self.inner.copy);
        let released = self.inner.link.release(None)?.min(copy.applied()?.index);
        let purged = log.bounds().purged.map_or(0, |at| at.index);
        let pays = |upto: &u64| {
            let bytes = || log.payload_bytes().saturating_sub(log.payload_bytes_after(Some(*upto)));
            *upto >= purged + self.inner.options.purge.keep_entries
                || bytes() >= PURGE_BYTES
                || self.must_purge().is_some_and(|through| *upto >= through)
        };
        let flushed = || Some(copy.flushed()?.index.min(released)).filter(pays);
        if flushed().is_none() && pays(&released) {
            self.flush_now().await?;
        }
        flushed()
    }

    /// Flushes the state without waiting for the node's flusher.
    pub(super) async fn flush_now(&self) -> Option<()> {
        let store = self.store();
        let position = store.applied().ok()??;
        self.durably(|log, done| log.sync(done)).await.ok()?;
        match self.offload().run(move || store.flush_state()).await {
            Ok(()) => self.inner.log.set_flushed(position),
            Err(fault) => self.inner.fault.note(&fault.to_string()),
        }
        Some(())
    }
}
