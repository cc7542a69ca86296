//! Everything that a provider with two sites runs, on machines whose power and links can be cut.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cluster::backup_agent::Backup;
use cluster::console::{Gateway, Probed};
use cluster::cuts::{self, Party};
use cluster::postfix::{self, Postfix};
use cluster::power::Machines;
use cluster::relay::Relay;
use cluster::secured::Secured;
use cluster::sites::{ALPHA, BETA, Site};
use cluster::{ask, node};
use testkit::scratch::Scratch;

use super::PATIENCE;
use super::user::{POP3, USERS, address};
use crate::store::filters::put;

pub const DATABASES: [&str; 3] = ["DB1", "DB2", "DB3"];
/// With these, the first gateway, the console and the backup agent keep running after the first third.
const SPARED: [&str; 2] = ["a1", "b1"];
const ONE_WAY: Duration = Duration::from_millis(5);
const SCRIPT: &str = r#"require ["fileinto", "copy"];
    if header :contains "Subject" "redirected" { redirect :copy "far@example.net"; }
    if header :contains "Subject" "Filed" { fileinto "Filed"; }"#;

/// Fields are dropped in their order.
pub struct Provider {
    pub postfix: Postfix,
    pub backup: Backup,
    pub probed: Probed,
    pub machines: Machines,
    /// The mail server of another provider.
    pub relay: Arc<Relay>,
    /// The active site, and the other one.
    pub sites: [Site; 2],
    /// Whether some programs are no longer restarted, so that a leak can show in them.
    pub spares_some: bool,
    /// The number of messages that floods have delivered.
    pub flooded: u64,
}

impl Provider {
    /// Returns `None` if the test has already run in another process.
    pub async fn start(length: Duration) -> anyhow::Result<Option<Self>> {
        if !cuts::in_own_network()? {
            return Ok(None);
        }
        cuts::prepare_both_ways()?;
        let scrub = format!("scrub.every={}s", 10 + length.as_secs() / 60);
        let scratch = Scratch::shape("two-site-witness").tls().set(&scrub);
        // The caches must be full before the second half, or their filling could not be told from a leak.
        let scratch = scratch.set("budget.cache=8MiB").set("budget.memory=16MiB");
        let (mut cluster, machines) = Machines::start(scratch).await?.context("its own mounts")?;
        ask::wait_healthy(&cluster, PATIENCE)?;
        ask::json(&cluster, &format!("db create {}", DATABASES.join(" ")))?;
        ask::json(&cluster, "dag set --move-block 1s")?;
        for name in cluster.names() {
            let user = cuts::own_user(cluster.node(&name)?.id);
            cluster.start_through(&name, user);
        }
        let relay = Relay::start()?;
        let probed = with_gateways(Secured(cluster))?;
        let postfix = Postfix::start(
            &probed.cluster,
            &Vec::from_iter(probed.gateways.iter().map(Gateway::lmtp)),
            relay.address,
        )?;
        let (backup, sites) = (Backup::init(&probed.cluster)?, [ALPHA, BETA]);
        let mut this = Self {
            postfix,
            backup,
            probed,
            machines,
            relay,
            sites,
            spares_some: false,
            flooded: 0,
        };
        cuts::delay_between(&this.parties(ALPHA)?, &this.parties(BETA)?, ONE_WAY)?;
        node::crash_all(&mut this.probed.cluster).await?;
        ask::wait_healthy(&this.probed.cluster, PATIENCE)?;
        this.add_users()?;
        this.backup.set("interval = '5s'")?;
        this.backup.start()?;
        this.probed.start()?;
        Ok(Some(this))
    }

    fn add_users(&self) -> anyhow::Result<()> {
        let (cluster, file) = (&self.probed.cluster, self.probed.cluster.folder().join("passwd"));
        let all = (0..USERS).map(address).chain(["flooded@example.org".into()]);
        fs::write(&file, String::from_iter(all.map(|it| it + ":{PLAIN}secret\n")))?;
        ask::json(cluster, &format!("user sync {}", file.display()))?;
        for user in 0..USERS {
            let (reader, owner) = (address(user), address(user + 1));
            let share = "--folder Archive --create --rights read";
            ask::json(cluster, &format!("mailbox share {owner} --with {reader} {share}"))?;
            self.probed.gateways[0].login(&owner)?.ok("CREATE Filed")?;
            put(cluster, &owner, "rules", SCRIPT)?;
        }
        Ok(())
    }

    /// The position of a site's gateway.
    pub fn gateway_of(site: Site) -> usize {
        usize::from(site.name == BETA.name)
    }

    /// The nodes and the gateway of a site.
    pub fn parties(&self, site: Site) -> anyhow::Result<Vec<Party>> {
        let at = Self::gateway_of(site);
        let (number, host) = (gateway_number(at), self.probed.gateways[at].host);
        let gateway = Party { number, host, ports: (1, 65_534) };
        site.nodes.iter().map(|name| self.party(name)).chain([Ok(gateway)]).collect()
    }

    pub fn party(&self, node: &str) -> anyhow::Result<Party> {
        let node = self.probed.cluster.node(node)?;
        Ok(Party { number: node.id, host: node.peers.ip(), ports: (1, 65_534) })
    }

    /// The nodes that may be restarted now.
    pub fn victims(&self) -> Vec<String> {
        let mut names = self.probed.cluster.names();
        names.retain(|it| !(self.spares_some && SPARED.contains(&it.as_str())));
        names
    }

    /// The names and process IDs of the programs that keep running.
    pub fn spared_processes(&self) -> anyhow::Result<Vec<(&'static str, u32)>> {
        let Probed { console, gateways, cluster } = &self.probed;
        let mut all = vec![
            ("gateway", gateways[0].id()?),
            ("console", console.pid().context("the console runs")?),
            ("backup agent", self.backup.pid().context("the agent runs")?),
        ];
        for name in SPARED {
            all.push((name, cluster.node(name)?.process.as_ref().context(name)?.pid as u32));
        }
        Ok(all)
    }

    /// Destroys everything but the backup, and restores that onto a new machine.
    pub async fn restore(mut self) -> anyhow::Result<Probed> {
        self.backup.wait_complete()?;
        self.backup.stop()?;
        drop((self.postfix, self.probed, self.machines));
        let cluster = Scratch::shape("single-node").tls().up().await?;
        self.backup.dagctl_on(&cluster, "dag restore --apply")?;
        Probed::with_directory(Secured(cluster), 1)
    }
}

fn gateway_number(position: usize) -> u64 {
    101 + position as u64
}

/// The gateways offer POP3, and send through Postfix.
fn with_gateways(cluster: Secured) -> anyhow::Result<Probed> {
    let mut probed = Probed::with_directory(cluster, 2)?;
    for (position, gateway) in probed.gateways.iter_mut().enumerate() {
        let (outbox, host) = (postfix::ADDRESS, gateway.host);
        let more = format!("[outbox]\nsmtp = '{outbox}'\n[listen]\npop3 = '{host}:{POP3}'");
        gateway.through = cuts::own_user(gateway_number(position));
        gateway.restart_with(&[("[listen]", &more)])?;
    }
    Ok(probed)
}
