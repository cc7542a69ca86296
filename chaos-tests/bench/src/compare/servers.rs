//! The processes of another system: on loopback addresses of their own, and gone with the measurement.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use local_cluster::Lifetime;
use local_cluster::process::{self, ProcessName};
use local_cluster::subnet::{self, Subnet};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Servers of each system.
pub const COUNT: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const LOG: &str = "servers.log";

/// Servers and their folder.
pub struct Servers {
    children: Vec<Child>,
    subnet: Subnet,
    folder: TempDir,
}

impl Servers {
    /// Makes a folder and claims addresses on which these ports are free.
    pub fn new(parent: &Path, ports: &[u16]) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("peer-").tempdir_in(parent)?;
        let subnet = subnet::claim(folder.path(), Some(&ProcessName::own()?), ports)?;
        Ok(Self { children: Vec::new(), subnet, folder })
    }

    /// The folder that holds the data of all.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The data folder of one.
    pub fn data(&self, number: usize) -> PathBuf {
        self.folder().join(number.to_string())
    }

    /// The address of one.
    pub fn address(&self, number: usize) -> Ipv4Addr {
        self.subnet.address(number as u8 + 1)
    }

    /// Starts the next one.
    pub fn start(&mut self, mut command: Command) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.folder().join(LOG))?;
        command.stdout(log.try_clone()?).stderr(log);
        self.children.push(process::start(command, Lifetime::WithParent)?);
        Ok(())
    }

    /// Their process ids, in the order of their starts.
    pub fn pids(&self) -> Vec<i32> {
        self.children.iter().map(|child| child.id() as i32).collect()
    }

    /// Repeats something that fails while the servers start.
    pub async fn retry<T>(
        &self,
        attempt: impl AsyncFn() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let end = Instant::now() + START_TIMEOUT;
        loop {
            let result = tokio::time::timeout(START_TIMEOUT, attempt()).await;
            let result = result.unwrap_or_else(|timeout| Err(timeout.into()));
            if result.is_ok() || Instant::now() >= end {
                let log = || std::fs::read_to_string(self.folder().join(LOG)).unwrap_or_default();
                return result.with_context(|| format!("the servers did not start:\n{}", log()));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // SIGQUIT ends both systems at once, and lets PostgreSQL take its children and shared memory along.
            let _ = kill_process(Pid::from_child(child), Signal::QUIT);
            let _ = child.wait();
        }
        subnet::release(self.subnet, self.folder.path());
    }
}

/// Finds a program on the `PATH`, behind all links.
pub fn on_path(name: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?)
        .find_map(|it| it.join(name).canonicalize().ok())
}

/// The first number that a program prints for `--version`.
pub fn version(program: &Path) -> String {
    let output =
        Command::new(program).arg("--version").output().map(|it| it.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&output);
    let number = text.split_whitespace().find(|word| word.as_bytes()[0].is_ascii_digit());
    number.unwrap_or("of an unknown version").to_owned()
}
