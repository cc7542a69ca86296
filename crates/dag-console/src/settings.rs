//! The configuration of a service, and its counterpart for a personal console.

pub mod baselines;
pub mod lookup;
pub mod probes;
pub mod status_page;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use active_manager::access::Name;
use anyhow::{Context as _, ensure};
use axum::http::{HeaderName, Uri};
use rustix::fs::{Access, access};
use serde::Deserialize;
use units::HostPort;

/// `/etc/holdfast/console.toml`. Relative paths start at the file's directory.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Where browsers connect.
    #[serde(default = "default_listen")]
    pub listen: SocketAddr,
    /// The address that people open. Sign-in links begin with it.
    pub url: Origin,
    /// Further addresses under which this console is reached.
    #[serde(default)]
    pub other_urls: Vec<Origin>,
    /// `listen.admin` of the nodes.
    pub nodes: Vec<HostPort>,
    /// The gateways whose metrics are collected.
    #[serde(default)]
    pub gateways: Vec<Gateway>,
    /// The other consoles, with which notes are exchanged.
    #[serde(default)]
    pub peers: Vec<Origin>,
    /// For history and the last known state. A personal console has none.
    #[serde(default = "default_directory")]
    pub directory: Option<PathBuf>,
    /// Where `/metrics`, `/livez` and `/readyz` are served.
    #[serde(default = "default_metrics")]
    pub metrics: Option<SocketAddr>,
    #[serde(default = "default_log_level")]
    pub log_level: String,
    /// Towards nodes and other consoles. A service must have it.
    pub tls: Option<Tls>,
    /// Towards browsers. A service must have it.
    pub https: Option<Https>,
    pub proxy: Option<Proxy>,
    #[serde(default)]
    pub lookup: lookup::Settings,
    #[serde(default)]
    pub baselines: baselines::Settings,
    pub probes: Option<probes::Settings>,
    /// Addresses and names that a public note may contain.
    #[serde(default)]
    pub public_words: Vec<String>,
    #[serde(default)]
    pub groups: crate::groups::Groups,
    pub status_page: Option<status_page::Settings>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    pub name: String,
    pub site: Option<String>,
    /// The gateway's `listen.web`.
    pub metrics: HostPort,
    /// The gateway's addresses that are probed.
    pub lmtp: Option<HostPort>,
    pub imap: Option<HostPort>,
    pub imaps: Option<HostPort>,
    pub reading_room: Option<HostPort>,
    /// The ports of the mail server in front of it: for other servers, and for submission.
    pub smtp: Option<HostPort>,
    pub submission: Option<HostPort>,
    pub submissions: Option<HostPort>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// The DAG's CA. It also signs the certificates of people, the proxy and other consoles.
    pub authority: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Https {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// A reverse proxy that authenticates people.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proxy {
    /// The name in the proxy's client certificate.
    pub name: String,
    /// The header in which it names the person.
    #[serde(default = "default_header")]
    pub header: String,
}

fn default_listen() -> SocketAddr {
    ([0, 0, 0, 0], 7407).into()
}

fn default_directory() -> Option<PathBuf> {
    Some("/var/lib/holdfast-console".into())
}

fn default_metrics() -> Option<SocketAddr> {
    Some(([127, 0, 0, 1], 7408).into())
}

fn default_log_level() -> String {
    "info".into()
}

fn default_header() -> String {
    "X-Forwarded-User".into()
}

impl Settings {
    /// Reads and validates a service's file. The files that it names are not opened.
    pub fn load(file: &Path) -> anyhow::Result<Self> {
        Self::parse(&files::read_text(file)?, file.parent().unwrap_or(Path::new("")))
    }

    fn parse(text: &str, base: &Path) -> anyhow::Result<Self> {
        let mut settings: Self = files::parse_toml(text)?;
        let tls = settings.tls.as_mut().context(
            "[tls] is missing. A service needs a certificate with the role `delegate`; for a DAG \
             without TLS, use `dagctl console`",
        )?;
        let https = settings.https.as_mut().context(
            "[https] is missing. It names the certificate for browsers, such as the second one \
             that `dagctl cert console` writes",
        )?;
        let https = [&mut https.certificate, &mut https.key];
        let paths = [&mut tls.authority, &mut tls.certificate, &mut tls.key].into_iter();
        for path in paths.chain(https).chain(&mut settings.directory) {
            *path = base.join(&*path);
        }
        ensure!(!settings.nodes.is_empty(), "nodes: list `listen.admin` of every node");
        for (at, gateway) in settings.gateways.iter().enumerate() {
            let name = &gateway.name;
            ensure!(!name.trim().is_empty(), "gateways: a name is empty");
            let is_new = settings.gateways[..at].iter().all(|other| other.name != *name);
            ensure!(is_new, "gateways: two gateways are named {name:?}");
        }
        if let Some(probes) = &mut settings.probes {
            probes.complete(base, &settings.gateways)?;
        }
        if let Some(proxy) = &mut settings.proxy {
            proxy.name = Name::parse(&proxy.name).context("proxy.name")?.to_string();
            HeaderName::try_from(&proxy.header).context("proxy.header")?;
        }
        if let Some(status_page) = &mut settings.status_page {
            status_page.resolve(base, settings.directory.as_deref())?;
        }
        let public = settings.status_page.as_ref().map(|page| page.directory.as_path());
        settings.lookup.resolve(base, public)?;
        // All consoles may have the same list.
        let own: Vec<Origin> = settings.urls().cloned().collect();
        settings.peers.retain(|peer| !own.contains(peer));
        Ok(settings)
    }

    /// The settings of a personal console that listens at `listen`.
    pub fn personal(listen: SocketAddr, nodes: Vec<HostPort>) -> Self {
        let origin = |host: String| Origin { is_secure: false, host, port: listen.port() };
        let address = HostPort::from(listen).to_string();
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        Self {
            listen,
            url: origin(host.into()),
            other_urls: ["localhost", "127.0.0.1", "[::1]"].map(|it| origin(it.into())).into(),
            nodes,
            gateways: Vec::new(),
            peers: Vec::new(),
            directory: None,
            metrics: None,
            log_level: "warn".into(),
            tls: None,
            https: None,
            proxy: None,
            lookup: Default::default(),
            baselines: Default::default(),
            probes: None,
            public_words: Vec::new(),
            groups: Default::default(),
            status_page: None,
        }
    }

    /// All addresses under which the console is reached.
    pub fn urls(&self) -> impl Iterator<Item = &Origin> {
        std::iter::once(&self.url).chain(&self.other_urls)
    }

    /// Whether the value of a `Host` header names this console. Tunnels and proxies change ports, and a page
    /// that rebinds its own name cannot choose another host, so only the host is compared.
    pub fn is_own_host(&self, header: &str) -> bool {
        let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
        let host = header.rsplit_once(':').filter(|(_, port)| is_port(port));
        let host = host.map_or(header, |(host, _)| host).trim_end_matches('.');
        self.urls().any(|url| url.host.eq_ignore_ascii_case(host))
    }
}

/// The address of a console, such as `https://console.example.org:7407`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Origin {
    is_secure: bool,
    /// In lower case. An IPv6 address has its brackets.
    pub host: String,
    pub port: u16,
}

impl Origin {
    /// The host as certificates name it.
    pub fn bare_host(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }
}

impl TryFrom<String> for Origin {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let wrong = || format!("expected https://HOST or https://HOST:PORT, but found {text:?}");
        let uri: Uri = text.trim().parse().map_err(|_| wrong())?;
        let authority = uri.authority().ok_or_else(wrong)?;
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") => Some(443),
            Some(_) => authority.port_u16().filter(|port| *port != 0),
            None => None,
        };
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let is_bare = uri.path() == "/" && uri.query().is_none() && !host.is_empty();
        match port {
            Some(port) if is_bare && uri.scheme_str() == Some("https") => {
                Ok(Self { is_secure: true, host, port })
            }
            _ => Err(wrong()),
        }
    }
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.is_secure, self.port) {
            (true, 443) => write!(f, "https://{}", self.host),
            (true, port) => write!(f, "https://{}:{port}", self.host),
            (false, port) => write!(f, "http://{}:{port}", self.host),
        }
    }
}

/// Checks that this user can write the directory of the setting `key`. One that is missing may be left to the
/// service manager.
pub fn check_directory(key: &str, directory: &Path) -> anyhow::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let shown = directory.display();
    ensure!(directory.is_dir(), "{key}: {shown} is not a directory");
    access(directory, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)
        .with_context(|| format!("{key}: cannot write to {shown}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "url = 'https://Console.example.org/'\nnodes = ['n1:7403']\n";
    const TLS: &str = "[https]\ncertificate = 'h.pem'\nkey = 'h.key'\n\
                       [tls]\nauthority = 'a.pem'\ncertificate = '/c.pem'\nkey = 'c.key'\n";

    fn parse(text: &str) -> anyhow::Result<Settings> {
        Settings::parse(text, Path::new("/etc/holdfast"))
    }

    #[test]
    fn a_file_saved_on_windows_loads_with_paths_from_its_directory() {
        let peers = "peers = ['https://console.example.org:443', 'https://[::1]:7407']\n";
        let settings = parse(&format!("\u{feff}{HEAD}{peers}{TLS}").replace('\n', "\r\n")).unwrap();
        assert_eq!(settings.url.to_string(), "https://console.example.org");
        assert_eq!(settings.peers.len(), 1);
        assert_eq!(settings.peers[0].to_string(), "https://[::1]:7407");
        let tls = settings.tls.unwrap();
        assert_eq!(tls.authority, Path::new("/etc/holdfast/a.pem"));
        assert_eq!(tls.certificate, Path::new("/c.pem"));
    }

    #[test]
    fn a_mistake_is_named() {
        let gateway = "{name = 'g', metrics = 'g:1'}";
        for (text, named) in [
            (HEAD.to_owned(), "[tls] is missing"),
            (format!("{HEAD}lisen = 1\n{TLS}"), "lisen"),
            (format!("url = 'https://c'\nnodes = []\n{TLS}"), "nodes"),
            (format!("{HEAD}gateways = [{gateway}, {gateway}]\n{TLS}"), "two gateways"),
            (format!("{HEAD}{TLS}[proxy]\nname = ''"), "proxy.name"),
            (format!("{HEAD}{TLS}[proxy]\nname = 'p'\nheader = 'a b'"), "proxy.header"),
        ] {
            let error = format!("{:#}", parse(&text).unwrap_err());
            assert!(error.contains(named), "{error}");
        }
        for url in ["http://c", "c:1", "https://c/x", "https://u@c", "https://c:70000", "https://"]
        {
            assert!(Origin::try_from(url.to_owned()).is_err(), "{url}");
        }
    }

    #[test]
    fn only_configured_hosts_are_the_consoles_own() {
        let settings = parse(&format!("{HEAD}other_urls = ['https://[::1]:1']\n{TLS}")).unwrap();
        for host in ["console.example.org", "CONSOLE.example.org.:8443", "[::1]", "[::1]:9"] {
            assert!(settings.is_own_host(host), "{host}");
        }
        for host in ["", "example.org", "console.example.org.test", "console.example.org:1@test"] {
            assert!(!settings.is_own_host(host), "{host}");
        }
    }
}
