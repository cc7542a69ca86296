//! Builds test programs, and lists their tests with what each one needs.
//!
//! A test declares its needs as `#[ignore = "needs root, dovecot"]`, so no runner can report it as passed without
//! running it. A test that is ignored for another reason is a tool, such as `make sample`, and is not listed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use cargo_metadata::Message;

use crate::process::{command, output};

/// Descriptions of the last build, with which tests run while Cargo is busy with something else.
const DESCRIPTIONS: &str = "target/tests";

/// Tests that are built and run together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Suite {
    /// The unit and integration tests of all crates.
    Default,
    /// The tests with real processes, in chaos-tests/cluster.
    Process,
}

/// A built test program.
pub struct Program {
    pub package: String,
    /// Its binary ID in nextest, such as `storage::power`.
    pub id: String,
    pub file: PathBuf,
    /// Where Cargo would run it.
    pub directory: PathBuf,
    pub tests: Vec<Test>,
}

/// A test, and the names of its needs in `tools/needs`.
pub struct Test {
    pub name: String,
    pub needs: Vec<String>,
}

pub fn has_nextest() -> bool {
    command("cargo nextest --version").output().is_ok_and(|output| output.status.success())
}

impl Suite {
    fn profile(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Process => "process",
        }
    }

    fn description(self, kind: &str) -> String {
        format!("{DESCRIPTIONS}/{}-{kind}.json", self.profile())
    }

    /// Builds the test programs, apart from those of the excluded packages.
    pub fn build(self, excluded: &[&str]) -> anyhow::Result<()> {
        let targets = if self == Self::Process { "--test cluster" } else { "--tests" };
        let excluded: Vec<_> = excluded.iter().map(|name| format!("--exclude {name}")).collect();
        let targets = format!("--locked --workspace {targets} {}", excluded.join(" "));
        fs::create_dir_all(DESCRIPTIONS)?;
        let describe = |kind, line: &str| {
            anyhow::Ok(fs::write(self.description(kind), output(&mut command(line))?)?)
        };
        let build = "cargo test --no-run --message-format json-render-diagnostics";
        describe("build", &format!("{build} {targets}"))?;
        if has_nextest() {
            describe("packages", "cargo metadata --format-version 1 --no-deps")?;
            let list = "cargo nextest list --list-type binaries-only --message-format json";
            describe("programs", &format!("{list} {targets}"))?;
        }
        Ok(())
    }

    /// The programs of the last build.
    pub fn programs(self) -> anyhow::Result<Vec<Program>> {
        let messages =
            fs::read(self.description("build")).context("the tests are not built yet")?;
        let mut programs = Vec::new();
        for message in Message::parse_stream(messages.as_slice()) {
            let Message::CompilerArtifact(built) = message? else { continue };
            let (Some(file), true) = (built.executable, built.profile.test) else { continue };
            let directory = built.manifest_path.parent().context("a manifest has a directory")?;
            // An ID ends in `/NAME#VERSION`, or in `#NAME@VERSION` if the directory has another name.
            let package = built.package_id.repr.rsplit(['/', '#', '@']).nth(1);
            let package = package.context("a package has a name")?.to_owned();
            let id = match &built.target {
                target if target.is_lib() => package.clone(),
                target if target.is_test() => format!("{package}::{}", target.name),
                target => format!("{package}::{}/{}", target.kind[0], target.name),
            };
            let tests = tests_of(file.as_ref())?;
            programs.push(Program {
                package,
                id,
                file: file.into(),
                directory: directory.into(),
                tests,
            });
        }
        programs.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(programs)
    }

    /// The command line with which nextest runs or lists the tests of the last build, including those with needs.
    pub fn nextest(self, action: &str) -> String {
        let (packages, programs) = (self.description("packages"), self.description("programs"));
        format!(
            "cargo nextest {action} --profile {} --cargo-metadata {packages} \
             --binaries-metadata {programs} --run-ignored all",
            self.profile()
        )
    }
}

fn tests_of(program: &Path) -> anyhow::Result<Vec<Test>> {
    let names = |options: &[&str]| -> anyhow::Result<Vec<String>> {
        let list = output(Command::new(program).arg("--list").args(options))?;
        Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(Into::into).collect())
    };
    let ignored = names(&["--ignored"])?;
    let plain = names(&[])?.into_iter().filter(|name| !ignored.contains(name));
    let mut tests: Vec<_> = plain.map(|name| Test { name, needs: Vec::new() }).collect();
    for name in ignored {
        // The list has no reasons. A request to run an ignored test prints its reason instead.
        let report = output(Command::new(program).args(["--color=never", "--exact", &name]))?;
        let reason = report.lines().find_map(|line| line.split_once(" ... ignored, "));
        let reason = reason.map_or("", |(_, reason)| reason);
        match reason.strip_prefix("needs ") {
            Some(needs) => {
                tests.push(Test { name, needs: needs.split(", ").map(Into::into).collect() });
            }
            None => ensure!(
                reason.starts_with("tool: "),
                "{name} would never run; begin its reason for `ignore` with `needs ` or `tool: `"
            ),
        }
    }
    Ok(tests)
}

/// Keeps the items whose name contains one of the patterns, or all if there is no pattern. `::` also matches the
/// start of a name. A pattern without a match is an error, so that a renamed test cannot drop out unnoticed.
pub fn select<T>(
    items: &mut Vec<T>,
    patterns: &[String],
    name: fn(&T) -> &str,
) -> anyhow::Result<()> {
    let matches = |item: &T, pattern: &String| format!("::{}", name(item)).contains(pattern);
    for pattern in patterns {
        let is_known = items.iter().any(|item| matches(item, pattern));
        ensure!(is_known, "no test has `{pattern}` in its name; it may have been renamed");
    }
    items.retain(|item| patterns.is_empty() || patterns.iter().any(|it| matches(item, it)));
    Ok(())
}
