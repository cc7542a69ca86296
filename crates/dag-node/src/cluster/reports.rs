//! What the other nodes say of their own copies, asked for once a second.
//!
//! Any node has to answer `status` by itself, without a quorum, so each keeps the last word of each
//! other, with its age. Operators see it, clients get hints from it on where a database may be active, and the
//! control leader decides by it; what could lose mail is confirmed by a quorum or by the gates besides.

mod active;
pub mod gates;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::control::backup::BackupRecord;
use active_manager::control::command::EndMerge;
use active_manager::health::Finding;
use active_manager::health::advice::Advice;
use dag_api::admin::v1::{
    CopyStatus, DatabaseCopy, GateStatus, ListCopiesResponse, NodeFacts, Severity, Warning,
    WitnessLog,
};
use dag_types::{DagVersion, DatabaseId, Lineage, LineageChain, Millis, NodeId, ReadableVersions};
use prost::Message as _;
use tokio::time::Instant;

use crate::cluster::ClusterNode;

/// How often the others are asked.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// The same while a copy is built anywhere.
pub const SEEDING: Duration = Duration::from_millis(200);
/// A node that did not answer for so long counts as not reachable.
pub const STALE: Duration = Duration::from_secs(4);
/// How long a node may take to answer.
pub const PATIENCE: Duration = Duration::from_millis(900);

/// The last word of each other node.
#[derive(Debug, Default)]
pub struct PeerReports {
    by_node: Mutex<BTreeMap<NodeId, Arc<Report>>>,
    /// The nodes whose last answer was that they belong to no DAG.
    empty: Mutex<BTreeSet<NodeId>>,
    /// How long the last calls to each took.
    calls: Mutex<BTreeMap<NodeId, VecDeque<Duration>>>,
    /// Where and when each database was last seen active; no node if it has not been since then.
    last_active: Mutex<BTreeMap<DatabaseId, (Option<NodeId>, Instant)>>,
}

/// What a node said of its own copies.
#[derive(Debug)]
pub struct Report {
    /// When it arrived, or was due if it was late.
    pub at: Instant,
    asked: Option<Instant>,
    /// Its copies, in the order of their databases.
    pub copies: Vec<DatabaseCopy>,
    /// Its gate.
    pub gate: Option<GateStatus>,
    /// Itself; none where its version does not tell.
    pub facts: Option<Facts>,
    /// Its lineage.
    pub chain: Option<LineageChain>,
    /// This node's lineage when it heard this, if the other node was serving on another branch.
    pub forked_from: Option<Lineage>,
    /// It has merged its old copies, and waits for that to be noted.
    pub merged: Option<EndMerge>,
    /// What it keeps as a witness.
    pub witness_logs: Vec<WitnessLog>,
    /// What is wrong with its certificates, and with those of its front ends.
    pub certificate_warnings: Vec<Warning>,
    /// What backup agents have reported to it.
    pub backups: Vec<BackupRecord>,
}

/// What a node said of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Facts {
    /// The version of its program.
    pub version: String,
    /// What that was built from.
    pub commit: String,
    /// A listener is open to other machines without TLS.
    pub insecure: bool,
    /// Its volume has less free space than its reserve.
    pub disk_low: bool,
    /// The databases whose copies there have used half of the reserve.
    pub nearly_full: Vec<DatabaseId>,
    /// See [`super::waits`].
    pub waits: BTreeMap<u64, String>,
    /// Clients reach it through other nodes.
    pub has_relayed_clients: bool,
    /// The messages in its replaced logs that their databases could not store.
    pub unmerged_messages: u64,
    /// A sending limit has recently deferred mail.
    pub limits_sending: bool,
    /// The times of its active databases that are in the future.
    pub future_times: BTreeMap<DatabaseId, Millis>,
    /// What its program can be a node of.
    pub reads: ReadableVersions,
    /// Since its start.
    pub running: Millis,
    /// Databases of which it keeps a snapshot with mail that no copy has.
    pub mail_to_restore: Vec<DatabaseId>,
    /// See [`crate::copies::snapshots::Snapshots::newest`].
    pub snapshots: BTreeMap<DatabaseId, (u128, Millis)>,
    /// See [`PeerReports::round_trips_us`].
    pub round_trips_us: BTreeMap<NodeId, u64>,
    /// The operator that its own settings name; empty: none.
    pub settings_operator: String,
    /// The index of the [timing](active_manager::control::timing::Timing) that it has on disk and in effect.
    pub timeouts_index: u64,
}

/// What a node answered.
#[derive(Debug, Clone, Default)]
pub struct Word {
    /// Its copies, its gate, itself.
    pub answer: ListCopiesResponse,
    /// When it was asked for.
    pub asked: Option<Instant>,
    /// Its lineage.
    pub chain: Option<LineageChain>,
    /// This node's lineage when it heard this, if the other node was serving on another branch.
    pub forked_from: Option<Lineage>,
}

impl Word {
    /// Asks, by what `call` does, and compares the clocks of the node that responds.
    pub async fn of<E>(
        node: &ClusterNode,
        call: impl Future<Output = Result<tonic::Response<ListCopiesResponse>, E>>,
    ) -> Option<Self> {
        let (asked, began) = (node.boottime(), Instant::now());
        let answer = call.await.ok()?.into_inner();
        if let (Some(gate), Some(facts)) = (&answer.gate, &answer.facts) {
            node.hear_clocks(NodeId(gate.node_id), facts, asked);
        }
        Some(Self { answer, asked: Some(began), chain: None, forked_from: None })
    }
}

impl Facts {
    pub(crate) fn of(said: &NodeFacts) -> Self {
        Self {
            version: said.version.clone(),
            commit: said.commit.clone(),
            settings_operator: said.settings_operator.clone(),
            timeouts_index: said.timeouts_index,
            insecure: said.insecure,
            disk_low: said.disk_low,
            nearly_full: said.nearly_full.iter().copied().map(DatabaseId).collect(),
            waits: said.waits.clone().into_iter().collect(),
            has_relayed_clients: said.relayed_connections > 0,
            unmerged_messages: said.unmerged_messages,
            limits_sending: said.limits_sending,
            future_times: said
                .future_times_ms
                .iter()
                .map(|(id, ms)| (DatabaseId(*id), Millis(*ms)))
                .collect(),
            reads: readable(said.oldest_dag_version, said.newest_dag_version),
            running: Millis(said.running_ms),
            round_trips_us: said
                .round_trips_us
                .iter()
                .map(|(node, us)| (NodeId(*node), *us))
                .collect(),
            mail_to_restore: said.mail_to_restore.iter().copied().map(DatabaseId).collect(),
            snapshots: said
                .snapshots
                .iter()
                .filter_map(|it| {
                    let id = u128::from_be_bytes(it.snapshot_id[..].try_into().ok()?);
                    Some((DatabaseId(it.database_id), (id, Millis(it.taken_ms))))
                })
                .collect(),
        }
    }
}

/// What a program can be a node of, by its own word; 0: it does not say.
pub fn readable(oldest: u32, newest: u32) -> ReadableVersions {
    ReadableVersions { oldest: DagVersion::of(oldest), newest: DagVersion::of(newest) }
}

/// A finding with its advice, as the status has it.
pub(crate) fn as_warning(finding: &Finding, advice: Advice) -> Warning {
    Warning {
        code: finding.code.name().to_owned(),
        severity: if finding.code.is_error() { Severity::Error } else { Severity::Warning }.into(),
        message: format!("{}; {}", finding.message, advice.text),
        node_id: finding.node.map_or(0, |id| id.0),
        database_id: finding.database.map_or(0, |id| id.0),
        advice: advice.text,
        command: advice.command.unwrap_or_default(),
        site_to_activate: advice.site_to_activate.unwrap_or_default(),
    }
}

impl Report {
    /// Its copy of a database, and the one that is being built to replace it.
    pub fn copies_of(&self, database: DatabaseId) -> &[DatabaseCopy] {
        let from = &self.copies[self.copies.partition_point(|it| it.database_id < database.0)..];
        &from[..from.iter().take_while(|it| it.database_id == database.0).count()]
    }

    /// Milliseconds since then.
    pub fn age_ms(&self) -> u64 {
        self.at.elapsed().as_millis() as u64
    }

    /// Whether the node still counts as reachable.
    pub fn is_fresh(&self) -> bool {
        self.at.elapsed() < STALE
    }
}

impl PeerReports {
    /// Keeps a node's word.
    pub fn heard(&self, node: NodeId, word: Word) {
        let facts = word.answer.facts.as_ref().map(Facts::of);
        let merged = word.answer.facts.as_ref().map(|facts| facts.merged.clone());
        let merged = merged.and_then(|order| EndMerge::decode(order).ok());
        let merged = merged.filter(|order| order.node == node.0);
        let ListCopiesResponse { mut copies, gate, witness_logs, facts: said, .. } = word.answer;
        copies.retain(|copy| copy.node_id == node.0);
        copies.sort_by_key(|copy| copy.database_id);
        let mounted = copies.iter().filter(|copy| copy.status() == CopyStatus::Mounted);
        self.saw_active(node, mounted.map(|copy| DatabaseId(copy.database_id)));
        let gate = gate.filter(|gate| gate.node_id == node.0);
        let backups = said.iter().flat_map(|facts| &facts.backups).cloned();
        let report = Report {
            at: word.asked.map_or_else(Instant::now, |at| Instant::now().min(at + PATIENCE)),
            asked: word.asked,
            copies,
            gate,
            facts,
            chain: word.chain,
            forked_from: word.forked_from,
            merged,
            witness_logs,
            backups: backups.filter_map(|record| BackupRecord::decode(record).ok()).collect(),
            certificate_warnings: said.map(|it| it.certificate_warnings).unwrap_or_default(),
        };
        self.by_node.lock().expect(UNPOISONED).insert(node, Arc::new(report));
        self.empty.lock().expect(UNPOISONED).remove(&node);
    }

    /// Notes that a node has answered with an empty data directory.
    pub fn heard_empty(&self, node: NodeId) {
        self.empty.lock().expect(UNPOISONED).insert(node);
    }

    /// Whether that was its last answer.
    pub fn is_empty(&self, node: NodeId) -> bool {
        self.empty.lock().expect(UNPOISONED).contains(&node)
    }

    /// Whether the response to a later call has overtaken this one.
    pub fn has_newer(&self, node: NodeId, word: &Word) -> bool {
        self.of(node).is_some_and(|report| report.asked > word.asked)
    }

    fn saw_active(&self, node: NodeId, databases: impl Iterator<Item = DatabaseId>) {
        let seen = (Some(node), Instant::now());
        self.last_active.lock().expect(UNPOISONED).extend(databases.map(|id| (id, seen)));
    }

    /// Where a database was last seen active and how long ago, or else for how long it has been looked for.
    fn last_active(&self, database: DatabaseId) -> (Option<NodeId>, Duration) {
        let mut all = self.last_active.lock().expect(UNPOISONED);
        let (node, at) = all.entry(database).or_insert_with(|| (None, Instant::now()));
        (*node, at.elapsed())
    }

    /// The same durations for all databases.
    pub(crate) fn idle(&self) -> BTreeMap<DatabaseId, Millis> {
        let all = self.last_active.lock().expect(UNPOISONED);
        all.iter().map(|(id, (_, at))| (*id, Millis(at.elapsed().as_millis() as u64))).collect()
    }

    /// Notes how long a call to a node took.
    pub fn took(&self, node: NodeId, took: Duration) {
        const KEPT: usize = 16;
        let mut calls = self.calls.lock().expect(UNPOISONED);
        let last = calls.entry(node).or_default();
        last.push_front(took);
        last.truncate(KEPT);
    }

    /// The quickest recent call to a node, up to [`PATIENCE`]. Zero if there was none.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        let calls = self.calls.lock().expect(UNPOISONED);
        calls.get(&node).into_iter().flatten().min().map_or(Duration::ZERO, |it| PATIENCE.min(*it))
    }

    /// Microseconds of the quickest recent call to each node.
    pub fn round_trips_us(&self) -> BTreeMap<NodeId, u64> {
        let calls = self.calls.lock().expect(UNPOISONED);
        calls
            .iter()
            .filter_map(|(node, last)| Some((*node, last.iter().min()?.as_micros() as u64)))
            .collect()
    }

    /// What backup agents have reported to the other nodes.
    pub fn backups(&self) -> Vec<BackupRecord> {
        let reports = self.by_node.lock().expect(UNPOISONED);
        reports.values().flat_map(|report| report.backups.iter().cloned()).collect()
    }

    /// A node's last word. It is asked for once for every copy, so it is not copied.
    pub fn of(&self, node: NodeId) -> Option<Arc<Report>> {
        self.by_node.lock().expect(UNPOISONED).get(&node).cloned()
    }

    /// The node that said last, in the greatest term, that it has a database mounted.
    pub fn active(&self, database: DatabaseId) -> Option<NodeId> {
        let reports = self.by_node.lock().expect(UNPOISONED);
        let mounted =
            reports.iter().filter(|(_, report)| report.is_fresh()).flat_map(|(node, report)| {
                let here = report
                    .copies_of(database)
                    .iter()
                    .filter(|it| it.status() == CopyStatus::Mounted);
                here.map(|copy| (copy.generation, copy.term, *node))
            });
        mounted.max().map(|(_, _, node)| node)
    }
}

const UNPOISONED: &str = "no holder of this lock panics";

/// A leader that its voters did not answer for so long serves nobody, though Raft lets it lead on; one that was
/// not heard for so long is none.
pub const FOLLOWED: Millis = Millis(5_000);

#[cfg(test)]
mod tests {
    use super::*;

    /// What a node says that has these databases mounted, in these terms.
    fn mounted(node: u64, databases: &[(u64, u64)]) -> Word {
        let status = CopyStatus::Mounted.into();
        let copy = |(database_id, term): &(u64, u64)| DatabaseCopy {
            database_id: *database_id,
            node_id: node,
            term: *term,
            status,
            ..DatabaseCopy::default()
        };
        let copies = databases.iter().map(copy).collect();
        Word { answer: ListCopiesResponse { copies, ..Default::default() }, ..Word::default() }
    }

    #[test]
    fn a_node_speaks_for_itself_alone() {
        let reports = PeerReports::default();
        let word = mounted(1, &[(16, 5)]);
        reports.heard(NodeId(2), word);
        assert_eq!(reports.active(DatabaseId(16)), None);
    }

    #[test]
    fn of_two_that_say_they_are_active_the_greater_term_counts() {
        let reports = PeerReports::default();
        assert_eq!(reports.active(DatabaseId(16)), None);
        reports.heard(NodeId(1), mounted(1, &[(16, 5), (17, 1)]));
        reports.heard(NodeId(2), mounted(2, &[(16, 6)]));
        assert_eq!(reports.active(DatabaseId(16)), Some(NodeId(2)));
        assert_eq!(reports.active(DatabaseId(17)), Some(NodeId(1)));
        reports.heard(NodeId(2), mounted(2, &[]));
        assert_eq!(reports.active(DatabaseId(16)), Some(NodeId(1)));
    }
}
