//! Offers the end of a replaced log to the active copy, which stores the mail in it that the database lacks.

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::ControlState;
use active_manager::disks;
use active_manager::witness::layout::witness_node;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::lost_tail::parting;
use dag_types::{DatabaseId, Generation, LogId};
use storage::log::{CopyLog, LogEntry};
use tokio::time::Instant;

use super::CopyNode;
use super::driver::seal_key;
use super::lost_tail::{KEEPER, Offer, snapshot_of};
use crate::cluster::access::Caller;
use crate::request::status;
use crate::store::closed::{CopyFolder, passes};
use crate::store::strays::is_stray;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The entries of one call, unless a single one is larger.
const BATCH_BYTES: usize = 256 << 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs until the node is stopped. Blocks its thread at times.
pub async fn run(node: Arc<CopyNode>) {
    let mut served = node.served.subscribe();
    let mut next_check = async || tokio::time::timeout(CHECK_INTERVAL, served.changed()).await;
    while node.stopping.run_until_cancelled(next_check()).await.is_some() {
        let Some(state) = node.control() else { continue };
        node.stopping.run_until_cancelled(create_keys(&node, &state)).await;
        let waiting = std::mem::take(&mut node.lost_tails.lock().waiting);
        for copy in waiting.iter().filter(|it| is_stray(node.id(), &state, it.database, it.replica))
        {
            let Some(generation) = state.database(copy.database).map(|it| it.generation()) else {
                continue;
            };
            match node.stopping.run_until_cancelled(offer(&node, copy, generation)).await {
                Some(Ok(missing)) => {
                    let offer = Offer { generation, at: Instant::now(), missing };
                    node.lost_tails.lock().record(copy, offer);
                }
                Some(Err(problem)) => {
                    tracing::debug!(db = %copy.database, %problem, "a replaced log is not merged yet");
                }
                None => return,
            }
        }
    }
}

/// A witness's log may be needed when only an old copy is left, so every copy gets its key as soon as the database
/// is mounted.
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

/// Returns the number of messages that only this log still has. A server's snapshot has them too.
async fn offer(
    node: &Arc<CopyNode>,
    copy: &CopyFolder,
    serving: Generation,
) -> Result<u64, Problem> {
    let db = copy.database;
    let terms =
        Vec::from_iter(send(node, db, Vec::new()).await?.terms.into_iter().map(LogId::from));
    let sending = async |log: &CopyLog| send_tail(node, db, log, &terms).await;
    let outcome = match node.store.with_closed_log((copy, node.is_witness()), sending).await {
        Ok(outcome) => outcome?,
        Err(fault) if passes(&fault) => {
            return Err(Problem::new(Reason::Overloaded, fault.to_string()));
        }
        Err(fault) => {
            tracing::warn!(%db, %fault, "a replaced log cannot be read");
            // Without a reform, the servers have all that a failed log had.
            return Ok(u64::from(node.is_witness() && copy.generation < serving));
        }
    };
    if let Some(id) = snapshot_of(node, copy).filter(|_| outcome.is_complete) {
        let caller = Caller::named(KEEPER, "its mail is merged".to_owned());
        node.snapshots.delete(node, id, true, caller)?;
    }
    Ok(if node.is_witness() { outcome.missing } else { 0 })
}

#[derive(Default)]
struct Outcome {
    /// The database has everything of the log, except for flags.
    is_complete: bool,
    missing: u64,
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
    // An erasure can leave the active copy without any entry.
    let parted =
        parting(terms, bounds.purged, |index| log.id_at(index)).or(terms.is_empty().then_some(0));
    // If the active copy's log no longer reaches back to where they part, that can be anywhere.
    let is_exact = |index: &u64| terms.first().is_some_and(|it| it.index < *index);
    let start = parted.map_or(end, |index| if is_exact(&index) { index.max(first) } else { first });
    let (mut from, mut missing, mut skipped) = (start, 0, 0);
    while from < end {
        let entries = log.read(from, end, BATCH_BYTES).unwrap_or_default();
        if entries.is_empty() {
            missing += 1;
        }
        from += entries.len().max(1) as u64;
        let response = send(node, db, entries).await?;
        missing += response.missing;
        skipped += response.skipped;
    }
    if start < end {
        tracing::warn!(%db, entries = end - start, missing, skipped, "offered a replaced log");
    }
    let is_whole = parted.is_some_and(|index| is_exact(&index) && (first..end).contains(&index));
    Ok(Outcome { is_complete: is_whole && missing + skipped == 0, missing })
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
