//! The page Operations, and the page of one operation. Both show what the control log records, so they work on any
//! console, whoever started the operation.

mod ledger;
mod line;

use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use dag_admin::admin::Client;
use dag_admin::operation::ATTEMPT;
use dag_admin::verdict::State;
use dag_api::admin::v1::{CancelOperationRequest, GetStatusResponse, Operation};
use serde::Deserialize;

use crate::console::Visit;
use crate::layout::{Frame, Icon, fragments};
use crate::links;
use crate::reason::{REASON_BYTES_MAX, reason_fault};
use crate::watch::Snapshot;
use crate::web::{Outcome, Refusal, Reply, link};
pub use ledger::{start, started_by};
use line::{Line, Step};

/// How long the nodes may take to accept a cancellation.
const CANCELLING: Duration = Duration::from_secs(15);
/// How long a node may take to look a request up.
const LOOKUP: Duration = Duration::from_millis(200);

#[derive(Template)]
#[template(path = "changes/operations.html")]
struct ListPage {
    frame: Frame,
    /// Which node listed them, and when. `Err` says why there is no list.
    source: Result<String, String>,
    running: Vec<Line>,
    finished: Vec<Line>,
}

#[derive(Template)]
#[template(path = "changes/operation.html")]
struct OperationPage {
    frame: Frame,
    number: u64,
    source: Result<String, String>,
    /// `None` until the node has heard of it.
    line: Option<Line>,
    steps: Vec<Step>,
    parts: Vec<Line>,
    /// Where the form that cancels it goes.
    cancel: Option<String>,
    reason_max: usize,
}

#[derive(Template)]
#[template(path = "changes/request.html")]
struct RequestPage {
    frame: Frame,
    /// The operation's number and page.
    found: Option<(u64, String)>,
}

#[derive(Deserialize)]
struct Cancellation {
    #[serde(default)]
    reason: String,
}

/// The operations that are running, and those that finished last.
pub async fn list(visit: Visit) -> Outcome {
    let ledger = &visit.console.operations;
    ledger.refresh(0).await;
    let page = |frame, snapshot: &Snapshot| {
        let listing = ledger.current();
        let is_listed = |number| listing.find(number).is_some();
        let whole = listing.operations.iter().rev().filter(|it| !is_listed(it.parent));
        let (running, finished) = lines(whole, snapshot).into_iter().partition(|it| it.is_running);
        Ok(ListPage { frame, source: listing.source(), running, finished })
    };
    fragments::serve(&visit, |_| "Operations".to_owned(), page).await
}

/// One operation with its steps and parts.
pub async fn one(visit: Visit) -> Outcome {
    let (ledger, number) = (&visit.console.operations, number(&visit)?);
    ledger.refresh(number).await;
    let title = |_: &Snapshot| match ledger.current().find(number) {
        Some(known) => format!("{}: operation {number}", known.state),
        None => format!("Operation {number}"),
    };
    let page = |frame, snapshot: &Snapshot| {
        let listing = ledger.current();
        let known = listing.find(number);
        if known.is_none() && number < listing.newest() {
            return Err(Refusal::not_found(format!("Operation {number} is no longer on record."))
                .why("It has finished, and the nodes keep only the last 100 finished operations.")
                .next("The timeline shows how it ended."));
        }
        let may_cancel = known.is_some_and(|it| it.state == "Running")
            && snapshot.is_live()
            && visit.person.may("CancelOperation");
        let mut parts = lines(listing.operations.iter().filter(|it| it.parent == number), snapshot);
        parts.sort_by_key(|part| (!part.is_running, part.state.icon != Icon::STOP));
        let steps = known.zip(snapshot.best()).map(|(known, status)| Step::all(known, status));
        Ok(OperationPage {
            frame,
            number,
            source: listing.source(),
            line: lines(known.into_iter(), snapshot).pop(),
            steps: steps.unwrap_or_default(),
            parts,
            cancel: may_cancel.then(|| link(&format!("{}/cancel", links::operation(number)))),
            reason_max: REASON_BYTES_MAX,
        })
    };
    fragments::serve(&visit, title, page).await
}

/// Cancels an operation. Cancelling it again changes nothing.
pub async fn cancel(visit: Visit) -> Outcome {
    let (operation, Cancellation { reason }) = (number(&visit)?, visit.form()?);
    let what = format!("Cannot cancel operation {operation}.");
    if let Some(fault) = reason_fault(&reason) {
        return Err(Refusal::invalid(what).why(fault).next("Go back and correct the reason."));
    }
    if visit.console.watch.current().verdict.state == State::Forked {
        return Err(Refusal::new(StatusCode::CONFLICT, "refused", what)
            .why("The DAG is forked, and each side may have another operation with this number.")
            .next(format!("dagctl ops cancel {operation} --nodes HOST:PORT")));
    }
    let listing = visit.console.operations.current();
    // Its page says how it ended.
    if listing.find(operation).is_some_and(|known| known.end_ms != 0) {
        return Ok(Reply::redirect(&links::operation(operation)));
    }
    let request = CancelOperationRequest { operation, reason: reason.trim().to_owned() };
    visit.admin(CANCELLING).change(&what, ATTEMPT, &request, Client::cancel_operation).await?;
    visit.console.operations.catch_up(operation).await;
    Ok(Reply::redirect(&links::operation(operation)))
}

/// What became of a request whose response was lost.
pub async fn request(visit: Visit) -> Outcome {
    let id = visit.parameter("id");
    if uuid::Uuid::try_parse(id).is_err() {
        return Err(Refusal::not_found("This is not the ID of a request."));
    }
    let found = started_by(&visit.console, id, LOOKUP).await;
    let title = if found.is_some() { "The change was accepted" } else { "Outcome unknown" };
    let frame = Frame::new(&visit, title).live();
    match found {
        Some(operation) if !frame.is_fragment => Ok(Reply::redirect(&links::operation(operation))),
        _ => Reply::html(&RequestPage {
            frame,
            found: found.map(|it| (it, link(&links::operation(it)))),
        }),
    }
}

fn number(visit: &Visit) -> Result<u64, Refusal> {
    let number = visit.parameter("number").parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| Refusal::not_found("This is not the number of an operation."))
}

fn lines<'a>(operations: impl Iterator<Item = &'a Operation>, snapshot: &Snapshot) -> Vec<Line> {
    let unknown = GetStatusResponse::default();
    // Without a current status, the time that has passed since says nothing about the operation.
    let now_ms = snapshot.heard_ms;
    operations.map(|it| Line::of(it, snapshot.best().unwrap_or(&unknown), now_ms)).collect()
}
