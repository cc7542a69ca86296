//! Snapshots that are taken while faults come and go.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | N1 | a snapshot that a node said to have taken is gone, though nobody removed it |
//! | N2 | a snapshot is damaged on a disk that does not lie |

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dag_node::cluster::access::Caller;
use dag_node::copies::snapshots::Wish;
use dag_node::node::Node;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, Millis};
use mailbox::query;
use seeding::snapshot::{Kept, Shelf, SnapshotId};

use crate::world::{World, lock};

/// How long a snapshot may take.
const PATIENCE: Duration = Duration::from_secs(20);

/// Snapshots that a node said to have taken, each with the node.
pub type Taken = Arc<Mutex<Vec<(u64, SnapshotId)>>>;

impl World {
    /// Has a node take one of its copy.
    pub fn take_snapshot(&mut self, database: DatabaseId, id: u64) {
        let Some(node) = self.nodes[&id].running().cloned() else { return };
        let wish = Wish {
            id: SnapshotId(node.random()),
            database,
            protected: true,
            scheduled: false,
            by: Caller::named("operator", ""),
        };
        let (taken, trace, snapshot) = (self.snapshots.clone(), self.trace.clone(), wish.id);
        self.nodes.get_mut(&id).expect("looked at above").spawn(async move {
            let answer = node.snapshots.create(&node, wish, PATIENCE).await;
            trace.tell(format!("snapshot {snapshot} of node {id}: {answer:?}"));
            if let Ok(Ok(_)) = answer {
                lock(&taken).push((id, snapshot));
            }
        });
    }

    /// Looks at everything that nodes keep, and for everything that they said to have taken.
    pub fn check_snapshots(&mut self) {
        let taken = std::mem::take(&mut *lock(&self.snapshots));
        let sound: Vec<Arc<Node>> = self
            .nodes
            .values()
            .filter(|node| !self.harmed.contains(&node.id) && !self.emptied.contains(&node.id))
            .filter_map(|node| node.running().cloned())
            .collect();
        for node in sound {
            let (id, shelves) = (node.id().0, node.snapshots.shelves(&node));
            let kept = |shelf: &Shelf| shelf.list().unwrap_or_default();
            let all: Vec<(&Shelf, Kept)> = shelves
                .iter()
                .flat_map(|(_, shelf)| kept(shelf).into_iter().map(move |it| (shelf, it)))
                .collect();
            for (_, snapshot) in taken.iter().filter(|(on, _)| *on == id) {
                if all.iter().all(|(_, kept)| kept.id != *snapshot) {
                    self.find(format!("N1: snapshot {snapshot} of node {id} is gone"));
                }
            }
            for (shelf, kept) in all {
                if let Err(why) = verify(&node, shelf, &kept) {
                    self.find(format!("N2: snapshot {} of node {id} is damaged: {why}", kept.id));
                }
                *self.operations.done.entry("Snapshot".to_owned()).or_default() += 1;
            }
        }
    }
}

/// Its files are as they were written, and its rows are those of one moment.
fn verify(node: &Node, shelf: &Shelf, kept: &Kept) -> Result<(), String> {
    let engine = node.store.engine();
    let verified = shelf.verify(kept.id, &*engine, Millis(0), &mut |_| true);
    let (verdict, _) = verified.map_err(|fault| fault.to_string())?;
    if !verdict.is_good() {
        return Err(verdict.findings.join("; "));
    }
    let rows = shelf.open(kept.id, &*engine).map_err(|fault| fault.to_string())?;
    let noted = query::database_digest(&View(&*rows)).map_err(|fault| fault.to_string())?;
    let found = query::recompute_digest(&View(&*rows)).map_err(|fault| fault.to_string())?;
    if noted != found {
        return Err("its digest is not that of its rows".to_owned());
    }
    Ok(())
}
