//! The exchange of public notes between consoles.
//!
//! A publisher also says whether the notes that it has fetched are public, so their author gets an answer.

use std::sync::Arc;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::console::{Call, Console};
use crate::history::exchange::{PAUSE, ask};
use crate::settings::Origin;
use crate::state::arrivals::{Batch, Cursor};
use crate::state::status_page::Task;
use crate::state::status_page::book::Record;
use crate::web::{Outcome, Reply};

pub const PATH: &str = "/peer/notices";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Request {
    cursor: Cursor,
    /// The notes before the cursor are on the asking console's status page.
    is_public: bool,
}

/// Responds to another console with the notes that follow its cursor.
pub async fn serve(call: Call) -> Outcome {
    let request: Request = call.json("The request for notes is not valid.")?;
    let page = &call.console.status_page;
    let (batch, fetched) = page.book.after(&request.cursor);
    if request.is_public && page.published.is_none() {
        page.confirm(fetched);
    }
    Ok(Reply::json(&batch))
}

/// Keeps fetching the notes of one other console.
pub(super) async fn pull(console: Arc<Console>, origin: Origin) {
    let page = &console.status_page;
    let mut request = Request::default();
    // The arrival here that includes everything before the cursor.
    let mut arrival = 0;
    loop {
        request.is_public = page.published.is_some() && *page.public.borrow() >= arrival;
        let fetched = fetch(&console, &origin, &mut request).await;
        let failure = fetched.as_ref().err().map(|error| format!("{error:#}"));
        page.finished(Task::Fetch(origin.to_string()), failure);
        if let Ok(Some(stored)) = fetched {
            arrival = stored;
            page.changed.notify_one();
            sleep(PAUSE / 5).await;
        } else {
            sleep(PAUSE).await;
        }
    }
}

/// Returns the last arrival if there were notes.
async fn fetch(
    console: &Arc<Console>,
    origin: &Origin,
    request: &mut Request,
) -> anyhow::Result<Option<u64>> {
    let Batch { notes, next } = ask::<Record>(console, origin, PATH, request).await?;
    let mut arrival = None;
    if !notes.is_empty() {
        // Skipping a note would confirm it as public.
        let notes: Option<Vec<_>> = notes.into_iter().map(Record::into_note).collect();
        let notes = notes.context("it has a note that this version does not accept")?;
        let console = console.clone();
        arrival = Some(spawn_blocking(move || console.status_page.book.accept(notes)).await?);
    }
    request.cursor = next;
    Ok(arrival)
}
