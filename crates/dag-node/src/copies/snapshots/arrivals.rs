//! When a mailbox was last moved into each database, according to this node's copy of the directory.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_types::change::Fault;
use dag_types::{DatabaseId, LogId, Millis};
use directory::query::page_by_id;
use storage::state::StateError;
use tokio::time::Instant;

use crate::copies::CopyNode;
use crate::store::machine::View;

/// The shortest time between two readings of all mailboxes, and so between two interim snapshots.
const READ_INTERVAL: Duration = Duration::from_secs(60);
const PAGE: usize = 1_000;

#[derive(Default)]
pub(super) struct Arrivals {
    last: BTreeMap<DatabaseId, Millis>,
    /// When the directory was read, and its last entry then.
    read: Option<(Instant, Option<LogId>)>,
}

impl Arrivals {
    pub(super) fn last_into(&self, database: DatabaseId) -> Option<Millis> {
        self.last.get(&database).copied()
    }

    /// Reads the directory again if it has changed; blocks.
    pub(super) fn refresh(&mut self, node: &CopyNode) {
        let Ok(directory) = node.group(DatabaseId::DIRECTORY) else { return };
        let applied = directory.status().applied;
        if self.read.is_some_and(|(at, seen)| seen == applied || at.elapsed() < READ_INTERVAL) {
            return;
        }
        self.read = Some((Instant::now(), applied));
        if let Err(fault) = self.read_all(&View(&*directory.view())) {
            tracing::warn!(?fault, "failed to read which mailboxes need a snapshot after a move");
        }
    }

    fn read_all(&mut self, directory: &View<'_>) -> Result<(), Fault<StateError>> {
        let mut page = page_by_id(directory, None, PAGE)?;
        while let Some(end) = page.last().map(|record| record.id()) {
            for record in &page {
                let Some(home) = record.former_homes.last() else { continue };
                let last = self.last.entry(record.database()).or_default();
                *last = Millis(home.until_ms).max(*last);
            }
            page = page_by_id(directory, Some(end), PAGE)?;
        }
        Ok(())
    }
}
