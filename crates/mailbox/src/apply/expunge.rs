//! Expunge: messages go, and leave a row that says so (RFC 4315 2.1, RFC 7162 3.2.10).
//!
//! Where the mailbox keeps what is expunged, or is on hold, they become recoverable items.

use super::flags::messages_in;
use super::message::{Target, note_vanished, take_out};
use super::{access, email, items, live_folder, live_mailbox, parse_mailbox_id};
use crate::command::{Expunge, LOST_MESSAGES_ARE_SPARED};
use crate::records::Placement;
use crate::response::Expunged;
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;
use crate::{flags, lost_numbers, rights, uid_set};

pub(super) fn expunge<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    command: &Expunge,
) -> Result<Expunged, Stop<V::Error>> {
    let mailbox_id = parse_mailbox_id(&command.mailbox_id)?;
    let uids = uid_set::normalise(&command.uids)?;
    let mailbox = live_mailbox(transaction, mailbox_id)?;
    let folder_id = command.folder;
    let folder = live_folder(transaction, mailbox_id, folder_id, command.expected_uid_validity)?;
    access::demand(transaction, mailbox_id, folder_id, rights::EXPUNGE)?;
    let keep = items::keeps(&mailbox.settings(), command.beyond_recovery)?;
    let mut messages = messages_in(transaction, mailbox_id, folder_id, &uids)?;
    let mut meant = uids.clone();
    if transaction.version >= LOST_MESSAGES_ARE_SPARED {
        // A range does not show that the client knows its messages, and the flags of a lost one are unknown here.
        meant.retain(|range| range.first == range.last && !command.only_deleted);
    }
    lost_numbers::note_removed(transaction, (mailbox_id, folder_id), &meant, 0)?;
    if command.only_deleted {
        messages.retain(|(_, message)| message.flags & flags::DELETED != 0);
    }
    let mut target = Target { mailbox_id, mailbox, folder_id, folder, wished_uid: None };
    let mut expunged = Expunged::default();
    if !messages.is_empty() {
        if keep && !transaction.is_merge {
            let bytes = messages.iter().map(|(_, message)| message.size).sum();
            items::check_room(&target.mailbox, bytes)?;
        }
        let modseq = target.next_modseq()?;
        for (uid, message) in &messages {
            take_out(transaction, &mut target, *uid, message, modseq);
            if keep {
                let (mailbox, folder) = (&mut target.mailbox, folder_id);
                items::keep(transaction, mailbox_id, mailbox, folder, *uid, message)?;
            } else {
                let placement = Placement { folder: folder_id, uid: *uid };
                email::leave(transaction, mailbox_id, message.email, placement)?;
            }
            uid_set::push(&mut expunged.vanished, *uid);
        }
        note_vanished(transaction, &target, modseq);
        target.save(transaction);
    }
    expunged.modseq = target.folder.highest_modseq;
    Ok(expunged)
}
