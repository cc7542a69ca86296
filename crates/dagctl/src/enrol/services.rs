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

use super::pid_file::PidFile;
use super::place::{self, Place, create_directory};
use super::settings::SettingsFile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// For a daemon to start or to stop.
const PATIENCE: Duration = Duration::from_secs(120);

/// A daemon of an enrolled machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Node,
    Gateway,
    Backup,
    Console,
    StatusPage,
    Upkeep,
}

impl Service {
    /// The name of its unit.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "holdfastd",
            Self::Gateway => "holdfast-front",
            Self::Backup => "holdfast-backup",
            Self::Console => "holdfast-console",
            Self::StatusPage => "holdfast-public",
            Self::Upkeep => "holdfast-upkeep",
        }
    }

    /// Its configuration file.
    pub fn settings(self, place: &Place) -> PathBuf {
        match self {
            Self::Node => place.config("holdfast.toml"),
            Self::Upkeep => place.path(""),
            _ => place.config(&format!("{}.toml", self.name().trim_start_matches("holdfast-"))),
        }
    }

    /// For a file that it may read and not change. Below `--root`, it runs as the user who runs this command.
    pub fn access(self, place: &Place) -> Access {
        Access {
            mode: 0o640,
            user: None,
            group: self.account().filter(|_| !place.has_root()).map(|it| it.1),
        }
    }

    /// Its program, and the arguments before [`Self::settings`].
    fn command_line(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::StatusPage => ("holdfast-console", &["--public", "--config"]),
            Self::Upkeep => ("dagctl", &["upkeep", "--cluster"]),
            _ => (self.name(), &["--config"]),
        }
    }

    /// The IDs of the user and the group that the package has created for it.
    pub fn account(self) -> Option<(u32, u32)> {
        let user = if self == Self::Node { "holdfast" } else { self.name() };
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
        directories
            .map(|directory| directory.join(self.command_line().0))
            .find(|file| file.is_file())
    }

    /// Makes it run with its present configuration, and waits until it listens on `address`.
    pub async fn restart(self, place: &Place, address: Option<SocketAddr>) -> Result {
        if !place.has_root() {
            self.systemctl("enable").await?;
            return self.systemctl("restart").await;
        }
        if let Some(process) = self.process(place) {
            process.signal(Signal::TERM)?;
            process.signal(Signal::CONT)?;
            if !tokio::task::block_in_place(|| process.wait_gone(PATIENCE)) {
                return Err(self
                    .failure("stop")
                    .why(format!("process {} still runs", process.pid)));
            }
        }
        self.spawn(place, address).await
    }

    /// Starts it unless it runs.
    pub async fn start(self, place: &Place, address: Option<SocketAddr>) -> Result {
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
    pub async fn reload(self, place: &Place, address: Option<SocketAddr>) -> Result {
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

    /// Whether it runs.
    pub async fn is_running(self, place: &Place) -> bool {
        match place.has_root() {
            false => self.systemctl("is-active").await.is_ok(),
            true => self.process(place).is_some(),
        }
    }

    /// Restarts it if it runs.
    pub async fn try_restart(self, place: &Place, address: Option<SocketAddr>) -> Result {
        match place.has_root() {
            false => self.systemctl("try-restart").await,
            true if self.process(place).is_some() => self.restart(place, address).await,
            true => Ok(()),
        }
    }

    /// Makes it read its files again, if it runs.
    pub async fn hang_up(self, place: &Place) -> Result {
        match place.has_root() {
            false => self.systemctl("try-reload-or-restart").await,
            true => {
                self.process(place).map_or(Ok(()), |it| Ok(it.signal(Signal::HUP).map(drop)?))
            }
        }
    }

    /// Checks that it would start with a configuration that has not been saved yet.
    pub async fn check(self, place: &Place, settings: &SettingsFile) -> Result {
        let draft = settings.file.with_added_extension("draft");
        place::write(&draft, settings.content().as_bytes(), Access::mode(0o644))?;
        let mut command =
            Command::new(self.program().with_context(|| format!("Cannot find {}.", self.name()))?);
        command
            .arg("--check")
            .args((self == Self::Gateway).then_some("--only-start"))
            .arg("--config")
            .arg(&draft);
        if place.has_root() && rustix::process::geteuid().is_root() {
            command.args(["--user", "root"]);
        }
        let output =
            timeout(PATIENCE, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
        place::forget(&draft)?;
        let output = output.map_err(anyhow::Error::from)??;
        let failure =
            self.failure("reconfigure").why(String::from_utf8_lossy(&output.stderr).trim());
        if output.status.success() { Ok(()) } else { Err(failure) }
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

    fn pid_file(self, place: &Place) -> PidFile {
        PidFile(place.path(&format!("run/holdfast/{}.pid", self.name())))
    }

    /// The process in its PID file, if that still runs with this place's configuration.
    fn process(self, place: &Place) -> Option<ProcessName> {
        self.pid_file(place).process(&self.settings(place))
    }

    /// Another process's listener would be taken for that of the new daemon. One that is exiting gets time to close it.
    async fn await_free(self, address: SocketAddr) -> Result {
        let end = Instant::now() + Duration::from_secs(5);
        while accepts_connections(address).await {
            if Instant::now() >= end {
                return Err(self
                    .failure("start")
                    .why(format!("another process listens on {address}; `ss -ltnp` names it"))
                    .next("stop that process, and run the same command again"));
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn spawn(self, place: &Place, address: Option<SocketAddr>) -> Result {
        for directory in ["run/holdfast", "var/log/holdfast", "var/lib/holdfast-front"] {
            create_directory(&place.path(directory), Access::mode(0o750))?;
        }
        let log = place.path(&format!("var/log/holdfast/{}.log", self.name()));
        let file = OpenOptions::new().create(true).append(true).open(&log)?;
        let program = self.program().with_context(|| format!("Cannot find {}.", self.name()))?;
        let pid_file = self.pid_file(place);
        let mut command = Command::from(pid_file.command(&program).map_err(|error| {
            self.failure("start").why(format!("{}: {error}", pid_file.0.display()))
        })?);
        if let Some(address) = address {
            self.await_free(address).await?;
        }
        command.args(self.command_line().1).arg(self.settings(place));
        command.env("STATE_DIRECTORY", place.path("var/lib/holdfast-front"));
        command.stdout(file.try_clone()?).stderr(file).process_group(0);
        let mut child = command.spawn()?;
        // From here on, only the child holds the lock.
        drop(command);
        let end = Instant::now() + PATIENCE;
        while child.try_wait()?.is_none() && Instant::now() < end {
            let Some(address) = address else {
                if self.process(place).is_some() {
                    return Ok(());
                }
                sleep(Duration::from_millis(50)).await;
                continue;
            };
            if accepts_connections(address).await {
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

async fn accepts_connections(address: SocketAddr) -> bool {
    matches!(timeout(Duration::from_secs(1), TcpStream::connect(address)).await, Ok(Ok(_)))
}
