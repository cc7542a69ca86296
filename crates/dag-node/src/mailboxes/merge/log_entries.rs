//! Stores the mail in entries that only a replaced log has; see [`crate::copies::lost_tail`].
//!
//! Their commands are proposed again, and their delivery and request IDs reveal what the database has already. Flags,
//! moves and expunges are left out, because their UIDs may name other messages by now.

use std::sync::Arc;

use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::DatabaseId;
use mailbox::command::{Append, AppendMany};
use mailbox::{Command, Operation, Outcome, Reason};
use storage::log::LogEntry;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::request::named::check_mailbox_database;

const INBOX: u32 = 1;

impl MailboxNode {
    /// Serves `MergeEntries` where the database is active.
    pub async fn merge_entries(
        self: &Arc<Self>,
        request: api::MergeEntriesRequest,
    ) -> Result<api::MergeEntriesResponse, Problem> {
        let database = DatabaseId(request.database_id);
        check_mailbox_database(database)?;
        self.read(database, by()).await?;
        let (group, anywhere) = (self.group(database)?, Anywhere::new(self));
        let terms = self.store.copy(database).map(|copy| copy.log().terms());
        let terms = terms.ok_or_else(|| crate::request::status::not_active(database, None))?;
        let mut missing = 0;
        for api::StoredEntry { id, kind, payload } in request.entries {
            let entry = LogEntry { id: id.unwrap_or_default().into(), kind: kind as u8, payload };
            let commands = group.commands_in(&entry);
            missing += u64::from(commands.is_none());
            for command in commands.unwrap_or_default() {
                missing += match Command::decode_from(command) {
                    Ok(command) => store_again(&anywhere, database, command).await?,
                    Err(_) => 1,
                };
            }
        }
        Ok(api::MergeEntriesResponse {
            terms: terms.into_iter().map(Into::into).collect(),
            missing,
        })
    }
}

/// Returns how many of the command's messages the database lacks afterwards.
async fn store_again(
    anywhere: &Anywhere,
    database: DatabaseId,
    mut command: Command,
) -> Result<u64, Problem> {
    match &mut command.operation {
        Some(Operation::Deliver(delivery)) => delivery.ignores_quota = true,
        Some(Operation::Append(_) | Operation::AppendMany(_)) => {}
        Some(Operation::StageChunk(_) | Operation::MergeEmail(_)) => {}
        Some(Operation::AdoptMailbox(_)) => return Ok(1),
        _ => return Ok(0),
    }
    let mut outcome = anywhere.repeat(database, &command, by()).await?.0;
    if let Outcome::Rejected(rejection) = &outcome
        && matches!(rejection.reason(), Reason::FolderNotFound | Reason::UidValidityChanged)
        && let Some(
            Operation::Append(Append { folder, expected_uid_validity, .. })
            | Operation::AppendMany(AppendMany { folder, expected_uid_validity, .. }),
        ) = &mut command.operation
    {
        (*folder, *expected_uid_validity) = (INBOX, 0);
        command.request_id = blake3::hash(command.request_id.as_bytes()).to_string();
        outcome = anywhere.repeat(database, &command, by()).await?.0;
    }
    Ok(match outcome {
        Outcome::Rejected(_) => 1,
        Outcome::Delivered(it) => {
            it.results.iter().filter(|it| it.rejection.is_some()).count() as u64
        }
        _ => 0,
    })
}
