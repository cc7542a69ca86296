//! `bench backup`: what the backup costs and how quickly it restores, beside restic where that compares.
//!
//! The repository is a directory on the disk that is measured. docs/internals/benchmark-methods.md describes the methods.

pub mod agent;
mod peer;
mod restores;
mod rounds;

use std::path::{Path, PathBuf};

use super::{Ratio, Step, names, parse_size, step};
use crate::report::Report;

const STEPS: [Step; 6] = [
    step("agent", "rounds", 4.0, |run| Box::pin(rounds::under_load(run))),
    step("agent", "memory", 2.0, |run| Box::pin(rounds::memory(run, 100))),
    step("agent", "one-mailbox", 2.0, |run| Box::pin(rounds::memory(run, 1))),
    step("restic", "restic", 0.5, |run| Box::pin(peer::measure(run))),
    step("restore", "dial-tone", 1.0, |run| Box::pin(restores::dial_tone(run))),
    step("restore", "throughput", 5.0, |run| Box::pin(restores::throughput(run))),
];

/// What is measured, and at which size.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Parts, or single measurements of them [default: all]
    #[arg(value_parser = names(&STEPS))]
    parts: Vec<String>,
    /// Multiplies the numbers of messages and mailboxes, and the lengths of timed samples
    #[arg(long, default_value_t = 1.0, value_parser = parse_size)]
    size: f64,
    /// Rounds of each repeated measurement [default: 2 or 5, depending on its length]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Directory of real messages, one per file, for `restic`
    #[arg(long, value_name = "DIRECTORY")]
    corpus: Option<PathBuf>,
}

/// Makes the chosen measurements. Fails at the end if any of them failed.
pub async fn run(folder: &Path, options: Options, report: &mut Report) -> anyhow::Result<()> {
    let Options { parts, size, rounds, corpus } = options;
    local_cluster::cluster::find_program(&testkit::scratch::bins()?, agent::PROGRAM)?;
    let options = super::Options { parts, size, rounds, corpus, databases: 1, against: None };
    super::run_steps(folder, &options, &STEPS, report).await
}

/// A figure that has a limit instead of a baseline. Its ratio is the share of the limit that it uses.
fn within(name: &str, unit: &str, measured: f64, limit: f64, aim: f64) -> anyhow::Result<Ratio> {
    let name = format!("{name} / its limit");
    Ok(Ratio::of(&name, unit, measured, limit)?.target(1.0, (aim / limit * 100.0).floor() / 100.0))
}
