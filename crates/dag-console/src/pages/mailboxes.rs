//! Mailboxes: one search field for support staff. It never shows the content of a message.
//!
//! The search is a POST, so that addresses stay out of URLs, logs and the browser's history. Nothing is cached:
//! every look goes to a node in the person's name, and the node audits it.

mod lookup;
mod report;
mod story;
mod term;

use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use dag_admin::trace::Search;
use serde::Deserialize;

use crate::layout::Frame;
use crate::web::{Outcome, Refusal, Reply, Visit, printable};
use report::Report;
use term::Term;

/// The limit of a whole search, which stops looking further back well before it.
const TIMEOUT: Duration = Duration::from_secs(25);

#[derive(Debug, Default, Deserialize)]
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
}

/// The empty form.
pub async fn form(visit: Visit) -> Outcome {
    Reply::html(&Page::new(&visit, &Fields::default()))
}

/// The form with the result of its search.
pub async fn search(visit: Visit) -> Outcome {
    let fields: Fields = visit.form()?;
    let page = Page::new(&visit, &fields);
    let term = match Term::parse(&fields.q) {
        Ok(term) => term,
        Err(mistake) => {
            let reply = Reply::html(&Page { mistake: Some(mistake), ..page })?;
            return Ok(reply.with_status(StatusCode::BAD_REQUEST));
        }
    };
    let snapshot = visit.console.watch.current();
    let Some(status) = snapshot.best().filter(|_| snapshot.is_live()) else {
        let what = "Cannot search for mail.";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no-node-responds", what)
            .why("No node responds, and the console keeps nothing about mailboxes itself.")
            .next("Try the console of another site."));
    };
    let admin = visit.admin(TIMEOUT).because(fields.reason.trim().to_owned());
    let found = lookup::find(&Search::new(&admin, status), &term).await?;
    Reply::html(&Page { report: Some(Report::new(&term, &found, status)), ..page })
}
