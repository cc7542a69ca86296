//! Chooses the tests that can run on this machine, reports the others as skipped, and hands the rest to nextest.

use std::num::NonZeroUsize;
use std::process::Command;

use anyhow::ensure;
use cargo_metadata::MetadataCommand;

use crate::needs::MissingNeeds;
use crate::passed::{Inputs, SEARCHES};
use crate::process::command;
use crate::suite::{self, Program, Suite, Test};

/// What to build and run.
#[derive(clap::Args)]
pub struct Options {
    /// Run only the tests whose name contains one of these.
    only: Vec<String>,
    #[arg(long, value_enum, default_value = "default")]
    suite: Suite,
    /// How many tests run at a time.
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Skip the simulation and the model checker if they have passed here with the same inputs.
    #[arg(long)]
    skip_unchanged: bool,
    /// Only build the tests.
    #[arg(long)]
    no_run: bool,
    /// Use the tests as they were last built.
    #[arg(long, conflicts_with_all = ["no_run", "skip_unchanged"])]
    no_build: bool,
}

/// Returns whether every test that ran has passed.
pub fn run(options: &Options) -> anyhow::Result<bool> {
    let root = std::env::current_dir()?;
    let inputs = |package| Inputs::of(&root, &MetadataCommand::new().no_deps().exec()?, package);
    let (mut unchanged, mut searches) = (Vec::new(), Vec::new());
    for package in SEARCHES.into_iter().filter(|_| options.skip_unchanged) {
        let before = inputs(package)?;
        if before.have_passed() {
            println!("SKIPPED: the tests of {package}, which passed here with the same inputs.");
            unchanged.push(package);
        } else if options.only.is_empty() && options.suite == Suite::Default {
            searches.push((package, before));
        }
    }
    if !options.no_build {
        options.suite.build(&unchanged)?;
    }
    if options.no_run {
        return Ok(true);
    }
    if !run_selected(options)? {
        return Ok(false);
    }
    for (package, before) in searches {
        // A file that was edited meanwhile may or may not have been built.
        if inputs(package)? == before
            && let Err(error) = before.note_passed()
        {
            eprintln!("cannot remember that the tests of {package} passed: {error:#}");
        }
    }
    Ok(true)
}

fn run_selected(options: &Options) -> anyhow::Result<bool> {
    let programs = options.suite.programs()?;
    let mut tests: Vec<&Test> = programs.iter().flat_map(|program| &program.tests).collect();
    suite::select(&mut tests, &options.only, |test| &test.name)?;
    let missing = MissingNeeds::among(tests.iter().flat_map(|test| &test.needs))?;
    let (mut names, mut skipped) = (Vec::new(), Vec::new());
    for test in tests {
        match missing.first(&test.needs) {
            Some(need) => skipped.push(format!("SKIPPED: {} needs {need}.\n", test.name)),
            None => names.push(test.name.as_str()),
        }
    }
    ensure!(!names.is_empty(), "none of the selected tests can run here\n{}", skipped.concat());
    let has_passed = if suite::has_nextest() {
        // Many tests of the crates wait for timers too.
        let default = std::thread::available_parallelism()?.saturating_add(2);
        let jobs = options.jobs.or((options.suite == Suite::Default).then_some(default));
        let mut nextest = command(&options.suite.nextest("run"));
        nextest.args(jobs.map(|jobs| format!("--test-threads={jobs}")));
        nextest.args(["--", "--exact"]).args(&names).status()?.success()
    } else {
        println!("cargo-nextest is not installed, so one test program runs at a time.");
        run_without_nextest(options.suite, &programs, &names)?
    };
    print!("{}", skipped.concat());
    Ok(has_passed)
}

fn run_without_nextest(suite: Suite, programs: &[Program], names: &[&str]) -> anyhow::Result<bool> {
    let mut failures = Vec::new();
    for program in programs {
        println!("==> {}", program.id);
        let mut tests = Command::new(&program.file);
        tests.current_dir(&program.directory).args(["--include-ignored", "--exact"]).args(names);
        if !tests.args((suite == Suite::Process).then_some("--test-threads=1")).status()?.success()
        {
            failures.push(format!("FAILED: {}\n", program.id));
        }
    }
    print!("{}", failures.concat());
    Ok(failures.is_empty())
}
