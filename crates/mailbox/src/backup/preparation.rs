//! Turns the saved rows of a mailbox into those that a restore sends to a database.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{LogId, MailboxId, Millis, Write};
use prost::Message as _;

use super::{Counters, Damage, RowSum, State, Summary, check, decode, page};
use crate::command::{Command, CreateMailbox};
use crate::digest::Digest;
use crate::keys::{self, table};
use crate::map_view::MapView;
use crate::records::{MailboxRecord, MailboxSettings, OutboxRecord, RightsTable};
use crate::response::Outcome;
use crate::view::Row;
use crate::{lost_numbers, rights};

/// How far the counters of a restore jump. Record the result in the repository before using it.
///
/// `earlier` is the greatest distance of the earlier restores whose results may be missing from the repository, or 0
/// if there are none. Clients may know numbers from those restores, so this one jumps further.
pub fn jump_distance(earlier: u32, random: u32) -> u32 {
    lost_numbers::distance_of_restore(earlier, random)
}

/// How the rows of one mailbox are restored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preparation {
    /// The highest counters that the repository records for the mailbox, at any point.
    pub highest: Counters,
    /// The result of [`jump_distance`].
    pub distance: u32,
    /// The time of the restore point, in milliseconds since 1970.
    pub point_ms: u64,
    /// The time of the restore. A lost folder's UIDVALIDITY may be as high as the second of its creation.
    pub now_ms: u64,
    /// Whether the mailbox is on litigation hold at the repository's latest point.
    pub is_held: bool,
    /// Its rows at its last trusted point, if it has changed by then. Their rights limit the restored ones.
    pub later_rights: Option<BTreeMap<Bytes, Bytes>>,
}

/// A mailbox that is ready for `RestoreService`.
#[derive(Debug, Clone, PartialEq)]
pub struct Prepared {
    /// The mailbox's own record, encoded.
    pub record: Bytes,
    /// All other rows, in the order of their keys.
    pub rows: Vec<Row>,
    /// The [`RowSum`] of the record and the rows.
    pub digest: Digest,
    /// The database must assign only greater UIDVALIDITYs from now on.
    pub last_uid_validity: u32,
    /// Whether the mailbox must be deleted again after its adoption. A hold prevents that: a mailbox that was deleted
    /// at the restore point and is on hold at the latest point comes back live.
    pub is_deleted: bool,
    /// The mailbox as it was saved. Compare its digest with the one in the repository.
    pub saved: Summary,
}

/// Checks the saved rows of a mailbox, which must be in the order of their keys, and prepares them for a restore.
///
/// The counters jump from the highest values ever recorded. The new row of lost numbers starts at the restored values,
/// so a client that knows any later change has to synchronise again. What the record says about moves and its own
/// removal is reset, because it refers to another directory and another due table.
pub fn prepare(id: MailboxId, mut rows: Vec<Row>, how: &Preparation) -> Result<Prepared, Damage> {
    let saved = check(id, rows.iter().map(|(key, value)| (key, value)))?;
    let mut highest = how.highest.clone();
    highest.raise(&saved.counters);

    rows = rows.into_iter().map(restored).collect();
    if let Some(later) = &how.later_rights {
        limit_rights(&mut rows, later)?;
    }
    let mut jumping = MapView::default();
    let jumps = |(key, _): &mut Row| matches!(key[0], table::MAILBOX | table::FOLDER);
    jumping
        .write(rows.extract_if(.., jumps).map(|(key, value)| Write::Put { key, value }).collect());
    let point = Millis(how.point_ms);
    jumping.write(lost_numbers::jump_restored(&jumping, id, (&highest, how.distance), point)?);
    let mut jumped = page(&jumping, id, &[], usize::MAX)?;
    let (key, record) = jumped.remove(0);
    let record = reset(decode(&key, &record)?, how.is_held);
    // The counters cannot advance if they are exhausted, and the row of lost numbers may then exist already.
    rows.retain(|(key, _)| key[0] != table::LOST_NUMBERS || !jumping.rows().contains_key(key));
    rows.append(&mut jumped);
    rows.sort_by(|(one, _), (other, _)| one.cmp(other));

    let is_deleted = saved.state == State::Deleted && !record.settings().litigation_hold;
    let record = Bytes::from(record.encode_to_vec());
    let mut sum = RowSum::of(rows.iter().map(|(key, value)| (key, value)));
    sum.add(&key, &record);
    let renewed = crate::query::get_database(&jumping)?.last_uid_validity;
    let last_uid_validity = last_uid_validity(&highest, how).max(renewed);
    Ok(Prepared { record, rows, digest: sum.digest(), last_uid_validity, is_deleted, saved })
}

/// A checked row as a restore sends it. What waited in the outbox is marked, so that it is not sent a second time.
pub fn restored((key, value): Row) -> Row {
    let row = (key[0] == table::OUTBOX).then(|| OutboxRecord::decode(value.clone()).ok()).flatten();
    (key, row.map_or(value, |row| OutboxRecord { is_restored: true, ..row }.encode_to_vec().into()))
}

/// A folder without a later row is private by then, or has been deleted after a withdrawal that is no longer known.
fn limit_rights(rows: &mut Vec<Row>, later: &BTreeMap<Bytes, Bytes>) -> Result<(), Damage> {
    for (key, value) in rows.iter_mut().filter(|(key, _)| key[0] == table::RIGHTS) {
        let saved: RightsTable = decode(key, value)?;
        let limit = decode(key, later.get(key).map_or(&[], |it| it))?;
        *value = rights::limited_to(&saved, &limit).encode_to_vec().into();
    }
    rows.retain(|(key, value)| key[0] != table::RIGHTS || !value.is_empty());
    Ok(())
}

fn last_uid_validity(highest: &Counters, how: &Preparation) -> u32 {
    let now = Millis(how.now_ms.max(how.point_ms));
    lost_numbers::uid_validity_of_restore(highest.uid_validity, how.distance, now)
}

fn reset(mut record: MailboxRecord, is_held: bool) -> MailboxRecord {
    if is_held && !record.settings().litigation_hold {
        record.settings = Some(MailboxSettings { litigation_hold: true, ..record.settings() });
        record.settings_modseq = record.highest_modseq;
        record.items_due_ms = None;
    }
    MailboxRecord {
        deleted_ms: None,
        removal_ms: None,
        moving_to: 0,
        move_id: 0,
        sealed_by: 0,
        last_step: 0,
        from_backup: true,
        ..record
    }
}

/// An empty mailbox, for one that the directory lists but whose rows were never saved. Its INBOX has a new
/// UIDVALIDITY, so clients discard what they know of it.
pub fn empty(
    id: MailboxId,
    addresses: Vec<String>,
    settings: Option<MailboxSettings>,
    how: &Preparation,
) -> Result<Prepared, Damage> {
    let mut view = MapView::default();
    let last_uid_validity = last_uid_validity(&how.highest, how);
    let database = crate::records::DatabaseRecord { last_uid_validity, ..Default::default() };
    let value = database.encode_to_vec().into();
    view.write(alloc::vec![Write::Put { key: keys::database(), value }]);
    let create = CreateMailbox { settings, ..CreateMailbox::new(id, addresses) };
    let command = Command::new("restore", Millis(how.now_ms), create.into());
    let applied = crate::apply(&view, LogId::default(), &command)?;
    if !matches!(applied.response.outcome, Some(Outcome::MailboxCreated(_))) {
        return Err(Damage::Structure("the id, addresses or settings of the mailbox are invalid"));
    }
    view.write(applied.writes);
    let mut rows = page(&view, id, &[], usize::MAX)?;
    rows.retain(|(key, _)| key[0] != table::REQUEST);
    // The new UIDVALIDITY has jumped already.
    let mut prepared = prepare(id, rows, how)?;
    prepared.last_uid_validity = prepared.saved.counters.uid_validity;
    Ok(prepared)
}
