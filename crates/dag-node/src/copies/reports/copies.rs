//! Every copy that this node can tell of: its own by what it knows, the others' by their last word.

use active_manager::control::{ControlState, CopyPolicy, DatabaseRecord, ReplicaRecord};
use dag_api::admin::v1 as api;
use dag_types::{CopyStatus, DatabaseId, LogId, Millis, ReplicaId};
use replication::peer::PeerRegistry as _;
use replication::{GroupStatus, Replay, Role};

use crate::cluster::control_rebuild::RebuildObstacle;
use crate::cluster::reports::FOLLOWED;
use crate::copies::CopyNode;
use crate::copies::reports::{queues, seeds};

/// Every copy that this node can tell of.
pub fn known_copies(node: &CopyNode) -> Vec<api::DatabaseCopy> {
    copies_where(node, |_| true)
}

/// This node's copies for the report to another node, which works out their queues itself.
pub(crate) fn own_copies(node: &CopyNode) -> Vec<api::DatabaseCopy> {
    copies_where(node, |replica| replica.node() == node.id())
}

fn copies_where(
    node: &CopyNode,
    is_wanted: impl Fn(&ReplicaRecord) -> bool,
) -> Vec<api::DatabaseCopy> {
    match node.control() {
        Some(state) => all_copies(node, &state, &is_wanted),
        None => failed_control_copy(node).into_iter().collect(),
    }
}

const NO_OTHER_COPY: &str =
    "there is no other copy to rebuild it from; `dagctl status` names the source that loses least";

/// Without a control state a node learns of no database. That its copy of the control group is Failed is told all the
/// same, or the others would wait for it for ever.
fn failed_control_copy(node: &CopyNode) -> Option<api::DatabaseCopy> {
    let (database, member) = (DatabaseId::CONTROL, node.member().ok()?);
    let (reason, replica) = (node.failed.of(database)?, *node.failed.replicas().get(&database)?);
    let founded = member.formation.control_replicas();
    let copy = api::DatabaseCopy {
        database_id: database.0,
        database_name: "control".into(),
        node_id: node.id().0,
        replica_id: replica.0,
        generation: member.peers.chain().control_generation().0,
        voter: founded.iter().any(|copy| copy.node == node.id() && copy.voter),
        ..api::DatabaseCopy::default()
    };
    Some(with_control_failure(node, copy, &reason))
}

/// Says how a failed copy of the control group comes back. The data directory may hold the only copy of some mail, so
/// no advice is to empty it.
fn with_control_failure(
    node: &CopyNode,
    copy: api::DatabaseCopy,
    reason: &str,
) -> api::DatabaseCopy {
    let (obstacle, state) = (node.rebuild_obstacle(), node.control());
    let way = match (obstacle, &state) {
        (Some(RebuildObstacle::FilesLost), _) => {
            "mount the volume of the data directory or put its files back, then restart the node; \
             if they are permanently lost, see docs/runbooks/files-lost.md"
        }
        (Some(RebuildObstacle::DiskFails), _) => {
            "its replacements have failed too; stop the node, move the data directory to a healthy \
             disk, and start the node"
        }
        (None, Some(state)) if state.nodes.len() > 1 => {
            "keep the data directory: the copy is rebuilt automatically while the control group \
             has a majority, and otherwise by `dagctl recover`"
        }
        (None, _) => {
            "keep the data directory, and start a node that has a healthy copy of the control \
             group; if none is left, see docs/runbooks/control-copy-failed.md"
        }
    };
    let copy = api::DatabaseCopy { awaits_rebuild: obstacle.is_none(), ..copy };
    with_status(copy, CopyStatus::Failed, format!("{reason}; {way}"))
}

/// Whether this is a new copy of the control group that has not taken over from the failed one yet.
fn is_being_rebuilt(node: &CopyNode, status: &GroupStatus) -> bool {
    let has_vote = |it: &replication::MemberStatus| {
        it.node == node.id() && it.replica != status.replica && it.voter
    };
    node.control_rebuild.is_rebuilt(status.replica)
        && (!node.has_own_control() || status.members.iter().any(has_vote))
}

/// Every copy of every database: this node's by what it knows, the others' by their last word.
fn all_copies(
    node: &CopyNode,
    state: &ControlState,
    is_wanted: &dyn Fn(&ReplicaRecord) -> bool,
) -> Vec<api::DatabaseCopy> {
    let mut copies = Vec::with_capacity(state.databases.len());
    let mut paces = node.paces.lock().expect("no panic while queues are reckoned");
    let now = Millis(node.started.elapsed().as_millis() as u64);
    for record in &state.databases {
        let from = copies.len();
        for (place, replica) in record.replicas.iter().enumerate().filter(|(_, it)| is_wanted(it)) {
            let mut copy = match replica.node() == node.id() {
                true => {
                    let differing = node.differing.of(record.id()).iter().map(|id| id.0).collect();
                    api::DatabaseCopy { differing, ..own_copy(node, record, replica) }
                }
                false => others_copy(node, record, replica),
            };
            copy.activation_preference = place as u32 + 1;
            copies.push(copy);
        }
        copies.extend(seeds::copies_more(node, state, record));
        queues::reckon(&mut copies[from..], paces.entry(record.id()).or_default(), now);
        for copy in &mut copies[from..] {
            queues::tell_of_rest(state, copy);
            queues::tell_of_block(state, copy);
        }
    }
    copies
}

pub(super) fn blank_copy(record: &DatabaseRecord, replica: &ReplicaRecord) -> api::DatabaseCopy {
    api::DatabaseCopy {
        database_id: record.database,
        database_name: record.name.clone(),
        node_id: replica.node,
        replica_id: replica.replica,
        generation: record.generation,
        voter: replica.voter,
        ..api::DatabaseCopy::default()
    }
}

fn own_copy(
    node: &CopyNode,
    record: &DatabaseRecord,
    replica: &ReplicaRecord,
) -> api::DatabaseCopy {
    let salvage = node.examinations.salvage_of(replica.id());
    let copy = api::DatabaseCopy { salvage, ..blank_copy(record, replica) };
    let copy = seeds::with_progress(node, copy);
    if let Some(policy) = rests(node, record, replica) {
        let copy = api::DatabaseCopy {
            last_log_index: policy.last_index,
            applied_index: policy.last_index,
            erasure: node.erasure_progress(record.id(), replica.id()),
            ..copy
        };
        return with_status(copy, CopyStatus::Suspended, String::new());
    }
    if let Some(copy) = seeds::instead(node, replica, &copy) {
        return copy;
    }
    if let Some(reason) = node.failed.of_copy(record.id(), replica.id()) {
        let way = match record.id() {
            DatabaseId::CONTROL => return with_control_failure(node, copy, &reason),
            id if node.control().is_some_and(|it| it.is_fenced(id)) => {
                "its mailboxes are restored into another database"
            }
            _ if record.replicas.len() == 1 => NO_OTHER_COPY,
            _ if node.failed.of(DatabaseId::CONTROL).is_some() => {
                "it is rebuilt after this node's copy of the control group"
            }
            _ if !replica.path.is_empty() => {
                "if its disk is not mounted or is new, follow docs/runbooks/disk-replaced.md; \
                 otherwise it is rebuilt as soon as another copy is active"
            }
            _ => "it is rebuilt as soon as another copy is active",
        };
        let message = format!("{reason}; {way}");
        return with_status(copy, CopyStatus::Failed, message);
    }
    if replica.store() != node.store_id() {
        let message = "this node's disk is not the one that held this copy; it is rebuilt as soon as another \
             copy is active";
        return with_status(copy, CopyStatus::Failed, message.into());
    }
    let group = node.member().ok().and_then(|member| member.registry.get(record.id()));
    // The copy that it replaces may still be closing.
    let Some(group) = group.filter(|group| group.replica() == replica.id()) else {
        let is_held = node.held.databases(node.control().as_deref()).contains(&record.id());
        if node.held.is_blank(record.id()) {
            return with_status(copy, CopyStatus::DisconnectedAndHealthy, BLANK.into());
        }
        let copy = api::DatabaseCopy { opening: !is_held, ..copy };
        return with_status(copy, CopyStatus::Initializing, why_not_started(node, record.id()));
    };
    let status = group.status();
    let (word, message) = judge(&status, !group_needs_mount(record));
    let (word, message) = match is_being_rebuilt(node, &status) {
        true => (CopyStatus::Seeding, "it replaces a failed copy, and does not vote yet"),
        false => (word, message),
    };
    let (word, message) = seeds::of_running(&copy, replica, word, message);
    let index = |at: Option<LogId>| at.map_or(0, |at| at.index);
    let open = node.store.copy(record.id());
    let copy = api::DatabaseCopy {
        whole_until: open.and_then(|copy| node.whole_until(&status, copy.log())),
        opening: word == CopyStatus::Initializing,
        last_log_index: index(status.last),
        applied_index: index(status.applied),
        term: status.term,
        scrub: scrub(node, record.id(), replica.id()),
        erasure: node.erasure_progress(record.id(), replica.id()),
        index: index_status(node, record.id()),
        damage: node.copy_damage(record.id()).filter(|_| record.is_mailbox_database()),
        last_log_term: status.last.map_or(0, |at| at.term),
        group_voters: status.members.iter().filter(|m| m.voter).map(|m| m.replica.0).collect(),
        ailment: status.ailment.map_or(0, dag_api::ailment::to_number),
        leading_ms: if status.role == Role::Leader { status.leads_for.0 } else { 0 },
        group_joint: status.joint,
        group_settled: status.settled,
        folder: node
            .store
            .path_of(record.id())
            .map(|it| it.display().to_string())
            .unwrap_or_default(),
        ..copy
    };
    with_status(copy, word, message)
}

/// What a copy of this node is doing while its group has not started.
fn why_not_started(node: &CopyNode, database: DatabaseId) -> String {
    let replay = node.store.copy(database).and_then(|copy| Replay::of_committed(&copy).ok());
    match replay.map_or(0, |replay| replay.remaining()) {
        0 => "it is being opened".into(),
        remaining => format!("it is replaying its log (entries left: {remaining})"),
    }
}

/// What was decided about a copy of this node that does not run because it is suspended.
fn rests(node: &CopyNode, record: &DatabaseRecord, replica: &ReplicaRecord) -> Option<CopyPolicy> {
    let policy = node.control()?.copy_policy(record.id(), replica.node());
    let runs = node.member().ok()?.registry.get(record.id()).is_some();
    (policy.suspended && !runs).then_some(policy)
}

/// The state of the index of this node's copy. None if it has no index, or has not opened it.
pub fn index_status(node: &CopyNode, database: DatabaseId) -> Option<api::IndexStatus> {
    let statistics = node.index_statistics(database)?;
    // Without a backlog, it holds up at most a merge.
    let blocked = statistics.blocked.filter(|_| statistics.backlog != Some(0));
    let (obstacle, since) = blocked.unwrap_or_default();
    Some(api::IndexStatus {
        words_enabled: statistics.words_enabled,
        backlog_messages: statistics.backlog,
        word_bytes: statistics.word_bytes,
        summary_bytes: statistics.summary_bytes,
        corrupt_files: statistics.damaged_files,
        obstacle,
        obstacle_ms: since.as_millis() as u64,
    })
}

/// How far this node has read its copy through.
fn scrub(node: &CopyNode, database: DatabaseId, replica: ReplicaId) -> Option<api::ScrubProgress> {
    let known = node.scrubs.of(database).filter(|known| known.replica == replica)?;
    Some(api::ScrubProgress {
        reading: known.reading.is_some(),
        read_bytes: known.reading.unwrap_or_default(),
        sound_at_ms: known.sound_at.map_or(0, |at| at.0),
    })
}

fn group_needs_mount(record: &DatabaseRecord) -> bool {
    record.id() != DatabaseId::CONTROL
}

const BLANK: &str = "it cannot reach an active copy, and has never received anything";

/// A copy's state in Exchange's words, and why it is not mounted or healthy.
pub(crate) fn judge(status: &GroupStatus, leading_is_mounted: bool) -> (CopyStatus, &'static str) {
    let led = status.leader.is_some() && status.leader_silent < FOLLOWED;
    let behind =
        status.last.map_or(0, |at| at.index) > status.applied.map_or(0, |at| at.index) + 100;
    match status.role {
        _ if status.failed.is_some() => (CopyStatus::Failed, "it was stopped by a fault"),
        Role::Leader if !status.is_followed(FOLLOWED) => {
            (CopyStatus::Mounting, "it is the leader but cannot reach a majority of the voters")
        }
        Role::Leader if status.serving || leading_is_mounted => (CopyStatus::Mounted, ""),
        Role::Leader if status.fenced => (
            CopyStatus::Mounting,
            "it is the leader, but its node's gate is closed; `dagctl gate explain` shows why",
        ),
        Role::Leader if !status.candidate => (
            CopyStatus::Mounting,
            "it is the leader only until another copy has caught up, and is not mounted: it is \
             blocked, suspended or being rebuilt, or its node is full; `dagctl copies` shows which",
        ),
        Role::Leader => (CopyStatus::Mounting, "it is the leader and is about to serve"),
        Role::Stopped => (CopyStatus::Dismounted, "its replication group is not running"),
        Role::Follower | Role::Learner | Role::Candidate if !led && status.vote_quarantine => {
            (CopyStatus::Initializing, "it started a moment ago")
        }
        Role::Follower | Role::Learner | Role::Candidate if !led && status.last.is_none() => {
            (CopyStatus::DisconnectedAndHealthy, BLANK)
        }
        Role::Follower | Role::Learner | Role::Candidate if !led => {
            (CopyStatus::DisconnectedAndHealthy, "it cannot reach an active copy")
        }
        Role::Follower | Role::Learner | Role::Candidate if behind => {
            (CopyStatus::Resynchronizing, "it is catching up")
        }
        Role::Follower | Role::Learner | Role::Candidate => (CopyStatus::Healthy, ""),
    }
}

/// A copy on another node, by that node's last word.
pub(super) fn others_copy(
    node: &CopyNode,
    record: &DatabaseRecord,
    replica: &ReplicaRecord,
) -> api::DatabaseCopy {
    let blank = blank_copy(record, replica);
    let Some(report) = node.reports.of(replica.node()) else {
        let message = "its node has not been reachable since this node started";
        let blank = api::DatabaseCopy { age_ms: node.running().0, ..blank };
        return with_status(blank, CopyStatus::ServiceDown, message.into());
    };
    let said = report
        .copies_of(record.id())
        .iter()
        .find(|copy| copy.replica_id == replica.replica)
        .cloned();
    let mut copy = said.unwrap_or_else(|| {
        let message = "its node has not reported it yet";
        let blank = seeds::with_earlier_copy(blank, &report.copies);
        with_status(blank, CopyStatus::Initializing, message.into())
    });
    // A silent node does not know what was decided since.
    copy.voter = replica.voter;
    copy.age_ms = report.age_ms();
    if !report.is_fresh() {
        let message = format!("its node has been unreachable for {} ms", report.age_ms());
        // Its backlog has grown by an unknown amount.
        copy.index = None;
        return with_status(copy, CopyStatus::ServiceDown, message);
    }
    copy
}

pub(super) fn with_status(
    mut copy: api::DatabaseCopy,
    status: CopyStatus,
    message: String,
) -> api::DatabaseCopy {
    copy.status = status.into();
    copy.message = message;
    copy
}

/// An empty status of a group, for the tests of this crate and of `dag-leader`.
#[doc(hidden)]
pub fn a_status(role: Role) -> GroupStatus {
    GroupStatus {
        database: DatabaseId(16),
        generation: dag_types::Generation(1),
        replica: dag_types::ReplicaId(7),
        role,
        term: 1,
        settled: true,
        may_campaign: true,
        candidate: true,
        ..GroupStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use dag_types::NodeId;

    use super::*;

    fn status(role: Role) -> GroupStatus {
        super::a_status(role)
    }

    #[test]
    fn only_a_leader_that_serves_is_mounted() {
        let word = |status: &GroupStatus| judge(status, false).0;
        assert_eq!(word(&status(Role::Leader)), CopyStatus::Mounting);
        let for_others = judge(&GroupStatus { candidate: false, ..status(Role::Leader) }, false);
        assert_eq!(for_others.0, CopyStatus::Mounting);
        assert!(for_others.1.contains("only until another copy has caught up"));
        assert_eq!(
            word(&GroupStatus { serving: true, ..status(Role::Leader) }),
            CopyStatus::Mounted
        );
        assert_eq!(word(&status(Role::Follower)), CopyStatus::DisconnectedAndHealthy);
        let starting = GroupStatus { vote_quarantine: true, ..status(Role::Follower) };
        assert_eq!(word(&starting), CopyStatus::Initializing);
        let leader = replication::LeaderHint { replica: dag_types::ReplicaId(1), node: NodeId(1) };
        let led = GroupStatus { leader: Some(leader), ..status(Role::Learner) };
        assert_eq!(word(&led), CopyStatus::Healthy);
        let voter = |replica| replication::MemberStatus {
            log_only: false,
            replica: dag_types::ReplicaId(replica),
            node: NodeId(replica),
            voter: true,
        };
        let silent = |replica, silent_ms| replication::FollowerStatus {
            replica: dag_types::ReplicaId(replica),
            node: NodeId(replica),
            matched: None,
            silent_ms: Some(silent_ms),
        };
        let mut leads = GroupStatus { serving: true, ..status(Role::Leader) };
        leads.members = vec![voter(7), voter(8), voter(9)];
        leads.followers = vec![silent(8, 9_000), silent(9, 20)];
        assert_eq!(word(&leads), CopyStatus::Mounted);
        leads.followers[1].silent_ms = Some(6_000);
        assert_eq!(word(&leads), CopyStatus::Mounting, "nobody follows it");
        assert_eq!(judge(&leads, true).0, CopyStatus::Mounting, "nor in the control group");
        leads.followers[1].silent_ms = None;
        assert_eq!(word(&leads), CopyStatus::Mounted, "it was elected a moment ago");
        leads.leads_for = Millis(6_000);
        assert_eq!(word(&leads), CopyStatus::Mounting, "nobody followed it ever since");
        let last = Some(LogId { term: 1, index: 500 });
        assert_eq!(word(&GroupStatus { last, ..led }), CopyStatus::Resynchronizing);
        let failed = GroupStatus { failed: Some("crc".into()), ..status(Role::Leader) };
        assert_eq!(word(&failed), CopyStatus::Failed);
    }
}
