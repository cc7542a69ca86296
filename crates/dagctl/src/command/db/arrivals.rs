//! Names the mailboxes that a database loses as a whole when it goes back in time: those that were moved into it since.

use dag_api::admin::v1::{CopyStatus, GetStatusResponse, MailboxEntry};
use dag_types::DatabaseId;
use serde::Serialize;

use crate::admin::Admin;
use crate::command::mailbox::{entries, name_in};

/// How many mailboxes the text names.
const NAMED_MAX: usize = 20;

/// A mailbox that would come back empty.
#[derive(Debug, Serialize)]
pub(super) struct Arrival {
    address: String,
    moved_from: String,
}

/// The mailboxes that were moved into the database after `since_ms`. None if that is 0, or the directory cannot tell.
pub(super) async fn since(
    since_ms: u64,
    database: &str,
    status: &GetStatusResponse,
    admin: &Admin,
) -> Option<Vec<Arrival>> {
    let directory = || status.copies.iter().filter(|it| it.database_id == DatabaseId::DIRECTORY.0);
    if directory().any(|it| it.database_name.eq_ignore_ascii_case(database)) {
        return Some(Vec::new());
    }
    // An outage of the directory must not delay the recovery.
    if since_ms == 0 || directory().all(|it| it.status() != CopyStatus::Mounted) {
        return None;
    }
    let arrival = |entry: MailboxEntry| {
        let home = entry.former_homes.last().filter(|it| it.until_ms > since_ms)?;
        let moved_from = name_in(status, DatabaseId(home.database_id));
        let is_emptied = entry.alias_of.is_empty() && !entry.former_home_has_mail;
        is_emptied.then_some(Arrival { address: entry.address, moved_from })
    };
    Some(entries(database, admin).await.ok()?.into_iter().filter_map(arrival).collect())
}

/// The lines for a plan or a result.
pub(super) fn lines(arrivals: Option<&[Arrival]>) -> String {
    const LOSS: &str = "all mail, folders and scripts, however old";
    let Some(arrivals) = arrivals else {
        return format!(
            "\nAny mailbox that was moved into the database in the lost time loses {LOSS}. It is unknown whether there is one."
        );
    };
    if arrivals.is_empty() {
        return String::new();
    }
    let mut text =
        format!("\nThese mailboxes were moved into the database since then, and lose {LOSS}:");
    for Arrival { address, moved_from } in arrivals.iter().take(NAMED_MAX) {
        text += &format!("\n  {address}, from {moved_from}");
    }
    if arrivals.len() > NAMED_MAX {
        text += &format!("\n  and {} more, which `-o json` lists", arrivals.len() - NAMED_MAX);
    }
    text + "\n`dagctl mail restore` gets their mail from a snapshot of the database that they left, or from the backup with `--at` and a time before the loss."
}
