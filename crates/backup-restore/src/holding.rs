//! The holding database, which receives the mail of mailboxes that have not been restored yet.
//!
//! A script needs its mailbox's folders and can reject a message only during the delivery, so a mailbox that has an
//! active one defers its mail instead.

use std::time::Duration;

use backup::{Repository, Scope};
use dag_admin::admin;
use dag_admin::databases::await_mounted;
use dag_admin::failure::Result;
use dag_api::admin::v1::{
    CreateDatabaseRequest, Database, DirectoryEntry, EmptyHoldingDatabaseRequest,
    GetStatusResponse, HoldMailboxesRequest, ListAwaitedMailboxesRequest, RemoveDatabaseRequest,
};
use dag_types::MailboxId;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use mailbox::keys::{self, table};

use super::configuration::create_database;
use super::service::{Client, Service};
use super::source::{READS, Saved, rows_of};
use crate::job::fit_cache;
use crate::repository::cannot_use;

/// The name of the holding database in a restore of the whole DAG.
pub const OF_DAG: &str = "restore-holding";

/// The mailboxes of one call, and the calls that run concurrently.
const BATCH: usize = 1_000;
const CALLS: usize = 2;
const REMOVE: Duration = Duration::from_secs(10);

/// The name of a restore's holding database; `None` if it has none. A later restore recognises it in a backup by
/// this name, which must therefore never change.
pub fn name(scope: &Scope) -> Option<String> {
    match scope {
        Scope::Dag => Some(OF_DAG.to_owned()),
        Scope::Database(name) => Some(format!("holding-{name:.56}")),
        Scope::Mailboxes(_) => None,
    }
}

/// The holding database of this restore, if it exists.
pub fn find<'a>(status: &'a GetStatusResponse, scope: &Scope) -> Option<&'a Database> {
    let name = name(scope)?;
    status.databases.iter().find(|it| it.holding && it.name.eq_ignore_ascii_case(&name))
}

/// Creates the holding database unless it exists, and returns its id. `placement` chooses its copies.
pub async fn provide(
    service: &Service,
    scope: &Scope,
    placement: CreateDatabaseRequest,
) -> Result<u64> {
    let admin = service.admin();
    if let Some(database) = find(&admin.get_status().await?, scope) {
        return Ok(database.database_id);
    }
    let name = name(scope).expect("only restores of a DAG or a database hold mail");
    let request = CreateDatabaseRequest { name, holding: true, ..placement };
    let database = create_database(request, admin).await?;
    await_mounted(&[&database.name], admin).await?;
    Ok(database.database_id)
}

/// Lets the live ones among these mailboxes receive mail. `lost` is the database that lists them now, or 0.
pub async fn hold<'a>(
    service: &Service,
    repository: &Repository,
    holding: u64,
    lost: u64,
    mailboxes: impl Iterator<Item = &'a Saved>,
) -> Result {
    let directory = service.directory().await?;
    let is_held = |id| directory.get(&id).is_some_and(|it| it.database_id == holding);
    let mut due: Vec<&Saved> = mailboxes.collect();
    fit_cache(repository, due.len());
    due.retain(|it| !it.is_deleted && !is_held(it.id));
    let entries = stream::iter(due).map(|mailbox| entry(repository, mailbox));
    let entries: Vec<DirectoryEntry> = entries.buffer_unordered(READS).try_collect().await?;
    let hold = async |mailboxes: &[DirectoryEntry]| {
        let request = HoldMailboxesRequest {
            database_id: holding,
            mailboxes: mailboxes.to_vec(),
            lost_database_id: lost,
        };
        let what = "create the holding mailboxes";
        service.call(what, holding, &request, Client::hold_mailboxes).await.map(drop)
    };
    stream::iter(entries.chunks(BATCH)).map(hold).buffer_unordered(CALLS).try_collect().await
}

/// A mailbox whose rows are damaged counts as having no script. It may stay closed until deferred mail would bounce.
async fn entry(repository: &Repository, mailbox: &Saved) -> Result<DirectoryEntry> {
    let Some(state) = &mailbox.state else { return Ok(mailbox.entry()) };
    let has_active_script = match rows_of(repository, state.point, &state.entry, &[table::SCRIPT])
        .await
    {
        Ok(scripts) => scripts.rows().contains_key(&keys::active_script(mailbox.id)),
        Err(error @ backup::Error::Target(_)) => return Err(cannot_use("read the backup")(error)),
        Err(_) => false,
    };
    Ok(DirectoryEntry { has_active_script, ..mailbox.entry() })
}

/// The held mailboxes that clients have tried to open. They only affect the order, so a failure gives none.
pub async fn awaited(service: &Service, holding: u64) -> Vec<MailboxId> {
    let request = ListAwaitedMailboxesRequest { database_id: holding };
    let listed =
        service.call("list logins", holding, &request, Client::list_awaited_mailboxes).await;
    let ids = listed.map(|listed| listed.mailbox_ids).unwrap_or_default();
    ids.iter().filter_map(|id| MailboxId::from_slice(id)).collect()
}

/// Removes the holding database if it exists. The nodes refuse while a mailbox has not been handed over.
pub async fn remove(service: &Service, scope: &Scope) -> Result {
    let admin = service.admin();
    let status = admin.get_status().await?;
    let Some(Database { database_id, name, .. }) = find(&status, scope) else { return Ok(()) };
    let what = format!("remove the holding database {name}");
    let request = EmptyHoldingDatabaseRequest { database_id: *database_id };
    while service.call(&what, *database_id, &request, Client::empty_holding_database).await?.more {}
    let request = RemoveDatabaseRequest {
        database_name: name.clone(),
        reason: admin.way().reason.clone(),
        skip: Vec::new(),
    };
    let what = format!("Cannot {what}.");
    admin.change(&what, REMOVE, &request, admin::Client::remove_database).await.map(drop)
}
