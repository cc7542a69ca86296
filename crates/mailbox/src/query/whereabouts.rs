//! Where a message is now, in the terms of the people who ask for it.

use alloc::string::String;
use alloc::vec::Vec;

use dag_types::MailboxId;

use super::{get_folder, read};
use crate::keys;
use crate::limits;
use crate::records::{EmailRecord, MailboxRecord};
use crate::view::MailboxView;

/// The present state of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Whereabouts {
    /// It is in the folders with these paths.
    Stored(Vec<String>),
    /// It was expunged, and can be restored.
    Recoverable,
    /// It is in no folder, and waits to be redirected.
    Outbox,
    /// It is no longer in the mailbox.
    Removed,
    /// Its mailbox is deleted, or is not in this database.
    MailboxGone,
}

/// Finds the message with this EMAILID.
pub fn whereabouts<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    email: u64,
) -> Result<Whereabouts, V::Error> {
    let owner: Option<MailboxRecord> = read(view, &keys::mailbox(mailbox))?;
    let Some(settings) = owner.filter(|it| it.deleted_ms.is_none()).map(|it| it.settings()) else {
        return Ok(Whereabouts::MailboxGone);
    };
    let Some(record) = read::<EmailRecord, V>(view, &keys::email(mailbox, email))? else {
        return Ok(Whereabouts::Removed);
    };
    let mut paths = Vec::new();
    for placement in &record.placements {
        paths.extend(folder_path(view, mailbox, placement.folder)?);
    }
    paths.sort_unstable();
    paths.dedup();
    // The messages of a deleted folder become recoverable items in the background.
    let will_be_kept = settings.retention_ms > 0 || settings.litigation_hold;
    Ok(if !paths.is_empty() {
        Whereabouts::Stored(paths)
    } else if record.outgoing > 0 {
        Whereabouts::Outbox
    } else if record.items > 0 || will_be_kept {
        Whereabouts::Recoverable
    } else {
        Whereabouts::Removed
    })
}

/// The names from the top level down to a folder, joined by `/`; none if the folder does not exist.
pub fn folder_path<V: MailboxView>(
    view: &V,
    mailbox: MailboxId,
    mut folder: u32,
) -> Result<Option<String>, V::Error> {
    let mut levels = Vec::new();
    for _ in 0..limits::FOLDER_DEPTH.max {
        let Some(found) = get_folder(view, mailbox, folder)? else { return Ok(None) };
        levels.push(found.name);
        folder = found.parent;
        if folder == 0 {
            break;
        }
    }
    levels.reverse();
    Ok(Some(levels.join("/")))
}
