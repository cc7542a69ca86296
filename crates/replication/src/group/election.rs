//! Starts campaigns and answers requests for votes, at the times that [`crate::standing`] decides.
//!
//! openraft's own timers are off, and its leader lease never expires. A follower keeps its promise to the leader
//! here instead, and ends openraft's lease once that promise is over. Raft is safe whenever an election starts, so
//! nothing in this module affects safety.

use std::sync::Mutex;
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_api::peer::v1::control_call::Call;
use dag_types::{DatabaseId, Generation, LogId, NodeId, ReplicaId};
use futures::future::OptionFuture;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::{Instance, RaftGroup};
use crate::clock::TIMER_SLACK;
use crate::event::{Event, Role};
use crate::peer::Refusal;
use crate::types::{Types, log_id, raft_log_id, raft_vote};
use crate::wire;

/// Campaigns for mailbox databases that a node works on at a time.
const SLOTS: usize = 16;
/// A campaign gives up its slot when a timer of this length is punctual, because it is then waiting for the network
/// and not for the processor.
const SLOT_TIME: Duration = Duration::from_millis(50);
/// It does so after this many late timers in any case.
const SLOT_TIMERS_MAX: usize = 10;
/// How long after its start a copy waits for a candidate that has every committed entry. The wait ends, because the
/// copy that has them may be unable to pass them on.
const COMMITTED_WAIT: Duration = Duration::from_secs(30);
/// The ID of no replica.
const NOBODY: u64 = u64::MAX;

/// What the elections of all groups of a node share.
pub(crate) struct Elections {
    slots: Semaphore,
    /// When this node last voted for a copy of a mailbox database on another node.
    last_vote: Mutex<Option<Instant>>,
}

impl Default for Elections {
    fn default() -> Self {
        Self { slots: Semaphore::new(SLOTS), last_vote: Mutex::default() }
    }
}

pub(super) async fn run<R: AsyncRuntime>(group: RaftGroup<R>) {
    let stop = &group.inner.stop;
    while !stop.is_cancelled() {
        group.review_leadership().await;
        let wait = group.until_campaign();
        if wait == Some(Duration::ZERO) {
            stop.run_until_cancelled(group.campaign()).await;
            continue;
        }
        tokio::select! {
            () = stop.cancelled() => {}
            () = group.inner.link.election_due.notified() => {}
            Some(()) = OptionFuture::from(wait.map(sleep)) => {}
        }
    }
}

impl<R: AsyncRuntime> RaftGroup<R> {
    /// Acts on what the responses to a leader's heartbeats have shown.
    async fn review_leadership(&self) {
        let (Some(term), Some(instance)) = (self.leading(), self.instance()) else { return };
        let (is_disputed, obstructs) = match self.inner.link.followers.in_term(term) {
            Some(mut it) => (std::mem::take(&mut it.is_disputed), it.obstructs()),
            None => return,
        };
        if obstructs {
            self.resign("a majority of the voters does not respond").await;
        } else if is_disputed {
            let _ = instance.raft.trigger().heartbeat().await;
        }
    }

    /// Steps down, so that the others can elect a leader that serves.
    pub(super) async fn resign(&self, why: &str) {
        let db = self.spec().database;
        tracing::warn!(%db, why, "this copy cannot serve, and gives up leadership");
        if let Err(error) = self.step_down().await {
            tracing::error!(%db, %error, "failed to step down as leader");
        }
    }

    /// The control group and the directory never wait for the elections of other groups.
    fn shared_elections(&self) -> Option<&Elections> {
        let is_mail = self.spec().database >= DatabaseId::FIRST_MAILBOX_DATABASE;
        is_mail.then_some(&*self.inner.elections)
    }

    /// The time until this copy asks for votes. None while it has a leader or may not campaign.
    fn until_campaign(&self) -> Option<Duration> {
        if matches!(self.role().0, Role::Leader | Role::Stopped) || !self.may_campaign() {
            return None;
        }
        let (active, voters) = (self.inner.copy.mounted().map(|it| it.node), self.voters());
        let last_vote = self.shared_elections().and_then(|it| *it.last_vote.lock().ok()?);
        let (now, mut standing) = (self.inner.link.now(), self.inner.link.standing());
        standing.take_turn((self.inner.node, self.replica()), active, &voters);
        standing.misses_leader(now).then(|| standing.next_campaign(last_vote) - now)
    }

    /// The nodes of the voters, in the order of their replica ids.
    fn voters(&self) -> Vec<NodeId> {
        let Some(instance) = self.instance() else { return Vec::new() };
        let metrics = instance.server_metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let node = |replica| members.get_node(&replica).map(|member| member.node);
        members.voter_ids().filter_map(node).collect()
    }

    /// Asks for votes, first only whether it would get them.
    async fn campaign(&self) {
        let link = &self.inner.link;
        let shared = self.shared_elections().filter(|_| self.is_voter(self.replica()));
        let slot = OptionFuture::from(shared.map(|it| it.slots.acquire())).await;
        let (Some(Duration::ZERO), Some(instance)) = (self.until_campaign(), self.instance())
        else {
            return;
        };
        tracing::debug!(db = %self.spec().database, "asks for votes");
        link.standing().asks(link.now());
        if !self.is_voter(self.replica()) {
            return self.call_witness().await;
        }
        let (term, mut metrics) = (self.role().1, instance.raft.server_metrics());
        let elected = async {
            self.end_lease(&instance).await;
            let _ = instance.raft.trigger().elect(true).await;
            let is_decided = || self.role().1 > term && self.leader().is_some();
            while slot.is_some() && !is_decided() && metrics.changed().await.is_ok() {}
        };
        let denied = async {
            while !link.standing().was_denied() {
                link.election_due.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = elected => {}
            () = denied => {}
            () = spare_time() => {}
        }
    }

    /// A learner may have got its vote without learning of it. openraft lets it ask nobody, and a witness campaigns only
    /// after it has denied a voter, so neither would act.
    async fn call_witness(&self) {
        let members = self.status().members;
        let Some(witness) = members.iter().find(|it| it.log_only && it.voter) else { return };
        let link = &self.inner.link;
        let vote = raft_vote(self.role().1 + 1, self.replica().0, false);
        let request = VoteRequest::<Types<R>>::new(vote, self.last().map(raft_log_id));
        let call = Call::PreVote(wire::vote_call_to_wire(&request));
        let deadline = Instant::now() + link.timeouts.get().call();
        let peer = link.peers.get(witness.node);
        drop(peer.control.call(link.header(witness.replica.0), call, deadline).await);
    }

    /// openraft ends a follower's lease when its leader announces a transfer, whoever the target is.
    async fn end_lease(&self, instance: &Instance<R>) {
        if let Some(vote) = self.vote().filter(|vote| vote.is_committed()) {
            let transfer = TransferLeaderRequest::new(vote, NOBODY, None);
            let _ = instance.raft.handle_transfer_leader(transfer).await;
        }
    }

    /// The process on `node` has ended. A copy that followed it does not wait for its silence.
    pub(crate) fn lose_peer(&self, node: NodeId) {
        let link = &self.inner.link;
        if link.standing().lose(node, link.now()) {
            link.election_due.notify_one();
        }
    }

    pub fn hear_committed(&self, entry: LogId) {
        if Generation::of_term(entry.term) == self.inner.spec.generation {
            let mut known = self.inner.committed_elsewhere.lock().expect("no panic while held");
            *known = (*known).max(Some(entry));
        }
    }

    /// Whether a log that ends here is too short for this copy's vote; see [`super::GroupCalls::hear_committed`].
    fn awaits_more_than(&self, last: Option<LogId>) -> bool {
        self.inner.started.elapsed() < COMMITTED_WAIT
            && last < *self.inner.committed_elsewhere.lock().expect("no panic while held")
    }

    /// Answers a candidate on the node `from`.
    pub(crate) async fn answer_vote(
        &self,
        from: NodeId,
        call: &pb::VoteCall,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<Types<R>>, Refusal> {
        let request = wire::vote_call_from_wire(call, self.vote())?;
        // A transfer is authorised by the leader whose lease the quarantine protects.
        if self.in_vote_quarantine() && !call.leadership_transfer {
            return Err(Refusal::VoteQuarantine);
        }
        // Raft rejects a log that is shorter than this copy's own, and then campaigns with that.
        let offered = request.last_log_id.as_ref().map(log_id);
        let is_doubted = !call.leadership_transfer && !self.inner.link.may_elect(offered);
        if offered >= self.last() && (is_doubted || self.awaits_more_than(offered)) {
            return Err(Refusal::VoteQuarantine);
        }
        let (instance, link) = (self.running()?, &self.inner.link);
        let (candidate, its_last) = (request.vote.leader_id().voted_for, request.last_log_id);
        let promised = link.standing().promised(link.now());
        let is_bound = self.leading().is_some()
            || promised.is_some_and(|node| node != from && node != self.inner.node);
        let answer = match self.vote().filter(|_| is_bound && !call.leadership_transfer) {
            Some(vote) => {
                link.standing().challenge(link.now());
                VoteResponse::new(vote, self.last().map(raft_log_id), false)
            }
            None => {
                let asking = async {
                    self.end_lease(&instance).await;
                    match is_pre_vote {
                        true => instance.raft.pre_vote(request).await,
                        false => instance.raft.vote(request).await,
                    }
                };
                let answer = instance.unless_ended(asking).await;
                answer.and_then(Result::ok).ok_or_else(|| self.why_stopped())?
            }
        };
        let now = link.now();
        if answer.vote_granted && is_pre_vote {
            link.standing().defer(candidate < self.replica().0, now);
        } else if answer.vote_granted {
            link.standing().voted(from, now);
            if let Some(shared) = self.shared_elections() {
                *shared.last_vote.lock().expect("no panic while held") = Some(now);
            }
        } else if its_last < answer.last_log_id
            && (!self.spec().log_only || self.is_voter(ReplicaId(candidate)))
        {
            let last = answer.last_log_id.as_ref().map(log_id);
            self.tell(Event::LongerLog { candidate: ReplicaId(candidate), last });
            link.standing().refused_shorter(now);
            link.election_due.notify_one();
        }
        Ok(answer)
    }
}

/// Resolves when the runtime has shown that it keeps up; see [`SLOT_TIME`].
async fn spare_time() {
    for _ in 0..SLOT_TIMERS_MAX {
        let start = Instant::now();
        sleep(SLOT_TIME).await;
        if start.elapsed() <= SLOT_TIME + TIMER_SLACK {
            return;
        }
    }
}
