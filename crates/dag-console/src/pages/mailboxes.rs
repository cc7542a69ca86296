//! Mailboxes: one search field for support staff and provisioners. It never shows the content of a message.
//!
//! The terms are sent by POST, so that addresses stay out of URLs, logs and the browser's history. No result is
//! cached: every look goes to a node in the person's name, and the node audits it.

mod directory;
pub mod edit;
mod lookup;
pub mod recovery;
mod report;
mod story;
mod term;

use std::time::{Duration, Instant};

use askama::Template;
use axum::http::StatusCode;
use dag_admin::trace::Search;
use serde::Deserialize;

use crate::console::Visit;
use crate::layout::{Frame, errands};
use crate::reason::REASON_BYTES_MAX;
use crate::state::searches::Fields;
use crate::web::{Outcome, Refusal, Reply, UserText, api_method, printable};
use directory::Listing;
use recovery::Deleted;
use report::Report;
use term::Term;

/// The limit of a whole search, which stops looking further back well before it.
const TIMEOUT: Duration = Duration::from_secs(25);
/// The rest of a page does not wait longer for a directory that is down.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Query {
    search: String,
}

#[derive(Template)]
#[template(path = "mailboxes.html")]
struct Page {
    frame: Frame,
    typed: String,
    reason: String,
    mistake: Option<&'static str>,
    done: Option<UserText>,
    report: Option<Report>,
    may_edit: bool,
    /// The person may change users, but not through this console.
    lacks_grant: bool,
    /// The address to which the forms and the deleted messages belong.
    address: String,
    forms: Vec<edit::Form>,
    deleted: Vec<Deleted>,
    /// Why deleted messages are not listed.
    unlisted: Option<UserText>,
}

impl Page {
    fn new(visit: &Visit, fields: &Fields) -> Self {
        Self {
            frame: Frame::new(visit, "Mailboxes"),
            typed: printable(fields.q.trim()),
            reason: printable(&fields.reason),
            mistake: None,
            done: fields.done.as_ref().map(UserText::new),
            report: None,
            may_edit: visit.person.may("SetAccounts"),
            lacks_grant: visit.person.may_only_directly("SetAccounts"),
            address: String::new(),
            forms: Vec::new(),
            deleted: Vec::new(),
            unlisted: None,
        }
    }

    fn all_deleted(&self) -> String {
        Vec::from_iter(self.deleted.iter().map(|it| it.item.to_string())).join(",")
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
            errands::serve(&visit, "Mailboxes", "Searching.", work).await
        }
        None => empty().rejected(
            StatusCode::GONE,
            "This search has expired, or somebody else made it. Enter it again.",
        ),
    }
}

/// Leads to the result of a search.
pub async fn search(visit: Visit) -> Outcome {
    let Fields { q, mut reason, .. } = visit.form()?;
    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    let fields = Fields { q: q.trim().to_owned(), reason: reason.trim().to_owned(), done: None };
    if let Err(mistake) = Term::parse(&fields.q) {
        return Page::new(&visit, &fields).rejected(StatusCode::BAD_REQUEST, mistake);
    }
    redirect(&visit, fields)
}

/// Leads to the page of an address that was just changed.
fn show_result(visit: &Visit, q: String, reason: String, done: String) -> Outcome {
    redirect(visit, Fields { q, reason, done: Some(done) })
}

fn redirect(visit: &Visit, fields: Fields) -> Outcome {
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
    let search = Search::new(&admin, status);
    let found = lookup::find(&search, &term, visit.person.may("SearchMessageTrace"));
    let directory = visit.admin(DIRECTORY_TIMEOUT).because(fields.reason.clone());
    let (found, listing) = tokio::join!(found, Box::pin(Listing::read(&term, &directory)));
    let found = found?;
    let mut page = Page::new(&visit, &fields);
    page.address = found.untagged.clone().unwrap_or_else(|| term.as_str().to_owned());
    if let Ok(listing) = &listing
        && page.may_edit
        && found.untagged.is_none()
        && (listing.is_hosted() || found.mailbox().is_some())
    {
        page.forms = edit::forms(&page.address, listing, found.mailbox().map(|it| &it.0));
    }
    if let Some((_, folders)) = found.mailbox().filter(|(it, _)| it.recoverable_items > 0) {
        let listed = match visit.person.admit(api_method(recovery::OBEYS), &visit.console.name) {
            Ok(()) => Box::pin(recovery::list(&page.address, folders, &found.stories, &admin))
                .await
                .map_err(Refusal::from),
            Err(refusal) => Err(refusal),
        };
        match listed {
            Ok(deleted) => page.deleted = deleted,
            Err(Refusal { what, why, .. }) => {
                page.unlisted = Some(UserText::new(format!("{what} {}", why.join(" "))))
            }
        }
    }
    Reply::html(&Page { report: Some(Report::new(&term, &found, &listing, status)), ..page })
}
