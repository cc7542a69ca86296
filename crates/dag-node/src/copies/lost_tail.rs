//! Offers the end of a replaced log to the active copy, which stores the mail in it that the database lacks.
//!
//! This concerns every log that a witness gives up, and a copy whose leader lacked committed entries; see
//! [`super::turned_back`]. Such a log stays out of the trash until it has been offered. That is not recorded, because
//! the active copy recognises mail that it is offered again.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::ControlState;
use active_manager::disks;
use active_manager::witness::layout::witness_node;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::lost_tail::parting;
use dag_types::{DagVersion, DatabaseId, LogId, ReplicaId};
use seeding::snapshot::SnapshotId;
use storage::log::{CopyLog, LogEntry};
use tokio::time::Instant;

use super::CopyNode;
use super::driver::seal_key;
use super::snapshots::KEEPER;
use crate::cluster::access::Caller;
use crate::request::status;
use crate::store::closed::{CopyFolder, passes};
use crate::store::strays::is_stray;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The entries of one call, unless a single one is larger.
const BATCH_BYTES: usize = 256 << 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The replaced copies of this node.
#[derive(Debug, Default)]
pub struct LostTails(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    waiting: BTreeSet<CopyFolder>,
    offered: BTreeSet<ReplicaId>,
}

impl LostTails {
    fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().expect("no panic while it is held")
    }
}

/// Whether a replaced copy must stay where it is. It is then offered soon. Blocks.
pub fn awaits_offer(node: &CopyNode, state: &ControlState, copy: &CopyFolder) -> bool {
    // Every server stores the shadows of its queue again.
    let has_mail =
        state.database(copy.database).is_some_and(|it| it.is_mailbox_database() && !it.spool);
    let awaits = has_mail
        && state.dag.version() >= DagVersion::TWO_DISKS
        && !state.is_fenced(copy.database)
        && !node.lost_tails.lock().offered.contains(&copy.replica)
        && (node.is_witness() || snapshot_of(node, copy).is_some());
    if awaits {
        node.lost_tails.lock().waiting.insert(copy.clone());
    }
    awaits
}

/// Runs until the node is stopped. Blocks its thread at times.
pub async fn run(node: Arc<CopyNode>) {
    while node.pause(CHECK_INTERVAL).await {
        let Some(state) = node.control() else { continue };
        node.stopping.run_until_cancelled(create_keys(&node, &state)).await;
        let waiting = std::mem::take(&mut node.lost_tails.lock().waiting);
        for copy in waiting.iter().filter(|it| is_stray(node.id(), &state, it.database, it.replica))
        {
            match node.stopping.run_until_cancelled(offer(&node, copy)).await {
                Some(Ok(())) => _ = node.lost_tails.lock().offered.insert(copy.replica),
                Some(Err(problem)) => {
                    tracing::debug!(db = %copy.database, %problem, "a replaced log is not merged yet");
                }
                None => return,
            }
        }
    }
}

/// A witness's log may be needed when only an old copy is left, so every copy gets its key in advance.
async fn create_keys(node: &CopyNode, state: &ControlState) {
    if witness_node(&state.nodes).is_none() {
        return;
    }
    let databases = state.databases.iter().filter(|it| disks::needs_two(state, it));
    for group in databases.filter_map(|it| node.group(it.id()).ok()) {
        if !group.has_seal_key() && group.serving().is_ok() {
            // A failure is repeated at the next check.
            drop(group.ensure_seal_key(seal_key(node), Instant::now() + CHECK_INTERVAL).await);
        }
    }
}

/// The snapshot that was saved of a copy whose leader lacked committed entries.
fn snapshot_of(node: &CopyNode, copy: &CopyFolder) -> Option<SnapshotId> {
    let shelves = node.snapshots.shelves(node).into_iter().filter(|it| it.0 == copy.database);
    let kept = shelves.flat_map(|(_, shelf)| shelf.list().unwrap_or_default());
    let mut manifests = kept.filter_map(|it| it.manifest.ok());
    manifests.find(|it| it.made_by == KEEPER && it.replica == copy.replica).map(|it| it.id)
}

async fn offer(node: &Arc<CopyNode>, copy: &CopyFolder) -> Result<(), Problem> {
    let db = copy.database;
    let terms =
        Vec::from_iter(send(node, db, Vec::new()).await?.terms.into_iter().map(LogId::from));
    let sending = async |log: &CopyLog| send_tail(node, db, log, &terms).await;
    match node.store.with_closed_log((copy, node.is_witness()), sending).await {
        Ok(Ok(Outcome::Unknown)) => {}
        Ok(Ok(Outcome::Merged)) => {
            if let Some(id) = snapshot_of(node, copy) {
                node.snapshots.delete(
                    node,
                    id,
                    true,
                    Caller::named(KEEPER, "its mail is merged".to_owned()),
                )?;
            }
        }
        Ok(Ok(Outcome::Missing(count))) => {
            tracing::error!(%db, count, "some of the mail that only a replaced log had could not be \
                stored; see docs/runbooks/disk-turned-back.md");
        }
        Ok(Err(problem)) => return Err(problem),
        Err(fault) if passes(&fault) => {
            return Err(Problem::new(Reason::Overloaded, fault.to_string()));
        }
        Err(fault) => tracing::warn!(%db, %fault, "a replaced log cannot be read"),
    }
    Ok(())
}

enum Outcome {
    /// The database has all of its mail.
    Merged,
    /// One of the logs no longer reaches back to where they part.
    Unknown,
    Missing(u64),
}

async fn send_tail(
    node: &CopyNode,
    db: DatabaseId,
    log: &CopyLog,
    terms: &[LogId],
) -> Result<Outcome, Problem> {
    let bounds = log.bounds();
    let first = bounds.purged.map_or(0, |at| at.index + 1);
    let end = bounds.last.map_or(0, |at| at.index + 1);
    let parted = parting(terms, bounds.purged, |index| log.id_at(index));
    let Some(parted) = parted.filter(|index| *index < end) else { return Ok(Outcome::Unknown) };
    let (mut from, mut missing) = (parted.max(first), 0);
    while from < end {
        let entries = log.read(from, end, BATCH_BYTES).unwrap_or_default();
        if entries.is_empty() {
            missing += 1;
        }
        from += entries.len().max(1) as u64;
        missing += send(node, db, entries).await?.missing;
    }
    tracing::warn!(%db, from = parted, to = end - 1, "offered entries that only a replaced log had");
    let is_exact = parted >= first && terms.first().is_some_and(|it| it.index < parted);
    Ok(match missing {
        0 if is_exact => Outcome::Merged,
        0 => Outcome::Unknown,
        count => Outcome::Missing(count),
    })
}

async fn send(
    node: &CopyNode,
    database: DatabaseId,
    entries: Vec<LogEntry>,
) -> Result<api::MergeEntriesResponse, Problem> {
    let active = node.active_node(database).ok_or_else(|| status::not_active(database, None))?;
    let stored = |LogEntry { id, kind, payload }| api::StoredEntry {
        id: Some(id.into()),
        kind: kind.into(),
        payload,
    };
    let entries = entries.into_iter().map(stored).collect();
    let mut request =
        tonic::Request::new(api::MergeEntriesRequest { database_id: database.0, entries });
    request.set_timeout(CALL_TIMEOUT);
    let response = node.admin_client(active)?.merge_entries(request).await;
    response
        .map(tonic::Response::into_inner)
        .map_err(|it| Problem::new(Reason::OutcomeUnknown, it.message()))
}
