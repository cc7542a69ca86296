//! `sim`: simulated clusters from a seed. See the crate's documentation.

mod search;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Parser, Subcommand};
use dag_types::Mutant;
use sim::panics;
use sim::run::run;
use sim::schedule::Schedule;
use sim::trace::print_logs;

use search::{Seeds, search};

#[derive(Parser)]
#[command(about = "Simulated clusters from a seed: same seed, same run")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the schedules of seeds, and makes those that fail smaller.
    Run {
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// How many seeds.
        #[arg(long, default_value_t = 1)]
        count: u64,
        /// How many at a time.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Goes on after a failing seed, to the last.
        #[arg(long)]
        keep_going: bool,
        /// Where failing schedules are stored.
        #[arg(long, default_value = "target/sim")]
        out: PathBuf,
        /// Leaves failing schedules as they are, which is quicker.
        #[arg(long)]
        whole: bool,
        /// Limits the runs that making one failing schedule smaller may take.
        #[arg(long, default_value_t = search::MINIMISING_RUNS, conflicts_with = "whole")]
        minimising_runs: usize,
        /// Short schedules, each of which damages body files.
        #[arg(long)]
        body_files: bool,
        /// Schedules in which the witness votes in every database.
        #[arg(long, conflicts_with = "body_files")]
        witness: bool,
        /// With this fault planted, by its name in `docs/internals/testing.md`.
        #[arg(long)]
        plant: Option<String>,
    },
    /// Runs seeds until the time is over, and makes those that fail smaller.
    Soak {
        /// For how long.
        #[arg(long, default_value_t = 30)]
        minutes: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// How many at a time.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Where failing schedules are stored.
        #[arg(long, default_value = "target/sim")]
        out: PathBuf,
    },
    /// Loses a site, activates the other one, and lets the lost one return, once for each seed.
    Sites {
        /// Changes passwords in both sites.
        #[arg(long)]
        accounts: bool,
        /// Changes accounts, addresses, holds, rights and mail in both sites, and checks whose they are afterwards.
        #[arg(long, conflicts_with = "accounts")]
        owners: bool,
        /// Lets a script file, redirect and answer mail in both sites.
        #[arg(long, conflicts_with_all = ["accounts", "owners"])]
        filters: bool,
        /// Destroys the site under load, with default settings.
        #[arg(long, conflicts_with_all = ["accounts", "owners", "filters"])]
        destroyed: bool,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// How many seeds.
        #[arg(long, default_value_t = 1)]
        count: u64,
    },
    /// Runs a stored schedule.
    Replay {
        /// The schedule.
        file: PathBuf,
        /// Writes the trace as text.
        #[arg(long)]
        trace: Option<PathBuf>,
        /// Writes the history.
        #[arg(long)]
        history: Option<PathBuf>,
        /// With this fault planted, by its name in `docs/internals/testing.md`.
        #[arg(long)]
        plant: Option<String>,
    },
    /// Runs each schedule twice, here and in a second process, and compares the traces.
    Same {
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// How many seeds.
        #[arg(long, default_value_t = 10)]
        count: u64,
    },
    /// Plants each fault of `dag_types::Mutant` and counts the seeds until it is found.
    Mutants {
        /// Only this one, by its name.
        #[arg(long)]
        only: Option<String>,
        /// How many seeds each gets.
        #[arg(long, default_value_t = 400)]
        seeds: u64,
        /// How many at a time.
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Writes the table here as well.
        #[arg(long)]
        table: Option<PathBuf>,
    },
    /// Prints the trace's hash of a seed.
    Hash {
        /// The seed.
        #[arg(long)]
        seed: u64,
        /// Writes the trace as text.
        #[arg(long)]
        trace: Option<PathBuf>,
    },
    /// Prints the schedule of a seed.
    Schedule {
        /// The seed.
        #[arg(long)]
        seed: u64,
    },
}

fn main() -> ExitCode {
    panics::keep();
    match carry_out(Arguments::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(2)
        }
    }
}

fn carry_out(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Run {
            seed,
            count,
            jobs,
            keep_going,
            out,
            whole,
            minimising_runs,
            body_files,
            witness,
            plant,
        } => {
            let draw = match (body_files, witness) {
                (true, _) => sim::body_files::draw,
                (_, true) => sim::witness::draw,
                _ => Schedule::draw,
            };
            let planted = planted(plant.as_deref())?;
            let minimising_runs = if whole { 0 } else { minimising_runs };
            let seeds = Seeds {
                draw,
                first: seed,
                count,
                until: None,
                keep_going,
                minimising_runs,
                planted,
            };
            search(&seeds, jobs, &out)
        }
        Command::Soak { minutes, seed, jobs, out } => {
            let until = Some(Instant::now() + Duration::from_secs(minutes * 60));
            let (count, keep_going, planted) = (u64::MAX, true, None);
            search(
                &Seeds {
                    draw: Schedule::draw,
                    first: seed,
                    count,
                    until,
                    keep_going,
                    minimising_runs: search::MINIMISING_RUNS,
                    planted,
                },
                jobs,
                &out,
            )
        }
        Command::Replay { file, trace, history, plant } => {
            planted(plant.as_deref())?;
            replay(&file, trace, history)
        }
        Command::Sites { seed, count, accounts, owners, filters, destroyed } => {
            let play = match (accounts, owners) {
                (true, _) => sim::lost_site::with_accounts,
                (_, true) => sim::parted_sites::run,
                _ if destroyed => sim::destroyed_site::run,
                _ if filters => sim::filters::run,
                _ => sim::lost_site::run,
            };
            Ok(sites(play, seed, count))
        }
        Command::Same { seed, count } => same(seed, count),
        Command::Mutants { only, seeds, jobs, table } => {
            anyhow::ensure!(cfg!(debug_assertions), "faults can be planted only without --release");
            let found = sim::mutants::hunt(only.as_deref(), seeds, jobs)?;
            let text = sim::mutants::table(&found);
            print!("{text}");
            if let Some(path) = table {
                fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
            }
            Ok(found.iter().all(|hunted| hunted.caught.is_some()))
        }
        Command::Hash { seed, trace } => {
            let outcome = run(&Schedule::draw(seed), trace.is_some());
            if let (Some(path), Some(text)) = (trace, &outcome.trace_text) {
                fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
            }
            println!("{:016x}", outcome.trace);
            Ok(true)
        }
        Command::Schedule { seed } => {
            println!("{}", serde_json::to_string_pretty(&Schedule::draw(seed))?);
            Ok(true)
        }
    }
}

/// Plants a fault, where one was asked for.
fn planted(name: Option<&str>) -> anyhow::Result<Option<Mutant>> {
    let mutant = name.map(sim::mutants::named).transpose()?;
    Mutant::plant(mutant);
    Ok(mutant)
}

fn sites(play: fn(u64) -> sim::lost_site::Played, first: u64, count: u64) -> bool {
    if count == 1 {
        print_logs();
    }
    let (mut seen, mut missing, mut failed) = (BTreeMap::<_, u64>::new(), 0, 0);
    for seed in first..first + count {
        let played = play(seed);
        if !played.findings.is_empty() {
            println!("seed {seed}: {:?}: {}", played.seen, played.findings.join("; "));
            failed += 1;
        }
        if count == 1 || !played.findings.is_empty() {
            played.operations.iter().for_each(|line| println!("  {line}"));
        }
        played.seen.iter().for_each(|what| *seen.entry(*what).or_default() += 1);
        missing += played.missing;
    }
    println!(
        "{count} runs, {failed} failed; {missing} messages were missing for a while; {seen:?}"
    );
    failed == 0
}

fn same(seed: u64, count: u64) -> anyhow::Result<bool> {
    let this = std::env::current_exe().context("find this program")?;
    let mut all_same = true;
    for seed in seed..seed + count {
        let here = format!("{:016x}", run(&Schedule::draw(seed), false).trace);
        let again = format!("{:016x}", run(&Schedule::draw(seed), false).trace);
        let other = std::process::Command::new(&this)
            .args(["hash", "--seed", &seed.to_string()])
            .output()
            .context("run a second process")?;
        let there = String::from_utf8_lossy(&other.stdout).trim().to_owned();
        if here != there || here != again {
            println!("seed {seed}: {here} here, {again} again, {there} in another process");
            all_same = false;
        }
    }
    println!("{count} seeds, same traces: {all_same}");
    Ok(all_same)
}

fn replay(file: &Path, trace: Option<PathBuf>, history: Option<PathBuf>) -> anyhow::Result<bool> {
    let text = fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
    let schedule: Schedule = serde_json::from_str(&text).context("read the schedule")?;
    print_logs();
    let outcome = run(&schedule, trace.is_some());
    if let (Some(path), Some(text)) = (trace, &outcome.trace_text) {
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    if let Some(path) = history {
        let mut lines = String::new();
        for line in outcome.history.lines() {
            lines.push_str(&serde_json::to_string(&line)?);
            lines.push('\n');
        }
        fs::write(&path, lines).with_context(|| format!("write {}", path.display()))?;
    }
    if let Some(report) = &outcome.report {
        print!("{report}");
    }
    outcome.findings.iter().for_each(|finding| println!("{finding}"));
    println!(
        "trace {:016x}, {} operations, {} faults, {} ms",
        outcome.trace,
        outcome.history.operations.len(),
        outcome.faults,
        outcome.simulated_ms
    );
    Ok(outcome.is_good())
}
