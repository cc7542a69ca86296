//! Notices that a peer's process has ended, without waiting for its silence.
//!
//! Two observations must agree: no stream brings the peer's heartbeats any more, and its machine refuses a new
//! connection or a later start of the node answers it. A reset or a timeout proves nothing. Nor does a refusal alone,
//! which a firewall can send while the peer's own streams work.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dag_types::NodeId;

use super::dial::Dialer;
use crate::link::{LinkError, StreamKind};
use crate::peer::PeerIdentity;

/// The pauses after attempts to connect that proved nothing, in ms. A process that is ending closes its connections
/// and its listener in any order.
const PAUSES: [u64; 5] = [5, 20, 80, 320, 0];

/// Counts the open streams on which each peer has sent heartbeats.
#[derive(Default)]
pub(crate) struct HeartbeatStreams(Mutex<BTreeMap<NodeId, Arc<()>>>);

impl HeartbeatStreams {
    /// Counts a stream until the result is dropped.
    pub fn open(&self, node: NodeId) -> Arc<()> {
        self.lock().entry(node).or_default().clone()
    }

    fn any(&self, node: NodeId) -> bool {
        self.lock().get(&node).is_some_and(|streams| Arc::strong_count(streams) > 1)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the process of `peer`, whose stream of heartbeats has just ended, is gone.
pub(super) async fn has_crashed(dialer: &Dialer, peer: &PeerIdentity) -> bool {
    let is_heard = || dialer.heartbeat_streams.any(peer.node);
    for pause in PAUSES {
        if is_heard() {
            break;
        }
        match dialer.open(peer.node, StreamKind::Control).await {
            Ok(opened) => return opened.peer.boot.counter > peer.boot.counter && !is_heard(),
            Err(LinkError::NotListening { .. }) => return !is_heard(),
            Err(LinkError::Refused(_)) => break,
            Err(_) => tokio::time::sleep(Duration::from_millis(pause)).await,
        }
    }
    false
}
