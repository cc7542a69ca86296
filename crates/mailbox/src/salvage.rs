//! Makes a database consistent again after any of its rows were lost, or came back with earlier values.
//!
//! ```text
//!  is_complete? ── no ──► repair ──► counters jump ──► the rest of the log ──► finish
//!               └─ yes ─────────────────────────────►
//! ```
//! This is no command: the first copy of a generation is changed before it opens, and all others are built from it.
//! [`repair`] relies on the [jump](crate::lost_numbers::jump) that follows it, because it knows only the highest numbers
//! that some row still mentions.

mod bodies;
mod fidelity;
mod rebuild;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{MailboxId, Millis, Write, probe};
use prost::Message;

pub use crate::apply::replay;
use crate::backup::Checker;
use crate::digest::{RowHasher, Sum};
use crate::keys::{self, Due, table};
use crate::records::{BodyRecord, DatabaseRecord, DeliveryRecord, FolderRecord, MailboxRecord};
use crate::transaction::decode;
use crate::view::{MailboxView, Row};
pub use fidelity::Fidelity;

const PAGE_ROWS: usize = 1_000;
/// What a repair finds overdue or unreferenced stays for this long, because the row that says so may be outdated.
const GRACE_MS: u64 = 7 * 24 * 3_600_000;
/// Folders may have been created since the last UIDVALIDITY that is still known.
const UID_VALIDITY_MARGIN: u32 = 1 << 20;

/// A state that nobody else uses. A body that cannot be read is a [gap](dag_types::gap) in it.
pub trait SalvageStore: MailboxView {
    /// Later reads see these writes.
    fn write(&self, writes: Vec<Write>) -> Result<(), Self::Error>;
}

/// What a salvage costs one mailbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MailboxLoss {
    /// The messages and recoverable items that are lost.
    pub lost_messages: u64,
    /// The messages that are kept without a readable body.
    pub bad_bodies: u64,
    /// The messages that are kept without their flags or keywords.
    pub reset_messages: u64,
    /// The folders that get a new name, parent or UIDVALIDITY.
    pub reset_folders: u64,
    /// Its settings are lost. It is put on hold, because it may have been.
    pub settings_lost: bool,
}

/// What a salvage costs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losses {
    /// The mailboxes that are known to be affected.
    pub mailboxes: BTreeMap<MailboxId, MailboxLoss>,
    /// The number of mailboxes of which nothing is left.
    pub lost_mailboxes: u64,
    /// The number of bodies.
    pub bodies: u64,
    /// Those of them that have a gap.
    pub bad_bodies: u64,
}

/// Whether the state has exactly the rows that its commands wrote, apart from those of bodies.
pub fn is_complete<V: MailboxView>(view: &V) -> Result<bool, V::Error> {
    let record: DatabaseRecord = read(view, &keys::database())?.unwrap_or_default();
    Ok(sum(view)? == Sum::of(&record))
}

/// Makes the rows fit together, so that no command and no query faults on them. Keeps as much mail as it can.
pub fn repair<S: SalvageStore>(store: &S, now: Millis) -> Result<Losses, S::Error> {
    let stored = read::<DatabaseRecord, _>(store, &keys::database())?;
    let mut database = stored.unwrap_or(DatabaseRecord { stamp_ms: now.0, ..Default::default() });
    let mut uid_validity = database.last_uid_validity.max((now.0 / 1_000) as u32);
    each_row(store, &[table::FOLDER], |key, value| {
        uid_validity = uid_validity.max(decode::<FolderRecord>(&key, &value)?.uid_validity);
        Ok(())
    })?;
    uid_validity += UID_VALIDITY_MARGIN.min((u32::MAX - uid_validity) / 4);
    let (mut losses, mut live, mut done) = (Losses::default(), 0, None);
    while let Some(id) = next_mailbox(store, done)? {
        let is_probe = probe::is_mailbox(&id.0);
        let loss = repair_mailbox(store, id, now, &mut uid_validity)?;
        if loss != MailboxLoss::default() && !is_probe {
            losses.mailboxes.insert(id, loss);
        }
        if let Some(record) = read::<MailboxRecord, _>(store, &keys::mailbox(id))? {
            live += u64::from(record.deleted_ms.is_none() && !record.is_arriving && !is_probe);
            schedule(store, id, record, now)?;
        }
        done = Some(id);
    }
    forget_answers(store)?;
    bodies::count_references(store, now)?;
    losses.lost_mailboxes = database.mailboxes.saturating_sub(live);
    (database.mailboxes, database.last_uid_validity) = (live, uid_validity);
    store.write(vec![put(keys::database(), &database)])?;
    Ok(losses)
}

/// Reads every body, leaves a gap for each part that is unreadable or missing, and makes the digest true.
pub fn finish<S: SalvageStore>(store: &S, losses: &mut Losses) -> Result<(), S::Error> {
    bodies::mark_gaps(store, losses)?;
    let Some(mut record) = read::<DatabaseRecord, _>(store, &keys::database())? else {
        return Ok(());
    };
    sum(store)?.store(&mut record);
    store.write(vec![put(keys::database(), &record)])
}

/// The first address of a mailbox, by which an operator knows it.
pub fn address_of<V: MailboxView>(view: &V, id: MailboxId) -> Result<Option<String>, V::Error> {
    let prefix = keys::of_mailbox(table::ADDRESS, id);
    let first = view.scan(&prefix, &keys::end_of(&prefix), 1)?.pop();
    Ok(first.map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned()))
}

/// The sum of all rows. Bodies count as their records describe them.
fn sum<V: MailboxView>(view: &V) -> Result<Sum, V::Error> {
    let (mut sum, mut hasher) = (Sum::default(), RowHasher::default());
    for table in table::ALL.into_iter().filter(|it| ![table::DATABASE, table::BODY].contains(it)) {
        each_row(view, &[table], |key, value| {
            sum.add(hasher.row(&key, &value));
            if table == table::BODY_RECORD {
                let (digest, body) =
                    (bodies::digest_in(&key)?, decode::<BodyRecord>(&key, &value)?);
                for row in 0..body.rows() {
                    sum.add(
                        hasher.body(&body.row_key(&digest, row), bodies::stored_bytes(&body, row)),
                    );
                }
            }
            Ok(())
        })?;
    }
    Ok(sum)
}

/// The tables of a mailbox, without the answers that it remembers.
fn own_tables() -> impl Iterator<Item = u8> {
    keys::OF_MAILBOXES.into_iter().filter(|table| *table < table::BODY)
}

/// The least mailbox behind `done` that any row names.
fn next_mailbox<V: MailboxView>(
    view: &V,
    done: Option<MailboxId>,
) -> Result<Option<MailboxId>, V::Error> {
    let mut next = None;
    for table in own_tables() {
        let first = || Bytes::copy_from_slice(&[table]);
        let from = done.map_or_else(first, |id| keys::end_of(&keys::of_mailbox(table, id)));
        if from[0] == table {
            let found = view.scan(&from, &[table + 1], 1)?.pop();
            next = next.into_iter().chain(found.and_then(|(key, _)| mailbox_in(&key))).min();
        }
    }
    Ok(next)
}

fn mailbox_in(key: &[u8]) -> Option<MailboxId> {
    key.get(1..)?.first_chunk().copied().map(MailboxId)
}

fn repair_mailbox<S: SalvageStore>(
    store: &S,
    id: MailboxId,
    now: Millis,
    uid_validity: &mut u32,
) -> Result<MailboxLoss, S::Error> {
    let record = read::<MailboxRecord, _>(store, &keys::mailbox(id))?;
    // Its rows are incomplete by design, and no command relies on them.
    if let Some(record) = record.filter(|record| record.is_arriving || record.is_going) {
        // The attempt that was bringing them must not finish, because it would not send the lost ones again.
        let move_id = if record.is_arriving { 0 } else { record.move_id };
        store.write(vec![put(keys::mailbox(id), &MailboxRecord { move_id, ..record })])?;
        return Ok(MailboxLoss::default());
    }
    // Only a mailbox that needs it is held in memory.
    let (mut checker, mut is_sound) = (Checker::new(id), true);
    for table in own_tables() {
        each_row(store, &keys::of_mailbox(table, id), |key, value| {
            is_sound = is_sound && checker.add(&key, &value).is_ok();
            Ok(())
        })?;
    }
    if is_sound && checker.finish().is_ok() {
        return Ok(MailboxLoss::default());
    }
    let mut old = BTreeMap::new();
    for table in own_tables() {
        each_row(store, &keys::of_mailbox(table, id), |key, value| {
            old.insert(key, value);
            Ok(())
        })?;
    }
    let (new, loss) = rebuild::rebuild(id, old.clone(), now, uid_validity);
    let gone = old.keys().filter(|key| !new.contains_key(*key));
    let mut writes: Vec<Write> = gone.map(|key| Write::Delete { key: key.clone() }).collect();
    let changed = new.into_iter().filter(|(key, value)| old.get(key) != Some(value));
    writes.extend(changed.map(|(key, value)| Write::Put { key, value }));
    store.write(writes)?;
    Ok(loss)
}

/// Writes the rows of the due table that a mailbox's own rows promise. A sweep skips those that nothing promises.
fn schedule<S: SalvageStore>(
    store: &S,
    id: MailboxId,
    mut record: MailboxRecord,
    now: Millis,
) -> Result<(), S::Error> {
    let mut due = Vec::from_iter(record.items_due_ms.map(|at| keys::due(at, &Due::Items(id))));
    due.extend(record.inbox_move.map(|_| keys::due(now.0, &Due::InboxMove(id))));
    each_row(store, &keys::of_mailbox(table::DEAD_FOLDER, id), |key, _| {
        due.push(keys::due(now.0, &Due::DeadFolder(id, keys::last_u32(&key))));
        Ok(())
    })?;
    if let Some(at) = record.removal_ms
        && store.get(&keys::due(at, &Due::Mailbox(id)))?.is_none()
    {
        let at = at.max(now.0 + GRACE_MS);
        record.removal_ms = Some(at);
        store.write(vec![put(keys::mailbox(id), &record)])?;
        due.push(keys::due(at, &Due::Mailbox(id)));
    }
    store.write(due.into_iter().map(|key| Write::Put { key, value: Bytes::new() }).collect())
}

/// A remembered answer may speak of a change that is lost, and would keep the log or a sender from repeating it.
fn forget_answers<S: SalvageStore>(store: &S) -> Result<(), S::Error> {
    each_row(store, &[table::REQUEST], |key, _| store.write(vec![Write::Delete { key }]))?;
    each_row(store, &[table::DELIVERY], |key, value| {
        let email = decode::<DeliveryRecord>(&key, &value)?.email;
        match mailbox_in(&key) {
            Some(id) if store.get(&keys::email(id, email))?.is_some() => Ok(()),
            _ => store.write(vec![Write::Delete { key }]),
        }
    })
}

fn each_row<V: MailboxView>(
    view: &V,
    prefix: &[u8],
    visit: impl FnMut(Bytes, Bytes) -> Result<(), V::Error>,
) -> Result<(), V::Error> {
    each_row_between(view, (prefix, &keys::end_of(prefix)), PAGE_ROWS, visit)
}

fn each_row_between<V: MailboxView>(
    view: &V,
    (from, to): (&[u8], &[u8]),
    page: usize,
    mut visit: impl FnMut(Bytes, Bytes) -> Result<(), V::Error>,
) -> Result<(), V::Error> {
    let mut next = Some(Bytes::copy_from_slice(from));
    while let Some(from) = next.filter(|from| &from[..] < to) {
        let rows: Vec<Row> = view.scan(&from, to, page)?;
        next = rows.get(page - 1).map(|(key, _)| keys::after(key));
        rows.into_iter().try_for_each(|(key, value)| visit(key, value))?;
    }
    Ok(())
}

fn read<R: Message + Default, V: MailboxView>(view: &V, key: &[u8]) -> Result<Option<R>, V::Error> {
    Ok(view.get(key)?.map(|value| decode(key, &value)).transpose()?)
}

fn put(key: Bytes, record: &impl Message) -> Write {
    Write::Put { key, value: record.encode_to_vec().into() }
}
