//! Erases one open copy: afterwards none of its files holds what had been removed when the pass began.
//!
//! 1. The log moves on to clean files.
//! 2. The state applies and flushes the last entry of the old ones.
//! 3. The log is purged through that entry, even if an absent or slow copy needs it, which deletes the old files.
//! 4. The index files with removed emails are rewritten or deleted.
//! 5. The body files with removed bodies are rewritten.
//! 6. Once the older views have ended, the engine's files are rewritten.
//! 7. Checkpoints, which link the old files, are removed unless a seed reads them.
//!
//! Each step is one that a copy takes in normal operation too, so a crash at any point needs no special recovery.
//! The pass is then repeated from the start.

use std::sync::Arc;
use std::time::Duration;

use dag_api::admin::v1::ErasurePhase;
use dag_types::{DatabaseId, Millis};
use replication::{Group, OpenCopy};
use storage::state::StateError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::leftovers;
use super::schedule::PassStart;
use crate::copies::{CopyNode, indexer, repair, snapshots};

const LOOK: Duration = Duration::from_millis(20);
/// How long each wait may take. The node's other copies wait meanwhile.
const PATIENCE: Duration = Duration::from_secs(90);
/// A follower that has been silent for this long is not waited for.
const SILENCE_MS: u64 = 5_000;
pub(super) const WITNESS_HOLDS: &str =
    "the witness keeps entries until every server has them; bring the servers back";
/// How often a pass continues after it has met bad bodies.
const REPAIR_ROUNDS: u32 = 8;
const STOPPED: &str = "the copy was stopped";

struct Pass<'a> {
    node: &'a Arc<CopyNode>,
    group: &'a Group,
}

/// Blocks its thread. An error says what stopped the pass.
pub(super) async fn run(node: &Arc<CopyNode>, group: &Group) -> Result<PassStart, String> {
    let pass = Pass { node, group };
    let start = pass.start().await?;
    pass.erase_log().await?;
    if !group.spec().log_only {
        node.erasures.enter(ErasurePhase::State);
        pass.erase_index().await?;
        pass.erase_state().await?;
        leftovers::remove_checkpoints(node, group.spec().database).map_err(|it| it.to_string())?;
    }
    Ok(start)
}

impl Pass<'_> {
    /// Waits until the copy has what the others have applied. Otherwise it would keep what they have removed until
    /// its next pass.
    async fn start(&self) -> Result<PassStart, String> {
        let (at, spec) = (self.node.wall(), self.group.spec());
        let applied = || self.group.status().applied.map_or(0, |at| at.index);
        let reports = self.group.status().members.into_iter().filter_map(|member| {
            let report = self.node.reports.of(member.node)?;
            Some(report.copies.iter().find(|it| it.replica_id == member.replica.0)?.applied_index)
        });
        let wanted = reports.max().filter(|_| !spec.log_only).unwrap_or(0);
        let why = "the copy is behind the others; wait until it has caught up";
        self.wait(PATIENCE, || Ok(applied() >= wanted), why).await?;
        let applied = applied();
        let has_mail = spec.database >= DatabaseId::FIRST_MAILBOX_DATABASE && !spec.log_only;
        let unswept = if has_mail { super::next_content_due(self.group, at.0) } else { Ok(None) };
        let unswept = unswept.map_err(|fault| fault.to_string())?;
        // Items above their quota are due at time 0.
        let clean = unswept.filter(|due_ms| *due_ms > 0).map_or(at, Millis);
        Ok(PassStart { at, clean, applied })
    }

    async fn erase_log(&self) -> Result<(), String> {
        let log = self.copy()?.log().clone();
        let (done, left) = oneshot::channel();
        log.leave_files(Box::new(move |result| drop(done.send(result))));
        self.answer(left, "the log's disk does not respond").await?.map_err(|it| it.to_string())?;
        let old = log.old_files().ok_or(STOPPED)?;
        // Entries that were never committed may be truncated meanwhile.
        let last = || old.last.min(log.bounds().last.map(|at| at.index));

        let applied = || Ok(self.group.status().applied.map(|at| at.index) >= last());
        self.wait(PATIENCE, applied, "the copy's last entries are not committed; check its quorum")
            .await?;
        let (done, flushed) = oneshot::channel();
        self.node.store.flush(self.group.spec().database, Box::new(move |it| drop(done.send(it))));
        self.answer(flushed, "the copy's state was not flushed in time")
            .await?
            .map_err(|it| it.to_string())?;

        self.wait_for_followers(last()).await?;
        self.group.purge_through(last());
        let why = match self.group.spec().log_only {
            true => WITNESS_HOLDS,
            false => "the log's old files were not deleted in time",
        };
        self.wait(PATIENCE, || log.has_deleted(old).map_err(|error| error.to_string()), why).await
    }

    /// Gives the followers that respond time to get the entries. One that is being sent a state is never overtaken:
    /// it would have to start again, and its view of the old data would stop the pass anyway.
    async fn wait_for_followers(&self, last: Option<u64>) -> Result<(), String> {
        let is_any_behind = |index: Option<u64>| {
            let mut followers = self.group.status().followers.into_iter();
            followers.any(|it| {
                it.silent_ms.is_some_and(|silent_ms| silent_ms < SILENCE_MS)
                    && it.matched.map(|at| at.index) < index
            })
        };
        let why = "another copy is catching up by difference; wait until it is healthy";
        let waited = self.wait(PATIENCE, || Ok(!is_any_behind(last)), why).await;
        let is_sent_a_state = is_any_behind(self.group.status().purged.map(|at| at.index));
        if is_sent_a_state { waited } else { Ok(()) }
    }

    async fn erase_index(&self) -> Result<(), String> {
        self.copy()?;
        indexer::erase(self.node, self.group.spec().database).await
    }

    async fn erase_state(&self) -> Result<(), String> {
        let discarded = || self.group.discard_unfinished_state().map_err(|it| it.to_string());
        self.wait(PATIENCE, discarded, "the copy is still catching up by difference").await?;
        // A pass must not cost the node its snapshots.
        let reserve = snapshots::floor(self.node);
        let explain = |error: StateError| match error {
            StateError::Full { detail, .. } => {
                format!("{detail} above budget.snapshot_floor; free up space or delete snapshots")
            }
            StateError::BadBody { .. } => {
                format!(
                    "{error}; its file is kept until the body is repaired, or every copy has answered"
                )
            }
            StateError::Damaged { .. } if self.copy().is_ok() => {
                self.node.fail_copy(self.group.spec().database, &error.to_string());
                error.to_string()
            }
            _ => error.to_string(),
        };
        let erase_bodies =
            || Ok::<_, String>(self.copy()?.with_tidying(|it| it.erase_bodies(reserve)));
        let (mut erased, mut tries) = (erase_bodies()?, 0);
        while matches!(erased, Err(StateError::BadBody { .. })) && tries < REPAIR_ROUNDS {
            let abandoned = repair::abandon_lost(self.node, self.group.spec().database).await;
            abandoned.map_err(|problem| problem.message)?;
            (erased, tries) = (erase_bodies()?, tries + 1);
        }
        erased.map_err(explain)?;
        let erased = || {
            let folder = self.node.store.folder_of(self.group.spec().database).ok_or(STOPPED)?;
            let free = self.node.store.disk.free_bytes(&folder).map_err(|it| it.to_string())?;
            let is_erased = self
                .copy()?
                .with_tidying(|state| state.erase_rows(free.saturating_sub(reserve)))
                .map_err(explain)?;
            if !is_erased {
                // A backup is not waited for. It opens a new view, which does not see the old data.
                self.group.pinned_views().end_all();
            }
            Ok(is_erased)
        };
        let why = "a mailbox move, a deep verification or a copy that is catching up still reads \
                   the old data; wait for it to end";
        self.wait(PATIENCE, erased, why).await
    }

    /// The copy, while it is the one that the pass began with.
    fn copy(&self) -> Result<Arc<OpenCopy>, String> {
        let database = self.group.spec().database;
        let current = self.node.member().ok().and_then(|member| member.registry.get(database));
        let is_same = current.is_some_and(|group| group.replica() == self.group.replica());
        let copy = self.node.store.copy(database).filter(|_| is_same);
        copy.filter(|_| self.node.failed.of(database).is_none()).ok_or_else(|| STOPPED.into())
    }

    async fn wait(
        &self,
        patience: Duration,
        mut is_done: impl FnMut() -> Result<bool, String>,
        otherwise: &str,
    ) -> Result<(), String> {
        let end = Instant::now() + patience;
        loop {
            self.node.disk_took().await;
            self.copy()?;
            if is_done()? {
                return Ok(());
            }
            if Instant::now() >= end {
                return Err(otherwise.into());
            }
            if !self.node.pause(LOOK).await {
                return Err(STOPPED.into());
            }
        }
    }

    async fn answer<T>(&self, answer: oneshot::Receiver<T>, otherwise: &str) -> Result<T, String> {
        let answer = self.node.stopping.run_until_cancelled(tokio::time::timeout(PATIENCE, answer));
        answer.await.ok_or(STOPPED)?.map_err(|_| otherwise)?.map_err(|_| STOPPED.into())
    }
}
