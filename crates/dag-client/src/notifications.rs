//! Which of many mailboxes changed: one stream for each database, opened again after a failover.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_api::mailbox::v1::NotifyMailboxesRequest;
use dag_types::{DatabaseId, MailboxId};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use crate::ask::{Attempt, Question};
use crate::client::Client;
use crate::nodes::Whom;
use crate::places::{MailboxName, Place};
use crate::trial::Trial;

/// Three heartbeats.
const SILENCE: Duration = Duration::from_secs(3);

/// Subscriptions that share streams. Cheap to clone.
#[derive(Clone)]
pub struct Notifications {
    client: Client,
    databases: Arc<Mutex<HashMap<DatabaseId, Subscribed>>>,
}

/// The mailboxes of one database; there as long as its task runs.
#[derive(Default)]
struct Subscribed {
    mailboxes: HashMap<MailboxId, (usize, watch::Sender<()>)>,
    stream: Option<mpsc::UnboundedSender<NotifyMailboxesRequest>>,
}

/// Of one mailbox, until it is dropped.
pub struct Subscription {
    all: Notifications,
    place: Place,
    changes: watch::Receiver<()>,
}

impl Notifications {
    /// No stream is opened before the first subscription.
    pub fn new(client: Client) -> Self {
        Self { client, databases: Arc::default() }
    }

    /// Whoever reads the mailbox after this call and after each notification misses nothing.
    pub fn subscribe(&self, place: Place) -> Subscription {
        let mut databases = self.lock();
        let database = databases.entry(place.database).or_insert_with(|| {
            tokio::spawn(self.clone().run(place));
            Subscribed::default()
        });
        if !database.mailboxes.contains_key(&place.mailbox) {
            database.send(vec![place.mailbox.to_string()], Vec::new());
        }
        let (count, sender) = database.mailboxes.entry(place.mailbox).or_default();
        *count += 1;
        Subscription { all: self.clone(), place, changes: sender.subscribe() }
    }

    async fn run(self, place: Place) {
        loop {
            self.listen(place).await;
            sleep(self.client.shared.options.pause_max).await;
            let mut databases = self.lock();
            if databases[&place.database].mailboxes.is_empty() {
                return drop(databases.remove(&place.database));
            }
        }
    }

    /// Passes notifications on until the stream breaks or is not needed.
    async fn listen(&self, place: Place) -> Option<()> {
        let open = |mut attempt: Attempt| async move {
            let (sender, requests) = mpsc::unbounded_channel();
            drop(sender.send(NotifyMailboxesRequest {
                database_id: place.database.0,
                ..Default::default()
            }));
            let mut answers = attempt
                .service
                .notify_mailboxes(UnboundedReceiverStream::new(requests))
                .await?
                .into_inner();
            let first = answers
                .message()
                .await?
                .ok_or_else(|| Status::unavailable("the watch ended before its first response"))?;
            Ok(((sender, answers), first.token))
        };
        let shared = &self.client.shared;
        let question =
            Question::new(Whom::Active(place.database), MailboxName::from(place.mailbox).subject());
        let (sender, mut answers) =
            shared.ask(question, &mut Trial::new(&shared.options), open).await.ok()?;
        if let Some(database) = self.lock().get_mut(&place.database) {
            database.stream = Some(sender);
            database
                .send(database.mailboxes.keys().map(MailboxId::to_string).collect(), Vec::new());
        }
        loop {
            let answer = timeout(SILENCE, answers.message()).await.ok()?.ok()??;
            let databases = self.lock();
            let mailboxes =
                Some(&databases[&place.database].mailboxes).filter(|it| !it.is_empty())?;
            let changed = answer.changed.iter().filter_map(|id| mailboxes.get(&id.parse().ok()?));
            changed.for_each(|(_, sender)| sender.send_replace(()));
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<DatabaseId, Subscribed>> {
        self.databases.lock().expect("nobody panics while holding it")
    }
}

impl Subscribed {
    /// The next stream begins with all mailboxes, so what a broken one loses does not matter.
    fn send(&self, join: Vec<String>, leave: Vec<String>) {
        if let Some(stream) = &self.stream {
            drop(stream.send(NotifyMailboxesRequest { database_id: 0, join, leave }));
        }
    }
}

impl Subscription {
    /// Waits until something may have changed. Follows a mailbox that a read by its id has found elsewhere. Safe to
    /// cancel.
    pub async fn changed(&mut self) {
        match self.all.client.shared.places.get(&self.place.mailbox.into()) {
            Some(place) if place != self.place => *self = self.all.subscribe(place),
            _ => self.changes.changed().await.expect("the sender stays as long as a subscription"),
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut databases = self.all.lock();
        let Some(database) = databases.get_mut(&self.place.database) else { return };
        match database.mailboxes.get_mut(&self.place.mailbox) {
            Some((count, _)) if *count > 1 => *count -= 1,
            _ => {
                database.mailboxes.remove(&self.place.mailbox);
                database.send(Vec::new(), vec![self.place.mailbox.to_string()]);
            }
        }
    }
}
