//! Keeps the index of every open copy up to date, on active and passive copies alike.
//!
//! One task works for the whole node, in short steps on a background thread. A step holds the turn of its copy's
//! index from before it takes a view until it has written its files. An erasure, a rebuild and the closing of the
//! copy take the same turn, so no step can undo them with an older view.
//!
//! | module | what it does |
//! | --- | --- |
//! | `pace` | postpones the work during bursts of deliveries |
//! | `visit` | examines, merges and erases the files of one mailbox |
//! | `build` | reads messages into new segments |
//! | `output` | writes a file, as far as the disk has room |

mod build;
mod output;
mod pace;
mod visit;

use std::collections::BTreeSet;
use std::sync::Arc;

use dag_api::Token;
use dag_types::Generation;
use dag_types::{DatabaseId, MailboxId};
use replication::OpenCopy;
use tokio::time::Instant;

use self::output::IndexError;
use self::pace::{Allowance, Pace, WINDOW};
use self::visit::{Visit, remove, sync_if_present};
use crate::copies::CopyNode;
use crate::store::index::{CopyIndex, IndexFolder, IndexStatistics, rows};
use crate::store::machine::View;

/// The mailboxes that one step examines.
const EXAMINED_MAX: usize = 256;
const CLOSED: &str = "the copy is not open on this node; check `dagctl status`";

/// An open copy of a mailbox database.
#[derive(Clone)]
struct Target {
    node: Arc<CopyNode>,
    database: DatabaseId,
    copy: Arc<OpenCopy>,
    folder: Arc<IndexFolder>,
}

/// Indexes until the node is stopped. It sleeps without a timer while nothing is pending.
pub async fn run(node: Arc<CopyNode>) {
    let changes = &node.watchers.changes;
    let mut pace = Pace::new(Instant::now(), changes.written());
    let mut served = DatabaseId::CONTROL;
    while !node.stopping.is_cancelled() {
        let allowance = pace.allowance(Instant::now(), changes.written());
        let may_work = allowance != Allowance::Nothing;
        let mut pending = pending_targets(&node);
        if pending.is_empty() {
            tokio::select! {
                biased;
                () = node.stopping.cancelled() => return,
                () = changes.wake.notified() => {}
                () = node.store.index_wake.notified() => {}
            }
            // The window gathers changes, and shows whether they are the start of a burst.
            pace = Pace::new(Instant::now(), changes.written());
            node.pause(WINDOW).await;
            continue;
        }
        pending.retain(|target| target.is_ready(may_work));
        // Copies take turns, and those that readers are waiting for go first.
        let order = |it: &Target| (!it.is_urgent(), it.database <= served, it.database);
        let Some(target) = pending.into_iter().min_by_key(order) else {
            node.pause(WINDOW).await;
            continue;
        };
        served = target.database;
        let (began, folder) = (Instant::now(), target.folder.clone());
        if node.background(move || target.step(may_work)).await.is_none() {
            folder.ledger.lock().block("the indexer was interrupted; see the node's log".into());
            node.pause(WINDOW).await;
        }
        node.disk_took().await;
        if allowance == Allowance::Half {
            node.pause(began.elapsed()).await;
        }
    }
}

/// The copies that have anything left to do.
fn pending_targets(node: &Arc<CopyNode>) -> Vec<Target> {
    let is_pending = |target: &Target| {
        let ledger = target.folder.ledger.lock();
        ledger.has_to_examine() || ledger.has_work() || target.has_changes()
    };
    let databases = node.store.copies().into_keys();
    databases.filter_map(|database| Target::of(node, database)).filter(is_pending).collect()
}

/// Deletes the index of this node's copy, so that it is built again. The backlog is unknown until it was recounted.
pub async fn rebuild(node: &Arc<CopyNode>, database: DatabaseId) -> Result<(), String> {
    let Target { folder, .. } = Target::of(node, database).ok_or(CLOSED)?;
    let deleted = node.background(move || {
        let _turn = folder.turn().ok_or(CLOSED)?;
        folder.ledger.notify(|ledger| ledger.restart_survey());
        let removed = remove(&*folder.disk, &folder.path);
        removed.map(drop).map_err(|error| IndexError::from(error).to_string())
    });
    deleted.await.ok_or(CLOSED)?
}

/// Removes from the index whatever stems from emails that the copy no longer has, durably. The state must have been
/// flushed since they were removed, so that a replay cannot index them again. Blocks its thread.
pub(super) async fn erase(node: &Arc<CopyNode>, database: DatabaseId) -> Result<(), String> {
    if database < DatabaseId::FIRST_MAILBOX_DATABASE {
        return Ok(());
    }
    let target = Target::of(node, database).ok_or(CLOSED)?;
    let failed = |error: IndexError| format!("failed to erase the index: {error}");
    let folder = &*target.folder;
    let mailboxes = folder.turn().map(|_turn| target.list_folders()).ok_or(CLOSED)?;
    for mailbox in mailboxes.map_err(failed)? {
        folder.turn().map(|_turn| target.visit(mailbox).erase()).ok_or(CLOSED)?.map_err(failed)?;
        node.disk_took().await;
    }
    // A crash must not bring back the directories that were deleted, here or by a rebuild.
    let mut directories = folder.path.ancestors().take(2);
    directories
        .try_for_each(|it| sync_if_present(&*folder.disk, it))
        .map_err(|it| failed(it.into()))
}

impl Target {
    fn of(node: &Arc<CopyNode>, database: DatabaseId) -> Option<Self> {
        let (copy, folder) = node.store.index(database)?;
        Some(Self { node: node.clone(), database, copy, folder })
    }

    /// A copy without a running group is being recovered or closed, and its state may not follow the log.
    fn is_ready(&self, may_work: bool) -> bool {
        let ledger = self.folder.ledger.lock();
        let has_step = match (ledger.needs_listing(), may_work) {
            (true, _) => !ledger.is_waiting(),
            (false, false) => ledger.is_surveying(),
            (false, true) => {
                ledger.has_to_examine()
                    || (ledger.has_work() && !ledger.is_waiting())
                    || (self.has_changes() && ledger.may_absorb())
            }
        };
        drop(ledger);
        has_step && self.node.group(self.database).is_ok()
    }

    fn has_changes(&self) -> bool {
        self.node.watchers.changes.has_any(self.database)
    }

    fn is_urgent(&self) -> bool {
        let ledger = self.folder.ledger.lock();
        ledger.is_surveying() || (ledger.is_wanted() && !ledger.is_waiting())
    }

    fn visit(&self, mailbox: MailboxId) -> Visit<'_> {
        let Self { node, database, copy, folder } = self;
        Visit { node, database: *database, copy, folder, mailbox }
    }

    /// Examines some mailboxes, and then does one build or merge. Blocks.
    fn step(&self, may_work: bool) {
        let Some(_turn) = self.folder.turn() else { return };
        let ledger = || self.folder.ledger.lock();
        self.absorb_changes();
        if ledger().needs_listing()
            && let Err(error) = self.start_survey()
        {
            return self.block(&error);
        }
        for _ in 0..EXAMINED_MAX {
            let Some(mailbox) = ledger().next_to_examine() else { break };
            if let Err(error) = self.visit(mailbox).examine() {
                ledger().postpone(mailbox);
                self.block(&error);
            }
        }
        let next = may_work.then(|| ledger().next_to_work_on()).flatten();
        let Some((mailbox, is_read)) = next else { return };
        match self.visit(mailbox).work(is_read) {
            Ok(true) => ledger().unblock(),
            Ok(false) => ledger().finish(mailbox),
            Err(error) => {
                ledger().postpone(mailbox);
                self.block(&error);
            }
        }
    }

    /// The ledger stays locked, so that the statistics never miss the changes.
    fn absorb_changes(&self) {
        let mut ledger = self.folder.ledger.lock();
        if ledger.may_absorb() {
            ledger.absorb(self.node.watchers.changes.take(self.database));
        }
    }

    fn start_survey(&self) -> Result<(), IndexError> {
        let mut mailboxes = self.list_folders()?;
        mailboxes.extend(rows::mailbox_ids(View(&*self.copy.state().snapshot()))?);
        let mut ledger = self.folder.ledger.lock();
        ledger.survey(mailboxes);
        ledger.unblock();
        Ok(())
    }

    /// The mailboxes that have a directory. Anything else in the index's directory is deleted.
    fn list_folders(&self) -> Result<BTreeSet<MailboxId>, IndexError> {
        let (folder, mut mailboxes) = (&*self.folder, BTreeSet::new());
        for name in folder.list(&folder.path)? {
            let (mailbox, path) =
                (name.to_str().and_then(|it| it.parse().ok()), folder.path.join(&name));
            match mailbox.filter(|mailbox| folder.path_of(*mailbox) == path) {
                Some(mailbox) => mailboxes.insert(mailbox),
                None => remove(&*folder.disk, &path)?,
            };
        }
        Ok(mailboxes)
    }

    fn block(&self, error: &IndexError) {
        let is_stopping = self.folder.is_closed() || self.node.stopping.is_cancelled();
        if self.folder.ledger.lock().block(error.to_string()) && !is_stopping {
            tracing::warn!(db = %self.database, %error, "indexing is paused and will be retried");
        }
    }
}

impl CopyNode {
    /// The index of the copy that gave a view with this token.
    pub fn index(&self, token: &Token) -> Option<CopyIndex> {
        self.index_of(token.database, token.generation)
    }

    /// The index of this node's open copy of a mailbox database, if the copy belongs to this generation.
    pub fn index_of(&self, database: DatabaseId, generation: Generation) -> Option<CopyIndex> {
        let (_, folder) = self.store.index(database)?;
        let settings = self.settings.index;
        (folder.generation == generation).then_some(CopyIndex { folder, settings })
    }

    /// `None` unless the node has an open copy of this mailbox database and has measured its index. Does not block.
    pub fn index_statistics(&self, database: DatabaseId) -> Option<IndexStatistics> {
        let (_, folder) = self.store.index(database)?;
        let ledger = folder.ledger.lock();
        ledger.statistics(self.settings.index.words, self.watchers.changes.emails(database))
    }
}
