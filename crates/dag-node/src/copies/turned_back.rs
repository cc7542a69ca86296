//! Disks that were turned back to an older state, as when a virtual machine is restored from a snapshot
//! of its running self.
//!
//! Such a disk is whole, and nothing on it says that it once had more. A copy on it would vote as if it had
//! never acknowledged its last entries, and with it a leader could be elected that lacks them. But whoever led
//! the copy knows up to where it acknowledged what was committed. Each node remembers that of the copies that
//! it leads, on its disk too, and tells their nodes whenever they ask how it stands:
//!
//! ```text
//!  node that returns ── how do you stand? ──► every other node
//!                    ◄── ..., and copy 3 of DB1 had entry 185 of term 7
//!    its log has that entry: nothing happens
//!    it lacks it:            the copy is Failed, and is built anew; that of the control group neither votes
//!                            nor campaigns before it was sent what it lacks
//! ```
//! Copies neither vote nor campaign in the first second of a node, so the answer comes before it matters. Where
//! every node that knows is away, nobody notices, and the turned-back copy may help to elect a leader that
//! lacks acknowledged mail. Then the others notice when they return: see [`keep_mail`].
//!
//! Nobody remembers what a leader acknowledged itself. Each node therefore also tells its last committed entries, and
//! a copy that has just started rejects candidates without them.

use std::sync::Arc;
use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, LogId, NodeId, ReplicaId};
use replication::{GroupStatus, Role, reform};
use seeding::snapshot::SnapshotId;
use tokio::time::Instant;

use crate::cluster::Member;
use crate::cluster::access::Caller;
use crate::copies::CopyNode;
use crate::copies::lost_tail::KEEPER;
use crate::copies::snapshots::Wish;
use crate::store::acknowledged::WHOLE_GROUP;
use crate::store::machine::machine;

/// How long a failed copy's group may take to stop.
const STOPPED: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(10);

/// Takes what another node remembers of the copies here.
pub fn hear(
    node: &Arc<CopyNode>,
    member: &Member,
    peer: NodeId,
    said: Vec<api::AcknowledgedEntry>,
) {
    compare(node, member, peer, &said);
    node.store.acknowledged.hear(peer, said);
}

/// Compares a copy that has just been started with what was heard before.
pub fn check(node: &Arc<CopyNode>, member: &Member, database: DatabaseId) {
    let said = node.store.acknowledged.heard();
    for (peer, mut said) in said {
        said.retain(|known| known.database_id == database.0);
        compare(node, member, peer, &said);
    }
}

fn compare(node: &Arc<CopyNode>, member: &Member, peer: NodeId, said: &[api::AcknowledgedEntry]) {
    for known in said {
        let database = DatabaseId(known.database_id);
        let entry = LogId { term: known.term, index: known.index };
        let Some(group) = member.registry.get(database) else { continue };
        if known.replica_id == WHOLE_GROUP {
            group.hear_committed(entry);
            continue;
        }
        if group.replica() != ReplicaId(known.replica_id) {
            continue;
        }
        let status = group.status();
        let (serves, known_here) = (status.role == Role::Leader, status.failed.is_some());
        // It followed a later leader since, who lacked the entry as well: the group went on without. Without this
        // copy it might have no majority, and whoever has the entry keeps it: see [`keep_mail`].
        let went_on = status.last.is_some_and(|last| last.term > entry.term);
        if known_here || serves || went_on || !lacks(node, database, entry) {
            continue;
        }
        let last = status.last.map_or_else(|| "nothing".into(), |last| format!("entry {last}"));
        let why = format!(
            "this node's disk was rolled back to an older state: the copy acknowledged entry \
             {entry} to node {peer}, but its log ends with {last}"
        );
        if database == DatabaseId::CONTROL {
            tracing::error!(db = %database, why, "the copy will not vote until it has that entry \
                again");
            group.owe(entry);
        } else {
            node.fail_copy(database, &why);
        }
    }
}

/// Whether a copy's log has neither an entry nor anything behind it.
fn lacks(node: &CopyNode, database: DatabaseId, entry: LogId) -> bool {
    let Some(copy) = node.store.copy(database) else { return false };
    // The purge point is read last, because the entry may be purged between the two reads.
    copy.log().id_at(entry.index) != Some(entry)
        && copy.log().bounds().purged.is_none_or(|purged| purged.index < entry.index)
}

/// Keeps the mail of a copy whose leader lacks entries that were agreed to, before it is built anew: a
/// protected snapshot. It stays for `dagctl mail restore` unless [`super::log_offers`] can merge all of that mail.
pub fn keep_mail(node: &Arc<CopyNode>, status: &GroupStatus) {
    let database = status.database;
    if status.holds_more.is_none()
        || database < DatabaseId::FIRST_MAILBOX_DATABASE
        || node.is_witness()
    {
        return;
    }
    if !node.store.acknowledged.begin_keeping(status.replica) {
        return;
    }
    let wish = Wish {
        id: SnapshotId(node.random()),
        database,
        protected: true,
        scheduled: false,
        by: Caller::named(KEEPER, status.failed.clone().unwrap_or_default()),
    };
    let node = node.clone();
    let replica = status.replica;
    node.clone().spawn_blocking(async move {
        let taken = match apply_rest(&node, database, replica).await {
            Ok(()) => node.snapshots.take_of_failed(&node, &wish).await,
            Err(why) => Err(Problem::new(Reason::CopyFailed, why)),
        };
        match taken.map_err(|problem| problem.message) {
            Ok(_) => {
                tracing::warn!(db = %database, snapshot = %wish.id, "saved a snapshot with mail \
                    that the other copies lost");
            }
            Err(why) => {
                tracing::error!(db = %database, why, "failed to save a snapshot with mail that \
                    the other copies lost");
                node.store.acknowledged.keep_again(replica);
            }
        }
    });
}

/// Lets the copy of the control group follow a leader that lacks entries which were agreed to: without this
/// copy a node could do nothing, and nobody builds it anew.
pub async fn follow(node: &Arc<CopyNode>, member: &Member, status: &GroupStatus) {
    let Some(from) = status.holds_more.filter(|_| status.database == DatabaseId::CONTROL) else {
        return;
    };
    member.registry.stop(status.database).await;
    node.close_copy(DatabaseId::CONTROL).await;
    match node.renew_control((status.generation, status.replica), from).await {
        Ok(()) => {
            tracing::warn!(
                index = from,
                "the control group's last entries are lost; resetting this node's copy of it"
            );
            node.failed.forget(DatabaseId::CONTROL);
            node.wake.notify_one();
        }
        Err(why) => {
            tracing::error!(
                why,
                "this node's copy of the control group cannot catch up; keep the data directory, \
                 and see docs/runbooks/control-copy-failed.md"
            );
        }
    }
}

/// The last entries of the log may have been answered, and applied by nobody since the node started.
async fn apply_rest(
    node: &Arc<CopyNode>,
    database: DatabaseId,
    replica: ReplicaId,
) -> Result<(), String> {
    let member = node.member().map_err(|problem| problem.message)?;
    let end = Instant::now() + STOPPED;
    while member.registry.get(database).is_some_and(|group| group.role().0 != Role::Stopped) {
        if Instant::now() >= end {
            return Err("its replication group did not stop".into());
        }
        tokio::time::sleep(LOOK).await;
    }
    let copy = node.store.copy(database).ok_or("the copy was closed")?;
    let (machine, state) = (machine(database, &node.watchers), copy.state());
    let applied = reform::level(&*machine, copy.log(), &*state, (replica, node.id()), None);
    applied.map(drop).map_err(|fault| fault.to_string())
}
