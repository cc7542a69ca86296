//! The record of every unit that has ended on this machine, as one JSON object per line.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

/// What one entry records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Passed,
    Failed,
    Skipped,
    /// A person has given the cause of the earlier failures.
    Explained,
}

/// What all entries of a unit on one commit amount to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Pending,
    Passed,
    Failed,
    Flaky,
    Skipped,
}

/// One line of the ledger.
#[derive(Serialize, Deserialize)]
pub struct Entry {
    pub commit: String,
    pub unit: String,
    pub outcome: Outcome,
    /// Seconds since 1970.
    pub time: u64,
    pub wall_seconds: f64,
    pub cpu_seconds: f64,
    /// The path of the log, the missing need, or the explanation.
    pub detail: String,
}

impl Entry {
    /// An entry of this moment. The ledger fills in the commit.
    pub fn new(unit: &str, outcome: Outcome, detail: &str) -> Self {
        Self {
            commit: String::new(),
            unit: unit.to_owned(),
            outcome,
            time: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            wall_seconds: 0.0,
            cpu_seconds: 0.0,
            detail: detail.to_owned(),
        }
    }

    /// The failure that the start of a damaged line records. Forgetting it would hide that its unit is flaky.
    fn torn_failure(line: &str) -> Option<Self> {
        let (start, _) = line.split_once(r#"","outcome":"f"#)?;
        let (commit, unit) = start.strip_prefix(r#"{"commit":""#)?.split_once(r#"","unit":""#)?;
        let entry = Self::new(unit, Outcome::Failed, "its line in the ledger is damaged");
        Some(Self { commit: commit.to_owned(), ..entry })
    }
}

/// The open ledger, and the commit that is being checked.
pub struct Ledger {
    file: File,
    commit: String,
    entries: Vec<Entry>,
}

impl Ledger {
    /// Reads the ledger. A damaged line counts only if it still shows a failure, so its unit runs again.
    pub fn open(path: &Path, commit: &str) -> anyhow::Result<Self> {
        let file = File::options().read(true).append(true).create(true).open(path);
        let mut file = file.with_context(|| format!("cannot open {}", path.display()))?;
        let (mut bytes, mut entries) = (Vec::new(), Vec::new());
        file.read_to_end(&mut bytes)?;
        for (line, number) in bytes.split_inclusive(|byte| *byte == b'\n').zip(1..) {
            match serde_json::from_slice(line) {
                Ok(entry) => entries.push(entry),
                Err(_) => {
                    eprintln!("Line {number} of {} is damaged, and is no pass.", path.display());
                    entries.extend(Entry::torn_failure(&String::from_utf8_lossy(line)));
                }
            }
        }
        let mut ledger = Self { file, commit: commit.to_owned(), entries };
        if bytes.last().is_some_and(|byte| *byte != b'\n') {
            ledger.write("\n")?;
        }
        Ok(ledger)
    }

    /// Records an entry durably.
    pub fn append(&mut self, mut entry: Entry) -> anyhow::Result<()> {
        entry.commit.clone_from(&self.commit);
        self.write(&(serde_json::to_string(&entry)? + "\n"))?;
        self.entries.push(entry);
        Ok(())
    }

    fn write(&mut self, text: &str) -> anyhow::Result<()> {
        let written = self.file.write_all(text.as_bytes()).and_then(|()| self.file.sync_data());
        written.context("cannot write the ledger; check its disk and call again")
    }

    fn history(&self, unit: &str) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.unit == unit)
    }

    fn on_commit(&self, unit: &str) -> impl DoubleEndedIterator<Item = &Entry> {
        self.history(unit).filter(|entry| entry.commit == self.commit)
    }

    pub fn state(&self, unit: &str) -> State {
        self.on_commit(unit).fold(State::Pending, |state, entry| match (state, entry.outcome) {
            (_, Outcome::Failed) => State::Failed,
            (State::Failed | State::Flaky, Outcome::Passed) => State::Flaky,
            (_, Outcome::Passed) | (State::Flaky, Outcome::Explained) => State::Passed,
            (State::Pending, Outcome::Skipped) => State::Skipped,
            (state, Outcome::Skipped | Outcome::Explained) => state,
        })
    }

    /// How often the unit has failed on this commit.
    pub fn failures(&self, unit: &str) -> usize {
        self.on_commit(unit).filter(|entry| entry.outcome == Outcome::Failed).count()
    }

    /// The detail of the last such entry on this commit.
    pub fn detail(&self, unit: &str, outcome: Outcome) -> &str {
        self.on_commit(unit)
            .rfind(|entry| entry.outcome == outcome)
            .map_or("", |entry| &entry.detail)
    }

    /// The last pass on any commit.
    pub fn last_pass(&self, unit: &str) -> Option<&Entry> {
        self.history(unit).rfind(|entry| entry.outcome == Outcome::Passed)
    }

    /// Whether the last run on any commit failed.
    pub fn has_failed_last(&self, unit: &str) -> bool {
        let last = self.history(unit).rfind(|entry| entry.outcome != Outcome::Skipped);
        last.is_some_and(|entry| entry.outcome == Outcome::Failed)
    }
}
