//! A backup repository, and the `holdfast-backup` that fills it.
//!
//! Both live in a temporary directory of their own, so they outlast the cluster that they back up.

use std::fs::{self, OpenOptions};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use certificates::authority::TlsFiles;
use rustix::process::Signal;
use tempfile::TempDir;
use testkit::process::TestProcess;
use testkit::scratch::{self, ScratchCluster};

use crate::ask::{self, Ending};
use crate::wait;

/// How long the agent may take to catch up or to exit.
const PATIENCE: Duration = Duration::from_secs(120);

/// A repository with its key, its configuration file and at most one agent.
#[derive(Debug)]
pub struct Backup {
    process: Option<TestProcess>,
    folder: TempDir,
    bins: PathBuf,
    metrics: SocketAddr,
}

impl Backup {
    /// Creates a repository in a directory. The agent takes a round every second, and is not started yet.
    pub fn init(cluster: &ScratchCluster) -> anyhow::Result<Self> {
        Self::init_with(cluster, "")
    }

    /// The same with further settings, as lines of TOML.
    pub fn init_with(cluster: &ScratchCluster, settings: &str) -> anyhow::Result<Self> {
        let backup = Self::prepare(cluster)?;
        let repository = backup.repository().display().to_string();
        backup.create(cluster, &[&repository], settings)?;
        Ok(backup)
    }

    /// Creates only the temporary directory; [`Self::create`] does the rest.
    pub fn prepare(cluster: &ScratchCluster) -> anyhow::Result<Self> {
        let host = cluster.nodes().first().context("a cluster has nodes")?.admin.ip();
        Ok(Self {
            folder: scratch::folder("holdfast-backup-")?,
            bins: cluster.bins().to_path_buf(),
            metrics: TcpListener::bind((host, 0))?.local_addr()?,
            process: None,
        })
    }

    /// Runs `dagctl backup init` with the repository and options in `arguments`, and configures the agent for this
    /// cluster. Returns what the command printed.
    pub fn create(
        &self,
        cluster: &ScratchCluster,
        arguments: &[&str],
        settings: &str,
    ) -> anyhow::Result<String> {
        let mut command = cluster.command(["backup", "init"].iter().chain(arguments));
        command.arg("--key-out").arg(self.key()).arg("--backup-settings").arg(self.settings());
        command.arg("--spare-key").arg(self.folder().join("spare.key"));
        let printed = succeeded(command)?;
        self.configure(cluster)?;
        self.set(settings)?;
        Ok(printed)
    }

    /// A second agent for the same repository, with a mirror of its own.
    pub fn twin(&self, cluster: &ScratchCluster) -> anyhow::Result<Self> {
        let twin = Self::prepare(cluster)?;
        fs::copy(self.settings(), twin.settings())?;
        twin.configure(cluster).map(|()| twin)
    }

    fn configure(&self, cluster: &ScratchCluster) -> anyhow::Result<()> {
        let (mirror, metrics) = (self.mirror(), self.metrics);
        self.set(&format!("interval = '1s'\nmirror = {mirror:?}\nmetrics = '{metrics}'"))?;
        self.connect(cluster)
    }

    /// From its next start, the agent reads this cluster. With TLS, it presents the operator's certificate.
    pub fn connect(&self, cluster: &ScratchCluster) -> anyhow::Result<()> {
        let nodes: Vec<String> = cluster.nodes().iter().map(|it| it.admin.to_string()).collect();
        self.set(&format!("nodes = {nodes:?}"))?;
        cluster.operator().map_or(Ok(()), |files| self.present(&files))
    }

    /// From its next start, the agent presents this certificate.
    pub fn present(&self, files: &TlsFiles) -> anyhow::Result<()> {
        let TlsFiles { authority, certificate, key } = files;
        self.set(&format!(
            "[tls]\nauthority = {authority:?}\ncertificate = {certificate:?}\nkey = {key:?}"
        ))
    }

    /// Replaces or adds settings, given as lines of TOML.
    pub fn set(&self, settings: &str) -> anyhow::Result<()> {
        let mut table: toml::Table = toml::from_str(&fs::read_to_string(self.settings())?)?;
        table.extend(toml::from_str::<toml::Table>(settings)?);
        Ok(fs::write(self.settings(), toml::to_string(&table)?)?)
    }

    /// The temporary directory.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The configuration file.
    pub fn settings(&self) -> PathBuf {
        self.folder().join("backup.toml")
    }

    /// The secret key.
    pub fn key(&self) -> PathBuf {
        self.folder().join("backup.key")
    }

    /// The directory of a repository that [`Self::init`] created.
    pub fn repository(&self) -> PathBuf {
        self.folder().join("repository")
    }

    /// The agent's own directory.
    pub fn mirror(&self) -> PathBuf {
        self.folder().join("mirror")
    }

    /// Where the agent serves `/metrics`.
    pub fn metrics_address(&self) -> SocketAddr {
        self.metrics
    }

    /// Everything that the agents started with [`Self::start`] have logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder().join("agent.log")).unwrap_or_default()
    }

    /// The agent's command, still to be started.
    pub fn agent(&self) -> Command {
        let mut command = Command::new(self.bins.join("holdfast-backup"));
        command.arg("--config").arg(self.settings()).stdin(Stdio::null());
        command
    }

    /// Starts the agent, and does not wait for it.
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.start_as(self.agent())
    }

    /// The same with a command from [`Self::agent`] that has further arguments or variables.
    pub fn start_as(&mut self, mut command: Command) -> anyhow::Result<()> {
        ensure!(self.process.is_none(), "the agent is already running");
        let log = self.folder().join("agent.log");
        command.stderr(OpenOptions::new().create(true).append(true).open(log)?);
        self.process = Some(TestProcess::start(command)?);
        Ok(())
    }

    /// The process id of the running agent.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.id())
    }

    /// Kills the agent with SIGKILL, if it runs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends the running agent a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.process.as_ref().context("the agent is not running")?.signal(signal)
    }

    /// Stops the agent with SIGTERM, and fails unless it exits with code 0.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)?;
        ask::eventually("the agent exits", PATIENCE, || Ok(self.exit_code()?.is_some()))?;
        let code = self.exit_code()?;
        self.process = None;
        ensure!(code == Some(0), "the agent exited with {code:?}:\n{}", self.log());
        Ok(())
    }

    /// The exit code of a started agent, or nothing while it runs. A signal gives -1.
    pub fn exit_code(&mut self) -> anyhow::Result<Option<i32>> {
        let process = self.process.as_mut().context("the agent was not started")?;
        Ok(process.try_wait()?.map(|status| status.code().unwrap_or(-1)))
    }

    /// Runs `holdfast-backup --once`, which must succeed.
    pub fn once(&self) -> anyhow::Result<()> {
        let ending = self.try_once()?;
        ensure!(ending.code == 0, "holdfast-backup --once: {}: {}", ending.code, ending.words);
        Ok(())
    }

    /// Runs `holdfast-backup --once`, whatever comes of it.
    pub fn try_once(&self) -> anyhow::Result<Ending> {
        let mut command = self.agent();
        command.arg("--once");
        ask::within(command, PATIENCE)
    }

    /// The value of a series such as `rounds_total`, without the prefix `holdfast_backup_`. It is nothing if the
    /// agent does not respond or does not have that series.
    pub fn metric(&self, series: &str) -> Option<f64> {
        value_in(&testkit::http::get(self.metrics, "/metrics").ok()?.1, series)
    }

    /// Waits until the running agent has made everything restorable that was acknowledged before this call.
    pub fn wait_complete(&mut self) -> anyhow::Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
        self.wait_for("the backup is complete", |backup| {
            let Ok((_, page)) = testkit::http::get(backup.metrics, "/metrics") else {
                return false;
            };
            value_in(&page, "complete_until_timestamp_seconds").is_some_and(|time| time > now)
                && value_in(&page, "unprotected_mailboxes") == Some(0.0)
        })
    }

    /// Waits for a condition while the agent runs, and shows its log if the condition never holds.
    pub fn wait_for(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        wait::until(PATIENCE, || {
            if holds(self) {
                return Ok(());
            }
            if let Some(code) = self.exit_code()? {
                bail!("{what}: the agent exited with {code}:\n{}", self.log());
            }
            wait::not_yet(format!("{what}:\n{}", self.log()))
        })?;
        Ok(())
    }

    /// A `dagctl` command that knows this repository and no cluster, still to be started.
    pub fn command(&self, words: &str) -> Command {
        let mut command = Command::new(self.bins.join("dagctl"));
        command.env_remove("HOLDFAST_CLUSTER").env_remove("HOLDFAST_NODES");
        command.args(words.split_whitespace()).arg("--backup-settings").arg(self.settings());
        command.current_dir(self.folder()).stdin(Stdio::null());
        command
    }

    /// A `dagctl` command that knows this repository and this cluster, still to be started.
    pub fn command_on(&self, cluster: &ScratchCluster, words: &str) -> Command {
        let mut command = cluster.command(words.split_whitespace());
        command.arg("--backup-settings").arg(self.settings()).stdin(Stdio::null());
        command
    }

    /// Runs [`Self::command`], which must succeed, and returns its standard output.
    pub fn dagctl(&self, words: &str) -> anyhow::Result<String> {
        succeeded(self.command(words))
    }

    /// Runs [`Self::command_on`], which must succeed, and returns its standard output.
    pub fn dagctl_on(&self, cluster: &ScratchCluster, words: &str) -> anyhow::Result<String> {
        succeeded(self.command_on(cluster, words))
    }
}

fn value_in(page: &str, series: &str) -> Option<f64> {
    let start = format!("holdfast_backup_{series} ");
    page.lines().find_map(|line| line.strip_prefix(&start))?.parse().ok()
}

fn succeeded(mut command: Command) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = command.stdin(Stdio::null()).output()?;
    ensure!(status.success(), "{command:?}: {status}: {}", String::from_utf8_lossy(&stderr));
    Ok(String::from_utf8(stdout)?)
}
