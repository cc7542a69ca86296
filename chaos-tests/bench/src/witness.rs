//! A witness that votes for mail: how long a loss stops mail, and what it costs.

use std::path::Path;
use std::time::{Duration, Instant};

use local_cluster::Lifetime;
use local_cluster::figures::Figures;

use crate::arena::Arena;
use crate::load::{self, Supply, Way, Window};
use crate::report::Report;
use crate::slow_link::OwnNetwork;
use crate::statistics::mib;
use crate::traffic::Traffic;
use crate::{gap, hundred};

const SHAPE: &str = "two-servers";
const ROUNDS: u64 = 5;

/// The name of each figure, with its unit, and its values.
type Measured = Vec<(String, Vec<f64>)>;

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Kills of the active and of the passive server
    Kills,
    /// The same behind 10 Mbit/s, each kind right after 1 GB of mail
    SlowKills,
    /// Traffic on the witness's link
    Bytes,
    /// Its memory with 100 databases
    Memory,
    /// A site with 20 databases killed
    Site,
    /// Deliveries a second to two copies, with it and without
    Rate,
}

/// Measures these parts.
pub async fn run(
    folder: &Path,
    parts: &[Part],
    trials: u32,
    seconds: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let network = OwnNetwork::enter()?;
    for part in parts {
        let measured = match part {
            Part::Kills => kills(folder, None, trials).await,
            Part::SlowKills => kills(folder, Some(&network), trials).await,
            Part::Bytes => bytes(folder, &network, seconds).await,
            Part::Memory => memory(folder, seconds).await,
            Part::Site => site(folder).await,
            Part::Rate => rate(folder, seconds).await,
        };
        for (name, values) in measured? {
            report.series(format!("Witness, {name}"), values)?;
        }
    }
    Ok(())
}

async fn kills(folder: &Path, slow: Option<&OwnNetwork>, trials: u32) -> anyhow::Result<Measured> {
    let mut all = Vec::new();
    for role in ["active", "passive"] {
        let mut arena = Arena::up(folder, SHAPE, 1, 1).await?;
        let database = arena.databases[0].database;
        let traffic = Traffic::begin(&arena, Duration::from_millis(200), 1).await?;
        if let Some(network) = slow {
            network.throttle(arena.cluster.node("w")?.peers.ip(), 10)?;
            load::fill(&arena, Way::Unary, 1_000_000_000).await?;
        }
        let mut values = Vec::new();
        for trial in 0..trials {
            let is_first = (arena.active(database).await? == "n1") == (role == "active");
            let (victim, killed) = (if is_first { "n1" } else { "n2" }, Instant::now());
            let mut gap = gap::one(&mut arena, victim, trial).await?.as_secs_f64();
            if role == "passive" {
                // A leader that lost its lease would stall only later.
                tokio::time::sleep(Duration::from_millis(1_500)).await;
                gap = gap.max(traffic.longest_since(killed).await? / 1e3);
            }
            values.push(gap);
            bring_back(&mut arena, &[victim.to_owned()]).await?;
        }
        drop(traffic);
        arena.verify()?;
        let link = if slow.is_some() { " behind 10 Mbit/s" } else { "" };
        all.push((format!("seconds without mail{link}, {role} server killed"), values));
    }
    Ok(all)
}

async fn bring_back(arena: &mut Arena, nodes: &[String]) -> anyhow::Result<()> {
    arena.cluster.start_all(nodes, Lifetime::WithParent).await?;
    // The others' last word of it may be from before the kill.
    tokio::time::sleep(Duration::from_secs(1)).await;
    arena.dagctl_beside(&["status", "--wait-healthy", "--timeout", "90"]).await.map(drop)
}

async fn bytes(folder: &Path, network: &OwnNetwork, seconds: Duration) -> anyhow::Result<Measured> {
    let arena = Arena::up(folder, SHAPE, 1, 16).await?;
    network.throttle(arena.cluster.node("w")?.peers.ip(), 10_000)?;
    tokio::time::sleep(seconds).await;
    let idle = network.bytes()? as f64 / 1_000.0 / seconds.as_secs_f64();
    let mut all = vec![("KB/s on its link without mail".to_owned(), vec![idle])];
    for (run, size, clients) in [(1, 4_096, 1), (2, 4_096, 64), (3, 51_200, 64)] {
        let (before, window) = (network.bytes()?, Window::from_now(seconds));
        let mail =
            load::closed(&arena, &Supply::new(size, run), clients, Way::Unary, window).await?.bytes;
        let values = vec![100.0 * (network.bytes()? - before) as f64 / mail as f64];
        all.push((format!("% of the mail on its link, {size} bytes by {clients} clients"), values));
    }
    Ok(all)
}

async fn memory(folder: &Path, seconds: Duration) -> anyhow::Result<Measured> {
    let mut arena = Arena::up(folder, SHAPE, 100, 1).await?;
    let pid = arena.pid("w")?;
    let mut all = Vec::new();
    for (run, state) in [(1, "all up"), (2, "a server away")] {
        hundred::write_all(&arena, run).await?;
        let (supply, window) = (Supply::new(51_200, run), Window::after_warm_up(seconds));
        load::closed(&arena, &supply, 100, Way::Unary, window).await?;
        let values = vec![mib(Figures::of(pid)?.resident_bytes)];
        all.push((format!("resident MiB with 100 busy databases, {state}"), values));
        arena.cluster.kill("n1")?;
    }
    Ok(all)
}

async fn site(folder: &Path) -> anyhow::Result<Measured> {
    let mut values = Vec::new();
    for round in 1..=ROUNDS {
        let mut arena = Arena::up(folder, "two-site-witness", 20, 1).await?;
        arena.dagctl(&["db", "set", "--all", "--survive", "site"])?;
        let _traffic = Traffic::begin(&arena, Duration::from_millis(10), round).await?;
        arena.cluster.kill_all(&["a1", "a2"].map(str::to_owned))?;
        values.push(hundred::write_all(&arena, round).await?);
    }
    Ok(vec![("seconds until 20 databases take mail, site killed".to_owned(), values)])
}

async fn rate(folder: &Path, seconds: Duration) -> anyhow::Result<Measured> {
    let mut both =
        ["with", "without"].map(|word| (format!("4 KB deliveries a second {word} it"), Vec::new()));
    for round in 1..=ROUNDS {
        for (shape, (_, rates)) in [SHAPE, "three-node"].into_iter().zip(&mut both) {
            let arena = Arena::up_on(folder, shape, 1, 64, "n1,n2").await?;
            let (supply, window) = (Supply::new(4_096, round), Window::after_warm_up(seconds));
            let tally = load::closed(&arena, &supply, 64, Way::Unary, window).await?;
            rates.push(tally.acknowledged as f64 / seconds.as_secs_f64());
        }
    }
    Ok(both.into())
}
