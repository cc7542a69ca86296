//! Runs units until the time is up, and records each one as it ends.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context as _, ensure};

use super::ledger::{Entry, Ledger, Outcome};
use super::plan::Unit;
use crate::process::{command, output};

/// Variables with these prefixes could shrink a test or point it at other programs, so units do not inherit them.
const REMOVED: [&str; 9] = [
    "HOLDFAST_",
    "SIM_",
    "NEXTEST",
    "PROPTEST_",
    "CARGO_TARGET_DIR",
    "MAKE",
    "ONLY",
    "MINUTES",
    "JOBS",
];
/// The exceptions only say where something is.
const KEPT: [&str; 3] = ["HOLDFAST_CACHE", "HOLDFAST_CHROMIUM", "HOLDFAST_BASELINE_DATA"];
const CPU_LINE: &str = "CPU seconds:";
/// A test that ends its process early does not print this, although nextest counts it as passed.
const TEST_PASSED: &str = "test result: ok. 1 passed";
pub const NO_SHELL: &str = "cannot start `setpriv`; install util-linux";

/// Every running script has a shared lock on this file.
fn scripts_lock(results: &Path) -> std::io::Result<File> {
    File::create(results.with_file_name("scripts.lock"))
}

/// Waits while the scripts of a check that was killed clean up, which they may do for 30 seconds.
pub fn wait_for_earlier_scripts(results: &Path) -> std::io::Result<()> {
    scripts_lock(results)?.lock()
}

/// A script that ends after its time limit or with this process, and prints its CPU time last.
pub fn shell(script: &str, minutes: u32, results: &Path) -> anyhow::Result<Command> {
    let mut shell =
        command(&format!("setpriv --pdeathsig TERM timeout -v -k 30 {minutes}m bash -c"));
    // With a trap, Bash ends only after its running command has.
    let (trap, format) = ("trap 'exit 143' TERM", format!("TIMEFORMAT='{CPU_LINE} %U %S'"));
    shell.arg(format!(
        "exec </dev/null; {trap}; {format}; time ({trap}; set -eo pipefail; {script})"
    ));
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if REMOVED.iter().any(|prefix| name.starts_with(prefix)) && !KEPT.contains(&name.as_str()) {
            shell.env_remove(name);
        }
    }
    shell.envs([("CARGO_INCREMENTAL", "0"), ("RUST_BACKTRACE", "0"), ("LC_NUMERIC", "C")]);
    // Only `timeout` keeps this input open, so a process that the script leaves behind does not keep the lock.
    let lock = scripts_lock(results)?;
    lock.lock_shared()?;
    shell.env("RESULTS", results).stdin(lock);
    Ok(shell)
}

/// Fails if this directory or the temporary one is nearly full, because tests would then fail for that reason.
pub fn ensure_space(directory: &Path, gib: u64) -> anyhow::Result<()> {
    for directory in [directory, &std::env::temp_dir()] {
        let volume = rustix::fs::statvfs(directory)?;
        let (free, directory) = ((volume.f_bavail * volume.f_frsize) >> 30, directory.display());
        ensure!(
            free >= gib,
            "{directory} has {free} GiB free and needs {gib}; free some space and call again"
        );
    }
    Ok(())
}

/// The part of the check that one call runs.
pub struct Slice<'a> {
    /// The directory of this commit's logs and packages.
    pub results: &'a Path,
    pub end: Instant,
    pub jobs: usize,
    pub free_gib: u64,
}

impl Slice<'_> {
    /// Starts the units in order. One that mostly waits takes one job, and any other takes all of them.
    pub fn run(&self, units: &[&Unit], ledger: &mut Ledger) -> anyhow::Result<()> {
        let jobs_of = |unit: &Unit| if unit.waits { 1 } else { self.jobs };
        let (mut waiting, mut free) = (units.iter().peekable(), self.jobs);
        let (sender, ended) = mpsc::channel();
        std::thread::scope(|scope| {
            loop {
                while let Some(unit) =
                    waiting.next_if(|unit| jobs_of(unit) <= free && Instant::now() < self.end)
                {
                    free -= jobs_of(unit);
                    let sender = &sender;
                    scope.spawn(move || sender.send((unit, self.run_unit(unit))).is_ok());
                }
                if free == self.jobs {
                    return Ok(());
                }
                let (unit, entry) = ended.recv()?;
                free += jobs_of(unit);
                let entry = entry?;
                let Entry { outcome, wall_seconds: wall, cpu_seconds: cpu, .. } = entry;
                ledger.append(entry)?;
                println!("{outcome:?} in {wall:.0} s ({cpu:.0} s of CPU): {}", unit.name);
            }
        })
    }

    fn run_unit(&self, unit: &Unit) -> anyhow::Result<Entry> {
        ensure_space(self.results, self.free_gib)?;
        let logs = self.results.join("logs");
        fs::create_dir_all(&logs)?;
        let name = unit.name.replace('/', "-");
        let mut paths = (1..u32::MAX).map(|attempt| logs.join(format!("{name}.{attempt}.txt")));
        let path = paths.find(|path| !path.exists()).context("a free name for the log")?;
        let log =
            File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let begun = Instant::now();
        let mut shell = shell(&unit.run, unit.minutes, self.results)?;
        let status = shell.stdout(log.try_clone()?).stderr(log).status().context(NO_SHELL)?;
        let mut log = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
        let changes = output(&mut command("git status --porcelain"))?;
        let objection = if !changes.is_empty() {
            output(&mut command("git reset --hard"))?;
            output(&mut command("git clean --force -d"))?;
            Some(format!("Tests must leave the sources alone, but these differed:\n{changes}"))
        } else if status.success() && log.matches(TEST_PASSED).count() < unit.tests {
            Some("A test ended its process before it had passed.\n".to_owned())
        } else {
            None
        };
        let outcome = match &unit.skipped_if {
            _ if !status.success() || objection.is_some() => Outcome::Failed,
            Some(text) if log.contains(text) => Outcome::Skipped,
            _ => Outcome::Passed,
        };
        if let Some(objection) = objection {
            log.push_str(&objection);
            fs::write(&path, &log)?;
        }
        let times = log.rsplit_once(CPU_LINE).map_or("", |(_, times)| times).split_whitespace();
        Ok(Entry {
            wall_seconds: begun.elapsed().as_secs_f64(),
            cpu_seconds: times
                .take(2)
                .filter_map(|seconds| seconds.parse::<f64>().ok())
                .sum::<f64>()
                .abs(),
            ..Entry::new(&unit.name, outcome, &path.to_string_lossy())
        })
    }
}
