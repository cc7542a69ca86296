//! The public pages: the status, the history, and one page for each incident.

use askama::Template;
use service_health::availability::Availability;
use service_health::incident::{Incident, Level, Note};
use service_health::probe::Component;

use super::days::{DAYS, start_of};
use super::publisher::Publication;
use super::standing::Part;
use super::words::{self, Badge};

pub const ASSETS: [(&str, &str); 3] = [
    ("status.css", include_str!("../../assets/status.css")),
    ("status.js", include_str!("../../assets/status.js")),
    ("icon.svg", include_str!("../../assets/status.svg")),
];
/// Where in `index.html` a server may insert the form "Is my account affected?".
pub const LOOKUP_SLOT: &str = "<!--lookup-->";

/// The first page has at most this many incidents in each of its lists, and this much of their notes' text.
const LISTED_MAX: usize = 5;
const TEXT_BYTES_MAX: usize = 12_000;

/// What `status/base.html` shows around a public page.
#[derive(Debug, Clone)]
pub struct Shell {
    pub name: String,
    pub title: String,
    /// Leads from the page to the top of the directory, such as `../`.
    pub root: String,
    /// When a page about the present was written. The script then keeps it current, or marks it as stale.
    pub updated_ms: Option<u64>,
}

impl Shell {
    pub fn new(name: &str, title: &str, root: &str, updated_ms: Option<u64>) -> Self {
        Self { name: name.into(), title: title.into(), root: root.into(), updated_ms }
    }

    pub fn updated(&self) -> String {
        self.updated_ms.map(words::full_moment).unwrap_or_default()
    }
}

/// The overall state, an incident or a maintenance.
struct Card {
    badge: Badge,
    title: String,
    sentences: Vec<&'static str>,
    offers_emergency_access: bool,
    facts: Vec<(&'static str, String)>,
    /// The admission that an update is late.
    apology: Option<&'static str>,
    notes: Vec<Line>,
    /// The incident's own page, if the card leaves notes out.
    more: Option<String>,
}

struct Line {
    id: String,
    label: &'static str,
    time: String,
    text: String,
    is_soft: bool,
}

/// An incident in a list.
struct Row {
    date: String,
    path: String,
    title: String,
    outcome: String,
}

struct Section<'a> {
    name: Option<&'a str>,
    strips: Vec<Strip>,
}

/// One part with its 90 days.
struct Strip {
    name: &'static str,
    badge: Badge,
    /// The class and the outline of all uneventful days of a kind.
    paths: Vec<(&'static str, String)>,
    bars: Vec<Bar>,
    summary: String,
    percentage: Option<String>,
    unmeasured: String,
}

/// A day with an interruption.
struct Bar {
    class: &'static str,
    outline: String,
    title: String,
}

#[derive(Template)]
#[template(path = "status/index.html")]
struct Index<'a> {
    shell: Shell,
    cards: Vec<Card>,
    emergency_url: Option<&'a str>,
    /// Incidents and maintenances that have not ended, and have no card.
    more: Vec<Row>,
    sections: Vec<Section<'a>>,
    earlier: Vec<Row>,
}

#[derive(Template)]
#[template(path = "status/incident.html")]
struct Single<'a> {
    shell: Shell,
    cards: Vec<Card>,
    emergency_url: Option<&'a str>,
}

#[derive(Template)]
#[template(path = "status/history.html")]
struct History {
    shell: Shell,
    months: Vec<(String, Vec<Row>)>,
}

pub fn index(publication: &Publication) -> askama::Result<String> {
    let Publication { settings, standing, now_ms, .. } = *publication;
    let (ended, mut current): (Vec<&Incident>, Vec<&Incident>) =
        publication.incidents.iter().partition(|it| it.ended_ms(now_ms).is_some());
    // Incidents come first, the newest on top. Maintenances follow in the order of their start.
    current.sort_by_key(|it| it.window().map(|window| window.start_ms));
    let mut cards = Vec::new();
    if current.first().is_none_or(|it| !it.is_open()) {
        cards.push(overall(publication));
    }
    let mut room = TEXT_BYTES_MAX;
    let mut more = Vec::new();
    for incident in current {
        if cards.len() < LISTED_MAX && room > 0 {
            cards.push(card(publication, incident, cards.is_empty(), &mut room));
        } else if more.len() < LISTED_MAX {
            more.push(row(incident, now_ms));
        }
    }
    let sections = standing.parts.chunk_by(|a, b| a.audience == b.audience).map(|parts| Section {
        name: parts[0].audience.name(),
        strips: parts.iter().map(|part| strip(publication, part)).collect(),
    });
    let index = Index {
        shell: Shell::new(&settings.name, cards[0].badge.text, "", Some(now_ms)),
        cards,
        emergency_url: settings.emergency_url.as_deref(),
        more,
        sections: sections.collect(),
        earlier: ended.iter().take(LISTED_MAX).map(|it| row(it, now_ms)).collect(),
    };
    index.render()
}

pub fn incident(publication: &Publication, incident: &Incident) -> askama::Result<String> {
    let Publication { settings, now_ms, .. } = *publication;
    let updated_ms = incident.ended_ms(now_ms).is_none().then_some(now_ms);
    let mut room = usize::MAX;
    let single = Single {
        shell: Shell::new(&settings.name, &incident.title, "../", updated_ms),
        cards: vec![card(publication, incident, true, &mut room)],
        emergency_url: settings.emergency_url.as_deref(),
    };
    single.render()
}

pub fn history(publication: &Publication) -> askama::Result<String> {
    let mut months: Vec<(String, Vec<Row>)> = Vec::new();
    for incident in &publication.incidents {
        let month = words::date(incident.began_ms, "%B %Y");
        let row = row(incident, publication.now_ms);
        match months.last_mut() {
            Some((last, rows)) if *last == month => rows.push(row),
            _ => months.push((month, vec![row])),
        }
    }
    let shell = Shell::new(&publication.settings.name, "History", "", Some(publication.now_ms));
    History { shell, months }.render()
}

fn row(incident: &Incident, now_ms: u64) -> Row {
    let is_this_year = words::date(incident.began_ms, "%Y") == words::date(now_ms, "%Y");
    Row {
        date: words::date(incident.began_ms, if is_this_year { "%-d %b" } else { "%-d %b %Y" }),
        path: format!("incidents/{}.html", incident.id),
        title: incident.title.clone(),
        outcome: words::outcome(incident, now_ms),
    }
}

impl Card {
    fn new(badge: Badge, title: &str) -> Self {
        Self {
            badge,
            title: title.into(),
            sentences: Vec::new(),
            offers_emergency_access: false,
            facts: Vec::new(),
            apology: None,
            notes: Vec::new(),
            more: None,
        }
    }

    /// Says what the present state means for the reader.
    fn advise(&mut self, publication: &Publication) {
        let standing = publication.standing;
        if standing.level(Component::Receiving) >= Level::PartialOutage {
            self.sentences.push(
                "Mail to an affected mailbox waits at the sender’s server, which keeps trying. It \
                 should arrive once service is back.",
            );
        }
        if standing.level(Component::Reading) >= Level::PartialOutage {
            self.sentences
                .push("If your mail program reports an error, do not change its settings.");
        }
        if standing.level(Component::Sending) >= Level::PartialOutage {
            self.sentences
                .push("Mail that you cannot send stays in your mail program. Send it again later.");
        }
        if !standing.is_measured {
            self.sentences.push(
                "Our measurements are missing or incomplete, so this page may not show whether your \
                 mail works.",
            );
        } else if standing.overall() == Level::Working {
            self.sentences.push("Our test messages are being delivered and read.");
        }
        self.offers_emergency_access = standing.has_emergency_access
            && standing.level(Component::Reading) >= Level::PartialOutage;
    }
}

/// The first card while no incident is open.
fn overall(publication: &Publication) -> Card {
    let level = publication.standing.overall();
    let title = match level {
        Level::Working => "Mail is working",
        Level::Unknown => "The current status is unknown",
        Level::Checking => "We are checking a possible problem",
        _ => "Planned maintenance is in progress",
    };
    let mut card = Card::new(words::badge(level), title);
    if level == Level::Checking {
        card.sentences.push("Some of our test messages have just failed.");
    }
    card.advise(publication);
    card
}

/// Notes are added while there is `room`. The first card of a page also speaks for the whole service.
fn card(publication: &Publication, incident: &Incident, is_first: bool, room: &mut usize) -> Card {
    let Publication { settings, standing, now_ms, .. } = *publication;
    let ended_ms = incident.ended_ms(now_ms);
    let level = if is_first { standing.overall() } else { incident.claim(|_| true, now_ms) };
    let has_recovered = standing.has_recovered(incident);
    let planned = words::badge(Level::Maintenance);
    let badge = match (incident.is_maintenance(), ended_ms) {
        (true, Some(end)) if end < incident.began_ms => Badge { text: "Cancelled", ..planned },
        (true, Some(_)) => Badge { text: "Completed", ..words::badge(Level::Working) },
        (true, None) if incident.is_in_progress(now_ms) => Badge { text: "In progress", ..planned },
        (true, None) => Badge { text: "Planned maintenance", ..planned },
        (false, Some(_)) => Badge { text: "Resolved", ..words::badge(Level::Working) },
        (false, None) if has_recovered => {
            Badge { text: "Monitoring", ..words::badge(Level::Working) }
        }
        (false, None) if level >= Level::Degraded => words::badge(level),
        (false, None) => {
            Badge { text: words::stage(incident.latest().stage), ..words::badge(Level::Degraded) }
        }
    };
    let mut card = Card::new(badge, &incident.title);
    if has_recovered {
        card.facts.push(("Incident", std::mem::take(&mut card.title)));
        card.title = "Service is back, and we are watching it".to_owned();
    }
    // The page of an incident that has ended is not written again, so it does not refer to today.
    let moment = |time_ms| match ended_ms {
        Some(_) => words::full_moment(time_ms),
        None => words::moment(time_ms, now_ms),
    };
    if let Some(window) = incident.window() {
        card.facts.push(("From", words::full_moment(window.start_ms)));
        card.facts.push(("Until", words::full_moment(window.end_ms)));
    } else {
        card.facts.push(("Began", moment(incident.began_ms)));
        card.facts.extend(ended_ms.map(|end| ("Resolved", moment(end))));
    }
    let mut groups: Vec<_> = incident.latest().scope.groups.iter().map(String::as_str).collect();
    groups.retain(|name| standing.parts.iter().any(|it| it.audience.name() == Some(name)));
    let mut affected = (!groups.is_empty()).then(|| groups.join(", "));
    if incident.is_open() && is_first {
        card.advise(publication);
        affected = standing.affected.clone().or(affected);
    }
    card.facts.extend(affected.map(|it| ("Affected", it)));
    let promise = incident.promise_ms().map(moment);
    if incident.is_overdue(&settings.periods(), now_ms) {
        card.apology = Some(match promise {
            Some(_) => "The update that we promised is late. We are sorry to keep you waiting.",
            None => "We have not posted any details yet. We are sorry to keep you waiting.",
        });
        card.facts.extend(promise.map(|it| ("Update was due", it)));
    } else {
        card.facts.extend(promise.map(|it| ("Next update by", it)));
    }
    let context_ms = if ended_ms.is_some() { incident.began_ms } else { now_ms };
    for note in incident.notes.iter().rev() {
        if *room == 0 {
            card.more = Some(row(incident, now_ms).path);
            break;
        }
        // Even a short note takes room.
        *room = room.saturating_sub(note.text.len().max(TEXT_BYTES_MAX / 12));
        card.notes.push(line(incident, note, context_ms));
    }
    card
}

fn line(incident: &Incident, note: &Note, context_ms: u64) -> Line {
    Line {
        id: note.id.to_string(),
        label: words::label(note),
        time: words::moment(note.time_ms, context_ms),
        text: words::text(incident, note),
        is_soft: note.is_automatic() || incident.correction_of(note).is_some(),
    }
}

fn strip(publication: &Publication, part: &Part) -> Strip {
    let mut paths = ["g", "p", "u"].map(|class| (class, String::new(), 0));
    let mut bars = Vec::new();
    let mut total = Availability::default();
    for (index, day) in (0..).zip(publication.days.of(part)) {
        total += *day;
        let outline = |height: u64| format!("M{} {}h6v{height}h-6z", index * 8, 28 - height);
        let is_failing_now = index == DAYS - 1 && part.level >= Level::PartialOutage;
        let ratio = day.ratio().unwrap_or(1.0);
        if ratio < 0.9999 || is_failing_now {
            let (class, height) =
                if ratio < 0.99 || is_failing_now { ("b", 28) } else { ("w", 19) };
            let date = words::date(start_of(index, publication.now_ms / 1_000) * 1_000, "%-d %B");
            let figure = words::percentage(day)
                .map(|it| format!("{it} available; {}", words::unmeasured(day)));
            let title = format!("{date}: {}", figure.as_deref().unwrap_or("outage"));
            bars.push(Bar { class, outline: outline(height), title });
            continue;
        }
        let (kind, height) = match day.coverage() {
            0.99.. => (0, 10),
            _ if day.good > 0 => (1, 10),
            _ => (2, 4),
        };
        paths[kind].1 += &outline(height);
        paths[kind].2 += 1;
    }
    let [good, partly, unmeasured] = [0, 1, 2].map(|kind| paths[kind].2);
    let latest = bars.last().map(|it| format!(" The latest was {}.", it.title));
    let summary = format!(
        "Of the last {DAYS} days, {good} had no trouble, {partly} were partly measured, {unmeasured} \
         were not measured, and {} had interruptions.{}",
        bars.len(),
        latest.unwrap_or_default()
    );
    let paths = paths.into_iter().filter(|(.., days)| *days > 0);
    Strip {
        name: words::component(part.component),
        badge: words::badge(part.level),
        paths: paths.map(|(class, outline, _)| (class, outline)).collect(),
        bars,
        summary,
        percentage: words::percentage(&total),
        unmeasured: words::unmeasured(&total),
    }
}
