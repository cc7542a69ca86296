//! Sends a state to a follower whose entries were purged from the log, over a bulk stream of its own.
//!
//! The leader names the position of a view of its live state. The follower fetches the [`difference`] to that view,
//! and hands the result to Raft. A witness receives only the position.

mod difference;

use std::sync::Arc;
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_types::{LogId, Mutant, NodeId};
use futures::StreamExt;
use openraft::AsyncRuntime;
use openraft::raft::SnapshotResponse;
use storage::state::{self, StateRead, StateStore};
use tokio::sync::mpsc;

use crate::link::{LinkError, Pipe, StreamKind};
use crate::membership;
use crate::mux::dial::Dialer;
use crate::offload::Offload;
use crate::peer::Refusal;
use crate::registry::GroupTable;
use crate::types::{CommittedLeaderId, RaftMembership, RaftVote, SnapshotMeta, Types, log_id};
use crate::upgrade;
use crate::wire::{WireError, vote_from_wire, vote_to_wire};

/// How long the follower may take to put the state in place, or a frame to arrive.
const PATIENCE: Duration = Duration::from_secs(120);

/// A snapshot, as openraft hands it around.
pub(crate) type Snapshot = openraft::Snapshot<CommittedLeaderId, RaftMembership, SnapshotContent>;

/// What a snapshot holds.
pub(crate) enum SnapshotContent {
    /// No rows: it reports which position is on disk, or is that of a witness.
    PositionOnly,
    /// The rows of a state at one moment, to be sent.
    View(Arc<dyn StateRead>),
    /// A state that was received and flushed, to be put in place.
    Received(Arc<dyn StateStore>),
}

/// What is sent where.
pub(crate) struct Shipment {
    pub to: NodeId,
    pub group: pb::Group,
    pub vote: RaftVote,
    pub meta: SnapshotMeta,
    /// None: a witness is sent the position alone.
    pub view: Option<Arc<dyn StateRead>>,
    pub offload: Offload,
}

/// Sends a state, and waits until the follower has it in place.
pub(crate) async fn send<R: AsyncRuntime>(
    dialer: &Arc<Dialer>,
    shipment: Shipment,
) -> Result<SnapshotResponse<Types<R>>, LinkError> {
    let opened = dialer.open(shipment.to, StreamKind::Bulk).await?;
    let (pipe, mut validity) = opened.split(dialer);
    let Pipe { sender, mut receiver } = pipe;
    let begin = pb::SnapshotBegin {
        group: Some(shipment.group),
        vote: Some(vote_to_wire(&shipment.vote)),
        applied: shipment.meta.last_log_id.as_ref().map(crate::wire::id_to_wire),
        membership: membership::encode_stored(&shipment.meta.last_membership),
        position_only: shipment.view.is_none(),
        by_difference: shipment.view.is_some(),
    };
    let exchange = async {
        send_frame(&sender, pb::frame::Frame::SnapshotBegin(begin)).await?;
        done(match shipment.view {
            Some(view) => {
                difference::answer(&sender, &mut receiver, view, shipment.offload).await?
            }
            None => receiver.next().await.ok_or_else(|| LinkError::broken("no answer"))??,
        })
    };
    tokio::select! {
        _ = validity.ended() => Err(LinkError::broken("an identity changed")),
        answer = exchange => answer,
    }
}

async fn send_frame(
    sender: &mpsc::Sender<pb::Frame>,
    frame: pb::frame::Frame,
) -> Result<(), LinkError> {
    let sent = tokio::time::timeout(PATIENCE, sender.send(pb::Frame { frame: Some(frame) })).await;
    sent.map_err(|_| LinkError::Deadline)?.map_err(|_| LinkError::broken("the bulk stream ended"))
}

fn done<R: AsyncRuntime>(frame: pb::Frame) -> Result<SnapshotResponse<Types<R>>, LinkError> {
    use pb::snapshot_done::Done;
    match frame.frame {
        Some(pb::frame::Frame::SnapshotDone(pb::SnapshotDone { done: Some(done) })) => match done {
            Done::Vote(vote) => {
                let vote = vote_from_wire(Some(&vote)).map_err(LinkError::broken)?;
                Ok(SnapshotResponse::new(vote))
            }
            Done::Refused(refusal) => Err(Refusal::from_wire(&refusal).into()),
        },
        Some(pb::frame::Frame::Refusal(refusal)) => Err(Refusal::from_wire(&refusal).into()),
        _ => Err(LinkError::broken("an unexpected frame")),
    }
}

/// Receives a state from another node and puts it in place.
pub(crate) async fn receive<R: AsyncRuntime>(table: &GroupTable<R>, from: NodeId, pipe: Pipe) {
    let Pipe { sender, mut receiver } = pipe;
    let mut arriving = Arriving { sender: &sender, receiver: &mut receiver };
    let done = match arriving.install(table, from).await {
        Ok(vote) => pb::snapshot_done::Done::Vote(vote_to_wire(&vote)),
        Err(refusal) => {
            tracing::warn!(peer = %from, %refusal, "a snapshot was not received");
            pb::snapshot_done::Done::Refused(refusal.to_wire())
        }
    };
    let done = pb::SnapshotDone { done: Some(done) };
    let _ = send_frame(&sender, pb::frame::Frame::SnapshotDone(done)).await;
}

type FrameStream = futures::stream::BoxStream<'static, Result<pb::Frame, LinkError>>;

pub(crate) struct Arriving<'a> {
    sender: &'a mpsc::Sender<pb::Frame>,
    receiver: &'a mut FrameStream,
}

impl Arriving<'_> {
    pub async fn next(&mut self) -> Result<pb::frame::Frame, Refusal> {
        let bad = |detail: &str| Refusal::BadFrame { detail: detail.to_owned() };
        tokio::time::timeout(PATIENCE, self.receiver.next())
            .await
            .map_err(|_| bad("no frame in time"))?
            .ok_or_else(|| bad("the stream ended early"))?
            .map_err(|error| Refusal::BadFrame { detail: error.to_string() })?
            .frame
            .ok_or_else(|| bad("an empty frame"))
    }

    async fn install<R: AsyncRuntime>(
        &mut self,
        table: &GroupTable<R>,
        from: NodeId,
    ) -> Result<RaftVote, Refusal> {
        let pb::frame::Frame::SnapshotBegin(begin) = self.next().await? else {
            return Err(WireError::Missing("beginning").into());
        };
        let group = table.find(begin.group.as_ref(), from)?;
        let vote = vote_from_wire(begin.vote.as_ref())?;
        let applied = begin.applied.as_ref().ok_or(WireError::Missing("position"))?;
        let meta = SnapshotMeta {
            last_log_id: Some(crate::wire::id_from_wire(applied)),
            last_membership: membership::decode_stored(&begin.membership)
                .map_err(|error| Refusal::BadFrame { detail: error.to_string() })?,
        };
        let sender = begin.group.unwrap_or_default().from_replica;
        let is_empty = membership::is_witness(meta.last_membership.membership(), sender)
            && !Mutant::EmptyStateSent.planted();
        if is_empty || begin.position_only != group.spec().log_only {
            return Err(Refusal::BadFrame {
                detail: "a witness does not send or receive database state".to_owned(),
            });
        }
        // One state at a time for a copy: a second arrival would remove the first one's folder.
        let _turn = group.snapshot_turn().await;
        let snapshot = if begin.position_only {
            SnapshotContent::PositionOnly
        } else {
            let state = match begin.by_difference {
                true => difference::fetch(self, &group).await?,
                false => upgrade::receive_all_rows(self, &group).await?,
            };
            check_position(&*state, &meta)?;
            SnapshotContent::Received(state)
        };
        let snapshot = Snapshot { meta, snapshot };
        let instance = group.running()?;
        let installing = instance.raft.install_full_snapshot(vote, snapshot);
        let installed = instance.unless_ended(installing).await.and_then(Result::ok);
        installed.map(|response| response.vote).ok_or(Refusal::NotRunning)
    }
}

/// The position that the sender named must be the one in the rows.
fn check_position(state: &dyn StateRead, meta: &SnapshotMeta) -> Result<(), Refusal> {
    let found: Option<LogId> = state::applied(state).map_err(state_refusal)?.map(|(at, _)| at);
    if found == meta.last_log_id.as_ref().map(log_id) {
        return Ok(());
    }
    let detail =
        format!("the rows are at position {found:?}, but the sender specified a different one");
    Err(Refusal::BadFrame { detail })
}

pub(crate) fn state_refusal(error: state::StateError) -> Refusal {
    tracing::error!(%error, "a received state could not be written");
    Refusal::Failed
}
