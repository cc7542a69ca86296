//! The page Timeline with its notes, and the overview's list of recent events.

use std::sync::atomic::Ordering;

use askama::Template;
use axum::http::StatusCode;
use serde::Deserialize;
use units::show::span;
use uuid::Uuid;

use crate::console::Visit;
use crate::layout::{Frame, Icon, fragments};
use crate::lock;
use crate::state::calendar::{self, DAY};
use crate::state::history::History;
use crate::state::history::entry::{Entry, Filter, Key, Kind, Tone};
use crate::state::history::notes::{self, Note};
use crate::web::{Markup, Outcome, Refusal, Reply, UserText, link_with, printable};

/// The entries of a page, and of the overview's card.
const PAGE: usize = 50;
const RECENT: usize = 6;
/// The characters of an entry in the overview's card.
const BRIEF: usize = 140;
/// The characters of a search.
const WORDS_MAX: usize = 200;
/// An audit log that has not been read for this long is reported.
const STALE_MS: u64 = 10_000;

/// An option of the filter.
struct Choice {
    name: &'static str,
    label: &'static str,
    kinds: &'static [Kind],
}

const CHOICES: [Choice; 7] = {
    use Kind::{Change, Mailbox, Note, Routine, Takeover, Verdict};
    [
        Choice {
            name: "",
            label: "All but routine steps",
            kinds: &[Takeover, Change, Mailbox, Verdict, Note],
        },
        Choice { name: "failovers", label: "Failovers and switchovers", kinds: &[Takeover] },
        Choice { name: "changes", label: "Changes to the DAG", kinds: &[Takeover, Change] },
        Choice { name: "mailboxes", label: "Access to mailboxes", kinds: &[Mailbox] },
        Choice { name: "verdicts", label: "Verdicts", kinds: &[Verdict] },
        Choice { name: "notes", label: "Notes", kinds: &[Note] },
        Choice {
            name: "all",
            label: "Everything",
            kinds: &[Takeover, Change, Mailbox, Verdict, Note, Routine],
        },
    ]
};

/// An entry as `templates/history/line.html` shows it.
struct Line {
    key: Key,
    datetime: String,
    time: String,
    icon: Icon,
    is_note: bool,
    who: Option<UserText>,
    what: String,
    /// The console wrote the text, so its commands are shown as code.
    is_verdict: bool,
    outcome: &'static str,
    origin: Option<UserText>,
    reason: Option<UserText>,
}

impl Line {
    fn new((key, entry): &(Key, Entry)) -> Self {
        let (time, is_note) = (key.time_ms / 1_000, entry.kind == Kind::Note);
        let text = |text: &str| (!text.is_empty()).then(|| UserText::new(text));
        Self {
            key: *key,
            datetime: calendar::format(time, "%Y-%m-%dT%H:%M:%SZ"),
            time: calendar::format(time, "%H:%M:%S"),
            icon: match entry.tone {
                Tone::Good => Icon::OK,
                Tone::Plain if is_note => Icon::INFO,
                Tone::Plain | Tone::Soft => Icon::CLOCK,
                Tone::Warn => Icon::WARN,
                Tone::Bad => Icon::STOP,
            },
            is_note,
            who: text(entry.who()),
            what: entry.what().to_owned(),
            is_verdict: entry.kind == Kind::Verdict,
            outcome: entry.outcome,
            origin: text(entry.origin()),
            reason: text(entry.reason()),
        }
    }
}

fn search(history: &History, filter: &Filter, count: usize) -> Vec<(Key, Entry)> {
    let events = lock(&history.archive).search(filter, count);
    filter.search(&[&events, lock(&history.notes).entries()], count)
}

#[derive(Template)]
#[template(path = "history/recent.html")]
struct Recent {
    lines: Vec<Line>,
    is_dated: bool,
}

/// The overview's card.
pub(super) fn card(history: &History, now: u64) -> askama::Result<Markup> {
    let kinds = &[Kind::Takeover, Kind::Change, Kind::Verdict, Kind::Note];
    let found = search(history, &Filter { kinds, words: Vec::new(), before: None }, RECENT);
    let brief = |found: &(Key, Entry)| {
        let (time, what) = (found.0.time_ms / 1_000, found.1.what());
        let cut = what.char_indices().nth(BRIEF).map(|(at, _)| format!("{}…", &what[..at]));
        let what = cut.unwrap_or_else(|| what.to_owned());
        Line {
            time: calendar::moment(time, now),
            what,
            origin: None,
            reason: None,
            ..Line::new(found)
        }
    };
    let is_dated = found.iter().any(|(key, _)| key.time_ms / 1_000 / DAY != now / DAY);
    Markup::of(&Recent { lines: found.iter().map(brief).collect(), is_dated })
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Query {
    show: String,
    q: String,
    until: String,
    before: String,
}

impl Query {
    fn filter(&self) -> Result<Filter, Refusal> {
        let choice = CHOICES.iter().find(|it| it.name == self.show).ok_or_else(|| {
            Refusal::invalid("The timeline has no such filter.").next("Choose one under Show.")
        })?;
        if self.q.chars().count() > WORDS_MAX {
            let refusal = Refusal::invalid("The search is too long.");
            return Err(refusal.next(format!("Use at most {WORDS_MAX} characters.")));
        }
        let before = match (self.before.as_str(), self.until.trim()) {
            ("", "") => None,
            ("", date) => {
                let start = calendar::start_of(date).ok_or_else(|| {
                    Refusal::invalid("That is not a date.")
                        .next("Write it as YYYY-MM-DD, from 1970 on.")
                })?;
                Some(Key::at((start + DAY) * 1_000))
            }
            (key, _) => Some(key.parse().map_err(|()| {
                Refusal::invalid("The link to this page is incomplete.")
                    .next("Open the timeline again.")
            })?),
        };
        let words = self.q.split_whitespace().map(str::to_lowercase).collect();
        Ok(Filter { kinds: choice.kinds, words, before })
    }
}

struct Day {
    name: String,
    lines: Vec<Line>,
}

#[derive(Template)]
#[template(path = "history/timeline.html")]
struct Page {
    frame: Frame,
    choices: &'static [Choice],
    show: String,
    words: String,
    until: String,
    is_filtered: bool,
    troubles: Vec<UserText>,
    days: Vec<Day>,
    newest: Option<String>,
    older: Option<String>,
    /// None for those who may not write notes.
    note_id: Option<Uuid>,
    is_personal: bool,
    damage: Vec<String>,
}

/// Why the timeline may lack something.
fn troubles(history: &History) -> Vec<UserText> {
    let mut troubles = history.write_troubles();
    let followed_ms = history.followed_ms.load(Ordering::Relaxed);
    match calendar::now_ms().saturating_sub(followed_ms) {
        _ if followed_ms == 0 => {
            troubles.push("No node has sent its events since this console started, so recent ones may be missing.".into());
        }
        age @ STALE_MS.. => troubles.push(format!(
            "No node has sent its events for {}, so recent ones may be missing.",
            span(age)
        )),
        _ => {}
    }
    for (peer, why) in &lock(&history.troubles).peers {
        troubles.push(format!("Recent notes from {peer} may be missing: {why}."));
    }
    troubles.iter().map(UserText::new).collect()
}

/// The API method whose roles may write notes.
pub const NOTES_OBEY: &str = "MoveDatabase";

/// `GET /timeline`
pub async fn page(visit: Visit) -> Outcome {
    let query = visit.query::<Query>()?;
    let filter = query.filter()?;
    let page = |frame, _: &_| Ok(compose(&visit, &query, &filter, frame));
    fragments::serve(&visit, |_| "Timeline".into(), page).await
}

fn compose(visit: &Visit, query: &Query, filter: &Filter, frame: Frame) -> Page {
    let history = &visit.console.history;
    let mut found = search(history, filter, PAGE + 1);
    let link = |until: &str, before: &str| {
        let (show, words) = (query.show.as_str(), query.q.as_str());
        link_with(
            "/timeline",
            &[("show", show), ("q", words), ("until", until), ("before", before)],
        )
    };
    let older = (found.len() > PAGE).then(|| link(&query.until, &found[PAGE - 1].0.to_string()));
    found.truncate(PAGE);
    let day = |found: &(Key, Entry)| found.0.time_ms / 1_000 / DAY;
    let days = found.chunk_by(|a, b| day(a) == day(b)).map(|entries| Day {
        name: calendar::format(day(&entries[0]) * DAY, "%A, %-d %B %Y"),
        lines: entries.iter().map(Line::new).collect(),
    });
    Page {
        frame,
        choices: &CHOICES,
        show: query.show.clone(),
        words: printable(&query.q),
        until: printable(query.until.trim()),
        is_filtered: !query.show.is_empty() || !filter.words.is_empty() || filter.before.is_some(),
        troubles: troubles(history),
        days: days.collect(),
        newest: filter.before.map(|_| link("", "")),
        older,
        note_id: visit.person.may(NOTES_OBEY).then(Uuid::new_v4),
        is_personal: visit.console.is_personal(),
        damage: history.damage.clone(),
    }
}

#[derive(Debug, Deserialize)]
struct NoteForm {
    id: String,
    text: String,
}

/// `POST /timeline/notes`
pub async fn add_note(visit: Visit) -> Outcome {
    let (form, console) = (visit.form::<NoteForm>()?, &visit.console);
    let back = "Go back to the form, which still has your text.";
    let not_added = "The note was not added.";
    let note = Note {
        id: form.id,
        time_ms: calendar::now_ms(),
        who: visit.person.name.clone(),
        console: if console.is_personal() { String::new() } else { console.name.clone() },
        text: notes::text(&form.text)
            .map_err(|why| Refusal::invalid(not_added).why(why).next(back))?,
    };
    if !note.is_valid() {
        return Err(Refusal::invalid(not_added)
            .why("The form is not valid.")
            .next("Reload the timeline."));
    }
    let stored = console.history.blocking(|history| history.annotate(vec![note], calendar::now()));
    stored.await.flatten().map_err(|error| {
        tracing::warn!(%error, "cannot store a note");
        Refusal::new(StatusCode::INSUFFICIENT_STORAGE, "note-not-stored", not_added)
            .why(format!("This console cannot write to its directory: {error}."))
            .next(format!("{back} Add it at another console, or free space on this one."))
    })?;
    Ok(Reply::redirect("/timeline"))
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::DagEvent;

    use super::*;
    use crate::state::history::events::Event;
    use crate::state::history::events::tests::event;

    #[test]
    fn the_card_shows_who_did_what_as_text_without_routine_steps() {
        let history = History::default();
        let events = [
            event(1, "election", "failover", "DB1 from a1 to a2"),
            DagEvent { accepted: false, ..event(2, "<i>ann", "drain", "a1") },
            event(3, "node 1", "begin step", "operation 4 step 1"),
        ];
        history.archive(events.iter().map(|it| Event::recorded(it, "1.aa")).collect(), 9);
        let shown = card(&history, 9).unwrap().to_string();
        let drain = shown.find("<bdi>&#60;i&#62;ann</bdi></b>: <bdi>drain a1</bdi>").expect(&shown);
        assert!(drain < shown.find("Failover of DB1 from a1 to a2").expect(&shown));
        assert!(shown.contains("(rejected)") && !shown.contains("step"), "{shown}");
    }

    #[test]
    fn a_filter_is_understood_or_rejected() {
        let filter =
            |query: &str| serde_urlencoded::from_str::<Query>(query).unwrap().filter().ok();
        let day = filter("show=notes&q=+Ann++DB1&until=+1970-01-02").unwrap();
        assert_eq!(
            (day.words, day.before),
            (vec!["ann".into(), "db1".into()], Some(Key::at(2 * DAY * 1_000)))
        );
        let long = format!("q={}", "x".repeat(201));
        for wrong in [
            "show=x",
            "until=01/02/2026",
            "until=2026-02-30",
            "until=1969-12-30",
            "before=1-2",
            &long,
        ] {
            assert_eq!(filter(wrong), None, "{wrong}");
        }
    }
}
