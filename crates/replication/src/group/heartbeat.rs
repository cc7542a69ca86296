//! Sends the heartbeats of a group, and answers those of an idle group without waking Raft.
//!
//! openraft discards a response that takes longer than its heartbeat interval. The heartbeats here are the same
//! messages without that rule. Entries are acknowledged only on the append stream.

use std::sync::atomic::Ordering;

use dag_api::peer::v1 as pb;
use dag_api::peer::v1::append_result::Result as AppendResult;
use dag_types::NodeId;
use dag_types::heartbeat::FollowerLog;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::{AsyncRuntime, RaftMetrics, ServerState};
use tokio::time::Instant;

use super::RaftGroup;
use crate::followers::Purpose;
use crate::mux::Heartbeats;
use crate::mux::control::Call;
use crate::peer::Refusal;
use crate::types::{RaftVote, Types, log_id, raft_vote};
use crate::{wire, witness};

impl<R: AsyncRuntime> RaftGroup<R> {
    /// One beat of the node, at `now` by its [`AwakeClock`](crate::clock::AwakeClock). A leader adds its heartbeats,
    /// and any other copy checks that it still has a leader.
    pub(crate) fn beat(&self, now: Instant, heartbeats: &mut Heartbeats) {
        let (Ok(instance), link) = (self.running(), &self.inner.link) else { return };
        let metrics = instance.metrics.borrow_watched();
        let leads = metrics.state == ServerState::Leader;
        let Some(matched) = metrics.replication.as_ref().filter(|_| leads) else {
            if link.standing().misses_leader(now) {
                link.election_due.notify_one();
            }
            return;
        };
        let is_challenged = link.standing().is_challenged(now);
        if let Some(mut leadership) = link.followers.in_term(metrics.current_term) {
            let matched = matched.iter().map(|(replica, at)| (*replica, at.map(|at| at.index)));
            let voter_sets = metrics.membership_config.membership().get_joint_config();
            leadership.beat(matched, voter_sets, is_challenged);
            if leadership.is_disputed || leadership.obstructs() {
                link.election_due.notify_one();
            }
        }
        self.add_heartbeats(&metrics, Purpose::Beat, |_| true, heartbeats);
    }

    /// Adds a heartbeat for each chosen follower, if this copy leads.
    pub(super) fn add_heartbeats(
        &self,
        metrics: &RaftMetrics<Types<R>>,
        purpose: Purpose,
        is_chosen: impl Fn(u64) -> bool,
        heartbeats: &mut Heartbeats,
    ) {
        let (link, own, term) = (&self.inner.link, self.replica().0, metrics.current_term);
        let vote = raft_vote(term, own, true);
        let followers = metrics.replication.iter().filter(|_| metrics.vote == vote).flatten();
        for (&replica, &prev_log_id) in followers.filter(|(it, _)| **it != own && is_chosen(**it)) {
            let members = metrics.membership_config.membership();
            let Some(member) = members.get_node(&replica) else { continue };
            let Some(ticket) = link.followers.ticket(term, replica, purpose) else { continue };
            let mut heartbeat = wire::heartbeat_to_wire(&AppendEntriesRequest::<Types<R>> {
                vote,
                prev_log_id,
                leader_commit: metrics.cluster_committed,
                entries: Vec::new(),
            });
            if member.log_only && !self.spec().log_only {
                heartbeat.released = witness::released(metrics, replica);
            }
            let call = Call::heartbeat(link.header(replica), heartbeat, ticket);
            heartbeats.entry(member.node).or_default().push(call);
        }
    }

    /// Answers a heartbeat from a log that is at rest. None if Raft has to answer it.
    pub(crate) fn confirm_leader(
        &self,
        from: NodeId,
        heartbeat: &pb::Heartbeat,
    ) -> Option<AppendResult> {
        let (instance, log) = (self.running().ok()?, &self.inner.log);
        let request = wire::heartbeat_from_wire::<R>(heartbeat).ok()?;
        if self.is_current(&request.vote) {
            self.inner.link.standing().leader_lives();
            self.heard_leader(from);
        }
        let acknowledged = request.prev_log_id.as_ref().map(log_id);
        let entry = acknowledged.and_then(|at| log.id_at(at.index));
        let bounds = log.bounds();
        let own =
            FollowerLog { vote: self.vote(), entry, is_durable: bounds.durable == bounds.last };
        if !own.confirms(&request.vote, acknowledged) {
            return None;
        }
        self.release(heartbeat.released);
        let committed = request.leader_commit.as_ref().map(log_id).min(acknowledged);
        let is_first = !instance.knows_position.swap(true, Ordering::SeqCst);
        let is_news = is_first || committed > log.committed();
        if is_news && !instance.learns_commit.swap(true, Ordering::SeqCst) {
            let _task = R::spawn(async move {
                let _ = instance.unless_ended(instance.raft.append_entries(request)).await;
                instance.learns_commit.store(false, Ordering::SeqCst);
            });
        }
        Some(AppendResult::Matched(pb::Matched { last: heartbeat.prev }))
    }

    /// Gives Raft a heartbeat, and returns its answer.
    pub(crate) async fn answer_heartbeat(
        &self,
        from: NodeId,
        heartbeat: &pb::Heartbeat,
    ) -> Result<AppendResult, Refusal> {
        let (request, instance) = (wire::heartbeat_from_wire(heartbeat)?, self.running()?);
        let vote = request.vote;
        let answer = instance.unless_ended(instance.raft.append_entries(request)).await;
        // The leader sends no more heartbeats while several of them wait for this copy's disk.
        self.hear(from, &vote);
        Ok(match answer.and_then(Result::ok).ok_or_else(|| self.why_stopped())? {
            Ok(_) => {
                self.release(heartbeat.released);
                AppendResult::Matched(pb::Matched { last: heartbeat.prev })
            }
            // Only a position can conflict.
            Err(AppendError::Conflict { .. }) => {
                AppendResult::Conflict(heartbeat.prev.unwrap_or_default())
            }
            Err(AppendError::HigherVote(vote)) => {
                AppendResult::HigherVote(wire::vote_to_wire(&vote))
            }
        })
    }

    /// Any request of a leader ends its silence, unless it has been deposed.
    pub(crate) fn hear(&self, from: NodeId, vote: &RaftVote) {
        if self.is_current(vote) {
            self.heard_leader(from);
        }
    }

    fn is_current(&self, vote: &RaftVote) -> bool {
        self.inner.log.vote().is_none_or(|own| own.term <= vote.leader_id().term)
    }

    /// The log's vote, durable or not.
    pub(super) fn vote(&self) -> Option<RaftVote> {
        self.inner.log.vote().map(|vote| raft_vote(vote.term, vote.voted_for, vote.committed))
    }
}
