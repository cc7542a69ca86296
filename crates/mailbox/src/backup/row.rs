//! The checks that need only one row.
#![deny(clippy::wildcard_enum_match_arm)]

use alloc::boxed::Box;
use alloc::string::ToString as _;

use dag_types::MailboxId;
use dag_types::kinds::Key;

use super::{Damage, body_of_email, decode, mailbox_of};
use crate::keys::{self, Table};
use crate::limits;
use crate::records::{
    ChangeRecord, EmailRecord, FolderProfile, FolderRecord, ItemRecord, KeywordTable,
    MailboxRecord, MessageRecord, OutboxRecord, RequestRecord, ThreadKey,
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
    Outgoing(Box<OutboxRecord>),
    Other,
}

/// Verifies that a row belongs to the mailbox, that its key has the form of its table, and that its value decodes.
/// `AdoptRows` trusts its rows: one that fails this check could stop every copy of the database.
pub fn check_row(mailbox: MailboxId, key: &[u8], value: &[u8]) -> Result<(), Damage> {
    read(mailbox, key, value).map(drop)
}

/// Verifies the length of a key, on which the functions that parse keys rely.
pub(super) fn check_key(key: &[u8]) -> Result<Table, Damage> {
    let Some(table) = keys::table_of(key).filter(|_| mailbox_of(key).is_some()) else {
        return Err(Damage::row(key, "this version has no such table for mailboxes"));
    };
    let rest = &key[PREFIX..];
    let is_text = |bytes: &[u8]| !bytes.is_empty() && core::str::from_utf8(bytes).is_ok();
    let is_valid = match table.declaration().key {
        Key::Mailbox(length) => rest.len() == length,
        Key::MailboxAndText(length) => rest.get(length..).is_some_and(is_text),
        Key::Shared => false,
    };
    if is_valid { Ok(table) } else { Err(Damage::row(key, "its key does not fit its table")) }
}

pub(super) fn read(mailbox: MailboxId, key: &[u8], value: &[u8]) -> Result<Record, Damage> {
    let table = check_key(key)?;
    if mailbox_of(key) != Some(mailbox) {
        return Err(Damage::row(key, "it belongs to another mailbox"));
    }
    let other = |checked: Result<(), &str>| {
        checked.map(|()| Record::Other).map_err(|why| Damage::row(key, why))
    };
    Ok(match table {
        Table::Mailbox => Record::Mailbox(Box::new(decode(key, value)?)),
        Table::Folder => Record::Folder(decode(key, value)?),
        Table::DeadFolder => Record::DeadFolder(decode(key, value)?),
        Table::FolderProfile => Record::Profile(decode(key, value)?),
        Table::Message => Record::Message(decode(key, value)?),
        Table::Email => Record::Email(Box::new(email(key, value)?)),
        Table::Change => Record::Change(decode(key, value)?),
        Table::Item => Record::Item(decode(key, value)?),
        Table::ThreadKey => Record::ThreadKey(decode(key, value)?),
        Table::Outbox => Record::Outgoing(Box::new(decode(key, value)?)),
        Table::Keywords => {
            let keywords = decode::<KeywordTable>(key, value)?.names.len();
            other(
                limits::KEYWORDS_PER_FOLDER.check(keywords).map_err(|_| "it has too many keywords"),
            )?
        }
        Table::Request => {
            let response = Response::decode_from(decode::<RequestRecord>(key, value)?.response);
            other(response.map(drop).map_err(|_| "its response cannot be decoded"))?
        }
        // No other row depends on the content of these, and none of them refers to a body.
        Table::Database
        | Table::Address
        | Table::FolderName
        | Table::BodyRecord
        | Table::GoneFolder
        | Table::SpecialUse
        | Table::Rights
        | Table::SubscribedName
        | Table::Thread
        | Table::LostNumbers
        | Table::Merged
        | Table::Property
        | Table::Script
        | Table::Mark
        | Table::Queue
        | Table::Shadow
        | Table::Body
        | Table::Delivery
        | Table::Due
        | Table::Trace => {
            table.check(value).map_err(|error| Damage::row(key, error.to_string()))?;
            Record::Other
        }
    })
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
