//! The databases that count as failing before their own probes have had a turn.
//!
//! A probe that hangs holds its place until it times out, so hundreds of them take minutes. The probes that did run
//! are a random sample, and if all of a cohort's fail, the rest of that cohort is taken to fail too.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Component;
use super::monitor::{Database, Monitor};
use super::track::Streak;

/// So many databases of a cohort must have failed their own probes.
const SAMPLE: usize = 16;
/// The earliest failures may be older than the common fault, or may have started just before it.
const OUTLIERS: usize = 2;

/// Databases that may share a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cohort<'a> {
    /// Those that are mounted on this node, or on none.
    On(Option<&'a str>),
    All,
}

impl<'a> Cohort<'a> {
    fn of(database: &'a Database) -> [Self; 2] {
        [Self::On(database.node.as_deref().filter(|_| database.is_mounted)), Self::All]
    }
}

#[derive(Default)]
struct Sample<'a> {
    /// When each database that fails first did.
    failures: Vec<u64>,
    good_at: Option<u64>,
    /// The failures of a database that is confirmed to fail through every entrance.
    confirmed: Option<&'a Streak>,
}

impl Sample<'_> {
    fn is_unanimous(&mut self) -> bool {
        self.failures.sort_unstable();
        self.failures.len() >= SAMPLE && self.good_at <= Some(self.failures[OUTLIERS])
    }
}

/// The cohorts in which one component fails, each with an example.
pub(super) struct Backlog<'a> {
    failing: BTreeMap<Cohort<'a>, &'a Streak>,
    component: Component,
    is_waiting: bool,
}

impl<'a> Backlog<'a> {
    pub fn of(monitor: &'a Monitor, component: Component) -> Self {
        let open = monitor.open_entrances(component);
        let mut samples = BTreeMap::<Cohort<'a>, Sample<'a>>::new();
        for database in monitor.serving_users() {
            let tracks = open.iter().map(|via| &database.paths[*via].tracks[component]);
            let good_at = tracks.clone().filter_map(|track| track.good_at).max();
            let failed_at = tracks.filter_map(|track| Some(track.streak.as_ref()?.since)).min();
            let confirmed = monitor.failure_through(database, component, &open);
            for cohort in Cohort::of(database) {
                let sample = samples.entry(cohort).or_default();
                sample.failures.extend(failed_at);
                sample.good_at = sample.good_at.max(good_at);
                sample.confirmed = sample.confirmed.or(confirmed);
            }
        }
        samples.retain(|_, sample| sample.is_unanimous());
        let failing = samples.into_iter().filter_map(|(cohort, it)| Some((cohort, it.confirmed?)));
        Self { failing: failing.collect(), component, is_waiting: monitor.has_backlog }
    }

    /// The failures that stand in for those of a database, if it has shown a sign of trouble and has to wait.
    pub fn presumed(&self, database: &'a Database) -> Option<&'a Streak> {
        let view = &database.views[self.component];
        let applies = view.is_failing() || (self.is_waiting && view.is_doubted());
        let cohorts = Cohort::of(database).into_iter().filter(|_| applies && !database.is_canary);
        cohorts.filter_map(|cohort| self.failing.get(&cohort).copied()).next()
    }
}
