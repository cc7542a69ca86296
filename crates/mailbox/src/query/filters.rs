//! Scripts, marks and the outbox.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::MailboxId;

use super::{Page, read};
use crate::backup::mailbox_of;
use crate::keys::{self, IdHash, table};
use crate::records::{MailboxRecord, MarkRecord, OutboxRecord, ScriptRecord};
use crate::transaction::decode;
use crate::view::{Fault, MailboxView};

/// All scripts of a mailbox, by their names.
pub fn list_scripts<V: MailboxView>(
    view: &V,
    id: MailboxId,
) -> Result<Vec<ScriptRecord>, V::Error> {
    let from = keys::after(&keys::active_script(id));
    let rows = view.scan(&from, &keys::end_of(&keys::of_mailbox(table::SCRIPT, id)), 1_000)?;
    let scripts = rows.iter().map(|(key, value)| decode::<ScriptRecord>(key, value));
    let mut scripts = scripts.collect::<Result<Vec<_>, _>>()?;
    scripts.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(scripts)
}

/// The text of a script.
pub fn get_script<V: MailboxView>(
    view: &V,
    id: MailboxId,
    name: &str,
) -> Result<Option<String>, V::Error> {
    Ok(read::<ScriptRecord, V>(view, &keys::script(id, name))?.map(|it| it.text))
}

/// The name of the script that filters a mailbox's mail.
pub fn active_script<V: MailboxView>(view: &V, id: MailboxId) -> Result<Option<String>, V::Error> {
    Ok(read::<ScriptRecord, V>(view, &keys::active_script(id))?.map(|it| it.name))
}

/// Whether a mark is set and has not expired.
pub fn has_mark<V: MailboxView>(
    view: &V,
    id: MailboxId,
    mark: &IdHash,
    now_ms: u64,
) -> Result<bool, V::Error> {
    Ok(read::<MarkRecord, V>(view, &keys::mark(id, mark))?.is_some_and(|it| it.until_ms > now_ms))
}

/// A row of the outbox with its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    /// Whose.
    pub mailbox: MailboxId,
    /// Unique in the mailbox.
    pub id: IdHash,
    /// What.
    pub record: OutboxRecord,
}

/// A page of the outbox of one mailbox, or of all. Mailboxes that are deleted or moving are left out.
pub fn list_outgoing<V: MailboxView>(
    view: &V,
    mailbox: Option<MailboxId>,
    after: Option<Bytes>,
) -> Result<Page<Outgoing, Bytes>, V::Error> {
    const ROWS: usize = 64;
    let all = mailbox
        .map_or(Bytes::from_static(&[table::OUTBOX]), |id| keys::of_mailbox(table::OUTBOX, id));
    let rows =
        view.scan(&after.map_or(all.clone(), |key| keys::after(&key)), &keys::end_of(&all), ROWS)?;
    let mut items = Vec::new();
    for rows in rows.chunk_by(|(one, _), (other, _)| mailbox_of(one) == mailbox_of(other)) {
        let damaged = |key| Fault::damaged(key, "its key is not one of the outbox");
        let mailbox = mailbox_of(&rows[0].0).ok_or_else(|| damaged(&rows[0].0))?;
        let record = read::<MailboxRecord, V>(view, &keys::mailbox(mailbox))?;
        if record.is_none_or(|it| it.deleted_ms.is_some() || it.moving_to != 0) {
            continue;
        }
        for (key, value) in rows {
            let id = *key.last_chunk().ok_or_else(|| damaged(key))?;
            items.push(Outgoing { mailbox, id, record: decode(key, value)? });
        }
    }
    Ok(Page { items, next: rows.last().filter(|_| rows.len() == ROWS).map(|(key, _)| key.clone()) })
}
