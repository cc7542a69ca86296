//! The settings; `packaging/front.toml` explains each.

mod drift;
mod outbox;
mod postfix;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use certificates::{ServerCertificate, Source};
use ipnet::IpNet;
use mail_mime::naming::Naming;
use mail_mime::uidl::UidlFormat;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

pub use self::drift::Drift;
pub use self::outbox::Outbox;
pub use self::postfix::Postfix;

/// The limit of Linux.
const SOCKET_PATH_BYTES_MAX: usize = 107;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    pub nodes: Vec<String>,
    pub hostname: String,
    pub log_level: String,
    #[serde(deserialize_with = "seconds")]
    pub patience_seconds: Duration,
    pub insecure: bool,
    pub listen: Listen,
    pub tls: Option<KeyPair>,
    pub nodes_tls: Option<NodesTls>,
    pub proxy_protocol: ProxyProtocol,
    pub auth: Auth,
    pub imap: Imap,
    pub pop3: Pop3,
    pub lmtp: Lmtp,
    pub outbox: Outbox,
    pub postfix: Postfix,
    pub quota_warnings: Option<crate::quota_warning::Settings>,
    pub drift: Drift,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    pub lmtp: Option<SocketAddr>,
    pub imap: Option<SocketAddr>,
    pub imaps: Option<SocketAddr>,
    pub reading_room: Option<SocketAddr>,
    pub pop3: Option<SocketAddr>,
    pub pop3s: Option<SocketAddr>,
    pub managesieve: Option<SocketAddr>,
    pub password: Option<SocketAddr>,
    pub api: Option<PathBuf>,
    pub web: Option<SocketAddr>,
}

impl Listen {
    /// The listeners for mail that are set.
    pub fn services(&self) -> impl Iterator<Item = (Service, SocketAddr)> {
        let all = [
            (Service::Lmtp, self.lmtp),
            (Service::Imaps, self.imaps),
            (Service::Imap, self.imap),
            (Service::ReadingRoom, self.reading_room),
            (Service::Pop3s, self.pop3s),
            (Service::Pop3, self.pop3),
            (Service::Managesieve, self.managesieve),
        ];
        all.into_iter().filter_map(|(service, address)| Some((service, address?)))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Pop3 {
    #[serde(deserialize_with = "uidl_format")]
    pub uidl_format: UidlFormat,
}

fn uidl_format<'de, D: serde::Deserializer<'de>>(from: D) -> Result<UidlFormat, D::Error> {
    String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyPair {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Further certificates, which are chosen by SNI. It is always `front-tls/sni` beside the configuration file.
    #[serde(skip)]
    pub directory: Option<PathBuf>,
}

impl KeyPair {
    /// Loads the certificate that mail clients are shown.
    pub fn open(&self) -> anyhow::Result<ServerCertificate> {
        let Self { certificate, key, directory } = self.clone();
        ServerCertificate::open(Source { section: "tls", certificate, key, protocols: &[] })
            .map(|it| it.with_directory(directory))
            .map_err(|problems| anyhow!(problems.join("; ")))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodesTls {
    pub authority: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProxyProtocol {
    pub from: Networks,
    pub listeners: Vec<Service>,
}

/// A listener for mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Service {
    Lmtp,
    Imap,
    Imaps,
    ReadingRoom,
    Pop3,
    Pop3s,
    Managesieve,
}

impl Service {
    /// As the configuration writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lmtp => "lmtp",
            Self::Imap => "imap",
            Self::Imaps => "imaps",
            Self::ReadingRoom => "reading_room",
            Self::Pop3 => "pop3",
            Self::Pop3s => "pop3s",
            Self::Managesieve => "managesieve",
        }
    }

    /// Whether its clients start with the TLS handshake.
    pub fn has_implicit_tls(self) -> bool {
        matches!(self, Self::Imaps | Self::Pop3s)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Auth {
    pub directory: bool,
    pub passwd_file: Option<PathBuf>,
    pub dovecot_socket: Option<PathBuf>,
    #[serde(deserialize_with = "seconds")]
    pub dovecot_recheck_seconds: Duration,
    pub master_file: Option<PathBuf>,
    pub probe_password_file: Option<PathBuf>,
    pub domain: Option<String>,
    pub ignored_fields: Vec<String>,
    /// Of `--local`.
    #[serde(skip)]
    pub common_password: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Imap {
    pub create_mailboxes: bool,
    pub connections_per_user: usize,
    pub proxies: Networks,
    pub separator: String,
    pub prefix: String,
    /// By default, `Shared` and the separator.
    pub shared_prefix: Option<String>,
    pub shared_by_local_part: bool,
    pub shared_explicit_inbox: bool,
    pub share_across_domains: bool,
}

impl Imap {
    /// Also returns the shared prefix, with a slash for its separator.
    pub fn naming(&self) -> anyhow::Result<(Naming, String)> {
        let naming = Naming::new(&self.separator, &self.prefix);
        let naming =
            naming.map_err(|why| anyhow::anyhow!("imap.separator or imap.prefix: {why}"))?;
        let shared =
            self.shared_prefix.as_ref().map_or(Some("Shared/".into()), |it| naming.level(it));
        let is_free = |it: &String| it.is_empty() || (it != naming.prefix() && it != "INBOX/");
        let shared = shared.filter(is_free).context(
            "imap.shared_prefix must be empty, or a name of its own and the separator, such as Shared/",
        )?;
        Ok((naming, shared))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Lmtp {
    pub senders: Networks,
    pub create_mailboxes_in: Vec<String>,
    pub delimiters: String,
    pub spam_fields: Vec<String>,
}

/// Addresses, each with a prefix length or without.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct Networks(Vec<IpNet>);

impl Networks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&address))
    }
}

impl TryFrom<Vec<String>> for Networks {
    type Error = String;

    fn try_from(texts: Vec<String>) -> Result<Self, String> {
        let read = |text: &String| {
            let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            network
                .map_err(|_| format!("invalid network `{text}`; use a form such as 192.0.2.0/24"))
        };
        texts.iter().map(read).collect::<Result<_, _>>().map(Self)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            nodes: Vec::new(),
            hostname: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            log_level: "info".into(),
            patience_seconds: Duration::from_secs(60),
            insecure: false,
            listen: Listen::default(),
            tls: None,
            nodes_tls: None,
            proxy_protocol: ProxyProtocol::default(),
            auth: Auth::default(),
            imap: Imap::default(),
            pop3: Pop3::default(),
            lmtp: Lmtp::default(),
            outbox: Outbox::default(),
            postfix: Default::default(),
            quota_warnings: None,
            drift: Drift::default(),
        }
    }
}

impl Default for ProxyProtocol {
    fn default() -> Self {
        let listeners = vec![
            Service::Imap,
            Service::Imaps,
            Service::ReadingRoom,
            Service::Pop3,
            Service::Pop3s,
            Service::Managesieve,
        ];
        Self { from: Networks::default(), listeners }
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            directory: false,
            passwd_file: None,
            dovecot_socket: None,
            dovecot_recheck_seconds: Duration::from_secs(20),
            master_file: None,
            probe_password_file: None,
            domain: None,
            ignored_fields: Vec::new(),
            common_password: None,
        }
    }
}

impl Default for Imap {
    fn default() -> Self {
        Self {
            create_mailboxes: false,
            connections_per_user: 100,
            proxies: Networks::default(),
            separator: "/".into(),
            prefix: String::new(),
            shared_prefix: None,
            shared_by_local_part: false,
            shared_explicit_inbox: true,
            share_across_domains: false,
        }
    }
}

impl Default for Lmtp {
    fn default() -> Self {
        Self {
            senders: Networks(
                [Ipv4Addr::LOCALHOST.into(), IpAddr::from(Ipv6Addr::LOCALHOST)]
                    .map(IpNet::from)
                    .into(),
            ),
            create_mailboxes_in: Vec::new(),
            delimiters: "+".into(),
            spam_fields: vec!["X-Spam-Flag".into(), "X-Spam".into()],
        }
    }
}

impl Settings {
    pub fn load(file: &Path) -> anyhow::Result<Self> {
        let mut settings: Self = files::read_toml(file)?;
        if let Some(tls) = &mut settings.tls {
            tls.directory = Some(file.with_file_name("front-tls/sni"));
        }
        let Self { listen, auth, tls, .. } = &settings;
        let has_logins = listen.services().any(|(service, _)| service != Service::Lmtp);
        ensure!(
            !settings.nodes.is_empty(),
            "`nodes` is missing; list the `listen.clients` address of each node"
        );
        ensure!(
            has_logins || listen.lmtp.is_some() || listen.api.is_some(),
            "no listener is configured; set lmtp, imap, imaps, reading_room or api in [listen]"
        );
        let is_socket_path = |it: &PathBuf| {
            let is_address = it.to_str().is_some_and(|it| it.contains(':'));
            !is_address && (1..=SOCKET_PATH_BYTES_MAX).contains(&it.as_os_str().len())
        };
        ensure!(
            listen.api.as_ref().is_none_or(is_socket_path),
            "listen.api must be the path of a Unix socket, such as /run/holdfast-front/api.sock, \
             with at most {SOCKET_PATH_BYTES_MAX} bytes and no colon"
        );
        ensure!(tls.is_some() || listen.imaps.is_none(), "listen.imaps requires a [tls] section");
        settings.imap.naming()?;
        ensure!(tls.is_some() || listen.pop3s.is_none(), "listen.pop3s requires a [tls] section");
        ensure!(
            tls.is_some() || settings.insecure || !has_logins,
            "logins require TLS; add a [tls] section, or set insecure = true on a trusted \
             network"
        );
        ensure!(
            auth.passwd_file.is_none() || auth.dovecot_socket.is_none(),
            "set either passwd_file or dovecot_socket in [auth], not both"
        );
        ensure!(
            !auth.directory || (auth.passwd_file.is_none() && auth.dovecot_socket.is_none()),
            "auth.directory replaces passwd_file and dovecot_socket; set only one of them in [auth]"
        );
        ensure!(
            listen.password.is_none() || auth.directory,
            "listen.password changes passwords in the directory; set directory = true in [auth]"
        );
        ensure!(
            listen.password.is_none() || tls.is_some() || settings.insecure,
            "listen.password requires TLS; add a [tls] section, or set insecure = true on a trusted \
             network"
        );
        let has_users = [&auth.passwd_file, &auth.dovecot_socket, &auth.master_file]
            .iter()
            .any(|it| it.is_some());
        ensure!(
            auth.directory || has_users || !has_logins,
            "a listener for users is set, but no user can log in; set directory, passwd_file or dovecot_socket in [auth]"
        );
        let is_domain = |it: &str| {
            !it.is_empty()
                && !it.contains(|it: char| it == '@' || it.is_whitespace() || it.is_control())
        };
        ensure!(
            auth.domain.as_deref().is_none_or(is_domain),
            "auth.domain must be a domain such as example.org, without @ or spaces"
        );
        ensure!(settings.patience_seconds.as_secs() > 0, "patience_seconds must be at least 1");
        ensure!(
            settings.hostname.bytes().all(|it| it.is_ascii_graphic()),
            "hostname must consist of printable ASCII characters without spaces"
        );
        settings.quota_warnings.iter().try_for_each(|it| it.check())?;
        settings.postfix.check()?;
        settings.outbox.check()?;
        settings.drift.check()?;
        Ok(settings)
    }

    /// The mail server that takes what scripts send. A connected Postfix is on this machine.
    pub fn outbox_smtp(&self) -> Option<SocketAddr> {
        self.outbox.smtp.or(self
            .postfix
            .directory
            .as_ref()
            .map(|_| (Ipv4Addr::LOCALHOST, 25).into()))
    }

    /// The present content of the files in `[nodes_tls]`.
    pub fn read_nodes_tls(&self) -> anyhow::Result<Option<dag_client::Tls>> {
        let read =
            |it: &NodesTls| dag_client::Tls::read(&it.authority, Some((&it.certificate, &it.key)));
        Ok(self.nodes_tls.as_ref().map(read).transpose()?)
    }

    /// For the cluster in a folder of `dagctl local`.
    pub fn local(folder: &Path) -> anyhow::Result<Self> {
        let dag: toml::Table = files::read_toml(&folder.join("dag.toml"))?;
        let nodes =
            dag.get("nodes").and_then(|it| it.as_array()).context("dag.toml lists no nodes")?;
        let here = |port| Some((Ipv4Addr::LOCALHOST, port).into());
        let tls = folder.join("tls");
        Ok(Self {
            nodes_tls: tls.join("operator.pem").exists().then(|| NodesTls {
                authority: tls.join("authority.pem"),
                certificate: tls.join("operator.pem"),
                key: tls.join("operator.key"),
            }),
            nodes: nodes
                .iter()
                .filter_map(|node| Some(node.get("clients")?.as_str()?.to_owned()))
                .collect(),
            insecure: true,
            quota_warnings: Some(Default::default()),
            listen: Listen {
                imap: here(1143),
                lmtp: here(1024),
                reading_room: here(2143),
                pop3: here(1110),
                managesieve: here(14190),
                ..Listen::default()
            },
            auth: Auth {
                common_password: Some(uuid::Uuid::new_v4().to_string()[..8].to_owned()),
                probe_password_file: Some(local_probe_password(folder)?),
                ..Auth::default()
            },
            ..Self::default()
        })
    }
}

/// Creates the file, unless it exists. `dagctl console` probes the local gateway if it finds one.
fn local_probe_password(folder: &Path) -> anyhow::Result<PathBuf> {
    let file = folder.join("probe-password");
    if !file.exists() {
        let password = format!("{}\n", uuid::Uuid::new_v4());
        let written = files::create(&file, password.as_bytes(), files::Access::mode(0o600));
        written.with_context(|| format!("cannot create {}", file.display()))?;
    }
    Ok(file)
}

/// Reads a number of seconds, or a duration with its unit.
fn seconds<'de, D: Deserializer<'de>>(source: D) -> Result<Duration, D::Error> {
    let text = match toml::Value::deserialize(source)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    };
    units::duration::seconds(&text).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use testkit::sample::Sample;

    use super::Settings;

    #[test]
    fn the_packaged_file_documents_every_key_with_its_type_and_default() {
        let sample = Sample::parse(include_str!("../../../packaging/front.toml")).unwrap();
        assert_eq!(sample.problems::<Settings>(), Vec::<String>::new());
    }
}
