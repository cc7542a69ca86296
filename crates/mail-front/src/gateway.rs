//! What all sessions share.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use certificates::ServerCertificate;
use daemon::members::Members;
use dag_client::{Client, Error, Notifications, Options, Place, Queue, Reason};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::auth::{Authenticator, Origin};
use crate::budget::Budget;
use crate::dkim::Signers;
use crate::metrics::Metrics;
use crate::outages::Outages;
use crate::queues::Queues;
use crate::quota_warning::QuotaWarnings;
use crate::recent_mailboxes::RecentMailboxes;
use crate::sending::Sending;
use crate::settings::{KeyPair, Settings};
use crate::slots::Slots;

/// How often a session looks for a mailbox that another one may be creating.
const CREATION_POLL: Duration = Duration::from_millis(100);

pub struct Gateway {
    pub settings: Settings,
    pub naming: mail_mime::naming::Naming,
    /// One level and a slash. It is empty if no folders are shared.
    pub shared_prefix: String,
    pub client: Client,
    pub members: Mutex<Members>,
    pub deliveries: dag_client::Session,
    /// For large messages. They have a queue of their own, because one may take minutes on a slow link.
    pub large_deliveries: Client,
    imap_queues: Queues,
    reading_room_queues: Queues,
    pub outages: Outages,
    pub notifications: Notifications,
    pub certificate: Option<ServerCertificate>,
    pub authenticator: Authenticator,
    pub recent_mailboxes: RecentMailboxes,
    pub quota_warnings: QuotaWarnings,
    pub sending: Sending,
    pub signers: Signers,
    pub metrics: Metrics,
    /// Connections that have not logged in; this bounds how fast an address can guess.
    pub guests: Slots<Origin>,
    pub users: Slots<String>,
    /// A failover wakes all idle sessions at once; so many of them read at a time.
    pub wakeups: Semaphore,
    pub read_ahead: Budget,
    pub stopping: CancellationToken,
}

impl Gateway {
    pub fn new(settings: Settings) -> anyhow::Result<Self> {
        let options = Options {
            patience: settings.patience_seconds,
            pause_max: Duration::from_millis(100),
            // The queue limits the deliveries instead.
            session_bytes: usize::MAX,
            tls: settings.read_nodes_tls().context("[nodes_tls]")?,
            ..Options::default()
        };
        let has_tls = options.tls.is_some();
        let endpoint = |node: &String| node_url(node, has_tls);
        let state = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from);
        let members = Members::open(state.as_deref(), &settings.nodes);
        let client =
            Client::connect(members.all().iter().map(endpoint), options).context("nodes")?;
        let metrics = Metrics::new();
        let for_deliveries = || client.with_queue(&Queue::new(256, 128, 32));
        let (naming, shared_prefix) = settings.imap.naming()?;
        Ok(Self {
            naming,
            shared_prefix,
            outages: Outages::new(client.clone(), metrics.unavailable_databases.clone()),
            deliveries: for_deliveries().session(),
            large_deliveries: for_deliveries(),
            imap_queues: Queues::default(),
            reading_room_queues: Queues::default(),
            notifications: Notifications::new(client.clone()),
            certificate: settings.tls.as_ref().map(KeyPair::open).transpose()?,
            authenticator: Authenticator::new(&settings, &client)?,
            quota_warnings: QuotaWarnings::new(settings.quota_warnings.clone(), client.clone()),
            sending: Sending::new(client.clone()),
            signers: Signers::new(client.clone()),
            client,
            members: Mutex::new(members),
            recent_mailboxes: RecentMailboxes::default(),
            metrics,
            guests: Slots::new(100),
            users: Slots::new(settings.imap.connections_per_user),
            wakeups: Semaphore::new(64),
            read_ahead: Budget::default(),
            stopping: CancellationToken::new(),
            settings,
        })
    }

    /// The configured nodes, and those that they have named.
    pub fn nodes(&self) -> Vec<String> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner).all()
    }

    /// The reading room must not wait behind the calls that wait for an active copy.
    pub fn queues(&self, is_reading_room: bool) -> &Queues {
        if is_reading_room { &self.reading_room_queues } else { &self.imap_queues }
    }

    /// Creates a mailbox, unless another session, possibly on another gateway, is quicker.
    pub async fn create_mailbox(&self, address: &str) -> Result<Place, Error> {
        // The directory tells the slower one to wait for a whole reservation, although the mailbox appears at once.
        let created_by_another = async {
            loop {
                tokio::time::sleep(CREATION_POLL).await;
                if let Ok(place) = self.client.locate(address).await {
                    return place;
                }
            }
        };
        tokio::select! {
            place = created_by_another => Ok(place),
            created = self.client.create_mailbox(address) => match created {
                Err(error) if reason(&error) == Some(Reason::MailboxExists) => {
                    self.client.locate(address).await
                }
                created => created.map(|created| created.place),
            },
        }
    }
}

/// The URL of an entry of `nodes`.
pub fn node_url(node: &str, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    if node.contains("://") { node.to_owned() } else { format!("{scheme}://{node}") }
}

/// Why the store refused.
pub fn reason(error: &Error) -> Option<Reason> {
    error.problem().map(|problem| problem.reason)
}
