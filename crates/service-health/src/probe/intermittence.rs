//! Failures that come and go.
//!
//! Ordinary probes follow their own results, so they cannot tell which share of the attempts fails. After a recovery, a
//! port therefore gets *samples* at a steady pace, until it has worked, or has failed, for a minute. A run of failures
//! that is much longer than those before it also ends the samples, because it is an interruption of its own.

use alloc::string::String;

use super::Component;
use super::monitor::{Database, Monitor, Outcome, Port};
use super::track::Streak;

/// Failures are intermittent once they have started so often, and are this many percent of the samples.
const RUNS_MIN: u32 = 3;
const PERCENT_MIN: u32 = 5;
/// In units of the option `retry`: the pause that never ends an episode, and the one that always does.
const BRIEF: u64 = 3;
const STEADY: u64 = 12;
const SAMPLES_PER_RETRY: u64 = 5;

/// The samples of one port.
#[derive(Debug, Clone, Default)]
pub(super) struct Sampler {
    /// The database whose probes are the samples.
    pub database: u64,
    /// Sessions have failed, which concerns every database.
    pub is_port_wide: bool,
    pub cause: String,
    retry: u64,
    due: u64,
    since: u64,
    /// When the last finished run of failures ended, and its failures and samples up to then.
    until: u64,
    settled: (u32, u32),
    counted: (u32, u32),
    runs: u32,
    run_since: Option<u64>,
    /// When the latest run started, and the failures and samples before it.
    latest_run: (u64, (u32, u32)),
    longest_pause: u64,
    /// The most failures in one finished run.
    longest_run: u32,
}

/// A period in which some attempts have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Episode {
    pub since: u64,
    pub until: u64,
    pub percent: u8,
    /// The next failure may still come. A long run of failures is an interruption instead.
    pub is_current: bool,
}

impl Sampler {
    /// Starts when a streak of failures has ended. A long streak was an interruption of its own.
    pub fn after(streak: &Streak, database: u64, is_port_wide: bool, retry: u64, now: u64) -> Self {
        let since = if now < streak.since + BRIEF * retry { streak.since } else { now };
        let cause = streak.cause.clone();
        Self { database, is_port_wide, cause, retry, since, until: now, runs: 1, ..Self::default() }
    }

    /// Whether a sample is to start now. Only a share that counts for users is worth the load of frequent ones.
    pub fn take_turn(&mut self, now: u64, is_counted: bool) -> bool {
        let is_due = self.due <= now;
        if is_due {
            let samples = if is_counted { SAMPLES_PER_RETRY } else { 1 };
            self.due = (self.due + self.retry / samples).max(now);
        }
        is_due
    }

    pub fn count(&mut self, outcome: &Outcome, at: u64) {
        match outcome {
            Outcome::Rejected(_) => return,
            Outcome::Good if self.run_since.take().is_some() => {
                (self.until, self.settled) = (at, self.counted);
                self.longest_run = self.longest_run.max(self.latest_failures());
            }
            Outcome::Good => {}
            Outcome::Silent(cause) | Outcome::Unreachable(cause) | Outcome::Failed(cause) => {
                if self.run_since.is_none() {
                    self.start_run(at);
                }
                self.is_port_wide |= !matches!(outcome, Outcome::Failed(_));
                self.cause.clone_from(cause);
                self.counted.0 += 1;
            }
        }
        self.counted.1 += 1;
    }

    fn start_run(&mut self, at: u64) {
        let pause = at.saturating_sub(self.until);
        // After a much longer pause than this one, the first run was a fault of its own.
        if self.runs + 1 == RUNS_MIN && self.longest_pause > (2 * pause).max(BRIEF * self.retry) {
            let (since, before) = self.latest_run;
            let rest = |all: (u32, u32)| (all.0 - before.0, all.1 - before.1);
            (self.settled, self.counted) = (rest(self.settled), rest(self.counted));
            (self.since, self.runs, self.longest_pause) = (since, self.runs - 1, 0);
        }
        (self.run_since, self.latest_run) = (Some(at), (at, self.counted));
        self.runs += 1;
        self.longest_pause = self.longest_pause.max(pause);
    }

    /// The failures in the latest run.
    fn latest_failures(&self) -> u32 {
        let (_, (before, _)) = self.latest_run;
        self.counted.0.saturating_sub(before)
    }

    pub fn is_steady(&self, now: u64) -> bool {
        let usual = (2 * u64::from(self.longest_run)).max(BRIEF * SAMPLES_PER_RETRY);
        let is_outage = self.runs >= RUNS_MIN && u64::from(self.latest_failures()) > usual;
        is_outage || now >= self.run_since.unwrap_or(self.until) + STEADY * self.retry
    }

    pub fn episode(&self, now: u64) -> Option<Episode> {
        let (failures, samples) = (u64::from(self.settled.0), u64::from(self.settled.1));
        let percent = (100 * failures + samples / 2).checked_div(samples)?;
        let pause = (2 * self.longest_pause).max(BRIEF * self.retry);
        (self.runs >= RUNS_MIN && percent >= PERCENT_MIN.into()).then_some(Episode {
            since: self.since,
            until: self.until,
            percent: percent as u8,
            is_current: match self.run_since {
                Some(since) => now < since + BRIEF * self.retry,
                None => now < self.until + pause,
            },
        })
    }
}

impl Monitor {
    /// The episode of a port, if it concerns this database.
    pub(super) fn episode_through(
        &self,
        database: &Database,
        via: usize,
        component: Component,
    ) -> Option<Episode> {
        let sampler = self.gates[via].ports[component].sampler.as_ref()?;
        let failed_at = database.paths[via].tracks[component].failed_at;
        let episode = sampler.episode(self.now)?;
        (sampler.is_port_wide || failed_at >= Some(episode.since)).then_some(episode)
    }

    /// Whether any of the ports that the users of a database take has an episode.
    pub(super) fn has_episode(&self, database: &Database, component: Component) -> bool {
        let mut entrances =
            self.offering(component).filter(|via| self.is_for_users(*via, component));
        entrances.any(|via| self.episode_through(database, via, component).is_some())
            || self.relays_for_users(component).any(|it| it.episode(self.now).is_some())
    }

    /// Whether a database fails through the entrances without an episode, and has not worked through any since.
    pub(super) fn has_outage(&self, database: &Database, component: Component) -> bool {
        let mut steady = self.open_entrances(component);
        steady.retain(|via| self.episode_through(database, *via, component).is_none());
        let failure = self.failure_through(database, component, &steady);
        failure.is_some_and(|streak| !database.has_worked_since(component, streak.since))
    }

    /// What the users of a database experience: the best of their entrances, or the mail servers if those are worse.
    pub(super) fn episode_of(&self, database: &Database, component: Component) -> Option<Episode> {
        let entrances = self.offering(component).filter(|via| self.is_for_users(*via, component));
        let entrances = entrances.map(|via| {
            let fails = database.paths[via].tracks[component].confirmed().is_some();
            let works = self.gates[via].ports[component].is_open() && !fails;
            (self.episode_through(database, via, component), works)
        });
        let relays =
            self.relays_for_users(component).map(|it| (it.episode(self.now), it.is_open()));
        best(entrances).into_iter().chain(best(relays)).max_by_key(|it| it.percent)
    }
}

impl Port {
    pub fn episode(&self, now: u64) -> Option<Episode> {
        self.sampler.as_ref()?.episode(now)
    }
}

/// Of alternatives, each with whether it works at the moment. None if one of them works steadily.
fn best(alternatives: impl Iterator<Item = (Option<Episode>, bool)>) -> Option<Episode> {
    let usable = alternatives.filter(|(episode, works)| episode.is_some() || *works);
    usable.map(|(episode, _)| episode).min_by_key(|it| it.map(|it| it.percent)).flatten()
}
