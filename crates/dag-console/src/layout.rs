//! What all pages have in common: the frame of `base.html`, states and the files in `assets`.
//!
//! A page is a template with a field `frame: Frame` that extends `base.html` and fills the block `content`. The
//! classes are listed at the top of `assets/console.css`.
//!
//! To keep parts of a page current, call [`Frame::live`] and give each part an `id` and the attribute `data-live`.
//! The script then requests the page each second, and the frame leaves out what never changes. Give rows that can
//! change places an `id` too. A page that is the same for many readers goes through [`fragments::serve`].

pub mod assets;
pub mod errands;
pub mod fragments;

use dag_admin::served::{self, Service};
use dag_admin::verdict::State;

pub use crate::web::mark::{Icon, Mark, Tone};

use crate::console::Visit;
use crate::watch::{Snapshot, now_ms};
use crate::web::{link, printable};
use crate::words;

/// The header of the script's requests. Its value is the [turn](Snapshot::turn) that the page shows.
const LIVE_HEADER: &str = "holdfast-live";

/// The sections: name, path, and the method of the API that a reader needs.
const SECTIONS: [(&str, &str, &str); 10] = [
    ("Overview", "/", "GetStatus"),
    ("Service", "/service", "GetStatus"),
    ("Databases", "/databases", "GetStatus"),
    ("Operations", "/operations", "ListOperations"),
    ("Timeline", "/timeline", "ListEvents"),
    ("Notices", "/notices", "GetStatus"),
    ("Graphs", "/graphs", "GetCounters"),
    ("Mailboxes", "/mailboxes", "ListAccounts"),
    ("Reports", "/reports", "SearchMessageTrace"),
    ("Readiness", "/readiness", "LintDag"),
];

/// What `base.html` shows around a page.
#[derive(Debug, Default)]
pub struct Frame {
    pub title: String,
    /// Only the parts that change are needed.
    pub is_fragment: bool,
    pub reader: Option<Reader>,
    pub source: Option<Source>,
    /// What the script requests.
    pub poll: Option<String>,
    /// Set if such a request is held until something changes.
    pub turn: Option<u64>,
    /// The page's own address.
    address: String,
}

/// Who is signed in.
#[derive(Debug)]
pub struct Reader {
    pub name: String,
    pub roles: String,
    pub tabs: Vec<Tab>,
    pub may_search: bool,
    pub may_sign_out: bool,
}

#[derive(Debug)]
pub struct Tab {
    pub name: &'static str,
    pub path: &'static str,
    pub is_current: bool,
}

/// The line that says where the page's facts come from, and how old they are.
#[derive(Debug)]
pub struct Source {
    /// None on the overview, which shows it in full.
    pub verdict: Option<Mark>,
    pub dag: String,
    pub seen: String,
    pub place: String,
    pub day: String,
    pub clock: String,
    /// Why the page may not show the present: a headline and an explanation.
    pub doubt: Option<(&'static str, String)>,
}

impl Frame {
    /// For somebody who may not have signed in. It tells nothing about the DAG.
    pub fn bare(title: &str) -> Self {
        Self { title: format!("{} · Holdfast", printable(title)), ..Self::default() }
    }

    /// The section in the navigation follows from the path.
    pub fn new(visit: &Visit, title: &str) -> Self {
        Self::showing(visit, title, &visit.console.watch.current())
    }

    /// The same for a page that shows this snapshot.
    pub fn showing(visit: &Visit, title: &str, snapshot: &Snapshot) -> Self {
        let place = match visit.console.is_personal() {
            true => "Personal console".to_owned(),
            false => printable(&visit.console.name),
        };
        let is_fragment = visit.headers.contains_key(LIVE_HEADER);
        let query = if visit.raw_query.is_empty() { "" } else { "?" };
        let mut frame = Self::about(snapshot, title, place, visit.path == "/");
        if let Some((source, why)) = frame.source.as_mut().zip(visit.console.credentials.expired())
        {
            let about_the_dag = source.doubt.take().map(|(what, why)| format!(" {what} {why}"));
            let why = why + &about_the_dag.unwrap_or_default();
            source.doubt = Some(("This console cannot make new connections to nodes.", why));
        }
        Self {
            is_fragment,
            // A fragment is shared by its readers, so it must not name one.
            reader: (!is_fragment).then(|| Reader::of(visit)),
            address: link(&format!("{}{query}{}", visit.path, visit.raw_query)),
            ..frame
        }
    }

    /// The frame without a reader.
    pub fn about(snapshot: &Snapshot, title: &str, place: String, is_overview: bool) -> Self {
        let source = Source::of(snapshot, place, is_overview);
        let title = format!("{} · {} · Holdfast", printable(title), source.dag);
        Self { title, source: Some(source), ..Self::default() }
    }

    /// The page's own address, with its query.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Has the script keep the page current, by requesting its own address. Only for pages that GET returns.
    pub fn live(self) -> Self {
        Self { poll: Some(self.address.clone()), ..self }
    }

    /// Has the script request another address. Parts that the response omits stay as they are.
    pub fn polling(self, address: String) -> Self {
        Self { poll: Some(address), ..self }
    }
}

impl Reader {
    fn of(visit: &Visit) -> Self {
        let person = &visit.person;
        let current = match visit.path.split('/').nth(1).unwrap_or_default() {
            "nodes" => "databases",
            "plan" => "operations",
            "links" => "reports",
            "baselines" => "graphs",
            first => first,
        };
        let allowed = SECTIONS.into_iter().filter(|(.., method)| person.may(method));
        let tab = |(name, path, _): (_, &'static str, _)| Tab {
            name,
            path,
            is_current: &path[1..] == current,
        };
        Self {
            name: printable(&person.name),
            roles: Some(person.roles.to_string())
                .filter(|it| *it != person.name)
                .unwrap_or_default()
                .replace(',', ", "),
            tabs: allowed.map(tab).collect(),
            may_search: person.may("ListAccounts") && current != "mailboxes",
            may_sign_out: person.has_session,
        }
    }
}

impl Source {
    fn of(snapshot: &Snapshot, place: String, is_overview: bool) -> Self {
        let (now, ago) = (now_ms(), words::ago(snapshot.age().as_millis() as u64));
        let best = snapshot.best();
        let by = best.map_or("", |it| it.responder());
        let seen = match best {
            Some(_) if snapshot.is_live() => {
                format!("as seen by {}, {ago}", words::listed(&snapshot.responders))
            }
            Some(_) => format!("as last seen by {by}, {ago}"),
            None => "has not been seen by this console yet".to_owned(),
        };
        let doubt = if snapshot.is_live() {
            let why = "The nodes that respond have missed a site activation. The activated site \
                       may be serving without this console seeing it.";
            snapshot.is_outdated().then(|| ("This view is out of date.", why.to_owned()))
        } else {
            let known = match best {
                Some(_) => {
                    let when = words::moment(snapshot.heard_ms);
                    format!("The last known state is from {by}, at {when} UTC ({ago}).")
                }
                None => "This console has no earlier state to show.".to_owned(),
            };
            (!is_overview).then_some(("No node reports the state of the DAG.", known))
        };
        Self {
            verdict: (!is_overview).then(|| verdict_mark(snapshot.verdict.state)),
            dag: best.map_or_else(|| "The DAG".to_owned(), |best| printable(&best.dag_name)),
            seen,
            place,
            day: words::format(now, "%A"),
            clock: words::format(now, "%H:%M:%S"),
            doubt,
        }
    }
}

/// Whether users are served, in a word and a shape.
pub fn service_mark(service: &Service) -> Mark {
    let icon = match service.state {
        served::State::Served => Icon::OK,
        served::State::Unknown => Icon::UNKNOWN,
        served::State::Restricted => Icon::WARN,
        served::State::Interrupted => Icon::STOP,
    };
    icon.with(service.summary)
}

/// The verdict in a word and a shape.
pub fn verdict_mark(state: State) -> Mark {
    let icon = match state {
        State::Unknown => Icon::UNKNOWN,
        State::Forked | State::Outage => Icon::STOP,
        State::Issue | State::AtRisk => Icon::WARN,
        State::Well => Icon::OK,
    };
    icon.with(state.label())
}
