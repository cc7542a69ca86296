//! Seeds and imports over a link between sites, and what is sent to a node that was away.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use certificates::authority::Authority;
use futures::future::try_join_all;
use local_cluster::Lifetime;
use local_cluster::mail::Pool;

use super::fill::Filler;
use super::proxy::{self, Link};
use super::{Ratio, Run, megabytes, stop, stored_bytes, turns};
use crate::arena::{Arena, Layout};
use crate::front::Gateway;
use crate::front_client::{Wire, dial};
use crate::statistics::millis;
use crate::{disk, seeds};

/// The round trip between two sites.
pub const ROUND_TRIP: Duration = Duration::from_millis(35);
const MESSAGE_BYTES: usize = 102_400;
const COPIES: &str = "n1,n2,n3";

/// Three nodes with one database, which reach each other and are reached through proxies.
pub struct Sites {
    /// The nodes.
    pub arena: Arena,
    /// Carries all traffic between the nodes.
    pub peers: Link,
    /// Carries the traffic of front ends that use the addresses in the DAG's definition.
    pub clients: Link,
}

impl Sites {
    pub async fn up(folder: &Path, settings: &[&str]) -> anyhow::Result<Self> {
        let mut layout = Layout::new("three-node", 1, 16)?.set(settings)?;
        layout.copies = Some(COPIES);
        Self::of(folder, layout, &[]).await
    }

    /// The `near` nodes are reached without a proxy.
    ///
    /// A node may be defined by a host name if the port is the one that it listens on. So each
    /// listener takes the port of its proxy, and the definition says `localhost`.
    pub(super) async fn of(
        folder: &Path,
        mut layout: Layout<'_>,
        near: &[&str],
    ) -> anyhow::Result<Self> {
        let mut entries = Vec::new();
        for (node, settings) in layout.shape.dag.nodes.iter_mut().zip(&mut layout.shape.settings) {
            let pair = [proxy::listener()?, proxy::listener()?];
            let addresses = [("peers", &mut node.peers), ("clients", &mut node.clients)];
            for ((name, address), entry) in addresses.into_iter().zip(&pair) {
                let mut moved: SocketAddr = address.to_string().parse()?;
                moved.set_port(entry.local_addr()?.port());
                *address = moved.into();
                settings["listen"][name] = moved.to_string().into();
            }
            entries.push(pair);
        }
        let (mut peers, mut clients) = (Link::default(), Link::default());
        let arena = Arena::prepared(folder, layout, |cluster| {
            let mut definition = fs::read_to_string(cluster.dag_file())?;
            for (node, [for_peers, for_clients]) in cluster.nodes().iter().zip(entries) {
                if near.contains(&node.name.as_str()) {
                    continue;
                }
                peers.forward(for_peers, node.peers)?;
                clients.forward(for_clients, node.clients)?;
                for address in [node.peers, node.clients] {
                    let named = format!("\"localhost:{}\"", address.port());
                    definition = definition.replace(&format!("\"{address}\""), &named);
                }
            }
            Ok(fs::write(cluster.dag_file(), definition)?)
        })
        .await?;
        Ok(Self { arena, peers, clients })
    }

    async fn fill(&self, numbers: std::ops::Range<u64>) -> anyhow::Result<()> {
        let pool = Pool::new(256, MESSAGE_BYTES);
        Filler::new(&self.arena, 16)?.deliver(numbers, |id| pool.mail(id)).await.map(drop)
    }

    /// Creates a database with this many mailboxes, and returns their addresses.
    async fn add_database(&self, name: &str, mailboxes: u64) -> anyhow::Result<Vec<String>> {
        self.arena.dagctl_beside(&["db", "create", name, "--copies", COPIES]).await?;
        self.wait_healthy().await?;
        let addresses: Vec<_> =
            (0..mailboxes).map(|it| format!("{it}.{name}@example.org")).collect();
        let mut words = vec!["mailbox", "create", "--db", name];
        words.extend(addresses.iter().map(String::as_str));
        self.arena.dagctl_beside(&words).await?;
        Ok(addresses)
    }

    pub(super) async fn wait_healthy(&self) -> anyhow::Result<()> {
        self.arena.dagctl_beside(&["status", "--wait-healthy", "--timeout", "5m"]).await.map(drop)
    }
}

/// Rebuilds a whole copy with and without the delay.
pub(super) async fn seed(run: &mut Run<'_>) -> anyhow::Result<()> {
    let capacity = proxy::capacity(ROUND_TRIP, run.scaled(1 << 30))? / 1e6;
    run.report
        .series("MB/s that the proxy alone carries with a round trip of 35 ms", vec![capacity])?;
    let sites = Sites::up(run.folder, &[]).await?;
    sites.fill(0..run.scaled(16_000)).await?;
    sites.wait_healthy().await?;
    let mut rates = [Vec::new(), Vec::new()];
    for round in 0..run.rounds(3) {
        for place in turns(round, 2) {
            let [_, source, target] = seeds::roles(&sites.arena).await?;
            sites.peers.set_round_trip([ROUND_TRIP, Duration::ZERO][place]);
            disk::settle(run.folder)?;
            let before = sites.peers.bytes();
            let seed = seeds::reseed(&sites.arena, &target, &["--from", &source]).await?;
            let sent = sites.peers.bytes() - before;
            ensure!(sent > seed.bytes / 2, "the seed did not pass through the proxies");
            rates[place].push(megabytes(sent) / seed.seconds);
        }
    }
    sites.arena.verify()?;
    let name = "Rate of a whole seed: 35 ms / no delay";
    run.ratio(Ratio::of_rounds(name, "MB/s", rates)?.target(0.6, 0.8))
}

/// IMAP commands that change something, with the gateway and the other voters a round trip away from the active copy.
pub(super) async fn changes(run: &mut Run<'_>) -> anyhow::Result<()> {
    let sites = Sites::up(run.folder, &[]).await?;
    let proxied =
        sites.arena.cluster.nodes().iter().map(|it| format!("localhost:{}", it.clients.port()));
    let settings = format!("nodes = {:?}\nauth.passwd_file = 'users'", Vec::from_iter(proxied));
    let gateway = Gateway::with_users(&sites.arena, &Authority::new("bench")?, &settings).await?;
    let mut wire = Wire::imap(dial(gateway.imap).await?, 0).await?;
    let append = "APPEND INBOX {14+}\r\nSubject: x\r\n\r\n";
    let commands =
        [append, "FETCH 1 BODY[]", "STORE 1 +FLAGS \\Deleted", "EXPUNGE", append, "MOVE 1 Trash"];
    let mut times = commands.map(|_| [Vec::new(), Vec::new()]);
    for round in 0..run.rounds(9) {
        for place in turns(round, 2) {
            let delay = [ROUND_TRIP, Duration::ZERO][place];
            [&sites.peers, &sites.clients].iter().for_each(|link| link.set_round_trip(delay));
            for (command, times) in commands.iter().zip(&mut times) {
                // What the proxies still hold back would delay whatever follows it.
                tokio::time::sleep(2 * ROUND_TRIP).await;
                let begin = Instant::now();
                wire.command(command).await?;
                times[place].push(millis(begin.elapsed()));
            }
        }
    }
    for (command, [far, near]) in commands.iter().zip(times).skip(1) {
        let added = Vec::from_iter(far.iter().zip(near).map(|(far, near)| far - near));
        let (verb, round_trips) =
            (command.split(' ').next(), vec![millis(ROUND_TRIP); added.len()]);
        let name = format!("{}: time added by the distance / round trip", verb.unwrap_or_default());
        run.ratio(Ratio::of_rounds(&name, "ms", [added, round_trips])?.target(3.2, 2.2))?;
    }
    Ok(())
}

/// A migration: many accounts at once, each with a few folders.
pub(super) async fn import_accounts(run: &mut Run<'_>) -> anyhow::Result<()> {
    let source = Source { accounts: 16, folders: 4, messages: run.scaled(50) };
    for ratio in import(run, "16 accounts", source).await? {
        run.ratio(ratio.target(0.6, 0.8))?;
    }
    Ok(())
}

/// The worst case: a folder has one batch in flight, so that its UIDs keep the source's order.
pub(super) async fn import_folder(run: &mut Run<'_>) -> anyhow::Result<()> {
    let source = Source { accounts: 1, folders: 1, messages: run.scaled(600) };
    import(run, "one folder", source).await?.into_iter().try_for_each(|ratio| run.ratio(ratio))
}

/// Maildirs to import.
#[derive(Clone, Copy)]
struct Source {
    accounts: u64,
    /// In each account.
    folders: u64,
    /// In each folder.
    messages: u64,
}

impl Source {
    fn bytes(self) -> u64 {
        self.accounts * self.folders * self.messages * MESSAGE_BYTES as u64
    }

    /// Writes the Maildirs, and returns their paths.
    fn write(self, parent: &Path) -> anyhow::Result<Vec<String>> {
        let (pool, mut number, mut maildirs) = (Pool::new(256, MESSAGE_BYTES), 0, Vec::new());
        for account in 0..self.accounts {
            let maildir = parent.join(format!("{account}/Maildir"));
            let others = (1..self.folders).map(|folder| maildir.join(format!(".Folder{folder}")));
            for folder in others.chain([maildir.clone()]) {
                for name in ["cur", "new", "tmp"] {
                    fs::create_dir_all(folder.join(name))?;
                }
                for _ in 0..self.messages {
                    number += 1;
                    let name = format!("cur/{}.M{number}.bench:2,S", 1_700_000_000 + number);
                    fs::write(folder.join(name), pool.mail(number))?;
                }
            }
            maildirs.push(maildir.display().to_string());
        }
        Ok(maildirs)
    }
}

/// Runs one `dagctl` for each account: with the delay between the nodes, before them, and without it.
async fn import(run: &Run<'_>, what: &str, source: Source) -> anyhow::Result<[Ratio; 2]> {
    let files = tempfile::Builder::new().prefix("import-").tempdir_in(run.folder)?;
    let maildirs = source.write(files.path())?;
    let records = files.path().join("records").display().to_string();
    let sites = Sites::up(run.folder, &[]).await?;
    // With `--nodes`, dagctl takes the addresses for mail from the DAG's definition.
    let admin = sites.arena.cluster.node("n1")?.admin.to_string();
    let import_one = async |(maildir, address): (&String, &String)| {
        let words =
            ["mail", "import", maildir, "--to", address, "--records", &records, "--nodes", &admin];
        sites.arena.dagctl_beside(&words).await
    };
    let mut rates = [Vec::new(), Vec::new(), Vec::new()];
    for round in 0..run.rounds(3) {
        for place in turns(round, 3) {
            // A database stores equal bodies once, so each import gets a new one.
            let addresses =
                sites.add_database(&format!("new-{round}-{place}"), source.accounts).await?;
            disk::settle(run.folder)?;
            let delayed = [Some(&sites.peers), Some(&sites.clients), None][place];
            delayed.inspect(|link| link.set_round_trip(ROUND_TRIP));
            let (before, begin) = (sites.clients.bytes(), Instant::now());
            try_join_all(maildirs.iter().zip(&addresses).map(&import_one)).await?;
            rates[place].push(megabytes(source.bytes()) / begin.elapsed().as_secs_f64());
            delayed.inspect(|link| link.set_round_trip(Duration::ZERO));
            let sent = sites.clients.bytes() - before;
            ensure!(sent >= source.bytes(), "only {sent} bytes passed through the proxies");
        }
    }
    sites.arena.verify()?;
    let [between, before, baseline] = rates;
    let ratio = |place: &str, rates| {
        let name = format!("Rate of importing {what}: 35 ms {place} / no delay");
        Ratio::of_rounds(&name, "MB/s", [rates, baseline.clone()])
    };
    Ok([ratio("between the nodes", between)?, ratio("between dagctl and the nodes", before)?])
}

/// A node misses the last fifth of a store, and returns after the others have purged their logs.
pub(super) async fn catch_up(run: &mut Run<'_>) -> anyhow::Result<()> {
    let settings = ["budget.memory=8MiB", "budget.log=64KiB", "log_level=info,openraft=error"];
    let mut sites = Sites::up(run.folder, &settings).await?;
    let (present, all) = (run.scaled(12_800), run.scaled(16_000));
    sites.fill(0..present).await?;
    sites.wait_healthy().await?;
    let [active, _, absent] = seeds::roles(&sites.arena).await?;
    stop(&mut sites.arena, &absent)?;
    let stored_before = stored_bytes(&sites.arena, &active, &["log"])?;
    sites.fill(present..all).await?;
    // The log is purged once a second, and only when the absent node counts as unreachable.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let missed = stored_bytes(&sites.arena, &active, &["log"])?.saturating_sub(stored_before);
    sites.peers.set_round_trip(ROUND_TRIP);
    let (sent_before, begin) = (sites.peers.bytes(), Instant::now());
    sites.arena.cluster.start(&absent, Lifetime::WithParent).await?;
    sites.wait_healthy().await?;
    // A copy counts as healthy while it still lacks a few entries. The comparison waits for them.
    sites.arena.verify()?;
    let (sent, took) = (sites.peers.bytes() - sent_before, begin.elapsed());
    let log = fs::read_to_string(&sites.arena.cluster.node(&absent)?.log)?;
    let (sent, missed) = (megabytes(sent), megabytes(missed));
    ensure!(
        log.contains("caught up by difference"),
        "{absent} was sent {sent:.1} MB for the {missed:.1} MB that it missed, but did not catch up \
         by difference; if the log had not been purged, raise --size"
    );
    run.report.series(
        "Seconds until the returning copy equals the others, at 35 ms",
        vec![took.as_secs_f64()],
    )?;
    let name = "Bytes sent to a returning node / stored bytes that it missed";
    run.ratio(Ratio::of(name, "MB", sent, missed)?.target(1.5, 1.2))
}
