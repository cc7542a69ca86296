//! The asking side of the control stream: heartbeats, votes, transfers of all groups.
//!
//! Calls carry ids and are answered in any order. No task waits for a heartbeat: its [`Ticket`] takes the response
//! whenever it arrives, and is dropped when the stream ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_api::peer::v1::control_answer::Answer;
use dag_types::NodeId;
use futures::StreamExt;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::dial::{Dialer, Opened};
use crate::followers::Ticket;
use crate::link::{LinkError, StreamKind};
use crate::peer::Refusal;

/// Batches of calls that may wait for the stream.
const QUEUE: usize = 4096;
/// A frame takes no further batch once it has this many calls.
const FRAME_CALLS: usize = 1024;
/// How long calls fail at once after a connection could not be made.
const PAUSE: Duration = Duration::from_millis(50);

/// A handle; the stream is opened by a task of its own at the first call.
#[derive(Clone)]
pub(crate) struct ControlClient {
    calls: mpsc::Sender<Vec<Call>>,
    round_trip_ms: Arc<AtomicU64>,
}

/// A request, and who gets its response.
pub(crate) struct Call {
    group: pb::Group,
    call: pb::control_call::Call,
    recipient: Option<Recipient>,
}

enum Recipient {
    Caller(oneshot::Sender<Result<Answer, LinkError>>),
    Heartbeat(Ticket),
}

impl Call {
    pub fn heartbeat(group: pb::Group, heartbeat: pb::Heartbeat, ticket: Ticket) -> Self {
        let call = pb::control_call::Call::Heartbeat(heartbeat);
        Self { group, call, recipient: Some(Recipient::Heartbeat(ticket)) }
    }
}

fn fail(calls: Vec<Call>, error: &LinkError) {
    for call in calls {
        if let Some(Recipient::Caller(caller)) = call.recipient {
            let _ = caller.send(Err(error.clone()));
        }
    }
}

impl ControlClient {
    pub fn start(dialer: Arc<Dialer>, to: NodeId, lost: Arc<Notify>) -> Self {
        let (calls, waiting) = mpsc::channel(QUEUE);
        let round_trip_ms = Arc::<AtomicU64>::default();
        let client = Self { calls, round_trip_ms: round_trip_ms.clone() };
        tokio::spawn(ControlTask { dialer, to, waiting, lost, round_trip_ms }.run());
        client
    }

    /// How long the last response to a heartbeat took. Zero if there was none.
    pub fn round_trip(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms.load(Ordering::Relaxed))
    }

    /// Sends calls in one frame. If too much is waiting, they are lost, as they may be on the way.
    pub fn send(&self, calls: Vec<Call>) {
        if let Err(full) = self.calls.try_send(calls) {
            fail(full.into_inner(), &LinkError::broken("too many calls are waiting"));
        }
    }

    /// Asks, and waits for the answer until the deadline. A refusal is an error.
    pub async fn call(
        &self,
        group: pb::Group,
        call: pb::control_call::Call,
        deadline: Instant,
    ) -> Result<Answer, LinkError> {
        let (answer, answered) = oneshot::channel();
        self.send(vec![Call { group, call, recipient: Some(Recipient::Caller(answer)) }]);
        match tokio::time::timeout_at(deadline, answered).await {
            Err(_) => Err(LinkError::Deadline),
            Ok(Err(_)) => Err(LinkError::broken("the control stream ended")),
            Ok(Ok(Ok(Answer::Refused(refusal)))) => Err(Refusal::from_wire(&refusal).into()),
            Ok(Ok(answer)) => answer,
        }
    }

    /// Sends a message that is of no group. Nobody waits for an answer, and nothing is repeated.
    pub fn tell(&self, message: pb::GateMessage) {
        let call = pb::control_call::Call::Gate(message);
        self.send(vec![Call { group: pb::Group::default(), call, recipient: None }]);
    }
}

struct ControlTask {
    dialer: Arc<Dialer>,
    to: NodeId,
    waiting: mpsc::Receiver<Vec<Call>>,
    lost: Arc<Notify>,
    round_trip_ms: Arc<AtomicU64>,
}

impl ControlTask {
    async fn run(mut self) {
        let stop = self.dialer.stop.clone();
        while let Some(Some(first)) = stop.run_until_cancelled(self.waiting.recv()).await {
            match self.dialer.open(self.to, StreamKind::Control).await {
                Ok(opened) => {
                    self.exchange(opened, first).await;
                    self.lost.notify_waiters();
                }
                Err(error) => {
                    tracing::debug!(peer = %self.to, %error, "no control stream");
                    fail(first, &error);
                    self.fail_for_a_moment(&error).await;
                }
            }
        }
    }

    /// Fails what waits and what comes, so that nobody waits for one connection attempt per call.
    async fn fail_for_a_moment(&mut self, error: &LinkError) {
        let until = Instant::now() + PAUSE;
        while let Ok(Some(calls)) = tokio::time::timeout_at(until, self.waiting.recv()).await {
            fail(calls, error);
        }
    }

    async fn exchange(&mut self, opened: Opened, first: Vec<Call>) {
        let (mut pipe, mut validity) = opened.split(&self.dialer);
        let mut under_way = UnderWay::default();
        under_way.add(first);
        loop {
            tokio::select! {
                biased;
                _ = validity.ended() => return,
                frame = pipe.receiver.next() => match frame {
                    Some(Ok(frame)) => {
                        if !under_way.answer(frame, &self.round_trip_ms) {
                            return;
                        }
                    }
                    _ => return,
                },
                call = self.waiting.recv(), if under_way.has_room() => {
                    let Some(call) = call else { return };
                    under_way.add(call);
                    while under_way.has_room() && let Ok(call) = self.waiting.try_recv() {
                        under_way.add(call);
                    }
                }
                slot = pipe.sender.reserve(), if under_way.something_to_send() => {
                    let Ok(slot) = slot else { return };
                    slot.send(under_way.take_frame());
                }
            }
        }
    }
}

/// Calls that were taken and not answered yet.
#[derive(Default)]
struct UnderWay {
    next_id: u64,
    /// The ID from which on abandoned calls are looked for again.
    next_sweep: u64,
    outbox: Vec<pb::ControlCall>,
    unanswered: BTreeMap<u64, Recipient>,
}

impl UnderWay {
    fn add(&mut self, calls: Vec<Call>) {
        self.outbox.reserve(calls.len());
        for Call { group, call, recipient } in calls {
            self.next_id += 1;
            let id = self.next_id;
            self.outbox.push(pb::ControlCall { id, group: Some(group), call: Some(call) });
            self.unanswered.extend(recipient.map(|recipient| (id, recipient)));
        }
    }

    fn has_room(&self) -> bool {
        self.outbox.len() < FRAME_CALLS
    }

    fn something_to_send(&self) -> bool {
        !self.outbox.is_empty()
    }

    fn take_frame(&mut self) -> pb::Frame {
        if self.next_id >= self.next_sweep {
            self.next_sweep = self.next_id + QUEUE as u64;
            // Whoever asked and gave up at its deadline is not waited for.
            self.unanswered.retain(|_, it| !matches!(it, Recipient::Caller(it) if it.is_closed()));
        }
        let calls = std::mem::take(&mut self.outbox);
        pb::Frame { frame: Some(pb::frame::Frame::Calls(pb::ControlCalls { calls })) }
    }

    /// Completes calls; false where the stream must end.
    fn answer(&mut self, frame: pb::Frame, round_trip_ms: &AtomicU64) -> bool {
        let Some(pb::frame::Frame::Answers(answers)) = frame.frame else { return false };
        let now = Instant::now();
        for pb::ControlAnswer { id, answer, .. } in answers.answers {
            match (self.unanswered.remove(&id), answer) {
                (Some(Recipient::Caller(caller)), Some(answer)) => drop(caller.send(Ok(answer))),
                (Some(Recipient::Heartbeat(ticket)), Some(Answer::Heartbeat(answer))) => {
                    round_trip_ms.store((now - ticket.sent).as_millis() as u64, Ordering::Relaxed);
                    ticket.answer(answer.result);
                }
                _ => {}
            }
        }
        true
    }
}
