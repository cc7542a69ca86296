//! The notes that a publishing console writes because of its measurements.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::{Id, Incident, Level, Note, Scope, Stage};
use crate::probe::Component;

const MINUTE_MS: u64 = 60_000;
/// An incident without a note for this long is probably about something else, so a new failure gets its own.
const JOINED_WITHIN_MS: u64 = 60 * MINUTE_MS;

/// How long things take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Periods {
    /// Probes fail for this long before an incident opens.
    pub open_ms: u64,
    /// Probes succeed for this long before it resolves.
    pub resolve_ms: u64,
    /// A person must write to an automatic incident within this time.
    pub first_note_ms: u64,
    /// The default time until the next update.
    pub next_update_ms: u64,
}

impl Default for Periods {
    fn default() -> Self {
        Self {
            open_ms: 2 * MINUTE_MS,
            resolve_ms: 10 * MINUTE_MS,
            first_note_ms: 15 * MINUTE_MS,
            next_update_ms: 30 * MINUTE_MS,
        }
    }
}

/// What the probes say about receiving, reading and sending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Measurement {
    /// Everything was measured, and works.
    Good,
    /// Nothing is known to fail, but something is not measured. A console that is cut off measures nothing.
    Unknown,
    /// Probes fail.
    Failing {
        /// The start of the oldest failure that continues.
        since_ms: u64,
        /// A partial or a major outage, or `Degraded` if only some attempts fail.
        level: Level,
        /// What fails.
        scope: Scope,
    },
}

/// Turns one console's measurements into notes.
#[derive(Debug, Clone)]
pub struct Announcer {
    console: String,
    periods: Periods,
    good_since_ms: Option<u64>,
}

impl Announcer {
    /// For the console with this name. Good time before its start does not count.
    pub fn new(console: String, periods: Periods) -> Self {
        Self { console, periods, good_since_ms: None }
    }

    /// The note that is due, with the unused ID `id`. It is due again until it is among the incidents.
    ///
    /// `shown` are the [incidents](super::incidents) for this publisher, and `all` those for none.
    pub fn observe(
        &mut self,
        measurement: &Measurement,
        shown: &[Incident],
        all: &[Incident],
        id: Id,
        now_ms: u64,
    ) -> Option<Note> {
        let good_since_ms = self.good_since_ms.take().map_or(now_ms, |since| since.min(now_ms));
        let mut open = shown.iter().rev().filter(|it| it.is_open());
        let announced = open.find_map(|incident| {
            let last = self.last_note(incident)?;
            (last.stage == Stage::Investigating).then_some((incident, last))
        });
        let (mut note, incident) = match measurement {
            Measurement::Unknown => return None,
            Measurement::Good => {
                self.good_since_ms = Some(good_since_ms);
                let (incident, last) = announced?;
                if now_ms - good_since_ms < self.periods.resolve_ms {
                    return None;
                }
                let stage =
                    if incident.is_automatic() { Stage::Resolved } else { Stage::Monitoring };
                let text = format!(
                    "Our test messages have been succeeding since {}.",
                    clock(good_since_ms)
                );
                (Note { stage, text, ..last.clone() }, Some(incident))
            }
            Measurement::Failing { since_ms, level, scope } => {
                // If a person resolves too early, the failure opens another incident after the usual time.
                let resolved = shown.iter().filter(|it| !it.is_maintenance());
                // The resolving console's clock may be ahead, but must not delay that for long.
                let horizon_ms = now_ms + self.periods.open_ms;
                let resolved =
                    resolved.filter_map(|it| it.resolved_ms).filter(|at| *at <= horizon_ms);
                let since_ms = resolved.fold(*since_ms, u64::max);
                // An incident must not call the failures intermittent while all attempts fail.
                let is_understated = *level > Level::Degraded
                    && announced.is_some_and(|(_, last)| last.level == Level::Degraded);
                if now_ms.saturating_sub(since_ms) < self.periods.open_ms && !is_understated {
                    return None;
                }
                let mut note = self.failure(since_ms, *level, scope, shown, id);
                if let Some((incident, last)) = announced {
                    let is_known = |it: &Component| last.scope.services.contains(it);
                    if *level <= last.level && scope.services.iter().all(is_known) {
                        return None;
                    }
                    note = worsened(note, last);
                    (note, Some(incident))
                } else {
                    (note, self.joined(shown, all, now_ms))
                }
            }
        };
        note.id = id;
        note.time_ms = now_ms;
        if let Some(incident) = incident {
            note.incident = incident.id;
            note.lead_ms = incident.lead_ms(now_ms);
            note.follows = self.last_note(incident).map(|it| it.id).into_iter().collect();
        }
        Some(note)
    }

    fn last_note<'a>(&self, incident: &'a Incident) -> Option<&'a Note> {
        incident.notes.iter().rfind(|it| it.is_automatic_of(&self.console)).map(|it| &**it)
    }

    /// The incident that a person or another publisher has recently opened for the same failure.
    fn joined<'a>(
        &self,
        shown: &'a [Incident],
        all: &'a [Incident],
        now_ms: u64,
    ) -> Option<&'a Incident> {
        let foreign = all.iter().filter(|it| self.last_note(it).is_none());
        foreign.chain(shown).rfind(|it| it.is_open() && is_recent(it.updated_ms(), now_ms))
    }

    fn failure(
        &self,
        since_ms: u64,
        level: Level,
        scope: &Scope,
        shown: &[Incident],
        id: Id,
    ) -> Note {
        let is_planned = shown.iter().any(|it| it.is_maintenance() && it.is_in_progress(since_ms));
        let title = if is_planned {
            "Interruption during planned maintenance"
        } else {
            title(level, scope)
        };
        let which = if level == Level::Degraded { "Some of our" } else { "Our" };
        Note {
            id,
            incident: id,
            time_ms: since_ms,
            lead_ms: 0,
            console: self.console.clone(),
            author: None,
            stage: Stage::Investigating,
            title: title.to_string(),
            text: format!("{which} test messages have been failing since {}.", clock(since_ms)),
            level,
            scope: scope.clone(),
            began_ms: since_ms,
            next_update_ms: None,
            window: None,
            corrects: None,
            follows: Vec::new(),
        }
    }
}

/// Whether a new failure belongs to an open incident whose last note has this time.
pub(super) fn is_recent(updated_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(updated_ms) < JOINED_WITHIN_MS
}

/// The level and the services only grow, so a failure that wavers causes few notes.
fn worsened(mut note: Note, last: &Note) -> Note {
    note.level = note.level.max(last.level);
    note.scope.services.extend(&last.scope.services);
    note.scope.services.sort();
    note.scope.services.dedup();
    note.title = title(note.level, &note.scope).to_string();
    note.text = "More of our test messages are failing.".to_string();
    note
}

fn title(level: Level, scope: &Scope) -> &'static str {
    match (&scope.services[..], level == Level::MajorOutage) {
        ([Component::Receiving], _) if level == Level::Degraded => "Some new mail is delayed",
        _ if level == Level::Degraded => "Mail works only intermittently",
        ([Component::Sending], _) => "Mail cannot be sent",
        ([Component::Receiving, Component::Sending], _) => {
            "New mail is delayed, and mail cannot be sent"
        }
        ([Component::Receiving], true) => "New mail is delayed",
        ([Component::Receiving], false) => "New mail is delayed for some mailboxes",
        ([Component::Reading], true) => "Mail cannot be read",
        ([Component::Reading], false) => "Some mailboxes cannot be read",
        (_, true) => "Mailboxes cannot be reached",
        (_, false) => "Some mailboxes cannot be reached",
    }
}

fn clock(time_ms: u64) -> String {
    let minutes = time_ms / MINUTE_MS;
    format!("{:02}:{:02} UTC", minutes / 60 % 24, minutes % 60)
}
