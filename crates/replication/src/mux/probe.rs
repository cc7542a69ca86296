//! Tests whether full-size packets reach another node.
//!
//! A probe has a connection of its own. On the control stream, a packet that the network drops would hold up every
//! heartbeat behind it.

use std::sync::Arc;
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_types::NodeId;
use futures::StreamExt;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::dial::Dialer;
use crate::link::StreamKind;

/// Larger than a jumbo frame, and small enough for TCP's initial window.
static PADDING: [u8; 10 << 10] = [0; 10 << 10];
/// How long a result is reused, so that hundreds of groups share one probe.
const FRESH: Duration = Duration::from_millis(500);

/// Probes the way to one node.
pub(crate) struct Prober {
    dialer: Arc<Dialer>,
    to: NodeId,
    /// When the last probe ended, and whether it arrived.
    last: Mutex<Option<(Instant, bool)>>,
}

impl Prober {
    pub fn new(dialer: Arc<Dialer>, to: NodeId) -> Self {
        Self { dialer, to, last: Mutex::default() }
    }

    /// Whether a large frame reaches the node within `limit`.
    pub async fn arrives(&self, limit: Duration) -> bool {
        let mut last = self.last.lock().await;
        if let Some((_, arrived)) = last.filter(|(at, _)| at.elapsed() < FRESH) {
            return arrived;
        }
        let arrived = tokio::time::timeout(limit, self.exchange()).await == Ok(Some(()));
        *last = Some((Instant::now(), arrived));
        arrived
    }

    /// The call names no group, so the node refuses it. Any answer proves that it arrived.
    async fn exchange(&self) -> Option<()> {
        let mut pipe = self.dialer.open(self.to, StreamKind::Control).await.ok()?.pipe;
        let padded = pb::ReadinessCall { padding: PADDING[..].into(), ..Default::default() };
        let call = Some(pb::control_call::Call::Readiness(padded));
        let calls = vec![pb::ControlCall { id: 1, group: Some(pb::Group::default()), call }];
        let frame = Some(pb::frame::Frame::Calls(pb::ControlCalls { calls }));
        pipe.sender.send(pb::Frame { frame }).await.ok()?;
        let answer = pipe.receiver.next().await?.ok()?;
        matches!(answer.frame, Some(pb::frame::Frame::Answers(_))).then_some(())
    }
}
