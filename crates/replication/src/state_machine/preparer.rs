//! The task that computes a leader's entries [ahead](crate::ahead) of their commit.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{BRIEF_COMMANDS, Batch, CopyState, SLOW_TOOK, commands};
use crate::offload::Offload;
use crate::overlay::Overlay;
use crate::replay::decode;
use crate::types::{RaftEntry, Reply};

/// Prepares entries for one Raft instance.
pub(crate) struct Preparer {
    pub(super) copy: Arc<CopyState>,
    pub(super) instance: u64,
}

impl Preparer {
    /// Runs until the instance is replaced.
    pub async fn run(self) {
        let mut took = Duration::ZERO;
        loop {
            self.copy.appended.notified().await;
            loop {
                // The entry leaves for the followers first, and a commit that is due is written first.
                tokio::task::yield_now().await;
                let fence = self.copy.instance.clone().lock_owned().await;
                if *fence != self.instance {
                    return;
                }
                let Some(entry) = self.copy.next_unprepared() else { break };
                let is_brief = took <= SLOW_TOOK
                    && self.copy.is_brief(std::slice::from_ref(&entry), BRIEF_COMMANDS);
                let offload = if is_brief { Offload::InPlace } else { self.copy.offload };
                let (copy, began) = (self.copy.clone(), Instant::now());
                let work = move || {
                    let _fence = fence;
                    copy.prepare(entry);
                };
                // A fault is left to the commit, because the entry may never get there.
                let _ = offload.run_caught(work).await;
                took = began.elapsed();
            }
        }
    }
}

impl CopyState {
    /// The caller holds the fence.
    fn next_unprepared(&self) -> Option<RaftEntry> {
        let (log, index) = (self.store.log(), self.prepared().next_index(self.applied())?);
        if !self.is_leader() || log.id_at(index).is_none() || !log.in_memory(index) {
            return None;
        }
        decode(log.read(index, index + 1, 0).ok()?.pop()?).ok()
    }

    /// Only commands are prepared, since they leave [`super::Seen`] as it is. The caller holds the fence.
    fn prepare(&self, entry: RaftEntry) {
        let (machine, seen) = (self.machine.as_deref(), self.seen.borrow().clone());
        self.prepared().prepare(&*self.store.state(), entry, |below, entry| {
            let mut batch = Batch {
                checks_mount: true,
                jump: None,
                machine,
                view: Overlay::new(below, commands(entry)),
                seen,
            };
            let reply = batch.apply(entry).ok().filter(|it| matches!(it, Reply::Commands(_)))?;
            Some((batch.view.into_changes(), reply))
        });
    }
}
