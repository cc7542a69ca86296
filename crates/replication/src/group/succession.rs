//! A leader that cannot serve gives way. The rules are in [`dag_types::fitness`]; this module takes the samples, asks
//! the other voters and carries out the decision.
//!
//! The leader first asks every voter about its own condition, which is cheap. Only if one of them is fit do that
//! voter and the leader probe their links.
//!
//! A leader whose lease has expired also stays until another copy could serve. If all gates are closed, elections
//! would only delay their reopening.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_api::peer::v1::control_answer::Answer;
use dag_api::peer::v1::control_call::Call;
use dag_types::fitness::{
    Ailment, DiskCondition, Sample, Succession, Vitals, VoterReport, successor,
};
use dag_types::{Candidacy, LogId, NodeId, ReplicaId};
use futures::future::join_all;
use openraft::AsyncRuntime;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::{MemberStatus, RaftGroup};
use crate::event::Role;

/// The pause before a sick leader looks for a successor again.
const RETRY: Duration = Duration::from_millis(500);
/// How long a successor may take to receive the leader's last entries.
const CATCH_UP: Duration = Duration::from_millis(500);
/// A probe needs a new connection, and so about this many round trips.
const PROBE_ROUND_TRIPS: u32 = 5;
/// The least time that a probe gets in addition.
const PROBE_MIN: Duration = Duration::from_secs(1);
/// How long after a leader's complaint a change of leadership is attributed to it.
const COMPLAINT_LASTS: Duration = Duration::from_secs(10);
/// For how many samples a leader's gate must have refused requests, and a successor's gate must have permitted them.
/// Gates that closed together do not reopen at the same moment. A gate refuses requests for one attempt before its
/// lease expires, so a node that is cut off alone gives way as soon as it does.
const GATE_SETTLED: u32 = 6;

/// What a copy knows about its own health, and about its leader's.
#[derive(Default)]
pub(super) struct Condition {
    vitals: Vitals,
    disk: DiskCondition,
    /// Whether the gate permits requests, and for how many samples that has been so.
    gate: (bool, u32),
    /// The last leader that considered this copy as its successor, why, and when.
    complaint: Option<(NodeId, Ailment, Instant)>,
}

impl Condition {
    fn gate_has_settled(&self, permits: bool) -> bool {
        self.gate.0 == permits && self.gate.1 >= GATE_SETTLED
    }
}

pub(super) async fn run<R: AsyncRuntime>(group: RaftGroup<R>) {
    let stop = &group.inner.stop;
    while stop.run_until_cancelled(group.inner.cannot_serve.notified()).await.is_some() {
        group.yield_to_open_gate().await;
        group.seek_successor().await;
        stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
    }
}

impl<R: AsyncRuntime> RaftGroup<R> {
    fn condition(&self) -> MutexGuard<'_, Condition> {
        self.inner.condition.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note_disk(&self, disk: DiskCondition) {
        self.condition().disk = disk;
    }

    pub(super) fn ailment(&self) -> Option<Ailment> {
        self.condition().vitals.ailment()
    }

    /// Why the leader on `node` gave way a moment ago, if it did.
    pub(super) fn complaint_of(&self, node: NodeId) -> Option<Ailment> {
        let (from, ailment, at) = self.condition().complaint.take()?;
        (from == node && at.elapsed() < COMPLAINT_LASTS).then_some(ailment)
    }

    /// Takes one sample, and lets a leader that cannot serve look for a successor.
    pub(crate) fn take_sample(&self, gate_permits: bool) {
        let count = |at: Option<LogId>| at.map_or(0, |at| at.index + 1);
        let (role, bounds) = (self.role().0, self.inner.log.bounds());
        let positions = match role {
            // Nothing is waiting for a copy that does not run.
            Role::Stopped => Sample::default(),
            _ => Sample {
                leads: role == Role::Leader,
                last: count(bounds.last),
                durable: count(bounds.durable),
                committed: count(self.inner.log.committed()),
                applied: count(self.inner.copy.applied()),
                disk: DiskCondition::default(),
                loses_large_packets: self.loses_large_packets(),
            },
        };
        let mut condition = self.condition();
        let disk = condition.disk;
        condition.vitals.note(Sample { disk, ..positions });
        let permits = self.inner.gate.is_none()
            || (gate_permits && self.inner.may_mount.load(Ordering::SeqCst));
        let (permitted, samples) = condition.gate;
        condition.gate =
            (permits, if permits == permitted { samples.saturating_add(1) } else { 0 });
        if positions.leads
            && (condition.vitals.ailment().is_some() || condition.gate_has_settled(false))
        {
            self.inner.cannot_serve.notify_one();
        }
    }

    /// Whether the voters that receive only small packets from this node leave it no majority. An idle leader would
    /// not notice that otherwise, because mail from gateways is lost on the way to it too.
    fn loses_large_packets(&self) -> bool {
        let Some(instance) = self.instance() else { return false };
        let metrics = instance.server_metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let is_blocked = |voter: &&u64| {
            let node =
                members.get_node(voter).map(|it| it.node).filter(|it| *it != self.inner.node);
            node.is_some_and(|node| self.inner.link.peers.get(node).prober.loses_large_packets())
        };
        let mut sets = members.get_joint_config().iter().filter(|set| !set.is_empty());
        sets.any(|voters| 2 * voters.iter().filter(is_blocked).count() >= voters.len())
    }

    /// Steps down if this leader's gate stays closed while another copy could serve.
    async fn yield_to_open_gate(&self) {
        let fenced_term = || {
            self.leading().filter(|_| self.is_fenced() && self.condition().gate_has_settled(false))
        };
        let Some(term) = fenced_term() else { return };
        let voters = self.other_voters();
        let asking = join_all(voters.iter().map(|voter| self.readiness_of(voter, None)));
        let Some(answers) = self.inner.stop.run_until_cancelled(asking).await else { return };
        let is_awaited =
            self.knows_successor() || answers.iter().flatten().any(pb::Readiness::knows_successor);
        if is_awaited && fenced_term() == Some(term) {
            self.resign("its node's gate is closed, and another copy could serve").await;
        }
    }

    /// Whether this copy could be mounted, even if only in need, or another one is asking for its vote. The leader
    /// may be unable to reach that one.
    fn knows_successor(&self) -> bool {
        let is_open = self.condition().gate_has_settled(true) && !self.is_fenced();
        let standing = self.inner.link.standing();
        (is_open && matches!(standing.candidacy(), Candidacy::InNeed | Candidacy::Freely))
            || standing.is_challenged(self.inner.link.now())
    }

    async fn seek_successor(&self) {
        let (Some(term), Some(ailment)) = (self.leading(), self.ailment()) else { return };
        let choosing = self.inner.stop.run_until_cancelled(self.choose_successor(ailment));
        let Some(Succession { to, transfer, step_down }) = choosing.await.flatten() else { return };
        // The inquiry takes a while, and a leader that has recovered meanwhile stays.
        if self.leading() != Some(term) || self.ailment() != Some(ailment) {
            return;
        }
        let db = self.spec().database;
        if transfer && let Err(error) = self.transfer(to, Instant::now() + CATCH_UP).await {
            tracing::debug!(%db, replica = %to, %error, "not handed over");
        }
        if self.leading() == Some(term) {
            if !step_down {
                return;
            }
            if let Err(error) = self.give_way().await {
                tracing::error!(%db, %error, "failed to step down as leader");
            }
        }
        self.condition().vitals.gave_way(ailment);
        tracing::warn!(%db, why = %ailment, "this copy cannot serve, and gave up leadership");
    }

    async fn choose_successor(&self, ailment: Ailment) -> Option<Succession> {
        let mut voters = self.other_voters();
        let order = self.inner.link.standing().order().clone();
        voters.sort_by_key(|it| order.turn(it.node, Some(self.inner.node)).unwrap_or(u32::MAX));
        let committed = self.inner.log.committed();
        let reports = join_all(voters.iter().map(|it| self.ask_voter(it, committed, None))).await;
        if !reports.iter().flatten().any(|report| report.fit) {
            return None;
        }
        let probing = voters.iter().zip(reports).map(|(voter, report)| async move {
            match report {
                Some(report) if report.fit => self.ask_voter(voter, committed, Some(ailment)).await,
                report => report,
            }
        });
        let (reaches, reports) =
            futures::future::join(self.probe_voters(), join_all(probing)).await;
        let prompt = self.condition().vitals.is_prompt();
        let leader = VoterReport { replica: self.replica(), prompt, reaches, ..Default::default() };
        let reports: Vec<VoterReport> = reports.into_iter().flatten().collect();
        successor(ailment, &leader, &reports, &self.voter_sets()?)
    }

    /// Asks a voter about its condition. With a `complaint`, it also probes its links.
    pub(super) async fn readiness_of(
        &self,
        voter: &MemberStatus,
        complaint: Option<Ailment>,
    ) -> Option<pb::Readiness> {
        let link = &self.inner.link;
        let (peer, header) = (link.peers.get(voter.node), link.header(voter.replica.0));
        let probing = if complaint.is_some() { self.probe_limit() } else { Duration::ZERO };
        let deadline = Instant::now() + link.timeouts.get().call() + self.round_trip() + probing;
        let ailment = complaint.map_or(0, dag_api::ailment::to_number);
        let call = Call::Readiness(pb::ReadinessCall { ailment, ..Default::default() });
        match peer.control.call(header, call, deadline).await {
            Ok(Answer::Readiness(answer)) => Some(answer),
            _ => None,
        }
    }

    async fn ask_voter(
        &self,
        voter: &MemberStatus,
        committed: Option<LogId>,
        complaint: Option<Ailment>,
    ) -> Option<VoterReport> {
        let answer = self.readiness_of(voter, complaint).await?;
        let last = answer.last.map(|last| LogId { term: last.term, index: last.index });
        Some(VoterReport {
            replica: voter.replica,
            fit: answer.may_campaign && answer.fit && !voter.log_only,
            prompt: answer.prompt,
            level: last >= committed,
            reaches: answer.reaches.into_iter().map(ReplicaId).collect(),
        })
    }

    /// Tells the leader on `from` whether this copy could take over.
    pub(crate) async fn answer_readiness(
        &self,
        from: NodeId,
        call: &pb::ReadinessCall,
    ) -> pb::Readiness {
        let mut reaches = BTreeSet::new();
        if let Some(ailment) = dag_api::ailment::from_number(call.ailment) {
            reaches = self.probe_voters().await;
            self.condition().complaint = Some((from, ailment, Instant::now()));
        }
        let (may_campaign, last) = (self.is_candidate(), self.last());
        let is_whole = self.owes().is_none();
        let knows_successor = Some(self.running().is_ok() && self.knows_successor());
        let vitals = &self.condition().vitals;
        pb::Readiness {
            may_campaign,
            knows_successor,
            last: last.map(|last| pb::LogId { term: last.term, index: last.index }),
            fit: is_whole && vitals.is_fit(),
            prompt: is_whole && vitals.is_prompt(),
            reaches: reaches.into_iter().map(|replica| replica.0).collect(),
        }
    }

    /// The other voters that receive full-size packets from this node.
    async fn probe_voters(&self) -> BTreeSet<ReplicaId> {
        let probes = self.other_voters().into_iter().map(|voter| async move {
            let peer = self.inner.link.peers.get(voter.node);
            peer.prober.arrives(self.probe_limit()).await.then_some(voter.replica)
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    fn probe_limit(&self) -> Duration {
        Duration::from_millis(self.inner.link.timeouts.get().election_max).max(PROBE_MIN)
            + PROBE_ROUND_TRIPS * self.round_trip()
    }

    /// The latest round trip to the most distant voter, up to the longest that is supported.
    pub(super) fn round_trip(&self) -> Duration {
        let link = &self.inner.link;
        let trips =
            self.other_voters().into_iter().map(|it| link.peers.get(it.node).control.round_trip());
        trips.max().unwrap_or_default().min(link.timeouts.get().round_trip_max())
    }

    pub(super) fn other_voters(&self) -> Vec<MemberStatus> {
        let mut members = self.status().members;
        members.retain(|member| member.voter && member.replica != self.replica());
        members
    }

    pub(super) fn voter_sets(&self) -> Option<Vec<BTreeSet<ReplicaId>>> {
        let metrics = self.instance()?.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        Some(sets.iter().map(|set| set.iter().copied().map(ReplicaId).collect()).collect())
    }
}
