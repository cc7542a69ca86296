//! Pages that have to ask the nodes. Such a page responds immediately all the same: if the nodes take longer than a
//! moment, it says that it is working, and the browser requests it again until the result is there.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use askama::Template;
use axum::http::StatusCode;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::console::Visit;
use crate::layout::Frame;
use crate::lock;
use crate::web::{Outcome, Refusal, Reply, UserText};

/// How long a request waits for the result.
const HELD: Duration = Duration::from_millis(80);
/// How long a result waits for its request.
const KEPT: Duration = Duration::from_secs(10);
/// The errands of one person.
const ERRANDS_MAX: usize = 16;

/// The work that is running, or whose result has not been fetched yet.
#[derive(Default)]
pub struct Errands(Mutex<HashMap<Key, Arc<Errand>>>);

/// Only the person for whom the nodes were asked gets the result, and only with the same roles.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    person: String,
    roles: String,
    address: String,
}

#[derive(Default)]
struct Errand {
    outcome: Mutex<Option<Outcome>>,
    done: CancellationToken,
}

#[derive(Template)]
#[template(path = "web/working.html")]
struct Page<'a> {
    frame: Frame,
    title: UserText,
    doing: &'a str,
    address: String,
}

impl Errands {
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
            let errand = lock(&errands.0).get(&key).cloned();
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

    /// The errand with this key, and whether it is new.
    fn join(&self, key: &Key) -> Result<(Arc<Errand>, bool), Refusal> {
        let mut errands = lock(&self.0);
        if let Some(errand) = errands.get(key) {
            return Ok((errand.clone(), false));
        }
        if errands.keys().filter(|it| it.person == key.person).count() >= ERRANDS_MAX {
            let what = format!("You have {ERRANDS_MAX} plans or searches waiting already.");
            let refusal = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "busy", what);
            return Err(refusal.next("Nothing was changed. Try again in a few seconds."));
        }
        Ok((errands.entry(key.clone()).or_default().clone(), true))
    }

    /// Leaves a later errand with the same key alone.
    fn forget(&self, key: &Key, errand: &Arc<Errand>) {
        let mut errands = lock(&self.0);
        if errands.get(key).is_some_and(|known| Arc::ptr_eq(known, errand)) {
            errands.remove(key);
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn key(person: &str, page: usize) -> Key {
        Key { person: person.into(), roles: "support".into(), address: format!("/?{page}") }
    }

    #[test]
    fn errands_are_not_shared_between_people_and_one_person_cannot_crowd_others_out() {
        let errands = Errands::default();
        let is_new = |person, page| errands.join(&key(person, page)).map(|(_, is_new)| is_new);
        (0..ERRANDS_MAX).for_each(|page| assert_eq!(is_new("ann", page), Ok(true)));
        assert_eq!(is_new("ann", 0), Ok(false));
        assert_eq!(is_new("ann", ERRANDS_MAX).unwrap_err().code, "busy");
        assert_eq!(is_new("bob", 0), Ok(true));
    }

    #[test]
    fn the_expiry_of_an_errand_spares_its_successor() {
        let errands = Errands::default();
        let (first, _) = errands.join(&key("ann", 0)).unwrap();
        errands.forget(&key("ann", 0), &first);
        assert!(errands.join(&key("ann", 0)).unwrap().1);
        errands.forget(&key("ann", 0), &first);
        assert!(!errands.join(&key("ann", 0)).unwrap().1);
    }
}
