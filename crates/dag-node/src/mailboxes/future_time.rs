//! Finds databases whose time is in the future, and corrects them.
//!
//! An older release, or a majority of wrong clocks, leaves such a time behind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use active_manager::health::clocks::DATABASE_AHEAD;
use dag_types::Millis;
use mailbox::command::CorrectTime;
use mailbox::{Command, query};
use replication::Group;
use tokio::time::Instant;

use crate::mailboxes::MailboxNode;
use crate::store::machine::View;

/// Between two checks.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long one command may take.
const STEP: Duration = Duration::from_secs(5);
/// Commands for one database in one check; the next check continues.
const ROUNDS: usize = 20;

/// Checks the databases that are mounted here, until the node is stopped.
pub async fn run(node: Arc<MailboxNode>) {
    while node.pause(node.paced(INTERVAL)).await {
        let (Ok(member), Some(control)) = (node.member(), node.control()) else { continue };
        let mut future_times = BTreeMap::new();
        for database in control.databases.iter().filter(|db| db.is_mailbox_database()) {
            let Some(group) = member.registry.get(database.id()) else { continue };
            let mut found = DatabaseTime::of(&node, &group);
            for _ in 0..ROUNDS {
                let Some(command) = found.and_then(|time| time.correction()) else { break };
                if group.propose(command.encode_to_bytes(), Instant::now() + STEP).await.is_err() {
                    break;
                }
                if let Some(DatabaseTime { future: Some(future), now, .. }) = found {
                    let (db, by_ms) = (database.id(), (future - now).0);
                    tracing::warn!(%db, by_ms, "corrected a database's time, which was in the future");
                }
                found = DatabaseTime::of(&node, &group);
            }
            future_times.extend(found.and_then(|time| Some((database.id(), time.future?))));
        }
        node.time.set_future_times(future_times);
    }
}

/// An active database's time, compared with the DAG's.
#[derive(Clone, Copy)]
struct DatabaseTime {
    now: Millis,
    /// The database's time, if that is in the future.
    future: Option<Millis>,
    is_correcting: bool,
}

impl DatabaseTime {
    fn of(node: &MailboxNode, group: &Group) -> Option<Self> {
        group.serving().ok()?;
        let database = query::get_database(&View(&*group.view())).ok()?;
        let now = node.confirmed_stamp()?;
        let future = Some(database.stamp).filter(|it| it.saturating_sub(now) > DATABASE_AHEAD);
        Some(Self { now, future, is_correcting: database.is_correcting_time })
    }

    fn correction(self) -> Option<Command> {
        let is_needed = self.future.is_some() || self.is_correcting;
        let correct = CorrectTime { future_ms: self.future.map_or(0, |future| future.0) };
        is_needed.then(|| Command::new("", self.now, correct.into()))
    }
}
