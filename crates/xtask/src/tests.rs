//! Every test program of the workspace, one more at once than there are processors: some compute for minutes
//! and others mostly wait, and `cargo test` runs one after the other.

use std::fs::File;
use std::io::{BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use cargo_metadata::{Message, MetadataCommand};

use crate::passed::{Inputs, SEARCHES};

const BUILD: &str = "test --locked --workspace --exclude cluster --tests --no-run \
                     --message-format json-render-diagnostics";
/// Begun first, so that nothing waits for them in the end.
const LONGEST: [&str; 2] = ["schedules", "explored"];

/// A built test program.
struct Program {
    /// Its package and its name there.
    name: String,
    file: PathBuf,
    /// Where `cargo test` would run it.
    folder: PathBuf,
}

/// What to leave out.
#[derive(Clone, Copy)]
pub struct Options {
    /// Skips the searches whose inputs have passed on this machine.
    pub skip_unchanged: bool,
    /// Builds the tests and runs none.
    pub no_run: bool,
}

/// Builds and runs them; gives those that failed.
pub fn failures(root: &Path, options: Options) -> anyhow::Result<Vec<String>> {
    let metadata = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let mut skipped = Vec::new();
    let mut searches = Vec::new();
    for package in SEARCHES {
        let inputs = Inputs::of(root, &metadata, package)?;
        if options.skip_unchanged && inputs.have_passed() {
            println!(
                "SKIPPED: the tests of {package}, which passed here with the same inputs. Run them with: make test"
            );
            skipped.push(package);
        } else {
            searches.push((package, inputs));
        }
    }
    let programs = build(root, &skipped)?;
    ensure!(!programs.is_empty(), "cargo built no test program");
    if options.no_run {
        return Ok(Vec::new());
    }
    let failures = run_all(root, programs)?;
    for (package, inputs) in searches {
        let failed = failures.iter().any(|failure| failure.split(' ').next() == Some(package));
        // A file that was edited meanwhile may or may not have been built.
        if !failed
            && Inputs::of(root, &metadata, package)? == inputs
            && let Err(error) = inputs.note_passed()
        {
            eprintln!("cannot remember that the tests of {package} passed: {error:#}");
        }
    }
    Ok(failures)
}

fn run_all(root: &Path, mut waiting: Vec<Program>) -> anyhow::Result<Vec<String>> {
    // The last one is begun first.
    waiting.sort_by_key(|program| LONGEST.iter().any(|long| program.name.ends_with(long)));
    let outputs = root.join("target/tests");
    std::fs::create_dir_all(&outputs)?;
    let (waiting, failures) = (Mutex::new(waiting), Mutex::new(Vec::new()));
    let work = || {
        loop {
            let next = waiting.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let Some(program) = next else { return };
            let passed = run(&program, &outputs);
            if !passed.as_ref().is_ok_and(|passed| *passed) {
                let why = passed.map_or_else(|error| format!(": {error:#}"), |_| String::new());
                let mut failures = failures.lock().unwrap_or_else(PoisonError::into_inner);
                failures.push(format!("{} failed{why}", program.name));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..=std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    Ok(failures.into_inner().unwrap_or_else(PoisonError::into_inner))
}

fn build(root: &Path, skipped: &[&str]) -> anyhow::Result<Vec<Program>> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(BUILD.split_whitespace()).current_dir(root).stdout(Stdio::piped());
    cargo.args(skipped.iter().flat_map(|package| ["--exclude", package]));
    let mut running = cargo.spawn().context("run cargo")?;
    let messages = BufReader::new(running.stdout.take().context("its output is a pipe")?);
    let mut programs = Vec::new();
    for message in Message::parse_stream(messages) {
        let Message::CompilerArtifact(built) = message? else { continue };
        let (Some(file), true) = (built.executable, built.profile.test) else { continue };
        let folder = built.manifest_path.parent().context("a manifest lies in a folder")?;
        let package = folder.file_name().context("a package's folder has a name")?;
        programs.push(Program {
            name: format!("{package} {}", built.target.name),
            file: file.into(),
            folder: folder.into(),
        });
    }
    ensure!(running.wait()?.success(), "the tests were not built");
    Ok(programs)
}

/// Runs a program and shows its output as a whole; says whether all its tests passed.
fn run(program: &Program, outputs: &Path) -> anyhow::Result<bool> {
    let path = outputs.join(format!("{}.txt", program.name.replace(' ', "-")));
    let output = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    let mut command = Command::new(&program.file);
    command.current_dir(&program.folder).stdin(Stdio::null());
    command.stdout(output.try_clone()?).stderr(output);
    let begun = Instant::now();
    let ended = command.status()?;
    let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
    let seconds = begun.elapsed().as_secs_f64();
    let mut shown = std::io::stdout().lock();
    writeln!(shown, "==> {}: {seconds:.1} s, {ended}\n{}", program.name, text.trim())?;
    Ok(ended.success())
}
