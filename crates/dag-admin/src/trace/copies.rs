//! Which copy of a database a search reads.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dag_api::admin::v1::{CopyStatus, GetStatusResponse, NodeStatus};
use dag_api::limits::WIRE_BYTES_MAX;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{ReadConsistency, ReadOptions};
use dag_api::{Problem, Reason, Retry};
use dag_client::PersonChannel;
use dag_types::DatabaseId;
use tokio::sync::OnceCell;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::way::{CONNECT, Way};

/// How long an active copy may take for a call, or keep asking for a retry, before another copy is read.
const ACTIVE: Duration = Duration::from_secs(3);
/// The same for a reader of whole traces, whose pages are full and who has nobody waiting at a search field.
const ACTIVE_IN_BULK: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// The nodes that a search can ask. It connects to each at most once, so a silent node delays it only once.
pub struct Search<'a> {
    way: &'a Way,
    status: &'a GetStatusResponse,
    nodes: BTreeMap<u64, Node<'a>>,
    /// For each call. Several in a row have to fit into the caller's timeout.
    patience: Duration,
}

struct Node<'a> {
    status: &'a NodeStatus,
    channel: OnceCell<Result<Channel, Status>>,
}

/// What was read from a database.
#[derive(Debug, Clone)]
pub struct Reading<T> {
    /// The answer.
    pub value: T,
    /// The node whose copy was read because the active one did not answer. Recent changes may be missing.
    pub stale_on: Option<u64>,
}

/// One copy, as it is being read.
pub(crate) struct Source<'a> {
    way: &'a Way,
    client: MailboxServiceClient<PersonChannel>,
    patience: Duration,
    pub(super) is_stale: bool,
}

impl Source<'_> {
    pub(super) fn options(&self) -> Option<ReadOptions> {
        let consistency = ReadConsistency::Stale.into();
        self.is_stale.then_some(ReadOptions { consistency, min_token: None })
    }

    pub(super) async fn call<Q, T>(
        &self,
        message: Q,
        method: impl AsyncFnOnce(
            &mut MailboxServiceClient<PersonChannel>,
            Request<Q>,
        ) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let mut request = self.way.request(message);
        request.set_timeout(self.patience);
        self.way.answer(self.patience, method(&mut self.client.clone(), request)).await
    }
}

impl<'a> Search<'a> {
    /// Asks the nodes of this status, as the caller of `admin` and with its reason.
    pub fn new(admin: &'a Admin, status: &'a GetStatusResponse) -> Self {
        let node = |status: &'a NodeStatus| {
            Some((status.node.as_ref()?.node_id, Node { status, channel: OnceCell::new() }))
        };
        let nodes = status.nodes.iter().filter_map(node).collect();
        Self { way: admin.way(), status, nodes, patience: ACTIVE.min(admin.patience() / 4) }
    }

    /// The same, with more time for each call.
    pub fn in_bulk(admin: &'a Admin, status: &'a GetStatusResponse) -> Self {
        Self { patience: ACTIVE_IN_BULK.min(admin.patience() / 3), ..Self::new(admin, status) }
    }

    /// All databases that hold mailboxes.
    pub fn databases(&self) -> Vec<DatabaseId> {
        let ids = self.status.databases.iter().map(|database| DatabaseId(database.database_id));
        ids.filter(|id| *id >= DatabaseId::FIRST_MAILBOX_DATABASE).collect()
    }

    /// The node on which the status shows the database mounted.
    pub fn active(&self, database: DatabaseId) -> Option<u64> {
        let mut copies = self.status.copies.iter().filter(|copy| copy.database_id == database.0);
        copies.find(|copy| copy.status() == CopyStatus::Mounted).map(|copy| copy.node_id)
    }

    /// Runs all calls of `read` against one copy: the active one, or else the best other one.
    pub(crate) async fn read<T>(
        &self,
        database: DatabaseId,
        what: &str,
        read: impl AsyncFn(&Source<'_>) -> Result<T, Status>,
    ) -> Result<Reading<T>> {
        let attempt = async |node, is_stale| read(&self.source(node, is_stale).await?).await;
        let (begun, mut active) = (Instant::now(), self.active(database));
        while let Some(node) = active {
            match attempt(node, false).await {
                Ok(value) => return Ok(Reading { value, stale_on: None }),
                Err(status) if is_final(&status) => return Err(Failure::of_status(what, &status)),
                Err(status) => active = self.next_active(node, &status),
            }
            active = active.filter(|_| begun.elapsed() < self.patience);
            if active.is_some() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        let mut failure = Failure::new(Exit::Failed, what).next("dagctl status");
        failure.reason = Some(Reason::NotActiveCopy.as_str());
        let mut has_response = false;
        for node in self.copies(database) {
            match attempt(node, true).await {
                Ok(value) => return Ok(Reading { value, stale_on: Some(node) }),
                Err(status) if is_final(&status) => return Err(Failure::of_status(what, &status)),
                Err(status) => {
                    let Some(problem) = Problem::from_status(&status) else { continue };
                    let name = Names::of(self.status).name(node);
                    failure = failure.why(format!("{name}: {}", problem.message));
                    (failure.reason, has_response) = (Some(problem.reason.as_str()), true);
                }
            }
        }
        Err(if has_response { failure } else { failure.why("no copy of it responds") })
    }

    async fn source(&self, node: u64, is_stale: bool) -> Result<Source<'a>, Status> {
        let node = self.nodes.get(&node).ok_or_else(|| Status::unavailable("is not a member"))?;
        let connect = async || {
            let address = node.status.api_address.parse();
            let address = address.map_err(|_| Status::unavailable("has no client address"))?;
            self.way.connect(&address, CONNECT.min(self.patience)).await
        };
        let channel = node.channel.get_or_init(connect).await.clone()?;
        let channel = PersonChannel::new(channel, self.way.tls().as_ref());
        let client = MailboxServiceClient::new(channel).max_decoding_message_size(WIRE_BYTES_MAX);
        Ok(Source { way: self.way, client, patience: self.patience, is_stale })
    }

    /// Whom to ask after the copy that was thought to be active has declined.
    fn next_active(&self, asked: u64, status: &Status) -> Option<u64> {
        let problem = Problem::from_status(status)?;
        if problem.reason.retry() == Retry::Later {
            return Some(asked);
        }
        let endpoint = problem.facts.active_endpoint?;
        let mut others = self.nodes.iter().filter(|(id, _)| **id != asked);
        others.find(|(_, it)| self.way.url(&it.status.api_address) == endpoint).map(|(id, _)| *id)
    }

    /// The reachable nodes with a copy, the most advanced copy first.
    fn copies(&self, database: DatabaseId) -> Vec<u64> {
        let is_reachable = |id| self.nodes.get(&id).is_some_and(|node| node.status.reachable);
        let copies = self.status.copies.iter().filter(|copy| copy.database_id == database.0);
        let mut copies: Vec<_> = copies.filter(|copy| is_reachable(copy.node_id)).collect();
        copies.sort_by_key(|copy| Reverse((copy.generation, copy.applied_index)));
        copies.into_iter().map(|copy| copy.node_id).collect()
    }
}

/// Whether another copy would respond in the same way.
fn is_final(status: &Status) -> bool {
    match Problem::from_status(status) {
        Some(problem) => matches!(problem.reason.retry(), Retry::Never | Retry::Relocate),
        None => !matches!(
            status.code(),
            Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown
        ),
    }
}
