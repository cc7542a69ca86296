//! Keeps the directory's index of shares in step with the rights of the databases that are active here.
//!
//! A call that grants a right writes its entry first. This comparison covers every other way in which rights come and
//! go, such as a merge, a restore, a purge, or a grant while the directory was down. After a restore from a snapshot
//! or a salvage, the index is the newer of the two, and the rights follow it instead.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dag_api::Problem;
use dag_types::change::Fault;
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::Order;
use directory::shares::{self, Entry, IndexShares, ShareRecord};
use mailbox::command::{FlagAction, SetRights, id_bytes};
use mailbox::keys::table;
use mailbox::query;
use mailbox::records::RightsEntry;
use prost::Message as _;
use storage::state::{StateError, StateRead};
use tokio::time::Instant;

use super::anywhere::Anywhere;
use crate::mailboxes::MailboxNode;
use crate::mailboxes::follow::by;
use crate::request::status;
use crate::store::machine::View;

/// How long the proposal may take.
const STEP: Duration = Duration::from_secs(2);
/// Entries that one comparison adds, and that it removes.
const CHANGED: usize = 5_000;
/// The bytes of rights after which a comparison adds no further entry.
const RECORD_BYTES_MAX: usize = 512 << 10;

type Views = Vec<(DatabaseId, Arc<dyn StateRead>)>;

/// Returns the entries without a right. They are removed if they are in `doubtful`, because the right of a new entry
/// may still be on its way.
pub(super) async fn compare(
    node: &Arc<MailboxNode>,
    doubtful: &BTreeSet<Entry>,
) -> Result<BTreeSet<Entry>, Problem> {
    let control = node.control();
    let databases = control.iter().flat_map(|it| &it.databases);
    let groups = databases.filter(|it| it.is_mailbox_database()).flat_map(|it| node.group(it.id()));
    let active =
        groups.filter(|it| it.serving().is_ok() && node.check_holds(it.spec().database).is_ok());
    let views: Views = active.map(|it| (it.spec().database, it.view())).collect();
    let directory = node.group(DatabaseId::DIRECTORY)?.view();
    let is_empty = |view: &dyn StateRead, table: u8| {
        view.scan(&[table], &[table + 1], 1).is_ok_and(|rows| rows.is_empty())
    };
    if views.is_empty()
        || (is_empty(&*directory, directory::table::SHARES)
            && views.iter().all(|(_, view)| is_empty(&**view, table::RIGHTS)))
    {
        return Ok(BTreeSet::new());
    }
    let records_rights = control.is_some_and(|it| it.dag.version() >= DagVersion::RECORDED_RIGHTS);
    let found = node.blocking(move || differences(&views, View(&*directory), records_rights));
    let (outdated, unused) = found.await.ok_or_else(status::shutting_down)??;
    let bytes = |entry: &Entry| Bytes::copy_from_slice(entry);
    let remove = unused.intersection(doubtful).take(CHANGED).map(bytes).collect();
    let mut order = IndexShares { remove, ..IndexShares::default() };
    let mut size = 0;
    for (entry, record) in outdated.into_iter().take(CHANGED) {
        size += record.encoded_len();
        order.add.push(bytes(&entry));
        order.records.extend(records_rights.then_some(record));
        if size > RECORD_BYTES_MAX {
            break;
        }
    }
    if order != IndexShares::default() {
        let anywhere = Anywhere::new(node);
        anywhere.directory(Order::IndexShares(order), Instant::now() + STEP).await?;
    }
    Ok(unused)
}

/// Writes the entries of a mailbox that is being restored, so that its folders are listed as soon as it is back.
pub(super) async fn index(anywhere: &Anywhere, view: Arc<dyn StateRead>, id: MailboxId) {
    let start = [&[table::RIGHTS][..], &id.0].concat();
    let read = move || query::list_rights(&View(&*view), &start);
    let Some(Ok(page)) = anywhere.node().blocking(read).await else { return };
    let own = page.items.iter().take_while(|(owner, ..)| *owner == id);
    let entries = own.flat_map(|(.., rights)| &rights.entries);
    let entries: BTreeSet<Entry> =
        entries.filter_map(|it| shares::entry(&it.identifier, id)).take(CHANGED).collect();
    if !entries.is_empty() {
        let add = entries.iter().map(|entry| Bytes::copy_from_slice(entry)).collect();
        let order = Order::IndexShares(IndexShares { add, ..IndexShares::default() });
        // If this fails, the next comparison adds them.
        drop(anywhere.directory(order, Instant::now() + STEP).await);
    }
}

/// Withdraws the rights in `rows` that the index no longer has, and adds its denials. `only` limits this to one mailbox.
pub(super) async fn withdraw_unlisted(
    anywhere: &Anywhere,
    (database, rows): (DatabaseId, Arc<dyn StateRead>),
    only: Option<MailboxId>,
) -> Result<(), Problem> {
    anywhere.level_directory(by()).await?;
    let directory = anywhere.node().group(DatabaseId::DIRECTORY)?.view();
    let find = move || {
        let start = only.map(|id| [&[table::RIGHTS][..], &id.0].concat());
        let denials = recorded_denials(View(&*directory), database, only);
        let mut unlisted = denials.map_err(|fault| status::directory_fault(&fault))?;
        let mut next = Some(Bytes::from(start.unwrap_or_default()));
        let mut records = BTreeMap::new();
        while let Some(after) = next.take() {
            let page = query::list_rights(&View(&*rows), &after);
            let page = page.map_err(|fault| status::fault(&fault, database))?;
            for (owner, folder, rights) in page.items {
                if only.is_some_and(|id| id != owner) {
                    return Ok(unlisted);
                }
                for RightsEntry { identifier, rights } in rights.entries {
                    let Some(entry) = shares::entry(&identifier, owner) else { continue };
                    if let btree_map::Entry::Vacant(unread) = records.entry(entry) {
                        let found = shares::record(&View(&*directory), &entry);
                        unread.insert(found.map_err(|fault| status::directory_fault(&fault))?);
                    }
                    let kept =
                        records[&entry].as_ref().map_or(0, |it| match it.rights.is_empty() {
                            true => rights,
                            false => rights & it.rights.get(&folder).unwrap_or(&0),
                        });
                    if kept != rights {
                        let (mailbox_id, action) = (id_bytes(owner), FlagAction::Replace.into());
                        let rights = kept;
                        unlisted.push(SetRights { mailbox_id, folder, identifier, action, rights });
                    }
                }
            }
            next = page.next;
        }
        Ok::<_, Problem>(unlisted)
    };
    for withdrawal in anywhere.node().blocking(find).await.ok_or_else(status::shutting_down)?? {
        anywhere.mailbox(database, withdrawal.into(), by()).await?;
    }
    Ok(())
}

/// The commands that add the index's denials to one mailbox, or to all of a database.
fn recorded_denials(
    directory: View<'_>,
    database: DatabaseId,
    only: Option<MailboxId>,
) -> Result<Vec<SetRights>, Fault<StateError>> {
    let mut commands = Vec::new();
    for entry in shares::starting_with(&directory, shares::DENIALS, usize::MAX)? {
        let owner = shares::owner(&entry);
        let is_wanted = match only {
            Some(only) => only == owner,
            None => directory::query::by_id(&directory, owner)?
                .is_some_and(|it| it.database() == database),
        };
        if is_wanted && let Some(record) = shares::record(&directory, &entry)? {
            commands.extend(record.rights.iter().map(|(&folder, &rights)| SetRights {
                mailbox_id: id_bytes(owner),
                folder,
                identifier: record.denial.clone(),
                action: FlagAction::Add.into(),
                rights,
            }));
        }
    }
    Ok(commands)
}

/// The entries that are missing or have other rights, and those without a right.
fn differences(
    views: &Views,
    directory: View<'_>,
    records_rights: bool,
) -> Result<(Vec<(Entry, ShareRecord)>, BTreeSet<Entry>), Problem> {
    let fault = |fault| status::directory_fault(&fault);
    let home = |entry: &Entry| {
        let owner = directory::query::by_id(&directory, shares::owner(entry)).map_err(fault)?;
        Ok::<_, Problem>(owner.map(|it| it.database()))
    };
    let (mut used, mut outdated) = (BTreeSet::new(), Vec::new());
    for (database, view) in views {
        let mut wanted = BTreeMap::<Entry, ShareRecord>::new();
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let page = query::list_rights(&View(&**view), &after);
            let page = page.map_err(|fault| status::fault(&fault, *database))?;
            for (owner, folder, table) in page.items {
                for RightsEntry { identifier, rights } in table.entries {
                    let denial = shares::denial(&identifier, owner).filter(|_| records_rights);
                    let Some(entry) = shares::entry(&identifier, owner).or(denial) else {
                        continue;
                    };
                    let record = wanted.entry(entry).or_default();
                    record.rights.extend(records_rights.then_some((folder, rights)));
                    if denial.is_some() {
                        record.denial = identifier;
                    }
                }
            }
            next = page.next;
        }
        used.extend(wanted.keys().copied());
        for (entry, record) in wanted {
            let known = shares::record(&directory, &entry).map_err(fault)?;
            // A mailbox that was purged or has moved away keeps its rights until it has been swept.
            if known.as_ref() != Some(&record) && home(&entry)? == Some(*database) {
                outdated.push((entry, record));
            }
        }
    }
    let mut unused = BTreeSet::new();
    for entry in shares::starting_with(&directory, &[], usize::MAX).map_err(fault)? {
        let is_here = |home| views.iter().any(|(here, _)| *here == home);
        if !used.contains(&entry) && home(&entry)?.is_none_or(is_here) {
            unused.insert(entry);
        }
    }
    Ok((outdated, unused))
}
