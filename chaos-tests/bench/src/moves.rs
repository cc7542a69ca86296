//! Planned moves while clients deliver: how long a client waits at most because its database moved,
//! and how long a node needs to give up a hundred of them.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::arena::Arena;
use crate::report::Report;
use crate::statistics::{millis, quantile};
use crate::traffic::Traffic;

/// A client's mail every so often, in all.
const EVERY: Duration = Duration::from_millis(5);
/// Between two moves, so that each has its own wait.
const REST: Duration = Duration::from_millis(300);

/// Moves a database so many times.
pub async fn switchovers(folder: &Path, trials: u32, report: &mut Report) -> anyhow::Result<()> {
    let arena = Arena::up(folder, "three-node", 1, 1).await?;
    let database = arena.databases[0].database;
    let traffic = Traffic::begin(&arena, EVERY, 1).await?;
    let (mut all_ms, mut calm_ms, mut command_ms) = (Vec::new(), Vec::new(), Vec::new());
    for trial in 0..trials as usize {
        calm_ms.push(traffic.longest_during(REST).await?);
        let active = arena.active(database).await?;
        let others: Vec<String> =
            arena.cluster.names().into_iter().filter(|name| *name != active).collect();
        let target = &others[trial % others.len()];
        let begin = Instant::now();
        arena.dagctl_beside(&["db", "move", "DB1", "--to", target]).await?;
        command_ms.push(millis(begin.elapsed()));
        all_ms.push(traffic.longest_since(begin).await?);
        ensure!(arena.active(database).await? == *target, "it was moved elsewhere");
    }
    drop(traffic);
    arena.verify()?;
    let subject = format!("Planned switchovers, a delivery every {EVERY:?}");
    for (when, waits) in [("during each move", all_ms), ("between the moves", calm_ms)] {
        let name = format!("{subject}, longest wait {when}");
        report.figures(&name, &[("p99, ms", quantile(&waits, 99))])?;
        report.series(format!("{name}, ms"), waits)?;
    }
    report.series(format!("{subject}, `dagctl db move`, ms"), command_ms)
}

/// Drains a node on which so many databases are active.
pub async fn drain(folder: &Path, databases: usize, report: &mut Report) -> anyhow::Result<()> {
    let arena = Arena::up_on(folder, "many-databases", databases, 1, "n1,n2,n3").await?;
    let on_first = |status: &dag_api::admin::v1::GetStatusResponse| {
        let databases = status.databases.iter();
        databases.filter(|database| database.active_node == 1).count()
    };
    arena.dagctl(&["db", "rebalance"])?;
    let active = on_first(&arena.status().await?);
    ensure!(active >= databases, "{active} of {databases} databases are active on n1");
    let traffic = Traffic::begin(&arena, EVERY, 2).await?;
    tokio::time::sleep(REST).await;
    let begin = Instant::now();
    arena.dagctl_beside(&["node", "drain", "n1", "--timeout", "120"]).await?;
    let seconds = begin.elapsed().as_secs_f64();
    let longest_ms = traffic.longest_since(begin).await?;
    let left = on_first(&arena.status().await?);
    ensure!(left == 0, "{left} databases are still active on n1");
    drop(traffic);
    arena.verify()?;
    let subject =
        format!("Drain of a node with {active} active databases, a delivery every {EVERY:?}");
    report
        .figures(&subject, &[("`dagctl node drain`, s", seconds), ("longest wait, ms", longest_ms)])
}
