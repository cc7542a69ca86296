//! The console's page Notices: what the public is told, and the form for a note.

use askama::Template;
use serde::Deserialize;
use service_health::incident::{Incident, Note, Stage};

use super::request::NAMES_INTERNALS;
use super::{NOTES_OBEY, words};
use crate::console::Visit;
use crate::layout::{Frame, Icon, Mark};
use crate::state::status_page::Request;
use crate::watch::now_ms;
use crate::web::{Markup, Outcome, Refusal, Reply, UserText, link_with, printable};
use crate::words::prose;

/// The incidents that have ended and are listed.
const ENDED_MAX: usize = 20;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Query {
    /// The form is for this incident, for a `new` one, or for a new `maintenance`.
    incident: String,
    corrects: String,
    /// The note that was just stored.
    stored: String,
}

#[derive(Template)]
#[template(path = "notices.html")]
struct Page {
    frame: Frame,
    public_url: Option<String>,
    /// Whether this console can get a note to the public at all.
    has_outlet: bool,
    /// Set after a note was stored: whether it is public.
    is_public: Option<bool>,
    troubles: Vec<UserText>,
    incidents: Vec<Listed>,
    form: Option<Form>,
    usual_promise: String,
}

struct Listed {
    id: String,
    title: UserText,
    mark: Mark,
    due: Option<Mark>,
    link: String,
    notes: Vec<Line>,
}

struct Line {
    heading: String,
    author: UserText,
    lines: Vec<UserText>,
    /// Unset once it has been corrected.
    link: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Incident,
    Maintenance,
    Correction,
}

struct Form {
    kind: Kind,
    heading: &'static str,
    /// The title of the incident that it is about, unless that is new.
    about: Option<UserText>,
    typed: Request,
    selects: Vec<Select>,
    problems: Vec<Markup>,
    offers_names: bool,
}

struct Select {
    name: &'static str,
    label: &'static str,
    /// The value, the label, and whether it is selected.
    options: Vec<(String, String, bool)>,
}

pub async fn page(visit: Visit) -> Outcome {
    let query: Query = visit.query()?;
    let page = &visit.console.status_page;
    let edition = page.book.edition();
    let notes = || edition.shown.iter().flat_map(|it| &it.notes);
    let mut typed =
        Request { incident: query.incident, corrects: query.corrects, ..Request::default() };
    if let Some(note) = notes().find(|it| it.id.to_string() == typed.corrects) {
        typed.text.clone_from(&note.text);
    } else if typed.incident.is_empty() {
        let open = edition.shown.iter().rfind(|it| it.is_open());
        typed.incident = open.map_or("new".to_owned(), |it| it.id.to_string());
    }
    let is_stored = notes().any(|it| it.id.to_string() == query.stored);
    let is_public = is_stored.then(|| *page.public.borrow() >= edition.arrival);
    render(&visit, typed, None, is_public)
}

/// A refused note comes back in its form.
pub async fn submit(visit: Visit) -> Outcome {
    let typed: Request = visit.form()?;
    let mut request = typed.clone();
    if request.incident == "maintenance" {
        request.incident = "new".to_owned();
    }
    match request.publish(&visit).await {
        Ok(receipt) => Ok(Reply::redirect(&format!("/notices?stored={}", receipt.note.id))),
        Err(refusal) => {
            visit.console.metrics.refusals.get_or_create(&[("code", refusal.code)]).inc();
            Ok(render(&visit, typed, Some(&refusal), None)?.with_status(refusal.status))
        }
    }
}

fn render(
    visit: &Visit,
    typed: Request,
    refusal: Option<&Refusal>,
    is_public: Option<bool>,
) -> Outcome {
    let console = &*visit.console;
    let page = &console.status_page;
    let edition = page.book.edition();
    let now_ms = now_ms();
    let (ended, current): (Vec<&Incident>, Vec<&Incident>) =
        edition.shown.iter().rev().partition(|it| it.ended_ms(now_ms).is_some());
    let listed = |incident: &Incident| {
        let icon = match incident.ended_ms(now_ms) {
            Some(_) => Icon::OK,
            None if incident.is_open() => Icon::WARN,
            None => Icon::CLOCK,
        };
        let due = incident.due_ms(&page.periods()).map(|due_ms| {
            let due = words::moment(due_ms, now_ms);
            if due_ms < now_ms {
                Icon::STOP.with(format!("A note is overdue since {due}"))
            } else {
                Icon::CLOCK.with(format!("Next note due by {due}"))
            }
        });
        let id = incident.id.to_string();
        Listed {
            title: UserText::new(&incident.title),
            mark: icon.with(words::outcome(incident, now_ms)),
            due,
            link: link_with("/notices", &[("incident", &id)]),
            notes: incident.notes.iter().rev().map(|it| line(incident, it, now_ms)).collect(),
            id,
        }
    };
    let has_outlet = page.published.is_some() || !console.settings.peers.is_empty();
    let may_write = visit.person.may(NOTES_OBEY) && (has_outlet || refusal.is_some());
    let frame = Frame::new(visit, "Notices");
    Reply::html(&Page {
        frame: if refusal.is_some() { frame } else { frame.live() },
        public_url: page.settings().map(|it| it.url.clone()),
        has_outlet,
        usual_promise: format!("{}m", page.periods().next_update_ms.div_ceil(60_000)),
        is_public,
        troubles: page.troubles().iter().map(UserText::new).collect(),
        incidents: current
            .into_iter()
            .chain(ended.into_iter().take(ENDED_MAX))
            .map(listed)
            .collect(),
        form: may_write.then(|| form(visit, &edition.shown, typed, refusal)),
    })
}

fn line(incident: &Incident, note: &Note, now_ms: u64) -> Line {
    let author = note.author.as_deref().unwrap_or("automatic");
    let link = || link_with("/notices", &[("corrects", &note.id.to_string())]);
    Line {
        heading: format!("{} · {}", words::label(note), words::moment(note.time_ms, now_ms)),
        author: UserText::new(format!("{author} at {}", note.console)),
        lines: note.text.lines().map(UserText::new).collect(),
        link: incident.correction_of(note).is_none().then(link),
    }
}

fn form(visit: &Visit, incidents: &[Incident], typed: Request, refusal: Option<&Refusal>) -> Form {
    let is_meant = |it: &&Incident| {
        typed.incident.parse().is_ok_and(|id| it.has_id(id))
            || it.notes.iter().any(|note| note.id.to_string() == typed.corrects)
    };
    let incident = incidents.iter().find(is_meant);
    let (kind, heading) = match incident {
        _ if !typed.corrects.is_empty() => (Kind::Correction, "Correct a note"),
        Some(it) if it.is_maintenance() => (Kind::Maintenance, "Update the maintenance"),
        Some(_) => (Kind::Incident, "Add a note"),
        None if typed.incident == "maintenance" => (Kind::Maintenance, "Announce maintenance"),
        None => (Kind::Incident, "Open an incident"),
    };
    let mut selects = Vec::new();
    let mut select = |name, label, value: &str, usual: &str, others: &[(&str, &str)]| {
        let first = ("", if incident.is_some() { "Unchanged" } else { usual });
        let option =
            |(it, label): &(&str, &str)| ((*it).to_owned(), printable(label), *it == value);
        selects.push(Select {
            name,
            label,
            options: [first].iter().chain(others).map(option).collect(),
        });
    };
    if kind == Kind::Incident {
        let stages = Stage::ALL.iter().filter(|it| **it != Stage::Scheduled);
        let stages: Vec<_> = stages.map(|it| (it.name(), words::stage(*it))).collect();
        select(
            "stage",
            "Stage",
            &typed.stage,
            stages[0].1,
            &stages[usize::from(incident.is_none())..],
        );
        let impacts = [
            ("degraded", "Degraded"),
            ("working", "As measured"),
            ("partial-outage", "Partial outage"),
            ("major-outage", "Outage"),
        ];
        select(
            "impact",
            "Impact",
            &typed.impact,
            "Degraded",
            &impacts[usize::from(incident.is_none())..],
        );
    } else if kind == Kind::Maintenance && incident.is_some() {
        select("stage", "Stage", &typed.stage, "", &[("resolved", "Completed or cancelled")]);
    }
    if kind != Kind::Correction {
        let services = [
            ("receiving,reading,sending", "Receiving, reading and sending"),
            ("receiving", "Receiving mail"),
            ("reading", "Reading mail"),
            ("sending", "Sending mail"),
            ("emergency", "Emergency access"),
        ];
        let others = &services[usize::from(incident.is_none())..];
        select("services", "Services", &typed.services, services[0].1, others);
        let groups: Vec<_> = visit.console.settings.groups.names().map(|it| (it, it)).collect();
        if !groups.is_empty() {
            select("groups", "Group", &typed.groups, "All", &groups);
        }
    }
    let problems =
        refusal.into_iter().flat_map(|it| [&it.what].into_iter().chain(&it.why).chain(&it.next));
    Form {
        kind,
        heading,
        about: incident.map(|it| UserText::new(&it.title)),
        selects,
        problems: problems.map(|it| prose(it)).collect(),
        offers_names: refusal.is_some_and(|it| it.code == NAMES_INTERNALS) || typed.allow_names,
        typed,
    }
}
