//! A node's own work on accounts: it stamps their changes, and erases those of expired mailboxes.

use std::sync::Arc;
use std::time::Duration;

use dag_types::DatabaseId;
use directory::accounts::{SetAccounts, Stamp, expired};
use directory::{Command, Order};
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::store::machine::View;

/// How long one order may take.
const STEP: Duration = Duration::from_secs(10);
/// The longest time between two searches for the accounts of expired mailboxes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
const PAGE: usize = 1_000;

impl MailboxNode {
    /// The stamp of a change to an account, a domain or a forward.
    pub fn account_stamp(&self) -> Stamp {
        Stamp { era: self.control().map_or(0, |state| state.era()), ms: self.wall().0 }
    }

    /// The command for an order to the directory.
    pub fn directory_command(&self, order: Order) -> Command {
        let stamp = Some(self.account_stamp());
        Command { at_ms: self.directory_stamp().0, stamp, order: Some(order) }
    }
}

/// Removes the accounts of deleted mailboxes that can no longer be undeleted, while the directory is active here.
pub async fn run(node: Arc<MailboxNode>) {
    let anywhere = Anywhere::new(&node);
    let interval = (node.settings.erasure.deadline.0 / 4).min(EXPIRY_INTERVAL);
    while node.pause(interval).await {
        let is_due = node.control().is_some_and(|state| !state.awaits_merge());
        let group = node.group(DatabaseId::DIRECTORY).ok();
        let Some(group) = group.filter(|group| is_due && group.serving().is_ok()) else { continue };
        let view = group.view();
        let horizon_ms = node.expiry_horizon().0;
        let Some(found) = node.blocking(move || expired(&View(&*view), horizon_ms)).await else {
            return;
        };
        let Ok(changes) = found else {
            tracing::warn!("cannot read the accounts to find those of expired mailboxes");
            continue;
        };
        for chunk in changes.chunks(PAGE) {
            let changes = chunk.to_vec();
            let order = SetAccounts { stamp: node.account_stamp(), changes, ..Default::default() };
            let by = Instant::now() + STEP;
            if let Err(problem) = anywhere.directory(Order::SetAccounts(order), by).await {
                let why = problem.reason.as_str();
                tracing::warn!(why, "the accounts of expired mailboxes have not been removed yet");
                break;
            }
        }
    }
}
