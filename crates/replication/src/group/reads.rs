//! Linearizable reads: one round of heartbeats for all that arrive together.
//!
//! A leader may have been replaced without knowing it, and no clock proves otherwise: openraft
//! forgets a follower's promise when that follower restarts. So a read waits until a majority has
//! answered a heartbeat that was sent **after** the read arrived, and until everything committed
//! before is applied. A read never joins a round that has started. Rounds overlap, so that it waits
//! for about one round trip, however many others there are.

mod quorum;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dac::Closed;
use dag_types::{LogId, Mutant};
use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{AsyncRuntime, ReadPolicy};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{Instance, NotActive, RaftGroup, Serving};
use crate::gate::Under;
use crate::types::log_id;
use quorum::QuorumCheck;

/// Reads of one round.
const ROUND: usize = 4096;
/// With so many rounds in progress, further ones start [`SPACING`] apart, and the reads in between share one.
const UNSPACED_ROUNDS: usize = 2;
const SPACING: Duration = Duration::from_millis(2);

/// Why a read may not be answered from this copy now.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReadError {
    /// Another copy serves, or none.
    #[error(transparent)]
    NotActive(#[from] NotActive),
    /// The node has no leave to serve.
    #[error("the node's gate is closed: {0}")]
    GateClosed(Closed),
    /// A majority of the voters did not answer in time.
    #[error("a majority of the voters did not confirm this leader in time")]
    NoQuorum,
    /// The deadline was over first.
    #[error("the deadline passed before the read was safe")]
    Deadline,
    /// The group is stopped, Failed or being replaced.
    #[error("the copy is not running")]
    NotRunning,
}

/// A read that a majority confirmed. It may be answered only while [`super::Group::still_read`].
#[derive(Debug)]
pub struct Confirmed {
    /// The view that is taken now has at least this position.
    pub at: LogId,
    serving: Serving,
    under: Under,
}

/// Counts a read while it waits, also one that is given up: heartbeats hurry while there is one.
struct Waits<'a>(&'a AtomicUsize);

impl<'a> Waits<'a> {
    fn begin(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A read that waits for a round.
pub(super) type Waiting = oneshot::Sender<Result<LogId, ReadError>>;

impl<R: AsyncRuntime> RaftGroup<R> {
    pub async fn confirm_read(&self, deadline: Instant) -> Result<Confirmed, ReadError> {
        let serving = self.serving()?;
        let (under, deadline) = self.enter(serving, deadline)?;
        let (waiting, confirmed) = oneshot::channel();
        let waits = Waits::begin(&self.inner.link.reads_waiting);
        let at = self.wait_for_round(waiting, confirmed, deadline).await?;
        drop(waits);
        self.wait_applied(at, deadline).await?;
        let read = Confirmed { at, serving, under };
        self.still_read(&read)?;
        Ok(read)
    }

    pub fn still_read(&self, read: &Confirmed) -> Result<(), ReadError> {
        if self.still_answers(read.serving, &read.under).is_ok() {
            return Ok(());
        }
        Err(self.not_active().into())
    }

    async fn wait_for_round(
        &self,
        waiting: Waiting,
        confirmed: oneshot::Receiver<Result<LogId, ReadError>>,
        deadline: Instant,
    ) -> Result<LogId, ReadError> {
        self.inner.reads.send(waiting).map_err(|_| ReadError::NotRunning)?;
        match tokio::time::timeout_at(deadline, confirmed).await {
            Err(_) => Err(ReadError::Deadline),
            Ok(answer) => answer.unwrap_or(Err(ReadError::NotRunning)),
        }
    }

    async fn wait_applied(&self, at: LogId, deadline: Instant) -> Result<(), ReadError> {
        let mut seen = self.inner.copy.watch();
        let applied = seen.wait_for(|seen| seen.applied >= Some(at));
        let stopped = self.inner.stop.cancelled();
        tokio::select! {
            _ = applied => Ok(()),
            () = stopped => Err(ReadError::NotRunning),
            () = tokio::time::sleep_until(deadline) => Err(ReadError::Deadline),
        }
    }

    /// Responds to reads that all arrived before this call.
    async fn serve_round(&self, quorum: &QuorumCheck, reads: Vec<Waiting>) {
        let result = self.round(quorum).await;
        for read in reads {
            let _ = read.send(result.clone());
        }
    }

    async fn round(&self, quorum: &QuorumCheck) -> Result<LogId, ReadError> {
        let instance = self.instance().ok_or(ReadError::NotRunning)?;
        // This gives the position to read at, and proves nothing: the majority is asked afterwards. It fails for a
        // leader that is handing over or has lost its quorum, which must send only the heartbeats that openraft allows.
        if let Ok(at) = self.read_position(&instance, ReadPolicy::LeaseRead).await
            && (Mutant::LeaseRead.planted() || quorum.confirms(&instance, at.term).await)
        {
            return Ok(at);
        }
        self.read_position(&instance, ReadPolicy::ReadIndex).await
    }

    /// What is committed, and at least the first entry of this leader's term.
    async fn read_position(
        &self,
        instance: &Instance<R>,
        policy: ReadPolicy,
    ) -> Result<LogId, ReadError> {
        match instance.raft.get_read_linearizer(policy).await {
            Ok(linearizer) => Ok(log_id(linearizer.read_log_id().log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => {
                Err(self.not_active().into())
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(ReadError::NoQuorum)
            }
            Err(RaftError::Fatal(_)) => Err(ReadError::NotRunning),
        }
    }
}

/// Starts rounds, each for everyone who waited when it began.
pub(super) async fn run<R: AsyncRuntime>(
    group: RaftGroup<R>,
    mut arriving: mpsc::UnboundedReceiver<Waiting>,
) {
    let quorum = QuorumCheck::new(group.inner.link.clone());
    let (mut waiting, mut rounds) = (Vec::new(), FuturesUnordered::new());
    let mut last_start = Instant::now();
    loop {
        let due = (!waiting.is_empty()).then(|| tokio::time::sleep_until(last_start + SPACING));
        tokio::select! {
            biased;
            () = group.inner.stop.cancelled() => return,
            Some(()) = rounds.next() => {}
            1.. = arriving.recv_many(&mut waiting, ROUND) => {}
            Some(()) = OptionFuture::from(due) => {}
        }
        let may_start = rounds.len() < UNSPACED_ROUNDS || last_start.elapsed() >= SPACING;
        if may_start && !waiting.is_empty() {
            last_start = Instant::now();
            rounds.push(group.serve_round(&quorum, std::mem::take(&mut waiting)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_that_is_given_up_hurries_no_heartbeats() {
        let waiting = AtomicUsize::new(0);
        let read = async {
            let _waits = Waits::begin(&waiting);
            std::future::pending::<()>().await;
        };
        let given_up = tokio::time::timeout(std::time::Duration::from_millis(1), read).await;
        assert!(given_up.is_err());
        assert_eq!(waiting.load(Ordering::Relaxed), 0);
    }
}
