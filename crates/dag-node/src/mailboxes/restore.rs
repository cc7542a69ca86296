//! Receives mailboxes from a backup. `restore.proto` describes the calls.
//!
//! ```text
//!  holding:    create ──► deliveries ─────────────► seal ─► read ───────────────────► purge
//!  target:           begin ─► rows and bodies ─► verify, adopt ─► merge
//!  directory:        enter ─────────────────────────────────────────► switch
//! ```
//! The directory changes last, and only from the database in which the caller found the mailbox. A complete mailbox
//! is never purged from the target, and a holding mailbox is never unsealed. Any step may therefore be repeated,
//! delayed or run twice without losing a message. Nothing is kept in this process, apart from [`Awaited`].

mod adoption;
mod awaited;
mod handover;
mod holding;

use std::sync::Arc;

use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::release::{ReleaseRecord, RestoreReleases, SavedRelease};
use directory::{MailboxRecord, Order, Place, PlacedMailbox, placing, query};
use mailbox::{Operation, Outcome};
use storage::state::StateRead;
use tokio::time::Instant;

pub use awaited::Awaited;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::request::status::directory_fault;
use crate::request::{deadline, status};
use crate::store::machine::{ReadFault, View};

const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;
/// The entries in one page of the directory.
const PAGE: usize = 1_000;
/// The mailboxes in one order to the directory, which stays small enough to be forwarded whatever their addresses.
const PLACED_AT_ONCE: usize = 100;

/// One call of a restore.
#[derive(Clone)]
pub struct Restore {
    node: Arc<MailboxNode>,
    anywhere: Anywhere,
    pub deadline: Instant,
}

/// What a database is used for in a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Holding,
    Target,
}

/// A mailbox of a request, and what the directory says about it.
struct Entry {
    id: MailboxId,
    listed: Option<MailboxRecord>,
    /// Those that it has, or those of the request that it can get.
    addresses: Vec<String>,
    /// Those of the request that other mailboxes have.
    taken: Vec<String>,
    has_active_script: bool,
}

impl Entry {
    fn database(&self) -> Option<DatabaseId> {
        self.listed.as_ref().map(MailboxRecord::database)
    }

    fn placed(&self, deleted_until_ms: u64) -> PlacedMailbox {
        PlacedMailbox {
            mailbox: mailbox::command::id_bytes(self.id),
            addresses: self.addresses.clone(),
            from: self.database().map_or(0, |database| database.0),
            deleted_until_ms,
        }
    }
}

impl Restore {
    /// Fails unless every node can read the commands of a restore.
    pub fn new(node: &Arc<MailboxNode>, deadline: Instant) -> Result<Self, Problem> {
        node.check_serving_version()?;
        Ok(Self { anywhere: Anywhere::new(node), node: node.clone(), deadline })
    }

    /// A page of the directory.
    pub async fn list_directory(
        &self,
        request: api::ListDirectoryRequest,
    ) -> Result<api::ListDirectoryResponse, Problem> {
        let after = (!request.after.is_empty()).then(|| mailbox_id(&request.after)).transpose()?;
        let directory = self.directory().await?;
        let page = self.apart(move || {
            query::page_by_id(&View(&*directory), after, PAGE).map_err(|it| directory_fault(&it))
        });
        let page = page.await?;
        let last = page.last().filter(|_| page.len() == PAGE);
        let next = last.map(|record| record.mailbox.clone()).unwrap_or_default();
        let entry = |record: &MailboxRecord| api::DirectoryEntry {
            mailbox_id: record.mailbox.clone(),
            addresses: record.texts().map(String::from).collect(),
            database_id: record.database,
            deleted_until_ms: record.deleted_until_ms,
            has_active_script: false,
        };
        let entries = page.iter().filter(|record| record.confirmed).map(entry).collect();
        Ok(api::ListDirectoryResponse { entries, next })
    }

    /// Enters the former owners of addresses.
    pub async fn former_owners(
        &self,
        request: api::RestoreFormerOwnersRequest,
    ) -> Result<api::RestoreFormerOwnersResponse, Problem> {
        let is_valid = |it: &api::FormerOwner| {
            it.address_id.len() == 16 && [0, 16].contains(&it.mailbox_id.len())
        };
        if request.owners.len() > PAGE || !request.owners.iter().all(is_valid) {
            let wanted = "at most 1,000 entries with IDs of sixteen bytes";
            return Err(BadMessage { field: "owners", wanted }.into());
        }
        let releases = request.owners.into_iter().map(|it| SavedRelease {
            id: it.address_id,
            record: ReleaseRecord { mailbox: it.mailbox_id, had_others: it.had_others },
        });
        let order = Order::RestoreReleases(RestoreReleases { releases: releases.collect() });
        self.anywhere.directory(order, self.deadline).await?;
        Ok(api::RestoreFormerOwnersResponse {})
    }

    /// This node's copy of the directory, with every change that was acknowledged before the call.
    async fn directory(&self) -> Result<Arc<dyn StateRead>, Problem> {
        self.node.group(DIRECTORY)?;
        self.anywhere.level_directory(self.deadline).await?;
        Ok(self.node.group(DIRECTORY)?.view())
    }

    /// Validates the mailboxes of a request, and looks them up.
    async fn look_up(&self, wanted: Vec<api::DirectoryEntry>) -> Result<Vec<Entry>, Problem> {
        let (directory, now_ms) = (self.directory().await?, self.node.directory_stamp().0);
        let look_up = move |wanted| look_up(View(&*directory), wanted, now_ms);
        self.apart(move || wanted.into_iter().map(look_up).collect()).await
    }

    /// Looks up a mailbox that is to live in `target`, and refuses one that is in use elsewhere.
    async fn look_up_for(
        &self,
        target: DatabaseId,
        wanted: Option<api::DirectoryEntry>,
        lost_database_id: u64,
    ) -> Result<Entry, Problem> {
        let wanted = wanted.ok_or(BadMessage { field: "mailbox", wanted: "present" })?;
        let lost = self.lost(lost_database_id).await?;
        let entry = self.look_up(vec![wanted]).await?.remove(0);
        match entry.database() {
            None if entry.addresses.is_empty() => Err(all_taken(&entry)),
            Some(home) if home != target && Some(home) != lost && !self.is_holding(home) => {
                Err(self.listed_elsewhere(entry.id, home))
            }
            _ => Ok(entry),
        }
    }

    /// Enters or switches mailboxes, and gives the entry of each afterwards.
    async fn place(
        &self,
        database: DatabaseId,
        mailboxes: &[PlacedMailbox],
    ) -> Result<Vec<directory::Altered>, Problem> {
        let mut entries = Vec::with_capacity(mailboxes.len());
        for some in mailboxes.chunks(PLACED_AT_ONCE) {
            let order = Order::Place(Place { database: database.0, mailboxes: some.to_vec() });
            match self.anywhere.directory(order, self.deadline).await? {
                directory::Outcome::Placed(placed) if placed.mailboxes.len() == some.len() => {
                    entries.extend(placed.mailboxes);
                }
                _ => return Err(unexpected(DIRECTORY)),
            }
        }
        Ok(entries)
    }

    /// The database of a request, if it is of the right kind.
    async fn database(&self, id: u64, purpose: Purpose) -> Result<DatabaseId, Problem> {
        let id = DatabaseId(id);
        let Some(record) = self.node.database(id) else {
            let passing = status::not_active(id, None);
            let problem = self.node.without_copy(id, passing, self.deadline).await;
            return Err(match problem.reason {
                Reason::MailboxMoved => {
                    Problem::new(Reason::DatabaseNotFound, "this database was removed").database(id)
                }
                _ => problem,
            });
        };
        let (fits, wanted) = match purpose {
            Purpose::Holding => (record.holding, "a holding database"),
            Purpose::Target => (record.accepts_mailboxes(), "an ordinary mailbox database"),
        };
        if fits { Ok(id) } else { Err(BadMessage { field: "database_id", wanted }.into()) }
    }

    /// The same for a database that must be active on this node.
    async fn active(&self, id: u64, purpose: Purpose) -> Result<DatabaseId, Problem> {
        let id = self.database(id, purpose).await?;
        let serving = self.node.group(id)?.serving();
        serving.map(|_| id).map_err(|_| status::not_active(id, self.node.hint(id)))
    }

    fn is_holding(&self, database: DatabaseId) -> bool {
        self.node.is_holding(database)
    }

    /// The database whose mailboxes the caller wants to replace. A failover does not make a database lost.
    pub async fn lost(&self, id: u64) -> Result<Option<DatabaseId>, Problem> {
        let Some(record) = self.node.database(DatabaseId(id)).filter(|_| id != 0) else {
            let was_removed =
                |id: &DatabaseId| self.node.control().is_some_and(|it| it.was_removed(*id));
            return Ok(Some(DatabaseId(id)).filter(was_removed));
        };
        if self.node.is_starting() {
            return Err(status::starting());
        }
        while self.node.current_active(record.id()).is_none() {
            if self.node.is_interrupted(record.id()) {
                return Ok(Some(record.id()));
            }
            deadline::check(self.deadline)?;
            tokio::time::sleep(status::SOON).await;
        }
        let text = format!(
            "the database {} is mounted, so it is not lost. To restore individual messages, use \
             `dagctl mail restore`",
            record.name
        );
        Err(Problem::new(Reason::CheckFailed, text).check("database-lost").database(record.id()))
    }

    fn listed_elsewhere(&self, id: MailboxId, home: DatabaseId) -> Problem {
        let text = format!(
            "the mailbox {id} exists in the database {}, and a restore never replaces a mailbox; \
             to add its messages, use `dagctl mail restore`",
            self.name(home)
        );
        Problem::new(Reason::MailboxExists, text).check("mailbox-absent").database(home)
    }

    fn name(&self, database: DatabaseId) -> String {
        self.node.database(database).map_or_else(|| database.to_string(), |record| record.name)
    }

    /// Proposes a command wherever its database is active. A rejection is an outcome.
    async fn ask(
        &self,
        database: DatabaseId,
        operation: impl Into<Operation>,
    ) -> Result<Outcome, Problem> {
        Ok(self.anywhere.mailbox(database, operation.into(), self.deadline).await?.0)
    }

    /// The same, where a rejection is a problem.
    async fn change(
        &self,
        database: DatabaseId,
        operation: impl Into<Operation>,
    ) -> Result<Outcome, Problem> {
        Ok(self.anywhere.change(database, operation.into(), self.deadline).await?.0)
    }

    /// Removes the rows of a mailbox that is not live. The database refuses this for a live one.
    async fn purge(&self, database: DatabaseId, id: MailboxId) -> Result<(), Problem> {
        loop {
            match self.change(database, mailbox::command::PurgeMailbox::new(id)).await? {
                Outcome::MailboxPurged(purged) if purged.more => {}
                _ => return Ok(()),
            }
        }
    }

    /// Runs work on a thread that may compute, or wait for the disk.
    async fn apart<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        self.node.blocking(work).await.ok_or_else(status::shutting_down)?
    }
}

impl MailboxNode {
    /// Whether a database only receives mail for mailboxes that are being restored.
    pub fn is_holding(&self, database: DatabaseId) -> bool {
        self.control().is_some_and(|state| state.database(database).is_some_and(|it| it.holding))
    }
}

fn look_up(view: View<'_>, wanted: api::DirectoryEntry, now_ms: u64) -> Result<Entry, Problem> {
    let id = mailbox_id(&wanted.mailbox_id)?;
    let listed = placing::listed(&view, id, now_ms).map_err(|it| directory_fault(&it))?;
    let has_active_script = wanted.has_active_script;
    let mut entry =
        Entry { id, listed, addresses: Vec::new(), taken: Vec::new(), has_active_script };
    if let Some(record) = &entry.listed {
        entry.addresses = record.texts().map(String::from).collect();
        return Ok(entry);
    }
    let addresses = placing::parse_addresses(&wanted.addresses).map_err(|rejection| {
        let text = format!("the addresses of the mailbox {id} are invalid: {rejection}");
        Problem::new(Reason::InvalidRequest, text).check("addresses")
    })?;
    for (text, address) in wanted.addresses.into_iter().zip(&addresses) {
        match placing::is_free(&view, id, address, now_ms).map_err(|it| directory_fault(&it))? {
            true => entry.addresses.push(text),
            false => entry.taken.push(text),
        }
    }
    Ok(entry)
}

/// The addresses of an entry that it did not get, because another mailbox took them after the look-up or before it.
fn taken_addresses(entry: &Entry, placed: &directory::Altered) -> Vec<String> {
    let has = |text: &&String| placed.addresses.iter().any(|it| it.eq_ignore_ascii_case(text));
    let missed = entry.addresses.iter().filter(|text| entry.listed.is_none() && !has(text));
    entry.taken.iter().chain(missed).cloned().collect()
}

fn all_taken(entry: &Entry) -> Problem {
    let addresses = [entry.taken.as_slice(), &entry.addresses].concat().join(", ");
    let text = format!(
        "the mailbox {} cannot be restored, because its addresses belong to other mailboxes now \
         ({addresses}); to add its messages to one of them, use `dagctl mail restore`",
        entry.id
    );
    Problem::new(Reason::MailboxExists, text).check("address-free")
}

fn mailbox_id(bytes: &Bytes) -> Result<MailboxId, BadMessage> {
    let id = MailboxId::from_slice(bytes).filter(|id| *id != MailboxId::NIL);
    id.ok_or(BadMessage { field: "mailbox_id", wanted: "16 bytes that are not all zero" })
}

/// Turns a fault of this node's copy into a problem.
fn unreadable(database: DatabaseId) -> impl Fn(ReadFault) -> Problem + Copy {
    move |fault| status::fault(&fault, database)
}

fn unexpected(database: DatabaseId) -> Problem {
    let text = "the request was executed, but its result cannot be read; repeat the call";
    Problem::new(Reason::OutcomeUnknown, text).database(database)
}
