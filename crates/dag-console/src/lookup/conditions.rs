//! Which databases work, as the probes see it.

use std::path::Path;

use anyhow::Context as _;
use dag_admin::served::{self, Service};
use serde::{Deserialize, Serialize};
use service_health::availability::Condition;
use service_health::incident::Level;
use service_health::lookup::Answer;
use service_health::probe::State;

use super::file;
use crate::console::Console;

const FILE: &str = "conditions.json";
/// As for the status page.
const STALE_MS: u64 = 180_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    pub at_ms: u64,
    /// The IDs of the databases in which mail can be received and read.
    pub good: Vec<u64>,
    /// Those in which either fails.
    pub failing: Vec<u64>,
    pub unmeasured: Vec<u64>,
    /// A person's note says that there is a problem.
    pub is_announced: bool,
    /// Set while emergency access works.
    pub emergency_url: Option<String>,
}

impl Conditions {
    pub(super) fn of(console: &Console, at_ms: u64) -> Self {
        let mut conditions = Self {
            at_ms,
            is_announced: console.status_page.announced() >= Level::Degraded,
            emergency_url: console.status_page.emergency_url(),
            ..Self::default()
        };
        let report = console.probes.report();
        if (report.at * 1_000).abs_diff(at_ms) > STALE_MS {
            return conditions;
        }
        let snapshot = console.watch.current();
        let known = snapshot.best().map_or(&[][..], |status| &status.databases);
        for database in &report.databases {
            let id =
                known.iter().find(|it| it.name == database.name).map_or(0, |it| it.database_id);
            // The nodes know the probes of the other consoles, too.
            let status = snapshot.best().filter(|_| snapshot.is_live());
            let is_denied = status
                .is_some_and(|it| Service::of_database(it, id).state != served::State::Served);
            let list = match database.state() {
                State::Good if is_denied => &mut conditions.unmeasured,
                State::Good => &mut conditions.good,
                State::Failing { .. } => &mut conditions.failing,
                State::Unmeasured => &mut conditions.unmeasured,
            };
            list.push(id);
        }
        conditions
    }

    pub(super) fn is_stale(&self, now_ms: u64) -> bool {
        self.at_ms.abs_diff(now_ms) > STALE_MS
    }

    /// For mailboxes in these databases, or for the whole service if there are none.
    pub(super) fn answer(&self, databases: &[u64]) -> Answer {
        let all = [&self.good[..], &self.failing, &self.unmeasured].concat();
        let condition = |database: &u64| {
            if self.failing.contains(database) {
                Condition::Failing
            } else if self.unmeasured.contains(database) || !self.good.contains(database) {
                Condition::Unmeasured
            } else {
                Condition::Good
            }
        };
        let databases = if databases.is_empty() { &all } else { databases };
        Answer::of(databases.iter().map(condition), self.is_announced)
    }

    pub(super) fn save(&self, directory: &Path) -> anyhow::Result<()> {
        file::replace(directory, FILE, file::SHARED, &serde_json::to_vec(self)?)
    }

    /// None if none have been saved yet.
    pub fn load(directory: &Path) -> anyhow::Result<Option<Self>> {
        let corrupt = || format!("{} is corrupt", directory.join(FILE).display());
        let bytes = file::read(directory, FILE)?;
        bytes.map(|bytes| serde_json::from_slice(&bytes).with_context(corrupt)).transpose()
    }
}
