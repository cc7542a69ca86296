//! A database that went on from an older state gets the mailboxes that the directory knows.
//!
//! After `dagctl db restore` or `dagctl db reform` its state may be older than the directory: a mailbox that was
//! made since is not there, one that was deleted or moved away is there again, addresses differ. The active
//! copy compares both after each start, for databases in a later generation than their first.
//!
//! | the directory | the database | what is done |
//! | --- | --- | --- |
//! | lives here | not there, or only in part | made, empty |
//! | lives here | lacks an address | it gets it |
//! | lives here | has another address | it loses it |
//! | lives here | deleted | brought back |
//! | purged | lives here | deleted |
//! | deleted, unknown, or lives elsewhere | lives here | deleted, for as long as retention keeps it |
//! | unknown, and the directory went on from an older state | lives here | entered there, under its own ID |
//!
//! What is under way differs for a moment as well, so removals and the reversal of a deletion are done only where they are seen twice. And
//! nothing is deleted where the directory itself went on from an older state: it may not know who lives here.
//! A mailbox that it lists elsewhere is deleted only after a restore, and is otherwise merged by [`super::merge`].
//!
//! A mailbox that is moving is left to its move, and the comparison is repeated when that has ended. A move that
//! [is stranded](is_stranded) cannot bring a missing mailbox, so that one is created.
//!
//! Holds cannot wait for this comparison, and are put back by [`super::holds`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::DatabaseRecord;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, Generation, MailboxId};
use directory::merge::OldEntry;
use directory::{MailboxRecord, moves, stamps};
use mailbox::backup::state_of;
use mailbox::command::{ChangeAddresses, DeleteMailbox, PurgeMailbox, UndeleteMailbox};
use mailbox::{Operation, Outcome, query};
use replication::Group;
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::merge::deletes_strays;
use crate::mailboxes::relocation::is_stranded;
use crate::request::status;
use crate::store::machine::{ReadFault, View};

/// Between two looks for databases that were not compared yet.
const LOOK: Duration = Duration::from_secs(1);
/// Between the two looks that a deletion needs: longer than a call that changes both sides takes.
const DOUBT: Duration = Duration::from_secs(60);
/// How long one step may take.
const STEP: Duration = Duration::from_secs(30);
const PAGE: usize = 1_000;

/// Something that a database lacks, or has too much.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    Incomplete,
    Missing { addresses: Vec<String> },
    Addresses { add: Vec<String> },
    FormerAddresses { remove: Vec<String> },
    Unlisted { addresses: Vec<String>, created_ms: u64 },
    Purged,
    Deleted,
    Stranger,
}

impl Difference {
    /// Whether it could be a change that is under way.
    fn is_doubtful(&self) -> bool {
        matches!(self, Self::FormerAddresses { .. } | Self::Purged | Self::Deleted | Self::Stranger)
    }
}

type Differences = BTreeSet<(MailboxId, Difference)>;

/// A mailbox as its database has it.
struct Here {
    addresses: Vec<String>,
    created_ms: u64,
    deleted: bool,
    is_complete: bool,
}

/// The missing mailboxes that were left to a move, and whether that was stranded.
type PassedOver = Vec<(MailboxId, bool)>;

/// How far the comparison of a generation is.
enum Course {
    /// These were seen once.
    Doubtful(Differences, Instant),
    Done,
}

/// Compares the databases that are mounted here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let anywhere = Anywhere::new(&node);
    let mut known: BTreeMap<(DatabaseId, Generation, Generation), Course> = BTreeMap::new();
    let mut passed_over: BTreeMap<DatabaseId, PassedOver> = BTreeMap::new();
    while !node.stopping.is_cancelled() {
        if !node.pause(LOOK).await {
            return;
        }
        let Some(control) = node.control() else { continue };
        let directory = control.directory_generation();
        let anew = |record: &&DatabaseRecord| {
            record.is_mailbox_database() && record.generation().max(directory) > Generation::FIRST
        };
        for record in control.databases.iter().filter(anew) {
            let which = (record.id(), record.generation(), directory);
            let Some(group) = serving(&node, record.id()) else {
                // Whoever mounts it next compares it anew.
                known.remove(&which);
                continue;
            };
            let moving = passed_over.entry(record.id()).or_default();
            if moving
                .iter()
                .any(|(mailbox, was_stranded)| has_changed(&node, *mailbox, *was_stranded))
            {
                known.remove(&which);
            }
            let before = match known.get(&which) {
                Some(Course::Done) => continue,
                Some(Course::Doubtful(_, since)) if since.elapsed() < DOUBT => continue,
                Some(Course::Doubtful(seen, _)) => Some(seen),
                None => None,
            };
            let deletes = deletes_strays(&control, record);
            match compare(&anywhere, &node, &group, (before, deletes), moving).await {
                Ok(doubtful) if before.is_some() || doubtful.is_empty() => {
                    known.insert(which, Course::Done);
                }
                Ok(doubtful) => {
                    known.insert(which, Course::Doubtful(doubtful, Instant::now()));
                }
                Err(problem) => {
                    tracing::debug!(db = %record.id(), %problem, "mailboxes have not been \
                        compared with the directory yet");
                }
            }
        }
    }
}

fn serving(node: &MailboxNode, database: DatabaseId) -> Option<Group> {
    node.group(database).ok().filter(|group| group.serving().is_ok())
}

/// Whether a mailbox's move has ended, or has become stranded.
fn has_changed(node: &MailboxNode, mailbox: MailboxId, was_stranded: bool) -> bool {
    let Ok(directory) = node.group(DatabaseId::DIRECTORY) else { return false };
    moves::of(&View(&*directory.view()), &mailbox.0)
        .is_ok_and(|moving| moving.is_none_or(|it| !was_stranded && is_stranded(node, &it)))
}

/// Mends what differs; gives what has to be seen once more. `passed_over` gets the missing mailboxes that were left to a move.
async fn compare(
    anywhere: &Anywhere,
    node: &Arc<MailboxNode>,
    group: &Group,
    (before, deletes): (Option<&Differences>, bool),
    passed_over: &mut PassedOver,
) -> Result<Differences, Problem> {
    let database = group.spec().database;
    let view = group.view();
    // What the database has is read first: what comes to it later the directory knows before.
    anywhere.level_directory(Instant::now() + STEP).await?;
    let directory = node.group(DatabaseId::DIRECTORY)?.view();
    let may_lack =
        node.control().is_some_and(|state| state.directory_generation() > Generation::FIRST);
    let owner = node.clone();
    let found = node.blocking(move || {
        let view = View(&*view);
        let here = all_here(&view).map_err(|fault| status::fault(&fault, database))?;
        let unreadable = |fault| status::directory_fault(&fault);
        let records = directory::query::all(&View(&*directory)).map_err(unreadable)?;
        let moving = moves::all(&View(&*directory)).map_err(unreadable)?;
        let stranded: BTreeMap<MailboxId, bool> = moving
            .iter()
            .filter_map(|it| Some((MailboxId::from_slice(&it.mailbox)?, is_stranded(&owner, it))))
            .filter(|(id, is_stranded)| !is_stranded || here.contains_key(id))
            .collect();
        let moving: BTreeSet<MailboxId> = stranded.keys().copied().collect();
        let listed = records.iter().filter(|it| it.database() == database).map(MailboxRecord::id);
        let absent = |id: &MailboxId| here.get(id).is_none_or(|it| it.deleted);
        let passed_over: PassedOver =
            listed.filter(absent).filter_map(|id| Some((id, *stranded.get(&id)?))).collect();
        let mut found = differences(database, &here, &records, &moving);
        for (id, difference) in unlisted(&here, &records) {
            match stamps::of(&View(&*directory), &id.0).map_err(unreadable)?.was_purged() {
                true => found.extend([(id, Difference::Purged)]),
                false => found.extend(may_lack.then_some((id, difference))),
            }
        }
        Ok((found, passed_over))
    });
    let found: Result<(Differences, _), Problem> = found.await.ok_or_else(|| {
        Problem::new(Reason::Internal, "the comparison of mailboxes stopped without a result")
    })?;
    let (found, moving) = found?;
    *passed_over = moving;
    let (doubtful, certain): (Differences, Differences) =
        found.into_iter().partition(|(_, difference)| difference.is_doubtful());
    let again = doubtful.iter().filter(|found| {
        before.is_some_and(|before| before.contains(found))
            && (deletes || found.1 != Difference::Stranger)
    });
    for (mailbox, difference) in certain.iter().chain(again) {
        mend(anywhere, database, *mailbox, difference).await?;
    }
    Ok(doubtful)
}

fn all_here(view: &View<'_>) -> Result<BTreeMap<MailboxId, Here>, ReadFault> {
    let mut here = BTreeMap::new();
    for mailbox in query::all_pages(|after| query::list_mailboxes(view, after, PAGE)) {
        let mailbox = mailbox?;
        let whole = query::get_mailbox(view, mailbox.id)?;
        let addresses = whole.map(|whole| whole.addresses).unwrap_or_default();
        let record = query::mailbox_record(view, mailbox.id)?;
        let found = Here {
            addresses,
            created_ms: mailbox.created.0,
            deleted: mailbox.deleted.is_some(),
            is_complete: record.is_some_and(|it| state_of(&it).is_complete()),
        };
        here.insert(mailbox.id, found);
    }
    Ok(here)
}

/// Mailboxes that move are left to their moves, and reserved ones to whoever makes them.
fn differences(
    database: DatabaseId,
    here: &BTreeMap<MailboxId, Here>,
    records: &[MailboxRecord],
    moving: &BTreeSet<MailboxId>,
) -> Differences {
    let mut found = Differences::new();
    let mut known = moving.clone();
    for record in records.iter().filter(|record| record.database() == database) {
        let id = record.id();
        if record.is_live() || !record.confirmed {
            known.insert(id);
        }
        if !record.is_live() || moving.contains(&id) {
            continue;
        }
        let addresses: Vec<String> = record.texts().map(str::to_ascii_lowercase).collect();
        let difference = match here.get(&id) {
            None => Difference::Missing { addresses },
            Some(Here { is_complete: false, .. }) => {
                found.insert((id, Difference::Incomplete));
                Difference::Missing { addresses }
            }
            Some(Here { deleted: true, .. }) => Difference::Deleted,
            Some(mailbox) => {
                let mut remove = mailbox.addresses.clone();
                remove.retain(|address| !addresses.contains(address));
                found.extend(
                    (!remove.is_empty()).then_some((id, Difference::FormerAddresses { remove })),
                );
                let lacks = |address: &String| !mailbox.addresses.contains(address);
                let add: Vec<String> = addresses.into_iter().filter(lacks).collect();
                if add.is_empty() {
                    continue;
                }
                Difference::Addresses { add }
            }
        };
        found.insert((id, difference));
    }
    let strangers = here.iter().filter(|(id, mailbox)| !mailbox.deleted && !known.contains(id));
    found.extend(strangers.map(|(id, _)| (*id, Difference::Stranger)));
    found
}

/// Mailboxes that live here, and whose making the directory has not seen to its end.
fn unlisted<'a>(
    here: &'a BTreeMap<MailboxId, Here>,
    records: &[MailboxRecord],
) -> impl Iterator<Item = (MailboxId, Difference)> + use<'a> {
    let confirmed = records.iter().filter(|record| record.confirmed);
    let listed: BTreeSet<MailboxId> = confirmed.map(MailboxRecord::id).collect();
    let others = here.iter().filter(move |(id, mailbox)| !mailbox.deleted && !listed.contains(id));
    others.map(|(id, Here { addresses, created_ms, .. })| {
        (*id, Difference::Unlisted { addresses: addresses.clone(), created_ms: *created_ms })
    })
}

async fn mend(
    anywhere: &Anywhere,
    database: DatabaseId,
    mailbox: MailboxId,
    difference: &Difference,
) -> Result<(), Problem> {
    let operation: Operation = match difference {
        // The purge is rejected if the mailbox has become live since.
        Difference::Incomplete => loop {
            let purge = PurgeMailbox::new(mailbox).into();
            let (outcome, _) = anywhere.mailbox(database, purge, Instant::now() + STEP).await?;
            if !matches!(outcome, Outcome::MailboxPurged(purged) if purged.more) {
                return Ok(());
            }
        },
        Difference::Missing { addresses } => {
            let is_held = anywhere.node().has_recorded_hold(mailbox)?;
            anywhere.recreation(mailbox, addresses.clone(), is_held).into()
        }
        Difference::Addresses { add } => {
            ChangeAddresses::new(mailbox, add.clone(), Vec::new()).into()
        }
        Difference::FormerAddresses { remove } => {
            ChangeAddresses::new(mailbox, Vec::new(), remove.clone()).into()
        }
        Difference::Unlisted { addresses, created_ms } => {
            let lost = OldEntry::unstamped(mailbox, addresses.clone(), *created_ms);
            let entry = anywhere.register(&lost, &[database], Instant::now() + STEP).await?;
            let differs =
                entry.is_some_and(|it| it.addresses != *addresses || it.deleted_until_ms != 0);
            return if differs { anywhere.follow(mailbox).await } else { Ok(()) };
        }
        Difference::Deleted => UndeleteMailbox::new(mailbox).into(),
        Difference::Stranger | Difference::Purged => DeleteMailbox::new(mailbox).into(),
    };
    let (outcome, _) = anywhere.mailbox(database, operation, Instant::now() + STEP).await?;
    match outcome {
        // One on hold stays, and what somebody else did meanwhile is as good.
        Outcome::Rejected(refused) => {
            let why = status::mailbox(&refused, database).message;
            tracing::debug!(
                db = %database, %mailbox, ?difference, why,
                "a mailbox was left unchanged"
            );
        }
        _ => {
            tracing::debug!(db = %database, %mailbox, ?difference, "a mailbox now matches the \
                directory");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DB1: DatabaseId = DatabaseId(16);

    fn record(id: u8, database: u64) -> MailboxRecord {
        MailboxRecord {
            mailbox: vec![id; 16].into(),
            database,
            address: format!("U{id}@example.org"),
            confirmed: true,
            ..MailboxRecord::default()
        }
    }

    fn here(ids: &[u8]) -> BTreeMap<MailboxId, Here> {
        let here = |id: &u8| {
            let addresses = vec![format!("u{id}@example.org")];
            (
                MailboxId([*id; 16]),
                Here { addresses, created_ms: 0, deleted: false, is_complete: true },
            )
        };
        ids.iter().map(here).collect()
    }

    #[test]
    fn a_restored_database_gets_what_was_made_since_and_loses_what_went() {
        let mut then = here(&[1, 2, 3, 4, 5, 7, 9]);
        then.get_mut(&MailboxId([9; 16])).unwrap().is_complete = false;
        then.get_mut(&MailboxId([2; 16])).unwrap().deleted = true;
        then.get_mut(&MailboxId([3; 16])).unwrap().addresses.push("gone@example.org".into());
        let mut now = vec![record(1, 16), record(2, 16), record(3, 16), record(4, 17)];
        now[2].other_addresses.push("Three@example.org".into());
        now.push(MailboxRecord { deleted_until_ms: 9, ..record(5, 16) });
        now.extend([record(6, 16), record(9, 16)]);
        now.push(MailboxRecord { confirmed: false, ..record(8, 16) });
        let found = differences(DB1, &then, &now, &BTreeSet::from([MailboxId([7; 16])]));
        let expected = [
            (2, Difference::Deleted),
            (3, Difference::Addresses { add: vec!["three@example.org".into()] }),
            (3, Difference::FormerAddresses { remove: vec!["gone@example.org".into()] }),
            (4, Difference::Stranger),
            (5, Difference::Stranger),
            (6, Difference::Missing { addresses: vec!["u6@example.org".into()] }),
            (9, Difference::Incomplete),
            (9, Difference::Missing { addresses: vec!["u9@example.org".into()] }),
        ];
        let expected = expected.map(|(id, difference)| (MailboxId([id; 16]), difference));
        assert_eq!(found, BTreeSet::from(expected));
    }
}
