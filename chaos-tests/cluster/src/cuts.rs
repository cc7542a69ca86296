//! A network of the test's own, in which nodes can be cut off.
//!
//! Nodes of local clusters have an address each. In a network namespace a route that swallows what
//! goes to such an address is a pulled cable: what others send to the node is lost, and nobody is told;
//! what it dials itself still works, which is the nastier half of a network that fails.
//!
//! For root a node can be cut off both ways too. It runs as a user of its own then, and what this user
//! sends leaves through a device that leads nowhere.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use local_cluster::cluster::LocalCluster;
use testkit::scratch::{Scratch, ScratchCluster};

/// Set where a test runs in a namespace of its own.
const OWN: &str = "HOLDFAST_OWN_NETWORK";

/// Whether this process has a network of its own. Where it has not, the calling test has run to
/// its end in a process that has, and nothing is left to be done.
pub fn in_own_network() -> anyhow::Result<bool> {
    let is_inside = in_own_namespace(&["--net", "--mount"])?;
    if is_inside {
        ip(&["link", "set", "lo", "up"])?;
    }
    Ok(is_inside)
}

/// The same for the kinds of namespace that these options of `unshare` name.
pub(crate) fn in_own_namespace(options: &[&str]) -> anyhow::Result<bool> {
    if std::env::var_os(OWN).is_some() {
        return Ok(true);
    }
    let thread = std::thread::current();
    let test = thread.name().context("call this on the test's own thread, which has its name")?;
    let mut inner = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        inner.args(["--user", "--map-root-user"]);
    }
    inner.args(options).arg("--").arg(std::env::current_exe()?);
    inner
        .args(["--exact", test, "--nocapture", "--include-ignored", "--color=never"])
        .env(OWN, "1");
    let output =
        inner.stderr(Stdio::inherit()).output().context("`unshare` of util-linux is needed")?;
    let report = String::from_utf8_lossy(&output.stdout);
    print!("{report}");
    ensure!(
        output.status.success(),
        "the test failed in a namespace of its own, or could not make one (user namespaces \
         must be allowed, or the test run as root)"
    );
    ensure!(report.contains("test result: ok. 1 passed;"), "no test named {test} ran");
    Ok(false)
}

/// Whatever goes to this node is lost from now on.
pub fn cut(cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    route("add", cluster, node)
}

/// What goes to this node arrives again.
pub fn heal(cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    route("del", cluster, node)
}

/// The device that leads nowhere, and its table of routes.
const NOWHERE: (&str, &str) = ("nowhere", "66");

/// Prepares cuts both ways, which needs root. The nodes have to be started through
/// [`own_user`].
pub fn prepare_both_ways() -> anyhow::Result<()> {
    let users = std::fs::read_to_string("/proc/self/uid_map")?;
    let all_users = users.split_whitespace().eq(["0", "0", "4294967295"]);
    ensure!(all_users, "only root can run each node as a user of its own");
    let (device, table) = NOWHERE;
    ip(&["link", "add", device, "type", "veth", "peer", "name", "drain"])?;
    ip(&["link", "set", device, "arp", "off", "up"])?;
    ip(&["link", "set", "drain", "up"])?;
    // Addresses of nodes are those of the loopback, which no other device takes by itself.
    std::fs::write(format!("/proc/sys/net/ipv4/conf/{device}/route_localnet"), "1")?;
    ip(&["route", "add", "default", "dev", device, "table", table])?;
    // The rule for local addresses stands before all others; now there is room before it.
    ip(&["rule", "add", "pref", "100", "lookup", "local"])?;
    ip(&["rule", "del", "pref", "0"])
}

/// Starts a cluster in a network of its own, with each node as its own user, so that links can be cut
/// in either direction. The nodes do not belong to a DAG yet.
///
/// Returns `None` if the test has already run in another process.
pub async fn separable_cluster(scratch: Scratch) -> anyhow::Result<Option<ScratchCluster>> {
    if !in_own_network()? {
        return Ok(None);
    }
    prepare_both_ways()?;
    let through = scratch.through.clone();
    let mut cluster = scratch.up().await?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    for name in &names {
        let user = own_user(cluster.node(name)?.id);
        cluster.start_through(name, [through.clone(), user].concat());
    }
    cluster.restart(&names).await?;
    Ok(Some(cluster))
}

/// The command that starts a node as a user of its own, who may still open root's files.
pub fn own_user(node: u64) -> Vec<OsString> {
    let user = user(node);
    let words = ["setpriv", "--reuid", &user, "--clear-groups", "--inh-caps", "+dac_override"];
    let more = ["--ambient-caps", "+dac_override", "--pdeathsig", "KILL", "--"];
    words.into_iter().chain(more).map(OsString::from).collect()
}

/// The command that runs a program through another, such as [`own_user`], or directly if that is empty.
pub fn command_through(through: &[OsString], program: &Path) -> Command {
    let Some((first, rest)) = through.split_first() else { return Command::new(program) };
    let mut command = Command::new(first);
    command.args(rest).arg(program);
    command
}

/// A process that runs as [`own_user`] of `number`, and where it listens.
#[derive(Debug, Clone, Copy)]
pub struct Party {
    /// A node's ID, or a number that no node has.
    pub number: u64,
    /// Its address.
    pub host: IpAddr,
    /// The first and the last of its ports.
    pub ports: (u16, u16),
}

/// Two sides that cannot connect to each other, while the test reaches both. Needs [`prepare_both_ways`].
#[derive(Debug)]
pub struct Partition<'a>([&'a [Party]; 2]);

impl<'a> Partition<'a> {
    /// Whatever one side sends to the other is lost from now on.
    pub fn between(one: &'a [Party], other: &'a [Party]) -> anyhow::Result<Self> {
        let partition = Self([one, other]);
        partition.change("add").map(|()| partition)
    }

    /// It arrives again.
    pub fn heal(self) -> anyhow::Result<()> {
        self.change("del")
    }

    fn change(&self, change: &str) -> anyhow::Result<()> {
        let [one, other] = self.0;
        let pairs = one.iter().flat_map(|a| other.iter().flat_map(move |b| [(a, b), (b, a)]));
        for (from, Party { host, ports: (first, last), .. }) in pairs {
            let users = format!("{0}-{0}", user(from.number));
            let rule = format!(
                "rule {change} pref 20 uidrange {users} to {host}/32 dport {first}-{last} lookup {}",
                NOWHERE.1
            );
            ip(&rule.split(' ').collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

/// Delays what each side sends to the other's addresses on new connections. Needs [`prepare_both_ways`].
pub fn delay_between(one: &[Party], other: &[Party], one_way: Duration) -> anyhow::Result<()> {
    let run = |line: &str| ip(&line.split(' ').collect::<Vec<_>>());
    testkit::delay::create("far", one_way)?;
    for setting in ["route_localnet", "accept_local"] {
        std::fs::write(format!("/proc/sys/net/ipv4/conf/far/{setting}"), "1")?;
    }
    run("link set far mtu 60000 txqueuelen 10000 up")?;
    run("route add default dev far src 127.0.0.1 table 68")?;
    for (from, to) in one.iter().flat_map(|a| other.iter().flat_map(move |b| [(a, b), (b, a)])) {
        let user = user(from.number);
        run(&format!("rule add pref 30 uidrange {user}-{user} to {}/32 lookup 68", to.host))?;
    }
    Ok(())
}

pub(crate) fn user(node: u64) -> String {
    (65_000 + node).to_string()
}

/// Whatever goes to this node is lost from now on, and whatever it sends to others.
pub fn cut_both_ways(cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    both_ways("add", cluster, node)
}

/// It hears and is heard again.
pub fn heal_both_ways(cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    both_ways("del", cluster, node)
}

/// What these nodes send to those is lost from now on. Clients and operators still reach all of them.
pub fn cut_between(cluster: &LocalCluster, from: &[&str], to: &[&str]) -> anyhow::Result<()> {
    between("add", cluster, from, to)
}

/// These nodes can connect to those again.
pub fn heal_between(cluster: &LocalCluster, from: &[&str], to: &[&str]) -> anyhow::Result<()> {
    between("del", cluster, from, to)
}

fn between(change: &str, cluster: &LocalCluster, from: &[&str], to: &[&str]) -> anyhow::Result<()> {
    for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (from, to))) {
        let users = format!("{0}-{0}", user(cluster.node(from)?.id));
        let address = format!("{}/32", cluster.node(to)?.peers.ip());
        ip(&[
            "rule", change, "pref", "20", "uidrange", &users, "to", &address, "lookup", NOWHERE.1,
        ])?;
    }
    Ok(())
}

/// A node answers on its admin port alone from now on. Needs [`prepare_both_ways`].
pub fn cut_all_but_admin(cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    let node = cluster.node(node)?;
    [node.peers, node.clients].into_iter().try_for_each(|listener| block("add", listener))
}

/// Adds or deletes a rule by which whatever goes to one port is lost. Needs [`prepare_both_ways`].
pub fn block(change: &str, listener: SocketAddr) -> anyhow::Result<()> {
    let (address, port) = (format!("{}/32", listener.ip()), listener.port().to_string());
    ip(&["rule", change, "pref", "20", "to", &address, "dport", &port, "lookup", NOWHERE.1])
}

fn both_ways(change: &str, cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    let node = cluster.node(node)?;
    let (address, user) = (format!("{}/32", node.peers.ip()), user(node.id));
    let users = format!("{user}-{user}");
    let nowhere = NOWHERE.1;
    // It still reaches itself.
    ip(&["rule", change, "pref", "10", "uidrange", &users, "to", &address, "lookup", "local"])?;
    ip(&["rule", change, "pref", "20", "uidrange", &users, "lookup", nowhere])?;
    ip(&["rule", change, "pref", "20", "to", &address, "lookup", nowhere])
}

fn route(change: &str, cluster: &LocalCluster, node: &str) -> anyhow::Result<()> {
    let address: IpAddr = cluster.node(node)?.peers.ip();
    ip(&["route", change, "blackhole", &format!("{address}/32"), "table", "local"])
}

pub(crate) fn ip(words: &[&str]) -> anyhow::Result<()> {
    let said = Command::new("ip").args(words).output().context("`ip` of iproute2 is needed")?;
    let why = String::from_utf8_lossy(&said.stderr).into_owned();
    ensure!(said.status.success(), "`ip {}`: {}", words.join(" "), why.trim());
    Ok(())
}
