//! The exchange of notes between consoles.
//!
//! Each console fetches from those that it is configured with, so nobody else can add a note this way.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{sleep, timeout};

use super::notes::{Batch, Cursor};
use super::{calendar, lock};
use crate::console::Console;
use crate::settings::Origin;
use crate::web::{Call, Outcome, Refusal, Reply, peer};

pub const PATH: &str = "/peer/notes";
const PAUSE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(10);

/// Responds to another console with the notes that follow its cursor.
pub async fn serve(call: Call) -> Outcome {
    let cursor: Cursor = serde_json::from_slice(&call.body)
        .map_err(|error| Refusal::invalid("The request for notes is not valid.").why(error))?;
    let batch = lock(&call.console.history.notes).after(&cursor);
    Ok(Reply::bytes("application/json", serde_json::to_vec(&batch).map_err(Refusal::internal)?))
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
    let request = peer::post(console, origin, PATH, serde_json::to_vec(cursor)?);
    let response = timeout(PATIENCE, request).await.ok().context("it does not respond")??;
    let Batch { notes, next } =
        serde_json::from_slice(&response).context("it does not respond with notes")?;
    let has_notes = !notes.is_empty();
    if has_notes {
        let stored = console.history.blocking(|history| history.annotate(notes, calendar::now()));
        stored.await.flatten().context("this console cannot store them")?;
    }
    *cursor = next;
    Ok(has_notes)
}
