//! Finds this node's copies of earlier generations while they are the only ones that it has.
//!
//! Each is opened once, so that the node can report where its log ends. `active_manager::old_copy` decides whether
//! a database goes on from one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use active_manager::control::{ControlState, DatabaseRecord};
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, ReplicaId};

use crate::copies::CopyNode;
use crate::store::closed::passes;

const LOOK: Duration = Duration::from_millis(500);

/// The result of the search for each database.
#[derive(Debug, Default)]
pub(super) struct OldCopies(Mutex<BTreeMap<DatabaseId, Search>>);

#[derive(Debug)]
struct Search {
    /// The copy that the control log assigned to this node at the time.
    assigned: ReplicaId,
    found: Option<api::OldCopy>,
    /// False if a copy could not be opened for a reason that may pass.
    is_final: bool,
}

impl OldCopies {
    fn searches(&self) -> MutexGuard<'_, BTreeMap<DatabaseId, Search>> {
        self.0.lock().expect("no panic while the searches are locked")
    }
}

/// Searches whenever this node is left without an admitted copy, until it is stopped. Blocks its thread at times.
pub async fn run(node: Arc<CopyNode>) {
    while node.pause(LOOK).await {
        let Some(state) = node.control() else { continue };
        node.seeds.old_copies.searches().retain(|id, _| state.keeps_old_copies(node.id(), *id));
        for record in &state.databases {
            let Some(assigned) = node.lacking_copy(&state, record) else { continue };
            let is_done = |known: &Search| known.assigned == assigned && known.is_final;
            let is_done = node.seeds.old_copies.searches().get(&record.id()).is_some_and(is_done);
            if !is_done && !node.stopping.is_cancelled() {
                let search = search(&node, record, assigned).await;
                node.seeds.old_copies.searches().insert(record.id(), search);
            }
        }
    }
}

/// Looks for the newest old copy that opens.
async fn search(node: &CopyNode, record: &DatabaseRecord, assigned: ReplicaId) -> Search {
    let db = record.id();
    let path = record.replica_on(node.id()).map_or("", |own| own.path.as_str());
    let copies = node.store.copies_in(db, &node.store.place(db, path).folder);
    let mut is_final = copies.is_ok();
    let copies = copies.unwrap_or_default();
    for copy in copies.iter().rev().filter(|copy| copy.generation != record.generation()) {
        let read = node.store.read_closed_log(copy, |log| {
            Some(api::OldCopy {
                generation: copy.generation.0,
                replica_id: copy.replica.0,
                last: Some(log.bounds().last?.into()),
                whole_until_ms: node.closed_whole_until(db, log).map_or(0, |at| at.0),
            })
        });
        match read.await {
            Ok(None) => {}
            Ok(found) => return Search { assigned, found, is_final },
            Err(fault) if passes(&fault) => is_final = false,
            Err(fault) => {
                tracing::warn!(%db, replica = %copy.replica, %fault, "an old copy cannot be opened");
            }
        }
    }
    Search { assigned, found: None, is_final }
}

impl CopyNode {
    /// The copy that is assigned to this node, if it has not been admitted and its predecessor has been closed.
    fn lacking_copy(&self, state: &ControlState, record: &DatabaseRecord) -> Option<ReplicaId> {
        let own = record.replica_on(self.id())?.id();
        let group = self.member().ok()?.registry.get(record.id());
        let is_closed = group.is_none_or(|group| group.replica() == own);
        (is_closed && state.keeps_old_copies(self.id(), record.id())).then_some(own)
    }

    /// Stops offering an old copy that opens, but has turned out to be damaged.
    pub fn reject_old_copy(&self, database: DatabaseId, replica: ReplicaId) {
        if let Some(search) = self.seeds.old_copies.searches().get_mut(&database) {
            search.found.take_if(|old| old.replica_id == replica.0);
        }
    }

    /// Adds what is known about this node's old copy to the report about its current one.
    pub fn with_old_copy(
        &self,
        state: &ControlState,
        copy: api::DatabaseCopy,
    ) -> api::DatabaseCopy {
        let database = DatabaseId(copy.database_id);
        if !state.keeps_old_copies(self.id(), database) {
            return copy;
        }
        let searches = self.seeds.old_copies.searches();
        let search = searches.get(&database).filter(|it| it.assigned.0 == copy.replica_id);
        let old_copy = search.and_then(|search| search.found);
        api::DatabaseCopy { old_copy, old_copy_pending: search.is_none(), ..copy }
    }
}
