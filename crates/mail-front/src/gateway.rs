//! What all sessions share.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Context as _;
use dag_client::{Client, Error, Notifications, Options, Place, Reason, Tls};
use server_tls::ServerCertificate;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::auth::Authenticator;
use crate::metrics::Metrics;
use crate::settings::{KeyPair, Settings};
use crate::slots::Slots;

pub struct Gateway {
    pub settings: Settings,
    pub client: Client,
    pub deliveries: dag_client::Session,
    pub notifications: Notifications,
    pub certificate: Option<ServerCertificate>,
    pub authenticator: Authenticator,
    pub metrics: Metrics,
    /// Connections that have not logged in; this bounds how fast an address can guess.
    pub guests: Slots<IpAddr>,
    pub users: Slots<String>,
    /// A failover wakes all idle sessions at once; so many of them read at a time.
    pub wakeups: Semaphore,
    pub stopping: CancellationToken,
}

impl Gateway {
    pub fn new(settings: Settings) -> anyhow::Result<Self> {
        let tls = settings
            .nodes_tls
            .as_ref()
            .map(|it| Tls::read(&it.authority, Some((&it.certificate, &it.key))));
        let options = Options {
            patience: settings.patience_seconds,
            pause_max: Duration::from_millis(100),
            session_bytes: 256 << 20,
            tls: tls.transpose().context("[nodes_tls]")?,
            ..Options::default()
        };
        let scheme = if options.tls.is_some() { "https" } else { "http" };
        let endpoint = |node: &String| {
            if node.contains("://") { node.clone() } else { format!("{scheme}://{node}") }
        };
        let client =
            Client::connect(settings.nodes.iter().map(endpoint), options).context("nodes")?;
        Ok(Self {
            deliveries: client.session(),
            notifications: Notifications::new(client.clone()),
            client,
            certificate: settings.tls.as_ref().map(KeyPair::open).transpose()?,
            authenticator: Authenticator::new(&settings.auth)?,
            metrics: Metrics::new(),
            guests: Slots::new(100),
            users: Slots::new(settings.imap.connections_per_user),
            wakeups: Semaphore::new(64),
            stopping: CancellationToken::new(),
            settings,
        })
    }

    /// Makes a mailbox, unless another session was quicker.
    pub async fn create_mailbox(&self, address: &str) -> Result<Place, Error> {
        match self.client.create_mailbox(address).await {
            Err(error) if reason(&error) == Some(Reason::MailboxExists) => {
                self.client.locate(address).await
            }
            made => made.map(|made| made.place),
        }
    }
}

/// Why the store refused.
pub fn reason(error: &Error) -> Option<Reason> {
    error.problem().map(|problem| problem.reason)
}
