//! Pages that have to ask the nodes. Such a page responds immediately all the same: if the nodes take longer than a
//! moment, it says that it is working, and the browser requests it again until the result is there.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use tokio::time::{sleep, timeout};

use crate::console::Visit;
use crate::layout::Frame;
use crate::lock;
use crate::state::errands::{Errand, Key};
use crate::web::{Outcome, Refusal, Reply, UserText};

/// How long a request waits for the result.
const HELD: Duration = Duration::from_millis(80);
/// How long a result waits for its request.
const KEPT: Duration = Duration::from_secs(10);

#[derive(Template)]
#[template(path = "web/working.html")]
struct Page<'a> {
    frame: Frame,
    title: UserText,
    doing: &'a str,
    address: String,
}

/// Responds to a GET with the result of `work`, or with status 202 and a page that has the sentence `doing`. A
/// result is shown once, so reloading it asks the nodes again. `work` needs a deadline of its own.
pub async fn serve<F>(
    visit: &Visit,
    title: &str,
    doing: &str,
    work: impl FnOnce(Visit) -> F + Send + 'static,
) -> Outcome
where
    F: Future<Output = Outcome> + 'static,
{
    let errands = &visit.console.errands;
    let frame = Frame::new(visit, title);
    let address = frame.address().to_owned();
    let key = Key {
        person: visit.person.name.to_string(),
        roles: visit.person.roles.to_string(),
        address: address.clone(),
    };
    // The script only asks whether it is time to reload the page.
    if frame.is_fragment {
        let errand = errands.get(&key);
        let is_running = match errand {
            Some(errand) => timeout(HELD, errand.done.cancelled()).await.is_err(),
            None => false,
        };
        let status = if is_running { StatusCode::ACCEPTED } else { StatusCode::OK };
        return Ok(Reply::bytes("text/plain", "").with_status(status));
    }
    let (errand, is_new) = errands.join(&key)?;
    if is_new {
        start(visit.clone(), key.clone(), errand.clone(), work);
    }
    let _ = timeout(HELD, errand.done.cancelled()).await;
    let outcome = lock(&errand.outcome).take();
    if let Some(outcome) = outcome {
        errands.forget(&key, &errand);
        return outcome;
    }
    let page = Page { frame, title: UserText::new(title), doing, address };
    Ok(Reply::html(&page)?.with_status(StatusCode::ACCEPTED))
}

fn start<F>(
    visit: Visit,
    key: Key,
    errand: Arc<Errand>,
    work: impl FnOnce(Visit) -> F + Send + 'static,
) where
    F: Future<Output = Outcome> + 'static,
{
    let console = visit.console.clone();
    let task = console.spawn(move |_| work(visit));
    tokio::spawn(async move {
        let ended = |_| Err(Refusal::internal("the work for a page ended unexpectedly"));
        let outcome = task.await.unwrap_or_else(ended);
        *lock(&errand.outcome) = Some(outcome);
        errand.done.cancel();
        sleep(KEPT).await;
        console.errands.forget(&key, &errand);
    });
}
