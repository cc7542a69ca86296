//! The choice of a node for each call.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use backup_rules::{DagTime, Kind};
use bytes::Bytes;
use daemon::members::Members;
use dag_admin::admin;
use dag_admin::member::{BackupClient as Client, Member, Stub, retry};
use dag_admin::way::{Service, Way};
use dag_api::Problem;
use dag_api::admin::v1::{
    BackupCursor, BackupToken, BackupView, CloseViewRequest, CopyStatus, DescribeDagRequest,
    DescribeDagResponse, GetStatusRequest, GetStatusResponse, GetTokenRequest, ListDigestsRequest,
    ListDigestsResponse, NodeState, OpenViewRequest, ReadBodiesRequest, ReadBodiesResponse,
    ReadChangesRequest, ReadChangesResponse, ReadRowsRequest, ReadRowsResponse,
    ReportBackupRequest, ReportBackupResponse,
};
use dag_api::limits::BACKUP_RESPONSE_BYTES_MAX;
use dag_client::tls::Tls;
use dag_types::{DagId, DatabaseId, NodeId};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use prost::Message as _;
use tokio::time::{Instant, timeout_at};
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
/// A node that falls silent during a call is pinged after the first span, and given up after the second.
const PING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(8));
/// A whole page fits, so that a distant agent does not wait for acknowledgements.
const WINDOW_BYTES: u32 = 8 << 20;
/// A backup that is at most this much older than its interval is up to date.
const CURRENT_MS: u64 = 3_600_000;

const AGENT: Service = Service {
    shape: |endpoint| {
        let endpoint = endpoint.http2_keep_alive_interval(PING.0).keep_alive_timeout(PING.1);
        endpoint
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES)
    },
    tls_advice: "check the section [tls]",
};

/// The nodes of a DAG.
#[derive(Clone)]
pub struct Nodes(Arc<Shared>);

struct Shared {
    known: Mutex<Members>,
    /// The files are read again after a connection has failed, so they can be renewed while the agent runs.
    tls: Option<backup::Tls>,
    /// By their addresses.
    members: Mutex<BTreeMap<String, Member>>,
    status: Mutex<Arc<GetStatusResponse>>,
}

impl Nodes {
    /// Checks the TLS files, and connects to nothing yet.
    pub fn new(known: Members, tls: Option<backup::Tls>) -> anyhow::Result<Self> {
        let addresses = known.all();
        ensure!(
            !addresses.is_empty(),
            "`nodes` is empty; list the `listen.admin` address of at least one node"
        );
        let (members, status) = (Mutex::default(), Mutex::default());
        let nodes = Self(Arc::new(Shared { known: Mutex::new(known), tls, members, status }));
        addresses.iter().try_for_each(|address| nodes.member(address).map(drop))?;
        Ok(nodes)
    }

    fn member(&self, address: &str) -> anyhow::Result<Member> {
        if let Some(member) = lock(&self.0.members).get(address) {
            return Ok(member.clone());
        }
        let parsed =
            address.parse::<HostPort>().map_err(|why| anyhow!("`nodes` is invalid: {why}"))?;
        let read = |it: &backup::Tls| Tls::read(&it.authority, Some((&*it.certificate, &*it.key)));
        let tls =
            self.0.tls.as_ref().map(read).transpose()?.map(|it| it.user_agent("holdfast-backup"));
        let way = Way::of_service(AGENT, tls);
        // This rejects files that are not valid before any node is contacted.
        way.endpoint(&parsed).map_err(|status| anyhow!("{}", status.message()))?;
        Ok(lock(&self.0.members)
            .entry(address.to_owned())
            .or_insert(Member::at(&way, &parsed))
            .clone())
    }

    /// Makes one call. A rejection by the node remains available as a [`Problem`].
    async fn call<C: Stub, T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        address: &str,
        limit: Duration,
        call: impl FnOnce(C) -> F,
    ) -> anyhow::Result<T> {
        let node = self.member(address)?;
        let status = match async { node.answer(limit, call(node.client(BRIEF).await?)).await }.await
        {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        if let Some(problem) = Problem::from_status(&status) {
            return Err(problem).context(address.to_owned());
        }
        lock(&self.0.members).remove(address);
        bail!("{address}: {}", admin::in_words(&status))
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
        let call = |it: admin::Client| async move {
            let mut it = it.max_decoding_message_size(BACKUP_RESPONSE_BYTES_MAX);
            it.get_status(GetStatusRequest {}).await
        };
        let status = self.call(address, BRIEF, call).await?;
        ensure!(status.state() == NodeState::Member, "{address}: it is not a member of a DAG");
        ensure!(!status.starting, "{address}: it is still starting");
        let is_configured =
            self.0.known.lock().expect("no panic while held").is_configured(address);
        // After a start, the repository decides whether this is the right DAG.
        let dag_id = &self.status().dag_id;
        ensure!(
            is_configured || dag_id.is_empty() || status.dag_id == *dag_id,
            "{address}: it has joined another DAG"
        );
        Ok(status)
    }

    /// Asks the configured nodes and all that they have named, so the agent follows the DAG to another site.
    async fn best_status(&self) -> anyhow::Result<GetStatusResponse> {
        let addresses = {
            let (status, mut known) =
                (self.status(), self.0.known.lock().expect("no panic while held"));
            known.learn(
                status
                    .nodes
                    .iter()
                    .filter(|it| !it.witness)
                    .map(|it| it.admin_address.clone())
                    .collect(),
            );
            known.all()
        };
        let mut asked = FuturesUnordered::new();
        for address in &addresses {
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
        let request = GetTokenRequest { database_id: database.0 };
        let call = move |mut it: Client| async move { it.get_token(request).await };
        self.call(&self.address(node)?, BRIEF, call).await?.token.context("the node sent no token")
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
            let databases = status.databases.iter().filter_map(|database| {
                let id = DatabaseId(database.database_id);
                let kind = if database.holding { Kind::Holding } else { Kind::Ordinary };
                (id >= DatabaseId::FIRST_MAILBOX_DATABASE && !database.spool)
                    .then(|| (id, (database.name.clone(), kind)))
            });
            let complete = status.backups.iter().filter_map(|backup| {
                let (progress, age_ms) = (backup.progress.as_ref()?, backup.age_ms?);
                let is_current = age_ms <= CURRENT_MS.saturating_add(progress.interval_ms);
                (is_current && progress.unprotected_mailboxes == 0)
                    .then(|| (backup.repository_id.clone(), progress.location.clone()))
            });
            Ok(Overview {
                complete_backups: complete.collect(),
                dag: DagId::from_slice(&status.dag_id).context("the status has no DAG id")?,
                version: status.dag_version,
                is_restoring: status.restoring,
                databases: databases.collect(),
            })
        }
        .boxed()
    }

    fn token(&self, database: DatabaseId) -> Reply<'_, BackupToken> {
        retry(FAILOVER, |_| true, move || self.token_of_any(database)).boxed()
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
            let request = OpenViewRequest { token: Some(token) };
            let call = |mut it: Client| async move { it.open_view(request).await };
            let opened = self.call(&address, BRIEF, call).await?;
            let (view, cursor) = opened.view.zip(opened.cursor).context("the node sent no view")?;
            let cursor = cursor.encode_to_vec().into();
            Ok(Arc::new(NodeView { nodes: self.clone(), address, view, cursor }) as _)
        }
        .boxed()
    }

    fn time(&self) -> Reply<'_, DagTime> {
        let call =
            |mut it: Client| async move { it.describe_dag(DescribeDagRequest::default()).await };
        async move {
            self.overview().await?;
            let time = self.call(&self.best_address()?, BRIEF, call).await?.time;
            let time = time.context("the node sent no time")?;
            Ok(DagTime { agreed_ms: time.time_ms, steady_ms: time.expiry_time_ms })
        }
        .boxed()
    }

    fn describe(&self) -> Reply<'_, DescribeDagResponse> {
        let request = DescribeDagRequest { with_audit: true };
        let call = move |mut it: Client| async move { it.describe_dag(request).await };
        async move { self.call(&self.best_address()?, 4 * BRIEF, call).await }.boxed()
    }

    fn report(&self, report: ReportBackupRequest) -> Reply<'_, ReportBackupResponse> {
        let call = |mut it: Client| async move { it.report_backup(report).await };
        async move { self.call(&self.best_address()?, 4 * BRIEF, call).await }.boxed()
    }
}

struct NodeView {
    nodes: Nodes,
    address: String,
    view: BackupView,
    cursor: Bytes,
}

impl View for NodeView {
    fn cursor(&self) -> Bytes {
        self.cursor.clone()
    }

    fn changes(&self, since: Bytes, page_token: Bytes) -> Reply<'_, ReadChangesResponse> {
        async move {
            let since = Some(BackupCursor::decode(since)?);
            let request = ReadChangesRequest { view: Some(self.view), since, page_token };
            let call = |mut it: Client| async move { it.read_changes(request).await };
            self.nodes.call(&self.address, READING, call).await
        }
        .boxed()
    }

    fn digests(
        &self,
        mailbox_ids: Vec<Bytes>,
        page_token: Bytes,
    ) -> Reply<'_, ListDigestsResponse> {
        let request = ListDigestsRequest { view: Some(self.view), mailbox_ids, page_token };
        let call = |mut it: Client| async move { it.list_digests(request).await };
        self.nodes.call(&self.address, READING, call).boxed()
    }

    fn rows(&self, mailbox_ids: Vec<Bytes>, page_token: Bytes) -> Reply<'_, ReadRowsResponse> {
        let request = ReadRowsRequest { view: Some(self.view), mailbox_ids, page_token };
        let call = |mut it: Client| async move { it.read_rows(request).await };
        self.nodes.call(&self.address, READING, call).boxed()
    }

    fn bodies(&self, hashes: Vec<Bytes>, offset: u64) -> Reply<'_, ReadBodiesResponse> {
        let request = ReadBodiesRequest { view: Some(self.view), hashes, offset };
        let call = |mut it: Client| async move { it.read_bodies(request).await };
        self.nodes.call(&self.address, READING, call).boxed()
    }
}

/// A view that cannot be closed expires after a minute.
impl Drop for NodeView {
    fn drop(&mut self) {
        let (nodes, address) = (self.nodes.clone(), self.address.clone());
        let request = CloseViewRequest { view: Some(self.view) };
        let call = move |mut it: Client| async move { it.close_view(request).await };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { drop(nodes.call(&address, BRIEF, call).await) });
        }
    }
}
