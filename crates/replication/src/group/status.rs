//! How a copy stands, by its own knowledge, without asking anybody.

use dac::hearing::Voter;
use dac::keeper::Seen;
use dag_types::fitness::Ailment;
use dag_types::{DatabaseId, Generation, LogId, Millis, NodeId, ReplicaId};
use openraft::async_runtime::WatchReceiver;
use openraft::{AsyncRuntime, Instant, ServerState};

use super::{LeaderHint, RaftGroup};
use crate::event::Role;
use crate::state_machine::Mounted;
use crate::types::log_id;

/// A copy's own knowledge of its group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupStatus {
    /// The database.
    pub database: DatabaseId,
    /// Which incarnation.
    pub generation: Generation,
    /// Which copy.
    pub replica: ReplicaId,
    /// Its role; a cached one, never a proof.
    pub role: Role,
    /// Who leads, as far as it knows.
    pub leader: Option<LeaderHint>,
    /// Raft's term.
    pub term: u64,
    /// The end of its log.
    pub last: Option<LogId>,
    /// The last entry of its log that is durable.
    pub durable: Option<LogId>,
    /// The last entry that it knows to be committed.
    pub committed: Option<LogId>,
    /// The last entry that it applied.
    pub applied: Option<LogId>,
    /// The last entry whose effects are durable in its state.
    pub flushed: Option<LogId>,
    /// The last entry that is not in the log any more.
    pub purged: Option<LogId>,
    /// The other copies, as the leader knows them; empty where this copy does not lead.
    pub followers: Vec<FollowerStatus>,
    /// All copies of the group.
    pub members: Vec<MemberStatus>,
    /// Whether a change of the members is under way.
    pub joint: bool,
    /// The members are one set of voters, and known to be committed: no leader goes back to those before.
    pub settled: bool,
    /// The mount that was applied last.
    pub mounted: Option<Mounted>,
    /// Whether this copy serves, by what it knows.
    pub serving: bool,
    /// Its node has no leave to serve it, so the database may have continued elsewhere even if this copy leads.
    pub fenced: bool,
    /// How long this copy has not heard a leader; 0 for the leader, and the greatest number where it heard none
    /// since it was started: who leads is known from before then.
    pub leader_silent: Millis,
    /// How long it can lead at most.
    pub leads_for: Millis,
    /// Whether it may ask for votes.
    pub may_campaign: bool,
    /// Whether it may be handed leadership, and be mounted when it leads.
    pub candidate: bool,
    /// Whether it refuses votes because it started a moment ago.
    pub vote_quarantine: bool,
    /// What keeps it from serving as the leader, if anything.
    pub ailment: Option<Ailment>,
    /// Why it is Failed, if it is.
    pub failed: Option<String>,
    /// It is Failed because it holds entries, from this one on, that were agreed to and that its leader lacks.
    pub holds_more: Option<u64>,
    /// An entry that it acknowledged once and lacks: see [`GroupCalls::owe`](super::GroupCalls::owe).
    pub owes: Option<LogId>,
}

impl GroupStatus {
    /// Whether a majority of the voters answered this leader a moment ago. Who never did counts, too, while the
    /// election was a moment ago. During a change of the voters half of them all is enough.
    pub fn is_followed(&self, within: Millis) -> bool {
        let answers = |voter: &&MemberStatus| {
            let known = self.followers.iter().find(|known| known.replica == voter.replica);
            let silent = known.and_then(|known| known.silent_ms).unwrap_or(self.leads_for.0);
            voter.replica == self.replica || silent <= within.0
        };
        let voters = self.members.iter().filter(|member| member.voter);
        let (all, answer) = (voters.clone().count(), voters.filter(answers).count());
        2 * answer + usize::from(self.joint) > all || all == 0
    }
}

/// Another copy, as the leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The copy.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// Up to where its durable log equals the leader's.
    pub matched: Option<LogId>,
    /// Milliseconds since the last request that it accepted was sent; `None` where there was none.
    pub silent_ms: Option<u64>,
}

/// A member of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberStatus {
    /// The copy.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// Whether it votes, in any set of a joint membership.
    pub voter: bool,
    /// Whether it is a witness.
    pub log_only: bool,
}

impl GroupStatus {
    /// What the keeper of the node's gate has to see of the control group.
    pub fn seen(&self) -> Seen {
        let others = self.members.iter().filter(|it| it.voter && it.replica != self.replica);
        let voters = others.map(|member| {
            let follower = self.followers.iter().find(|it| it.replica == member.replica);
            let answered = follower.and_then(|follower| follower.silent_ms).map(Millis);
            Voter { node: member.node, answered }
        });
        Seen {
            leader: self.leader.map(|leader| leader.node),
            office: (self.role == Role::Leader).then_some(self.term),
            voters: voters.collect(),
            store_failed: false,
        }
    }
}

impl<R: AsyncRuntime> RaftGroup<R> {
    /// Role and term, by openraft's cached metrics.
    pub(super) fn role(&self) -> (Role, u64) {
        let Some(instance) = self.instance() else { return (Role::Stopped, 0) };
        let metrics = instance.server_metrics.borrow_watched();
        let role = match metrics.state {
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Stopped,
        };
        (role, metrics.vote.leader_id().term)
    }

    pub fn leader(&self) -> Option<LeaderHint> {
        let instance = self.instance()?;
        let metrics = instance.server_metrics.borrow_watched();
        let replica = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&replica)?;
        Some(LeaderHint { replica: ReplicaId(replica), node: member.node })
    }

    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        let Some(instance) = self.instance() else { return false };
        let metrics = instance.server_metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        sets.iter().any(|voters| voters.contains(&replica.0))
    }

    /// The node of a member, by the membership that this copy uses.
    pub(crate) fn node_of(&self, replica: u64) -> Option<NodeId> {
        let instance = self.instance()?;
        let metrics = instance.server_metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&replica).map(|member| member.node)
    }

    pub fn status(&self) -> GroupStatus {
        let (inner, spec) = (&*self.inner, self.spec());
        let (role, term) = self.role();
        let bounds = inner.log.bounds();
        let mut status = GroupStatus {
            database: spec.database,
            generation: spec.generation,
            replica: spec.replica,
            role,
            leader: self.leader(),
            term,
            last: bounds.last,
            durable: bounds.durable,
            committed: inner.log.committed(),
            applied: inner.copy.applied(),
            flushed: inner.copy.flushed(),
            purged: bounds.purged,
            followers: Vec::new(),
            members: Vec::new(),
            joint: false,
            settled: false,
            mounted: inner.copy.mounted(),
            serving: self.serving().is_ok(),
            fenced: self.is_fenced(),
            leader_silent: match role {
                Role::Leader => Millis(0),
                _ => {
                    let silence = inner.link.standing().leader_silence(tokio::time::Instant::now());
                    Millis(silence.map_or(u64::MAX, |silence| silence.as_millis() as u64))
                }
            },
            leads_for: {
                let since = inner.link.standing().leads_for(inner.link.now());
                Millis(since.as_millis() as u64)
            },
            may_campaign: self.may_campaign(),
            candidate: self.is_candidate(),
            vote_quarantine: self.in_vote_quarantine(),
            ailment: self.ailment(),
            failed: inner.fault.reason().map(str::to_owned),
            holds_more: inner.fault.holds_more(),
            owes: self.owes(),
        };
        self.add_members(&mut status);
        status
    }

    fn add_members(&self, status: &mut GroupStatus) {
        let Some(instance) = self.instance() else { return };
        // openraft cannot publish the next metrics meanwhile, so nothing below may wait.
        let metrics = instance.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        status.joint = membership.get_joint_config().len() > 1;
        status.committed = metrics.local_committed.as_ref().map(log_id).max(status.committed);
        let at = metrics.membership_config.log_id().as_ref().map(log_id);
        status.settled = !status.joint && at.is_some() && at <= status.committed;
        status.members = membership
            .nodes()
            .map(|(replica, member)| MemberStatus {
                replica: ReplicaId(*replica),
                node: member.node,
                log_only: member.log_only,
                voter: membership.get_joint_config().iter().any(|voters| voters.contains(replica)),
            })
            .collect();
        let Some(replication) = &metrics.replication else { return };
        let leadership = self.inner.link.followers.in_term(metrics.current_term);
        status.followers = replication
            .iter()
            .filter(|(replica, _)| **replica != status.replica.0)
            .filter_map(|(&replica, matched)| {
                let member = membership.get_node(&replica)?;
                let heard = metrics.heartbeat.as_ref().and_then(|beats| *beats.get(&replica)?);
                let proven = leadership.as_ref().and_then(|it| it.proven_at(replica));
                let ages = [heard.map(|at| at.elapsed()), proven.map(|at| at.elapsed())];
                Some(FollowerStatus {
                    replica: ReplicaId(replica),
                    node: member.node,
                    matched: matched.as_ref().map(log_id),
                    silent_ms: ages.into_iter().flatten().min().map(|age| age.as_millis() as u64),
                })
            })
            .collect();
    }
}
