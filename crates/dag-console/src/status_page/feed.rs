//! The Atom feed (RFC 4287), with one entry for each note.

use askama::Template;

use super::publisher::Publication;
use super::words;

const ENTRIES_MAX: usize = 100;

#[derive(Template)]
#[template(path = "status/feed.xml")]
struct Feed<'a> {
    name: &'a str,
    url: &'a str,
    updated: String,
    entries: Vec<Entry>,
}

struct Entry {
    url: String,
    title: String,
    published: String,
    updated: String,
    text: String,
}

pub fn render(publication: &Publication) -> askama::Result<String> {
    let incidents = publication.incidents.iter();
    let mut notes: Vec<_> =
        incidents.flat_map(|it| it.notes.iter().map(move |note| (it, note))).collect();
    notes.sort_by_key(|(_, note)| std::cmp::Reverse((note.time_ms, note.id)));
    let updated_ms = notes.first().map_or(publication.now_ms, |(_, note)| note.time_ms);
    let entries = notes.into_iter().take(ENTRIES_MAX).map(|(incident, note)| {
        let mut text = words::text(incident, note);
        if let Some(window) = note.window {
            let [start, end] = [window.start_ms, window.end_ms].map(words::full_moment);
            text += &format!("\n\nPlanned from {start} to {end}.");
        }
        if let Some(promise) = note.next_update_ms {
            text += &format!("\n\nNext update by {}.", words::moment(promise, note.time_ms));
        }
        Entry {
            url: format!("{}#note-{}", publication.url_of(incident), note.id),
            title: format!("{}: {}", words::label(note), incident.title),
            published: words::timestamp(note.time_ms),
            updated: words::timestamp(incident.correction_of(note).unwrap_or(note).time_ms),
            text,
        }
    });
    let feed = Feed {
        name: &publication.settings.name,
        url: &publication.settings.url,
        updated: words::timestamp(updated_ms),
        entries: entries.collect(),
    };
    feed.render()
}
