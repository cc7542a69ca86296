//! Mailboxes: one search field for support staff. It never shows the content of a message.
//!
//! The terms are sent by POST, so that addresses stay out of URLs, logs and the browser's history. No result is
//! cached: every look goes to a node in the person's name, and the node audits it.

mod lookup;
mod report;
mod searches;
mod story;
mod term;

use std::time::{Duration, Instant};

use askama::Template;
use axum::http::StatusCode;
use dag_admin::trace::Search;
use serde::Deserialize;

use crate::layout::{Errands, Frame};
use crate::reason::REASON_BYTES_MAX;
use crate::web::{Outcome, Refusal, Reply, Visit, printable};
use report::Report;
pub use searches::Searches;
use term::Term;

/// The limit of a whole search, which stops looking further back well before it.
const TIMEOUT: Duration = Duration::from_secs(25);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Query {
    search: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Fields {
    q: String,
    reason: String,
}

#[derive(Template)]
#[template(path = "mailboxes.html")]
struct Page {
    frame: Frame,
    typed: String,
    reason: String,
    mistake: Option<&'static str>,
    report: Option<Report>,
}

impl Page {
    fn new(visit: &Visit, fields: &Fields) -> Self {
        Self {
            frame: Frame::new(visit, "Mailboxes"),
            typed: printable(fields.q.trim()),
            reason: printable(&fields.reason),
            mistake: None,
            report: None,
        }
    }

    fn rejected(self, status: StatusCode, mistake: &'static str) -> Outcome {
        Ok(Reply::html(&Self { mistake: Some(mistake), ..self })?.with_status(status))
    }
}

/// The empty form, or the form with the result of a search.
pub async fn form(visit: Visit) -> Outcome {
    let Query { search } = visit.query()?;
    let empty = || Page::new(&visit, &Fields::default());
    if search.is_empty() {
        return Reply::html(&empty());
    }
    match visit.console.searches.recall(&visit.person.name, &search, Instant::now()) {
        Some(fields) => {
            let work = move |visit| result(visit, fields);
            Errands::serve(&visit, "Mailboxes", "Searching.", work).await
        }
        None => empty().rejected(
            StatusCode::GONE,
            "This search has expired, or somebody else made it. Enter it again.",
        ),
    }
}

/// Leads to the result of a search.
pub async fn search(visit: Visit) -> Outcome {
    let Fields { q, mut reason } = visit.form()?;
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    let fields = Fields { q: q.trim().to_owned(), reason: reason.trim().to_owned() };
    if let Err(mistake) = Term::parse(&fields.q) {
        return Page::new(&visit, &fields).rejected(StatusCode::BAD_REQUEST, mistake);
    }
    let id = visit.console.searches.remember(&visit.person.name, fields, Instant::now());
    Ok(Reply::redirect(&format!("/mailboxes?search={id}")))
}

async fn result(visit: Visit, fields: Fields) -> Outcome {
    let term = Term::parse(&fields.q).map_err(Refusal::invalid)?;
    let snapshot = visit.console.watch.current();
    let Some(status) = snapshot.best().filter(|_| snapshot.is_live()) else {
        let what = "Cannot search for mail.";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no-node-responds", what)
            .why("No node responds, and the console keeps nothing about mailboxes itself.")
            .next("Try the console of another site."));
    };
    let admin = visit.admin(TIMEOUT).because(fields.reason.clone());
    let found = lookup::find(&Search::new(&admin, status), &term).await?;
    let page = Page::new(&visit, &fields);
    Reply::html(&Page { report: Some(Report::new(&term, &found, status)), ..page })
}
