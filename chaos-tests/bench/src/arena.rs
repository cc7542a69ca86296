//! The cluster that is measured, and where its databases are active.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use certificates::authority::{Authority, CLIENTS_AUTHORITY, FOLDER, OPERATOR, TlsFiles};
use dag_admin::dag_file::Timeouts;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::{GetStatusRequest, GetStatusResponse};
use dag_api::mailbox::v1::Recipient;
use dag_client::{Client, Options, Tls};
use dag_types::DatabaseId;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use local_cluster::shape::{Setting, Shape};
use local_cluster::{Lifetime, LocalCluster, UpOptions};
use tempfile::TempDir;
use testkit::scratch::bins;
use tonic::transport::{Channel, Endpoint};

/// The name in the certificate of [`Arena::channel`].
pub const FRONT_END: &str = "bench";

/// A cluster with databases and mailboxes, on the disk that is measured.
pub struct Arena {
    /// The nodes.
    pub cluster: LocalCluster,
    /// The databases, in the order of their creation.
    pub databases: Vec<Target>,
    bins: PathBuf,
    // Removed after the cluster's processes are gone: fields are dropped in their order.
    _folder: Option<TempDir>,
}

/// A database to deliver into.
#[derive(Debug, Clone)]
pub struct Target {
    /// Its number.
    pub database: u64,
    /// Mailboxes in it.
    pub mailboxes: Vec<Recipient>,
}

/// What an arena is made of.
pub struct Layout<'a> {
    /// The directory of the programs.
    pub bins: PathBuf,
    /// The nodes and their timeouts.
    pub shape: Shape,
    /// The number of databases.
    pub databases: usize,
    /// The number of mailboxes in each database.
    pub mailboxes: usize,
    /// The nodes that hold the copies, the preferred one first. By default the DAG chooses.
    pub copies: Option<&'a str>,
    /// Further settings for all nodes.
    pub settings: Vec<Setting>,
    /// Whether the nodes use TLS.
    pub tls: bool,
}

impl Layout<'_> {
    /// A directory of `cluster-configs`, run by the programs under test.
    pub fn new(shape: &str, databases: usize, mailboxes: usize) -> anyhow::Result<Self> {
        let shape = Shape::read(&testkit::scratch::shapes().join(shape))?;
        let (bins, settings) = (bins()?, Vec::new());
        Ok(Self { bins, shape, databases, mailboxes, copies: None, settings, tls: false })
    }

    /// Adds settings such as `budget.memory=8MiB`.
    pub fn set(mut self, settings: &[&str]) -> anyhow::Result<Self> {
        for setting in settings {
            self.settings.push(setting.parse()?);
        }
        Ok(self)
    }

    /// Writes the cluster's files. `lifetime` says whether the cluster is forgotten with this process.
    fn make(self, folder: &Path, lifetime: Lifetime) -> anyhow::Result<LocalCluster> {
        let Self { bins, shape, mut settings, tls, .. } = self;
        settings.insert(0, "log_level=warn".parse()?);
        let (folder, timeouts) = (folder.to_path_buf(), None);
        LocalCluster::make(&UpOptions { shape, folder, bins, lifetime, settings, timeouts, tls })
    }

    /// Replaces the timeouts of the shape.
    pub fn timeouts(mut self, timeouts: Timeouts) -> Self {
        self.shape.dag.timeouts = timeouts;
        self
    }
}

impl Arena {
    /// A cluster of a shape, so many databases, so many mailboxes in each.
    pub async fn up(
        folder: &Path,
        shape: &str,
        databases: usize,
        mailboxes: usize,
    ) -> anyhow::Result<Self> {
        Self::of(folder, Layout::new(shape, databases, mailboxes)?).await
    }

    /// The same, with the copies of all databases on these nodes, the preferred one first.
    pub async fn up_on(
        folder: &Path,
        shape: &str,
        databases: usize,
        mailboxes: usize,
        copies: &str,
    ) -> anyhow::Result<Self> {
        let layout = Layout::new(shape, databases, mailboxes)?;
        Self::of(folder, Layout { copies: Some(copies), ..layout }).await
    }

    /// Three nodes with one database, run by the programs in `bins`.
    pub async fn of_programs(folder: &Path, bins: &Path, mailboxes: usize) -> anyhow::Result<Self> {
        let layout = Layout::new("three-node", 1, mailboxes)?;
        Self::of(folder, Layout { bins: bins.into(), ..layout }).await
    }

    /// A cluster of this layout.
    pub async fn of(folder: &Path, layout: Layout<'_>) -> anyhow::Result<Self> {
        Self::prepared(folder, layout, |_| Ok(())).await
    }

    /// The same, but `prepare` may change the cluster's files before the nodes start.
    pub async fn prepared(
        folder: &Path,
        layout: Layout<'_>,
        prepare: impl FnOnce(&LocalCluster) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let Layout { databases, mailboxes, copies, .. } = layout;
        let mut arena = Self::empty(folder, layout, prepare).await?;
        arena.form(databases, copies).await?;
        arena.make_mailboxes(mailboxes).await?;
        Ok(arena)
    }

    /// A cluster whose files stay in `folder` when its nodes have ended. If the folder already holds one,
    /// it starts again with the layout's programs. Otherwise it is created, and `populate` is called in
    /// place of creating the layout's mailboxes.
    pub async fn kept(
        folder: &Path,
        layout: Layout<'_>,
        populate: impl FnOnce(&Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let (bins, databases, copies) = (layout.bins.clone(), layout.databases, layout.copies);
        let exists = folder.join(local_cluster::record::FILE).exists();
        let mut cluster = if exists {
            LocalCluster::open(folder)?
        } else {
            layout.make(folder, Lifetime::Detached)?
        };
        let is_running = |node: &String| cluster.is_running(node).unwrap_or(true);
        ensure!(!cluster.names().iter().any(is_running), "{} is in use", folder.display());
        cluster.use_daemons(&bins)?;
        cluster.start_all(&cluster.names(), Lifetime::WithParent).await?;
        let arena = Self { cluster, databases: Vec::new(), bins, _folder: None };
        if !exists {
            arena.form(databases, copies).await?;
            populate(&arena)?;
        }
        arena.dagctl(&["status", "--wait-healthy", "--timeout", "120"])?;
        Ok(arena)
    }

    /// Creates the DAG and its databases.
    async fn form(&self, databases: usize, copies: Option<&str>) -> anyhow::Result<()> {
        self.dagctl(&["dag", "create"])?;
        let names: Vec<String> = (1..=databases).map(|number| format!("DB{number}")).collect();
        if !names.is_empty() {
            let words = ["db", "create"].into_iter().chain(names.iter().map(String::as_str));
            let placed = copies.into_iter().flat_map(|copies| ["--copies", copies]);
            self.dagctl(&words.chain(placed).collect::<Vec<_>>())?;
        }
        self.wait_mounted(databases, Duration::from_secs(120)).await.map(drop)
    }

    /// Running nodes that belong to no DAG yet. The layout's databases and mailboxes are not created.
    pub async fn empty(
        folder: &Path,
        layout: Layout<'_>,
        prepare: impl FnOnce(&LocalCluster) -> anyhow::Result<()>,
    ) -> anyhow::Result<Self> {
        let (bins, tls) = (layout.bins.clone(), layout.tls);
        let scratch = tempfile::Builder::new().prefix("cluster-").tempdir_in(folder)?;
        let cluster = layout.make(scratch.path(), Lifetime::WithParent)?;
        prepare(&cluster)?;
        if tls {
            let certificates = cluster.folder().join(FOLDER);
            let signer = Authority::read(&certificates, CLIENTS_AUTHORITY)?;
            signer.issue(FRONT_END, &[])?.write(&certificates, FRONT_END)?;
        }
        let cluster = cluster.started(Lifetime::WithParent).await?;
        Ok(Self { cluster, databases: Vec::new(), bins, _folder: Some(scratch) })
    }

    /// Runs `dagctl` against the cluster.
    pub fn dagctl(&self, words: &[&str]) -> anyhow::Result<String> {
        answer(words, self.command(words).output()?)
    }

    /// The same, while clients go on.
    pub async fn dagctl_beside(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut command = self.command(words);
        answer(words, tokio::task::spawn_blocking(move || command.output()).await??)
    }

    /// A `dagctl` command for the cluster, still to be started.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(self.bins.join("dagctl"));
        command.args(words).env("HOLDFAST_CLUSTER", self.cluster.folder());
        command.env_remove("HOLDFAST_NODES");
        command
    }

    async fn make_mailboxes(&mut self, mailboxes: usize) -> anyhow::Result<()> {
        let client = self.client()?;
        let status = self.status().await?;
        for database in status.databases {
            let create = async |number| {
                let address = format!("m{number}.{}@example.org", database.database_id);
                let id = format!("make-{address}");
                let place = Some(DatabaseId(database.database_id));
                let made = client.create_mailbox_in(&address, place, id).await?;
                let mailbox_id = made.place.mailbox.to_string();
                anyhow::Ok(Recipient { mailbox_id, address })
            };
            let mailboxes =
                stream::iter(0..mailboxes).map(create).buffered(32).try_collect().await?;
            self.databases.push(Target { database: database.database_id, mailboxes });
        }
        Ok(())
    }

    /// A client as front ends have it.
    pub fn client(&self) -> anyhow::Result<Client> {
        let read =
            |files: TlsFiles| Tls::read(&files.authority, Some((&files.certificate, &files.key)));
        let tls = self.cluster.operator().map(read).transpose()?;
        let endpoints = self.cluster.nodes().iter().map(|node| self.url(node.clients));
        Ok(Client::connect(endpoints, Options { tls, ..Options::default() })?)
    }

    fn url(&self, address: SocketAddr) -> String {
        let scheme = if self.cluster.operator().is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// With TLS, it shows the certificate of this name.
    fn endpoint(&self, address: SocketAddr, name: &str) -> anyhow::Result<Endpoint> {
        let endpoint = Endpoint::from_shared(self.url(address))?;
        Ok(match self.cluster.operator() {
            Some(_) => endpoint.tls_config(TlsFiles::of(self.cluster.folder(), name).client()?)?,
            None => endpoint,
        })
    }

    async fn status_of(&self, admin: SocketAddr) -> anyhow::Result<GetStatusResponse> {
        let (endpoint, patience) = (self.endpoint(admin, OPERATOR)?, Duration::from_secs(2));
        let channel = endpoint.connect_timeout(patience).timeout(patience).connect().await?;
        Ok(DagAdminServiceClient::new(channel).get_status(GetStatusRequest {}).await?.into_inner())
    }

    /// The DAG as the node sees it that heard last from a leader.
    pub async fn status(&self) -> anyhow::Result<GetStatusResponse> {
        let mut best: Option<GetStatusResponse> = None;
        for node in self.cluster.nodes() {
            if !self.cluster.is_running(&node.name)? {
                continue;
            }
            let Ok(status) = self.status_of(node.admin).await else { continue };
            let age =
                |status: &GetStatusResponse| status.age.as_ref().map_or(u64::MAX, |a| a.age_ms);
            if best.as_ref().is_none_or(|best| age(&status) < age(best)) {
                best = Some(status);
            }
        }
        best.context("no node answers")
    }

    /// Waits until so many databases are mounted; says how long that took.
    pub async fn wait_mounted(&self, count: usize, within: Duration) -> anyhow::Result<Duration> {
        let begin = Instant::now();
        loop {
            let status = self.status().await;
            let mounted = status.as_ref().map_or(0, |status| {
                status.databases.iter().filter(|database| database.active_node != 0).count()
            });
            if mounted >= count {
                return Ok(begin.elapsed());
            }
            ensure!(begin.elapsed() < within, "{mounted} of {count} databases are mounted");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// The name of the node where a database is mounted.
    pub async fn active(&self, database: u64) -> anyhow::Result<String> {
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_secs(60) {
            // The others may still name the last one.
            for node in self.cluster.nodes() {
                let Ok(status) = self.status_of(node.admin).await else { continue };
                let serves = |known: &dag_api::admin::v1::Database| {
                    known.database_id == database && known.active_node == node.id
                };
                if status.databases.iter().any(serves) {
                    return Ok(node.name.clone());
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        anyhow::bail!("database {database} is mounted nowhere")
    }

    /// A connection to a node's listener for front ends.
    pub async fn channel(&self, node: &str) -> anyhow::Result<Channel> {
        let endpoint = self
            .endpoint(self.cluster.node(node)?.clients, FRONT_END)?
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20)
            .max_frame_size(256 << 10)
            .tcp_nodelay(true);
        Ok(endpoint.connect().await?)
    }

    /// The memory of all nodes that is no file's, in MiB.
    pub fn anonymous_mib(&self) -> f64 {
        crate::statistics::mib(self.cluster.figures().anonymous_bytes)
    }

    /// The process ID of a node.
    pub fn pid(&self, node: &str) -> anyhow::Result<i32> {
        let process = self.cluster.node(node)?.process.as_ref();
        Ok(process.with_context(|| format!("{node} was never started"))?.pid)
    }

    /// What the copies are compared for: no figure counts where they differ.
    pub fn verify(&self) -> anyhow::Result<()> {
        self.dagctl(&["db", "verify", "--wait", "60"]).map(|_| ())
    }
}

fn answer(words: &[&str], output: Output) -> anyhow::Result<String> {
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    // 10: a plan that can be carried out.
    ensure!(matches!(output.status.code(), Some(0 | 10)), "dagctl {}: {errors}", words.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}
