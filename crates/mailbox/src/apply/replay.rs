//! Replays a command after a salvage has let the counters jump.
//!
//! Folders and UIDs that were assigned after the jump have other numbers than later commands expect. A change of a
//! newer message then misses it. However, no message may get lost that way:
//!
//! - What is appended, copied or moved to an unknown folder goes into `Recovered`.
//! - After a lost entry nothing is removed, because that entry may have filed the message elsewhere first. It does
//!   not keep `\Deleted` either, with which the next EXPUNGE of a client would remove it.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{LogId, Millis};

use super::{Applied, apply_in, apply_part, merge};
use crate::command::{
    Command, CopyMessages, Expunge, FlagAction, MoveMessages, Operation, PROPERTIES_MERGE,
    StoreFlags, Transfer,
};
use crate::flags;
use crate::response::{Done, Outcome, Reason, Response};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

/// `follows_loss` tells that an earlier entry is missing.
pub fn replay<V: MailboxView>(
    view: &V,
    (at, part): (LogId, u32),
    mut command: Command,
    follows_loss: bool,
) -> Result<Applied, V::Error> {
    match command.operation.as_mut().filter(|_| follows_loss) {
        Some(Operation::Expunge(Expunge { mailbox_id, folder, uids, .. })) => {
            let (mailbox_id, folder, uids) = (mailbox_id.clone(), *folder, uids.clone());
            let (action, system_flags) = (FlagAction::Remove.into(), flags::DELETED);
            let keep =
                StoreFlags { mailbox_id, folder, uids, action, system_flags, ..Default::default() };
            let request_id = format!("replayed-{}-{part}", at.index);
            command = Command::new(request_id, Millis(command.proposed_at_ms), keep.into());
        }
        Some(Operation::DeleteFolder(_)) => {
            let response = Response::at((at.index, part), Outcome::Done(Done {}));
            return Ok(Applied { writes: Vec::new(), response });
        }
        Some(Operation::StoreFlags(store)) if store.action() != FlagAction::Remove => {
            store.system_flags &= !flags::DELETED;
        }
        _ => {}
    }
    let applied = apply_part(view, at, part, &command)?;
    let has_missed = !applied.response.replayed
        && matches!(&applied.response.outcome, Some(Outcome::Rejected(it))
            if [Reason::FolderNotFound, Reason::UidValidityChanged].contains(&it.reason()));
    let destination = command.operation.as_mut().filter(|_| has_missed).and_then(destination);
    let Some((mailbox_id, folder, uid_validity)) = destination else { return Ok(applied) };
    let mut transaction = Transaction::begin(view, Millis(command.proposed_at_ms))?;
    transaction.version = PROPERTIES_MERGE;
    (*folder, *uid_validity) =
        match merge::folders::live_or_recovered(&mut transaction, mailbox_id, *folder) {
            Ok(folder) => (folder, 0),
            Err(Stop::Rejected(_)) => return Ok(applied),
            Err(Stop::Fault(fault)) => return Err(fault),
        };
    command.actor.clear();
    apply_in(transaction, (at.index, part), &command)
}

/// The mailbox and the folder into which an operation puts messages, and the UIDVALIDITY that it expects.
fn destination(operation: &mut Operation) -> Option<(&Bytes, &mut u32, &mut u32)> {
    match operation {
        Operation::Append(it) => {
            Some((&it.mailbox_id, &mut it.folder, &mut it.expected_uid_validity))
        }
        Operation::AppendMany(it) => {
            Some((&it.mailbox_id, &mut it.folder, &mut it.expected_uid_validity))
        }
        Operation::CopyMessages(CopyMessages { transfer })
        | Operation::MoveMessages(MoveMessages { transfer }) => {
            let Transfer { mailbox_id, to_mailbox_id, to_folder, to_expected_uid_validity, .. } =
                transfer;
            let mailbox_id = if to_mailbox_id.is_empty() { mailbox_id } else { to_mailbox_id };
            Some((mailbox_id, to_folder, to_expected_uid_validity))
        }
        _ => None,
    }
}
