//! `holdfast-front` as a process.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::net::{IpAddr, TcpStream};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use testkit::process::TestProcess;

use crate::front::{IMAP, PROBE_PASSWORD, WEB, Wire};
use crate::secured::CALM;
use crate::{ask, cuts};

/// A gateway for ann, bob and cat at example.org, whose password is "secret". Dropping it kills the process.
pub struct GatewayProcess {
    /// Where it listens, on the ports of [`crate::front`].
    pub host: IpAddr,
    /// It holds `front.toml`, `front.log`, `users` and `probe-password`.
    pub folder: PathBuf,
    /// From its next start, it runs through this command, such as [`cuts::own_user`].
    pub through: Vec<OsString>,
    program: PathBuf,
    process: Option<TestProcess>,
}

impl GatewayProcess {
    /// Writes its files, with `settings` as `front.toml`. It is not started yet.
    pub fn prepare(
        bins: &Path,
        folder: &Path,
        host: IpAddr,
        settings: &str,
    ) -> anyhow::Result<Self> {
        fs::write(folder.join("front.toml"), settings)?;
        let users = "ann:{PLAIN}secret\nbob:{PLAIN}secret\ncat:{PLAIN}secret\n";
        fs::write(folder.join("users"), users)?;
        fs::write(folder.join("probe-password"), PROBE_PASSWORD)?;
        let program = bins.join("holdfast-front");
        Ok(Self { host, folder: folder.into(), through: Vec::new(), program, process: None })
    }

    /// Starts it, and waits until it listens.
    pub fn start(&mut self) -> anyhow::Result<()> {
        ensure!(self.process.is_none(), "the gateway at {} is already running", self.host);
        let log = self.folder.join("front.log");
        let mut command = cuts::command_through(&self.through, &self.program);
        command.args(["--config", "front.toml"]).current_dir(&self.folder);
        command.stderr(OpenOptions::new().create(true).append(true).open(&log)?);
        let process = self.process.insert(TestProcess::start(command)?);
        let listens = || {
            ensure!(process.try_wait()?.is_none(), "the gateway has exited");
            Ok(TcpStream::connect((self.host, WEB)).is_ok())
        };
        ask::eventually("the gateway listens", CALM, listens)
            .with_context(|| fs::read_to_string(log).unwrap_or_default())
    }

    /// Replaces texts in its settings, and restarts it.
    pub fn restart_with(&mut self, replacements: &[(&str, &str)]) -> anyhow::Result<()> {
        let file = self.folder.join("front.toml");
        let settings = fs::read_to_string(&file)?;
        fs::write(file, replacements.iter().fold(settings, |it, (old, new)| it.replace(old, new)))?;
        self.kill();
        self.start()
    }

    /// Kills it with SIGKILL, if it runs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Its process ID.
    pub fn id(&self) -> anyhow::Result<u32> {
        Ok(self.process.as_ref().context("the gateway is not running")?.id())
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.process.as_ref().context("the gateway is not running")?.signal(signal)
    }

    /// An IMAP session that has logged in.
    pub fn login(&self, user: &str) -> anyhow::Result<Wire> {
        let mut wire = Wire::connect(self.host, IMAP)?;
        wire.ok(&format!("LOGIN {user} secret")).map(|_| wire)
    }
}
