//! Reading everything, slowly, so that what rotted is found before it is needed.
//!
//! A passive copy's bytes may lie unread for months, until the day on which it has to serve. So each
//! node reads its copies from end to end, log and state, one after the other and at a rate that
//! nobody notices (`[scrub]` in its settings). What does not hold is named, and the copy is Failed as
//! if somebody had met it: it leads no more, and a new copy is built by itself. A bad body is only [repaired](super::repair).
//!
//! A copy that was built here is read at once: nothing of it was ever read from this disk.

mod progress;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dag_types::{DatabaseId, Millis, ReplicaId};
use replication::OpenCopy;
use seeding::limit::RateLimit;
use seeding::scrub::{Finding, Scrub, ScrubPlace, ScrubStep};

use super::repair;
use crate::copies::CopyNode;
pub use progress::{Scrubbed, Scrubs};

/// Between two looks at which copies are due.
const LOOK: Duration = Duration::from_millis(500);
/// The longest pause between two pieces.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// A pass waits while more bad bodies than this wait for their repair.
const UNEXAMINED_MAX: usize = 1_000;
/// A crash repeats at most this much of a pass.
const SAVE_EVERY: Millis = Millis(10_000);
/// Attempts at one piece, with a pause of `RETRY` after each, before its read error counts.
const ATTEMPTS_MAX: u32 = 5;
const RETRY: Duration = Duration::from_secs(1);
/// The text of `EIO`. RocksDB reports no error number.
const MEDIUM_ERROR: &str = "Input/output error";
/// The progress, in the node's root.
const FILE: &str = "scrub";

/// Reads copies until the node is stopped, unless its settings say that nothing is read; blocks its thread.
pub async fn run(node: Arc<CopyNode>) {
    match node.store.read_record(FILE) {
        Ok(saved) => node.scrubs.restore(saved.unwrap_or_default()),
        Err(error) => tracing::warn!(%error, "cannot read the scrub's progress; starting afresh"),
    }
    let every = Millis(node.settings.scrub.every.0.as_millis() as u64);
    while node.settings.scrub.rate.0 > 0 && node.pause(node.paced(LOOK)).await {
        // The choice is made anew after each pass, and a copy is read at most once for each look.
        let mut passes: Vec<Pass> =
            node.store.copies().into_keys().filter_map(|it| Pass::of(&node, it)).collect();
        while let Some(next) = node.scrubs.next(passes.iter().map(Pass::copy), every, node.wall()) {
            passes.remove(next).run(&node).await;
            save(&node);
        }
        save(&node);
    }
}

/// Saves the progress if it has changed. A failure only makes the next start repeat some of the work.
fn save(node: &CopyNode) {
    let exists = |database| node.control().is_none_or(|state| state.database(database).is_some());
    if let Some(progress) = node.scrubs.take_unsaved(exists)
        && let Err(error) = node.store.write_record(FILE, &progress)
    {
        tracing::warn!(%error, "failed to save the scrub's progress");
    }
}

/// One pass over one copy.
struct Pass {
    database: DatabaseId,
    replica: ReplicaId,
    log: PathBuf,
}

impl Pass {
    /// None where the copy is not in service.
    fn of(node: &CopyNode, database: DatabaseId) -> Option<Self> {
        let group = node.member().ok()?.registry.get(database)?;
        let log = node.store.path_of(database)?.join(storage::copy_directory::LOG);
        Some(Self { database, replica: group.replica(), log })
    }

    fn copy(&self) -> (DatabaseId, ReplicaId) {
        (self.database, self.replica)
    }

    /// Reads the copy to its end, from where an earlier pass was interrupted, unless it goes away meanwhile.
    async fn run(&self, node: &Arc<CopyNode>) {
        let limit = RateLimit::new(Some(node.settings.scrub.rate.0), node.boottime());
        let (cursor, read_before) = node.scrubs.position(self.database);
        let (mut scrub, mut saved) = (Scrub::new(cursor, limit), node.boottime());
        let mut attempts = 0;
        while let Some(copy) = self.still(node) {
            if node.bad_bodies.unexamined(self.database) > UNEXAMINED_MAX {
                drop(copy);
                tokio::time::sleep(PAUSE_MAX).await;
                continue;
            }
            let step = self.step(node, &mut scrub, &copy);
            repair::collect(node, self.database, &copy);
            node.disk_took().await;
            drop(copy);
            match step {
                Ok(ScrubStep::Read(_)) => {
                    attempts = 0;
                    let read = read_before + scrub.read_bytes();
                    node.scrubs.advance(self.database, scrub.cursor(), read);
                    if node.boottime().saturating_sub(saved) >= SAVE_EVERY {
                        save(node);
                        saved = node.boottime();
                    }
                }
                Ok(ScrubStep::Later(at)) => {
                    let wait = at.saturating_sub(node.boottime()).0;
                    tokio::time::sleep(Duration::from_millis(wait.max(1)).min(PAUSE_MAX)).await;
                }
                Ok(ScrubStep::Found(found)) => return self.failed(node, &found),
                Ok(ScrubStep::Done) => return self.ended(node, read_before + scrub.read_bytes()),
                Err(_) if attempts + 1 < ATTEMPTS_MAX => {
                    attempts += 1;
                    node.pause(RETRY).await;
                }
                Err(detail) if detail.contains(MEDIUM_ERROR) => {
                    return self.failed(node, &Finding::File { detail });
                }
                // A lack of memory or of file descriptors says nothing about the copy. The pass resumes later.
                Err(error) => {
                    return tracing::warn!(db = %self.database, error, "scrub failed to read a copy");
                }
            }
        }
    }

    /// The copy, while it is the same one and the node is not being stopped.
    fn still(&self, node: &CopyNode) -> Option<Arc<OpenCopy>> {
        let same = node
            .member()
            .ok()?
            .registry
            .get(self.database)
            .is_some_and(|group| group.replica() == self.replica);
        (same && !node.stopping.is_cancelled()).then(|| node.store.copy(self.database))?
    }

    fn step(
        &self,
        node: &CopyNode,
        scrub: &mut Scrub,
        copy: &OpenCopy,
    ) -> Result<ScrubStep, String> {
        let state = copy.state();
        let place = ScrubPlace { disk: &*node.store.disk, log: &self.log, state: &*state };
        scrub.step(node.boottime(), &place).map_err(|fault| fault.to_string())
    }

    /// The pass keeps its position, so a restart that opens the copy again finds the same damage immediately.
    fn failed(&self, node: &Arc<CopyNode>, found: &Finding) {
        // What stands in a file that was taken away meanwhile was nobody's any more.
        if self.still(node).is_some() {
            node.fail_copy(self.database, &words(found));
        }
    }

    fn ended(&self, node: &CopyNode, bytes: u64) {
        let bad_bodies = node.bad_bodies.all(self.database).len();
        tracing::info!(db = %self.database, bytes, bad_bodies, "scrub finished");
        node.scrubs.end(self.database, node.wall());
    }
}

/// Why the copy is Failed, with the place.
fn words(found: &Finding) -> String {
    match found {
        Finding::Log { file, position, detail } => {
            format!("scrub: {} at byte {position}: {detail}", name_of(file))
        }
        Finding::Row { key, detail } => format!("scrub: the record {key}: {detail}"),
        Finding::File { detail } => format!("scrub: {detail}"),
    }
}

fn name_of(file: &Path) -> String {
    file.file_name().unwrap_or(file.as_os_str()).to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_hold_is_named_with_its_place() {
        let file = PathBuf::from("/root/copies/16/3/log/0000000000000007.seg");
        let found = Finding::Log { file, position: 4096, detail: "the checksum differs".into() };
        let said = "scrub: 0000000000000007.seg at byte 4096: the checksum differs";
        assert_eq!(words(&found), said);
    }
}
