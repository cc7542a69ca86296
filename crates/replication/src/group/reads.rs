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
//!
//! While a majority answers promptly, the other voters are spared: they are asked only if it fails to do so.

use std::collections::BTreeSet;
use std::time::Duration;

use dac::Closed;
use dag_types::{LogId, Mutant};
use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Instance, NotActive, RaftGroup, Serving};
use crate::followers::Purpose;
use crate::gate::Under;
use crate::mux::Heartbeats;
use crate::types::{log_id, raft_vote};

/// Reads of one round.
const ROUND: usize = 4096;
/// With so many rounds in progress, further ones start [`SPACING`] apart, and the reads in between share one.
const UNSPACED_ROUNDS: usize = 2;
const SPACING: Duration = Duration::from_millis(2);
/// A majority that confirms within this time is asked alone in the next round, for as long again.
const PROMPT: Duration = Duration::from_millis(2);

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

/// A read that a majority confirmed. It may be answered only while [`super::GroupCalls::still_read`].
#[derive(Debug)]
pub struct Confirmed {
    /// The view that is taken now has at least this position.
    pub at: LogId,
    serving: Serving,
    under: Under,
}

/// A read that knows its position. Nothing may be answered from it before [`super::GroupCalls::finish_read`].
#[derive(Debug)]
#[must_use]
pub struct Unconfirmed {
    read: Confirmed,
    verdict: oneshot::Receiver<Result<(), ReadError>>,
    deadline: Instant,
}

impl Unconfirmed {
    /// The view that is taken now has at least this position.
    pub fn at(&self) -> LogId {
        self.read.at
    }
}

/// A read that waits for a round.
pub(super) struct Waiting {
    deadline: Instant,
    position: oneshot::Sender<Result<LogId, ReadError>>,
    verdict: oneshot::Sender<Result<(), ReadError>>,
}

impl<R: AsyncRuntime> RaftGroup<R> {
    pub async fn begin_read(&self, deadline: Instant) -> Result<Unconfirmed, ReadError> {
        let serving = self.serving()?;
        let (under, deadline) = self.enter(serving, deadline)?;
        let ((tell_position, position), (tell_verdict, verdict)) =
            (oneshot::channel(), oneshot::channel());
        let waiting = Waiting { deadline, position: tell_position, verdict: tell_verdict };
        self.inner.reads.send(waiting).map_err(|_| ReadError::NotRunning)?;
        let at = receive(position, deadline).await?;
        self.wait_applied(at, deadline).await?;
        Ok(Unconfirmed { read: Confirmed { at, serving, under }, verdict, deadline })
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
    async fn serve_round(&self, reads: Vec<Waiting>) {
        // A read whose channels are dropped learns that the copy is not running.
        let Some(instance) = self.instance() else { return };
        let Some(deadline) = reads.iter().map(|read| read.deadline).max() else { return };
        let (positions, verdicts): (Vec<_>, Vec<_>) =
            reads.into_iter().map(|read| (read.position, read.verdict)).unzip();
        let (at, voter_sets) = match self.read_position(&instance).await {
            Ok(position) => position,
            Err(error) => return tell(positions, &Err(error)),
        };
        tell(positions, &Ok(at));
        let verdict = match timeout_at(deadline, self.confirm(&instance, at.term, voter_sets)).await
        {
            Ok(Some(())) => Ok(()),
            Ok(None) if self.leading() == Some(at.term) => Err(ReadError::NoQuorum),
            Ok(None) => Err(self.not_active().into()),
            Err(_) => Err(ReadError::Deadline),
        };
        tell(verdicts, &verdict);
    }

    /// What is committed, and at least the first entry of this leader's term, with the voters that must confirm it.
    /// Both come from Raft itself, because its metrics may lag. This is also the leader's own confirmation.
    async fn read_position(
        &self,
        instance: &Instance<R>,
    ) -> Result<(LogId, Vec<BTreeSet<u64>>), ReadError> {
        let own = self.replica().0;
        let asked = instance.raft.with_raft_state(move |state| {
            let positions = state.local_committed().into_iter().chain(state.log_ids.last());
            let at = positions
                .map(log_id)
                .find(|at| raft_vote(at.term, own, true) == *state.vote_ref())?;
            Some((at, state.membership_state.effective().get_joint_config().clone()))
        });
        match instance.unless_ended(asked).await {
            Some(Ok(position)) => position.ok_or_else(|| self.not_active().into()),
            _ => Err(ReadError::NotRunning),
        }
    }

    /// Waits until a quorum has accepted this copy as the leader of `term` after this call started. None if the
    /// copy is deposed, or its majority falls silent.
    async fn confirm(
        &self,
        instance: &Instance<R>,
        term: u64,
        voter_sets: Vec<BTreeSet<u64>>,
    ) -> Option<()> {
        let link = &self.inner.link;
        let voters: Vec<u64> = voter_sets.iter().flatten().copied().collect();
        let (mut confirmed, prompt) = {
            let mut leadership = link.followers.in_term(term)?;
            if Mutant::LeaseRead.planted() && !leadership.lacks_majority {
                return Some(());
            }
            (leadership.barrier(voter_sets), leadership.prompt.take())
        };
        let ask = |first: bool| {
            let is_prompt = |voter| prompt.as_ref().is_none_or(|prompt| prompt.contains(&voter));
            let is_chosen = |voter| voters.contains(&voter) && is_prompt(voter) == first;
            let mut heartbeats = Heartbeats::new();
            self.add_heartbeats(
                &instance.metrics.borrow_watched(),
                Purpose::Read,
                is_chosen,
                &mut heartbeats,
            );
            link.peers.send_heartbeats(heartbeats);
        };
        ask(true);
        if let Ok(confirming) = timeout(PROMPT, &mut confirmed).await {
            link.followers.in_term(term)?.prompt = Some(confirming.ok()?);
            return Some(());
        }
        ask(false);
        confirmed.await.ok().map(drop)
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
    match timeout_at(deadline, result).await {
        Err(_) => Err(ReadError::Deadline),
        Ok(result) => result.unwrap_or(Err(ReadError::NotRunning)),
    }
}

/// Starts rounds, each for everyone who waited when it began.
pub(super) async fn run<R: AsyncRuntime>(
    group: RaftGroup<R>,
    mut arriving: mpsc::UnboundedReceiver<Waiting>,
) {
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
            rounds.push(group.serve_round(std::mem::take(&mut waiting)));
        }
    }
}
