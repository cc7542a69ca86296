//! Gathers commands into rounds: one entry of the log for all that came while others were under way.
//!
//! A command that finds the group idle goes at once and alone. Each command of a round is applied by itself, and
//! has its own answer and position.

use std::collections::VecDeque;

use bytes::Bytes;
use dag_format::envelope::{self, ROUND_COMMANDS_MAX};
use dag_types::LogId;
use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use openraft::AsyncRuntime;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::{Committed, ProposeError, RaftGroup, Serving};
use crate::command::Command;
use crate::state_machine::parts;
use crate::types::Reply;

/// Bytes of a round's commands; a larger command goes alone.
const ROUND_BYTES_MAX: usize = 512 << 10;

/// Where a command stands, and the machine's answer.
type Outcome = Result<(LogId, u32, Bytes), ProposeError>;

/// A command that waits for its round.
pub(super) struct Proposal {
    command: Command,
    serving: Serving,
    arrived: Instant,
    deadline: Instant,
    answer: oneshot::Sender<Outcome>,
}

pub(super) async fn run<R: AsyncRuntime>(
    group: RaftGroup<R>,
    mut arriving: mpsc::UnboundedReceiver<Proposal>,
) {
    let rules = group.inner.options.rounds;
    let mut waiting: VecDeque<Proposal> = VecDeque::new();
    let mut under_way = FuturesUnordered::new();
    let mut newest = 0;
    loop {
        let due = waiting.front().map(|first| first.arrived + rules.wait_max);
        tokio::select! {
            biased;
            () = group.inner.stop.cancelled() => return,
            Some(()) = under_way.next() => {}
            Some(proposal) = arriving.recv() => waiting.push_back(proposal),
            Some(()) = OptionFuture::from(due.map(tokio::time::sleep_until)) => {}
        }
        waiting.extend(std::iter::from_fn(|| arriving.try_recv().ok()));
        while let Some(first) = waiting.front() {
            let fitting = fitting(&waiting);
            let may_grow = fitting == waiting.len() && first.arrived.elapsed() < rules.wait_max;
            if may_grow && rules.gathers(fitting, under_way.len(), newest) {
                break;
            }
            newest = fitting;
            under_way.push(group.write_round(waiting.drain(..fitting).collect()));
        }
    }
}

/// How many of the first proposals fit into one entry.
fn fitting(waiting: &VecDeque<Proposal>) -> usize {
    let mut bytes = 0;
    let fits = |proposal: &&Proposal| {
        bytes += proposal.command.bytes;
        bytes <= ROUND_BYTES_MAX && proposal.serving == waiting[0].serving
    };
    waiting.iter().take(ROUND_COMMANDS_MAX).take_while(fits).count().max(1)
}

impl<R: AsyncRuntime> RaftGroup<R> {
    /// Writes a command, in a round if the machine accepts rounds.
    pub(super) async fn write_command(
        &self,
        command: Command,
        serving: Serving,
        deadline: Instant,
    ) -> Outcome {
        let Some(rounds) = &self.inner.rounds else {
            let (at, mut replies) = self.write_commands(vec![command], serving, deadline).await?;
            return Ok((at, 0, replies.remove(0)));
        };
        let (arrived, (answer, answered)) = (Instant::now(), oneshot::channel());
        if arrived >= deadline {
            return Err(ProposeError::Deadline);
        }
        let proposal = Proposal { command, serving, arrived, deadline, answer };
        rounds.send(proposal).map_err(|_| ProposeError::NotRunning)?;
        let unknown = |why| Err(ProposeError::OutcomeUnknown { why });
        match tokio::time::timeout_at(deadline, answered).await {
            Err(_) => unknown("the deadline passed while the request was in progress"),
            Ok(Err(_)) => unknown("the copy stopped while the request was in progress"),
            Ok(Ok(outcome)) => outcome,
        }
    }

    /// Writes a command as an entry of its own, under a series of overlapping permits.
    pub(super) async fn propose_renewing(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Committed, ProposeError> {
        self.ensure_well()?;
        let serving = self.serving()?;
        let _room = self.admit(command.bytes)?;
        let (mut under, mut end) = self.enter(serving, deadline)?;
        let needs = self.check_needs(command.needs, serving.term)?;
        let mut write = std::pin::pin!(async {
            let (at, replies) = self.write_commands(vec![command], serving, deadline).await?;
            self.await_needs(needs, at, deadline).await.map(|()| (at, replies))
        });
        let unknown = |why| ProposeError::OutcomeUnknown { why };
        loop {
            let quarter = end.saturating_duration_since(Instant::now()) / 4;
            let renewal = quarter.max(std::time::Duration::from_millis(1));
            let written = tokio::time::timeout(renewal, &mut write).await.ok().transpose()?;
            let next = self.enter(serving, deadline);
            let checked = self.still_answers(serving, &under).map_err(unknown)?;
            if let Some((at, mut replies)) = written {
                let (reply, counts_until) = (replies.remove(0), under.deadline());
                return Ok(Committed { at, part: 0, reply, counts_until, checked });
            }
            if let Ok(next) = next {
                (under, end) = next;
            }
        }
    }

    async fn write_round(&self, mut round: Vec<Proposal>) {
        let (now, serves) = (Instant::now(), self.serving());
        let is_late = |it: &mut Proposal| it.deadline <= now || serves != Ok(it.serving);
        for late in round.extract_if(.., is_late) {
            let refusal = if late.deadline <= now {
                ProposeError::Deadline
            } else {
                self.not_active().into()
            };
            let _ = late.answer.send(Err(refusal));
        }
        let last = round.iter().max_by_key(|proposal| proposal.deadline);
        let Some(&Proposal { serving, deadline, .. }) = last else { return };
        let (commands, answers): (_, Vec<_>) =
            round.into_iter().map(|it| (it.command, it.answer)).unzip();
        match self.write_commands(commands, serving, deadline).await {
            Ok((at, replies)) => {
                for ((answer, reply), part) in answers.into_iter().zip(replies).zip(parts()) {
                    let _ = answer.send(Ok((at, part, reply)));
                }
            }
            Err(error) => {
                answers.into_iter().for_each(|answer| drop(answer.send(Err(error.clone()))))
            }
        }
    }

    async fn write_commands(
        &self,
        commands: Vec<Command>,
        serving: Serving,
        deadline: Instant,
    ) -> Result<(LogId, Vec<Bytes>), ProposeError> {
        let lengths: Vec<usize> = commands.iter().map(|command| command.bytes).collect();
        let mut payload = envelope::begin_commands(serving.lineage, &lengths);
        commands.into_iter().for_each(|command| (command.encode)(&mut payload));
        match self.write(payload.into(), serving.term, deadline).await? {
            (at, Reply::Commands(replies)) => {
                self.pair_entry(serving.term, at.index, deadline).await?;
                Ok((at, replies))
            }
            // The mount changed between the check and the commit; nothing was done anywhere.
            (_, Reply::StaleMount { .. }) => Err(self.not_active().into()),
            (_, Reply::Mounted(_) | Reply::Digest(_) | Reply::Nothing) => {
                unreachable!("commands are answered as commands")
            }
        }
    }
}
