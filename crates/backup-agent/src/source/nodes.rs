//! Connections to the nodes, and the choice of a node for each call.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use backup_rules::Kind;
use bytes::Bytes;
use dag_api::Problem;
use dag_api::admin::v1::backup_service_client::BackupServiceClient;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::{
    BackupCursor, BackupToken, BackupView, CloseViewRequest, CopyStatus, DescribeDagRequest,
    DescribeDagResponse, GetStatusRequest, GetStatusResponse, GetTokenRequest, ListDigestsRequest,
    ListDigestsResponse, NodeState, OpenViewRequest, ReadBodiesRequest, ReadBodiesResponse,
    ReadChangesRequest, ReadChangesResponse, ReadRowsRequest, ReadRowsResponse,
    ReportBackupRequest, ReportBackupResponse,
};
use dag_api::limits::BACKUP_RESPONSE_BYTES_MAX;
use dag_client::tls::{Tls, Trouble};
use dag_types::{DagId, DagVersion, DatabaseId, NodeId};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};
use units::HostPort;

use super::{Overview, Reply, Source, View};
use crate::lock;

/// The deadline of a call that reads no mail.
const BRIEF: Duration = Duration::from_secs(4);
/// The deadline of a call on a view, which yields to mail.
const READING: Duration = Duration::from_secs(120);
/// How long the other nodes are waited for once one has reported the status.
const MOMENT: Duration = Duration::from_millis(300);
/// How long a token is requested again, which covers an ordinary failover.
const FAILOVER: Duration = Duration::from_secs(6);
const RETRY: Duration = Duration::from_millis(250);
/// A node that falls silent during a call is pinged after the first span, and given up after the second.
const PING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(8));
/// A whole page fits, so that a distant agent does not wait for acknowledgements.
const WINDOW_BYTES: u32 = 8 << 20;

type Client = BackupServiceClient<Channel>;

/// The nodes of a DAG.
#[derive(Clone)]
pub struct Nodes(Arc<Shared>);

struct Shared {
    configured: Vec<String>,
    /// The files are read for each new connection, so they can be renewed while the agent runs.
    tls: Option<backup::Tls>,
    channels: Mutex<BTreeMap<String, Channel>>,
    status: Mutex<Arc<GetStatusResponse>>,
}

impl Nodes {
    /// Checks the TLS files, and connects to nothing yet.
    pub fn new(addresses: Vec<String>, tls: Option<backup::Tls>) -> anyhow::Result<Self> {
        ensure!(
            !addresses.is_empty(),
            "`nodes` is empty; list the `listen.admin` address of at least one node"
        );
        for address in &addresses {
            address.parse::<HostPort>().map_err(|why| anyhow!("`nodes` is invalid: {why}"))?;
        }
        let (channels, status) = (Mutex::default(), Mutex::default());
        let nodes = Self(Arc::new(Shared { configured: addresses, tls, channels, status }));
        nodes.0.configured.iter().try_for_each(|address| nodes.endpoint(address).map(drop))?;
        Ok(nodes)
    }

    fn endpoint(&self, address: &str) -> anyhow::Result<Endpoint> {
        let scheme = if self.0.tls.is_some() { "https" } else { "http" };
        let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .with_context(|| format!("{address:?} is not the address of a node"))?
            .connect_timeout(BRIEF)
            .http2_keep_alive_interval(PING.0)
            .keep_alive_timeout(PING.1)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES);
        let Some(files) = &self.0.tls else { return Ok(endpoint) };
        let identity = Some((&*files.certificate, &*files.key));
        let tls = Tls::read(&files.authority, identity)?.user_agent("holdfast-backup");
        tls.secure(endpoint).map_err(|error| anyhow!(error))
    }

    fn channel(&self, address: &str) -> anyhow::Result<Channel> {
        if let Some(channel) = lock(&self.0.channels).get(address) {
            return Ok(channel.clone());
        }
        let channel = self.endpoint(address)?.connect_lazy();
        lock(&self.0.channels).insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    fn client(&self, address: &str) -> anyhow::Result<Client> {
        Ok(Client::new(self.channel(address)?).max_decoding_message_size(BACKUP_RESPONSE_BYTES_MAX))
    }

    /// Waits for a response. A rejection by the node remains available as a [`Problem`].
    async fn response<T>(
        &self,
        address: &str,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> anyhow::Result<T> {
        let why = match timeout(limit, call).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => match (Problem::from_status(&status), Trouble::of(&status)) {
                (Some(problem), _) => return Err(problem).context(address.to_owned()),
                (None, Some(trouble)) => format!("{trouble}; check the section [tls]"),
                (None, None) if status.code() == tonic::Code::Unimplemented => {
                    "it is too old for backups, or this is not its `listen.admin` port".to_owned()
                }
                (None, None) => format!("it is not responding ({})", status.message()),
            },
            Err(_) => "it did not respond in time".to_owned(),
        };
        lock(&self.0.channels).remove(address);
        bail!("{address}: {why}")
    }

    fn status(&self) -> Arc<GetStatusResponse> {
        lock(&self.0.status).clone()
    }

    fn address(&self, node: NodeId) -> anyhow::Result<String> {
        let status = self.status();
        let found =
            status.nodes.iter().find(|it| it.node.as_ref().is_some_and(|it| it.node_id == node.0));
        Ok(found.with_context(|| format!("node {node} is unknown"))?.admin_address.clone())
    }

    async fn status_of(&self, address: &str) -> anyhow::Result<GetStatusResponse> {
        let mut client = DagAdminServiceClient::new(self.channel(address)?)
            .max_decoding_message_size(BACKUP_RESPONSE_BYTES_MAX);
        let status = self.response(address, BRIEF, client.get_status(GetStatusRequest {})).await?;
        ensure!(status.state() == NodeState::Member, "{address}: it is not a member of a DAG");
        ensure!(!status.is_starting(), "{address}: it is still starting");
        let is_configured = self.0.configured.iter().any(|it| it == address);
        ensure!(
            is_configured || status.dag_id == self.status().dag_id,
            "{address}: it has joined another DAG"
        );
        Ok(status)
    }

    /// Asks the configured nodes and all that they have named, so the agent follows the DAG to another site.
    async fn best_status(&self) -> anyhow::Result<GetStatusResponse> {
        let known = self.status();
        let members = known.nodes.iter().filter(|it| !it.witness).map(|it| &it.admin_address);
        let addresses: BTreeSet<&String> = self.0.configured.iter().chain(members).collect();
        let mut asked = FuturesUnordered::new();
        for address in addresses {
            asked.push(self.status_of(address));
        }
        let (mut found, mut failures, mut end) =
            (Vec::new(), Vec::new(), Instant::now() + 2 * BRIEF);
        while let Ok(Some(response)) = timeout_at(end, asked.next()).await {
            match response {
                Ok(status) => {
                    end = end.min(Instant::now() + MOMENT);
                    found.push(status);
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        let standing = |status: &GetStatusResponse| {
            let epoch = status.lineage.as_ref().map_or(0, |lineage| lineage.epoch);
            let age = status.age.as_ref();
            (epoch, age.map(|age| (age.control_log_index, Reverse(age.age_ms))))
        };
        failures.sort();
        found
            .into_iter()
            .max_by_key(standing)
            .with_context(|| format!("no node reports the DAG's status: {}", failures.join("; ")))
    }

    async fn token_of(&self, node: NodeId, database: DatabaseId) -> anyhow::Result<BackupToken> {
        let address = self.address(node)?;
        let (mut client, request) =
            (self.client(&address)?, GetTokenRequest { database_id: database.0 });
        let response = self.response(&address, BRIEF, client.get_token(request)).await?;
        response.token.context("the node sent no token")
    }

    /// Asks every copy concurrently. Only the active one can give a token, so a frozen one delays nothing.
    async fn token_of_any(&self, database: DatabaseId) -> anyhow::Result<BackupToken> {
        let mut asked = FuturesUnordered::new();
        for node in self.copies(database) {
            asked.push(self.token_of(node, database));
        }
        let mut failures = Vec::new();
        while let Some(response) = asked.next().await {
            match response {
                Ok(token) => return Ok(token),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        failures.sort();
        bail!("no copy is active: {}", failures.join("; "))
    }

    /// The address of the node whose status was the best.
    fn best_address(&self) -> anyhow::Result<String> {
        let node = self.status().answered_by.as_ref().map(|node| NodeId(node.node_id));
        self.address(node.context("no node has responded yet")?)
    }
}

impl Source for Nodes {
    fn overview(&self) -> Reply<'_, Overview> {
        async {
            let status = Arc::new(self.best_status().await?);
            *lock(&self.0.status) = status.clone();
            let needed = DagVersion::BACKUP.0;
            ensure!(
                status.dag_version >= needed,
                "backups need DAG version {needed}, and the DAG has version {}; finish the upgrade \
                 (docs/runbooks/upgrade.md)",
                status.dag_version
            );
            let databases = status.databases.iter().filter_map(|database| {
                let id = DatabaseId(database.database_id);
                let kind = if database.holding { Kind::Holding } else { Kind::Ordinary };
                (id >= DatabaseId::FIRST_MAILBOX_DATABASE)
                    .then(|| (id, (database.name.clone(), kind)))
            });
            Ok(Overview {
                dag: DagId::from_slice(&status.dag_id).context("the status has no DAG id")?,
                version: status.dag_version,
                is_restoring: status.restoring,
                databases: databases.collect(),
            })
        }
        .boxed()
    }

    fn token(&self, database: DatabaseId) -> Reply<'_, BackupToken> {
        async move {
            let end = Instant::now() + FAILOVER;
            loop {
                match self.token_of_any(database).await {
                    Err(_) if Instant::now() < end => sleep(RETRY).await,
                    result => return result,
                }
            }
        }
        .boxed()
    }

    fn copies(&self, database: DatabaseId) -> Vec<NodeId> {
        let status = self.status();
        let listed = status.databases.iter().find(|it| it.database_id == database.0);
        let mut ranked = Vec::new();
        for node in status.nodes.iter().filter(|node| !node.witness) {
            let Some(id) = node.node.as_ref().map(|it| it.node_id) else { continue };
            // The status does not say where the directory's copies are.
            if database != DatabaseId::DIRECTORY
                && !listed.is_some_and(|it| it.copy_nodes.contains(&id))
            {
                continue;
            }
            let mut copies = status.copies.iter();
            let copy = copies.find(|it| it.database_id == database.0 && it.node_id == id);
            let rank = match copy.map(|copy| copy.status()) {
                Some(CopyStatus::Healthy) => 0,
                Some(CopyStatus::Mounted) => 1,
                _ => 2,
            };
            ranked.push((!node.reachable, rank, NodeId(id)));
        }
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., node)| node).collect()
    }

    fn open(&self, node: NodeId, token: BackupToken) -> Reply<'_, Arc<dyn View>> {
        async move {
            let address = self.address(node)?;
            let mut client = self.client(&address)?;
            let call = client.open_view(OpenViewRequest { token: Some(token) });
            let opened = self.response(&address, BRIEF, call).await?;
            let (view, cursor) = opened.view.zip(opened.cursor).context("the node sent no view")?;
            let cursor = cursor.encode_to_vec().into();
            Ok(Arc::new(NodeView { nodes: self.clone(), address, client, view, cursor }) as _)
        }
        .boxed()
    }

    fn describe(&self) -> Reply<'_, DescribeDagResponse> {
        async {
            let address = self.best_address()?;
            let mut client = self.client(&address)?;
            let call = client.describe_dag(DescribeDagRequest { with_audit: true });
            self.response(&address, 4 * BRIEF, call).await
        }
        .boxed()
    }

    fn report(&self, report: ReportBackupRequest) -> Reply<'_, ReportBackupResponse> {
        async {
            let address = self.best_address()?;
            let mut client = self.client(&address)?;
            self.response(&address, 4 * BRIEF, client.report_backup(report)).await
        }
        .boxed()
    }
}

struct NodeView {
    nodes: Nodes,
    address: String,
    client: Client,
    view: BackupView,
    cursor: Bytes,
}

impl View for NodeView {
    fn cursor(&self) -> Bytes {
        self.cursor.clone()
    }

    fn changes(&self, since: Bytes, page_token: Bytes) -> Reply<'_, ReadChangesResponse> {
        async move {
            let (mut client, since) = (self.client.clone(), Some(BackupCursor::decode(since)?));
            let request = ReadChangesRequest { view: Some(self.view), since, page_token };
            self.nodes.response(&self.address, READING, client.read_changes(request)).await
        }
        .boxed()
    }

    fn digests(
        &self,
        mailbox_ids: Vec<Bytes>,
        page_token: Bytes,
    ) -> Reply<'_, ListDigestsResponse> {
        async move {
            let mut client = self.client.clone();
            let request = ListDigestsRequest { view: Some(self.view), mailbox_ids, page_token };
            self.nodes.response(&self.address, READING, client.list_digests(request)).await
        }
        .boxed()
    }

    fn rows(&self, mailbox_ids: Vec<Bytes>, page_token: Bytes) -> Reply<'_, ReadRowsResponse> {
        async move {
            let mut client = self.client.clone();
            let request = ReadRowsRequest { view: Some(self.view), mailbox_ids, page_token };
            self.nodes.response(&self.address, READING, client.read_rows(request)).await
        }
        .boxed()
    }

    fn bodies(&self, hashes: Vec<Bytes>, offset: u64) -> Reply<'_, ReadBodiesResponse> {
        async move {
            let mut client = self.client.clone();
            let request = ReadBodiesRequest { view: Some(self.view), hashes, offset };
            self.nodes.response(&self.address, READING, client.read_bodies(request)).await
        }
        .boxed()
    }
}

/// A view that cannot be closed expires after a minute.
impl Drop for NodeView {
    fn drop(&mut self) {
        let (mut client, request) =
            (self.client.clone(), CloseViewRequest { view: Some(self.view) });
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { drop(timeout(BRIEF, client.close_view(request)).await) });
        }
    }
}
