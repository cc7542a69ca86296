//! Rehearsing the activation of a site. [`crate::control::rehearsal`] stores the reports.
//!
//! | module | what it decides |
//! | --- | --- |
//! | [`plan`] | whether a rehearsal may start, and where each database returns to |
//! | [`probes`] | what the consoles' probes say about the site |
//! | [`course`] | which step comes next, and what the steps add up to |
//! | [`journey`] | which moves are still needed, to the site or back |
//! | [`watch`] | what happens while it holds, and when it returns early |
//!
//! A rehearsal uses only the moves of a planned switchover, which lose nothing. It never declares a site lost.

pub mod course;
pub mod journey;
pub mod plan;
pub mod probes;
pub mod watch;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::control::rehearsal::{CheckRecord, CheckState, Conclusion, Level, RehearsalRecord};
use crate::control::{ControlState, DatabaseRecord, OperationKind};

/// What a rehearsal's operation is about, so that only one runs at a time.
pub const OBJECT: &str = "the rehearsal";
/// The name of the temporary database of a canary.
pub const CANARY: &str = "rehearsal-canary";

/// A scheduled check that failed is repeated after this time, so that its warning ends with its cause.
const RETRY_MS: u64 = 3_600_000;
/// The longest text in a report.
const TEXT_CHARS_MAX: usize = 600;
/// The longest list of a check's problems.
const PROBLEMS_CHARS_MAX: usize = 4_000;
/// How many items a text lists.
const LISTED: usize = 3;

impl Level {
    /// For people.
    pub fn words(self) -> &'static str {
        match self {
            Self::Unspecified | Self::Check => "rehearsal check",
            Self::Canary => "canary rehearsal",
            Self::Full => "full rehearsal",
        }
    }
}

impl CheckRecord {
    pub(crate) fn new(name: &str, state: CheckState, found: &str, advice: &str) -> Self {
        let advice = if state == CheckState::Passed { "" } else { advice };
        Self {
            name: name.into(),
            state: state.into(),
            found: cut(found, PROBLEMS_CHARS_MAX),
            advice: bounded(advice),
        }
    }

    /// Passes with the words `good` unless there are problems.
    pub(crate) fn of(name: &str, problems: &[String], good: &str, advice: &str) -> Self {
        if problems.is_empty() {
            Self::new(name, CheckState::Passed, good, advice)
        } else {
            Self::new(name, CheckState::Failed, &listed(problems), advice)
        }
    }

    /// Whether it keeps a canary or a full rehearsal from starting.
    pub fn forbids(&self) -> bool {
        !matches!(self.state(), CheckState::Passed | CheckState::Skipped)
    }
}

impl RehearsalRecord {
    /// The message of the warning about a rehearsal that failed.
    pub fn failure_words(&self) -> String {
        format!("the {} of {} failed: {}", self.level().words(), self.site, self.outcome)
    }

    /// Replaces the check of this name, or adds it.
    pub fn set_check(&mut self, check: CheckRecord) {
        match self.checks.iter_mut().find(|known| known.name == check.name) {
            Some(known) => *known = check,
            None => self.checks.push(check),
        }
    }

    /// Ends it by its checks. Only a rehearsal whose checks all passed has passed.
    pub fn conclude(&mut self, passed: &str, now_ms: u64) {
        let those = |is_meant: fn(CheckState) -> bool| -> Vec<String> {
            let found = self.checks.iter().filter(|check| is_meant(check.state()));
            found.map(|check| format!("{}: {}", check.name, check.found)).collect()
        };
        let failed = those(|state| state == CheckState::Failed);
        let open = those(|state| state != CheckState::Passed);
        if !failed.is_empty() {
            self.end(Conclusion::Failed, &listed(&failed), now_ms);
        } else if !open.is_empty() {
            self.end(Conclusion::Inconclusive, &listed(&open), now_ms);
        } else {
            self.end(Conclusion::Passed, passed, now_ms);
        }
    }

    /// Whether it outdates an earlier failure. It does not if it skipped a check, or could not make one that failed.
    fn clears(&self, failure: &Self) -> bool {
        let had_failed = |name: &str| {
            failure.checks.iter().any(|it| it.name == name && it.state() == CheckState::Failed)
        };
        self.checks.iter().all(|check| match check.state() {
            CheckState::Passed => true,
            CheckState::Unknown => !had_failed(&check.name),
            _ => false,
        })
    }

    fn end(&mut self, conclusion: Conclusion, outcome: &str, now_ms: u64) {
        self.set_conclusion(conclusion);
        self.outcome = bounded(outcome);
        self.ended_ms = now_ms.max(1);
    }
}

/// The report of the rehearsal in progress.
pub fn running(state: &ControlState) -> Option<&RehearsalRecord> {
    state.rehearsals.iter().find(|record| record.is_running())
}

/// Whether a rehearsal in progress decides where this database is active.
pub fn displaces(state: &ControlState, database: &DatabaseRecord) -> bool {
    database.canary || running(state).is_some_and(|record| record.level() == Level::Full)
}

/// Whether a rehearsal was in progress at this time.
pub fn was_running_at(state: &ControlState, at_ms: u64) -> bool {
    let mut begun = state.rehearsals.iter().filter(|record| record.started_ms <= at_ms);
    begun.any(|record| record.is_running() || at_ms <= record.ended_ms)
}

/// The newest canary or full rehearsal of a site that passed.
pub fn last_proof<'a>(state: &'a ControlState, site: &str) -> Option<&'a RehearsalRecord> {
    state.rehearsals.iter().rfind(|record| record.site == site && record.is_proof())
}

/// The sites that could be activated.
pub fn standby_sites(state: &ControlState) -> impl Iterator<Item = &str> {
    let others = state.sites.iter().filter(|it| it.started && it.name != state.dag.primary_site);
    others.map(|site| site.name.as_str()).filter(|site| state.data_nodes(site).next().is_some())
}

/// The rehearsals that failed and are the last word about their site. For the primary site, that is one which did not
/// return, until any later rehearsal or site activation.
pub fn failures(state: &ControlState) -> impl Iterator<Item = &RehearsalRecord> {
    let ended = || state.rehearsals.iter().filter(|record| !record.is_running());
    let of_standby = standby_sites(state).filter_map(move |site| {
        let own = || ended().filter(move |it| it.site == site);
        let failure = own().rfind(|it| it.conclusion() == Conclusion::Failed)?;
        let is_cleared = own().any(|it| it.number > failure.number && it.clears(failure));
        (!is_cleared && failure.home_site == state.dag.primary_site).then_some(failure)
    });
    let stranded = ended().next_back().filter(|last| {
        last.level() == Level::Full
            && last.site == state.dag.primary_site
            && last.return_ms.is_none()
    });
    of_standby.chain(stranded).filter(|record| record.conclusion() == Conclusion::Failed)
}

/// The reports that describe the present: the newest of each site and level, and the newest proof.
pub fn latest(state: &ControlState) -> impl Iterator<Item = &RehearsalRecord> {
    state.rehearsals.iter().filter(|record| {
        let later = state.rehearsals.iter().filter(|it| it.number > record.number);
        let mut later = later.filter(|it| it.site == record.site && it.level == record.level);
        !later.any(|it| it.is_proof() || !record.is_proof())
    })
}

/// Whether no operation other than a hook or a seed is running.
pub fn is_quiet(state: &ControlState) -> bool {
    state.running().all(|it| matches!(it.kind(), OperationKind::Hook | OperationKind::SeedCopy))
}

/// The site whose scheduled check is due. A full rehearsal postpones that of both its sites.
pub fn due_check(state: &ControlState, now_ms: u64) -> Option<&str> {
    let every = state.settings.rehearsal_check();
    if every == 0 || !is_quiet(state) {
        return None;
    }
    standby_sites(state).find(|site| {
        let last = state.rehearsals.iter().rfind(|record| {
            record.site == *site || (record.level() == Level::Full && record.home_site == *site)
        });
        let since = last.map_or(state.dag.created_at_ms, |last| last.ended_ms);
        let has_failed = |it: &RehearsalRecord| {
            it.level() == Level::Check && it.conclusion() == Conclusion::Failed
        };
        let pause = if last.is_some_and(has_failed) { every.min(RETRY_MS) } else { every };
        // A report that a wrong clock dated far in the future postpones nothing.
        now_ms.abs_diff(since) >= pause
    })
}

/// The first few items, and how many more there are.
pub fn listed(items: &[String]) -> String {
    let separator = if items.iter().any(|item| item.contains([':', ','])) { "; " } else { ", " };
    let text = items[..items.len().min(LISTED)].join(separator);
    match items.len().saturating_sub(LISTED) {
        0 => text,
        more => format!("{text}{separator}and {more} more"),
    }
}

fn bounded(text: &str) -> String {
    cut(text, TEXT_CHARS_MAX)
}

fn cut(text: &str, characters: usize) -> String {
    match text.char_indices().nth(characters) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.into(),
    }
}

#[cfg(test)]
#[path = "rehearsal_test.rs"]
mod tests;
