//! `WatchMailboxes`. Each mailbox has a watch of its own, which follows it through failovers and moves.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use dag_client::v1::watch_mailboxes_response::Event;
use dag_client::v1::{
    CommitToken, WatchHeartbeat, WatchMailboxesRequest, WatchMailboxesResponse, WatchOverflow,
    WatchedMailbox,
};
use dag_client::{Error, Watch, WatchEvent};
use dag_types::MailboxId;
use futures::future::try_join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::call::{Call, mailbox_of};
use super::outlet::Outlet;
use super::status;

const MAILBOXES_MAX: usize = 1_000;
/// A node's stream is left unread for no longer. It is closed then, and opened again when the caller has caught up.
const UNREAD: Duration = Duration::from_millis(250);

struct Watches {
    call: Call,
    outlet: Outlet<WatchMailboxesResponse>,
    /// Gets a permit for each watch that has begun.
    begun: Semaphore,
    last_token: Mutex<Option<CommitToken>>,
}

pub async fn watch(
    call: Call,
    request: WatchMailboxesRequest,
    outlet: Outlet<WatchMailboxesResponse>,
) -> Result<(), Status> {
    let interval = match request.heartbeat_ms {
        0 => Duration::from_secs(5),
        millis @ 100..=60_000 => Duration::from_millis(millis.into()),
        _ => return Err(status::invalid("heartbeat_ms", "between 100 and 60000")),
    };
    status::check_limit("mailboxes", request.mailboxes.len(), MAILBOXES_MAX)?;
    let mut wanted = HashMap::new();
    for watched in request.mailboxes {
        wanted.insert(mailbox_of(watched.mailbox.as_ref())?, watched);
    }
    if wanted.is_empty() {
        return Err(status::invalid("mailboxes", "at least one"));
    }
    let all = Watches { call, outlet, begun: Semaphore::new(0), last_token: Mutex::default() };
    let (count, mut followers) = (wanted.len() as u32, Vec::new());
    for (mailbox, watched) in wanted {
        followers.push(Box::pin(all.follow(mailbox, watched)));
    }
    tokio::select! {
        result = try_join_all(followers) => result.map(drop),
        () = all.beat(count, interval) => Ok(()),
    }
}

impl Watches {
    /// Ends only with an error.
    async fn follow(&self, mailbox: MailboxId, watched: WatchedMailbox) -> Result<(), Status> {
        let client = self.call.client.with_queue(&self.call.api.watches);
        let client = client.acting_as(watched.mailbox.unwrap_or_default().actor);
        // One call has many mailboxes, so its status names the one that failed.
        let failed = |mut error: Error| {
            if let Error::Failed(problem) = &mut error {
                problem.message = format!("mailbox {mailbox}: {}", problem.message);
            }
            status::of_error(error)
        };
        let mut watch = client.watch(mailbox, watched.since_modseq);
        watch.begin().await.map_err(failed)?;
        self.note_token(&watch);
        self.begun.add_permits(1);
        loop {
            let event = watch.next().await.map_err(failed)?;
            let token = self.note_token(&watch);
            let event = match event {
                WatchEvent::Changed(changed) => Event::Changed(changed),
                WatchEvent::Overflow { modseq, .. } => Event::Overflow(WatchOverflow {
                    mailbox_id: mailbox.to_string(),
                    modseq,
                    token,
                }),
            };
            let mut sending = std::pin::pin!(self.outlet.room(Instant::now()));
            let room = match timeout(UNREAD, &mut sending).await {
                Ok(room) => room,
                Err(_) => {
                    watch = client.watch(mailbox, watch.known());
                    sending.await
                }
            };
            room?.send(WatchMailboxesResponse { event: Some(event) });
        }
    }

    fn note_token(&self, watch: &Watch) -> Option<CommitToken> {
        *self.last_token.lock().expect("no panic while held") = watch.token().cloned();
        watch.token().cloned()
    }

    /// The first heartbeat shows that every watch has begun.
    async fn beat(&self, watches: u32, interval: Duration) {
        drop(self.begun.acquire_many(watches).await);
        loop {
            let token = self.last_token.lock().expect("no panic while held").clone();
            let event = Some(Event::Heartbeat(WatchHeartbeat { token }));
            self.outlet.offer(WatchMailboxesResponse { event });
            sleep(interval).await;
        }
    }
}
