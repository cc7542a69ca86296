//! `holdfast-console --public`.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use testkit::process::TestProcess;

use crate::ask;
use crate::console::Browser;
use crate::secured::CALM;

/// A running public server. It is killed when it is dropped.
pub struct PublicServer {
    /// Where it listens.
    pub address: SocketAddr,
    log: PathBuf,
    _process: TestProcess,
}

impl PublicServer {
    /// Starts it on a free port, with these lines of TOML as `public.toml` in `folder`.
    pub fn start(folder: &Path, host: IpAddr, settings: &str) -> anyhow::Result<Self> {
        let address = TcpListener::bind((host, 0))?.local_addr()?;
        fs::write(folder.join("public.toml"), format!("listen = '{address}'\n{settings}"))?;
        let log = folder.join("public.log");
        let mut command = Self::command(folder)?;
        command.stderr(File::create(&log)?);
        let server = Self { address, log, _process: TestProcess::start(command)? };
        ask::eventually("the public server listens", CALM, || {
            Ok(TcpStream::connect(address).is_ok())
        })
        .with_context(|| server.log())?;
        Ok(server)
    }

    /// The command that serves with `public.toml` in `folder`.
    pub fn command(folder: &Path) -> anyhow::Result<Command> {
        let mut command = Command::new(testkit::scratch::bins()?.join("holdfast-console"));
        command.args(["--public", "--config"]).arg(folder.join("public.toml"));
        Ok(command)
    }

    /// A visitor without TLS.
    pub fn browser(&self) -> Browser {
        Browser::new(self.address, "", None)
    }

    /// What it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}
