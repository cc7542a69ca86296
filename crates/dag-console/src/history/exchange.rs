//! The exchange of notes between consoles.
//!
//! Each console fetches from those that it is configured with, so nobody else can add a note this way.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::console::{Call, Console, peer};
use crate::lock;
use crate::settings::Origin;
use crate::state::arrivals::{Batch, Cursor};
use crate::state::calendar;
use crate::web::{Outcome, Reply};

pub const PATH: &str = "/peer/notes";
pub const PAUSE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(10);

/// Asks another console for its next notes.
pub async fn ask<T: DeserializeOwned>(
    console: &Console,
    origin: &Origin,
    path: &str,
    request: &impl Serialize,
) -> anyhow::Result<Batch<T>> {
    let request = peer::post(console, origin, path, serde_json::to_vec(request)?);
    let response = timeout(PATIENCE, request).await.ok().context("it does not respond")??;
    serde_json::from_slice(&response).context("it does not respond with notes")
}

/// Responds to another console with the notes that follow its cursor.
pub async fn serve(call: Call) -> Outcome {
    let cursor: Cursor = call.json("The request for notes is not valid.")?;
    let batch = lock(&call.console.history.notes).after(&cursor);
    Ok(Reply::json(&batch))
}

/// Keeps fetching the notes of one other console.
pub(super) async fn pull(console: Arc<Console>, origin: Origin) {
    let (mut cursor, peer) = (Cursor::default(), origin.to_string());
    loop {
        let fetched = fetch(&console, &origin, &mut cursor).await;
        {
            let peers = &mut lock(&console.history.troubles).peers;
            match &fetched {
                Ok(_) if peers.remove(&peer).is_some() => {
                    tracing::info!(peer, "notes are exchanged again")
                }
                Ok(_) => {}
                Err(error) => {
                    let error = format!("{error:#}");
                    if peers.insert(peer.clone(), error.clone()).is_none() {
                        tracing::warn!(peer, error, "cannot fetch the notes of another console");
                    }
                }
            }
        }
        sleep(if fetched.unwrap_or(false) { PAUSE / 20 } else { PAUSE }).await;
    }
}

/// Returns whether there may be more. The cursor advances only over notes that are on disk.
async fn fetch(
    console: &Arc<Console>,
    origin: &Origin,
    cursor: &mut Cursor,
) -> anyhow::Result<bool> {
    let Batch { notes, next } = ask(console, origin, PATH, cursor).await?;
    let has_notes = !notes.is_empty();
    if has_notes {
        let stored = console.history.blocking(|history| history.annotate(notes, calendar::now()));
        stored.await.flatten().context("this console cannot store them")?;
    }
    *cursor = next;
    Ok(has_notes)
}
