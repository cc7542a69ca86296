//! Calls to one particular node, for work that no other node can do in its place.

use std::time::{Duration, Instant};

use dag_api::admin::v1::NodeStatus;
use dag_api::{Problem, Reason};
use tonic::{Code, Response, Status};
use units::HostPort;

use crate::admin::{Admin, Client, attempt};

/// The pause before a retry starts with the first value, and doubles up to the second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(300));

/// A node as the status lists it.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its number, or 0 if that is unknown.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Whether the other nodes can reach it.
    pub is_reachable: bool,
    address: Option<HostPort>,
    pub(crate) admin: Admin,
}

impl Member {
    /// The node is called with the certificate, reason and deadline of `admin`.
    pub fn new(admin: &Admin, status: &NodeStatus) -> Self {
        let identity = status.node.clone().unwrap_or_default();
        Self {
            id: identity.node_id,
            name: identity.name,
            is_reachable: status.reachable,
            address: status.admin_address.parse().ok(),
            admin: admin.clone(),
        }
    }

    /// Its `listen.admin`.
    pub fn address(&self) -> Result<&HostPort, Status> {
        self.address.as_ref().ok_or_else(|| Status::unavailable("has no known admin address"))
    }

    /// Makes one call of the admin service, which may take `limit`.
    pub async fn call<Q: Clone, T>(
        &self,
        limit: Duration,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        attempt(&self.admin.way().step(), self.address()?, limit, request, call).await
    }
}

/// Repeats an attempt for up to `patience` while `may_pass` accepts its failure, so that a restart of the node does
/// not end a command.
pub async fn retry<T, F: Future<Output = Result<T, Status>>>(
    patience: Duration,
    may_pass: impl Fn(&Status) -> bool,
    attempt: impl Fn() -> F,
) -> Result<T, Status> {
    let (begun, mut pause) = (Instant::now(), PAUSE.0);
    loop {
        match attempt().await {
            Err(status) if may_pass(&status) && begun.elapsed() + pause < patience => {}
            result => return result,
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
    }
}

/// Whether the node that a call went to may respond differently a little later.
pub fn is_transient(status: &Status) -> bool {
    use Reason::{DeadlineExceeded, OutcomeUnknown, Overloaded, ShuttingDown, Starting};
    match Problem::from_status(status).map(|problem| problem.reason) {
        Some(Starting | ShuttingDown | Overloaded | DeadlineExceeded | OutcomeUnknown) => true,
        Some(_) => false,
        None => status.code() != Code::Unimplemented,
    }
}
