//! A cluster with TLS, gateways, and a console that probes them.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::time::SystemTime;

use anyhow::{Context as _, bail, ensure};
use certificates::authority::TlsFiles;
use serde_json::Value;
use testkit::scratch::Scratch;

use super::{Console, MONTH, certificate};
use crate::ask;
use crate::cuts::ip;
use crate::front::{IMAP, PROBE_PASSWORD, READING_ROOM, WEB};
use crate::gateway::GatewayProcess;
use crate::secured::{CALM, Secured};

const LMTP: u16 = 1024;
const IMAPS: u16 = 1993;
/// Much shorter than the defaults, so that tests are quick.
const QUICK: &str = "interval = '2s'\nretry = '1s'\ntimeout = '6s'\n";

/// Fields are dropped in their order.
pub struct Probed {
    /// The service `console-1`.
    pub console: Console,
    /// `gateway-1` and so on, in the sites of the data nodes in turn.
    pub gateways: Vec<Gateway>,
    /// The nodes.
    pub cluster: Secured,
}

/// A gateway at an address of its own. It offers TLS, and also accepts passwords without.
pub struct Gateway {
    /// Its name in the console's settings.
    pub name: String,
    /// Its site.
    pub site: String,
    process: GatewayProcess,
}

impl Probed {
    /// Starts a cluster of this shape with DB1 and these databases, two gateways, and a console with further
    /// settings as lines of TOML. Returns when probes succeed.
    pub async fn up(shape: &str, databases: &[&str], settings: &str) -> anyhow::Result<Self> {
        let cluster = Secured::up(Scratch::shape(shape)).await?;
        for database in databases.iter().filter(|it| **it != "DB1") {
            cluster.dagctl(["db", "create", *database])?;
        }
        ask::wait_healthy(&cluster, CALM)?;
        let mut probed = Self::prepare(cluster, 2)?;
        probed.console.set(settings)?;
        probed.start().map(|()| probed)
    }

    /// Starts so many gateways, and configures the console without starting it.
    pub fn prepare(cluster: Secured, gateways: u8) -> anyhow::Result<Self> {
        let probed = Self::without_grant(cluster, gateways)?;
        Console::grant(&probed.cluster, "console-1").map(|()| probed)
    }

    /// The same with gateways that use the directory's accounts.
    pub fn with_directory(cluster: Secured, gateways: u8) -> anyhow::Result<Self> {
        let mut probed = Self::prepare(cluster, gateways)?;
        probed.cluster.grant("gateway=login")?;
        for gateway in &mut probed.gateways {
            let accounts = [
                ("imap.create_mailboxes = true", ""),
                ("passwd_file = 'users'", "directory = true"),
            ];
            gateway.restart_with(&accounts)?;
        }
        Ok(probed)
    }

    /// The same as [`Self::prepare`] without any role for the console.
    pub fn without_grant(cluster: Secured, gateways: u8) -> anyhow::Result<Self> {
        cluster.grant("gateway=mail,creator")?;
        let gateways = (1..=gateways).map(|number| Gateway::up(&cluster, number));
        let gateways = gateways.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Self { console: probing(&cluster, &gateways, "console-1")?, gateways, cluster })
    }

    /// Starts the console, and waits until probes succeed.
    pub fn start(&mut self) -> anyhow::Result<()> {
        self.console.start()?;
        self.wait_good()
    }

    /// Configures a further console that probes the same gateways, without starting it.
    pub fn another_console(&self, name: &str) -> anyhow::Result<Console> {
        Console::grant(&self.cluster, name)?;
        probing(&self.cluster, &self.gateways, name)
    }

    /// Waits until everything works for every database, and no fault is left.
    pub fn wait_good(&self) -> anyhow::Result<()> {
        let is_good = |service: &Value| {
            let databases = service["databases"].as_object().into_iter().flat_map(|it| it.values());
            let states: Vec<_> =
                databases.flat_map(Value::as_object).flat_map(|it| it.values()).collect();
            !states.is_empty()
                && states.iter().all(|it| *it == "good")
                && service["faults"][0].is_null()
        };
        self.wait_for("all probes succeed", is_good).map(drop)
    }

    /// Waits until the console's `/service.json` is as wanted, and returns it.
    pub fn wait_for(
        &self,
        what: &str,
        is_wanted: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let browser = self.console.browser().showing(&self.cluster.files("operator"))?;
        let mut last = Value::Null;
        let waited = ask::eventually(what, CALM, || {
            let page = browser.get("/service.json")?;
            last = serde_json::from_str(&page.body).unwrap_or_default();
            Ok(page.is_ok() && is_wanted(&last))
        });
        waited.with_context(|| format!("the console shows {last:#}\n{}", self.console.log()))?;
        Ok(last)
    }
}

fn probing(cluster: &Secured, gateways: &[Gateway], name: &str) -> anyhow::Result<Console> {
    let console = Console::without_grant(cluster, name)?;
    fs::write(console.folder().join("probe-password"), PROBE_PASSWORD)?;
    let mut settings = format!("[probes]\npassword_file = 'probe-password'\n{QUICK}");
    for (at, Gateway { name, site, process }) in gateways.iter().enumerate() {
        let host = process.host;
        let (key, port) = if at % 2 == 0 { ("imap", IMAP) } else { ("imaps", IMAPS) };
        settings += &format!(
            "[[gateways]]\nname = '{name}'\nsite = '{site}'\nmetrics = '{host}:{WEB}'\n\
             lmtp = '{host}:{LMTP}'\n{key} = '{host}:{port}'\nreading_room = '{host}:{READING_ROOM}'\n"
        );
    }
    console.set(&settings).map(|()| console)
}

impl Gateway {
    fn up(cluster: &Secured, number: u8) -> anyhow::Result<Self> {
        let servers: Vec<_> = cluster.nodes().iter().filter(|node| !node.witness).collect();
        let mut sites: Vec<&str> = servers.iter().map(|node| node.site.as_str()).collect();
        sites.dedup();
        let IpAddr::V4(first) = servers[0].clients.ip() else { bail!("local nodes use IPv4") };
        let [a, b, c, _] = first.octets();
        let host = IpAddr::from(Ipv4Addr::new(a, b, c, 200 + number));
        let name = format!("gateway-{number}");
        let folder = cluster.folder().join(&name);
        fs::create_dir_all(&folder)?;
        let end = SystemTime::now() + MONTH;
        cluster
            .authority()?
            .issue_for_server(&name, vec![host.to_string()], end)?
            .write(&folder, "mail")?;
        let TlsFiles { authority, certificate, key } =
            certificate(&cluster.certificates(), "gateway")?;
        let nodes: Vec<String> = servers.iter().map(|node| node.clients.to_string()).collect();
        let settings = format!(
            "nodes = {nodes:?}\ninsecure = true\nimap.create_mailboxes = true\n\
             [auth]\npasswd_file = 'users'\nprobe_password_file = 'probe-password'\ndomain = 'example.org'\n\
             [tls]\ncertificate = 'mail.pem'\nkey = 'mail.key'\n\
             [nodes_tls]\nauthority = {authority:?}\ncertificate = {certificate:?}\nkey = {key:?}\n\
             [listen]\nlmtp = '{host}:{LMTP}'\nimap = '{host}:{IMAP}'\nimaps = '{host}:{IMAPS}'\n\
             reading_room = '{host}:{READING_ROOM}'\nweb = '{host}:{WEB}'\n"
        );
        let site = sites[usize::from(number - 1) % sites.len()].to_owned();
        let mut process = GatewayProcess::prepare(cluster.bins(), &folder, host, &settings)?;
        process.start().map(|()| Self { name, site, process })
    }

    /// Where it accepts LMTP.
    pub fn lmtp(&self) -> SocketAddr {
        (self.host, LMTP).into()
    }

    /// Every address at which it serves mail.
    pub fn mail_addresses(&self) -> [SocketAddr; 4] {
        [LMTP, IMAP, IMAPS, READING_ROOM].map(|port| (self.host, port).into())
    }
}

impl Deref for Gateway {
    type Target = GatewayProcess;
    fn deref(&self) -> &GatewayProcess {
        &self.process
    }
}

impl DerefMut for Gateway {
    fn deref_mut(&mut self) -> &mut GatewayProcess {
        &mut self.process
    }
}

/// Drops whatever goes to some ports. Only for a process that has [a network of its own](crate::cuts::in_own_network).
pub struct Firewall(Vec<SocketAddr>);

impl Firewall {
    /// Blocks nothing yet.
    pub fn install() -> anyhow::Result<Self> {
        ensure!(
            std::env::var_os("HOLDFAST_OWN_NETWORK").is_some(),
            "the network is not the test's own"
        );
        // The rule for local addresses comes before all others, so it has to make room.
        ip(&["rule", "add", "pref", "100", "lookup", "local"])?;
        ip(&["rule", "del", "pref", "0"])?;
        Ok(Self(Vec::new()))
    }

    /// Blocks these addresses too.
    pub fn block(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) -> anyhow::Result<()> {
        for address in addresses {
            rule("add", address)?;
            self.0.push(address);
        }
        Ok(())
    }

    /// Blocks nothing any more.
    pub fn open(&mut self) -> anyhow::Result<()> {
        self.0.drain(..).try_for_each(|address| rule("del", address))
    }
}

fn rule(change: &str, address: SocketAddr) -> anyhow::Result<()> {
    let host = format!("{}/32", address.ip());
    ip(&[
        "rule",
        change,
        "pref",
        "20",
        "to",
        &host,
        "dport",
        &address.port().to_string(),
        "blackhole",
    ])
}
