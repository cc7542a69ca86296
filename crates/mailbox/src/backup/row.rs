//! The checks that need only one row.

use alloc::boxed::Box;

use dag_types::MailboxId;

use super::{Damage, body_of_email, decode, mailbox_of};
use crate::keys::table;
use crate::limits;
use crate::records::{
    ChangeRecord, DeliveryRecord, EmailRecord, FolderName, FolderProfile, FolderRecord, GoneFolder,
    ItemRecord, KeywordTable, LostNumbers, MailboxRecord, Marker, MergedRecord, MessageRecord,
    RequestRecord, RightsTable, SubscribedName, ThreadKey,
};
use crate::response::Response;

/// The length of a key's table and mailbox.
pub(super) const PREFIX: usize = 17;

/// A decoded row, as far as other rows depend on it.
pub(super) enum Record {
    Mailbox(Box<MailboxRecord>),
    Folder(FolderRecord),
    DeadFolder(FolderRecord),
    Profile(FolderProfile),
    Message(MessageRecord),
    Email(Box<EmailRecord>),
    Change(ChangeRecord),
    Item(ItemRecord),
    ThreadKey(ThreadKey),
    Other,
}

/// Verifies that a row belongs to the mailbox, that its key has the form of its table, and that its value decodes.
/// `AdoptRows` trusts its rows: one that fails this check could stop every copy of the database.
pub fn check_row(mailbox: MailboxId, key: &[u8], value: &[u8]) -> Result<(), Damage> {
    read(mailbox, key, value).map(drop)
}

/// Verifies the length of a key, on which the functions that parse keys rely.
pub(super) fn check_key(key: &[u8]) -> Result<(), Damage> {
    if mailbox_of(key).is_none() {
        return Err(Damage::row(key, "this version has no such table for mailboxes"));
    }
    let rest = &key[PREFIX..];
    let is_text = |bytes: &[u8]| !bytes.is_empty() && core::str::from_utf8(bytes).is_ok();
    let is_valid = match key[0] {
        table::MAILBOX => rest.is_empty(),
        table::ADDRESS => is_text(rest),
        table::FOLDER_NAME => rest.get(4..).is_some_and(is_text),
        table::FOLDER
        | table::FOLDER_PROFILE
        | table::KEYWORDS
        | table::DEAD_FOLDER
        | table::SPECIAL_USE
        | table::RIGHTS => rest.len() == 4,
        table::MESSAGE | table::EMAIL | table::ITEM | table::LOST_NUMBERS => rest.len() == 8,
        table::GONE_FOLDER => rest.len() == 12,
        _ => rest.len() == 16,
    };
    if is_valid { Ok(()) } else { Err(Damage::row(key, "its key does not fit its table")) }
}

pub(super) fn read(mailbox: MailboxId, key: &[u8], value: &[u8]) -> Result<Record, Damage> {
    check_key(key)?;
    if mailbox_of(key) != Some(mailbox) {
        return Err(Damage::row(key, "it belongs to another mailbox"));
    }
    Ok(match key[0] {
        table::MAILBOX => Record::Mailbox(Box::new(decode(key, value)?)),
        table::FOLDER => Record::Folder(decode(key, value)?),
        table::DEAD_FOLDER => Record::DeadFolder(decode(key, value)?),
        table::FOLDER_PROFILE => Record::Profile(decode(key, value)?),
        table::MESSAGE => Record::Message(decode(key, value)?),
        table::EMAIL => Record::Email(Box::new(email(key, value)?)),
        table::CHANGE => Record::Change(decode(key, value)?),
        table::ITEM => Record::Item(decode(key, value)?),
        table::THREAD_KEY => Record::ThreadKey(decode(key, value)?),
        _ => other(key, value).map(|()| Record::Other)?,
    })
}

fn other(key: &[u8], value: &[u8]) -> Result<(), Damage> {
    match key[0] {
        table::FOLDER_NAME | table::SPECIAL_USE => decode::<FolderName>(key, value).map(drop),
        table::GONE_FOLDER => decode::<GoneFolder>(key, value).map(drop),
        table::RIGHTS => decode::<RightsTable>(key, value).map(drop),
        table::SUBSCRIBED_NAME => decode::<SubscribedName>(key, value).map(drop),
        table::LOST_NUMBERS => decode::<LostNumbers>(key, value).map(drop),
        table::MERGED => decode::<MergedRecord>(key, value).map(drop),
        table::DELIVERY => decode::<DeliveryRecord>(key, value).map(drop),
        table::KEYWORDS => {
            let keywords = decode::<KeywordTable>(key, value)?.names.len();
            let checked = limits::KEYWORDS_PER_FOLDER.check(keywords);
            checked.map_err(|_| Damage::row(key, "it has too many keywords"))
        }
        table::REQUEST => {
            let response = Response::decode_from(decode::<RequestRecord>(key, value)?.response);
            response.map(drop).map_err(|_| Damage::row(key, "its response cannot be decoded"))
        }
        _ => decode::<Marker>(key, value).map(drop),
    }
}

fn email(key: &[u8], value: &[u8]) -> Result<EmailRecord, Damage> {
    let email: EmailRecord = decode(key, value)?;
    let digest = body_of_email(key, &email)?;
    // An empty body is never staged, so nothing else compares it with its hash.
    if email.size == 0 && digest != *blake3::hash(&[]).as_bytes() {
        return Err(Damage::row(key, "its body is empty, but has the hash of another"));
    }
    Ok(email)
}
