//! A page that many have open is rendered and compressed once for all of them.

use std::time::{Duration, Instant};

use askama::Template;

use super::{Frame, LIVE_HEADER};
use crate::console::Visit;
use crate::state::fragments::Key;
use crate::watch::Snapshot;
use crate::web::{Outcome, Prepared, Refusal, Reply};

/// How long the script's request waits for a change. With the script's own pause, that makes a second.
const HELD: Duration = Duration::from_millis(800);

/// Responds with a live page. What `page` returns may depend on the address and on the reader's roles, but on
/// nothing else of the visit.
pub async fn serve<T: Template>(
    visit: &Visit,
    title: impl FnOnce(&Snapshot) -> String,
    page: impl FnOnce(Frame, &Snapshot) -> Result<T, Refusal>,
) -> Outcome {
    let (watch, history) = (&visit.console.watch, &visit.console.history);
    let seen = visit.headers.get(LIVE_HEADER);
    if let Some(seen) = seen.and_then(|it| it.to_str().ok()?.parse().ok()) {
        // The history announces no change, so it is looked at halfway.
        let generation = history.generation();
        watch.changed(seen, HELD / 2).await;
        if history.generation() == generation {
            watch.changed(seen, HELD / 2).await;
        }
    }
    let snapshot = watch.current();
    let page = || {
        let frame = Frame::showing(visit, &title(&snapshot), &snapshot).live();
        page(Frame { turn: Some(snapshot.turn), ..frame }, &snapshot)
    };
    if seen.is_none() {
        return Reply::html(&page()?);
    }
    let address = format!("{}?{}", visit.path, visit.raw_query);
    let turn = snapshot.turn.wrapping_add(history.generation());
    let key = Key { address, roles: visit.person.roles.to_string(), turn };
    let cell = visit.console.fragments.cell(key, Instant::now());
    let render = || async { Ok::<_, Refusal>(Prepared::html(&page()?)?) };
    Ok(Reply::prepared(cell.get_or_try_init(render).await?))
}
