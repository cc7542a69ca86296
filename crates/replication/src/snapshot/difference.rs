//! Sends a follower only the rows that its own state lacks, with [`seeding::delta`] on the snapshot's stream.
//!
//! ```text
//! leader                                      follower
//!   Begin {.., by_difference} ──────────────►  a state beside the used one, or what the last attempt left
//!   ◄───────────────────────────── a question
//!   the answer, from one view ──────────────►  ... equal ranges are copied from the used state
//!   ◄───────────────────────────── Done {vote}
//! ```
//! A reseed would send the same bytes, but needs the control group and a change of members. This works whenever the
//! leader does, also when the follower is needed for the group's majority.

use std::sync::Arc;

use bytes::Bytes;
use dag_api::peer::v1 as pb;
use futures::StreamExt;
use openraft::AsyncRuntime;
use seeding::delta::{DeltaReply, DeltaSource, DeltaStep, DeltaTarget};
use storage::state::{StateRead, StateStore};
use tokio::sync::mpsc;

use super::{Arriving, FrameStream, send_frame, state_refusal};
use crate::delta_wire;
use crate::group::RaftGroup;
use crate::link::LinkError;
use crate::offload::Offload;
use crate::peer::Refusal;

/// Answers the follower's questions, and returns its first frame that is not one.
pub(super) async fn answer(
    sender: &mpsc::Sender<pb::Frame>,
    receiver: &mut FrameStream,
    view: Arc<dyn StateRead>,
    offload: Offload,
) -> Result<pb::Frame, LinkError> {
    let source = Arc::new(DeltaSource::new(view));
    loop {
        let frame = receiver.next().await.ok_or_else(|| LinkError::broken("no answer"))??;
        let Some(pb::frame::Frame::SeedRequest(request)) = &frame.frame else { return Ok(frame) };
        let question = match &request.request {
            Some(pb::seed_request::Request::Delta(asked)) => delta_wire::read_delta_ask(asked),
            _ => None,
        };
        let invalid = || LinkError::broken("an invalid request for rows");
        let (question, source) = (question.ok_or_else(invalid)?, source.clone());
        let reply = offload.run(move || source.answer(&question)).await;
        let reply = reply.map_err(LinkError::broken)?.ok_or_else(invalid)?;
        let reply = Some(pb::seed_reply::Reply::Delta(delta_wire::delta_answer(reply)));
        send_frame(sender, pb::frame::Frame::SeedReply(pb::SeedReply { reply })).await?;
    }
}

/// Builds a flushed state that equals the leader's view.
pub(super) async fn fetch<R: AsyncRuntime>(
    arriving: &mut Arriving<'_>,
    group: &RaftGroup<R>,
) -> Result<Arc<dyn StateStore>, Refusal> {
    let (store, offload, db) = (group.store(), group.offload(), group.spec().database);
    let state = offload.run(move || store.unfinished()).await.map_err(state_refusal)?;
    // The new state replaces the log too, which may hold the last good bytes of a body.
    let copy = group.copy();
    let unapplied = copy.applied().map_or(0, |applied| applied.index + 1);
    let mut target = DeltaTarget::new(state.clone(), Some(group.view()))
        .with_spare(Box::new(move |key| copy.unapplied_body(unapplied, key)));
    let mut reply = None;
    let outcome = loop {
        let work = move || {
            let step = target.step(reply);
            (target, step)
        };
        let step;
        (target, step) = offload.run(work).await;
        let next = match step {
            Ok(DeltaStep::Again) => Ok(None),
            Ok(DeltaStep::Ask(question)) => {
                arriving.ask(delta_wire::delta_ask(Bytes::new(), &question)).await.map(Some)
            }
            Ok(DeltaStep::Done) => break Ok(()),
            Err(fault) => {
                tracing::error!(%db, %fault, "failed to catch up by difference; starting afresh");
                drop((target, state));
                let store = group.store();
                offload.run(move || store.discard_unfinished()).await.map_err(state_refusal)?;
                return Err(Refusal::Failed);
            }
        };
        // The old state must be released when the copy is stopped.
        reply = match group.running().and(next) {
            Ok(reply) => reply,
            Err(refusal) => break Err(refusal),
        };
    };
    let (received_bytes, reused_bytes) =
        (target.tally().received_bytes, target.tally().reused_bytes);
    match &outcome {
        Ok(()) => tracing::info!(%db, received_bytes, reused_bytes, "caught up by difference"),
        Err(refusal) => tracing::info!(
            %db,
            received_bytes,
            reused_bytes,
            %refusal,
            "catching up by difference was interrupted, and will resume"
        ),
    }
    outcome.map(|()| state)
}

impl Arriving<'_> {
    async fn ask(&mut self, question: pb::DeltaAsk) -> Result<DeltaReply, Refusal> {
        let request = Some(pb::seed_request::Request::Delta(question));
        let request = pb::SeedRequest { request, ..pb::SeedRequest::default() };
        let sent = send_frame(self.sender, pb::frame::Frame::SeedRequest(request)).await;
        sent.map_err(|error| Refusal::BadFrame { detail: error.to_string() })?;
        let reply = match self.next().await? {
            pb::frame::Frame::SeedReply(pb::SeedReply {
                reply: Some(pb::seed_reply::Reply::Delta(answer)),
            }) => delta_wire::read_delta_answer(answer),
            _ => None,
        };
        reply.ok_or_else(|| Refusal::BadFrame { detail: "an invalid reply with rows".to_owned() })
    }
}
