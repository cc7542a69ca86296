//! Holds responses back until the other site, or a second disk, has their entries.
//! [`dag_types::pairing`] decides.

use dag_types::pairing::{Keeper, Member, Observation, Order, Policy, Response, Spread};
use dag_types::{DatabaseId, LogId, Millis, ReplicaId};
use openraft::async_runtime::WatchReceiver as _;
use openraft::{AsyncRuntime, RaftMetrics};
use tokio::time::{Instant, timeout_at};

use super::{ProposeError, RaftGroup};
use crate::command::Needs;
use crate::types::Types;

const LATE: &str = "the deadline passed before the other site or a second disk had the change";
const DEPOSED: &str = "this copy stopped serving before the other copies had the change";
/// A learner is the second disk of a lone voter while it has responded within this time.
const FOLLOWS_WITHIN_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct Pairing {
    /// Without one, responses do not wait.
    policy: Option<Policy>,
    /// Of the last term in which this copy has served.
    keeper: Option<Keeper>,
}

impl Pairing {
    /// None if a later term has begun.
    fn keeper(keeper: &mut Option<Keeper>, term: u64) -> Option<&mut Keeper> {
        keeper.take_if(|it| it.term() < term);
        Some(keeper.get_or_insert_with(|| Keeper::new(term))).filter(|it| it.term() == term)
    }

    fn may_respond(&self, term: u64, response: Response, members: &[Member]) -> bool {
        let keeper = self.keeper.filter(|it| it.term() == term).unwrap_or(Keeper::new(term));
        self.policy.as_ref().is_none_or(|it| keeper.may_respond(response, it.spread(members)))
    }
}

/// None unless the metrics are those of the leader of this term.
fn members<R: AsyncRuntime>(metrics: &RaftMetrics<Types<R>>, term: u64) -> Option<Vec<Member>> {
    let matched = metrics.replication.as_ref().filter(|_| metrics.current_term == term)?;
    let membership = metrics.membership_config.membership();
    let members = membership.nodes().map(|(replica, member)| Member {
        replica: ReplicaId(*replica),
        node: member.node,
        is_voter: matches!(&membership.get_joint_config()[..], [voters] if voters.contains(replica)),
        is_log_only: member.log_only,
        synced: matched.get(replica).copied().flatten().map_or(0, |at| at.index),
    });
    Some(members.collect())
}

impl<R: AsyncRuntime> RaftGroup<R> {
    pub(super) fn set_pairing(&self, policy: Option<Policy>) {
        self.inner.pairing.send_if_modified(|pairing| {
            if let Some((keeper, policy)) = pairing.keeper.as_mut().zip(policy.as_ref()) {
                keeper.hear(policy.record);
            }
            let is_changed = pairing.policy != policy;
            pairing.policy = policy;
            is_changed
        });
    }

    pub(super) fn pairing_order(&self) -> Option<Order> {
        let term = self.serves()?.term;
        let status = self.status();
        let members = members(&self.instance()?.metrics.borrow_watched(), term)?;
        let mut order = None;
        self.inner.pairing.send_if_modified(|Pairing { policy, keeper }| {
            let Some((policy, keeper)) = policy.as_ref().zip(Pairing::keeper(keeper, term)) else {
                return false;
            };
            let own_site = policy.sites.get(&self.inner.node);
            let distant = status.followers.iter().filter(|it| {
                policy.sites.get(&it.node) != own_site && !policy.witnesses.contains(&it.node)
            });
            let silence = distant.map(|it| it.silent_ms.unwrap_or(status.leads_for.0)).min();
            let seen = Observation {
                now: Millis(self.inner.started.elapsed().as_millis() as u64),
                // It is read under the lock, so it covers every response that has left without waiting.
                last: self.last().map_or(0, |at| at.index),
                spread: policy.spread(&members),
                silence: Millis(silence.unwrap_or_default()),
                is_settled: status.settled
                    && status.members.iter().all(|it| policy.counted.contains(&it.replica)),
            };
            order = keeper.observe(policy, seen);
            seen.spread == Spread::OneSite
        });
        order
    }

    /// Waits for the other site to have an entry that this copy has committed as the leader of `term`. The control
    /// group does not wait, because its orders end the waits of the others.
    pub(super) async fn pair_entry(
        &self,
        term: u64,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        if self.spec().database == DatabaseId::CONTROL {
            return Ok(());
        }
        self.await_response(term, Response::Written(index), deadline).await
    }

    pub(super) async fn pair_applied(&self, deadline: Instant) -> Result<(), ProposeError> {
        let unknown = |why| ProposeError::OutcomeUnknown { why };
        let serving = self.serves().ok_or(unknown(DEPOSED))?;
        let (under, deadline) = self.enter(serving, deadline).map_err(|_| unknown(DEPOSED))?;
        let applied = self.inner.copy.applied().map_or(0, |at| at.index);
        self.await_response(serving.term, Response::Unchanged(applied), deadline).await?;
        self.still_answers(serving, &under).map(drop).map_err(unknown)
    }

    /// Rejects new mail for which [`Self::await_needs`] would wait in vain, so that none of it is stored.
    pub(super) fn check_needs(&self, needs: Needs, term: u64) -> Result<Needs, ProposeError> {
        let instance = self.instance().ok_or(ProposeError::NotRunning)?;
        let is_lone =
            || instance.metrics.borrow_watched().membership_config.voter_ids().count() == 1;
        if !needs.two_disks || !is_lone() {
            return Ok(needs);
        }
        let followers = self.status().followers;
        let mut members = members(&instance.metrics.borrow_watched(), term).unwrap_or_default();
        members.retain(|member| {
            let follower = followers.iter().find(|it| it.replica == member.replica);
            member.is_voter
                || follower.and_then(|it| it.silent_ms).is_some_and(|ms| ms < FOLLOWS_WITHIN_MS)
        });
        match &self.inner.pairing.borrow().policy {
            Some(policy) if !policy.has_enough_disks(&members, 0, 0) => Err(ProposeError::OneDisk),
            _ => Ok(needs),
        }
    }

    pub(super) async fn await_needs(
        &self,
        needs: Needs,
        at: LogId,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        if needs == Needs::default() {
            return Ok(());
        }
        self.await_members(at.term, deadline, |pairing, members, metrics| {
            let Some(policy) = &pairing.policy else { return true };
            let since = metrics.membership_config.log_id().map_or(0, |it| it.index);
            // Older metrics could show other voters than those that have committed the entry.
            metrics.last_log_index >= Some(at.index)
                && (!needs.two_disks || policy.has_enough_disks(members, since, at.index))
                && (!needs.two_sites || policy.spread(members).covers(at.index))
        })
        .await
    }

    async fn await_response(
        &self,
        term: u64,
        response: Response,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        self.await_members(term, deadline, |it, members, _| it.may_respond(term, response, members))
            .await
    }

    async fn await_members(
        &self,
        term: u64,
        deadline: Instant,
        is_done: impl Fn(&Pairing, &[Member], &RaftMetrics<Types<R>>) -> bool,
    ) -> Result<(), ProposeError> {
        let waiting = async {
            let mut metrics = self.instance()?.metrics.clone();
            let mut pairing = self.inner.pairing.subscribe();
            loop {
                {
                    let metrics = metrics.borrow_and_update();
                    if is_done(&pairing.borrow_and_update(), &members(&metrics, term)?, &metrics) {
                        return Some(());
                    }
                }
                tokio::select! {
                    biased;
                    changed = metrics.changed() => changed.ok()?,
                    changed = pairing.changed() => changed.ok()?,
                }
            }
        };
        let ended = timeout_at(deadline, waiting).await.map_err(|_| LATE);
        ended.and_then(|it| it.ok_or(DEPOSED)).map_err(|why| ProposeError::OutcomeUnknown { why })
    }
}
