//! Keeps claimed rows from other gateways for as long as they are being sent.

use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dag_client::Client;
use dag_client::v1::{MailboxRef, Outgoing, RenewOutgoingRequest};
use tokio::time::{Instant, sleep};

/// A claim or a renewal lasts 30 seconds. No row is started in the last five.
const USABLE: Duration = Duration::from_secs(25);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(8);

pub struct Lease {
    mailbox: MailboxRef,
    state: Mutex<State>,
}

struct State {
    /// The row that is being sent, and those behind it.
    tickets: Vec<Bytes>,
    renewed: Instant,
}

impl Lease {
    pub fn new(mailbox: MailboxRef, claimed: &[Outgoing]) -> Self {
        let tickets = claimed.iter().map(|it| it.ticket.clone()).collect();
        Self { mailbox, state: Mutex::new(State { tickets, renewed: Instant::now() }) }
    }

    /// Stops renewing the rows before this one. Returns false if another gateway may have it by now.
    pub fn advance_to(&self, next: &Outgoing) -> bool {
        let mut state = self.state();
        let done = state.tickets.iter().take_while(|ticket| **ticket != next.ticket).count();
        state.tickets.drain(..done);
        state.renewed.elapsed() < USABLE
    }

    pub async fn renew(&self, client: &Client) -> Infallible {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let start = Instant::now();
            let tickets = self.state().tickets.clone();
            let request = RenewOutgoingRequest { mailbox: Some(self.mailbox.clone()), tickets };
            match client.with_deadline(start + RENEWAL_INTERVAL).renew_outgoing(request).await {
                Ok(_) => {
                    let mut state = self.state();
                    // After a lapse, another gateway may have claimed the rows.
                    if state.renewed.elapsed() < USABLE {
                        state.renewed = start;
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot renew a lease of the outbox"),
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
