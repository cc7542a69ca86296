//! A litigation hold outlasts every restore, because [`directory::holds`] records it too.
//!
//! A database in a later generation may have gone back to a state before a hold. It destroys no mail until its active
//! copy has put the recorded holds back, and the directory has confirmed that for this generation. A mailbox that is
//! restored into another database gets its hold before it is adopted there.
//!
//! Whoever sets a hold records it. The active copy also records those that it finds, such as holds from before DAG
//! version 4. Only an operator's call removes a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Generation, MailboxId};
use directory::holds::{self, ConfirmHolds, SetHolds};
use directory::{MailboxRecord, Order, moves, stamps};
use mailbox::command::{SettingsChange, UndeleteMailbox, UpdateMailbox, id_bytes};
use mailbox::{Operation, query};
use replication::Group;
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::request::status;
use crate::store::machine::View;

/// Between two looks. Expunges wait about this long after a database has resumed.
const LOOK: Duration = Duration::from_millis(250);
/// After a comparison that has failed.
const AGAIN: Duration = Duration::from_secs(2);
/// Between two comparisons of a database that has all recorded holds.
const PERIOD: Duration = Duration::from_secs(600);
const PAGE: usize = 1_000;

/// Compares the holds of the databases that are mounted here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let anywhere = Anywhere::new(&node);
    // The last comparison of each database, and whether it has succeeded.
    let mut last: BTreeMap<DatabaseId, (Instant, bool)> = BTreeMap::new();
    while node.pause(LOOK).await {
        let Some(control) = node.control() else {
            continue;
        };
        for database in
            control.databases.iter().filter(|it| it.is_mailbox_database()).map(|it| it.id())
        {
            let Some(group) = node.group(database).ok().filter(|it| it.serving().is_ok()) else {
                last.remove(&database);
                continue;
            };
            let puts_back = node.check_holds(database).is_err();
            let is_due =
                last.get(&database).is_none_or(|&(at, has_succeeded)| match has_succeeded {
                    true => puts_back || at.elapsed() >= PERIOD,
                    false => at.elapsed() >= AGAIN,
                });
            if is_due {
                let compared = compare(&anywhere, &group, puts_back).await;
                if let Err(problem) = &compared {
                    let why = problem.reason.as_str();
                    tracing::debug!(db = %database, why, "holds have not been compared with the directory yet");
                }
                last.insert(database, (Instant::now(), compared.is_ok()));
            }
        }
    }
}

/// How the holds of a database differ from those in the directory.
#[derive(Default)]
struct Differences {
    /// Only the database has their holds.
    unrecorded: Vec<MailboxId>,
    /// Those of them that are deleted.
    deleted: Vec<MailboxId>,
    /// Only the directory has their holds.
    lapsed: Vec<MailboxRecord>,
}

async fn compare(anywhere: &Anywhere, group: &Group, puts_back: bool) -> Result<(), Problem> {
    let (node, database) = (anywhere.node(), group.spec().database);
    if puts_back {
        anywhere.level_directory(by()).await?;
    }
    let (view, directory) = (group.view(), node.group(DatabaseId::DIRECTORY)?.view());
    let found = node.blocking(move || differences(database, View(&*view), View(&*directory)));
    let found = found.await.ok_or_else(status::shutting_down)??;
    if puts_back {
        for record in &found.lapsed {
            put_back(anywhere, record).await?;
        }
        let copies = node.database(database).map(|it| it.replicas).unwrap_or_default();
        if copies.iter().any(|it| it.salvaged || !it.from_snapshot.is_empty()) {
            super::shares::withdraw_unlisted(anywhere, (database, group.view()), None).await?;
        }
        let confirm = ConfirmHolds { database: database.0, generation: group.spec().generation.0 };
        anywhere.directory(Order::ConfirmHolds(confirm), by()).await?;
    }
    for id in found.deleted {
        anywhere.follow(id).await?;
    }
    for some in found.unrecorded.chunks(PAGE) {
        anywhere.record_holds(some, true, by()).await?;
    }
    Ok(())
}

fn differences(
    database: DatabaseId,
    here: View<'_>,
    directory: View<'_>,
) -> Result<Differences, Problem> {
    let unreadable = |fault| status::directory_fault(&fault);
    let mut found = Differences::default();
    let mut held = BTreeSet::new();
    for mailbox in query::all_pages(|after| query::list_mailboxes(&here, after, PAGE)) {
        let mailbox = mailbox.map_err(|it| status::fault(&it, database))?;
        if !mailbox.settings.litigation_hold {
            continue;
        }
        held.insert(mailbox.id);
        let record = directory::query::by_id(&directory, mailbox.id).map_err(unreadable)?;
        // The rows that a move has left behind may have a hold that was lifted since.
        if let Some(record) = record.filter(|it| it.confirmed && it.database() == database)
            && !stamps::of(&directory, &mailbox.id.0).map_err(unreadable)?.is_held
        {
            found.unrecorded.push(mailbox.id);
            found.deleted.extend((!record.is_live()).then_some(mailbox.id));
        }
    }
    for record in holds::all(&directory).map_err(unreadable)? {
        if record.database() != database || held.contains(&record.id()) {
            continue;
        }
        // A move decides where the mailbox is created.
        let is_moving = moves::of(&directory, &record.mailbox).map_err(unreadable)?.is_some();
        if !is_moving
            || query::has_all_rows(&here, record.id()).map_err(|it| status::fault(&it, database))?
        {
            found.lapsed.push(record);
        }
    }
    Ok(found)
}

/// The database may have gone back to before the mailbox was created or undeleted.
async fn put_back(anywhere: &Anywhere, record: &MailboxRecord) -> Result<(), Problem> {
    let (id, database) = (record.id(), record.database());
    let create = anywhere.recreation(id, record.texts().map(String::from).collect(), true);
    let hold = SettingsChange { litigation_hold: Some(true), ..SettingsChange::default() };
    anywhere.unless_moving(database, create).await?;
    anywhere.unless_moving(database, UndeleteMailbox::new(id)).await?;
    anywhere.unless_moving(database, UpdateMailbox::new(id, hold)).await?;
    tracing::info!(db = %database, "put a litigation hold back");
    if record.is_live() { Ok(()) } else { anywhere.follow(id).await }
}

/// Whether a hold would keep this operation from destroying mail.
fn respects_holds(operation: &Operation) -> bool {
    matches!(operation, Operation::DeleteMailbox(delete) if !delete.despite_hold)
        || matches!(
            operation,
            Operation::Expunge(_)
                | Operation::MoveMessages(_)
                | Operation::DeleteFolder(_)
                | Operation::PurgeItems(_)
                | Operation::PurgeMailbox(_)
                | Operation::Sweep(_)
                | Operation::MergeProperties(_)
                | Operation::MergeEmail(_)
                | Operation::MergeExpunge(_)
        )
}

impl Anywhere {
    /// Records in the directory that mailboxes are on hold, or no longer are.
    pub async fn record_holds(
        &self,
        ids: &[MailboxId],
        is_held: bool,
        by: Instant,
    ) -> Result<(), Problem> {
        let mailboxes = ids.iter().copied().map(id_bytes).collect();
        self.directory(Order::SetHolds(SetHolds { mailboxes, is_held }), by).await.map(drop)
    }
}

impl MailboxNode {
    /// Rejects an operation that a hold would restrict, while its database may lack one.
    pub fn check_holds_for(
        &self,
        database: DatabaseId,
        operation: Option<&Operation>,
    ) -> Result<(), Problem> {
        if operation.is_some_and(respects_holds) { self.check_holds(database) } else { Ok(()) }
    }

    /// Fails while a database that is active here may lack a hold.
    pub(crate) fn check_holds(&self, database: DatabaseId) -> Result<(), Problem> {
        let may_lack = database >= DatabaseId::FIRST_MAILBOX_DATABASE;
        let Some(group) = self.group(database).ok().filter(|_| may_lack) else { return Ok(()) };
        let generation = group.spec().generation;
        let is_confirmed = |directory: Group| {
            holds::are_confirmed(&View(&*directory.view()), database, generation).unwrap_or(false)
        };
        if generation == Generation::FIRST
            || self.group(DatabaseId::DIRECTORY).is_ok_and(is_confirmed)
        {
            return Ok(());
        }
        if group.serving().is_err() {
            return Err(status::not_active(database, self.hint(database)));
        }
        let text = "the database removes no mail until it has checked its litigation holds against \
                    the directory after a recovery; try again in a moment";
        Err(Problem::new(Reason::Overloaded, text).database(database).retry_after(status::SOON))
    }

    /// Whether the directory has a hold for a mailbox that is being restored.
    pub(super) fn has_recorded_hold(&self, id: MailboxId) -> Result<bool, Problem> {
        let directory = self.group(DatabaseId::DIRECTORY)?.view();
        let stamps = stamps::of(&View(&*directory), &id.0);
        Ok(stamps.map_err(|fault| status::directory_fault(&fault))?.is_held)
    }

    /// The record of a mailbox that is being restored, with the hold that the directory has for it.
    pub(super) fn with_recorded_hold(
        &self,
        id: MailboxId,
        record: Bytes,
    ) -> Result<Bytes, Problem> {
        if !self.has_recorded_hold(id)? {
            return Ok(record);
        }
        mailbox::backup::on_hold(id, &record)
            .map_err(|it| Problem::new(Reason::RecordCorrupt, it.to_string()))
    }
}
