//! Where everything stands: ordered byte keys, the first byte names the table.
//!
//! [`table`] declares the tables with their keys and records.
//!
//! Numbers are big-endian, so rows lie in the order of their numbers. A folder's counters and its
//! name are two rows, because the counters change with every message and the name hardly ever. A
//! message (a placement: one UID in one folder, its flags) and an email (the content, once, however
//! many folders hold it) are two rows, because flags are scanned and contents are not.
//!
//! A folder that was deleted leaves the tables of live folders at once; its counters wait among the
//! dead ones until sweeps have removed its messages.

use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use crate::properties::{Property, UNNAMED};

pub mod table;

pub use table::Table;

/// Tables whose keys begin with a mailbox: all that is its own.
pub const OF_MAILBOXES: [u8; Table::OF_MAILBOXES.len()] = Table::OF_MAILBOXES;

/// BLAKE3 of a body.
pub type BodyDigest = [u8; 32];
/// The first 16 bytes of BLAKE3 of a client's id: keys stay short, whatever the client chose.
pub type IdHash = [u8; 16];
/// The random ID of a queue or a shadow.
pub type SpoolId = [u8; 16];

/// Hashes an id that a client chose.
pub fn hash_id(id: &str) -> IdHash {
    first_half(blake3::hash(id.as_bytes()).as_bytes())
}

pub(crate) fn first_half(hash: &[u8; 32]) -> [u8; 16] {
    core::array::from_fn(|at| hash[at])
}

/// The key of a row. Only a declared table can have one.
fn key<const N: usize>(table: Table, parts: [&[u8]; N]) -> Bytes {
    prefix(table as u8, parts)
}

/// The parts of a key in one allocation of exactly its size, which `Bytes` then takes over as is.
fn prefix<const N: usize>(table: u8, parts: [&[u8]; N]) -> Bytes {
    let length = 1 + parts.iter().map(|part| part.len()).sum::<usize>();
    let mut key = Vec::with_capacity(length);
    key.push(table);
    for part in parts {
        key.extend_from_slice(part);
    }
    Bytes::from(key)
}

/// The table of a key, unless only a later version has it.
pub fn table_of(key: &[u8]) -> Option<Table> {
    Table::of(*key.first()?)
}

/// The database's counters and digest.
pub fn database() -> Bytes {
    Bytes::from_static(&[table::DATABASE])
}

/// A mailbox's counters.
pub fn mailbox(mailbox: MailboxId) -> Bytes {
    key(Table::Mailbox, [&mailbox.0])
}

/// One address of a mailbox; `address` in lower case.
pub fn address(mailbox: MailboxId, address: &str) -> Bytes {
    key(Table::Address, [&mailbox.0, address.as_bytes()])
}

/// A folder's counters.
pub fn folder(mailbox: MailboxId, folder: u32) -> Bytes {
    key(Table::Folder, [&mailbox.0, &folder.to_be_bytes()])
}

/// A folder's name and parent.
pub fn folder_profile(mailbox: MailboxId, folder: u32) -> Bytes {
    key(Table::FolderProfile, [&mailbox.0, &folder.to_be_bytes()])
}

/// The folder that has this name below this parent.
pub fn folder_name(mailbox: MailboxId, parent: u32, name: &str) -> Bytes {
    key(Table::FolderName, [&mailbox.0, &parent.to_be_bytes(), name.as_bytes()])
}

/// A folder's keywords.
pub fn keywords(mailbox: MailboxId, folder: u32) -> Bytes {
    key(Table::Keywords, [&mailbox.0, &folder.to_be_bytes()])
}

/// A message in its folder.
pub fn message(mailbox: MailboxId, folder: u32, uid: u32) -> Bytes {
    key(Table::Message, [&mailbox.0, &folder.to_be_bytes(), &uid.to_be_bytes()])
}

/// A message's content record.
pub fn email(mailbox: MailboxId, email: u64) -> Bytes {
    key(Table::Email, [&mailbox.0, &email.to_be_bytes()])
}

/// A message's place in the change feed.
pub fn change(mailbox: MailboxId, folder: u32, modseq: u64, uid: u32) -> Bytes {
    let (folder, modseq, uid) = (folder.to_be_bytes(), modseq.to_be_bytes(), uid.to_be_bytes());
    key(Table::Change, [&mailbox.0, &folder, &modseq, &uid])
}

/// Size and references of a body.
pub fn body_record(digest: &BodyDigest) -> Bytes {
    key(Table::BodyRecord, [digest])
}

/// An expunged message that can be restored.
pub fn item(mailbox: MailboxId, item: u64) -> Bytes {
    key(Table::Item, [&mailbox.0, &item.to_be_bytes()])
}

/// That a folder was deleted.
pub fn gone_folder(mailbox: MailboxId, modseq: u64, folder: u32) -> Bytes {
    key(Table::GoneFolder, [&mailbox.0, &modseq.to_be_bytes(), &folder.to_be_bytes()])
}

/// The counters of a deleted folder.
pub fn dead_folder(mailbox: MailboxId, folder: u32) -> Bytes {
    key(Table::DeadFolder, [&mailbox.0, &folder.to_be_bytes()])
}

/// The folder that has a special use.
pub fn special_use(mailbox: MailboxId, special_use: u32) -> Bytes {
    key(Table::SpecialUse, [&mailbox.0, &special_use.to_be_bytes()])
}

/// Rights on a folder.
pub fn rights(mailbox: MailboxId, folder: u32) -> Bytes {
    key(Table::Rights, [&mailbox.0, &folder.to_be_bytes()])
}

/// A subscribed name that is no folder.
pub fn subscribed_name(mailbox: MailboxId, path: &str) -> Bytes {
    subscribed_name_by_hash(mailbox, &hash_id(path))
}

pub(crate) fn subscribed_name_by_hash(mailbox: MailboxId, hash: &IdHash) -> Bytes {
    key(Table::SubscribedName, [&mailbox.0, hash])
}

/// A property of a folder, or of the mailbox if `folder` is 0.
pub(crate) fn property(mailbox: MailboxId, folder: u32, kind: Property, name: &IdHash) -> Bytes {
    key(Table::Property, [&mailbox.0, &folder.to_be_bytes(), &[kind as u8], name])
}

/// The kind of a property's key and the hash of its name, unless only a later version has that kind.
pub fn parse_property(key: &[u8]) -> Option<(Property, IdHash)> {
    let (rest, name) = key.strip_prefix(&[table::PROPERTY])?.split_last_chunk()?;
    Some((Property::of(*rest.last()?)?, *name))
}

/// A Sieve script.
pub fn script(mailbox: MailboxId, name: &str) -> Bytes {
    script_by_hash(mailbox, &hash_id(name))
}

/// The name of the active script. It comes before all scripts.
pub fn active_script(mailbox: MailboxId) -> Bytes {
    script_by_hash(mailbox, &UNNAMED)
}

pub(crate) fn script_by_hash(mailbox: MailboxId, hash: &IdHash) -> Bytes {
    key(Table::Script, [&mailbox.0, hash])
}

/// A row of the outbox.
pub fn outgoing(mailbox: MailboxId, id: &IdHash) -> Bytes {
    key(Table::Outbox, [&mailbox.0, id])
}

/// The queue of a mail server.
pub fn queue(queue: &SpoolId) -> Bytes {
    key(Table::Queue, [queue])
}

/// The start of the keys of a queue's shadows, or of its ceded entries.
pub(crate) fn shadows(queue: &SpoolId, is_ceded: bool) -> Bytes {
    key(Table::Shadow, [queue, &[is_ceded.into()]])
}

/// A shadow, or the entry that a queue has ceded with it.
pub fn shadow(queue: &SpoolId, is_ceded: bool, shadow: &SpoolId) -> Bytes {
    key(Table::Shadow, [queue, &[is_ceded.into()], shadow])
}

/// A mark that a script has set.
pub fn mark(mailbox: MailboxId, id: &IdHash) -> Bytes {
    key(Table::Mark, [&mailbox.0, id])
}

/// Which thread a thread key belongs to.
pub fn thread_key(mailbox: MailboxId, thread_key: &IdHash) -> Bytes {
    key(Table::ThreadKey, [&mailbox.0, thread_key])
}

/// An email of a thread.
pub fn thread(mailbox: MailboxId, thread: u64, email: u64) -> Bytes {
    key(Table::Thread, [&mailbox.0, &thread.to_be_bytes(), &email.to_be_bytes()])
}

/// Mod-sequences below `end` that a loss took back.
pub fn lost_numbers(mailbox: MailboxId, end: u64) -> Bytes {
    key(Table::LostNumbers, [&mailbox.0, &end.to_be_bytes()])
}

/// What became of a folder or an email of an old copy, which these parts name.
pub(crate) fn merged(mailbox: MailboxId, parts: &[&[u8]]) -> Bytes {
    key(Table::Merged, [&mailbox.0, &first_half(blake3::hash(&parts.concat()).as_bytes())])
}

/// When an appended email that a merge stored was first received, as the `id` of a `MergedRecord`.
pub fn first_received(mailbox: MailboxId, email: u64) -> Bytes {
    merged(mailbox, &[b"first received", &email.to_be_bytes()])
}

/// A chunk of a body. A body that came with its message is one chunk, number 0; a staged one is as
/// many as [`body_chunks`](crate::records::body_chunks) says.
pub fn body(digest: &BodyDigest, chunk: u32) -> Bytes {
    key(Table::Body, [digest, &chunk.to_be_bytes()])
}

/// The same chunk in either form. The compressed one has a key of its own, so that no row changes its form.
pub fn body_in_form(digest: &BodyDigest, chunk: u32, is_compressed: bool) -> Bytes {
    body(digest, chunk | u32::from(is_compressed) << 31)
}

/// The body to which a row belongs; none for a key of another table.
pub fn body_of(key: &[u8]) -> Option<BodyDigest> {
    key.strip_prefix(&[table::BODY])?.first_chunk().copied()
}

/// What a request id was answered.
pub fn request(mailbox: MailboxId, id: &IdHash) -> Bytes {
    key(Table::Request, [&mailbox.0, id])
}

/// Where a delivery id was stored.
pub fn delivery(mailbox: MailboxId, id: &IdHash) -> Bytes {
    key(Table::Delivery, [&mailbox.0, id])
}

/// What one command did to messages: its stamp, and its place in the log.
pub fn trace(stamp_ms: u64, log_index: u64, log_part: u32) -> Bytes {
    let part: &[u8] = if log_part == 0 { &[] } else { &log_part.to_be_bytes() };
    key(Table::Trace, [&stamp_ms.to_be_bytes(), &log_index.to_be_bytes(), part])
}

/// Stamp, log index and part of a key made by [`trace`].
pub fn parse_trace(key: &[u8]) -> Option<(u64, u64, u32)> {
    let (stamp, rest) = key.strip_prefix(&[table::TRACE])?.split_first_chunk::<8>()?;
    let (index, part) = rest.split_first_chunk::<8>()?;
    let part = if part.is_empty() { 0 } else { u32::from_be_bytes(part.try_into().ok()?) };
    Some((u64::from_be_bytes(*stamp), u64::from_be_bytes(*index), part))
}

/// Something that a sweep removes when its time is over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// A row of the request table.
    Request(MailboxId, IdHash),
    /// A row of the delivery table.
    Delivery(MailboxId, IdHash),
    /// A body without references.
    Body(BodyDigest),
    /// That messages of a folder vanished at a mod-sequence.
    Vanished(MailboxId, u32, u64),
    /// The oldest recoverable items of a mailbox.
    Items(MailboxId),
    /// The rows of a deleted folder.
    DeadFolder(MailboxId, u32),
    /// That a folder was deleted at a mod-sequence.
    GoneFolder(MailboxId, u64, u32),
    /// The rest of a large INBOX that was renamed.
    InboxMove(MailboxId),
    /// The trace of one hour, counted since 1970.
    Trace(u64),
    /// All rows of a deleted mailbox.
    Mailbox(MailboxId),
    /// A row of the table of marks.
    Mark(MailboxId, IdHash),
}

const DUE_REQUEST: u8 = 1;
const DUE_DELIVERY: u8 = 2;
const DUE_BODY: u8 = 3;
const DUE_VANISHED: u8 = 4;
const DUE_ITEMS: u8 = 5;
const DUE_DEAD_FOLDER: u8 = 6;
const DUE_GONE_FOLDER: u8 = 7;
const DUE_INBOX_MOVE: u8 = 8;
const DUE_TRACE: u8 = 9;
const DUE_MAILBOX: u8 = 10;
const DUE_MARK: u8 = 11;

/// The entry of `what` in the order of expiry.
pub fn due(due_ms: u64, what: &Due) -> Bytes {
    let time = due_ms.to_be_bytes();
    match what {
        Due::Request(mailbox, id) => key(Table::Due, [&time, &[DUE_REQUEST], &mailbox.0, id]),
        Due::Delivery(mailbox, id) => key(Table::Due, [&time, &[DUE_DELIVERY], &mailbox.0, id]),
        Due::Mark(mailbox, id) => key(Table::Due, [&time, &[DUE_MARK], &mailbox.0, id]),
        Due::Body(digest) => key(Table::Due, [&time, &[DUE_BODY], digest]),
        Due::Vanished(mailbox, folder, modseq) => {
            let numbers = [folder.to_be_bytes().as_slice(), &modseq.to_be_bytes()].concat();
            key(Table::Due, [&time, &[DUE_VANISHED], &mailbox.0, &numbers])
        }
        Due::Items(mailbox) => key(Table::Due, [&time, &[DUE_ITEMS], &mailbox.0]),
        Due::DeadFolder(mailbox, folder) => {
            key(Table::Due, [&time, &[DUE_DEAD_FOLDER], &mailbox.0, &folder.to_be_bytes()])
        }
        Due::GoneFolder(mailbox, modseq, folder) => {
            let numbers = [modseq.to_be_bytes().as_slice(), &folder.to_be_bytes()].concat();
            key(Table::Due, [&time, &[DUE_GONE_FOLDER], &mailbox.0, &numbers])
        }
        Due::InboxMove(mailbox) => key(Table::Due, [&time, &[DUE_INBOX_MOVE], &mailbox.0]),
        Due::Trace(hour) => key(Table::Due, [&time, &[DUE_TRACE], &hour.to_be_bytes()]),
        Due::Mailbox(mailbox) => key(Table::Due, [&time, &[DUE_MAILBOX], &mailbox.0]),
    }
}

/// The end of everything that is due up to this time, that time included.
pub fn due_after(until_ms: u64) -> Bytes {
    end_of(&key(Table::Due, [&until_ms.to_be_bytes()]))
}

/// Reads back a key made by [`due`].
pub fn parse_due(key: &[u8]) -> Option<(u64, Due)> {
    let (time, rest) = key.strip_prefix(&[table::DUE])?.split_first_chunk::<8>()?;
    let (kind, rest) = rest.split_first()?;
    let what = match *kind {
        DUE_REQUEST => parse_scoped(rest).map(|(mailbox, id)| Due::Request(mailbox, id))?,
        DUE_DELIVERY => parse_scoped(rest).map(|(mailbox, id)| Due::Delivery(mailbox, id))?,
        DUE_MARK => parse_scoped(rest).map(|(mailbox, id)| Due::Mark(mailbox, id))?,
        DUE_BODY => Due::Body(rest.try_into().ok()?),
        DUE_TRACE => Due::Trace(u64::from_be_bytes(rest.try_into().ok()?)),
        kind => parse_due_of_mailbox(kind, rest)?,
    };
    Some((u64::from_be_bytes(*time), what))
}

fn parse_due_of_mailbox(kind: u8, rest: &[u8]) -> Option<Due> {
    let (mailbox, rest) = rest.split_first_chunk::<16>()?;
    let mailbox = MailboxId(*mailbox);
    let what = match kind {
        DUE_VANISHED => {
            let (folder, modseq) = rest.split_first_chunk::<4>()?;
            let modseq = u64::from_be_bytes(modseq.try_into().ok()?);
            Due::Vanished(mailbox, u32::from_be_bytes(*folder), modseq)
        }
        DUE_DEAD_FOLDER => Due::DeadFolder(mailbox, u32::from_be_bytes(rest.try_into().ok()?)),
        DUE_GONE_FOLDER => {
            let (modseq, folder) = rest.split_first_chunk::<8>()?;
            let folder = u32::from_be_bytes(folder.try_into().ok()?);
            Due::GoneFolder(mailbox, u64::from_be_bytes(*modseq), folder)
        }
        DUE_ITEMS if rest.is_empty() => Due::Items(mailbox),
        DUE_INBOX_MOVE if rest.is_empty() => Due::InboxMove(mailbox),
        DUE_MAILBOX if rest.is_empty() => Due::Mailbox(mailbox),
        _ => return None,
    };
    Some(what)
}

fn parse_scoped(rest: &[u8]) -> Option<(MailboxId, IdHash)> {
    let (mailbox, id) = rest.split_first_chunk::<16>()?;
    Some((MailboxId(*mailbox), id.try_into().ok()?))
}

/// Reads the last four bytes of a key: a folder or a UID.
pub(crate) fn last_u32(key: &[u8]) -> u32 {
    u32::from_be_bytes(*key.last_chunk().expect("a key that ends with a number is long enough"))
}

/// Reads the last eight bytes of a key: an item or an email.
pub(crate) fn last_u64(key: &[u8]) -> u64 {
    u64::from_be_bytes(*key.last_chunk().expect("a key that ends with a number is long enough"))
}

/// Mod-sequence and folder of a key made by [`gone_folder`].
pub(crate) fn parse_gone_folder(key: &[u8]) -> (u64, u32) {
    parse_change(key)
}

/// Mod-sequence and UID of a key made by [`change`].
pub(crate) fn parse_change(key: &[u8]) -> (u64, u32) {
    let modseq = key.len() - 12;
    let bytes = key[modseq..].first_chunk().expect("twelve bytes are left");
    (u64::from_be_bytes(*bytes), last_u32(key))
}

/// The smallest key greater than `key`: where a scan goes on.
pub(crate) fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    Bytes::from(next)
}

/// The smallest key greater than all that begin with `prefix`: where a scan ends.
///
/// A table's byte is never 0xff, so there is always a byte to count up.
pub(crate) fn end_of(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while end.last() == Some(&0xff) {
        end.pop();
    }
    *end.last_mut().expect("a prefix begins with a table's byte") += 1;
    Bytes::from(end)
}

/// All rows of a table that belong to a mailbox.
pub(crate) fn of_mailbox(table: u8, mailbox: MailboxId) -> Bytes {
    prefix(table, [&mailbox.0])
}

/// All rows of a table that belong to a folder.
pub(crate) fn of_folder(table: u8, mailbox: MailboxId, folder: u32) -> Bytes {
    prefix(table, [&mailbox.0, &folder.to_be_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANNA: MailboxId = MailboxId([0xff; 16]);

    #[test]
    fn keys_lie_in_the_order_of_their_numbers() {
        assert!(message(ANNA, 1, 255) < message(ANNA, 1, 256));
        assert!(change(ANNA, 1, 9, u32::MAX) < change(ANNA, 1, 10, 1));
        assert!(due(1, &Due::Body([0xff; 32])) < due(2, &Due::Body([0; 32])));
    }

    #[test]
    fn the_end_of_a_prefix_is_beyond_all_its_keys_even_when_it_ends_with_ff() {
        let end = end_of(&of_mailbox(table::FOLDER, ANNA));
        assert!(folder(ANNA, u32::MAX) < end);
        assert!(end <= Bytes::from_static(&[table::FOLDER + 1]));
    }

    #[test]
    fn a_due_key_reads_back_what_it_was_made_of() {
        for what in [
            Due::Request(ANNA, [1; 16]),
            Due::Delivery(MailboxId([2; 16]), [3; 16]),
            Due::Body([4; 32]),
            Due::Vanished(ANNA, 5, 6),
            Due::Items(ANNA),
            Due::DeadFolder(ANNA, 7),
            Due::GoneFolder(ANNA, 8, 9),
            Due::InboxMove(ANNA),
            Due::Trace(10),
            Due::Mailbox(ANNA),
        ] {
            assert_eq!(parse_due(&due(77, &what)), Some((77, what)));
        }
    }

    #[test]
    fn a_due_key_of_an_unknown_kind_is_not_read() {
        assert_eq!(parse_due(&key(Table::Due, [&[0; 8], &[12], &[0; 32]])), None);
        assert_eq!(parse_due(&key(Table::Due, [&[0; 8], &[DUE_BODY], &[0; 31]])), None);
        for kind in DUE_VANISHED..=DUE_MAILBOX {
            assert_eq!(parse_due(&key(Table::Due, [&[0; 8], &[kind], &[0; 15]])), None);
            assert_eq!(parse_due(&key(Table::Due, [&[0; 8], &[kind], &[0; 29]])), None);
        }
    }

    #[test]
    fn tables_stand_in_the_ranges_that_the_store_expects() {
        assert!(table::ALL.is_sorted());
        for table in table::ALL {
            assert!((0x10..0xff).contains(&table));
            let large_or_expiring = table >= 0x80;
            assert_eq!(
                large_or_expiring,
                [
                    table::BODY,
                    table::REQUEST,
                    table::DELIVERY,
                    table::DUE,
                    table::TRACE,
                    table::MARK
                ]
                .contains(&table)
            );
        }
    }
}
