//! A repository in a directory, and the agent that fills it from an arena.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use certificates::authority::TlsFiles;
use tempfile::TempDir;
use testkit::process::TestProcess;

use crate::arena::Arena;

pub const PROGRAM: &str = "holdfast-backup";

/// The repository outlives the arena. The agent has its default interval.
pub struct Agent {
    process: Option<TestProcess>,
    folder: TempDir,
    metrics: SocketAddr,
}

impl Agent {
    /// Creates the repository, and does not start the agent.
    pub fn new(arena: &Arena, folder: &Path) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("backup-").tempdir_in(folder)?;
        let host = arena.cluster.node("n1")?.admin.ip();
        let agent =
            Self { folder, metrics: TcpListener::bind((host, 0))?.local_addr()?, process: None };
        let [repository, key, spare, settings, mirror] =
            ["repository", "key", "spare", "backup.toml", "mirror"].map(|name| agent.path(name));
        let keys = ["--key-out", &key, "--spare-key", &spare];
        let init = ["backup", "init", &repository, "--backup-settings", &settings];
        arena.dagctl(&[&init[..], &keys].concat())?;
        let written = fs::read_to_string(&settings)?;
        let is_kept = |line: &&str| !line.starts_with("mirror") && !line.starts_with("metrics");
        let kept = written.lines().filter(is_kept).collect::<Vec<_>>().join("\n");
        let mut own = format!("mirror = {mirror:?}\nmetrics = '{}'", agent.metrics);
        if let Some(TlsFiles { authority, certificate, key }) = arena.cluster.operator() {
            own += &format!(
                "\ntls = {{ authority = {authority:?}, certificate = {certificate:?}, key = {key:?} }}"
            );
        }
        fs::write(&settings, format!("{own}\n{kept}\n"))?;
        Ok(agent)
    }

    /// A file or directory beside the repository.
    pub fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn command(&self) -> anyhow::Result<Command> {
        let mut command = Command::new(testkit::scratch::bins()?.join(PROGRAM));
        command.args(["--config", &self.path("backup.toml")]);
        command.stderr(fs::File::create(self.path("log"))?);
        Ok(command)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// Brings the backup up to date with `--once`.
    pub async fn once(&self) -> anyhow::Result<()> {
        let mut command = self.command()?;
        command.arg("--once");
        let mut process = TestProcess::start(command)?;
        let status = tokio::task::spawn_blocking(move || process.wait()).await??;
        ensure!(status.success(), "{PROGRAM} --once: {status}: {}", self.log());
        Ok(())
    }

    /// Starts the agent, and waits until everything that was acknowledged before is restorable.
    pub async fn start(&mut self) -> anyhow::Result<()> {
        let started = now()?;
        self.process = Some(TestProcess::start(self.command()?)?);
        while !(self.complete_until().await.is_ok_and(|time| time > started)
            && self.metric("unprotected_mailboxes").await.is_ok_and(|count| count == 0.0))
        {
            if let Some(status) = self.process.as_mut().context("it was started")?.try_wait()? {
                bail!("{PROGRAM}: {status}: {}", self.log());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Kills the agent, if it runs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// The age of the newest restore point in seconds.
    pub async fn age(&self) -> anyhow::Result<f64> {
        let complete_until = self.complete_until().await?;
        Ok(now()? - complete_until)
    }

    async fn complete_until(&self) -> anyhow::Result<f64> {
        self.metric("complete_until_timestamp_seconds").await
    }

    async fn metric(&self, name: &str) -> anyhow::Result<f64> {
        let (address, start) = (self.metrics, format!("holdfast_backup_{name} "));
        let (_, page) =
            tokio::task::spawn_blocking(move || testkit::http::get(address, "/metrics")).await??;
        let value = page.lines().find_map(|line| line.strip_prefix(&start));
        Ok(value.with_context(|| format!("the agent does not report {name}"))?.parse()?)
    }

    /// The most memory that the running agent has had resident, in MiB.
    pub fn peak_mib(&self) -> anyhow::Result<f64> {
        Ok(cluster::node::peak_kib(self.pid()? as u32)? as f64 / 1_024.0)
    }

    /// The process ID of the running agent.
    pub fn pid(&self) -> anyhow::Result<i32> {
        Ok(self.process.as_ref().context("the agent is not running")?.id() as i32)
    }
}

fn now() -> anyhow::Result<f64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64())
}
