//! Changing who belongs to a group.
//!
//! Every change goes through joint consensus, and only the leader can make it. A copy joins as a
//! learner first; it becomes a voter when the caller finds it close enough. A replica id is used
//! once for ever, so a copy that left never comes back under the same id.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use dag_format::envelope::{Body, Envelope};
use dag_types::witness::level_among;
use dag_types::{Mutant, ReplicaId};
use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{AsyncRuntime, ChangeMembers};
use thiserror::Error;
use tokio::sync::RwLockWriteGuard;
use tokio::time::Instant;

use super::{NotActive, ProposeError, Raft, RaftGroup};
use crate::membership::has_witness;
use crate::types::{Member, Types};
use crate::witness::ends_of_servers;

/// Why a change of members was not made, or not known to be made.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MembersError {
    /// This copy does not lead.
    #[error(transparent)]
    NotLeader(#[from] NotActive),
    /// The change is not possible now; nothing was changed.
    #[error("change the members: {detail}")]
    Refused {
        /// Why.
        detail: String,
    },
    /// The deadline passed, or leadership was lost, while the change was under way. The membership
    /// in the status says what became of it; a change that is half made is completed by the next
    /// leader's next change of voters.
    #[error("the outcome of the change is unknown: {why}")]
    OutcomeUnknown {
        /// What happened.
        why: &'static str,
    },
}

type Changed<R> = Result<
    openraft::raft::ClientWriteResponse<Types<R>>,
    RaftError<Types<R>, ClientWriteError<Types<R>>>,
>;

impl<R: AsyncRuntime> RaftGroup<R> {
    pub async fn add_learners(
        &self,
        learners: &BTreeMap<ReplicaId, Member>,
        deadline: Instant,
    ) -> Result<(), MembersError> {
        if learners.values().any(|member| member.log_only) && !self.has_seal_key() {
            return Err(MembersError::Refused { detail: "a witness needs a seal key".to_owned() });
        }
        let nodes = learners.iter().map(|(replica, member)| (replica.0, *member)).collect();
        self.change(ChangeMembers::AddNodes(nodes), true, deadline).await
    }

    pub async fn change_voters(
        &self,
        voters: &BTreeSet<ReplicaId>,
        deadline: Instant,
    ) -> Result<(), MembersError> {
        let mut sets = self.voter_sets().unwrap_or_default();
        if self.leading().is_some() && !sets.contains(voters) && !Mutant::VoteBeforeLevel.planted()
        {
            // A change that has begun cannot be withdrawn, and nothing commits until both sets have a majority.
            sets.push(voters.clone());
            try_join_all(sets.iter().map(|set| self.require_majority_of(set))).await?;
        }
        let voters: BTreeSet<u64> = voters.iter().map(|replica| replica.0).collect();
        let _no_writes = self.level(&voters).await?;
        self.change(ChangeMembers::ReplaceAllVoters(voters), true, deadline).await
    }

    async fn require_majority_of(&self, voters: &BTreeSet<ReplicaId>) -> Result<(), MembersError> {
        let members = self.status().members;
        let asking = members.iter().filter(|it| voters.contains(&it.replica)).map(async |it| {
            it.replica == self.replica() || self.readiness_of(it, None).await.is_some()
        });
        let needed = voters.len() / 2 + 1;
        let answers = FuturesUnordered::from_iter(asking).filter(|answer| ready(*answer));
        let found = answers.take(needed).count().await;
        let detail = format!(
            "{found} of {} voters respond, and {needed} are needed; `dagctl status` names the \
             nodes and links that are down",
            voters.len()
        );
        if found < needed { Err(MembersError::Refused { detail }) } else { Ok(()) }
    }

    pub async fn remove_learners(
        &self,
        learners: &BTreeSet<ReplicaId>,
        deadline: Instant,
    ) -> Result<(), MembersError> {
        let learners: BTreeSet<u64> = learners.iter().map(|replica| replica.0).collect();
        self.change(ChangeMembers::RemoveNodes(learners), true, deadline).await
    }

    pub async fn ensure_seal_key(
        &self,
        key: [u8; 32],
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        if self.has_seal_key() {
            return Ok(());
        }
        let term = self.leading().ok_or_else(|| self.not_active())?;
        let envelope =
            Envelope { lineage: self.inner.registry.local().lineage, body: Body::SealKey(key) };
        self.write(envelope.encode(), term, deadline).await.map(drop)
    }

    pub(super) fn has_seal_key(&self) -> bool {
        self.inner.copy.watch().borrow().seal_key.is_some()
    }

    /// Stops writes once the servers among new voters have everything: a witness may lack the body of any entry that
    /// the old ones commit.
    async fn level(
        &self,
        voters: &BTreeSet<u64>,
    ) -> Result<Option<RwLockWriteGuard<'_, ()>>, MembersError> {
        let raft = &self.instance().ok_or_else(|| self.not_active())?.raft;
        let members = raft.metrics().borrow_watched().membership_config.clone();
        let is_new = !members.membership().get_joint_config().contains(voters);
        if !is_new || !has_witness(members.membership()) || Mutant::VoteBeforeLevel.planted() {
            return Ok(None);
        }
        // First while writes go on: they do not wait for a server that is away or far behind.
        let patience = self.inner.link.timeouts.get().call();
        await_level(raft, voters, patience).await?;
        let no_writes = self.inner.writing.write().await;
        await_level(raft, voters, patience).await?;
        Ok(Some(no_writes))
    }

    async fn change(
        &self,
        change: ChangeMembers<u64, Member>,
        retain: bool,
        deadline: Instant,
    ) -> Result<(), MembersError> {
        let instance = self.instance().ok_or_else(|| self.not_active())?;
        let term = self.leading().ok_or_else(|| self.not_active())?;
        // openraft rejects a change until the first entry of the leader's term is committed.
        let mut state = self.inner.copy.watch();
        let committed = state.wait_for(|seen| seen.applied.is_some_and(|at| at.term >= term));
        if tokio::time::timeout_at(deadline, committed).await.is_err() {
            return Err(self.not_active().into());
        }
        self.ensure_may_append(term).map_err(|_| self.not_active())?;
        let change = instance.raft.change_membership(change, retain);
        match tokio::time::timeout_at(deadline, change).await {
            Err(_) => Err(MembersError::OutcomeUnknown { why: "the deadline passed" }),
            Ok(changed) => self.judge(changed),
        }
    }

    fn judge(&self, changed: Changed<R>) -> Result<(), MembersError> {
        match changed {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(_)) => {
                Err(MembersError::OutcomeUnknown { why: "the copy stopped" })
            }
            Err(RaftError::APIError(error)) => match error {
                ClientWriteError::ForwardToLeader(_) => Err(self.not_active().into()),
                ClientWriteError::LogEntryDiscarded(_) => {
                    Err(MembersError::OutcomeUnknown { why: "another leader took over" })
                }
                ClientWriteError::ChangeMembershipError(error) => {
                    Err(MembersError::Refused { detail: error.to_string() })
                }
                ClientWriteError::PreconditionFailed(error) => {
                    Err(MembersError::Refused { detail: error.to_string() })
                }
            },
        }
    }
}

/// Waits until the servers among these voters have all that was submitted so far.
async fn await_level<R: AsyncRuntime>(
    raft: &Raft<R>,
    voters: &BTreeSet<u64>,
    patience: Duration,
) -> Result<(), MembersError> {
    let level = async {
        let last =
            raft.with_raft_state(|state| state.log_ids.last().map(|at| at.index)).await.ok()?;
        let mut metrics = raft.metrics();
        while level_among(ends_of_servers(&metrics.borrow_watched(), voters), voters.len()) < last {
            metrics.changed().await.ok()?;
        }
        Some(())
    };
    let behind = || MembersError::Refused { detail: "the new voters lack entries".to_owned() };
    tokio::time::timeout(patience, level).await.ok().flatten().ok_or_else(behind)
}
