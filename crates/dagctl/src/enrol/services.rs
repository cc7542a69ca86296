//! Starts the daemons: through systemd, or as plain processes below `--root`.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use files::Access;
use local_cluster::process::ProcessName;
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::place::{Place, create_directory};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// For a daemon to start or to stop.
const PATIENCE: Duration = Duration::from_secs(120);

/// A daemon of an enrolled machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Node,
    Gateway,
}

impl Service {
    /// The name of its program and of its unit.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "holdfastd",
            Self::Gateway => "holdfast-front",
        }
    }

    /// Its configuration file.
    pub fn settings(self, place: &Place) -> PathBuf {
        place.config(if self == Self::Node { "holdfast.toml" } else { "front.toml" })
    }

    /// The IDs of the user and the group that the package has created for it.
    pub fn account(self) -> Option<(u32, u32)> {
        let user = if self == Self::Node { "holdfast" } else { "holdfast-front" };
        let users = fs::read_to_string("/etc/passwd").ok()?;
        let line = users.lines().find(|line| line.split(':').next() == Some(user))?;
        let mut ids = line.split(':').skip(2).map(str::parse);
        Some((ids.next()?.ok()?, ids.next()?.ok()?))
    }

    /// Its program: in the directory of `dagctl`, or else in the search path.
    pub fn program(self) -> Option<PathBuf> {
        let own = std::env::current_exe().ok().and_then(|it| it.parent().map(Path::to_owned));
        let path = std::env::var_os("PATH").unwrap_or_default();
        let directories = own.into_iter().chain(std::env::split_paths(&path));
        directories.map(|directory| directory.join(self.name())).find(|file| file.is_file())
    }

    /// Makes it run with its present configuration, and waits until it listens on `address`.
    pub async fn restart(self, place: &Place, address: SocketAddr) -> Result {
        if !place.has_root() {
            self.systemctl("enable").await?;
            return self.systemctl("restart").await;
        }
        if let Some(process) = self.process(place) {
            process.signal(Signal::TERM)?;
            if !tokio::task::block_in_place(|| process.wait_gone(PATIENCE)) {
                return Err(self
                    .failure("stop")
                    .why(format!("process {} still runs", process.pid)));
            }
        }
        self.spawn(place, address).await
    }

    /// Starts it unless it runs.
    pub async fn start(self, place: &Place, address: SocketAddr) -> Result {
        if !place.has_root() {
            return self.systemctl("start").await;
        }
        if self.process(place).is_some() {
            return Ok(());
        }
        self.spawn(place, address).await
    }

    /// Makes it use new certificates. It may have failed to start with expired ones, so it is started unless
    /// systemd knows that it was stopped on purpose.
    pub async fn reload(self, place: &Place, address: SocketAddr) -> Result {
        if !place.has_root() {
            let has_failed = self.systemctl("is-failed").await.is_ok();
            return self
                .systemctl(if has_failed { "restart" } else { "try-reload-or-restart" })
                .await;
        }
        match self.process(place) {
            Some(process) => Ok(process.signal(Signal::HUP).map(drop)?),
            None => self.spawn(place, address).await,
        }
    }

    fn failure(self, verb: &str) -> Failure {
        Failure::new(Exit::Failed, format!("Cannot {verb} {}.", self.name()))
            .next("correct the cause, and run the same command again")
    }

    async fn systemctl(self, verb: &str) -> Result {
        let mut command = Command::new("systemctl");
        command.args([verb, self.name()]).stdin(Stdio::null()).kill_on_drop(true);
        let cause = match timeout(PATIENCE, command.output()).await {
            Ok(Ok(output)) if output.status.success() => return Ok(()),
            Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Ok(Err(error)) => format!("systemctl: {error}"),
            Err(_) => "systemctl did not finish in time".to_owned(),
        };
        let log = format!("`journalctl -u {}` shows its log", self.name());
        Err(self.failure(verb).why(cause).why(log))
    }

    fn pid_file(self, place: &Place) -> PathBuf {
        place.path(&format!("run/holdfast/{}.pid", self.name()))
    }

    /// The process in its PID file, if that still runs with this place's configuration.
    fn process(self, place: &Place) -> Option<ProcessName> {
        let pid: u32 = fs::read_to_string(self.pid_file(place)).ok()?.trim().parse().ok()?;
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let settings = self.settings(place);
        let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        let program = Path::new(program.to_str()?.trim_end_matches(" (deleted)"));
        let is_ours = words.split('\0').any(|word| Path::new(word) == settings);
        ProcessName::of(pid, program).ok().filter(|_| is_ours)
    }

    async fn spawn(self, place: &Place, address: SocketAddr) -> Result {
        for directory in ["run/holdfast", "var/log/holdfast"] {
            create_directory(&place.path(directory), Access::mode(0o750))?;
        }
        let log = place.path(&format!("var/log/holdfast/{}.log", self.name()));
        let file = OpenOptions::new().create(true).append(true).open(&log)?;
        let program = self.program().with_context(|| format!("Cannot find {}.", self.name()))?;
        // The child records its own ID, so it is found again even if this process is killed right now.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(self.pid_file(place));
        command.arg(program).arg("--config").arg(self.settings(place));
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).process_group(0);
        let mut child = command.spawn()?;
        let end = Instant::now() + PATIENCE;
        while child.try_wait()?.is_none() && Instant::now() < end {
            if let Ok(Ok(_)) = timeout(Duration::from_secs(1), TcpStream::connect(address)).await {
                return Ok(());
            }
            sleep(Duration::from_millis(50)).await;
        }
        let text = fs::read_to_string(&log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let last = lines[lines.len().saturating_sub(5)..].join("\n");
        Err(self.failure("start").why(format!("{} ends with:\n{last}", log.display())))
    }
}
