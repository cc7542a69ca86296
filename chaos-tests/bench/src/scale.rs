//! `bench scale`: what size and distance cost, as ratios within one run.
//!
//! The measurements are independent. Each makes its own clusters and removes them when it ends, and
//! one that fails does not stop the others. docs/internals/benchmark-methods.md describes their methods.

pub mod backup;
mod bytes;
pub mod corpus;
mod day;
mod deliveries;
pub mod distance;
pub mod dovecot;
pub mod fill;
mod idle;
mod merge;
pub mod proxy;
mod results;
mod rows;
mod two_sites;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::builder::PossibleValuesParser;
use local_cluster::cluster::find_program;

use crate::arena::Arena;
use crate::disk;
use crate::report::{Line, Report};
pub use results::{Ratio, Stretch, tables};

/// At the default size, a measurement that takes longer than this has hung.
const DEADLINE: Duration = Duration::from_secs(30 * 60);
/// Nodes empty their trash below 1 GiB of free space, and their logs need some room at any size.
const SPARE_GB: f64 = 2.0;

type Measure = for<'a> fn(&'a mut Run<'_>) -> Measuring<'a>;
type Measuring<'a> = futures::future::LocalBoxFuture<'a, anyhow::Result<()>>;

/// One measurement.
struct Step {
    part: &'static str,
    name: &'static str,
    /// The most disk space that it takes at the default size.
    disk_gb: f64,
    measure: Measure,
}

const STEPS: [Step; 18] = [
    step("rows", "growth", 6.0, |run| Box::pin(rows::growth(run))),
    step("rows", "provider", 5.0, |run| Box::pin(rows::provider(run))),
    step("bytes", "written", 2.0, |run| Box::pin(bytes::written(run))),
    step("bytes", "mixed", 4.0, |run| Box::pin(bytes::mixed(run))),
    step("corpus", "corpus", 1.0, |run| Box::pin(corpus::measure(run))),
    step("distance", "seed", 8.0, |run| Box::pin(distance::seed(run))),
    step("distance", "import", 6.0, |run| Box::pin(distance::import_accounts(run))),
    step("distance", "import-folder", 1.5, |run| Box::pin(distance::import_folder(run))),
    step("distance", "catch-up", 5.0, |run| Box::pin(distance::catch_up(run))),
    step("distance", "changes", 0.5, |run| Box::pin(distance::changes(run))),
    step("distance", "two-sites", 2.0, |run| Box::pin(two_sites::cost(run))),
    step("failover", "site-failover", 24.0, |run| Box::pin(two_sites::failover(run))),
    step("day", "day", 3.0, |run| Box::pin(day::measure(run))),
    step("idle", "idle", 1.0, |run| Box::pin(idle::measure(run))),
    step("merge", "merge", 3.0, |run| Box::pin(merge::measure(run))),
    step("deliveries", "postgres", 4.0, |run| Box::pin(deliveries::postgres(run))),
    step("deliveries", "databases", 5.0, |run| Box::pin(deliveries::databases(run))),
    step("deliveries", "gap", 0.5, |run| Box::pin(deliveries::gap(run))),
];

const fn step(part: &'static str, name: &'static str, disk_gb: f64, measure: Measure) -> Step {
    Step { part, name, disk_gb, measure }
}

/// What is measured, and at which size.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Parts, or single measurements of them [default: all]
    #[arg(value_parser = names(&STEPS))]
    parts: Vec<String>,
    /// Multiplies the numbers of messages and the lengths of timed samples
    #[arg(long, default_value_t = 1.0, value_parser = parse_size)]
    size: f64,
    /// Rounds of each repeated measurement [default: 3 to 9, depending on its length]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Databases in `mixed`, `idle` and `databases`
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    databases: u16,
    /// Directory of real messages, one per file, for `corpus` and `day`
    #[arg(long, value_name = "DIRECTORY")]
    corpus: Option<PathBuf>,
    /// Directory with the holdfastd and dagctl of another build, for `idle`, `merge` and `gap`
    #[arg(long, value_name = "DIRECTORY")]
    against: Option<PathBuf>,
}

fn names(steps: &[Step]) -> PossibleValuesParser {
    let mut names = Vec::new();
    for name in steps.iter().flat_map(|step| [step.part, step.name]) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    PossibleValuesParser::new(names)
}

fn parse_size(text: &str) -> Result<f64, &'static str> {
    let size = text.parse().ok().filter(|size| (0.001..=1_000.0).contains(size));
    size.ok_or("use a number from 0.001 to 1000, such as 0.5")
}

/// What every measurement works with.
struct Run<'a> {
    folder: &'a Path,
    options: &'a Options,
    report: &'a mut Report,
    /// Why the current measurement could not be made.
    skipped: Option<&'static str>,
}

/// Makes the chosen measurements. Fails at the end if any of them failed.
pub async fn run(folder: &Path, options: &Options, report: &mut Report) -> anyhow::Result<()> {
    run_steps(folder, options, &STEPS, report).await
}

async fn run_steps(
    folder: &Path,
    options: &Options,
    steps: &[Step],
    report: &mut Report,
) -> anyhow::Result<()> {
    let is_chosen = |step: &&Step| {
        let parts = &options.parts;
        parts.is_empty() || parts.iter().any(|name| name == step.part || name == step.name)
    };
    let steps: Vec<&Step> = steps.iter().filter(is_chosen).collect();
    let folder = &folder.canonicalize()?;
    check(folder, options, &steps)?;
    let (mut failures, deadline) = (Vec::new(), DEADLINE.mul_f64(options.size.max(1.0)));
    for step in steps {
        let (name, begin) = (step.name, Instant::now());
        disk::settle(folder)?;
        let mut run = Run { folder, options, report, skipped: None };
        let outcome = tokio::time::timeout(deadline, (step.measure)(&mut run)).await;
        match (outcome.context("it did not finish in time").flatten(), run.skipped) {
            (Ok(()), None) => eprintln!("{name}: done in {:.0} s", begin.elapsed().as_secs_f64()),
            (Ok(()), Some(reason)) => eprintln!("{name}: skipped, because {reason}"),
            (Err(error), _) => {
                eprintln!("{name}: failed: {error:#}");
                failures.push(format!("{name}: {error:#}"));
            }
        }
    }
    ensure!(failures.is_empty(), "some measurements failed:\n{}", failures.join("\n"));
    Ok(())
}

/// Finds what would otherwise fail only after many minutes.
fn check(folder: &Path, options: &Options, steps: &[&Step]) -> anyhow::Result<()> {
    testkit::scratch::bins()?;
    if let Some(against) = &options.against {
        find_program(against, "holdfastd").and(find_program(against, "dagctl"))?;
    }
    if let Some(corpus) = &options.corpus {
        ensure!(corpus.is_dir(), "--corpus {} is not a directory", corpus.display());
    }
    let free_gb = disk::free(folder)? as f64 / 1e9;
    for step in steps {
        let needed_gb = step.disk_gb * options.size + SPARE_GB;
        ensure!(
            free_gb >= needed_gb,
            "`{}` needs {needed_gb:.1} GB in {}, but only {free_gb:.1} GB are free; use a smaller \
             --size or another --folder",
            step.name,
            folder.display()
        );
    }
    Ok(())
}

impl Run<'_> {
    /// Scales a count by `--size`.
    fn scaled(&self, count: u64) -> u64 {
        ((count as f64 * self.options.size).round() as u64).max(1)
    }

    /// Scales the length of a sample by `--size`.
    fn seconds(&self, seconds: u64) -> Duration {
        Duration::from_secs(self.scaled(seconds))
    }

    fn rounds(&self, default: usize) -> usize {
        self.options.rounds.map_or(default, usize::from)
    }

    fn skip(&mut self, reason: &'static str) -> anyhow::Result<()> {
        self.skipped = Some(reason);
        Ok(())
    }

    /// The programs under test and those of `--against`.
    fn builds(&self) -> anyhow::Result<Option<[PathBuf; 2]>> {
        let ours = testkit::scratch::bins()?;
        Ok(self.options.against.clone().map(|other| [ours, other]))
    }

    fn ratio(&mut self, ratio: Ratio) -> anyhow::Result<()> {
        self.report.add(Line::Ratio(ratio))
    }
}

/// The order of `count` contenders in a round. They take turns at going first.
pub fn turns(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| (round + turn) % count)
}

/// The bytes that a node has read with system calls, including those from the page cache.
fn bytes_read(arena: &Arena, node: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{}/io", arena.pid(node)?))?;
    let count = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    Ok(count.context("/proc/PID/io has no rchar")?.parse()?)
}

/// The disk space of a node's copies of the mailbox databases, leaving out the directories in `except`.
fn stored_bytes(arena: &Arena, node: &str, except: &[&str]) -> anyhow::Result<u64> {
    let copies = arena.cluster.node(node)?.folder.join("copies");
    let folders = arena.databases.iter().map(|target| copies.join(target.database.to_string()));
    Ok(folders.map(|folder| disk::allocated(&folder, except)).sum::<Result<u64, _>>()?)
}

/// Stops a node cleanly, which flushes its copies.
pub fn stop(arena: &mut Arena, node: &str) -> anyhow::Result<()> {
    ensure!(arena.cluster.stop(node)?, "{node} did not stop in time after SIGTERM, and was killed");
    Ok(())
}

/// Converts bytes to millions of bytes.
pub fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}
