//! `holdfast-console` as a process, personal or as a service.

mod customer;
mod frontage;
mod http;
mod probed;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, bail, ensure};
use certificates::authority::{AUTHORITY, Authority, TlsFiles};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use testkit::process::TestProcess;
use testkit::scratch::{self, ScratchCluster};

pub use self::customer::{Customer, SERVICES};
pub use self::frontage::{Admission, Frontage, Port};
pub use self::http::{Browser, Page, Stream};
pub use self::probed::{Firewall, Gateway, Probed};
use crate::secured::{CALM, Secured};
use crate::{ask, cuts};

const MONTH: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// A console with a temporary directory of its own. Dropping it kills the process.
#[derive(Debug)]
pub struct Console {
    process: Option<TestProcess>,
    /// From its next start, it runs through this command, such as [`cuts::own_user`].
    pub through: Vec<OsString>,
    folder: TempDir,
    program: PathBuf,
    arguments: Vec<String>,
    address: SocketAddr,
    /// The random path of a personal console.
    root: String,
    service: Option<Service>,
}

#[derive(Debug)]
struct Service {
    certificates: PathBuf,
    metrics: SocketAddr,
}

impl Console {
    /// Starts a personal console. With TLS, it has the certificate of the cluster's operator.
    pub fn personal(cluster: &ScratchCluster) -> anyhow::Result<Self> {
        Self::personal_with(cluster, cluster.operator())
    }

    /// Starts a personal console with the certificate of this name.
    pub fn personal_as(cluster: &Secured, name: &str) -> anyhow::Result<Self> {
        Self::personal_with(cluster, Some(certificate(&cluster.certificates(), name)?))
    }

    fn personal_with(cluster: &ScratchCluster, files: Option<TlsFiles>) -> anyhow::Result<Self> {
        let mut console = Self::new(cluster)?;
        let nodes = format!("--nodes={}", admin_addresses(cluster).join(","));
        console.arguments = vec!["--personal".into(), "--json".into(), nodes];
        if let Some(TlsFiles { authority, certificate, key }) = files {
            let files = [("authority", authority), ("certificate", certificate), ("key", key)];
            let options = files.map(|(name, path)| format!("--tls-{name}={}", path.display()));
            console.arguments.extend(options);
        }
        console.start()?;
        Ok(console)
    }

    /// Starts a service that may do everything for people, with further settings as lines of TOML.
    pub fn service(cluster: &Secured, name: &str, settings: &str) -> anyhow::Result<Self> {
        let mut console = Self::prepare(cluster, name)?;
        console.set(settings)?;
        console.start()?;
        Ok(console)
    }

    /// The same without starting it.
    pub fn prepare(cluster: &Secured, name: &str) -> anyhow::Result<Self> {
        Self::grant(cluster, name)?;
        Self::without_grant(cluster, name)
    }

    fn grant(cluster: &Secured, name: &str) -> anyhow::Result<()> {
        cluster.grant(&format!("{name}=delegate,operator,support"))
    }

    /// Issues a service's certificates and writes its configuration.
    pub fn without_grant(cluster: &Secured, name: &str) -> anyhow::Result<Self> {
        let (mut console, certificates) = (Self::new(cluster)?, cluster.certificates());
        // Both ports are held at once, so that they differ.
        let free = || TcpListener::bind((console.address.ip(), 0));
        let (web, metrics) = (free()?, free()?);
        let (address, metrics) = (web.local_addr()?, metrics.local_addr()?);
        let TlsFiles { authority, certificate, key } = certificate(&certificates, name)?;
        let (hosts, end) = (vec![address.ip().to_string()], SystemTime::now() + MONTH);
        cluster
            .authority()?
            .issue_for_server(name, hosts, end)?
            .write(console.folder(), "https")?;
        let nodes = admin_addresses(cluster);
        let settings = format!(
            "listen = '{address}'\nurl = 'https://{address}'\nnodes = {nodes:?}\n\
             directory = 'state'\nmetrics = '{metrics}'\n\
             [tls]\nauthority = {authority:?}\ncertificate = {certificate:?}\nkey = {key:?}\n\
             [https]\ncertificate = 'https.pem'\nkey = 'https.key'\n"
        );
        fs::write(console.settings(), settings)?;
        console.arguments = vec![format!("--config={}", console.settings().display())];
        (console.address, console.service) = (address, Some(Service { certificates, metrics }));
        Ok(console)
    }

    fn new(cluster: &ScratchCluster) -> anyhow::Result<Self> {
        let host = cluster.nodes().first().context("a cluster has nodes")?.admin.ip();
        Ok(Self {
            through: Vec::new(),
            folder: scratch::folder("holdfast-console-")?,
            program: cluster.bins().join("holdfast-console"),
            arguments: Vec::new(),
            address: (host, 0).into(),
            root: String::new(),
            service: None,
            process: None,
        })
    }

    /// Replaces or adds settings of a service, given as lines of TOML. Tables are merged. They count from
    /// its next start.
    pub fn set(&self, settings: &str) -> anyhow::Result<()> {
        let mut table: toml::Table = toml::from_str(&fs::read_to_string(self.settings())?)?;
        merge(&mut table, toml::from_str(settings)?);
        Ok(fs::write(self.settings(), toml::to_string(&table)?)?)
    }

    /// Adds options to its command. They count from its next start.
    pub fn add_arguments(&mut self, arguments: impl IntoIterator<Item = String>) {
        self.arguments.extend(arguments);
    }

    /// The console's command, still to be started.
    pub fn command(&self) -> Command {
        let mut command = cuts::command_through(&self.through, &self.program);
        command.args(&self.arguments).stdin(Stdio::null());
        command
    }

    /// Starts it, and waits until it serves. A personal console gets a new address.
    pub fn start(&mut self) -> anyhow::Result<()> {
        ensure!(self.process.is_none(), "the console is already running");
        let (mut command, log) = (self.command(), self.folder().join("console.log"));
        command.stdout(File::create(self.folder().join("links"))?);
        command.stderr(OpenOptions::new().create(true).append(true).open(log)?);
        let mut process = TestProcess::start(command)?;
        let end = Instant::now() + CALM;
        while !self.is_serving() {
            if let Some(status) = process.try_wait()? {
                bail!("the console ended with {status}:\n{}", self.log());
            }
            if Instant::now() >= end {
                bail!("the console does not serve:\n{}", self.log());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.process = Some(process);
        Ok(())
    }

    fn is_serving(&mut self) -> bool {
        if self.service.is_some() {
            return self.browser().get("/no-such-page").is_ok();
        }
        let parse = |link: &String| {
            let (address, path) = link.strip_prefix("http://")?.split_once('/')?;
            Some((address.parse().ok()?, format!("/{}", path.split_once('/')?.0)))
        };
        let found = self.printed_links().first().and_then(parse);
        found.map(|found| (self.address, self.root) = found).is_some()
    }

    fn printed_links(&self) -> Vec<String> {
        let text = fs::read_to_string(self.folder().join("links")).unwrap_or_default();
        let link = |line| Some(serde_json::from_str::<Value>(line).ok()?["url"].as_str()?.into());
        text.lines().filter_map(link).collect()
    }

    /// Kills it with SIGKILL, if it runs.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        self.process.as_ref().context("the console is not running")?.signal(signal)
    }

    /// Stops it with SIGTERM, and fails unless it exits with code 0.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)?;
        let process = self.process.as_mut().context("the console is not running")?;
        ask::eventually("the console exits", CALM, || Ok(process.try_wait()?.is_some()))?;
        let status = process.wait()?;
        self.process = None;
        ensure!(status.success(), "the console ended with {status}:\n{}", self.log());
        Ok(())
    }

    /// The process id while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.id())
    }

    /// Everything that it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder().join("console.log")).unwrap_or_default()
    }

    /// The temporary directory.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A service's configuration file.
    pub fn settings(&self) -> PathBuf {
        self.folder().join("console.toml")
    }

    /// Where a service keeps its history.
    pub fn directory(&self) -> PathBuf {
        self.folder().join("state")
    }

    /// Where browsers connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What all of its links begin with, without a slash at the end.
    pub fn url(&self) -> String {
        let scheme = if self.service.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{}", self.address, self.root)
    }

    /// Where a service serves `/metrics`.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.service.as_ref().map(|service| service.metrics)
    }

    /// The value of a service's series, named without the prefix `holdfast_console_`.
    pub fn metric(&self, series: &str) -> Option<f64> {
        let (_, page) = testkit::http::get(self.metrics_address()?, "/metrics").ok()?;
        let start = format!("holdfast_console_{series} ");
        page.lines().find_map(|line| line.strip_prefix(&start))?.parse().ok()
    }

    /// A client that has not signed in.
    pub fn browser(&self) -> Browser {
        let authority = |it: &Service| TlsFiles::in_folder(&it.certificates, "").authority;
        Browser::new(self.address, &self.root, self.service.as_ref().map(authority))
    }

    /// A new sign-in link. A service issues it to the certificate of `name`, waiting until it knows the name's
    /// roles. A personal console ignores the name.
    pub fn link(&self, name: &str) -> anyhow::Result<String> {
        let Some(service) = &self.service else {
            let before = self.printed_links().len();
            ask::eventually("the console prints a link", CALM, || {
                self.browser().post("/sign-in/again", &[])?;
                Ok(self.printed_links().len() > before)
            })?;
            return self.printed_links().pop().context("a link was printed");
        };
        let browser = self.browser().showing(&certificate(&service.certificates, name)?)?;
        let issued = browser.until("a link", |it| it.post("/sign-in/links", &[]), Page::is_ok)?;
        let issued: Value = serde_json::from_str(&issued.body)?;
        Ok(issued["url"].as_str().context("the response has a link")?.to_owned())
    }

    /// A client with a session that a new link has opened.
    pub fn sign_in(&self, name: &str) -> anyhow::Result<Browser> {
        let link = self.link(name)?;
        let path = link.strip_prefix(&self.url()).context("the link is the console's")?;
        let page = self.browser().post(path, &[])?;
        let cookie = page.header("set-cookie").and_then(|cookie| cookie.split(';').next());
        let cookie = cookie.with_context(|| format!("{name} is not signed in: {}", page.text()))?;
        Ok(self.browser().with_header("Cookie", cookie))
    }
}

fn merge(table: &mut toml::Table, more: toml::Table) {
    for (key, value) in more {
        match (table.get_mut(&key), value) {
            (Some(toml::Value::Table(known)), toml::Value::Table(more)) => merge(known, more),
            (_, value) => drop(table.insert(key, value)),
        }
    }
}

fn admin_addresses(cluster: &ScratchCluster) -> Vec<String> {
    cluster.nodes().iter().map(|node| node.admin.to_string()).collect()
}

/// The client certificate of a name. It is issued if there is none.
fn certificate(folder: &Path, name: &str) -> anyhow::Result<TlsFiles> {
    let files = TlsFiles::in_folder(folder, name);
    if !files.certificate.exists() {
        Authority::read(folder, AUTHORITY)?.issue(name, &[])?.write(folder, name)?;
    }
    Ok(files)
}
