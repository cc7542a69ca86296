//! A node's own work on accounts: it stamps their changes, merges an old copy's, and erases those of expired mailboxes.

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::ControlState;
use dag_api::{Problem, Reason};
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::accounts::merge::Reader;
use directory::accounts::{MergeAccounts, Merged, SetAccounts, Stamp, expired};
use directory::{MailboxRecord, Order, Outcome, query};
use mailbox::command::ReadHistories;
use mailbox::response::Presence;
use storage::state::StateError;
use tokio::time::Instant;

use crate::mailboxes::anywhere::Anywhere;
use crate::node::Node;
use crate::store::machine::View;

/// How long one order may take.
const STEP: Duration = Duration::from_secs(10);
/// The longest time between two searches for the accounts of expired mailboxes.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3_600);
const PAGE: usize = 1_000;

type Fault = dag_types::change::Fault<StateError>;

impl Node {
    /// The stamp of a change to an account, a domain or a forward.
    pub fn account_stamp(&self) -> Stamp {
        Stamp { era: self.control().map_or(0, |state| state.era()), ms: self.wall().0 }
    }
}

/// Sends all accounts, domains and forwards of an old copy to the serving directory. The outer error may pass; the
/// inner one says that the old copy cannot be read.
pub(crate) async fn merge(
    anywhere: &Anywhere,
    state: &ControlState,
    old: View<'_>,
) -> Result<Result<Merged, Fault>, Problem> {
    let first = match send_rows(anywhere, state, old).await? {
        Ok(first) => first,
        unreadable => return Ok(unreadable),
    };
    let mut has_listed = false;
    for id in first.unlisted.iter().filter_map(|id| MailboxId::from_slice(id)) {
        match query::by_id(&old, id) {
            Ok(Some(record)) => has_listed |= list_again(anywhere, state, &record).await?,
            Ok(None) => {}
            Err(fault) => return Ok(Err(fault)),
        }
    }
    if !has_listed {
        return Ok(Ok(first));
    }
    let second = send_rows(anywhere, state, old).await?;
    Ok(second.map(|second| Merged { taken: first.taken + second.taken, ..second }))
}

/// Lists a mailbox that its database has and that only the directory has lost. `reconcile` does that too, but possibly
/// after the old copy, and the account with it, is gone. Returns whether the mailbox is listed now.
async fn list_again(
    anywhere: &Anywhere,
    state: &ControlState,
    record: &MailboxRecord,
) -> Result<bool, Problem> {
    let database = record.database();
    if state.database(database).is_none() {
        return Ok(false);
    }
    let by = Instant::now() + STEP;
    let read = ReadHistories { mailbox_ids: vec![record.mailbox.clone()], emails: Vec::new() };
    let mailbox::Outcome::Histories(found) = anywhere.mailbox(database, read.into(), by).await?.0
    else {
        return Ok(false);
    };
    if !found.mailboxes.iter().any(|history| history.presence() == Presence::Live) {
        return Ok(false);
    }
    let addresses: Vec<String> = record.texts().map(str::to_owned).collect();
    let place = anywhere.register(record.id(), &addresses, &[database], by).await?;
    Ok(place.is_some_and(|(id, _)| id == record.id()))
}

async fn send_rows(
    anywhere: &Anywhere,
    state: &ControlState,
    old: View<'_>,
) -> Result<Result<Merged, Fault>, Problem> {
    let losses = state.open_losses(DatabaseId::DIRECTORY);
    // An unknown time is 0, so every value that gives way is then reported.
    let parted_ms = losses.iter().map(|loss| loss.after_ms).min().unwrap_or(u64::MAX);
    let ignores_eras = state.ignores_eras();
    let mut total = Merged::default();
    let mut reader = Reader::default();
    loop {
        let order = match reader.next_order(&old) {
            Ok(Some(order)) => {
                Order::MergeAccounts(MergeAccounts { parted_ms, ignores_eras, ..order })
            }
            Ok(None) => return Ok(Ok(total)),
            Err(fault) => return Ok(Err(fault)),
        };
        let Outcome::Merged(merged) = anywhere.directory(order, Instant::now() + STEP).await?
        else {
            return Err(Problem::new(Reason::Internal, "the merge of accounts has no result"));
        };
        total.taken += merged.taken;
        total.conflicts.extend(merged.conflicts);
        total.unlisted.extend(merged.unlisted);
    }
}

/// Removes the accounts of deleted mailboxes that can no longer be undeleted, while the directory is active here.
pub async fn run(node: Arc<Node>) {
    let anywhere = Anywhere::new(node.clone());
    let interval = (node.settings.erasure.deadline.0 / 4).min(EXPIRY_INTERVAL);
    while node.pause(interval).await {
        let is_due = node.control().is_some_and(|state| {
            state.dag.version() >= DagVersion::ACCOUNTS && !state.awaits_merge()
        });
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
