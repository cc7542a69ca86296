//! For what the control leader waits, and until when. Every node hears it with the leader's report.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dag_types::DatabaseId;
use tokio::time::Instant;

use super::{ClusterNode, UNPOISONED};

/// In place of an operation's number: the automatic site failover, while it is withheld.
pub const SITE_FAILOVER: u64 = 0;
/// A shorter wait is not reported.
const NOTICEABLE: Duration = Duration::from_secs(2);

/// What each operation on this node waits for, and since when.
#[derive(Debug, Default)]
pub struct Waits(Mutex<BTreeMap<u64, (Instant, String)>>);

impl Waits {
    /// Replaces the description of an operation's wait.
    pub fn set(&self, operation: u64, text: String) {
        self.lock().entry(operation).or_insert_with(|| (Instant::now(), String::new())).1 = text;
    }

    /// The operation no longer waits.
    pub fn end(&self, operation: u64) {
        self.lock().remove(&operation);
    }

    /// Those that have lasted long enough to be reported.
    pub fn reported(&self) -> BTreeMap<u64, String> {
        let waits = self.lock();
        let long = waits.iter().filter(|(_, (since, _))| since.elapsed() >= NOTICEABLE);
        long.map(|(operation, (_, text))| (*operation, text.clone())).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (Instant, String)>> {
        self.0.lock().expect(UNPOISONED)
    }
}

impl ClusterNode {
    /// The waits of the control leader, by its last report.
    pub fn leader_waits(&self) -> BTreeMap<u64, String> {
        match self.current_active(DatabaseId::CONTROL).filter(|leader| *leader != self.id()) {
            Some(leader) => (self.reports.of(leader))
                .and_then(|report| Some(report.facts.as_ref()?.waits.clone()))
                .unwrap_or_default(),
            None => self.waits.reported(),
        }
    }
}
