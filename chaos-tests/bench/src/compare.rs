//! Holdfast beside PostgreSQL, etcd and other builds of itself: the same mails, three copies, in turn in one run.
//!
//! Every sample has a new cluster, and the systems take turns at going first: a disk is slower after heavy use.

pub mod etcd;
mod postgres;
mod servers;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use local_cluster::figures::Figures;

use crate::arena::Arena;
use crate::cells::{MAILBOXES, size_name, wanted};
use crate::load::{self, Supply, Tally, Way, Window};
use crate::report::{Line, Report};
use crate::scale::turns;
use crate::{disk, limits};
pub use servers::on_path;
pub use table::Comparison;
use table::Sample;

/// Bytes of a mail, and clients.
const CELLS: [(usize, usize); 3] = [(4_096, 1), (4_096, 64), (51_200, 64)];
const ROUNDS: u16 = 5;

/// What is compared.
#[derive(Debug, Clone, clap::Args)]
pub struct Options {
    /// Samples of each system in each cell
    #[arg(long, default_value_t = ROUNDS, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Compare with the holdfastd and dagctl in this folder instead of PostgreSQL and etcd
    #[arg(long, value_name = "FOLDER")]
    against: Vec<PathBuf>,
    /// Only these cells: 4k-1, 4k-64, 50k-64
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self { rounds: ROUNDS, against: Vec::new(), only: Vec::new() }
    }
}

/// A system, by the folder of its programs or by its server program.
enum System {
    Holdfast(PathBuf),
    Postgres(PathBuf),
    Etcd(PathBuf),
}

/// Measures the cells that are asked for.
pub async fn run(
    folder: &Path,
    seconds: Duration,
    options: &Options,
    report: &mut Report,
) -> anyhow::Result<()> {
    let cells = CELLS.map(|(size, clients)| Cell { folder, size, clients, seconds });
    let cells: Vec<&Cell> =
        cells.iter().filter(|cell| wanted(&options.only, &cell.name())).collect();
    ensure!(!cells.is_empty(), "--only names no cell; there are 4k-1, 4k-64 and 50k-64");
    let systems = systems(&options.against)?;
    for cell in cells {
        report.add(Line::Comparison(cell.compare(&systems, options.rounds.into()).await?))?;
    }
    Ok(())
}

/// Measures messages of one size from 64 clients beside PostgreSQL, or returns `None` if that is not installed.
pub async fn beside_postgres(
    folder: &Path,
    size: usize,
    seconds: Duration,
    rounds: usize,
) -> anyhow::Result<Option<Comparison>> {
    let Some(program) = postgres::find() else { return Ok(None) };
    let systems = [
        ("Holdfast".to_owned(), System::Holdfast(testkit::scratch::bins()?)),
        (format!("PostgreSQL {}", servers::version(&program)), System::Postgres(program)),
    ];
    Cell { folder, size, clients: 64, seconds }.compare(&systems, rounds).await.map(Some)
}

/// The systems and their names, ours first.
fn systems(against: &[PathBuf]) -> anyhow::Result<Vec<(String, System)>> {
    let mut systems = vec![("Holdfast".to_owned(), System::Holdfast(testkit::scratch::bins()?))];
    for folder in against {
        local_cluster::cluster::find_program(folder, "holdfastd")?;
        systems.push((folder.display().to_string(), System::Holdfast(folder.clone())));
    }
    let mut add =
        |name: &str, program: Option<PathBuf>, system: fn(PathBuf) -> System| match program {
            Some(program) => {
                systems.push((format!("{name} {}", servers::version(&program)), system(program)))
            }
            None => eprintln!("{name} is not installed, and is left out"),
        };
    if against.is_empty() {
        add("PostgreSQL", postgres::find(), System::Postgres);
        add("etcd", servers::on_path("etcd"), System::Etcd);
    }
    Ok(systems)
}

struct Cell<'a> {
    folder: &'a Path,
    size: usize,
    clients: usize,
    seconds: Duration,
}

impl Cell<'_> {
    fn name(&self) -> String {
        format!("{}-{}", size_name(self.size), self.clients)
    }

    async fn compare(
        &self,
        systems: &[(String, System)],
        rounds: usize,
    ) -> anyhow::Result<Comparison> {
        let mut result = Comparison {
            cell: self.name(),
            seconds: self.seconds.as_secs_f64(),
            limits: Vec::new(),
            systems: systems.iter().map(|(name, _)| (name.clone(), Vec::new())).collect(),
        };
        for round in 0..rounds {
            result.limits.push(limits::beside(self.folder, self.size)?);
            for place in turns(round, systems.len()) {
                let (name, system) = &systems[place];
                let sample =
                    self.measure(system).await.with_context(|| format!("measure {name}"))?;
                eprintln!(
                    "{}, round {}, {name}: {:.0} mails/s",
                    result.cell,
                    round + 1,
                    sample.per_second
                );
                result.systems[place].1.push(sample);
            }
        }
        Ok(result)
    }

    async fn measure(&self, system: &System) -> anyhow::Result<Sample> {
        let (supply, clients) = (Supply::new(self.size, 1), self.clients);
        match system {
            System::Holdfast(bins) => {
                let arena = Arena::of_programs(self.folder, bins, MAILBOXES).await?;
                let (active, nodes) =
                    (arena.active(arena.databases[0].database).await?, arena.cluster.nodes());
                let active =
                    nodes.iter().position(|node| node.name == active).context("a node of ours")?;
                let pids: Vec<i32> =
                    nodes.iter().flat_map(|node| &node.process).map(|it| it.pid).collect();
                let load = async |window| {
                    load::closed(&arena, &supply, clients, Way::Session, window).await
                };
                let sample = self.sample(&pids, active, load).await?;
                arena.verify().map(|()| sample)
            }
            System::Postgres(program) => {
                let servers = postgres::start(program, self.folder).await?;
                let open = try_join_all((0..clients).map(|_| postgres::Connection::open(&servers)))
                    .await?;
                let deliver = async |client: usize, mail| open[client].deliver(mail).await;
                let load = async |window| load::closed_by(&supply, clients, window, deliver).await;
                self.sample(&servers.pids(), 0, load).await
            }
            System::Etcd(program) => {
                let servers = etcd::start(program, self.folder)?;
                let (leader, open) =
                    servers.retry(async || etcd::Connection::to_leader(&servers).await).await?;
                let deliver = async |_, mail| open.deliver(mail).await;
                let load = async |window| load::closed_by(&supply, clients, window, deliver).await;
                self.sample(&servers.pids(), leader, load).await
            }
        }
    }

    /// Runs a load, and reads what the nodes use meanwhile; `active` is a place among `pids`.
    async fn sample(
        &self,
        pids: &[i32],
        active: usize,
        load: impl AsyncFnOnce(Window) -> anyhow::Result<Tally>,
    ) -> anyhow::Result<Sample> {
        // What the last system left in the page cache is not written at this one's expense.
        disk::settle(self.folder)?;
        let window = Window::after_warm_up(self.seconds);
        let read = async |at: std::time::Instant| {
            tokio::time::sleep_until(at.into()).await;
            pids.iter().map(|pid| with_children(*pid)).collect::<anyhow::Result<Vec<Figures>>>()
        };
        let (tally, before, after) =
            tokio::try_join!(load(window), read(window.from), read(window.to))?;
        ensure!(tally.acknowledged > 0, "no delivery was acknowledged");
        let used: Vec<Figures> =
            after.into_iter().zip(before).map(|(after, before)| after - before).collect();
        let all: Figures = used.iter().copied().sum();
        let cpu_us = |used: Figures| used.cpu.as_secs_f64() * 1e6 / tally.acknowledged as f64;
        Ok(Sample {
            per_second: tally.acknowledged as f64 / self.seconds.as_secs_f64(),
            p50_ms: tally.latency.millis(0.5),
            p99_ms: tally.latency.millis(0.99),
            active_cpu_us: cpu_us(used[active]),
            cpu_us: cpu_us(all),
            written_per_byte: all.written_bytes as f64 / tally.bytes as f64,
        })
    }
}

/// What a process and its living children have used: PostgreSQL has one for each client.
fn with_children(pid: i32) -> anyhow::Result<Figures> {
    let parent = format!("PPid:\t{pid}\n");
    let children = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let child = entry.file_name().to_str()?.parse().ok()?;
        let status = std::fs::read_to_string(entry.path().join("status")).ok()?;
        status.contains(&parent).then(|| Figures::of(child).ok())?
    });
    Ok(Figures::of(pid)? + children.sum())
}
