//! Asks the directory's active node whether a sender is within the limits, and keeps the counts for its successor.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dag_client::v1::{AdmitSendingRequest, SendingCount};
use dag_client::{Client, Error};
use tokio::time::Instant;

/// The limits cover this time.
const WINDOW: Duration = Duration::from_hours(1);

/// The last response about each sender.
type Counts = HashMap<String, (Instant, Vec<SendingCount>)>;

pub struct Sending {
    client: Client,
    counts: Mutex<Counts>,
}

impl Sending {
    pub fn new(client: Client) -> Self {
        Self { client, counts: Mutex::default() }
    }

    /// Counts the recipients of a login name or a mailbox ID, or returns why the message must be deferred.
    pub async fn objection(&self, sender: &str, recipients: u32) -> Result<Option<String>, Error> {
        let counts = self.lock().get(sender).map(|(_, it)| it.clone()).unwrap_or_default();
        let request = AdmitSendingRequest { sender: sender.into(), recipients, counts };
        let response = match Box::pin(self.client.admit_sending(request)).await {
            Err(error) if error.needs_upgrade() => return Ok(None),
            response => response?,
        };
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|_, (at, _)| at.elapsed() < WINDOW);
            let kept = all.len();
            all.reserve(kept);
        }
        all.insert(sender.into(), (Instant::now(), response.counts));
        Ok(Some(response.objection).filter(|it| !it.is_empty()))
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
