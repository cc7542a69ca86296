//! A folder takes over the numbers that mail programs know it by from another server: UIDVALIDITY, and the UIDs
//! of its messages. So nobody downloads everything again when a mailbox is brought here.
//!
//! ```text
//!   1 ... the other server's UIDNEXT ... reserve ... │ taken_over ...
//!   for its messages, each under its own UID         │ for all others
//! ```
//! Clients trust their caches under that UIDVALIDITY (RFC 9051 2.3.1.1, RFC 7162 3.1), and the other server may go
//! on serving them. From [`NUMBERS_ARE_GUARDED`] on, these rules protect the caches:
//!
//! - The folder's own UIDs and mod-sequences start a reserve above those of the other server.
//! - Its messages get their UIDs in ascending order, and only until the folder assigns one of its own or a client
//!   looks at it. Reads leave no trace, so a node ends the adoption with a command before it shows the folder.
//! - If a UID turns out to name two messages, the folder gets a new UIDVALIDITY.

use alloc::string::ToString;

use dag_types::MailboxId;

use super::folder::{INBOX, next_uid_validity};
use super::live_folder;
use super::message::Target;
use crate::command::{NUMBERS_ARE_GUARDED, UpdateFolder};
use crate::keys::{self, BodyDigest};
use crate::limits;
use crate::records::{EmailRecord, FolderRecord, MailboxRecord, MessageRecord};
use crate::response::{Reason, Rejection};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

/// Servers give a folder the second of its creation, and several of one second those that follow. Their clock may
/// be ahead, too.
const AHEAD_SECONDS: u32 = 24 * 60 * 60;
/// The least number of UIDs that the other server can still assign.
const UID_RESERVE: u32 = 100_000;
/// The same for mod-sequences. It also exceeds every counter of changes whose value the import does not know.
const MODSEQ_RESERVE: u64 = 1 << 40;

/// Takes numbers over, or more of them where a later look at the other server finds more. True where the folder
/// changed; the caller then takes the next mod-sequence and writes the mailbox's record.
pub(super) fn take_over<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    id: MailboxId,
    mailbox: &mut MailboxRecord,
    command: &UpdateFolder,
) -> Result<bool, Stop<V::Error>> {
    if command.ends_adoption {
        let old = live_folder(transaction, id, command.folder, 0)?;
        let folder = FolderRecord { lowest_wish: 0, ..old };
        transaction.update(&keys::folder(id, command.folder), &folder);
        return Ok(folder != old);
    }
    let Some(uid_validity) = command.uid_validity else { return Ok(false) };
    let next = command.uid_next.unwrap_or(1);
    // Folders that are made later get greater ones, so there must be some left.
    let now = u32::try_from(transaction.now_ms() / 1_000).unwrap_or(u32::MAX);
    let latest = now.saturating_add(AHEAD_SECONDS);
    if uid_validity == 0 || uid_validity > latest || next == 0 || next == u32::MAX {
        return Err(invalid().into());
    }
    let is_guarded = transaction.version >= NUMBERS_ARE_GUARDED;
    let old = live_folder(transaction, id, command.folder, 0)?;
    let is_new = old.uid_next == 1;
    let is_allowed = match is_new {
        true => !is_guarded || command.folder == INBOX || !may_reuse_names(mailbox),
        false => old.uid_validity == uid_validity && old.taken_over != 0,
    };
    if !is_allowed {
        return Err(Rejection::new(Reason::UidValidityChanged)
            .about(command.folder.to_string())
            .with_value(u64::from(uid_validity))
            .with_limit(u64::from(old.uid_validity))
            .into());
    }
    let bound = if is_guarded { beyond_reserve(next)? } else { next };
    let mut folder = old.clone();
    // Once a message of its own has a UID, none beyond it can be another's.
    if is_new || (old.uid_next == old.taken_over && bound > old.taken_over) {
        let last = &mut transaction.database.last_uid_validity;
        *last = (*last).max(uid_validity);
        (folder.uid_validity, folder.uid_next, folder.taken_over) = (uid_validity, bound, bound);
    } else if !is_guarded {
        return Ok(false);
    } else if next > old.taken_over {
        // Both servers have assigned the UID at the end of the reserve.
        renew(transaction, &mut folder)?;
        folder.uid_next = folder.uid_next.max(bound);
    }
    if is_guarded {
        if is_new {
            folder.lowest_wish = 1;
        }
        pass_modseq(mailbox, &mut folder, command.source_modseq)?;
    }
    transaction.update(&keys::folder(id, command.folder), &folder);
    Ok(!is_guarded || folder != old)
}

fn invalid() -> Rejection {
    Rejection::new(Reason::FieldInvalid).about("uid_validity")
}

/// Whether a folder may have had the name of a present one, and under it the same UIDVALIDITY with other messages.
/// Folder IDs have a gap after a deletion, and after a loss.
fn may_reuse_names(mailbox: &MailboxRecord) -> bool {
    mailbox.has_renamed_folder || mailbox.last_folder != mailbox.folders
}

/// The first UID of the folder's own. It is a round number, so that most later imports leave it as it is.
fn beyond_reserve(next: u32) -> Result<u32, Rejection> {
    (next / UID_RESERVE + 2).checked_mul(UID_RESERVE).ok_or_else(invalid)
}

/// Raises the mod-sequences above those that the other server can assign. A reader who knows one of those has to
/// read everything, because the feed lacks what happened there.
fn pass_modseq(
    mailbox: &mut MailboxRecord,
    folder: &mut FolderRecord,
    theirs: u64,
) -> Result<(), Rejection> {
    if theirs > limits::MODSEQ_MAX / 2 {
        return Err(invalid());
    }
    if folder.vanished_floor < theirs + MODSEQ_RESERVE / 2 {
        folder.vanished_floor = theirs + MODSEQ_RESERVE;
        mailbox.highest_modseq = mailbox.highest_modseq.max(folder.vanished_floor);
        folder.highest_modseq = mailbox.highest_modseq + 1;
    }
    Ok(())
}

/// Tells clients that their caches are void. The messages keep their UIDs.
fn renew<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    folder: &mut FolderRecord,
) -> Result<(), Rejection> {
    let last = &mut transaction.database.last_uid_validity;
    *last = (*last).max(folder.uid_validity);
    folder.uid_validity = next_uid_validity(transaction)?;
    (folder.taken_over, folder.lowest_wish) = (0, 0);
    Ok(())
}

/// Lets the next message, whose body has this digest, have its UID from the other server where that is safe.
pub(super) fn wish<V: MailboxView>(
    transaction: &mut Transaction<'_, V>,
    target: &mut Target,
    uid: u32,
    digest: &BodyDigest,
) -> Result<(), Stop<V::Error>> {
    let (id, folder) = (target.mailbox_id, &mut target.folder);
    target.wished_uid = None;
    if uid == 0 || folder.taken_over == 0 {
        return Ok(());
    }
    let holder = transaction.get::<MessageRecord>(&keys::message(id, target.folder_id, uid))?;
    let is_free = uid < folder.taken_over && holder.is_none();
    if transaction.version < NUMBERS_ARE_GUARDED {
        target.wished_uid = is_free.then_some(uid);
    } else if let Some(holder) = holder {
        let email = transaction.need::<EmailRecord>(&keys::email(id, holder.email))?;
        if email.blake3 != digest[..] {
            renew(transaction, folder)?;
        }
    } else if is_free && folder.adopts_uids() && uid >= folder.lowest_wish {
        folder.lowest_wish = uid + 1;
        target.wished_uid = Some(uid);
    }
    Ok(())
}
