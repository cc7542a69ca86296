//! Checks of the repository itself, kept small, and its tests.
//!
//! `deps` holds the crates to the table in ARCHITECTURE.md; `docs` holds the documents to the files
//! and commands that they name; `logs` holds the lines of the log to the names of their fields. Each
//! prints every problem, not the first. `test` and `release-check` run the tests of the workspace in the
//! current directory.

mod chart;
mod commands;
mod deps;
mod docs;
mod homes;
mod layers;
mod logs;
mod needs;
mod passed;
mod process;
mod release;
mod selection;
mod sources;
mod suite;
mod versions;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Checks of the repository itself.
#[derive(Parser)]
#[command(name = "xtask")]
struct Arguments {
    #[command(subcommand)]
    check: Check,
}

#[derive(Subcommand)]
enum Check {
    /// Who may depend on whom, and what the pure crates may use.
    Deps,
    /// The paths and links in the documents lead somewhere, and every command that a text names exists.
    Docs,
    /// Draw the README's chart from the page of benchmarks.
    Chart,
    /// What a node logs has one name each, and shows no mail.
    Logs,
    /// Build a suite of tests, and run those whose needs this machine meets.
    Test(selection::Options),
    /// Run every check of a release on the current commit, and continue where the last call stopped.
    #[command(name = "release-check")]
    Release(release::Options),
}

fn main() -> anyhow::Result<ExitCode> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize()?;
    let (what, problems) = match Arguments::parse().check {
        Check::Deps => ("deps", deps::problems(&root)?),
        Check::Docs => {
            let mut problems = docs::problems(&root)?;
            problems.extend(commands::problems(&root)?);
            problems.extend(chart::problem(&root)?);
            ("docs", problems)
        }
        Check::Chart => return chart::write(&root).map(|()| ExitCode::SUCCESS),
        Check::Logs => ("logs", logs::problems(&root)?),
        Check::Test(options) => return selection::run(&options).map(exit_code),
        Check::Release(options) => return release::run(&options).map(exit_code),
    };
    for problem in &problems {
        eprintln!("{what}: {problem}");
    }
    println!("{what}: {} problems", problems.len());
    Ok(exit_code(problems.is_empty()))
}

fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
