//! Adopts the timeouts that the control log prescribes. [`active_manager::control::timing`] has the rules.

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::timing::Timing;
use dac::LeaseTimes;

use super::gate;
use crate::cluster::ClusterNode;
use crate::formation::Stage;

const RETRY: Duration = Duration::from_secs(1);

/// The times of the gate.
pub fn lease_times(timing: &Timing) -> LeaseTimes {
    let present = gate::lease_times(Some(timing.control));
    timing.next.map_or(present, |next| present.between(gate::lease_times(Some(next))))
}

/// The timeouts of the Raft groups.
pub fn group_timeouts(timing: &Timing) -> replication::Timeouts {
    let timeouts = timing.groups();
    replication::Timeouts {
        heartbeat: timeouts.heartbeat_ms.into(),
        election_min: timeouts.election_ms_min.into(),
        election_max: timeouts.election_ms_max.into(),
    }
}

/// Runs until the node is stopped.
pub async fn run(node: Arc<ClusterNode>) {
    let mut control = node.control_changes();
    loop {
        if let Err(error) = adopt(&node).await {
            tracing::error!(error, "cannot save the new timeouts");
            if node.pause(RETRY).await {
                continue;
            }
        }
        if node.stopping.run_until_cancelled(control.changed()).await.is_none() {
            return;
        }
    }
}

async fn adopt(node: &Arc<ClusterNode>) -> Result<(), String> {
    let (Ok(member), Some(state)) = (node.member(), node.control()) else { return Ok(()) };
    // A log that is being replayed shows timeouts that this node has already left behind.
    let is_current = state.node(node.id()).is_some_and(|own| own.boot() == node.boot());
    let (wanted, present) = (Timing::of(&state.dag), member.timing());
    if !is_current || !node.has_own_control() || wanted == present {
        return Ok(());
    }
    let (here, stage) = (node.clone(), Stage::Member(member.formation.with_timing(wanted)));
    let saving = node.blocking(move || stage.save(&*here.store.disk, here.store.root.folder()));
    let Some(saved) = saving.await else { return Ok(()) };
    saved.map_err(|refusal| refusal.to_string())?;
    member.gate.set_times(lease_times(&wanted));
    member.registry.set_timeouts(group_timeouts(&wanted));
    *member.timing.lock().expect("no holder of this lock panics") = wanted;
    tracing::info!(timeouts = %wanted.groups(), "adopted other timeouts");
    Ok(())
}

impl ClusterNode {
    /// The index of the timeouts that this node has on disk and in effect.
    pub fn timeouts_index(&self) -> u64 {
        self.member().map_or(0, |member| member.timing().index)
    }
}
