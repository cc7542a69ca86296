//! Gives the default retention period to the mailboxes from before [`DagVersion::RETENTION_FOR_ALL`] that have none.
//!
//! [`DagVersion::RETENTION_FOR_ALL`]: dag_types::DagVersion::RETENTION_FOR_ALL

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dag_api::Problem;
use dag_types::{DatabaseId, Millis};
use mailbox::{Outcome, query};
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::request::status;
use crate::store::machine::View;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of mailboxes that are read from one view.
const PAGE: usize = 256;

/// Passes once over each database that becomes active here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let mut finished: BTreeSet<DatabaseId> = BTreeSet::new();
    while node.pause(CHECK_INTERVAL).await {
        let Some(control) = node.control() else { continue };
        let Some(due) = control.dag.due_retention else { continue };
        let databases = control.databases.iter().filter(|it| it.is_mailbox_database());
        for database in databases.map(|it| it.id()) {
            if !node.group(database).is_ok_and(|group| group.serving().is_ok()) {
                finished.remove(&database);
            } else if !finished.contains(&database) {
                match give_retention(&node, database, Millis(due.created_before_ms), due.period_ms)
                    .await
                {
                    Ok(true) => drop(finished.insert(database)),
                    Ok(false) => {}
                    Err(problem) => tracing::warn!(
                        db = %database,
                        problem = problem.message,
                        "cannot give older mailboxes their retention period; retrying"
                    ),
                }
            }
        }
    }
}

/// Returns whether every mailbox has accepted the change. One that is moving, or was changed meanwhile, rejects it.
async fn give_retention(
    node: &Arc<MailboxNode>,
    database: DatabaseId,
    created_before: Millis,
    retention_ms: u64,
) -> Result<bool, Problem> {
    let anywhere = Anywhere::new(node);
    let mut is_complete = true;
    let mut after = None;
    loop {
        let view = node.group(database)?.view();
        let read = move || {
            query::missing_retention(&View(&*view), created_before, retention_ms, after, PAGE)
        };
        let page = node.background(read).await.ok_or_else(status::shutting_down)?;
        let page = page.map_err(|fault| status::fault(&fault, database))?;
        for update in page.items {
            let deadline = Instant::now() + COMMAND_TIMEOUT;
            let (outcome, _) = anywhere.mailbox(database, update.into(), deadline).await?;
            is_complete &= matches!(outcome, Outcome::MailboxUpdated(_));
        }
        after = page.next;
        if after.is_none() {
            return Ok(is_complete);
        }
    }
}
