//! How far this node is with replacing a failed copy of the control group. [`crate::copies::rebuild`] does the work.

use std::sync::{Mutex, MutexGuard};

use active_manager::control::ControlState;
use dag_types::{DatabaseId, Generation, ReplicaId};

use crate::cluster::ClusterNode;
use crate::store::Store;

const CONTROL: DatabaseId = DatabaseId::CONTROL;
const FILE: &str = "control-copy";
/// A disk that loses more copies than this during one run of the node is not given another.
const REBUILDS_MAX: u32 = 3;

/// A copy of the control group that replaces a failed one.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RebuiltCopy {
    /// The generation of its group.
    #[prost(uint32, tag = "1")]
    pub generation: u32,
    /// Its id.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
}

impl RebuiltCopy {
    /// Whether a state is from before the entry that assigned this copy. The node has already acted on later ones.
    pub fn is_ahead_of(self, state: &ControlState) -> bool {
        state.control_generation().0 == self.generation && state.next_replica <= self.replica
    }
}

/// Why a node does not ask for a new copy of the control group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RebuildObstacle {
    /// The data directory or the copy's volume is gone.
    FilesLost,
    /// Earlier replacements have failed too.
    DiskFails,
}

/// See the module.
#[derive(Debug)]
pub struct ControlRebuild(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    copy: Option<RebuiltCopy>,
    rebuilds: u32,
    /// The published control state, if there is one, does not come from the copy that runs here.
    is_catching_up: bool,
    /// The generation and the index of the published state.
    published: (Generation, u64),
    /// Another node's state and its index, until the driver publishes it.
    borrowed: Option<(ControlState, u64)>,
}

impl ControlRebuild {
    /// If the record is unreadable, the node tries its first copy, and learns of the new one from its peers again.
    pub fn of(store: &Store) -> Self {
        let copy = store.read_record(FILE).ok().flatten();
        Self(Mutex::new(Progress { copy, ..Progress::default() }))
    }

    /// The newest copy that has replaced a failed one. It may belong to an earlier generation.
    pub fn copy(&self) -> Option<RebuiltCopy> {
        self.progress().copy
    }

    /// Whether this is that copy.
    pub fn is_rebuilt(&self, replica: ReplicaId) -> bool {
        self.copy().is_some_and(|copy| copy.replica == replica.0)
    }

    /// Notes that the published state no longer says how far this node's own copy is.
    pub fn begin_catching_up(&self) {
        self.progress().is_catching_up = true;
    }

    /// Notes which state is published, and whether it is that of this node's own copy.
    pub fn note_published(&self, at: (Generation, u64), is_own: bool) {
        let mut progress = self.progress();
        (progress.published, progress.is_catching_up) = (at, !is_own);
    }

    /// The index of the published state, or 0 if that belongs to another generation.
    pub fn published_index(&self, generation: Generation) -> u64 {
        let (published, index) = self.progress().published;
        if published == generation { index } else { 0 }
    }

    /// Leaves another node's state for the driver.
    pub fn offer(&self, state: ControlState, index: u64) {
        self.progress().borrowed = Some((state, index));
    }

    /// Takes what was offered last.
    pub fn take_offer(&self) -> Option<(ControlState, u64)> {
        self.progress().borrowed.take()
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl ClusterNode {
    /// Whether this node's control state comes from a copy of its own that works. Otherwise the node asks for no
    /// lease, and its state counts for nothing when the control group is reformed.
    pub fn has_own_control(&self) -> bool {
        self.failed.of(CONTROL).is_none() && !self.control_rebuild.progress().is_catching_up
    }

    /// Why this node could not use a new copy of the control group.
    pub fn rebuild_obstacle(&self) -> Option<RebuildObstacle> {
        let folder = self.store.place(CONTROL, "").folder;
        let is_unmounted = self.store.disk.guard().is_some_and(|it| it.check(&folder).is_err());
        if self.store.root.fault().is_some() || is_unmounted {
            return Some(RebuildObstacle::FilesLost);
        }
        let rebuilds = self.control_rebuild.progress().rebuilds;
        (rebuilds >= REBUILDS_MAX).then_some(RebuildObstacle::DiskFails)
    }

    /// Makes a copy the one that this node runs from now on, also after a restart; blocks.
    pub fn adopt_control_copy(&self, copy: RebuiltCopy) -> std::io::Result<()> {
        self.store.write_record(FILE, &copy)?;
        let mut progress = self.control_rebuild.progress();
        (progress.copy, progress.is_catching_up) = (Some(copy), true);
        progress.rebuilds += 1;
        Ok(())
    }
}
