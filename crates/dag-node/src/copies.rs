//! The copies on this node, which are opened, seeded, checked, compared and removed here.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`driver`] | Starts and stops copies, and changes voters, as the control log requires |
//! | `close`, `control_copy` | Closes a copy, and opens one of a re-formed control group |
//! | [`reports`] | Describes every copy of the DAG |
//! | [`seeds`], [`snapshots`] | Builds a copy from another, and keeps earlier states |
//! | [`scrub`], [`compare`], [`repair`], [`tidy`] | Finds and repairs corruption, finds divergence, and reclaims space |
//! | [`retention`], [`erasure`] | Keeps the log for copies that are behind, and erases removed mail from the disk |
//! | [`indexer`] | Builds, merges and erases the files that make searches and listings faster |
//! | [`presence`] | Fails a copy whose files were deleted, replaced or unmounted |
//! | [`held`], [`marks`] | Holds a copy still for a recovery, and bounds what a lost site takes with it |
//! | [`examination`], [`readable`], [`salvage`] | Reads a stopped or damaged copy before anything is given up |
//! | [`rebuild`] | Replaces a failed copy of the control group |
//! | [`space`] | Measures the free space of each copy's volume |
//! | [`leave`], [`turned_back`] | Hands over before a shutdown, and detects a disk that was rolled back |

mod close;
pub mod compare;
pub(crate) mod control_copy;
pub mod driver;
pub mod erasure;
pub mod examination;
pub mod held;
pub mod indexer;
pub mod leave;
pub mod log_offers;
pub mod lost_tail;
pub mod marks;
pub mod presence;
pub mod readable;
pub mod rebuild;
pub mod repair;
pub mod reports;
pub mod retention;
pub mod salvage;
pub mod scrub;
pub mod seeds;
pub mod snapshots;
pub mod space;
pub mod tidy;
pub mod turned_back;

use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use active_manager::pace::Pace;
use dag_types::DatabaseId;
use tokio::sync::watch;

use crate::cluster::ClusterNode;
use crate::journal::{CopyOf, Event};

/// A node with the state of its local copies.
pub struct CopyNode {
    cluster: Arc<ClusterNode>,
    pub held: held::Held,
    pub examinations: examination::Examinations,
    pub seeds: seeds::Seeds,
    pub snapshots: snapshots::Snapshots,
    pub scrubs: scrub::Scrubs,
    pub bad_bodies: repair::ledger::BadBodies,
    pub erasures: erasure::Erasures,
    pub differing: compare::Differing,
    pub marks: marks::Marks,
    pub lost_tails: lost_tail::LostTails,
    /// Where the logs of the active copies ended, and when.
    paces: Mutex<HashMap<DatabaseId, Pace>>,
    /// The directory and the mailbox databases by name, and whether each is mounted here.
    pub served: watch::Sender<BTreeMap<String, bool>>,
}

impl CopyNode {
    pub(crate) fn new(cluster: ClusterNode) -> Self {
        Self {
            held: Default::default(),
            examinations: Default::default(),
            seeds: Default::default(),
            snapshots: Default::default(),
            scrubs: Default::default(),
            bad_bodies: Default::default(),
            erasures: Default::default(),
            differing: Default::default(),
            marks: marks::Marks::of(&cluster.store),
            lost_tails: Default::default(),
            paces: Mutex::default(),
            served: watch::Sender::default(),
            cluster: Arc::new(cluster),
        }
    }

    /// Fails this node's copy of a database, because its files are corrupt. Another copy takes over, and a new one is
    /// seeded in its place.
    pub fn fail_copy(self: &Arc<Self>, database: DatabaseId, why: &str) {
        let group = self.member().ok().and_then(|member| member.registry.get(database));
        let Some(group) = group else { return };
        let spec = group.spec();
        if !self.failed.note(database, spec.replica, why) {
            return;
        }
        tracing::error!(db = %database, why, "the copy has failed");
        let copy = CopyOf::new(database, spec.generation, spec.replica);
        self.journal.write(&Event::ReplicaFailed { copy, why });
        let node = self.clone();
        self.spawn(async move {
            let Ok(member) = node.member() else { return };
            member.registry.stop(database).await;
            node.seeds.close_source(database);
            node.close_copy(database).await;
            node.wake.notify_one();
        });
    }
}

impl Deref for CopyNode {
    type Target = Arc<ClusterNode>;

    fn deref(&self) -> &Self::Target {
        &self.cluster
    }
}
