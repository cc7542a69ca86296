//! What a node does for a DAG that an earlier release has written.
//!
//! The state machines and the readers of stored data understand every version. Everything that proposes, serves or
//! administers assumes [`DagVersion::SERVING`]. Below that version a node replays, votes and replicates, but serves no
//! mail and proposes nothing, until the control leader has raised the version.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_types::{DagVersion, DatabaseId, Millis};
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
const RAISE_COMMAND: &str = "dagctl dag version --raise";

impl MailboxNode {
    /// Fails unless the DAG is known to have a version at which this release serves. Another node may serve anyway.
    pub fn check_serving_version(&self) -> Result<(), Problem> {
        let version = self.control().ok_or_else(status::starting)?.dag.version();
        if version >= DagVersion::SERVING {
            return Ok(());
        }
        let text = format!(
            "the DAG has version {version}, and this node serves mail only from version {}; run \
             `{RAISE_COMMAND}`",
            DagVersion::SERVING
        );
        let problem = Problem::new(Reason::NotActiveCopy, text).check("dag-version");
        Err(problem.next(RAISE_COMMAND).retry_after(status::SOON))
    }
}

/// Rejects the report of a gateway or backup agent that is older than every DAG that serves.
pub fn check_client(program: &str, newest_dag_version: u32) -> Result<(), Problem> {
    if DagVersion::of(newest_dag_version) >= DagVersion::SERVING {
        return Ok(());
    }
    let text = format!(
        "this {program} is older than release 0.4, and does not know all of the DAG's rules and \
         data; install the nodes' release on its machine"
    );
    Err(Problem::new(Reason::CheckFailed, text).check("newer-clients"))
}

/// Logs why an old DAG is not served, and gives older mailboxes their retention period, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let mut finished: BTreeSet<DatabaseId> = BTreeSet::new();
    while node.pause(CHECK_INTERVAL).await {
        let Some(control) = node.control() else { continue };
        if let Err(problem) = node.check_serving_version() {
            tracing::warn!(problem = problem.message, "this node serves no mail");
        }
        let created_before = Millis(control.dag.retention_due_before_ms);
        let retention_ms = control.settings.retention_ms;
        if created_before == Millis(0) || retention_ms == 0 {
            continue;
        }
        let databases = control.databases.iter().filter(|it| it.is_mailbox_database());
        for database in databases.map(|it| it.id()) {
            if !node.group(database).is_ok_and(|group| group.serving().is_ok()) {
                finished.remove(&database);
            } else if !finished.contains(&database) {
                match give_retention(&node, database, created_before, retention_ms).await {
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
    let anywhere = Anywhere::new(&node);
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
