//! The exchange of notes between consoles.
//!
//! Each console fetches from those that it is configured with, so nobody else can add a note this way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::lock;
use crate::console::{Call, Console, peer};
use crate::settings::Origin;
use crate::state::calendar;
use crate::web::{Outcome, Refusal, Reply};

pub const PATH: &str = "/peer/notes";
pub const PAUSE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(10);
/// The notes in one response to another console.
const BATCH_MAX: usize = 100;

/// How far one console has read the notes of another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cursor {
    /// The other console's process. The numbers of another one mean nothing.
    pub run: String,
    pub after: u64,
}

/// What one console responds to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch<T> {
    pub notes: Vec<T>,
    pub next: Cursor,
}

/// Notes of any kind, numbered in the order of their arrival in this process.
#[derive(Debug)]
pub struct Arrivals<T> {
    run: String,
    notes: BTreeMap<u64, T>,
    last: u64,
}

impl<T> Default for Arrivals<T> {
    fn default() -> Self {
        Self { run: Uuid::new_v4().to_string(), notes: BTreeMap::new(), last: 0 }
    }
}

impl<T> Arrivals<T> {
    /// Returns the note's number.
    pub fn push(&mut self, note: T) -> u64 {
        self.last += 1;
        self.notes.insert(self.last, note);
        self.last
    }

    pub fn remove(&mut self, number: u64) -> Option<T> {
        self.notes.remove(&number)
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.notes.values()
    }

    /// The number of the newest arrival, or 0.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The number up to which the owner of a cursor has the notes.
    pub fn position(&self, cursor: &Cursor) -> u64 {
        if cursor.run == self.run { cursor.after.min(self.last) } else { 0 }
    }

    /// The notes that follow a cursor, in the form in which they are sent.
    pub fn after<U>(&self, cursor: &Cursor, sent: impl Fn(&T) -> U) -> Batch<U> {
        let mut after = self.position(cursor);
        let mut notes = Vec::new();
        for (number, note) in self.notes.range(after + 1..).take(BATCH_MAX) {
            after = *number;
            notes.push(sent(note));
        }
        Batch { notes, next: Cursor { run: self.run.clone(), after } }
    }
}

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
    let cursor: Cursor = serde_json::from_slice(&call.body)
        .map_err(|error| Refusal::invalid("The request for notes is not valid.").why(error))?;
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
