//! Accepts Postfix's connections. The protocols have no authentication, so a socket's permissions or the client's
//! address decide who may connect.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use daemon::queue_files::QueueFiles;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::Protocol;
use super::recovery::request_reloads;
use super::shadows::Shadows;
use super::store::Backend;
use super::wire::Wire;
use crate::connection::Stream;
use crate::gateway::Gateway;
use crate::socket::{bind, bind_tcp};

/// Of so many connections that are dropped for one cause, the first is logged.
const LOGGED_EVERY: u64 = 100;

enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener),
}

/// Starts the listeners that are configured. They run until the process exits. Returns the socket for LMTP.
pub async fn listen(gateway: &Arc<Gateway>) -> anyhow::Result<Option<UnixListener>> {
    let settings = &gateway.settings.postfix;
    let mut directory = settings.directory.as_deref();
    // Postfix may be installed later, and IMAP must not wait for that.
    if let Some(missing) = directory.take_if(|it| matches!(it.try_exists(), Ok(false))) {
        tracing::warn!(
            directory = %missing.display(),
            "postfix.directory does not exist, so Postfix cannot connect; run `dagctl postfix apply`"
        );
    }
    let shadows = Shadows::start(directory.map(|it| QueueFiles(it.into())), gateway.client.clone());
    let shadows = shadows.context("postfix.directory")?;
    let backend = Arc::new(Backend {
        gateway: gateway.clone(),
        domains: Default::default(),
        logins: Default::default(),
        shadows,
        failed_lookups: Default::default(),
    });
    if let Some(directory) = directory {
        tokio::spawn(request_reloads(backend.clone(), directory.join(Protocol::Socketmap.name())));
    }
    for protocol in Protocol::ALL {
        let name = protocol.name();
        if let Some(listener) = bind_in(directory, name).await? {
            tokio::spawn(accept(backend.clone(), Listener::Unix(listener), protocol));
        }
        if let Some(address) = protocol.address(settings) {
            let listener = bind_tcp(address).await;
            let listener = listener.with_context(|| format!("postfix.{name}: {address}"))?;
            tokio::spawn(accept(backend.clone(), Listener::Tcp(listener), protocol));
        }
    }
    bind_in(directory, "lmtp").await
}

/// Records that the gateway has stopped cleanly.
pub fn close(gateway: &Gateway) {
    if let Some(directory) = &gateway.settings.postfix.directory
        && let Err(error) = QueueFiles(directory.clone()).close()
    {
        tracing::debug!(%error, "cannot record the clean stop in postfix.directory");
    }
}

async fn bind_in(directory: Option<&Path>, name: &str) -> anyhow::Result<Option<UnixListener>> {
    let Some(path) = directory.map(|it| it.join(name)) else { return Ok(None) };
    bind(&path).await.map(Some).with_context(|| format!("postfix.directory: {}", path.display()))
}

impl Listener {
    /// Returns no address for a Unix socket.
    async fn accept(&self) -> io::Result<(Wire<Box<dyn Stream>>, Option<IpAddr>)> {
        match self {
            Self::Unix(listener) => {
                let stream = listener.accept().await?.0;
                // A process in another namespace has the ID 0.
                let process = stream.peer_cred()?.pid().filter(|it| *it != 0);
                let mut wire = Wire::<Box<dyn Stream>>::new(Box::new(stream));
                wire.process = process;
                Ok((wire, None))
            }
            Self::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                // Fails only if the client is gone, which the first read shows.
                drop(stream.set_nodelay(true));
                Ok((Wire::new(Box::new(stream)), Some(peer.ip().to_canonical())))
            }
        }
    }
}

async fn accept(backend: Arc<Backend>, listener: Listener, protocol: Protocol) {
    let gateway = &*backend.gateway;
    let settings = &gateway.settings.postfix;
    let slots = Arc::new(Semaphore::new(settings.connections));
    let open = gateway.metrics.connections.get_or_create(&[("listener", protocol.label())]).clone();
    loop {
        let (wire, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(Duration::from_millis(500)).await;
                continue;
            }
        };
        if let Some(peer) = peer.filter(|it| !settings.from.contains(*it)) {
            report(gateway, protocol, "unlisted", &format!("{peer} is not listed in postfix.from"));
            continue;
        }
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            report(gateway, protocol, "limit", "the limit postfix.connections is reached");
            continue;
        };
        let backend = backend.clone();
        let open = open.clone();
        tokio::spawn(async move {
            open.inc();
            converse(&backend, wire, protocol).await;
            open.dec();
            drop(slot);
        });
    }
}

async fn converse(backend: &Backend, mut wire: Wire<Box<dyn Stream>>, protocol: Protocol) {
    let gateway = &backend.gateway;
    let Err(error) = protocol.serve(&mut wire, backend).await else { return };
    match error.kind() {
        ErrorKind::InvalidData => report(gateway, protocol, "malformed", &error.to_string()),
        ErrorKind::TimedOut => report(gateway, protocol, "timeout", "the client is too slow"),
        _ => tracing::debug!(%error, "a connection ended"),
    }
}

fn report(gateway: &Gateway, protocol: Protocol, cause: &'static str, error: &str) {
    let listener = protocol.label();
    let earlier = gateway.metrics.postfix.count_dropped(listener, cause);
    if earlier.is_multiple_of(LOGGED_EVERY) {
        tracing::warn!(listener, error, earlier, "closed a connection");
    }
}
