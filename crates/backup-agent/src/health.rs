//! How the backup is doing: the metrics, and the failures that have not cleared yet.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

use crate::lock;

/// A failure that lasts is logged again after this time.
const REMINDER: Duration = Duration::from_secs(600);

/// Something that the agent does, and retries if it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    Round,
    Database,
    Base,
    Rollup,
    Dag,
    Expiry,
    Verification,
    Report,
}

impl Job {
    /// Each job with its label and its name in a sentence.
    const ALL: [(Self, &'static str, &'static str); 8] = [
        (Self::Round, "round", "take a restore point"),
        (Self::Database, "database", "save all changes of database"),
        (Self::Base, "base", "write a base"),
        (Self::Rollup, "rollup", "write a rollup"),
        (Self::Dag, "dag", "save the DAG's description"),
        (Self::Expiry, "expiry", "maintain the retention of objects"),
        (Self::Verification, "verification", "verify the repository"),
        (Self::Report, "report", "report to the DAG"),
    ];
}

/// What is known so far. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct Gauges {
    pub complete_until_ms: Option<u64>,
    pub databases: BTreeMap<String, u64>,
    /// For the DAG only: until when each database can be restored whole, by its id.
    pub restorable_until_ms: BTreeMap<u64, u64>,
    pub point: Option<u64>,
    pub mailboxes: Option<u64>,
    pub unprotected: Option<u64>,
    /// Some of those are unprotected because of damage.
    pub needs_repair: bool,
    /// For the DAG only: the serial of its findings that are recorded and repaired.
    pub repaired_serial: u64,
    /// When the last verification that read all objects started; 0 if there was none.
    pub last_verification_ms: Option<u64>,
    /// Whether the target passed its latest lock test.
    pub is_locked: Option<bool>,
    /// When the first lock ends among the objects that the latest point needs; 0 if one has no lock.
    pub locked_until_ms: Option<u64>,
    pub damaged: Option<u64>,
    pub missing_bodies: Option<u64>,
    pub last_drill_ms: Option<u64>,
    pub last_comparison_ms: Option<u64>,
    pub clock_offset_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub struct Health {
    pub rounds: Counter,
    pub uploaded_bytes: Counter,
    pub uploaded_bodies: Counter,
    pub bases: Counter,
    pub comparisons: Counter,
    pub mirror_mismatches: Counter,
    pub deleted_objects: Counter,
    failures: Family<[(&'static str, &'static str); 1], Counter>,
    gauges: Mutex<Gauges>,
    /// By job and subject: the text, and when it was last logged.
    failing: Mutex<BTreeMap<(Job, String), (String, Instant)>>,
}

impl Health {
    pub fn gauges(&self) -> MutexGuard<'_, Gauges> {
        lock(&self.gauges)
    }

    /// Records how a job ended. `subject` tells instances of one job apart, and may be empty.
    pub fn note<T>(&self, job: Job, subject: &str, result: &anyhow::Result<T>) {
        let (_, label, verb) = Job::ALL[job as usize];
        let what = format!("{verb} {subject}");
        let (what, key, mut failing) =
            (what.trim_end(), (job, subject.to_owned()), lock(&self.failing));
        let Err(error) = result else {
            if failing.remove(&key).is_some() {
                tracing::info!("the agent can {what} again");
            }
            return;
        };
        self.failures.get_or_create(&[("task", label)]).inc();
        let (text, code) = (format!("cannot {what}: {error:#}"), code(error));
        // A node's text may contain a time that grows with every attempt.
        let words = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "");
        let logged = failing
            .get(&key)
            .filter(|(last, at)| words(last) == words(&text) && at.elapsed() < REMINDER)
            .map(|(_, at)| *at);
        if logged.is_none() {
            tracing::error!(code, "{text}");
        }
        failing.insert(key, (text, logged.unwrap_or_else(Instant::now)));
    }

    /// Forgets the failures of a job's subjects that no longer exist.
    pub fn retain(&self, job: Job, exists: impl Fn(&str) -> bool) {
        lock(&self.failing).retain(|(of, subject), _| *of != job || exists(subject));
    }

    /// The failures of these jobs that have not cleared, the most serious first.
    pub fn failures(&self, of: impl Fn(Job) -> bool) -> Vec<String> {
        let failing = lock(&self.failing);
        failing.iter().filter(|((job, _), _)| of(*job)).map(|(_, (text, _))| text.clone()).collect()
    }

    /// The page `/metrics`. A gauge is absent until its value is known.
    pub fn page(&self, now_ms: u64) -> String {
        let mut registry = Registry::with_prefix("holdfast_backup");
        register_gauges(&mut registry, &self.gauges().clone(), now_ms);
        for (name, help, counter) in [
            ("rounds", "Rounds that produced a restore point", &self.rounds),
            ("uploaded_bytes", "Bytes uploaded, apart from rollups", &self.uploaded_bytes),
            ("uploaded_bodies", "Message bodies uploaded", &self.uploaded_bodies),
            ("bases", "Bases written", &self.bases),
            (
                "comparisons",
                "Times that a whole database was read without the journal",
                &self.comparisons,
            ),
            (
                "mirror_mismatches",
                "Mailboxes that differed from another copy",
                &self.mirror_mismatches,
            ),
            ("deleted_objects", "Expired objects deleted", &self.deleted_objects),
        ] {
            registry.register(name, help, counter.clone());
        }
        // A series that appears with its first failure would show no increase.
        for (_, label, _) in Job::ALL {
            self.failures.get_or_create(&[("task", label)]).inc_by(0);
        }
        registry.register("failures", "Failed attempts, by task", self.failures.clone());
        daemon::http::encode_metrics(&registry)
    }
}

fn register_gauges(registry: &mut Registry, gauges: &Gauges, now_ms: u64) {
    let seconds = |ms: u64| ms as f64 / 1_000.0;
    let count = |count: Option<u64>| count.map(|count| count as f64);
    for (name, help, value) in [
        (
            "complete_until_timestamp_seconds",
            "The repository has everything that was acknowledged before this time",
            gauges.complete_until_ms.map(seconds),
        ),
        ("restore_point", "The number of the latest restore point", count(gauges.point)),
        ("mailboxes", "Mailboxes in the backup", count(gauges.mailboxes)),
        (
            "unprotected_mailboxes",
            "Mailboxes that have no base, need an object that is missing or bad, or lack content",
            count(gauges.unprotected),
        ),
        ("locked", "1 if the target passed the lock test", count(gauges.is_locked.map(u64::from))),
        (
            "lock_remaining_seconds",
            "The shortest remaining lock among the objects that the latest point needs",
            gauges.locked_until_ms.map(|until_ms| seconds(until_ms.saturating_sub(now_ms))),
        ),
        ("damaged_objects", "Retained objects that are missing or corrupt", count(gauges.damaged)),
        (
            "missing_bodies",
            "Message bodies that were damaged in the DAG, and could not be saved",
            count(gauges.missing_bodies),
        ),
        (
            "last_drill_timestamp_seconds",
            "When the last drill passed; 0 if there was none, or if it failed",
            gauges.last_drill_ms.map(seconds),
        ),
        (
            "last_verification_timestamp_seconds",
            "When the last verification that read all objects started; 0 if there was none",
            gauges.last_verification_ms.map(seconds),
        ),
        (
            "last_comparison_timestamp_seconds",
            "The oldest time at which a database was last compared with the mirror",
            gauges.last_comparison_ms.map(seconds),
        ),
        (
            "clock_offset_seconds",
            "How far the agent's clock is ahead of the target's",
            gauges.clock_offset_ms.map(|offset_ms| offset_ms as f64 / 1_000.0),
        ),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    let databases = Family::<[(&str, String); 1], Gauge<f64, AtomicU64>>::default();
    for (name, until_ms) in &gauges.databases {
        databases.get_or_create(&[("database", name.clone())]).set(seconds(*until_ms));
    }
    let help = "The time until which a database is saved";
    registry.register("database_complete_until_timestamp_seconds", help, databases);
}

/// The stable code of an error from the repository or from a node.
fn code(error: &anyhow::Error) -> Option<&'static str> {
    let of_repository = error.downcast_ref().map(backup::Error::code);
    let of_target = || error.downcast_ref::<backup_target::Error>().map(|it| it.kind.code());
    let of_node = || error.downcast_ref::<dag_api::Problem>().map(|it| it.reason.as_str());
    of_repository.or_else(of_target).or_else(of_node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_that_an_alert_uses_is_exported() {
        let health = Health::default();
        *health.gauges() = Gauges {
            complete_until_ms: Some(1),
            databases: [("DB1".to_owned(), 1)].into(),
            restorable_until_ms: BTreeMap::new(),
            point: Some(1),
            mailboxes: Some(1),
            unprotected: Some(0),
            needs_repair: false,
            repaired_serial: 0,
            last_verification_ms: Some(1),
            is_locked: Some(true),
            locked_until_ms: Some(1),
            damaged: Some(0),
            missing_bodies: Some(0),
            last_drill_ms: Some(1),
            last_comparison_ms: Some(1),
            clock_offset_ms: Some(0),
        };
        let page = health.page(0);
        let rules = include_str!("../../dag-server/monitoring/alerts.yml");
        let words = rules.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let names: Vec<&str> = words.filter(|it| it.starts_with("holdfast_backup_")).collect();
        assert!(!names.is_empty());
        for name in names {
            assert!(page.lines().any(|line| line.split([' ', '{']).next() == Some(name)), "{name}");
        }
    }
}
