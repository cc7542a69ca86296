//! What happens without anybody's command: power that goes from all nodes, a site that falls silent,
//! and full load for a long time, under which nothing may fail over.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use local_cluster::Lifetime;

use crate::arena::Arena;
use crate::hundred;
use crate::load::{self, Supply, Way, Window};
use crate::report::Report;
use crate::statistics::millis;
use crate::traffic::Traffic;

/// Databases of the two sites.
const DATABASES: usize = 4;
const EVERY: Duration = Duration::from_millis(5);
/// How long a site is silent: longer than any lease.
const SILENT: Duration = Duration::from_secs(10);

/// Takes the power from all nodes so many times, and as often with one node staying away.
pub async fn power(folder: &Path, trials: u32, report: &mut Report) -> anyhow::Result<()> {
    let mut arena = Arena::up(folder, "two-site-witness", DATABASES, 1).await?;
    let names = arena.cluster.names();
    let data: Vec<String> = names.iter().filter(|name| *name != "w").cloned().collect();
    let (mut all_ms, mut one_missing_ms) = (Vec::new(), Vec::new());
    for trial in 0..trials as usize {
        let round = 2 * trial as u64;
        all_ms.push(back_in(&mut arena, &names, &names, round).await?);
        let away = &data[trial % data.len()];
        let others: Vec<String> = names.iter().filter(|name| *name != away).cloned().collect();
        one_missing_ms.push(back_in(&mut arena, &names, &others, round + 1).await?);
        arena.cluster.start(away, Lifetime::WithParent).await?;
        arena.dagctl(&["status", "--wait-healthy", "--timeout", "120"])?;
    }
    arena.verify()?;
    let subject = format!(
        "After a power loss, from the start until {DATABASES} databases in two sites accept mail"
    );
    report.series(format!("{subject}, all nodes started, ms"), all_ms)?;
    report.series(format!("{subject}, one of four data nodes missing, ms"), one_missing_ms)
}

/// Kills all, starts some, and counts until every database acknowledged a mail: a status may name an
/// active node of before.
async fn back_in(
    arena: &mut Arena,
    all: &[String],
    back: &[String],
    round: u64,
) -> anyhow::Result<f64> {
    arena.cluster.kill_all(all)?;
    let begin = Instant::now();
    arena.cluster.start_all(back, Lifetime::WithParent).await?;
    hundred::write_all(arena, round).await?;
    Ok(millis(begin.elapsed()))
}

/// Stops the nodes of the passive site for a while, so many times.
pub async fn silence(folder: &Path, trials: u32, report: &mut Report) -> anyhow::Result<()> {
    let arena = Arena::up_on(folder, "two-site-witness", 1, 1, "a1,a2,b1,b2").await?;
    let traffic = Traffic::begin(&arena, EVERY, 3).await?;
    let (mut longest_ms, mut calm_ms) = (Vec::new(), Vec::new());
    for _ in 0..trials {
        let active = arena.active(arena.databases[0].database).await?;
        ensure!(active.starts_with('a'), "the database is active on {active}");
        calm_ms.push(traffic.longest_during(Duration::from_secs(2)).await?);
        let begin = Instant::now();
        for node in ["b1", "b2"] {
            arena.cluster.pause(node)?;
        }
        tokio::time::sleep(SILENT).await;
        longest_ms.push(traffic.longest_since(begin).await?);
        for node in ["b1", "b2"] {
            arena.cluster.resume(node)?;
        }
        arena.dagctl_beside(&["status", "--wait-healthy", "--timeout", "60"]).await?;
    }
    drop(traffic);
    arena.verify()?;
    let subject = format!("The passive site frozen for {SILENT:?}, longest wait of a delivery");
    report.series(format!("{subject} meanwhile, ms"), longest_ms)?;
    report.series(format!("{subject} before, ms"), calm_ms)
}

/// Full load for so long; counts failovers that nobody asked for.
pub async fn steady(folder: &Path, seconds: Duration, report: &mut Report) -> anyhow::Result<()> {
    const CLIENTS: usize = 64;
    let arena = Arena::up(folder, "three-node", DATABASES, 16).await?;
    let before = terms(&arena).await?;
    let (supply, window) = (Supply::new(4_096, 4), Window::from_now(seconds));
    let tally = load::closed(&arena, &supply, CLIENTS, Way::Unary, window).await?;
    let after = terms(&arena).await?;
    ensure!(before.len() == DATABASES && after.len() == DATABASES, "{before:?} {after:?}");
    let failovers = before.iter().zip(&after).filter(|(before, after)| before != after).count();
    let figures = [
        ("deliveries", tally.acknowledged as f64),
        ("databases with another active node or term at the end", failovers as f64),
        ("longest wait, ms", tally.latency.millis(1.0)),
    ];
    report.figures(&format!("Full load of {CLIENTS} clients for {seconds:?}"), &figures)?;
    arena.verify()
}

/// Where each database is active, and its term.
async fn terms(arena: &Arena) -> anyhow::Result<Vec<(u64, u64, u64)>> {
    let status = arena.status().await?;
    let ours = status.databases.iter().filter(|database| {
        arena.databases.iter().any(|target| target.database == database.database_id)
    });
    let known = ours.map(|database| {
        let copies = status.copies.iter();
        let of_it = copies.filter(|copy| copy.database_id == database.database_id);
        let term = of_it.map(|copy| copy.term).max().unwrap_or_default();
        (database.database_id, database.active_node, term)
    });
    Ok(known.collect())
}
