//! Asks the voters whether they still follow this leader, without waiting for earlier heartbeats.
//!
//! openraft has one heartbeat in progress for each follower. Its own read round therefore waits for the previous
//! round, or for a periodic heartbeat that is being held back, before its round trip even starts. The heartbeats here
//! are the same messages, sent independently. They can only confirm a leader: every other outcome is left to openraft.
//!
//! While a majority answers promptly, the other voters are spared: they are asked only if it fails to do so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_api::peer::v1::append_result::Result as AppendResult;
use dag_api::peer::v1::control_answer::Answer;
use dag_api::peer::v1::control_call::Call;
use dag_types::NodeId;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use crate::group::Instance;
use crate::mux::control::Pace;
use crate::network::GroupLink;
use crate::types::{Types, raft_vote};
use crate::wire;

/// Unanswered heartbeats for one voter. This bounds what a distant or stalled voter is sent.
const UNANSWERED_MAX: usize = 32;
/// A majority that confirms within this time is asked alone in the next round, for as long again.
const PROMPT: Duration = Duration::from_millis(2);

/// Sends the heartbeats of one copy's read rounds.
pub(super) struct QuorumCheck {
    link: Arc<GroupLink>,
    /// By replica.
    room: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
    /// The voters that confirmed the last round, if they were prompt.
    prompt: Mutex<Option<BTreeSet<u64>>>,
}

impl QuorumCheck {
    pub fn new(link: Arc<GroupLink>) -> Self {
        Self { link, room: Mutex::default(), prompt: Mutex::default() }
    }

    /// Whether a majority has accepted this copy as the leader of `term` after this call started.
    pub async fn confirms<R: AsyncRuntime>(&self, instance: &Instance<R>, term: u64) -> bool {
        let own = self.link.replica.0;
        let vote = raft_vote(term, own, true);
        // From Raft itself, because its metrics may lag. This is also the leader's own confirmation.
        let members = instance.raft.with_raft_state(move |state| {
            (*state.vote_ref() == vote).then(|| state.membership_state.effective().clone())
        });
        let Some(Ok(Some(members))) = instance.unless_ended(members).await else { return false };
        self.room().retain(|replica, _| members.get_node(replica).is_some());
        let mut heartbeats = Vec::new();
        {
            let metrics = instance.raft.metrics();
            let metrics = metrics.borrow_watched();
            let Some(matching) = metrics.replication.as_ref().filter(|_| metrics.vote == vote)
            else {
                return false;
            };
            for voter in members.voter_ids().filter(|voter| *voter != own) {
                let Some(member) = members.get_node(&voter) else { continue };
                let heartbeat = wire::heartbeat_to_wire(&AppendEntriesRequest::<Types<R>> {
                    vote,
                    prev_log_id: matching.get(&voter).copied().flatten(),
                    leader_commit: metrics.cluster_committed,
                    entries: Vec::new(),
                });
                heartbeats.push((voter, member.node, heartbeat));
            }
        }
        let prompt = self.prompt().take();
        let (first, others): (Vec<_>, Vec<_>) = heartbeats
            .into_iter()
            .partition(|(voter, ..)| prompt.as_ref().is_none_or(|prompt| prompt.contains(voter)));
        let (answers, mut confirmations) = mpsc::unbounded_channel();
        let (mut confirmed, end) = (BTreeSet::from([own]), Instant::now() + PROMPT);
        let sets = members.get_joint_config();
        self.ask::<R>(first, answers.clone());
        let gathered = timeout_at(end, gather(sets, &mut confirmed, &mut confirmations)).await;
        if gathered == Ok(true) {
            *self.prompt() = Some(confirmed);
            return true;
        }
        self.ask::<R>(others, answers);
        gather(sets, &mut confirmed, &mut confirmations).await
    }

    /// Sends each voter its heartbeat, and reports those that accept it.
    fn ask<R: AsyncRuntime>(
        &self,
        heartbeats: Vec<(u64, NodeId, pb::Heartbeat)>,
        answers: mpsc::UnboundedSender<u64>,
    ) {
        for (voter, node, heartbeat) in heartbeats {
            let Some(permit) = self.permit(voter) else { continue };
            let (link, answers) = (self.link.clone(), answers.clone());
            // It outlives the round, so that it counts as unanswered for as long as it is.
            let _task = R::spawn(async move {
                if follows(&link, voter, node, heartbeat).await {
                    let _ = answers.send(voter);
                }
                drop(permit);
            });
        }
    }

    fn permit(&self, voter: u64) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(UNANSWERED_MAX));
        self.room().entry(voter).or_insert_with(new).clone().try_acquire_owned().ok()
    }

    fn room(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Arc<Semaphore>>> {
        self.room.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn prompt(&self) -> std::sync::MutexGuard<'_, Option<BTreeSet<u64>>> {
        self.prompt.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds confirmations until they are a quorum. Returns false if no more can arrive before that.
async fn gather(
    voter_sets: &[BTreeSet<u64>],
    confirmed: &mut BTreeSet<u64>,
    confirmations: &mut mpsc::UnboundedReceiver<u64>,
) -> bool {
    while !is_quorum(voter_sets, confirmed) {
        let Some(voter) = confirmations.recv().await else { return false };
        confirmed.insert(voter);
    }
    true
}

/// Whether the voter accepts the heartbeat within the time that openraft allows its own.
async fn follows(link: &GroupLink, voter: u64, node: NodeId, heartbeat: pb::Heartbeat) -> bool {
    let deadline = Instant::now() + Duration::from_millis(link.timeouts.heartbeat);
    let peer = link.peers.get(node);
    let call = Call::Heartbeat(heartbeat);
    matches!(
        peer.control.call(link.header(voter), call, Pace::AtOnce, deadline).await,
        Ok(Answer::Heartbeat(pb::AppendResult { result: Some(AppendResult::Matched(_)) }))
    )
}

/// During a change of members, a quorum is a majority of the old voters and a majority of the new ones.
fn is_quorum(voter_sets: &[BTreeSet<u64>], confirmed: &BTreeSet<u64>) -> bool {
    let has_majority =
        |voters: &BTreeSet<u64>| 2 * voters.intersection(confirmed).count() > voters.len();
    !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_a_majority_of_every_set_of_voters() {
        let check = |sets: &[&[u64]], confirmed: &[u64]| {
            let set = |replicas: &[u64]| replicas.iter().copied().collect::<BTreeSet<u64>>();
            is_quorum(&sets.iter().map(|it| set(it)).collect::<Vec<_>>(), &set(confirmed))
        };
        assert!(check(&[&[1]], &[1]) && check(&[&[1, 2, 3]], &[1, 3]));
        assert!(!check(&[&[1, 2]], &[1]) && !check(&[&[1, 2, 3, 4]], &[1, 2]));
        // A leader that is being removed does not count for the new voters.
        assert!(!check(&[&[2, 3, 4]], &[1, 2]));
        assert!(!check(&[&[1, 2, 3], &[3, 4, 5]], &[1, 2, 3]));
        assert!(check(&[&[1, 2, 3], &[3, 4, 5]], &[1, 3, 4]));
        assert!(!check(&[], &[1]));
    }
}
