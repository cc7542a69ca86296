//! The mailboxes that have never had a retention period.

use alloc::vec::Vec;

use dag_types::{MailboxId, Millis};

use super::{Page, list_mailboxes, read};
use crate::command::{SettingsChange, UpdateMailbox, id_bytes};
use crate::keys;
use crate::properties::{OF_MAILBOX, Property, UNNAMED};
use crate::records::PropertyRecord;
use crate::view::MailboxView;

/// The commands that give a retention period to a page of mailboxes that were created before a time and have none. A
/// mailbox keeps its setting if a stamp shows that an operator has chosen it.
pub fn missing_retention<V: MailboxView>(
    view: &V,
    created_before: Millis,
    retention_ms: u64,
    after: Option<MailboxId>,
    limit: usize,
) -> Result<Page<UpdateMailbox, MailboxId>, V::Error> {
    let mailboxes = list_mailboxes(view, after, limit)?;
    let mut items = Vec::new();
    for mailbox in mailboxes.items {
        let stamp = keys::property(mailbox.id, OF_MAILBOX, Property::Retention, &UNNAMED);
        if mailbox.settings.retention_ms == 0
            && mailbox.created < created_before
            && mailbox.deleted.is_none()
            && read::<PropertyRecord, V>(view, &stamp)?.is_none()
        {
            items.push(UpdateMailbox {
                mailbox_id: id_bytes(mailbox.id),
                change: SettingsChange { retention_ms: Some(retention_ms), ..Default::default() },
                expected_modseq: Some(mailbox.settings_modseq),
            });
        }
    }
    Ok(Page { items, next: mailboxes.next })
}
