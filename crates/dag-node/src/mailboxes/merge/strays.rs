//! Finishes what a move has left behind when the directory or its source forgot it. See [`directory::strays`].
//!
//! A source that has gone back to before a finished move has a stray too, which accepts mail from front ends that do
//! not know of the move.
//!
//! The active copy of each database seals a stray, merges it like a mailbox of an old copy, and lets its rows go if
//! no message is missing. Every step can be repeated, so whoever is active next continues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::{ControlState, DatabaseRecord};
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Generation, MailboxId};
use directory::strays::{self, MoveMarks, Placement};
use directory::{Order, Place, PlacedMailbox, moves};
use mailbox::backup::state_of;
use mailbox::command::{DeleteMailbox, LeaveMailbox, SealMailbox, UndeleteMailbox, id_bytes};
use mailbox::query::{self, MergeCount};
use mailbox::response::Presence;
use mailbox::salvage::Fidelity;
use replication::Group;
use tokio::time::Instant;

use super::mail::{Compared, OldCopy};
use super::progress::MergeError;
use super::{AGAIN, LOOK, all_copies};
use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::request::status;
use crate::store::machine::View;

/// The pause between two searches of a database doubles up to this. They are repeated, because a mailbox that was
/// unlisted or moving can turn out to be a stray.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
const PAGE: usize = 1_000;

/// The last search of a database.
struct Search {
    /// Those of the database and of the directory.
    generations: (Generation, Generation),
    ended: Instant,
    pause: Duration,
}

/// Searches the databases that are active here, until the node is stopped.
pub(super) async fn run(node: &Arc<MailboxNode>) {
    let mut searches = Searches::default();
    while node.pause(LOOK).await {
        let Some(state) = node.control() else { continue };
        node.stopping.run_until_cancelled(searches.repeat_due(node, &state)).await;
    }
}

#[derive(Default)]
struct Searches(BTreeMap<DatabaseId, Search>);

impl Searches {
    async fn repeat_due(&mut self, node: &Arc<MailboxNode>, state: &ControlState) {
        let generation = state.directory_generation();
        let may_have_strays = |it: &&DatabaseRecord| {
            it.is_mailbox_database()
                && !it.holding
                && it.generation().max(generation) > Generation::FIRST
                && !deletes_strays(state, it)
        };
        for record in state.databases.iter().filter(may_have_strays) {
            let (db, generations) = (record.id(), (record.generation(), generation));
            let last = self.0.remove(&db).filter(|it| it.generations == generations);
            let Some(group) = node.group(db).ok().filter(|it| it.serving().is_ok()) else {
                continue;
            };
            let pause = match last {
                None => AGAIN,
                Some(last) if last.ended.elapsed() >= last.pause => last.pause * 2,
                Some(last) if last.ended.elapsed() >= AGAIN && blocks_a_move(node, db) => AGAIN,
                Some(last) => {
                    self.0.insert(db, last);
                    continue;
                }
            };
            let anywhere = &Anywhere::new(node);
            let pause = match (Database { node, state, anywhere, group }).settle().await {
                Ok(()) => pause.min(LONGEST_PAUSE),
                Err(MergeError::Passing(problem)) => {
                    tracing::debug!(%db, %problem, "stray mailboxes have not been merged yet");
                    AGAIN
                }
                Err(MergeError::Unreadable(why)) => {
                    tracing::error!(%db, why, "a stray mailbox cannot be merged, and is kept");
                    pause.min(LONGEST_PAUSE)
                }
            };
            self.0.insert(db, Search { generations, ended: Instant::now(), pause });
        }
    }
}

/// Whether the directory is surely younger than the database, whose strays are then deleted instead.
pub(in crate::mailboxes) fn deletes_strays(
    control: &ControlState,
    record: &DatabaseRecord,
) -> bool {
    let is_whole = control.directory_generation() == Generation::FIRST;
    is_whole && record.replicas.iter().any(|copy| !copy.from_snapshot.is_empty())
}

fn blocks_a_move(node: &MailboxNode, database: DatabaseId) -> bool {
    let Ok(directory) = node.group(DatabaseId::DIRECTORY) else { return false };
    let all = moves::all(&View(&*directory.view())).unwrap_or_default();
    all.iter().any(|it| it.to == database.0 && !it.is_relocated && !it.trouble.is_empty())
}

/// Merges the sealed rows that an active copy has of a mailbox into the database that the directory lists for it.
pub(in crate::mailboxes) async fn merge_stray(
    node: &MailboxNode,
    anywhere: &Anywhere,
    group: Group,
    id: MailboxId,
) -> Result<(), Problem> {
    let state = node.control().ok_or_else(|| status::not_active(group.spec().database, None))?;
    match (Database { node, state: &state, anywhere, group }).merge_all(id).await {
        Ok(()) => Ok(()),
        Err(MergeError::Passing(problem)) => Err(problem),
        Err(MergeError::Unreadable(why)) => {
            Err(Problem::new(Reason::CheckFailed, why).check("no-stray-mail"))
        }
    }
}

/// A database that is active on this node.
struct Database<'a> {
    node: &'a MailboxNode,
    state: &'a ControlState,
    anywhere: &'a Anywhere,
    group: Group,
}

impl Database<'_> {
    fn id(&self) -> DatabaseId {
        self.group.spec().database
    }

    /// A mailbox that has to wait keeps no other waiting.
    async fn settle(&self) -> Result<(), MergeError> {
        let (view, generation) = (self.group.view(), self.state.directory_generation());
        let directory = self.node.group(DatabaseId::DIRECTORY)?;
        if directory.spec().generation != generation {
            let text = "this node's copy of the directory is being rebuilt";
            return Err(Problem::new(Reason::Overloaded, text).into());
        }
        self.anywhere.level_directory(by()).await?;
        let directory = directory.view();
        let mut result = Ok(());
        for mailbox in query::all_pages(|after| query::list_mailboxes(&View(&*view), after, PAGE)) {
            let id = mailbox?.id;
            let record = query::mailbox_record(&View(&*view), id)?;
            let Some(record) = record.filter(|it| state_of(it).is_complete()) else { continue };
            let (attempt, is_sealed) = (record.sealed_by, record.moving_to != 0);
            let marks = MoveMarks { move_id: record.move_id, attempt, is_sealed };
            let placed = strays::placement(&View(&*directory), generation, (self.id(), id), marks);
            let settled = match placed? {
                Placement::Settled => continue,
                Placement::Purged if record.deleted_ms.is_some() => continue,
                Placement::Purged => self.delete(id, attempt).await,
                Placement::Sealed => self.open(id, generation).await,
                Placement::Stray(home) if attempt != 0 && self.state.was_removed(home) => {
                    self.list_here(id, home).await
                }
                Placement::Stray(home) => self.merge_and_leave(id, home, attempt).await,
            };
            result = result.and(settled);
        }
        result
    }

    async fn open(&self, id: MailboxId, generation: Generation) -> Result<(), MergeError> {
        let (attempt, jump) = (generation.move_number(0), self.node.random() as u32 | 1);
        self.change(SealMailbox { attempt, jump, ..SealMailbox::new(id, 0) }).await?;
        tracing::info!(db = %self.id(), "opened a mailbox whose move the directory has lost");
        Ok(())
    }

    /// The merge finds no mailbox, and reports the mail as missing. It can be exported for as long as the rows are kept.
    async fn delete(&self, id: MailboxId, attempt: u64) -> Result<(), MergeError> {
        self.merge(id).await?;
        self.change(SealMailbox { attempt, ..SealMailbox::new(id, 0) }).await?;
        self.change(DeleteMailbox { despite_hold: true, ..DeleteMailbox::new(id) }).await?;
        tracing::warn!(db = %self.id(), "deleted the stray of a purged mailbox");
        Ok(())
    }

    /// The stray is all that is left of the mailbox. If its source creates an empty one meanwhile, that is a stray in turn.
    async fn list_here(&self, id: MailboxId, source: DatabaseId) -> Result<(), MergeError> {
        let Some(entry) = self.anywhere.locate(id, by()).await? else { return Ok(()) };
        let placed = PlacedMailbox {
            mailbox: id_bytes(id),
            addresses: entry.addresses,
            from: source.0,
            deleted_until_ms: entry.deleted_until_ms,
        };
        let order = Order::Place(Place { database: self.id().0, mailboxes: vec![placed] });
        self.anywhere.directory(order, by()).await?;
        tracing::info!(db = %self.id(), "listed a stray that its former database does not have");
        Ok(self.anywhere.follow(id).await?)
    }

    /// The seal carries the stray's own attempt, so it is rejected if the mailbox has moved here since the search.
    async fn merge_and_leave(
        &self,
        id: MailboxId,
        home: DatabaseId,
        attempt: u64,
    ) -> Result<(), MergeError> {
        // A restore from the backup puts a mailbox into its target while it is listed in a lost or a holding database.
        if self.node.is_holding(home) || self.node.is_interrupted(home) {
            return Err(status::not_active(home, None).into());
        }
        // A source that was about to be removed cannot create the mailbox again.
        if self.anywhere.history(home, id).await?.presence() == Presence::Absent && attempt != 0 {
            return self.list_here(id, home).await;
        }
        self.anywhere.mailbox(self.id(), UndeleteMailbox::new(id).into(), by()).await?;
        let sealed = self.change(SealMailbox { attempt, ..SealMailbox::new(id, home.0) }).await?;
        if self.group.status().applied.is_none_or(|at| at.index < sealed) {
            return Err(status::not_active(self.id(), None).into());
        }
        self.merge_all(id).await?;
        self.change(LeaveMailbox::new(id)).await?;
        Ok(())
    }

    /// Fails if a message is missing afterwards.
    async fn merge_all(&self, id: MailboxId) -> Result<(), MergeError> {
        let count = self.merge(id).await?;
        if count.missing > 0 {
            let why = format!("{} of its messages could not be stored", count.missing);
            return Err(MergeError::Unreadable(why));
        }
        tracing::info!(db = %self.id(), messages = count.messages, "merged a stray mailbox");
        Ok(())
    }

    async fn merge(&self, id: MailboxId) -> Result<MergeCount, MergeError> {
        let copies = all_copies(self.node).map_err(|it| MergeError::Unreadable(it.to_string()))?;
        let copy = copies
            .into_iter()
            .find(|it| (it.database, it.replica) == (self.id(), self.group.spec().replica));
        let copy = copy.ok_or_else(|| status::not_active(self.id(), None))?;
        let rows = self.group.view();
        let old = OldCopy {
            view: View(&*rows),
            database: self.id(),
            copy: &copy,
            fidelity: Fidelity::Whole,
            node: self.node,
            state: self.state,
            anywhere: self.anywhere,
            lost: Some(BTreeMap::new()),
        };
        let mut count = MergeCount::default();
        old.merge(Compared::stray(&old.view, id)?, Some(0), &mut count).await?;
        Ok(count)
    }

    /// Returns the index of the entry. A rejection is a problem.
    async fn change(&self, operation: impl Into<mailbox::Operation>) -> Result<u64, Problem> {
        Ok(self.anywhere.change(self.id(), operation.into(), by()).await?.1)
    }
}
