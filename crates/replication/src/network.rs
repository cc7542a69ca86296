//! openraft's network of one group: every call goes to the clients that all groups share.
//!
//! A copy that may not campaign asks nobody for a vote, and (in `mux::serve`) one that is no candidate accepts no
//! transfer.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dag_api::peer::v1 as pb;
use dag_api::peer::v1::control_answer::Answer;
use dag_api::peer::v1::control_call::Call;
use dag_format::witness::STUB;
use dag_types::lost_tail::Inquiry;
use dag_types::{Candidacy, DatabaseId, Generation, NodeId, ReplicaId};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, once};
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, OptionalSend};
use storage::log::CopyLog;
use storage::state::gaps::GapView;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::fault::CopyFault;
use crate::followers::Followers;
use crate::gate::ServingGate;
use crate::link::LinkError;
use crate::mux::append::{Credit, Results};
use crate::mux::{Peer, Peers};
use crate::offload::Offload;
use crate::peer::Refusal;
use crate::snapshot::{self, Shipment, Snapshot, SnapshotContent};
use crate::standing::Standing;
use crate::state_machine::CopyState;
use crate::timeouts::SharedTimeouts;
use crate::types::{Member, RaftVote, Types, log_id};
use crate::wire;
use crate::witness::{Metrics, WitnessSender};

/// What all connections of one copy share.
pub(crate) struct GroupLink {
    pub database: DatabaseId,
    pub generation: Generation,
    pub replica: ReplicaId,
    pub peers: Arc<Peers>,
    pub log: CopyLog,
    pub timeouts: SharedTimeouts,
    pub credit: Credit,
    pub offload: Offload,
    /// How this copy stands for election, as far as its owner decides.
    pub standing: Mutex<Standing>,
    /// Whether it may at all, now; none for a group that is not gated.
    pub gate: Option<Arc<dyn ServingGate>>,
    pub followers: Followers,
    /// Wakes the election task.
    pub election_due: Notify,
    pub checksums: wire::Checksums,
    pub copy: Arc<CopyState>,
    pub fault: Arc<CopyFault>,
    /// On a witness: the last index whose body it is known not to owe anybody.
    pub released: Mutex<Option<u64>>,
    /// Set for a limited time after an unclean stop.
    pub inquiry: Mutex<Option<Inquiry>>,
    /// Each state that is being sent to a follower holds a clone.
    pub state_transfers: Arc<()>,
}

impl GroupLink {
    pub fn inquiry(&self) -> MutexGuard<'_, Option<Inquiry>> {
        self.inquiry.lock().expect("no panic while held")
    }

    /// Whether this copy may help to elect a candidate whose log ends here.
    pub fn may_elect(&self, last: Option<dag_types::LogId>) -> bool {
        self.inquiry().as_ref().is_none_or(|it| it.permits(last))
    }

    /// Whether this request is empty because its entries cannot be read.
    fn is_stuck_at<R: AsyncRuntime>(&self, request: &AppendEntriesRequest<Types<R>>) -> bool {
        let (before, purged) =
            (request.prev_log_id.as_ref().map(log_id), || self.log.bounds().purged);
        request.entries.is_empty()
            && self.fault.unreadable().is_some_and(|through| {
                before.map(|at| at.index) < Some(through)
                    && purged().map(|at| at.index) < Some(through)
            })
    }

    pub fn header(&self, to: u64) -> pb::Group {
        pb::Group {
            database: self.database.0,
            generation: self.generation.0,
            from_replica: self.replica.0,
            to_replica: to,
        }
    }

    /// Whether this copy may ask for votes now.
    pub fn may_campaign(&self) -> bool {
        self.gate_is_open() && self.standing().may_campaign(self.now())
    }

    /// Whether it may be handed leadership now, and keep it.
    pub fn is_candidate(&self) -> bool {
        self.gate_is_open() && self.standing().candidacy() == Candidacy::Freely
    }

    pub fn gate_is_open(&self) -> bool {
        self.gate.as_ref().is_none_or(|gate| gate.is_open())
    }

    pub fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a follower is being sent a state, and will need the log after it.
    pub fn is_sending_state(&self) -> bool {
        Arc::strong_count(&self.state_transfers) > 1
    }

    /// Raises [`Self::released`], and gives it.
    pub fn release(&self, index: Option<u64>) -> Option<u64> {
        let mut released = self.released.lock().unwrap_or_else(PoisonError::into_inner);
        *released = index.max(*released);
        *released
    }

    /// The time that [`Self::standing`] goes by.
    pub fn now(&self) -> Instant {
        self.peers.clock.now()
    }
}

/// Makes the connections of one Raft instance.
pub(crate) struct Network<R: AsyncRuntime> {
    pub link: Arc<GroupLink>,
    pub metrics: Metrics<R>,
    /// Cancelled when the instance has ended.
    pub ended: CancellationToken,
}

impl<R: AsyncRuntime> Network<R> {
    fn connection(&self, replica: u64, member: &Member, beats: bool) -> Connection<R> {
        let link = self.link.clone();
        let to_witness = (member.log_only && !link.copy.is_log_only()).then(|| WitnessSender {
            witness: replica,
            copy: link.copy.clone(),
            metrics: self.metrics.clone(),
            timeouts: link.timeouts.clone(),
            epoch: link.peers.epoch,
            after_crash: link.standing().saw_crash(),
            lag: Mutex::default(),
        });
        Connection {
            link,
            replica,
            node: member.node,
            beats,
            to_witness,
            ended: self.ended.clone(),
        }
    }
}

impl<R: AsyncRuntime> RaftNetworkFactory<Types<R>> for Network<R> {
    type Network = Connection<R>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Connection<R> {
        self.connection(target, member, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Connection<R> {
        self.connection(target, member, true)
    }
}

/// From this copy to one other.
pub(crate) struct Connection<R: AsyncRuntime> {
    link: Arc<GroupLink>,
    replica: u64,
    node: NodeId,
    /// Heartbeats go over the control stream, never behind mail.
    beats: bool,
    to_witness: Option<WitnessSender<R>>,
    ended: CancellationToken,
}

type RpcError<R> = RPCError<Types<R>>;
type AppendResults<'s, R> = BoxStream<'s, Result<AppendResult<Types<R>>, RpcError<R>>>;

/// Unreachable makes openraft wait before it tries again; a broken connection is tried at once.
fn rpc_error<R: AsyncRuntime>(error: LinkError) -> RpcError<R> {
    match error {
        LinkError::Broken { .. } => RPCError::Network(NetworkError::new(&error)),
        LinkError::Unreachable { .. }
        | LinkError::NotListening { .. }
        | LinkError::Deadline
        | LinkError::Refused(_) => RPCError::Unreachable(Unreachable::new(&error)),
    }
}

fn unexpected<R: AsyncRuntime>() -> RpcError<R> {
    rpc_error(LinkError::broken("unexpected response type"))
}

impl<R: AsyncRuntime> Connection<R> {
    fn peer(&self) -> Arc<Peer> {
        self.link.peers.get(self.node)
    }

    async fn call(&self, call: Call, option: &RPCOption) -> Result<Answer, LinkError> {
        let deadline = Instant::now() + option.hard_ttl();
        self.peer().control.call(self.link.header(self.replica), call, deadline).await
    }

    fn ensure_may_campaign(&self) -> Result<(), RpcError<R>> {
        if self.link.may_campaign() {
            return Ok(());
        }
        Err(rpc_error(Refusal::MayNotCampaign.into()))
    }

    async fn ask_for_vote(
        &self,
        call: Call,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RpcError<R>> {
        self.ensure_may_campaign()?;
        let answer = self.call(call, option).await;
        if matches!(answer, Ok(_) | Err(LinkError::Refused(_))) {
            let granted = matches!(&answer, Ok(Answer::Vote(vote)) if vote.granted);
            self.link.standing().answered(granted);
            self.link.election_due.notify_one();
        }
        match answer.map_err(rpc_error)? {
            Answer::Vote(answer) => {
                wire::vote_answer_from_wire(&answer).map_err(|e| rpc_error(LinkError::broken(e)))
            }
            _ => Err(unexpected()),
        }
    }

    /// Sends requests in a new session.
    async fn send<'s>(
        &'s self,
        requests: impl Stream<Item = AppendEntriesRequest<Types<R>>> + Send + 's,
    ) -> Result<AppendResults<'s, R>, RpcError<R>> {
        let (link, header) = (&self.link, self.link.header(self.replica));
        let deadline = Instant::now() + link.timeouts.get().call();
        // A witness may be behind a slow link, where heartbeats wait for what is under way.
        let share = if self.to_witness.is_some() { 8 } else { 1 };
        let credit = Credit { bytes: link.credit.bytes.div_ceil(share), ..link.credit };
        let session = self.peer().append.open(header, credit, deadline).await;
        let session = session.map_err(rpc_error)?;
        // In a mailbox database, a commit travels with the next entry or heartbeat. A request of its own would cost as
        // much as the entry's, and nothing that the leader promises waits for it. All nodes act on their copies of the
        // other groups.
        let (tells_commits, mut is_first) =
            (link.database < DatabaseId::FIRST_MAILBOX_DATABASE, true);
        let calls = self.calls(requests.filter(move |request| {
            ready(std::mem::take(&mut is_first) || tells_commits || !request.entries.is_empty())
        }));
        let results = Results::new(session, calls).map(|result| {
            let result = result.map_err(rpc_error)?;
            wire::result_from_wire(result).map_err(|refusal| rpc_error(refusal.into()))
        });
        // openraft reads a stream to its end even after a shutdown, which would keep the copy's objects alive.
        Ok(results.take_until(self.ended.cancelled()).boxed())
    }

    /// An empty request that succeeds if the follower already has all entries of this one.
    ///
    /// A new leader searches for the end of each follower's log by sending entries of earlier terms, most of which the
    /// follower has. An entry's id does not show whether a witness has its body, so witnesses always get the entries.
    fn question_instead_of(
        &self,
        request: &AppendEntriesRequest<Types<R>>,
    ) -> Option<AppendEntriesRequest<Types<R>>> {
        let last = request.entries.last()?.log_id;
        let is_inherited = log_id(&last).term < request.vote.leader_id().term;
        let has_witness = self.to_witness.is_some() || self.link.copy.is_log_only();
        (is_inherited && !has_witness).then(|| AppendEntriesRequest {
            vote: request.vote,
            prev_log_id: Some(last),
            leader_commit: request.leader_commit,
            entries: Vec::new(),
        })
    }

    /// Requests as they go over the wire.
    fn calls<'s>(
        &'s self,
        requests: impl Stream<Item = AppendEntriesRequest<Types<R>>> + Send + 's,
    ) -> BoxStream<'s, pb::AppendCall> {
        let link = &self.link;
        if let Some(sender) = &self.to_witness {
            let abridged = requests.then(|request| sender.abridge(request));
            return abridged
                .scan((), |(), request| ready(request))
                .map(|request| wire::append_to_wire(&request, &wire::Checksums::default()))
                .boxed();
        }
        let calls = requests.map(|request| wire::append_to_wire(&request, &link.checksums));
        if !link.copy.is_log_only() {
            return calls.boxed();
        }
        // After a start a witness learns only so which bodies it lacks.
        let note_stubs = |call: &pb::AppendCall| {
            link.release(
                call.entries.iter().rfind(|entry| entry.payload == STUB).map(|stub| stub.index),
            );
        };
        calls.inspect(note_stubs).boxed()
    }

    async fn beat(
        &self,
        request: &AppendEntriesRequest<Types<R>>,
        option: &RPCOption,
    ) -> Result<AppendResult<Types<R>>, RpcError<R>> {
        let call = Call::Heartbeat(wire::heartbeat_to_wire(request));
        match self.call(call, option).await.map_err(rpc_error)? {
            Answer::Heartbeat(result) => {
                wire::result_from_wire(result).map_err(|refusal| rpc_error(refusal.into()))
            }
            _ => Err(unexpected()),
        }
    }
}

impl<R: AsyncRuntime> RaftNetworkV2<Types<R>> for Connection<R> {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<AppendResult<Types<R>>, RpcError<R>> {
        let mut results = self.stream_append(once(ready(request)), option).await?;
        results.next().await.ok_or_else(unexpected)?
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s, R>, RpcError<R>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.beats {
                let this = &*self;
                let beats = futures::stream::unfold(input, move |mut input| {
                    let option = option.clone();
                    async move {
                        let request = input.next().await?;
                        Some((this.beat(&request, &option).await, input))
                    }
                });
                return Ok(beats.boxed());
            }
            let mut input = input;
            let Some(first) = input.next().await else {
                return Ok(futures::stream::empty().boxed());
            };
            if let Some(question) = self.question_instead_of(&first) {
                let answer = self.send(once(ready(question))).await?.next().await;
                let answer = answer.ok_or_else(unexpected)??;
                if !matches!(answer, Err(AppendError::Conflict { .. })) {
                    return Ok(once(ready(Ok(answer))).boxed());
                }
            }
            // openraft purges no entry that an open stream still has to send, so such a stream ends with an error.
            let is_stuck = Arc::new(AtomicBool::new(false));
            let (link, noted) = (self.link.clone(), is_stuck.clone());
            let input = once(ready(first)).chain(input).take_while(move |request| {
                noted.store(link.is_stuck_at(request), Ordering::Relaxed);
                ready(!noted.load(Ordering::Relaxed))
            });
            let stuck = futures::stream::iter([()]).filter_map(move |()| {
                let error = || Err(rpc_error(LinkError::broken("the log has a damaged body")));
                ready(is_stuck.load(Ordering::Relaxed).then(error))
            });
            Ok(self.send(input).await?.chain(stuck).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RpcError<R>> {
        self.link.standing().stands(self.node, option.hard_ttl(), self.link.now());
        let call = Call::Vote(wire::vote_call_to_wire(&request));
        let answer = self.ask_for_vote(call, &option).await;
        self.link.standing().stops_awaiting(self.node);
        answer
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RpcError<R>> {
        let call = Call::PreVote(wire::vote_call_to_wire(&request));
        let answer = self.ask_for_vote(call, &option).await?;
        // openraft sees no heartbeats, so it would not know that the leader has been heard since.
        let is_wanted = self.link.standing().wants_election(self.node, self.link.now());
        if answer.vote_granted && !(is_wanted && self.link.may_elect(self.link.log.bounds().last)) {
            return Err(rpc_error(Refusal::MayNotCampaign.into()));
        }
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        let SnapshotContent::View(view) = snapshot.snapshot else {
            let error = LinkError::broken("a snapshot without content");
            return Err(StreamingError::Unreachable(Unreachable::new(&error)));
        };
        let shipment = Shipment {
            to: self.node,
            group: self.link.header(self.replica),
            vote,
            meta: snapshot.meta,
            view: self.to_witness.is_none().then(|| Arc::new(GapView(view)) as _),
            offload: self.link.offload,
        };
        let _keeps_log = self.link.state_transfers.clone();
        let peers = &self.link.peers;
        let sent = async {
            // Mail may wait for a witness, so its position does not wait for whole states.
            let _turn =
                if shipment.view.is_some() { Some(peers.bulk().acquire().await) } else { None };
            let peer = peers.get(shipment.to);
            tokio::select! {
                biased;
                sent = snapshot::send(peers.dialer(), shipment) => sent,
                () = peer.lost.notified() => Err(LinkError::broken("the node was lost")),
            }
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sent => sent.map_err(|error| {
                let (db, peer) = (self.link.database, self.node);
                // A node that is down is reported elsewhere, and is tried every second.
                if !matches!(error, LinkError::Unreachable { .. } | LinkError::NotListening { .. }) {
                    tracing::warn!(%db, %peer, %error, "a snapshot was not sent");
                }
                // Never at once: a state is too large to be sent in a tight loop.
                StreamingError::Unreachable(Unreachable::new(&error))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<R>>, RpcError<R>> {
        let term = request.from_leader().leader_id().term;
        if let Some(mut leadership) = self.link.followers.in_term(term) {
            leadership.hands_over = true;
        }
        let call = Call::Transfer(wire::transfer_to_wire(&request));
        match self.call(call, &option).await.map_err(rpc_error)? {
            Answer::Transfer(answer) => wire::transfer_answer_from_wire(&answer)
                .map_err(|e| rpc_error(LinkError::broken(e))),
            _ => Err(unexpected()),
        }
    }
}
