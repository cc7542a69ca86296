//! Replays a command after a salvage has let the counters jump.
//!
//! Folders and UIDs that were assigned after the jump have other numbers than later commands expect. A change of a
//! message then misses it, but an appended message must still be stored.

use dag_types::{LogId, Millis};

use super::{Applied, apply_in, apply_part, merge};
use crate::command::{Command, Operation, PROPERTIES_MERGE};
use crate::response::{Outcome, Reason};
use crate::transaction::{Stop, Transaction};
use crate::view::MailboxView;

/// An append accepts any UIDVALIDITY, and goes into `Recovered` if its folder is unknown.
pub fn replay<V: MailboxView>(
    view: &V,
    at: LogId,
    part: u32,
    mut command: Command,
) -> Result<Applied, V::Error> {
    let applied = apply_part(view, at, part, &command)?;
    let has_missed = matches!(&applied.response.outcome, Some(Outcome::Rejected(it))
        if [Reason::FolderNotFound, Reason::UidValidityChanged].contains(&it.reason()));
    let (mailbox_id, folder, uid_validity) = match &mut command.operation {
        _ if !has_missed || applied.response.replayed => return Ok(applied),
        Some(Operation::Append(it)) => {
            (&it.mailbox_id, &mut it.folder, &mut it.expected_uid_validity)
        }
        Some(Operation::AppendMany(it)) => {
            (&it.mailbox_id, &mut it.folder, &mut it.expected_uid_validity)
        }
        _ => return Ok(applied),
    };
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
