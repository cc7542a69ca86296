//! The units of the release check: the commands in its configuration, and every test of the built programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use crate::process::{command, output};
use crate::suite::{Program, Suite, Test};

const FILE: &str = ".config/release-check.toml";
/// The need of a process test that the shipped programs cannot meet.
const INJECTED_BUGS: &str = "injected-bugs";
/// Nextest limits the time of each test, so this only has to exceed the longest limit in its configuration.
const TEST_MINUTES: u32 = 130;

/// The content of [`FILE`], which explains each field.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    pub free_gib: u64,
    pub build: Vec<String>,
    pub families: BTreeMap<String, Vec<String>>,
    pub expected_failures: BTreeMap<String, String>,
    commands: Vec<Unit>,
}

/// What passes or fails as one entry of the ledger.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unit {
    pub name: String,
    pub family: String,
    /// A Bash script.
    pub run: String,
    #[serde(default)]
    pub needs: Vec<String>,
    #[serde(default = "default_minutes")]
    pub minutes: u32,
    /// The text by which the command reports that it has left something out.
    pub skipped_if: Option<String>,
    /// Whether it mostly waits, and can run beside others.
    #[serde(skip)]
    pub waits: bool,
    /// How many tests must report that they have passed.
    #[serde(skip)]
    pub tests: usize,
}

fn default_minutes() -> u32 {
    60
}

impl Plan {
    pub fn read() -> anyhow::Result<Self> {
        toml::from_str(&fs::read_to_string(FILE).context(FILE)?).context(FILE)
    }

    /// Lists every unit of the built checkout in the current directory.
    pub fn units(&self) -> anyhow::Result<Vec<Unit>> {
        let mut units = process_units()?;
        for program in Suite::Default.programs()? {
            let family = self.families.iter().find(|(_, crates)| crates.contains(&program.package));
            let family = family.map_or("shared", |(family, _)| family);
            let unit = |name, tests: &[&Test]| {
                Unit::of_tests(name, family, Suite::Default, &program, tests)
            };
            let (plain, with_needs): (Vec<_>, Vec<_>) =
                program.tests.iter().partition(|test| test.needs.is_empty());
            units.extend((!plain.is_empty()).then(|| unit(program.id.clone(), &plain)));
            units.extend(
                with_needs
                    .iter()
                    .map(|test| unit(format!("{}::{}", program.id, test.name), &[test])),
            );
        }
        units.extend(self.commands.iter().cloned());
        let mut names = BTreeSet::new();
        for Unit { name, family, .. } in &units {
            ensure!(names.insert(name), "two units are named {name}; rename one");
            ensure!(self.families.contains_key(family), "{name} is in no family of {FILE}");
        }
        for name in self.expected_failures.keys() {
            ensure!(
                names.contains(name),
                "{FILE} expects {name} to fail, but no unit has this name"
            );
        }
        Ok(units)
    }
}

impl Unit {
    fn of_tests(
        name: String,
        family: &str,
        suite: Suite,
        program: &Program,
        tests: &[&Test],
    ) -> Self {
        let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
        let (nextest, id, names) = (suite.nextest("run"), &program.id, names.join(" "));
        Self {
            name,
            family: family.to_owned(),
            run: format!(
                "{nextest} --no-tests fail --success-output immediate -E 'binary_id(={id})' -- --exact {names}"
            ),
            needs: tests.iter().flat_map(|test| test.needs.clone()).collect(),
            minutes: TEST_MINUTES,
            skipped_if: None,
            waits: false,
            tests: tests.len(),
        }
    }
}

/// One unit for each process test. Its outermost module is its family.
fn process_units() -> anyhow::Result<Vec<Unit>> {
    let (mut units, under_load) = (Vec::new(), tests_under_load()?);
    for program in Suite::Process.programs()? {
        for test in &program.tests {
            let family = test.name.split("::").next().unwrap_or_default();
            let mut unit =
                Unit::of_tests(test.name.clone(), family, Suite::Process, &program, &[test]);
            unit.needs.retain(|need| need != INJECTED_BUGS);
            let profile = if unit.needs == test.needs { "dist" } else { "debug" };
            unit.run = format!("HOLDFAST_BIN=$PWD/target/{profile} {}", unit.run);
            unit.waits = !under_load.contains(&test.name);
            units.push(unit);
        }
    }
    Ok(units)
}

/// The process tests that nextest is configured to run alone.
fn tests_under_load() -> anyhow::Result<BTreeSet<String>> {
    let settings: serde_json::Value = toml::from_str(&fs::read_to_string(".config/nextest.toml")?)?;
    let overrides = settings["profile"]["process"]["overrides"].as_array().into_iter().flatten();
    let alone = overrides.filter(|it| !it["threads-required"].is_null());
    let filters = alone.filter_map(|it| it["filter"].as_str()).chain(["none()"]);
    let mut list = command(&Suite::Process.nextest("list --color never"));
    let list = output(list.args(filters.flat_map(|filter| ["-E", filter])))?;
    Ok(list.split_whitespace().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repositorys_plan_names_only_known_crates() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let plan: Plan = toml::from_str(&fs::read_to_string(root.join(FILE)).unwrap()).unwrap();
        for name in plan.families.values().flatten() {
            let exists = |top| root.join(top).join(name).exists();
            assert!(exists("crates") || exists("chaos-tests"), "{name}");
        }
    }
}
