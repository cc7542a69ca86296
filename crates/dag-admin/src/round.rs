//! One round of connections to a list of nodes, in which a silent node does not hold up the next.
//!
//! Only the connections overlap, as in Happy Eyeballs (RFC 8305). The caller sends one request at a time.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::target::Known;
use crate::way::{CONNECT, Way};

/// How long a node has to itself before the next one is tried as well.
const STAGGER: Duration = Duration::from_millis(200);

/// See the module. Dropping it abandons the connections that are still being made.
pub(crate) struct Round {
    way: Way,
    waiting: VecDeque<Known>,
    connecting: JoinSet<(Known, Result<Channel, Status>)>,
    stagger: Duration,
}

impl Round {
    /// Tries the nodes in this order, at their `admin` addresses.
    pub(crate) fn new(way: &Way, nodes: Vec<Known>) -> Self {
        let (way, waiting) = (way.clone(), nodes.into());
        Self { way, waiting, connecting: JoinSet::new(), stagger: STAGGER }
    }

    /// Gives the first node this much time to itself.
    pub(crate) fn with_head_start(self, stagger: Duration) -> Self {
        Self { stagger, ..self }
    }

    /// The next node that has answered or has failed to. `None` when all have.
    pub(crate) async fn next(&mut self) -> Option<(Known, Result<Channel, Status>)> {
        let done = loop {
            if let Some(done) = self.connecting.try_join_next() {
                break done;
            }
            let Some(node) = self.waiting.pop_front() else {
                break self.connecting.join_next().await?;
            };
            let way = self.way.clone();
            self.connecting.spawn(async move {
                let connected = way.connect(&node.admin, CONNECT).await;
                (node, connected)
            });
            // With a short timeout, the last nodes must still get their turn.
            let share = self.way.deadline.left() / 2;
            let stagger = std::mem::replace(&mut self.stagger, STAGGER).min(share);
            if let Ok(done) = timeout(stagger, self.connecting.join_next()).await {
                break done?;
            }
        };
        Some(done.expect("connecting does not panic"))
    }
}
