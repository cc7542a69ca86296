//! The messages that have been in Junk or Trash for too long.

use alloc::vec::Vec;

use dag_types::{MailboxId, Millis};

use super::{Page, list_mailboxes, read};
use crate::command::{Expunge, id_bytes};
use crate::records::{FolderName, FolderRecord, MessageRecord};
use crate::transaction::decode;
use crate::view::MailboxView;
use crate::{keys, limits, special_use, uid_set};

/// How long a message stays after it has entered the folder, in milliseconds; 0 is without a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgeLimits {
    /// In the folder with the special use `\Junk`.
    pub junk_ms: u64,
    /// In the folder with the special use `\Trash`.
    pub trash_ms: u64,
}

/// The commands that expunge what is too old at `now`, for a page of mailboxes. A folder with more such messages than
/// one command takes appears again once that command is applied.
pub fn aged_messages<V: MailboxView>(
    view: &V,
    ages: AgeLimits,
    now: Millis,
    after: Option<MailboxId>,
    limit: usize,
) -> Result<Page<Expunge, MailboxId>, V::Error> {
    let mailboxes = list_mailboxes(view, after, limit)?;
    let uses = [(special_use::JUNK, ages.junk_ms), (special_use::TRASH, ages.trash_ms)];
    let mut items = Vec::new();
    for mailbox in mailboxes.items.iter().filter(|it| it.deleted.is_none() && it.messages > 0) {
        for (special_use, age_ms) in uses.into_iter().filter(|(_, age_ms)| *age_ms > 0) {
            let key = keys::special_use(mailbox.id, special_use);
            let Some(FolderName { folder }) = read(view, &key)? else { continue };
            items.extend(aged_in(view, mailbox.id, folder, age_ms, now)?);
        }
    }
    Ok(Page { items, next: mailboxes.next })
}

fn aged_in<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    folder: u32,
    age_ms: u64,
    now: Millis,
) -> Result<Option<Expunge>, V::Error> {
    let counters: Option<FolderRecord> = read(view, &keys::folder(mailbox, folder))?;
    let Some(counters) = counters.filter(|it| it.exists > 0) else { return Ok(None) };
    let from = keys::message(mailbox, folder, 0);
    let to = keys::message(mailbox, folder, u32::MAX);
    let is_aged = |it: &MessageRecord| it.saved_ms.saturating_add(age_ms) <= now.0;
    // UIDs ascend with time, so the first message usually decides. One that a wrong clock has dated in the future
    // must not hold up those behind it.
    let Some((key, value)) = view.scan(&from, &to, 1)?.pop() else { return Ok(None) };
    let first: MessageRecord = decode(&key, &value)?;
    if !is_aged(&first) && first.saved_ms <= now.0 {
        return Ok(None);
    }
    let mut uids = Vec::new();
    for (key, value) in view.scan(&from, &to, limits::MESSAGES_PER_COMMAND.max as usize)? {
        if is_aged(&decode(&key, &value)?) {
            uid_set::push(&mut uids, keys::last_u32(&key));
        }
    }
    Ok((!uids.is_empty()).then(|| Expunge {
        mailbox_id: id_bytes(mailbox),
        folder,
        expected_uid_validity: counters.uid_validity,
        uids,
        only_deleted: false,
        beyond_recovery: false,
    }))
}
