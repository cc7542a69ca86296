//! Tests whether full-size packets reach another node and come back.
//!
//! A probe has a connection of its own. On the control stream, a packet that the network drops would hold up every
//! heartbeat behind it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use dag_api::peer::v1 as pb;
use dag_types::NodeId;
use futures::StreamExt;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::control::ControlClient;
use super::dial::Dialer;
use crate::link::{LinkError, Pipe, StreamKind};

/// Larger than a jumbo frame, and small enough for TCP's initial window.
static PADDING: [u8; 10 << 10] = [0; 10 << 10];
/// How long a result is reused, so that hundreds of groups share one probe.
const FRESH: Duration = Duration::from_millis(500);
/// The time between two periodic probes, and the limit of each.
const WATCH_INTERVAL: Duration = Duration::from_secs(4);
/// One periodic probe can fail because the node has restarted.
const FAILURES_NEEDED: u32 = 2;

/// Probes the way to one node.
pub(crate) struct Prober {
    dialer: Arc<Dialer>,
    to: NodeId,
    /// When the last probe ended, and whether it arrived.
    last: Mutex<Option<(Instant, bool)>>,
    /// A group has asked for the result since the last periodic probe.
    is_watched: AtomicBool,
    /// How many periodic probes in a row were lost although a small call arrived.
    failures: AtomicU32,
}

impl Prober {
    pub fn start(dialer: Arc<Dialer>, to: NodeId, control: ControlClient) -> Arc<Self> {
        let stop = dialer.stop.clone();
        let (last, is_watched, failures) = Default::default();
        let prober = Arc::new(Self { dialer, to, last, is_watched, failures });
        tokio::spawn(stop.run_until_cancelled_owned(prober.clone().watch(control)));
        prober
    }

    /// Whether a large frame reaches the node within `limit`.
    pub async fn arrives(&self, limit: Duration) -> bool {
        let mut last = self.last.lock().await;
        if let Some((_, arrived)) = last.filter(|(at, _)| at.elapsed() < FRESH) {
            return arrived;
        }
        let arrived = matches!(timeout(limit, self.exchange(None)).await, Ok(Some(_)));
        *last = Some((Instant::now(), arrived));
        arrived
    }

    /// Whether the node responds only to small frames. It is probed for as long as somebody asks.
    pub fn loses_large_packets(&self) -> bool {
        self.is_watched.store(true, Ordering::Relaxed);
        self.failures.load(Ordering::Relaxed) >= FAILURES_NEEDED
    }

    async fn watch(self: Arc<Self>, control: ControlClient) {
        let mut pipe = None;
        loop {
            let failures = self.failures.load(Ordering::Relaxed);
            sleep(if failures == 0 { WATCH_INTERVAL } else { FRESH }).await;
            let mut is_lost = false;
            let open = pipe.take();
            if self.is_watched.swap(false, Ordering::Relaxed) {
                pipe = timeout(WATCH_INTERVAL, self.exchange(open)).await.ok().flatten();
                let small = pb::control_call::Call::Readiness(Default::default());
                let small = control.call(pb::Group::default(), small, Instant::now() + FRESH * 2);
                is_lost = pipe.is_none() && matches!(small.await, Err(LinkError::Refused(_)));
            }
            let failures = if is_lost { failures.saturating_add(1) } else { 0 };
            self.failures.store(failures, Ordering::Relaxed);
        }
    }

    /// The call names no group, so the node refuses it. Any answer proves that it arrived. Returns the connection.
    async fn exchange(&self, open: Option<Pipe>) -> Option<Pipe> {
        let mut pipe = match open {
            Some(pipe) => pipe,
            None => self.dialer.open(self.to, StreamKind::Control).await.ok()?.pipe,
        };
        let padded = pb::ReadinessCall { padding: PADDING[..].into(), ..Default::default() };
        let call = Some(pb::control_call::Call::Readiness(padded));
        let calls = vec![pb::ControlCall { id: 1, group: Some(pb::Group::default()), call }];
        let frame = Some(pb::frame::Frame::Calls(pb::ControlCalls { calls }));
        pipe.sender.send(pb::Frame { frame }).await.ok()?;
        let answer = pipe.receiver.next().await?.ok()?;
        matches!(answer.frame, Some(pb::frame::Frame::Answers(_))).then_some(pipe)
    }
}
