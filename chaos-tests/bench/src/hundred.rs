//! Many databases on three nodes: what they cost while nobody uses them, and how fast they come
//! back.

use std::path::Path;
use std::time::{Duration, Instant};

use dag_client::Delivery;
use futures::stream::{StreamExt as _, TryStreamExt as _};
use local_cluster::Lifetime;
use local_cluster::mail::Pool;

use crate::arena::Arena;
use crate::disk;
use crate::report::Report;
use crate::statistics::mib;

/// Measures so many databases.
pub async fn run(
    folder: &Path,
    databases: usize,
    idle: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let begin = Instant::now();
    let mut arena = Arena::up(folder, "many-databases", databases, 1).await?;
    let create_seconds = begin.elapsed().as_secs_f64();
    let write_seconds = write_all(&arena, 1).await?;
    let idle_cores = idle_cores(&arena, idle).await;
    let after = arena.cluster.figures();
    let copies = (databases * arena.cluster.nodes().len()) as f64;
    let disk_kib_per_copy = disk::allocated(arena.cluster.folder(), &[])? as f64 / 1_024.0 / copies;
    let names = arena.cluster.names();
    arena.cluster.kill_all(&names)?;
    let begin = Instant::now();
    arena.cluster.start_all(&names, Lifetime::WithParent).await?;
    arena.wait_mounted(databases, Duration::from_secs(120)).await?;
    let reopen_seconds = begin.elapsed().as_secs_f64();
    let write_again_seconds = write_all(&arena, 2).await?;
    arena.dagctl(&["status", "--wait-healthy", "--timeout", "120"])?;
    arena.verify()?;
    let figures = [
        ("from the first creation until all are mounted and have a mailbox, s", create_seconds),
        ("one message into each, s", write_seconds),
        ("CPU of all nodes while idle, % of a core", 100.0 * idle_cores),
        ("memory of all nodes that is no file's, MiB", mib(after.anonymous_bytes)),
        ("resident memory of all nodes, MiB", mib(after.resident_bytes)),
        ("threads of all nodes", after.threads as f64),
        ("open files of all nodes", after.files as f64),
        ("disk space of each copy, KiB", disk_kib_per_copy),
        ("from the start of all killed nodes until all are mounted, s", reopen_seconds),
        ("one message into each after that, s", write_again_seconds),
    ];
    report.figures(&format!("{databases} databases on three nodes"), &figures)
}

/// Delivers one mail into each database, sixteen at the same time.
pub async fn write_all(arena: &Arena, round: u64) -> anyhow::Result<f64> {
    let (client, pool) = (arena.client()?, Pool::new(1, 4_096));
    let begin = Instant::now();
    let deliveries = arena.databases.iter().map(|target| {
        let (client, address) = (client.clone(), target.mailboxes[0].address.clone());
        let mail = pool.mail(round << 32 | target.database);
        async move {
            let id = format!("hundred-{round}-{address}");
            let mut report = client.deliver(Delivery::new(id, [address], mail)).await?;
            report.recipients.remove(0).result.map(|_| ())
        }
    });
    futures::stream::iter(deliveries).buffer_unordered(16).try_collect::<Vec<()>>().await?;
    Ok(begin.elapsed().as_secs_f64())
}

/// The cores that all nodes use together during `idle`, while nothing is asked of them.
pub async fn idle_cores(arena: &Arena, idle: Duration) -> f64 {
    // What the writes left behind is flushed first.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let before = arena.cluster.figures();
    tokio::time::sleep(idle).await;
    (arena.cluster.figures() - before).cpu.div_duration_f64(idle)
}
