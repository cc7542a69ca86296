//! How nodes and copies stand, as decisions want it: this node's own knowledge of the whole DAG.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use active_manager::report::{
    ControlReport, CopyReport, DamageReport, GateReport, GroupReport, NodeReport, Reports,
    SalvageSummary, SeedProgress, SeedReport,
};
use dag_api::admin::v1 as api;
use dag_types::{CopyStatus, DatabaseId, Generation, Lineage, LogId, Millis, NodeId, ReplicaId};

use crate::cluster::Member;
use crate::cluster::gate::show::awaits_grant;
use crate::cluster::identity::VERSION;
use crate::cluster::peer_calls::HEARING;
use crate::cluster::reports::Facts;
use crate::copies::CopyNode;
use crate::copies::reports::copies::known_copies;

impl CopyNode {
    /// Everything that was heard, in the words of decisions; nothing before it belongs to a DAG. What is older
    /// than `fresh` was said by a node that does not answer now.
    pub fn cluster_reports(&self, fresh: Duration) -> Reports {
        let Ok(member) = self.member() else { return Reports::default() };
        self.reports_of(member, fresh, &known_copies(self), &self.gates(member))
    }

    /// Asks every other node how it stands now, and gives how everything stands: what was heard a second ago may
    /// be of before the last change. What is older than `fresh` counts as silence.
    pub async fn ask_all(&self, fresh: Duration) -> Reports {
        let members = self.member().map(|member| member.peers.members()).unwrap_or_default();
        let others = members.into_iter().filter(|(id, _)| *id != self.id());
        let asking = others.map(|(id, _)| async move {
            if let Some(word) = self.ask(id, api::ListCopiesRequest::default(), HEARING).await {
                self.reports.heard(id, word);
            }
        });
        futures::future::join_all(asking).await;
        self.cluster_reports(fresh)
    }

    /// As [`Self::ask_all`], but a node that does not respond to this very request counts as unreachable.
    pub async fn ask_all_now(&self) -> Reports {
        const SLACK: Duration = Duration::from_millis(50);
        let began = tokio::time::Instant::now();
        self.ask_all(Duration::ZERO).await;
        self.cluster_reports(began.elapsed() + SLACK)
    }

    /// As [`Self::cluster_reports`], from copies and gates as they were looked at before.
    pub fn reports_of(
        &self,
        member: &Member,
        fresh: Duration,
        copies: &[api::DatabaseCopy],
        gates: &[api::GateStatus],
    ) -> Reports {
        let group = member.registry.get(DatabaseId::CONTROL);
        let control = group.map(|group| group.status());
        let (newest, differing) = (newest_mounts(copies), differing(copies));
        let is_down = |copy: &api::DatabaseCopy| {
            copy.database_id == DatabaseId::CONTROL.0
                && matches!(copy.status(), api::CopyStatus::Failed | api::CopyStatus::Seeding)
        };
        let is_disconnected = |copy: &api::DatabaseCopy| {
            copy.database_id == DatabaseId::CONTROL.0
                && copy_report(copy, &newest).is_disconnected()
        };
        let control_down: BTreeSet<u64> =
            copies.iter().filter(|copy| is_down(copy)).map(|copy| copy.node_id).collect();
        let report = |gate: &api::GateStatus| {
            let report = self.node_report(gate, fresh);
            // A node may speak of another copy than the one that this node's control log names.
            let said = self.reports.of(report.node);
            let is_said_down =
                said.is_some_and(|said| said.copies_of(DatabaseId::CONTROL).iter().any(is_down));
            let control_copy_runs =
                report.control_copy_runs && !control_down.contains(&gate.node_id) && !is_said_down;
            let control_copy_disconnected =
                copies.iter().any(|copy| copy.node_id == gate.node_id && is_disconnected(copy));
            NodeReport { control_copy_runs, control_copy_disconnected, ..report }
        };
        Reports {
            at_ms: self.wall().0,
            backups: self.heard_backups(),
            steady_time: self.steady_time().map(|steady| Millis(steady.time_ms)),
            future_times: self.reported_future_times(gates),
            idle: self.reports.idle(),
            control: ControlReport {
                leader: control.as_ref().and_then(|status| status.leader).map(|at| at.node),
                term: control.map_or(0, |status| status.term),
            },
            nodes: gates.iter().map(report).collect(),
            witness_logs: self.witness_reports(),
            copies: copies
                .iter()
                .filter(|copy| copy.database_id != DatabaseId::CONTROL.0)
                .map(|copy| CopyReport {
                    digest_equal: !differing.contains(&copy.replica_id),
                    ..copy_report(copy, &newest)
                })
                .collect(),
        }
    }

    fn reported_future_times(&self, gates: &[api::GateStatus]) -> BTreeMap<DatabaseId, Millis> {
        let mut times = self.time.future_times();
        let reports = gates.iter().filter_map(|gate| self.reports.of(NodeId(gate.node_id)));
        for report in reports.filter(|report| report.is_fresh()) {
            times.extend(report.facts.iter().flat_map(|facts| &facts.future_times));
        }
        times
    }

    /// The part of this node's report that becomes its [`Facts`], here as on the other nodes.
    pub(crate) fn own_facts(&self) -> api::NodeFacts {
        let snapshots = self.snapshots.newest().into_iter();
        let snapshots = snapshots.map(|(database, (id, taken))| api::NewestSnapshot {
            database_id: database.0,
            snapshot_id: id.to_be_bytes().to_vec().into(),
            taken_ms: taken.0,
        });
        let round_trips = self.reports.round_trips_us().into_iter();
        api::NodeFacts {
            version: VERSION.to_owned(),
            commit: self.settings.commit.to_owned(),
            insecure: self.is_insecure(),
            disk_low: self.admission.disk_is_low(),
            nearly_full: self.admission.nearly_full().iter().map(|id| id.0).collect(),
            waits: self.waits.reported().into_iter().collect(),
            relayed_connections: self.relayed_connections.load(Ordering::Relaxed),
            unmerged_messages: self.lost_tails.missing(),
            limits_sending: self.running().0 < self.limits_sending_until.load(Ordering::Relaxed)
                && self.group(DatabaseId::DIRECTORY).is_ok_and(|it| it.serving().is_ok()),
            future_times_ms: self.time.future_times().iter().map(|(id, at)| (id.0, at.0)).collect(),
            oldest_dag_version: self.offered_versions().oldest.0,
            newest_dag_version: self.offered_versions().newest.0,
            running_ms: self.running().0,
            settings_operator: self.settings_operator(),
            timeouts_index: self.timeouts_index(),
            round_trips_us: round_trips.map(|(node, us)| (node.0, us)).collect(),
            mail_to_restore: self.snapshots.to_restore().iter().map(|id| id.0).collect(),
            snapshots: snapshots.collect(),
            ..api::NodeFacts::default()
        }
    }

    /// What a node, which may be this one, last said of itself. The default if it has said nothing.
    pub(crate) fn facts_of(&self, node: NodeId) -> Facts {
        if node == self.id() {
            return Facts::of(&self.own_facts());
        }
        self.reports.of(node).and_then(|report| report.facts.clone()).unwrap_or_default()
    }

    fn node_report(&self, gate: &api::GateStatus, fresh: Duration) -> NodeReport {
        let node = NodeId(gate.node_id);
        let own = node == self.id();
        let answers = own || gate.age_ms < fresh.as_millis() as u64;
        let report = self.reports.of(node);
        let apart = report.and_then(|it| match answers {
            true => self.member().ok()?.peers.apart(it.chain.as_ref()?),
            // A fork does not end because its other side falls silent, but only by a choice.
            false => (it.forked_from? == self.lineage()).then_some(dag_types::Kinship::Forked),
        });
        let reachable = answers && apart.is_none();
        let lineage = gate.lineage.as_ref().and_then(|lineage| Lineage::try_from(lineage).ok());
        let facts = self.facts_of(node);
        NodeReport {
            node,
            reachable,
            last_heard: Millis(gate.age_ms),
            gate: match gate.state() {
                api::GateState::Open => GateReport::Open(Millis(gate.left_ms)),
                api::GateState::Closed => GateReport::Closed(gate.closed_because.clone()),
                api::GateState::None | api::GateState::Unspecified => GateReport::Unknown,
            },
            awaits_grant: awaits_grant(gate),
            lineage: lineage.unwrap_or_default(),
            apart,
            answers_apart: answers && apart.is_some(),
            is_empty: !answers && self.reports.is_empty(node),
            control_copy_runs: reachable,
            control_copy_disconnected: false,
            disk_low: facts.disk_low,
            nearly_full: facts.nearly_full,
            withholds_failover: facts.waits.contains_key(&crate::cluster::waits::SITE_FAILOVER),
            has_relayed_clients: facts.has_relayed_clients,
            unmerged_messages: facts.unmerged_messages,
            limits_sending: facts.limits_sending,
            clock_skew: self.clock_skew(node),
            insecure: facts.insecure,
            mail_to_restore: facts.mail_to_restore,
            snapshots: facts.snapshots,
            round_trips_us: facts.round_trips_us,
            reads: facts.reads,
            running: facts.running,
            version: facts.version,
        }
    }
}

/// Where each database was mounted last: of two copies that say they are mounted one is an old
/// word of a node that was lost, and it has the smaller term.
fn newest_mounts(copies: &[api::DatabaseCopy]) -> BTreeMap<u64, (u32, u64)> {
    let mut newest = BTreeMap::new();
    for copy in copies.iter().filter(|copy| copy.status() == api::CopyStatus::Mounted) {
        let known = newest.entry(copy.database_id).or_insert((0, 0));
        *known = (*known).max((copy.generation, copy.term));
    }
    newest
}

/// Copies that differ, by the word of the active one.
fn differing(copies: &[api::DatabaseCopy]) -> BTreeSet<u64> {
    let active = copies.iter().filter(|copy| copy.status() == api::CopyStatus::Mounted);
    active.flat_map(|copy| copy.differing.iter().copied()).collect()
}

fn copy_report(copy: &api::DatabaseCopy, newest: &BTreeMap<u64, (u32, u64)>) -> CopyReport {
    let replaced = newest.get(&copy.database_id) > Some(&(copy.generation, copy.term));
    let status = match copy.status() {
        CopyStatus::Mounted if replaced => CopyStatus::ServiceDown,
        // An unknown status must not count as a working copy.
        CopyStatus::Unspecified => CopyStatus::Initializing,
        status => status,
    };
    CopyReport {
        database: DatabaseId(copy.database_id),
        node: NodeId(copy.node_id),
        replica: ReplicaId(copy.replica_id),
        generation: Generation(copy.generation),
        voter: copy.voter,
        status,
        message: copy.message.clone(),
        copy_queue: copy.copy_queue_length,
        copy_queue_age: Millis(copy.copy_queue_ms),
        replay_queue: copy.replay_queue_length,
        replay_queue_age: Millis(copy.replay_queue_ms),
        digest_equal: true,
        last: LogId { term: copy.last_log_term, index: copy.last_log_index },
        group: GroupReport {
            term: copy.term,
            voters: copy.group_voters.iter().copied().map(ReplicaId).collect(),
            joint: copy.group_joint,
            settled: copy.group_settled,
        },
        seed: copy.seed.as_ref().map(seed_report),
        ailment: dag_api::ailment::from_number(copy.ailment),
        whole: copy.whole_until.and_then(whole),
        is_opening: copy.opening,
        erasure_overdue: copy.erasure.as_ref().filter(|it| it.overdue).map(|it| it.failure.clone()),
        index_obstacle: copy
            .index
            .as_ref()
            .filter(|index| !index.obstacle.is_empty())
            .map(|index| (index.obstacle.clone(), Millis(index.obstacle_ms))),
        old: super::seeds::old_copy_report(copy),
        damage: copy.damage.as_ref().map(|it| DamageReport {
            unrepaired: it.unrepaired_bodies,
            awaited: it.awaited_bodies,
            lost_messages: it.lost_messages.unwrap_or(it.lost_bodies),
            lost_names: it.lost_names.clone(),
            is_disk_failing: it.disk_failing,
        }),
        failed_before_seed: copy.failed_before_seed,
        salvage: copy.salvage.map(|it| SalvageSummary {
            generation: Generation(it.generation),
            tail_lost: it.tail_lost,
            lost_mailboxes: it.lost_mailboxes,
            current_at: (it.current_at_ms > 0).then_some(Millis(it.current_at_ms)),
            last: it.last.map(Into::into).unwrap_or_default(),
            changed_at: (it.changed_at_ms > 0).then_some(Millis(it.changed_at_ms)),
            is_intact: it.intact,
        }),
    }
}

/// Up to when a copy has everything, and the entry that this rests on.
pub fn whole(until: api::WholeUntil) -> Option<(Millis, LogId)> {
    Some((Millis(until.time_ms), until.entry?.into()))
}

fn seed_report(seed: &api::SeedProgress) -> SeedReport {
    let progress = match seed.phase() {
        _ if seed.failed => SeedProgress::Failed(seed.message.clone()),
        api::SeedPhase::Built => SeedProgress::Built(super::seeds::way_words(seed)),
        _ => SeedProgress::Working,
    };
    SeedReport { replica: ReplicaId(seed.replica_id), progress }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_word_of_a_lost_node_is_not_taken_for_the_active_copy() {
        let copy = |node, term| api::DatabaseCopy {
            database_id: 16,
            node_id: node,
            generation: 1,
            term,
            status: api::CopyStatus::Mounted.into(),
            ..api::DatabaseCopy::default()
        };
        let copies = [copy(1, 5), copy(2, 6)];
        let newest = newest_mounts(&copies);
        assert_eq!(copy_report(&copies[0], &newest).status, CopyStatus::ServiceDown);
        assert_eq!(copy_report(&copies[1], &newest).status, CopyStatus::Mounted);
    }
}
