//! Calls to one particular node, for work that no other node can do in its place.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use dag_api::admin::v1::NodeStatus;
use dag_api::admin::v1::backup_service_client::BackupServiceClient;
use dag_api::admin::v1::restore_service_client::RestoreServiceClient;
use dag_api::limits::{BACKUP_RESPONSE_BYTES_MAX, RESTORE_REQUEST_BYTES_MAX, WIRE_BYTES_MAX};
use dag_api::{Problem, Reason};
use dag_client::PersonChannel;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use units::HostPort;

use crate::admin::Admin;
use crate::way::{CONNECT, Way};

/// The pause before a retry starts with the first value, and doubles up to the second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(300));

/// The generated client of a service on `listen.admin`.
pub trait Stub {
    /// A client with the limits of its service.
    fn on(channel: PersonChannel) -> Self;
}

/// The generated client of the `BackupService`.
pub type BackupClient = BackupServiceClient<PersonChannel>;

impl Stub for BackupClient {
    fn on(channel: PersonChannel) -> Self {
        Self::new(channel).max_decoding_message_size(BACKUP_RESPONSE_BYTES_MAX)
    }
}

/// The generated client of the `RestoreService`.
pub type RestoreClient = RestoreServiceClient<PersonChannel>;

impl Stub for RestoreClient {
    fn on(channel: PersonChannel) -> Self {
        let client = Self::new(channel).max_encoding_message_size(RESTORE_REQUEST_BYTES_MAX);
        client.max_decoding_message_size(WIRE_BYTES_MAX * 4)
    }
}

/// A connection that is being opened, or the result of that.
type Connection = Shared<BoxFuture<'static, Result<(Channel, Weak<()>), Status>>>;

/// A node, with a connection that its clones share and that is kept until it fails.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its number, or 0 if that is unknown.
    pub id: u64,
    /// Its name, or else its address.
    pub name: String,
    /// Whether the other nodes can reach it.
    pub is_reachable: bool,
    pub(crate) address: Option<HostPort>,
    pub(crate) way: Way,
    connection: Arc<Mutex<Option<Connection>>>,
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
            way: admin.way().clone(),
            connection: Arc::default(),
        }
    }

    /// The node with this `listen.admin`.
    pub fn at(way: &Way, address: &HostPort) -> Self {
        let (name, address, way) = (address.to_string(), Some(address.clone()), way.clone());
        Self { id: 0, name, is_reachable: true, address, way, connection: Arc::default() }
    }

    /// Makes one call, which may take `limit`.
    pub async fn call<C: Stub, Q: Clone, T>(
        &self,
        limit: Duration,
        request: &Q,
        call: impl AsyncFn(&mut C, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let step = self.way.deadline.step();
        let mut client = self.client(CONNECT).await?;
        self.answer(step.allows(limit), call(&mut client, self.way.request(request.clone()))).await
    }

    /// A client for calls that go through [`Self::answer`]. A new connection may take `limit`.
    pub async fn client<C: Stub>(&self, limit: Duration) -> Result<C, Status> {
        let (channel, _) = self.connect(limit).await?;
        Ok(C::on(PersonChannel::new(channel, self.way.tls().as_ref())))
    }

    /// Waits for the response to a call, for at most `limit`.
    pub async fn answer<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let answer = self.way.answer(limit, call).await;
        if answer.as_ref().is_err_and(|status| Problem::from_status(status).is_none()) {
            self.connection().take();
        }
        answer
    }

    /// The next message of a stream. The timeout limits the pause before it, and not the whole stream.
    pub async fn next<T>(&self, stream: &mut Streaming<T>) -> Result<Option<T>, Status> {
        self.answer(self.way.deadline.left(), async { stream.message().await.map(Response::new) })
            .await
    }

    /// Concurrent callers share one attempt, so that a silent node does not get a socket from each.
    fn connect(&self, limit: Duration) -> Connection {
        let mut kept = self.connection();
        kept.take_if(|connection| match connection.peek() {
            Some(Ok((_, life))) => life.strong_count() == 0,
            Some(Err(_)) => true,
            None => false,
        });
        let begin = || {
            let (way, address) = (self.way.clone(), self.address.clone());
            let opening = async move {
                match address {
                    Some(address) => way.open(&address, limit).await,
                    None => Err(Status::unavailable("has no known admin address")),
                }
            };
            let opening: Connection = opening.boxed().shared();
            // A task connects, so that a distant node is ready next time even if its callers stop waiting.
            tokio::spawn(opening.clone());
            opening
        };
        kept.get_or_insert_with(begin).clone()
    }

    fn connection(&self) -> MutexGuard<'_, Option<Connection>> {
        self.connection.lock().expect("no panic while held")
    }
}

/// Repeats an attempt for up to `patience` while `may_pass` accepts its failure, so that a restart of the node does
/// not end a command.
pub async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    patience: Duration,
    may_pass: impl Fn(&E) -> bool,
    attempt: impl Fn() -> F,
) -> Result<T, E> {
    let (begun, mut pause) = (Instant::now(), PAUSE.0);
    loop {
        match attempt().await {
            Err(error) if may_pass(&error) && begun.elapsed() + pause < patience => {}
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

/// Whether the same call may succeed later or on another node.
pub(crate) fn is_retryable(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    match Problem::from_status(status) {
        Some(problem) => problem.is_retryable(),
        // A connection that breaks during a call is reported with any of these.
        None => {
            matches!(status.code(), Unavailable | DeadlineExceeded | Cancelled | Unknown | Internal)
        }
    }
}
