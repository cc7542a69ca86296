//! The cost of a delivery while a store grows to millions of small messages.

use std::time::{Duration, Instant};

use local_cluster::mail::{Pool, SIZE_MIN};

use super::fill::Filler;
use super::{Ratio, Run, Stretch, bytes_read};
use crate::arena::{Arena, Layout};
use crate::read::index;
use crate::report::Line;

/// The deliveries of one row of the table: enough to include several flushes and their compaction.
const STRETCH: u64 = 200_000;
const IN_FLIGHT: usize = 256;
const INDEXING_MAX: Duration = Duration::from_secs(600);

/// One database with default settings.
pub async fn growth(run: &mut Run<'_>) -> anyhow::Result<()> {
    grow(run, "one database", Layout::new("single-node", 1, 100)?, 15).await
}

/// Several databases whose filters and indexes outgrow the cache.
pub async fn provider(run: &mut Run<'_>) -> anyhow::Result<()> {
    let layout = Layout::new("single-node", 6, 100)?;
    let layout = layout.set(&["budget.cache=8MiB", "budget.memory=32MiB"])?;
    grow(run, "six databases, small caches", layout, 12).await
}

async fn grow(
    run: &mut Run<'_>,
    store: &str,
    layout: Layout<'_>,
    stretches: u64,
) -> anyhow::Result<()> {
    let arena = Arena::of(run.folder, layout).await?;
    let (filler, pool) = (Filler::new(&arena, IN_FLIGHT)?, Pool::new(4_096, SIZE_MIN));
    let (length, mut costs) = (run.scaled(STRETCH), Vec::new());
    for place in 0..stretches {
        let (before, read_before) = (arena.cluster.figures(), bytes_read(&arena, "n1")?);
        let (begin, messages) = (Instant::now(), (place + 1) * length);
        filler.deliver(messages - length..messages, |id| pool.mail(id)).await?;
        let per_second = length as f64 / begin.elapsed().as_secs_f64();
        // Indexing waits for the end of a burst, and belongs to its cost.
        tokio::time::timeout(INDEXING_MAX, index::settled(&arena)).await??;
        let used = arena.cluster.figures() - before;
        let stretch = Stretch {
            store: store.to_owned(),
            messages,
            per_second,
            cpu_us: used.cpu.as_secs_f64() * 1e6 / length as f64,
            read_bytes: (bytes_read(&arena, "n1")? - read_before) as f64 / length as f64,
            written_bytes: used.written_bytes as f64 / length as f64,
        };
        costs.push(stretch.cpu_us);
        run.report.add(Line::Stretch(stretch))?;
    }
    let name =
        format!("CPU per delivery, {store}: at {} messages / at {length}", stretches * length);
    run.ratio(Ratio::of(&name, "us", costs[costs.len() - 1], costs[0])?)?;
    // Compaction comes in bursts, so a single stretch can be lucky or unlucky.
    let last_third = &costs[costs.len() * 2 / 3..];
    let mean = last_third.iter().sum::<f64>() / last_third.len() as f64;
    let name = format!("CPU per delivery, {store}: last third of the run / at {length}");
    run.ratio(Ratio::of(&name, "us", mean, costs[0])?.target(1.5, 1.2))
}
