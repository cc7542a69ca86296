//! A large copy built from another one, beside `cp` of the same files; what clients notice of it;
//! a database that moves to another path; a node killed with a long log that no flush has written.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dag_api::admin::v1::CopyStatus;
use local_cluster::Lifetime;
use local_cluster::figures::Figures;
use serde::{Deserialize, Serialize};

use crate::arena::{Arena, Layout};
use crate::disk;
use crate::load::{self, Way};
use crate::report::{Line, Report};
use crate::scale::Ratio;
use crate::statistics::{self, median, quantile, sampled};
use crate::traffic::Traffic;

const CLIENTS: usize = 16;
const EVERY: Duration = Duration::from_millis(5);
/// What a source may send a second while clients are watched.
const LIMIT: &str = "100MB/s";

/// A copy is built from another one, so many times.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Seeded {
    /// MiB that were sent.
    pub mib: f64,
    /// From the command until the new copy is one like all others: seconds, ascending.
    pub seconds: Vec<f64>,
    /// Of these, in each phase of the last time, as the node told it: its name and seconds.
    pub phases: Vec<(String, f64)>,
    /// Seconds of `cp` and sync of the source's files, of as many MiB, in the same minutes; ascending.
    /// Both find nothing of them in memory.
    pub cp_seconds: Vec<f64>,
    /// MiB of memory by which the source grew at most.
    pub source_growth_mib: f64,
    /// The same of the target.
    pub target_growth_mib: f64,
}

impl Seeded {
    /// For the report.
    pub fn sentence(&self) -> String {
        let (ours, cp) = (median(&self.seconds), median(&self.cp_seconds));
        let phases = self.phases.iter().map(|(name, took)| format!("{name} {took:.1}"));
        format!(
            "A copy of {:.0} MiB is built in {ours:.1} s ({:.0} MiB/s), {} times; `cp` and sync of \
             the same files take {cp:.1} s: {:.0} % of its rate. Seconds of phases: {}. The source grows by {:.0} MiB, the \
             target by {:.0} MiB.",
            self.mib,
            self.mib / ours,
            self.seconds.len(),
            100.0 * cp / ours,
            phases.collect::<Vec<_>>().join(", "),
            self.source_growth_mib,
            self.target_growth_mib
        )
    }
}

/// Fills a database with so many bytes, and builds and moves its copies.
pub async fn run(folder: &Path, mib: u64, trials: u32, report: &mut Report) -> anyhow::Result<()> {
    let arena = Arena::up(folder, "three-node", 1, CLIENTS).await?;
    fill(&arena, mib).await?;
    report.add(Line::Seeded(seeded(&arena, folder, trials).await?))?;
    let traffic = Traffic::begin(&arena, EVERY, 4).await?;
    sourcing(&arena, &traffic, trials, report).await?;
    path_move(&arena, &traffic, report).await?;
    drop(traffic);
    arena.verify()
}

/// Delivers until so many MiB are acknowledged.
async fn fill(arena: &Arena, mib: u64) -> anyhow::Result<()> {
    load::fill(arena, Way::Session, mib << 20).await?;
    arena.dagctl(&["status", "--wait-healthy", "--timeout", "60"]).map(drop)
}

/// The active node, and the two others.
pub async fn roles(arena: &Arena) -> anyhow::Result<[String; 3]> {
    let active = arena.active(arena.databases[0].database).await?;
    let mut others = arena.cluster.names().into_iter().filter(|name| *name != active);
    let (source, target) = others.next().zip(others.next()).context("three nodes")?;
    Ok([active, source, target])
}

async fn seeded(arena: &Arena, folder: &Path, trials: u32) -> anyhow::Result<Seeded> {
    let [_, source, target] = roles(arena).await?;
    let (mut seconds, mut cp_seconds) = (Vec::new(), Vec::new());
    let (mut sent, mut phases) = (0, Vec::new());
    let (mut source_growth_mib, mut target_growth_mib) = (0.0_f64, 0.0_f64);
    for _ in 0..trials {
        let files = state_folder(arena, &source)?;
        disk::evict(&files)?;
        let memory = |node| anyhow::Ok(Figures::of(arena.pid(node)?)?.anonymous_bytes);
        let sample = || Ok([memory(&source)?, memory(&target)?].map(statistics::mib));
        let options = ["--from", &source];
        let (seed, samples) =
            sampled(Duration::from_millis(50), reseed(arena, &target, &options), sample).await?;
        let grown =
            |node: usize| samples.iter().map(|it| it[node] - samples[0][node]).fold(0.0, f64::max);
        (sent, phases) = (seed.bytes, seed.phases);
        seconds.push(seed.seconds);
        source_growth_mib = source_growth_mib.max(grown(0));
        target_growth_mib = target_growth_mib.max(grown(1));
        disk::evict(&files)?;
        let (copied, took) = copy_files(&files, &folder.join("cp"))?;
        // Compaction may have changed what there is: the same rate for as many bytes.
        cp_seconds.push(took * sent as f64 / copied.max(1) as f64);
    }
    seconds.sort_by(f64::total_cmp);
    cp_seconds.sort_by(f64::total_cmp);
    let mib = statistics::mib(sent);
    Ok(Seeded { mib, seconds, phases, cp_seconds, source_growth_mib, target_growth_mib })
}

/// A quiet time and a seed, so many times: the disk of a machine that others share is not the same from
/// one minute to the next.
async fn sourcing(
    arena: &Arena,
    traffic: &Traffic,
    trials: u32,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (mut sent, mut seconds, mut p99_ms) = (0, Vec::new(), [Vec::new(), Vec::new()]);
    for _ in 0..trials {
        let [active, _, target] = roles(arena).await?;
        let calm = Instant::now();
        tokio::time::sleep(Duration::from_secs(15)).await;
        p99_ms[1].push(quantile(&traffic.waits_since(calm).await?, 99));
        let begin = Instant::now();
        let seed = reseed(arena, &target, &["--from", &active, "--limit", LIMIT]).await?;
        p99_ms[0].push(quantile(&traffic.waits_since(begin).await?, 99));
        sent = seed.bytes;
        seconds.push(seed.seconds);
    }
    let subject = format!("Seed from the active copy at {LIMIT}");
    report.figures(&subject, &[("MiB", statistics::mib(sent))])?;
    report.series(format!("{subject}, s"), seconds)?;
    let name = format!("{subject}, p99 of a delivery every {EVERY:?}: meanwhile / right before");
    report.add(Line::Ratio(Ratio::of_rounds(&name, "ms", p99_ms)?))
}

/// Moves all copies to another directory of the same file system, the active one last.
async fn path_move(arena: &Arena, traffic: &Traffic, report: &mut Report) -> anyhow::Result<()> {
    let [active, first, second] = roles(arena).await?;
    let mib = statistics::mib(disk::length(&state_folder(arena, &active)?)?);
    let calm_ms = traffic.longest_during(Duration::from_secs(5)).await?;
    let begin = Instant::now();
    let mut seconds = Vec::new();
    for node in [&first, &second, &active] {
        let to = arena.cluster.folder().join(format!("{node}-other")).display().to_string();
        let begin = Instant::now();
        let words = ["db", "move-path", "DB1", "--to", &to, "--node", node, "--follow"];
        arena.dagctl_beside(&words).await?;
        seconds.push(begin.elapsed().as_secs_f64());
    }
    let figures = [
        ("size of one copy's state, MiB", mib),
        ("all copies, s", seconds.iter().sum()),
        ("longest wait of a delivery meanwhile, ms", traffic.longest_since(begin).await?),
        ("longest wait of a delivery before, ms", calm_ms),
    ];
    report.figures("Move to another directory", &figures)?;
    report.series("Move to another directory, each copy, s", seconds)
}

/// Kills all nodes when so many MiB were acknowledged since the last flush.
pub async fn replay(folder: &Path, mib: u64, report: &mut Report) -> anyhow::Result<()> {
    // A copy is flushed when it holds a quarter of the budget: here, not before the kill.
    let budget = format!("budget.memory={}MiB", 16 * mib);
    let mut arena =
        Arena::of(folder, Layout::new("three-node", 1, CLIENTS)?.set(&[&budget])?).await?;
    fill(&arena, mib).await?;
    let names = arena.cluster.names();
    for name in &names {
        let files = fs::read_dir(state_folder(&arena, name)?)?.flatten();
        let tables = files.filter(|file| file.path().extension().is_some_and(|kind| kind == "sst"));
        let flushed: u64 = tables.filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum();
        ensure!(flushed < mib << 10, "{name} has flushed {flushed} bytes: nothing is replayed");
    }
    arena.cluster.kill_all(&names)?;
    let begin = Instant::now();
    arena.cluster.start_all(&names, Lifetime::WithParent).await?;
    arena.wait_mounted(1, Duration::from_secs(120)).await?;
    let mounted_seconds = begin.elapsed().as_secs_f64();
    crate::hundred::write_all(&arena, 1).await?;
    let written_seconds = begin.elapsed().as_secs_f64();
    arena.dagctl(&["status", "--wait-healthy", "--timeout", "120"])?;
    arena.verify()?;
    let figures = [("until mounted, s", mounted_seconds), ("until a delivery, s", written_seconds)];
    report
        .figures(&format!("Start of all nodes, killed with {mib} MiB of unflushed mail"), &figures)
}

/// A seed as it was seen.
pub struct Seen {
    /// From the command until it ended.
    pub seconds: f64,
    /// Bytes that were sent.
    pub bytes: u64,
    phases: Vec<(String, f64)>,
}

/// Builds a copy anew, whole.
pub async fn reseed(arena: &Arena, target: &str, options: &[&str]) -> anyhow::Result<Seen> {
    let copy = format!("DB1@{target}");
    let mut words = vec!["copy", "reseed", &copy, "--whole", "--follow", "-o", "json"];
    words.extend_from_slice(options);
    let (begin, mut bytes, mut phases) = (Instant::now(), 0, Vec::new());
    let mut since = begin;
    let seeding = arena.dagctl_beside(&words);
    tokio::pin!(seeding);
    let said = loop {
        tokio::select! {
            said = &mut seeding => break said?,
            () = tokio::time::sleep(Duration::from_millis(50)) => {
                let status = arena.status().await?;
                let mut seeds = status.copies.iter().filter_map(|copy| copy.seed.as_ref());
                let Some(seed) = seeds.next() else { continue };
                bytes = bytes.max(seed.total_bytes);
                add(&mut phases, seed.phase().as_str_name(), &mut since);
            }
        }
    };
    ensure!(said.contains("\"Done\""), "the seed ended otherwise: {said}");
    let seconds = begin.elapsed().as_secs_f64();
    add(&mut phases, "to its end", &mut since);
    healthy(arena).await?;
    ensure!(bytes > 0, "nobody saw how much was sent");
    Ok(Seen { seconds, bytes, phases })
}

/// Counts the time since the last look for this phase.
fn add(phases: &mut Vec<(String, f64)>, name: &str, since: &mut Instant) {
    let took = since.elapsed().as_secs_f64();
    *since = Instant::now();
    let name = name.trim_start_matches("SEED_PHASE_").to_lowercase();
    match phases.last_mut().filter(|(last, _)| *last == name) {
        Some((_, sum)) => *sum += took,
        None => phases.push((name, took)),
    }
}

/// Waits until every copy is level again.
async fn healthy(arena: &Arena) -> anyhow::Result<()> {
    let begin = Instant::now();
    loop {
        let status = arena.status().await?;
        let well = |status| matches!(status, CopyStatus::Healthy | CopyStatus::Mounted);
        if status.copies.iter().all(|copy| well(copy.status())) {
            return Ok(());
        }
        ensure!(begin.elapsed() < Duration::from_secs(60), "a copy stays behind");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The state of the node's copy of the only database, wherever the newest replica keeps it.
fn state_folder(arena: &Arena, node: &str) -> anyhow::Result<PathBuf> {
    let database = arena.databases[0].database.to_string();
    let copies = arena.cluster.node(node)?.folder.join("copies").join(database);
    let mut found = Vec::new();
    for entry in fs::read_dir(&copies)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let replica = name.strip_prefix("gen-1-").and_then(|number| number.parse::<u64>().ok());
        found.extend(replica.map(|replica| (replica, path.join("state"))));
    }
    let newest = found.into_iter().max_by_key(|(replica, _)| *replica);
    Ok(newest.with_context(|| format!("no copy in {}", copies.display()))?.1)
}

/// `cp` and sync, file by file. Gives bytes and seconds.
fn copy_files(from: &Path, to: &Path) -> anyhow::Result<(u64, f64)> {
    fs::create_dir_all(to)?;
    let begin = Instant::now();
    let mut bytes = 0;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match fs::copy(entry.path(), &target) {
            Ok(copied) => bytes += copied,
            // Compaction takes files away.
            Err(gone) if gone.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error.into()),
        }
        File::open(&target)?.sync_all()?;
    }
    File::open(to)?.sync_all()?;
    let took = begin.elapsed().as_secs_f64();
    fs::remove_dir_all(to)?;
    Ok((bytes, took))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_copied_and_counted() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = folder.path().join("from");
        fs::create_dir(&from).expect("a folder");
        for (name, size) in [("a", 70_000), ("b", 5)] {
            fs::write(from.join(name), vec![1; size]).expect("a file");
        }
        let to = folder.path().join("to");
        let (bytes, seconds) = copy_files(&from, &to).expect("copied");
        assert_eq!((bytes, disk::length(&from).expect("a size")), (70_005, 70_005));
        assert!(seconds > 0.0 && !to.exists());
    }

    #[test]
    fn a_seed_is_told_as_a_share_of_cp() {
        let seeded = Seeded {
            mib: 2_048.0,
            seconds: vec![9.0, 10.0, 12.0],
            phases: vec![("Copying".into(), 8.0)],
            cp_seconds: vec![7.0, 8.0, 9.0],
            source_growth_mib: 3.0,
            target_growth_mib: 4.0,
        };
        let text = seeded.sentence();
        assert!(text.contains("10.0 s (205 MiB/s)") && text.contains("80 % of its rate"), "{text}");
    }
}
