//! Keeps a replaced log out of the trash while it may have mail that its database lacks.
//!
//! This concerns every log that a witness gives up, and a copy whose leader lacked committed entries; see
//! [`super::turned_back`]. Such a log stays until [`super::log_offers`] has offered it, and a witness's until two
//! servers have all of its mail. That is not recorded, because the active copy recognises mail that it is offered again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::ControlState;
use active_manager::disks;
use dag_types::{DagVersion, Generation, ReplicaId};
use seeding::snapshot::SnapshotId;
use tokio::time::Instant;

use super::CopyNode;
use crate::cluster::reports::STALE;
use crate::store::closed::CopyFolder;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Who takes the snapshot of a copy that holds what the others lost.
pub const KEEPER: &str = "turned-back disk";

/// The replaced copies of this node.
#[derive(Debug, Default)]
pub struct LostTails(Mutex<Progress>);

#[derive(Debug, Default)]
pub(super) struct Progress {
    pub waiting: BTreeSet<CopyFolder>,
    pub offers: BTreeMap<ReplicaId, Offer>,
}

impl Progress {
    /// Queues a copy if an offer of it is due. Returns its last offer to this generation.
    fn request(&mut self, copy: &CopyFolder, generation: Generation) -> Option<Offer> {
        let last = self.offers.get(&copy.replica).filter(|it| it.generation == generation).copied();
        if last.is_none_or(|offer| offer.missing > 0 && offer.at.elapsed() > RETRY_INTERVAL) {
            self.waiting.insert(copy.clone());
        }
        last
    }

    /// A request from during the offer is dropped. The copy may be deleted by its turn, and would count as unreadable.
    pub fn record(&mut self, copy: &CopyFolder, offer: Offer) {
        self.waiting.remove(copy);
        self.offers.insert(copy.replica, offer);
    }
}

/// The last offer of a log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offer {
    /// A later generation may have lost the mail again.
    pub generation: Generation,
    pub at: Instant,
    pub missing: u64,
}

impl LostTails {
    /// The messages in the kept logs that their databases could not store.
    pub fn missing(&self) -> u64 {
        self.lock().offers.values().map(|offer| offer.missing).sum()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().expect("no panic while it is held")
    }
}

/// Whether a replaced copy must stay where it is. It is then offered soon. Blocks.
pub fn awaits_offer(node: &CopyNode, state: &ControlState, copy: &CopyFolder) -> bool {
    // Every server stores the shadows of its queue again.
    let database = state.database(copy.database).filter(|it| {
        it.is_mailbox_database()
            && !it.spool
            && state.dag.version() >= DagVersion::TWO_DISKS
            && !state.is_fenced(copy.database)
            && (node.is_witness() || snapshot_of(node, copy).is_some())
    });
    let Some(database) = database else {
        node.lost_tails.lock().offers.remove(&copy.replica);
        return false;
    };
    let last = node.lost_tails.lock().request(copy, database.generation());
    last.is_none_or(|offer| offer.missing > 0)
        || (node.is_witness()
            && !disks::is_on_two_servers(state, &node.cluster_reports(STALE), database))
}

/// The snapshot that was saved of a copy whose leader lacked committed entries.
pub(super) fn snapshot_of(node: &CopyNode, copy: &CopyFolder) -> Option<SnapshotId> {
    let shelves = node.snapshots.shelves(node).into_iter().filter(|it| it.0 == copy.database);
    let kept = shelves.flat_map(|(_, shelf)| shelf.list().unwrap_or_default());
    let mut manifests = kept.filter_map(|it| it.manifest.ok());
    manifests.find(|it| it.made_by == KEEPER && it.replica == copy.replica).map(|it| it.id)
}

#[cfg(test)]
mod tests {
    use dag_types::DatabaseId;

    use super::*;

    #[test]
    fn a_complete_offer_answers_the_requests_from_its_own_time() {
        let generation = Generation::FIRST;
        let copy = CopyFolder {
            database: DatabaseId(16),
            generation,
            replica: ReplicaId(7),
            within: "x".into(),
        };
        let mut progress = Progress::default();
        progress.request(&copy, generation);
        progress.record(&copy, Offer { generation, at: Instant::now(), missing: 0 });
        assert!(progress.request(&copy, generation).is_some() && progress.waiting.is_empty());
    }
}
