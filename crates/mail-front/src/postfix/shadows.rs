//! This gateway's part of the spool: it stores shadows, shows that its server lives, and learns of a takeover.
//!
//! Postfix looks up the domain of every recipient before it sends. Failing those lookups therefore keeps a server that
//! returns from sending what another one has taken over.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::queue_files::QueueFiles;
use dag_api::limits::TAKEOVER_MS_MIN;
use dag_client::v1::{Shadow, UpdateQueueRequest};
use dag_client::{Client, Reason};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::store::NotStored;
use crate::gateway::reason;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// The interval while Postfix is held back, or the queue has no ID.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// No silent queue is taken over within this time of a heartbeat.
const LEASE: Duration = Duration::from_millis(TAKEOVER_MS_MIN - 5_000);

/// What the last heartbeat has shown.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    /// There has been none yet.
    Starting,
    /// No upkeep service looks after this queue, or the DAG's version has no spool.
    Off,
    /// The spool has not responded since the start.
    Unknown,
    Confirmed {
        queue_id: Bytes,
        until: Instant,
        is_fenced: bool,
    },
}

/// What Postfix may deliver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    All,
    /// The queue may have been taken over. Mailboxes recognize a second delivery, but other providers do not.
    HostedOnly,
    /// The queue has entries that were taken over.
    Nothing,
}

pub struct Shadows {
    files: Option<QueueFiles>,
    client: Client,
    state: watch::Sender<State>,
}

impl Shadows {
    /// Starts the heartbeats, if the gateway has a directory in Postfix's queue.
    pub fn start(files: Option<QueueFiles>, client: Client) -> std::io::Result<Arc<Self>> {
        let state = watch::Sender::new(if files.is_some() { State::Starting } else { State::Off });
        let shadows = Arc::new(Self { files: files.clone(), client, state });
        if let Some(files) = files {
            files.open()?;
            tokio::spawn(shadows.clone().send_heartbeats(files));
        }
        Ok(shadows)
    }

    pub async fn permission(&self) -> Permission {
        match self.settled().await {
            State::Off => Permission::All,
            State::Confirmed { is_fenced: true, .. } => Permission::Nothing,
            State::Confirmed { until, .. } if Instant::now() < until => Permission::All,
            _ => Permission::HostedOnly,
        }
    }

    /// Succeeds once the shadow is committed, or if this queue has no shadows.
    pub async fn store(&self, shadow: Shadow, content: &Bytes) -> Result<(), NotStored> {
        let (queue_id, files) = match (self.settled().await, self.files.clone()) {
            (State::Off, _) | (_, None) => return Ok(()),
            (State::Confirmed { queue_id, until, .. }, Some(files)) if Instant::now() < until => {
                (queue_id, files)
            }
            _ => return Err(NotStored::Unavailable),
        };
        let entry = shadow.entry.clone();
        let unavailable = |error: &dyn std::fmt::Display| {
            tracing::warn!(queue_id = entry, %error, "cannot store a shadow, so the message is deferred");
            NotStored::Unavailable
        };
        // The mark comes first. Without it, the shadow of a message that gets 451 after all would be queued again.
        let marked = (shadow.shadow_id.clone(), shadow.entry.clone());
        let marking = spawn_blocking(move || files.mark(&marked.0, &marked.1)).await;
        marking.unwrap_or_else(|it| Err(it.into())).map_err(|error| unavailable(&error))?;
        match Box::pin(self.client.store_shadow(&queue_id, shadow, content)).await {
            Ok(_) => Ok(()),
            Err(error) if reason(&error) == Some(Reason::TooLarge) => Err(NotStored::TooLarge),
            Err(error) => Err(unavailable(&error)),
        }
    }

    async fn settled(&self) -> State {
        let mut state = self.state.subscribe();
        let settled = state.wait_for(|it| *it != State::Starting).await;
        settled.map_or(State::Unknown, |it| it.clone())
    }

    async fn send_heartbeats(self: Arc<Self>, files: QueueFiles) {
        let mut was_permitted = Permission::All;
        loop {
            let old = self.state.borrow().clone();
            let result = self.heartbeat(&files, &old).await;
            let pause = match &result {
                Ok(State::Confirmed { is_fenced: false, .. }) => HEARTBEAT_INTERVAL,
                _ => RETRY_INTERVAL,
            };
            let error = result.as_ref().err().map(|error| format!("{error:#}"));
            let unchanged =
                if matches!(old, State::Confirmed { .. }) { old } else { State::Unknown };
            self.state.send_replace(result.unwrap_or(unchanged));
            let permitted = self.permission().await;
            match permitted {
                _ if permitted == was_permitted => {}
                Permission::All => tracing::info!("Postfix may send again"),
                Permission::HostedOnly => {
                    tracing::warn!(error, "the spool does not respond, so Postfix defers mail");
                }
                Permission::Nothing => tracing::warn!(
                    "another server has taken over this queue, so Postfix defers mail until \
                     holdfast-upkeep has deleted those messages"
                ),
            }
            was_permitted = permitted;
            sleep(pause).await;
        }
    }

    async fn heartbeat(&self, files: &QueueFiles, old: &State) -> anyhow::Result<State> {
        let Some(queue_id) = files.queue_id()? else { return Ok(State::Off) };
        let until = Instant::now() + LEASE;
        let request = UpdateQueueRequest {
            queue_id: queue_id.clone(),
            heartbeat: true,
            ..Default::default()
        };
        let client = self.client.with_deadline(Instant::now() + HEARTBEAT_TIMEOUT);
        match client.update_queue(request).await {
            Ok(response) => Ok(State::Confirmed { queue_id, until, is_fenced: response.fenced }),
            // Only a node that lags can say this once there is a spool.
            Err(error) if error.needs_upgrade() && !matches!(old, State::Confirmed { .. }) => {
                Ok(State::Off)
            }
            Err(error) => Err(error.into()),
        }
    }
}
