//! Linearizable reads: one round of heartbeats for all that arrive together.
//!
//! A leader may have been replaced without knowing it, and no clock proves otherwise: openraft
//! forgets a follower's promise when that follower restarts. So a read waits until a majority has
//! answered a heartbeat that was sent **after** the read arrived, and until everything committed
//! before is applied. A read never joins a round that has started. Rounds overlap, so that it waits
//! for about one round trip, however many others there are.
//!
//! The position to read at is known before the heartbeats leave, so the reader may do its work while
//! they travel. It must discard the result unless they confirm the leader.

mod quorum;

use std::sync::Arc;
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

/// A read that knows its position. Nothing may be answered from it before [`super::Group::finish_read`].
#[derive(Debug)]
#[must_use]
pub struct Unconfirmed {
    read: Confirmed,
    verdict: oneshot::Receiver<Result<(), ReadError>>,
    deadline: Instant,
    _waits: Waits,
}

impl Unconfirmed {
    /// The view that is taken now has at least this position.
    pub fn at(&self) -> LogId {
        self.read.at
    }
}

/// Counts a read while it waits, also one that is given up: heartbeats hurry while there is one.
#[derive(Debug)]
struct Waits(Arc<AtomicUsize>);

impl Waits {
    fn begin(waiting: &Arc<AtomicUsize>) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting.clone())
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A read that waits for a round.
pub(super) struct Waiting {
    position: oneshot::Sender<Result<LogId, ReadError>>,
    verdict: oneshot::Sender<Result<(), ReadError>>,
}

impl<R: AsyncRuntime> RaftGroup<R> {
    pub async fn begin_read(&self, deadline: Instant) -> Result<Unconfirmed, ReadError> {
        let serving = self.serving()?;
        let (under, deadline) = self.enter(serving, deadline)?;
        let ((tell_position, position), (tell_verdict, verdict)) =
            (oneshot::channel(), oneshot::channel());
        let _waits = Waits::begin(&self.inner.link.reads_waiting);
        let waiting = Waiting { position: tell_position, verdict: tell_verdict };
        self.inner.reads.send(waiting).map_err(|_| ReadError::NotRunning)?;
        let at = receive(position, deadline).await?;
        self.wait_applied(at, deadline).await?;
        Ok(Unconfirmed { read: Confirmed { at, serving, under }, verdict, deadline, _waits })
    }

    pub async fn finish_read(&self, read: Unconfirmed) -> Result<Confirmed, ReadError> {
        receive(read.verdict, read.deadline).await?;
        // This also rejects a confirmation for a later term than that of the position.
        self.still_read(&read.read)?;
        Ok(read.read)
    }

    pub fn still_read(&self, read: &Confirmed) -> Result<(), ReadError> {
        if self.still_answers(read.serving, &read.under).is_ok() {
            return Ok(());
        }
        Err(self.not_active().into())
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
        // A read whose channels are dropped learns that the copy is not running.
        let Some(instance) = self.instance() else { return };
        let (positions, verdicts): (Vec<_>, Vec<_>) =
            reads.into_iter().map(|read| (read.position, read.verdict)).unzip();
        // This gives the position to read at, and proves nothing: the majority is asked afterwards. It fails for a
        // leader that is handing over or has lost its quorum, which must send only the heartbeats that openraft allows.
        let Ok(at) = self.read_position(&instance, ReadPolicy::LeaseRead).await else {
            let confirmed = self.read_position(&instance, ReadPolicy::ReadIndex).await;
            tell(positions, &confirmed);
            return tell(verdicts, &confirmed.map(drop));
        };
        tell(positions, &Ok(at));
        if Mutant::LeaseRead.planted() || quorum.confirms(&instance, at.term).await {
            return tell(verdicts, &Ok(()));
        }
        tell(verdicts, &self.read_position(&instance, ReadPolicy::ReadIndex).await.map(drop));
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

fn tell<T: Clone>(reads: Vec<oneshot::Sender<T>>, result: &T) {
    for read in reads {
        let _ = read.send(result.clone());
    }
}

async fn receive<T>(
    result: oneshot::Receiver<Result<T, ReadError>>,
    deadline: Instant,
) -> Result<T, ReadError> {
    match tokio::time::timeout_at(deadline, result).await {
        Err(_) => Err(ReadError::Deadline),
        Ok(result) => result.unwrap_or(Err(ReadError::NotRunning)),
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
        let waiting = Arc::new(AtomicUsize::new(0));
        let read = async {
            let _waits = Waits::begin(&waiting);
            std::future::pending::<()>().await;
        };
        let given_up = tokio::time::timeout(std::time::Duration::from_millis(1), read).await;
        assert!(given_up.is_err());
        assert_eq!(waiting.load(Ordering::Relaxed), 0);
    }
}
