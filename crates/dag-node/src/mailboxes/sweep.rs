//! Removing what has expired: request ids, delivery ids, bodies without references.
//!
//! No copy removes anything by itself, because then two copies would differ. The active copy looks
//! now and then whether rows are due, and proposes their removal as a log entry like any other.

use std::sync::Arc;
use std::time::Duration;

use active_manager::both_sites;
use dag_api::{Problem, Reason};
use mailbox::command::Sweep;
use mailbox::keys::{self, table};
use mailbox::limits::SWEEP_ROWS;
use mailbox::records::DatabaseRecord;
use mailbox::{Command, Outcome, Response};
use prost::Message as _;
use replication::Group;
use tokio::time::Instant;

use crate::cluster::reports::STALE;
use crate::copies::erasure::next_content_due;
use crate::mailboxes::MailboxNode;
use crate::request::status;
use crate::store::bodies::damaged;
use crate::store::machine::ReadFault;

/// Between two looks.
const INTERVAL: Duration = Duration::from_secs(2);
/// Rows expire all the time, so only every so many looks remove them. A deleted folder does not wait for that,
/// because its messages cannot be recovered before they are swept.
const LOOKS_PER_EXPIRY: u64 = 30;
/// So many looks lie between two surveys of the outbox and of the shares.
const LOOKS_PER_SURVEY: u64 = 5;
/// How long one sweep may take.
const STEP: Duration = Duration::from_secs(5);
/// Sweeps of one database in one look; what is left comes at the next.
const ROUNDS: usize = 20;
/// An erasure waits for expiry that lags by this much, as it does for a while after the whole DAG was restarted.
const EXPIRY_LAG_MAX_MS: u64 = 60_000;

/// Sweeps the databases that are mounted here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    let (mut looks, mut unused_shares) = (0_u64, Default::default());
    // A body is erased only after a sweep has removed it.
    let allowed = node.settings.erasure.deadline.0 / 24;
    let looks_per_expiry = (allowed.as_secs() / INTERVAL.as_secs()).clamp(1, LOOKS_PER_EXPIRY);
    while node.pause(INTERVAL).await {
        looks += 1;
        let (Ok(member), Some(control)) = (node.member(), node.control()) else { continue };
        if looks.is_multiple_of(LOOKS_PER_SURVEY) {
            unused_shares = super::shares::compare(&node, &unused_shares).await.unwrap_or_default();
        }
        for database in control.databases.iter().filter(|db| db.is_mailbox_database()) {
            let group = member.registry.get(database.id()).filter(|it| it.serving().is_ok());
            if looks.is_multiple_of(LOOKS_PER_SURVEY) {
                node.survey_outbox(database.id(), group.as_ref()).await;
            }
            if let Some(group) = group
                && (looks.is_multiple_of(looks_per_expiry) || has_deleted_folder(&group))
            {
                sweep(&node, &group).await;
            }
        }
    }
}

async fn sweep(node: &MailboxNode, group: &Group) {
    for _ in 0..ROUNDS {
        if !is_due(group, node.expiry_horizon().0) || sweep_once(node, group).await != Some(true) {
            return;
        }
    }
}

/// Proposes one sweep. Returns whether more is due, or `None` if it was not carried out.
async fn sweep_once(node: &MailboxNode, group: &Group) -> Option<bool> {
    node.check_holds(group.spec().database).ok()?;
    let (before_ms, stamp) = (node.expiry_horizon().0, node.confirmed_stamp()?);
    let state = node.control()?;
    let sweep = Sweep {
        before_ms,
        limit: SWEEP_ROWS.max as u32,
        keeps_delivery_ids: state.awaits_merge(),
        keeps_mailboxes: !both_sites::are_together(&state, &node.cluster_reports(STALE)).passed,
    };
    let command = node.by_current_rules(Command::new("", stamp, sweep.into())).encode_to_bytes();
    let swept = group.propose(command, Instant::now() + STEP).await.ok()?;
    match Response::decode_from(swept.reply).ok()?.outcome? {
        Outcome::Swept(swept) => Some(swept.more),
        _ => None,
    }
}

/// Sweeps until no content is left that had expired when the call began. Returns false if there is more to do than
/// fits into half the time until the deadline.
pub async fn remove_expired_content(
    node: &MailboxNode,
    group: &Group,
    deadline: Instant,
) -> Result<bool, Problem> {
    let database = group.spec().database;
    let end = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    let unreadable = |fault: ReadFault| status::fault(&fault, database);
    // The first round removes messages, which makes their bodies due for the second.
    for _ in 0..2 {
        let until = database_time(group).map_err(unreadable)?.max(node.wall().0);
        while let Some(due_ms) = next_content_due(group, until).map_err(unreadable)? {
            let horizon = node.expiry_horizon().0;
            let lag_ms = due_ms.saturating_sub(horizon);
            if lag_ms > EXPIRY_LAG_MAX_MS {
                let (lag, limit) = (lag_ms / 1000, EXPIRY_LAG_MAX_MS / 1000);
                let text = format!(
                    "expiry is paused or lags behind the clock, so removed mail cannot be erased \
                     for another {lag} s, and an erasure waits at most {limit} s; check both with \
                     `dagctl dag time`"
                );
                let problem = Problem::new(Reason::CheckFailed, text).check("expiry-time");
                return Err(problem.database(database).next("dagctl dag time"));
            }
            if Instant::now() >= end {
                return Ok(false);
            }
            if due_ms > horizon || sweep_once(node, group).await.is_none() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
    Ok(true)
}

fn database_time(group: &Group) -> Result<u64, ReadFault> {
    let stored = group.view().get(&keys::database())?.unwrap_or_default();
    let record = DatabaseRecord::decode(stored).map_err(|error| damaged(&error.to_string()))?;
    Ok(record.stamp_ms)
}

fn has_deleted_folder(group: &Group) -> bool {
    let rows = group.view().scan(&[table::DEAD_FOLDER], &[table::DEAD_FOLDER + 1], 1);
    rows.is_ok_and(|rows| !rows.is_empty())
}

/// Due rows are ordered by their time, so the first one tells.
fn is_due(group: &Group, now_ms: u64) -> bool {
    let to = [&[table::DUE][..], &now_ms.to_be_bytes()].concat();
    group.view().scan(&[table::DUE], &to, 1).is_ok_and(|rows| !rows.is_empty())
}
