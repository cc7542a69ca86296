//! How nodes and copies stand right now, as one node heard it. Decisions are made from the applied
//! control state and from these.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::fitness::Ailment;
use dag_types::{
    CopyStatus, DatabaseId, Generation, Kinship, Lineage, LogId, Millis, NodeId, ReadableVersions,
    ReplicaId,
};

use crate::control::DatabaseRecord;
use crate::control::backup::BackupRecord;
use crate::old_copy::OldCopyReport;

/// One copy of one database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyReport {
    /// The database.
    pub database: DatabaseId,
    /// Where the copy stands.
    pub node: NodeId,
    /// Which copy.
    pub replica: ReplicaId,
    /// The incarnation of its group.
    pub generation: Generation,
    /// It votes, by the control log.
    pub voter: bool,
    /// How it stands, in Exchange's words.
    pub status: CopyStatus,
    /// Why, for people.
    pub message: String,
    /// Entries of the active copy's log that it does not have.
    pub copy_queue: u64,
    /// How far it is behind the active copy's log.
    pub copy_queue_age: Millis,
    /// Entries that it has and has not applied.
    pub replay_queue: u64,
    /// How far what it applied is behind what it has.
    pub replay_queue_age: Millis,
    /// Its content was equal to the active copy's at the last digest mark; a copy that was never
    /// compared says true until it is found otherwise.
    pub digest_equal: bool,
    /// Where its log ended by the last word of its node; 0: not told.
    pub last: LogId,
    /// What keeps it from serving as the active copy, if anything.
    pub ailment: Option<Ailment>,
    /// Its group, by its own word.
    pub group: GroupReport,
    /// The copy that is built beside it, or in its place.
    pub seed: Option<SeedReport>,
    /// Everything that was acknowledged before this time is in it, as long as this entry is; since 1970.
    pub whole: Option<(Millis, LogId)>,
    /// The copy of an earlier generation that its node keeps until this one has been admitted.
    pub old: OldCopyReport,
    /// Its node is opening it, and needs no other node for that.
    pub is_opening: bool,
    /// Set if its erasure is overdue. The text is the cause of the last failure, and may be empty.
    pub erasure_overdue: Option<String>,
    /// What keeps its node from working off the index's backlog, and for how long it has done so.
    pub index_obstacle: Option<(String, Millis)>,
    /// Its bad message bodies; none if it has had none, or does not report them.
    pub damage: Option<DamageReport>,
    /// It has failed, and is shown as Seeding because another is to be built in its place.
    pub failed_before_seed: bool,
    /// What the plan of a salvage found in it, or its node did after the database was fenced.
    pub salvage: Option<SalvageSummary>,
}

/// What the plan of a salvage found in one failed copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SalvageSummary {
    /// The generation of the copy that was read; 0 if nothing could be read.
    pub generation: Generation,
    /// Entries may have followed the last readable one.
    pub tail_lost: bool,
    /// The mailboxes of which nothing is left.
    pub lost_mailboxes: u64,
    /// When it was last known to be up to date; since 1970.
    pub current_at: Option<Millis>,
    /// The last entry that it has.
    pub last: LogId,
    /// The time of its last readable change, unless rows are lost; since 1970.
    pub changed_at: Option<Millis>,
    /// Every row, log entry and body of it is readable.
    pub is_intact: bool,
}

impl CopyReport {
    /// Whether its node says that it has failed.
    pub fn has_failed(&self) -> bool {
        self.status.is_failed() || (self.status == CopyStatus::Seeding && self.failed_before_seed)
    }
}

/// The bad message bodies of one copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DamageReport {
    /// Bodies that another copy may still have.
    pub unrepaired: u64,
    /// Those of them for which a node that has not answered is needed.
    pub awaited: u64,
    /// Messages in folders that are bad on every copy. Until they are found, it is the number of their bodies.
    pub lost_messages: u64,
    /// The first few of them, for people.
    pub lost_names: Vec<String>,
    /// Its disk keeps losing bodies.
    pub is_disk_failing: bool,
}

/// A group as one of its copies sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupReport {
    /// The term; 0: the copy does not run.
    pub term: u64,
    /// Who votes.
    pub voters: Vec<ReplicaId>,
    /// The voters are being changed.
    pub joint: bool,
    /// The voters are committed, and no change of them is under way.
    pub settled: bool,
}

/// A copy that is being built, by the word of its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedReport {
    /// Which copy.
    pub replica: ReplicaId,
    /// How far it is.
    pub progress: SeedProgress,
}

/// How far a copy is that is being built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedProgress {
    /// It goes on.
    Working,
    /// All of it is on the disk and verified; how it came there, for people.
    Built(String),
    /// It cannot be built, and why.
    Failed(String),
}

impl CopyReport {
    /// Whether it runs and cannot reach an active copy.
    pub fn is_disconnected(&self) -> bool {
        use CopyStatus::{DisconnectedAndHealthy, DisconnectedAndResynchronizing};
        matches!(self.status, DisconnectedAndHealthy | DisconnectedAndResynchronizing)
    }

    /// Whether it has received nothing from any leader, and reaches none.
    pub fn is_blank(&self) -> bool {
        self.is_disconnected() && self.last.term == 0
    }

    /// Whether it takes part in its group as a copy should: it counts in majorities.
    pub fn is_sound(&self) -> bool {
        use CopyStatus as S;
        match self.status {
            S::Mounted | S::Dismounted | S::Mounting | S::Dismounting => true,
            S::Healthy | S::Resynchronizing | S::SeedingSource => true,
            S::Unspecified | S::Initializing | S::Seeding | S::Suspended => false,
            S::Failed | S::FailedAndSuspended => false,
            S::DisconnectedAndHealthy | S::DisconnectedAndResynchronizing | S::ServiceDown => false,
        }
    }
}

/// The witness's log of one database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WitnessReport {
    /// Which log.
    pub replica: ReplicaId,
    /// Its node answers, and has it open.
    pub running: bool,
    /// Why it is of no use any more; empty: it has not failed.
    pub failure: String,
    /// The index of its last entry.
    pub last: u64,
    /// It cannot help a copy that lacks this entry.
    pub released: u64,
    /// Bytes behind that entry.
    pub held_bytes: u64,
    /// What its disk can still take.
    pub room_bytes: u64,
    /// The voters of all sets, by the last membership in this log.
    pub voters: Vec<ReplicaId>,
    /// Its last entry, or the one before if the last only begins a change of voters.
    pub last_change: Option<LogId>,
}

/// A node's gate, as the node said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateReport {
    /// Open, for at least so long from when it was heard.
    Open(Millis),
    /// Closed, and why.
    Closed(String),
    /// A witness has none, and of a silent node nothing is known.
    Unknown,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeReport {
    /// Its number.
    pub node: NodeId,
    /// Frames are exchanged with it now.
    pub reachable: bool,
    /// Since it was heard last.
    pub last_heard: Millis,
    /// Its gate.
    pub gate: GateReport,
    /// For how long its gate has been closed, if only a grant is missing.
    pub awaits_grant: Option<Millis>,
    /// The last link that it knows.
    pub lineage: Lineage,
    /// It follows another control group, so it is not `reachable`: what its lineage is to this one. Of a silent node
    /// only a fork is remembered.
    pub apart: Option<Kinship>,
    /// It is `apart`, and answers now.
    pub answers_apart: bool,
    /// It is not `reachable`, and its last answer was that its data directory is empty.
    pub is_empty: bool,
    /// Its copy of the control group runs.
    pub control_copy_runs: bool,
    /// Its copy of the control group runs, and hears no leader.
    pub control_copy_disconnected: bool,
    /// Its disk has less free space than the reserve.
    pub disk_low: bool,
    /// The databases whose copies there have used half of the reserve.
    pub nearly_full: Vec<DatabaseId>,
    /// It leads the control group, and has found that the automatic site failover would lose too much.
    pub withholds_failover: bool,
    /// Clients reach it through other nodes.
    pub has_relayed_clients: bool,
    /// The messages in its replaced logs that their databases could not store.
    pub unmerged_messages: u64,
    /// A sending limit has recently deferred mail.
    pub limits_sending: bool,
    /// How far its wall clock is from the majority's.
    pub clock_skew: Millis,
    /// The version of its program; empty: it did not say.
    pub version: String,
    /// What its program can be a node of.
    pub reads: ReadableVersions,
    /// Since its start.
    pub running: Millis,
    /// A listener of it is open to other machines without TLS.
    pub insecure: bool,
    /// Databases of which it keeps a snapshot with mail that no copy has.
    pub mail_to_restore: Vec<DatabaseId>,
    /// The id and time of its newest usable snapshot of each database of which it runs no copy.
    pub snapshots: BTreeMap<DatabaseId, (u128, Millis)>,
    /// Microseconds of its quickest recent call to each other node.
    pub round_trips_us: BTreeMap<NodeId, u64>,
}

/// The control group, as the reporter sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ControlReport {
    /// Who leads it.
    pub leader: Option<NodeId>,
    /// Its term.
    pub term: u64,
}

/// Everything that was heard.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reports {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// What the nodes have heard from backup agents, which may be newer than the control log.
    pub backups: Vec<BackupRecord>,
    /// The time that expiry uses, if it is known.
    pub steady_time: Option<Millis>,
    /// The times of the databases whose active copies find them to be in the future.
    pub future_times: BTreeMap<DatabaseId, Millis>,
    /// How long ago each database was last seen active, or for how long it has been looked for.
    pub idle: BTreeMap<DatabaseId, Millis>,
    /// The control group.
    pub control: ControlReport,
    /// In the order of their numbers.
    pub nodes: Vec<NodeReport>,
    /// Of all databases; the control group's copies are not among them.
    pub copies: Vec<CopyReport>,
    /// What the witness keeps of databases.
    pub witness_logs: Vec<WitnessReport>,
}

impl Reports {
    /// What was heard of a node.
    pub fn node(&self, id: NodeId) -> Option<&NodeReport> {
        self.nodes.iter().find(|report| report.node == id)
    }

    /// Whether frames are exchanged with a node now.
    pub fn reaches(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|report| report.reachable)
    }

    /// Divides unreachable nodes into those that may return with their data, and those that are known to be empty.
    pub fn split_empty(&self, nodes: &[NodeId]) -> (Vec<NodeId>, Vec<NodeId>) {
        nodes.iter().partition(|node| !self.node(**node).is_some_and(|it| it.is_empty))
    }

    /// Whether nodes go on apart until a person chooses: neither side will follow the other.
    pub fn is_forked(&self) -> bool {
        let is_open = |node: &NodeReport| matches!(node.gate, GateReport::Open(_));
        let serves_here = self.nodes.iter().any(|node| node.reachable && is_open(node));
        self.nodes.iter().any(|node| match node.apart {
            Some(Kinship::Forked) => true,
            Some(Kinship::Older) => is_open(node),
            Some(Kinship::Newer) => serves_here,
            Some(Kinship::Same) | None => false,
        })
    }

    /// What was heard of a copy.
    pub fn copy(&self, database: DatabaseId, node: NodeId) -> Option<&CopyReport> {
        self.search(database).find(|report| report.database == database && report.node == node)
    }

    /// All copies, beginning with those of this database. Nodes list them in the order of their databases, so a search
    /// that succeeds is short even among hundreds; it is complete in any order.
    fn search(&self, database: DatabaseId) -> impl Iterator<Item = &CopyReport> {
        let first = self.copies.partition_point(|report| report.database < database);
        self.copies[first..].iter().chain(&self.copies[..first])
    }

    /// What was heard of the witness's log of a database.
    pub fn witness(&self, database: &DatabaseRecord) -> Option<&WitnessReport> {
        let replica = database.witness.as_ref()?.id();
        self.witness_logs.iter().find(|log| log.replica == replica)
    }

    /// Where a database is mounted.
    pub fn active(&self, database: DatabaseId) -> Option<NodeId> {
        let mounted = |report: &&CopyReport| {
            report.database == database && report.status == CopyStatus::Mounted
        };
        self.search(database).find(mounted).map(|report| report.node)
    }

    /// The node where a generation of a database is mounted, or a later one.
    pub fn serving(&self, database: DatabaseId, generation: Generation) -> Option<NodeId> {
        let serves = |report: &&CopyReport| {
            report.database == database
                && report.generation >= generation
                && report.status == CopyStatus::Mounted
        };
        self.search(database).find(serves).map(|report| report.node)
    }

    /// Who votes in a database's group, by the word of its active copy; none while that is being changed. The
    /// control log decides by it whether a copy can be spared.
    pub fn settled_voters(&self, database: DatabaseId) -> Option<Vec<u64>> {
        let group = &self.copy(database, self.active(database)?)?.group;
        group.settled.then(|| group.voters.iter().map(|voter| voter.0).collect())
    }

    /// How many databases a node serves.
    pub fn active_on(&self, node: NodeId) -> u32 {
        let mounted =
            |report: &&CopyReport| report.node == node && report.status == CopyStatus::Mounted;
        self.copies.iter().filter(mounted).count() as u32
    }
}
