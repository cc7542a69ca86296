//! The periodic work of all groups of a node, in one task: heartbeats and fitness samples.
//!
//! Each peer gets the heartbeats of all groups in one frame. No task of an idle group is woken for them on either side.

use std::sync::Arc;
use std::time::Duration;

use dag_types::DatabaseId;
use dag_types::fitness::SAMPLE_INTERVAL;
use openraft::AsyncRuntime;
use tokio::time::{Instant, sleep};

use crate::mux::{Heartbeats, Peers};
use crate::registry::GroupTable;
use crate::timeouts::SharedTimeouts;

/// Longer than any attempt, to which the gate shortens it.
const WHOLE_ATTEMPT: Duration = Duration::from_secs(60);

/// Runs until it is dropped.
pub(crate) async fn run<R: AsyncRuntime>(
    table: Arc<GroupTable<R>>,
    peers: Arc<Peers>,
    timeouts: SharedTimeouts,
) {
    let beats = async {
        for beat in 0..u64::MAX {
            let timeouts = timeouts.get();
            let interval = Duration::from_millis(timeouts.heartbeat);
            peers.clock.wind(interval);
            let (next, now) = (sleep(interval), peers.clock.now());
            let mut heartbeats = Heartbeats::new();
            table.for_each(|database, group| {
                if beat.is_multiple_of(timeouts.stride(database)) {
                    group.beat(now, &mut heartbeats);
                }
            });
            peers.send_heartbeats(heartbeats);
            next.await;
        }
    };
    let samples = async {
        loop {
            sleep(Duration::from_millis(SAMPLE_INTERVAL.0)).await;
            let gate_permits = peers.dialer().gate.as_ref().is_none_or(|gate| {
                gate.permit(DatabaseId::DIRECTORY, Instant::now() + WHOLE_ATTEMPT).is_ok()
            });
            table.for_each(|_, group| group.take_sample(gate_permits));
        }
    };
    let ((), ()) = futures::future::join(beats, samples).await;
}
