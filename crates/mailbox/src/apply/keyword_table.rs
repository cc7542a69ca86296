//! Adds keywords to a folder's table, and frees those that no message has when the table is full.

use alloc::string::String;
use alloc::vec::Vec;

use dag_types::MailboxId;

use crate::command::KEYWORDS_ARE_KEPT;
use crate::keys;
use crate::records::{KeywordTable, MessageRecord};
use crate::transaction::{Stop, Transaction, decode, fault};
use crate::view::MailboxView;

/// Rows read at a time.
const ROWS_PER_SCAN: usize = 1_024;

/// The bits of keywords that a message gets; new ones are written to the folder's table.
pub(super) fn keyword_bits<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox_id: MailboxId,
    folder_id: u32,
    keywords: Vec<String>,
) -> Result<u128, Stop<V::Error>> {
    make_room(transaction, mailbox_id, folder_id, &keywords)?;
    add_keywords(transaction, mailbox_id, folder_id, keywords)
}

/// The same without freeing anything, so that the bits from earlier calls stay valid although no message has
/// them yet.
pub(super) fn add_keywords<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox_id: MailboxId,
    folder_id: u32,
    keywords: Vec<String>,
) -> Result<u128, Stop<V::Error>> {
    if keywords.is_empty() {
        return Ok(0);
    }
    let key = keys::keywords(mailbox_id, folder_id);
    let stored = transaction.get::<KeywordTable>(&key)?;
    let mut table = stored.clone().unwrap_or_default();
    let bits = table.bits(keywords)?;
    match stored {
        None => transaction.insert(key, &table),
        Some(stored) if stored != table => transaction.update(&key, &table),
        Some(_) => {}
    }
    Ok(bits)
}

/// If these keywords do not fit, frees all others that no message has. This reads the flags of the whole folder,
/// and freeing all of them at once keeps it rare.
pub(super) fn make_room<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    mailbox_id: MailboxId,
    folder_id: u32,
    keywords: &[String],
) -> Result<(), Stop<V::Error>> {
    if keywords.is_empty() || transaction.version < KEYWORDS_ARE_KEPT {
        return Ok(());
    }
    let key = keys::keywords(mailbox_id, folder_id);
    let table = transaction.get::<KeywordTable>(&key)?;
    let Some(mut table) = table.filter(|table| !table.has_room_for(keywords)) else {
        return Ok(());
    };
    table.retain(table.known_bits(keywords) | in_use(transaction, mailbox_id, folder_id)?);
    transaction.update(&key, &table);
    Ok(())
}

/// The bits that a message had before this command, or was given by it.
fn in_use<V: MailboxView>(
    transaction: &Transaction<'_, V>,
    mailbox_id: MailboxId,
    folder_id: u32,
) -> Result<u128, Stop<V::Error>> {
    let mut from = keys::message(mailbox_id, folder_id, 0);
    let to = keys::after(&keys::message(mailbox_id, folder_id, u32::MAX));
    let written = transaction.written::<MessageRecord>(&from, &to)?;
    let mut bits = written.iter().fold(0, |bits, message| bits | message.keywords());
    while bits != u128::MAX {
        // The transaction would keep every row that it reads.
        let rows = transaction.before().scan(&from, &to, ROWS_PER_SCAN).map_err(Stop::Fault)?;
        let Some((last, _)) = rows.last() else { break };
        from = keys::after(last);
        for (key, value) in &rows {
            bits |= decode::<MessageRecord>(key, value).map_err(fault)?.keywords();
        }
    }
    Ok(bits)
}
