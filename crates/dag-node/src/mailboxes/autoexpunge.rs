//! Empties Junk and Trash by age.
//!
//! The active copy looks through its mailboxes, and proposes the command that a mail client would send. Retention,
//! holds, the trace and open sessions therefore treat it like any other expunge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::Settings;
use dag_types::{DatabaseId, Millis};
use mailbox::command::Expunge;
use mailbox::query::{self, AgeLimits};
use mailbox::{Command, Outcome, Response};
use replication::Group;
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::store::machine::View;

/// Between two looks at the configuration.
const INTERVAL: Duration = Duration::from_secs(2);
/// Between two passes over a database, unless an age is short.
const PERIOD_MAX_MS: u64 = 3_600_000;
/// Mailboxes that are read from one view.
const PAGE: usize = 256;
/// How long one expunge may take.
const STEP: Duration = Duration::from_secs(5);

/// Passes over the databases that are mounted here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let mut passes: BTreeMap<DatabaseId, (AgeLimits, Instant)> = BTreeMap::new();
    while node.pause(INTERVAL).await {
        let (Ok(member), Some(control)) = (node.member(), node.control()) else { continue };
        let ages = age_limits(&control.settings);
        let Some(period) = period(ages) else { continue };
        for database in control.databases.iter().filter(|it| it.is_mailbox_database()) {
            let id = database.id();
            let last = passes.get(&id);
            if last.is_none_or(|(last_ages, at)| *last_ages != ages || at.elapsed() >= period)
                && let Some(group) = member.registry.get(id)
                && pass(&node, &group, ages).await.is_some()
            {
                passes.insert(id, (ages, Instant::now()));
            }
        }
    }
}

fn age_limits(settings: &Settings) -> AgeLimits {
    AgeLimits { junk_ms: settings.expunge_junk_ms, trash_ms: settings.expunge_trash_ms }
}

/// None if no folder has a limit.
fn period(ages: AgeLimits) -> Option<Duration> {
    let shortest = [ages.junk_ms, ages.trash_ms].into_iter().filter(|age| *age > 0).min()?;
    Some(Duration::from_millis((shortest / 10).min(PERIOD_MAX_MS)))
}

/// Returns `None` if the pass was interrupted, and has to be repeated.
async fn pass(node: &Arc<MailboxNode>, group: &Group, ages: AgeLimits) -> Option<()> {
    let now = Some(node.expiry_horizon()).filter(|horizon| *horizon > Millis(0))?;
    node.check_holds(group.spec().database).ok()?;
    let mut after = None;
    loop {
        group.serving().ok()?;
        let state = group.view();
        let read = move || query::aged_messages(&View(&*state), ages, now, after, PAGE);
        let page = match node.background(read).await? {
            Ok(page) => page,
            Err(error) => {
                let db = group.spec().database;
                tracing::warn!(%db, %error, "cannot look for old messages in Junk and Trash");
                return Some(());
            }
        };
        let mut has_expunged = false;
        for command in page.items {
            // An operator who has corrected a mistaken age must not have to wait for the end of the pass.
            node.control().filter(|control| age_limits(&control.settings) == ages)?;
            has_expunged |= expunge(node, group, command).await?;
        }
        if !has_expunged {
            let Some(next) = page.next else { return Some(()) };
            after = Some(next);
        }
    }
}

/// Returns whether messages were expunged. A mailbox that is moving, or is on hold without room for more recoverable
/// messages, rejects the command and keeps them until a later pass.
async fn expunge(node: &MailboxNode, group: &Group, expunge: Expunge) -> Option<bool> {
    let stamp = node.confirmed_stamp()?;
    let first_uid = expunge.uids.first()?.first;
    let request_id = format!("autoexpunge/{}/{first_uid}/{}", expunge.folder, stamp.0);
    let command = Command::new(request_id, stamp, expunge.into());
    let command = node.by_current_rules(command).traced().encode_to_bytes();
    let committed = group.propose(command, Instant::now() + STEP).await.ok()?;
    let response = Response::decode_from(committed.reply).ok()?;
    Some(matches!(response.outcome, Some(Outcome::Expunged(it)) if !it.vanished.is_empty()))
}
