//! A person's request for a note, from a form or from `dagctl`, and its way to the public.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use jiff::{Timestamp, ZonedDateTime};
use service_health::incident::{
    Draft, Id, Level, Note, Scope, Stage, Subject, Window, private_words,
};
use service_health::probe::DatabaseReport;
use tokio::task::spawn_blocking;
use units::duration::Span;

use super::publisher::new_id;
use crate::console::{Console, Visit};
use crate::groups::OTHERS;
use crate::lock;
use crate::state::status_page::Request;
use crate::state::status_page::book::{Edition, component};
use crate::watch::now_ms;
use crate::web::Refusal;

pub const REJECTED: &str = "The note was not published.";
/// The code of the refusal that [`Request::allow_names`] overrides.
pub const NAMES_INTERNALS: &str = "note-names-internals";
/// How long an author waits to hear that the note is public.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(10);
/// The same request within this time is the same note, unless somebody has written another since.
const REPEATED_WITHIN: Duration = Duration::from_secs(300);

/// A note that is stored.
pub struct Receipt {
    pub note: Note,
    pub is_public: bool,
    /// What the author should know.
    pub warnings: Vec<String>,
}

impl Request {
    /// Its meaning, or a sentence about the field that is not valid.
    pub fn draft(
        &self,
        console: &str,
        author: &str,
        groups: &[&str],
        now_ms: u64,
    ) -> Result<Draft, String> {
        let id =
            |text: &str| text.parse::<Id>().map_err(|why| format!("{text:?} is not valid: {why}."));
        let subject = match (set(&self.corrects), set(&self.incident)) {
            (Some(note), _) => Subject::Correction(id(note)?),
            (None, Some("new")) => Subject::New,
            (None, Some(incident)) => Subject::Incident(id(incident)?),
            (None, None) => Subject::Current,
        };
        let unknown = |what: &str, text: &str| format!("There is no {what} {text:?}.");
        let stage = |text| Stage::parse(text).ok_or_else(|| unknown("stage", text));
        let level = |text: &str| match Level::parse(text) {
            Some(Level::Unknown | Level::Checking) | None => Err(unknown("impact", text)),
            Some(level) => Ok(level),
        };
        let service = |text| component(text).ok_or_else(|| unknown("service", text));
        let group = |text: &str| {
            let known = groups.iter().chain([&OTHERS]).find(|it| it.eq_ignore_ascii_case(text));
            known.map(|it| (*it).to_owned()).ok_or_else(|| unknown("group", text))
        };
        let window = match (set(&self.start), set(&self.duration)) {
            (None, None) => None,
            (Some(start), Some(duration)) => {
                let start_ms = instant(start, now_ms)?;
                Some(Window { start_ms, end_ms: start_ms.saturating_add(millis(duration)?) })
            }
            _ => return Err("A maintenance needs both a start and a duration.".to_owned()),
        };
        Ok(Draft {
            id: new_id(),
            console: console.to_owned(),
            author: author.to_owned(),
            subject,
            text: self.text.clone(),
            title: set(&self.title).map(str::to_owned),
            stage: set(&self.stage).map(stage).transpose()?,
            level: set(&self.impact).map(level).transpose()?,
            scope: Scope {
                services: self
                    .services
                    .split(',')
                    .filter_map(set)
                    .map(service)
                    .collect::<Result<_, _>>()?,
                groups: self.groups.lines().filter_map(set).map(group).collect::<Result<_, _>>()?,
            },
            next_update_in_ms: set(&self.next_update).map(millis).transpose()?,
            began_ms: set(&self.since).map(|it| began(it, now_ms)).transpose()?,
            window,
        })
    }

    /// The note that it would become. Nothing is stored.
    pub fn preview(&self, visit: &Visit) -> Result<Note, Refusal> {
        let console = &*visit.console;
        let page = &console.status_page;
        if page.published.is_none() && console.settings.peers.is_empty() {
            return Err(Refusal::new(StatusCode::CONFLICT, "no-status-page", REJECTED)
                .why("This console publishes no status page, and has no peers that could.")
                .next("Use a console service that has `[status_page]` in its configuration."));
        }
        let invalid = |why: String| Refusal::invalid(REJECTED).why(why);
        let groups: Vec<_> = console.settings.groups.names().collect();
        let now_ms = now_ms();
        let draft =
            self.draft(&console.name, &visit.person.name, &groups, now_ms).map_err(invalid)?;
        let note = draft.compose(&page.book.edition().shown, &page.periods(), now_ms);
        let note = note.map_err(|rejection| invalid(rejection.to_string()))?;
        let text = format!("{}\n{}", self.title, note.text);
        let found = private_words(&text, &internal_names(console), &console.settings.public_words);
        if !found.is_empty() && !self.allow_names {
            return Err(Refusal::new(StatusCode::CONFLICT, NAMES_INTERNALS, REJECTED)
                .why(format!("It contains an address or an internal name: {}.", found.join(", ")))
                .next("Reword it. To publish it as it is, use `--allow-names` or the form's checkbox. The console's setting `public_words` lists what is always allowed."));
        }
        Ok(note)
    }

    /// Stores the note, and waits a while for it to become public.
    pub async fn publish(&self, visit: &Visit) -> Result<Receipt, Refusal> {
        let request = self.clone();
        let author = visit.clone();
        let stored = spawn_blocking(move || request.store(&author)).await;
        let note = stored.map_err(Refusal::internal)??;
        let console = &*visit.console;
        let page = &console.status_page;
        page.changed.notify_one();
        let is_public = page.becomes_public(page.book.edition().arrival, CONFIRMED_WITHIN).await;
        let mut warnings = page.troubles();
        let is_failing = |it: &DatabaseReport| it.state().is_failing();
        if note.stage == Stage::Resolved && console.probes.report().databases.iter().any(is_failing)
        {
            warnings.push(
                "Probes are still failing, so the page does not show the service as working."
                    .into(),
            );
        }
        Ok(Receipt { note, is_public, warnings })
    }

    fn store(self, visit: &Visit) -> Result<Note, Refusal> {
        let page = &visit.console.status_page;
        // It also makes the notes of this console follow each other.
        let mut recent = lock(&page.recent);
        recent.retain(|(at, ..)| at.elapsed() < REPEATED_WITHIN);
        let edition = page.book.edition();
        let is_repeated = |(_, request, note): &&(Instant, Request, Note)| {
            *request == self
                && note.author.as_ref() == Some(&visit.person.name)
                && is_last(note, &edition)
        };
        if let Some((.., note)) = recent.iter().find(is_repeated) {
            return Ok(note.clone());
        }
        let note = self.preview(visit)?;
        page.book.store(vec![note.clone()]).map_err(|error| {
            tracing::warn!(%error, "cannot store a public note");
            Refusal::new(StatusCode::INSUFFICIENT_STORAGE, "note-not-stored", REJECTED)
                .why(format!("This console cannot write to its directory: {error}."))
                .next("Free space on this console, or use another one.")
        })?;
        let name = &visit.person.name;
        tracing::info!(name, note = %note.id, incident = %note.incident, "stored a public note");
        recent.truncate(15);
        recent.push_front((Instant::now(), self, note.clone()));
        Ok(note)
    }
}

/// Whether no person has written to its incident since.
fn is_last(note: &Note, edition: &Edition) -> bool {
    let incident = edition.shown.iter().find(|it| it.has_id(note.incident));
    let last = incident.and_then(|it| it.notes.iter().rfind(|it| !it.is_automatic()));
    last.is_some_and(|last| last.id == note.id)
}

fn set(field: &str) -> Option<&str> {
    Some(field.trim()).filter(|it| !it.is_empty())
}

fn millis(text: &str) -> Result<u64, String> {
    let Span(duration) = text.parse::<Span>().map_err(|error| error.to_string())?;
    Ok(duration.as_millis().try_into().unwrap_or(u64::MAX))
}

fn began(text: &str, now_ms: u64) -> Result<u64, String> {
    millis(text).map(|age| now_ms.saturating_sub(age)).or_else(|_| instant(text, now_ms))
}

/// A time without an offset or a zone is in UTC. One that daylight saving makes ambiguous is rejected.
fn instant(text: &str, now_ms: u64) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(now_ms);
    }
    let in_zone = || {
        let parser = jiff::fmt::temporal::DateTimeParser::new();
        let zoned: ZonedDateTime = parser
            .disambiguation(jiff::tz::Disambiguation::Reject)
            .parse_zoned_datetime(text)
            .ok()?;
        Some(zoned.timestamp())
    };
    let in_utc = || jiff::tz::Offset::UTC.to_timestamp(text.parse().ok()?).ok();
    let time =
        if text.contains('[') { in_zone() } else { text.parse::<Timestamp>().ok().or_else(in_utc) };
    time.and_then(|it| it.as_millisecond().try_into().ok()).ok_or_else(|| {
        format!(
            "The start {text:?} is not one moment. Write `now`, a time in UTC such as `2026-12-24 22:00`, \
             or one with an offset such as `2026-12-24T23:00+01:00`."
        )
    })
}

/// The names of nodes, sites, databases, gateways and consoles, and their hosts, as this console last knew them.
fn internal_names(console: &Console) -> Vec<String> {
    let settings = &console.settings;
    let host =
        |address: &str| address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
    let mut names = vec![console.name.clone()];
    names.extend(settings.urls().chain(&settings.peers).map(|it| it.host.clone()));
    names.extend(settings.nodes.iter().map(|it| host(&it.to_string())));
    for gateway in &settings.gateways {
        names.extend([gateway.name.clone()].into_iter().chain(gateway.site.clone()));
    }
    if let Some(status) = console.watch.current().best() {
        for node in &status.nodes {
            names.extend(node.node.iter().flat_map(|it| [it.name.clone(), it.site.clone()]));
            names.extend([host(&node.api_address), host(&node.peer_address)]);
        }
        names.extend(status.databases.iter().map(|it| it.name.clone()));
    }
    // The page itself shows the names of groups.
    names.retain(|name| !settings.groups.names().any(|group| group.eq_ignore_ascii_case(name)));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_one_moment_or_is_rejected() {
        let midnight = 1_798_070_400_000;
        for text in ["2026-12-24", "2026-12-24T00:00", "2026-12-24 01:00+01:00", "NOW"] {
            assert_eq!(instant(text, midnight), Ok(midnight), "{text}");
        }
        for text in [
            "2026-10-25T02:30[Europe/Berlin]",
            "2026-03-29T02:30[Europe/Berlin]",
            "2h",
            "1960-01-01",
        ] {
            assert!(instant(text, midnight).is_err(), "{text}");
        }
    }
}
