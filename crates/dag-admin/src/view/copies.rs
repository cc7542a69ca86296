//! The copies of databases, with their two queues.

use dag_api::admin::v1::{CopyStatus, DatabaseCopy, SeedProgress, SeedWay};
use serde::{Serialize, Serializer};

use super::indexes::IndexLine;
use crate::names::Names;

/// A copy's line.
#[derive(Debug, Serialize)]
pub struct CopyLine {
    pub database: String,
    pub node: String,
    /// It is written as one of Exchange's words: Mounted, Healthy, ...
    #[serde(serialize_with = "as_word")]
    pub status: CopyStatus,
    /// Whether it votes.
    pub voter: bool,
    /// 1 is preferred.
    pub activation_preference: u32,
    /// Entries that the active copy has and this one has not; null where nobody knows.
    pub copy_queue_length: Option<u64>,
    /// Entries that it has and has not applied; null where nobody knows.
    pub replay_queue_length: Option<u64>,
    /// How long ago, at least, the first entry came that it lacks; null where nobody knows.
    pub copy_queue_ms: Option<u64>,
    /// The same of the first entry that it has not applied.
    pub replay_queue_ms: Option<u64>,
    /// The last entry of its log.
    pub last_log_index: u64,
    /// The last entry in its state.
    pub applied_index: u64,
    /// Raft's term there.
    pub term: u64,
    /// Which incarnation of the group.
    pub generation: u32,
    /// Its Raft id.
    pub replica_id: u64,
    /// How old the line is.
    pub age_ms: u64,
    /// Why it is not Mounted or Healthy.
    pub message: String,
    /// The new copy that is built here; null: none.
    pub seed: Option<SeedLine>,
    /// How far its node has read it through; null: nobody knows.
    pub scrub: Option<ScrubLine>,
    /// Where it lies on its node; null: nobody knows.
    pub folder: Option<String>,
    /// When removed mail was last erased from it. Null if that is unknown.
    pub erasure: Option<ErasureLine>,
    /// Its index. Null if that is unknown, or the copy holds no mail.
    pub index: Option<IndexLine>,
    /// Its damaged message bodies. Null if it has had none, or if that is unknown.
    pub damage: Option<DamageLine>,
}

/// The damaged message bodies of a copy.
#[derive(Debug, Serialize)]
pub struct DamageLine {
    /// Those that another copy may still have.
    pub unrepaired_bodies: u64,
    /// Those that are damaged on every copy.
    pub lost_bodies: u64,
    /// Those that were repaired since its node started.
    pub repairs: u64,
    /// The bytes that other nodes sent for that.
    pub fetched_bytes: u64,
}

/// When removed mail was last erased from a copy.
#[derive(Debug, Serialize)]
pub struct ErasureLine {
    /// An erasure is in progress.
    pub running: bool,
    /// Mail that was removed before this Unix time is in none of its files. Null before the first erasure.
    pub erased_at_ms: Option<u64>,
    /// Its node has missed the erasure deadline, or is about to.
    pub overdue: bool,
    /// Why the last attempt failed. Null if it did not.
    pub failure: Option<String>,
}

/// How far a copy was read through.
#[derive(Debug, Serialize)]
pub struct ScrubLine {
    /// A pass is under way.
    pub reading: bool,
    /// Bytes of the pass under way.
    pub read_bytes: u64,
    /// When the last pass ended that found nothing, since 1970; null: none yet.
    pub sound_at_ms: Option<u64>,
}

/// A copy as people see it.
pub fn line(copy: &DatabaseCopy, names: &Names) -> CopyLine {
    let queue = |length: u64| copy.queues_known.then_some(length);
    CopyLine {
        database: copy.database_name.clone(),
        node: names.name(copy.node_id),
        status: copy.status(),
        voter: copy.voter,
        activation_preference: copy.activation_preference,
        copy_queue_length: queue(copy.copy_queue_length),
        replay_queue_length: queue(copy.replay_queue_length),
        copy_queue_ms: queue(copy.copy_queue_ms),
        replay_queue_ms: queue(copy.replay_queue_ms),
        last_log_index: copy.last_log_index,
        applied_index: copy.applied_index,
        term: copy.term,
        generation: copy.generation,
        replica_id: copy.replica_id,
        age_ms: copy.age_ms,
        message: copy.message.clone(),
        seed: copy.seed.as_ref().map(|seed| SeedLine::of(seed, names)),
        damage: copy.damage.as_ref().map(|damage| DamageLine {
            unrepaired_bodies: damage.unrepaired_bodies,
            lost_bodies: damage.lost_bodies,
            repairs: damage.repairs,
            fetched_bytes: damage.fetched_bytes,
        }),
        scrub: copy.scrub.as_ref().map(|scrub| ScrubLine {
            reading: scrub.reading,
            read_bytes: scrub.read_bytes,
            sound_at_ms: (scrub.sound_at_ms != 0).then_some(scrub.sound_at_ms),
        }),
        folder: Some(copy.folder.clone()).filter(|folder| !folder.is_empty()),
        erasure: copy.erasure.as_ref().map(|erasure| ErasureLine {
            running: erasure.running,
            erased_at_ms: (erasure.erased_at_ms != 0).then_some(erasure.erased_at_ms),
            overdue: erasure.overdue,
            failure: Some(erasure.failure.clone()).filter(|failure| !failure.is_empty()),
        }),
        index: copy.index.as_ref().map(IndexLine::of),
    }
}

fn as_word<S: Serializer>(status: &CopyStatus, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(status)
}

/// A copy that is being built.
#[derive(Debug, Serialize)]
pub struct SeedLine {
    /// Its Raft id.
    pub replica_id: u64,
    /// What `dagctl ops show` takes.
    pub operation: u64,
    /// Waiting, Opening, Copying, Verifying, Built, Joining.
    pub phase: String,
    /// Durable ones.
    pub bytes: u64,
    /// In all.
    pub total_bytes: u64,
    /// Null: not known.
    pub bytes_per_second: Option<u64>,
    /// Null: not known.
    pub left_ms: Option<u64>,
    /// Whom it is built from now.
    pub source: Option<String>,
    /// Why it does not go on.
    pub message: String,
    /// Whole, Delta; null: not settled yet.
    pub way: Option<String>,
    /// Bytes that were sent.
    pub received_bytes: u64,
    /// Bytes that were taken from the old copy instead.
    pub spared_bytes: u64,
}

impl SeedLine {
    /// As a node tells it.
    pub fn of(seed: &SeedProgress, names: &Names) -> Self {
        Self {
            replica_id: seed.replica_id,
            operation: seed.operation,
            phase: format!("{:?}", seed.phase()),
            bytes: seed.bytes,
            total_bytes: seed.total_bytes,
            bytes_per_second: (seed.bytes_per_second > 0).then_some(seed.bytes_per_second),
            left_ms: seed.left_ms,
            source: (seed.source_node > 0).then(|| names.name(seed.source_node)),
            message: seed.message.clone(),
            way: (seed.way() != SeedWay::Unspecified).then(|| format!("{:?}", seed.way())),
            received_bytes: seed.received_bytes,
            spared_bytes: seed.spared_bytes,
        }
    }
}
