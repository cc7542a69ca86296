//! Listeners, signals, and what is read again from time to time.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use certificates::pem;
use daemon::Signals;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use crate::connection::Connection;
use crate::gateway::Gateway;
use crate::settings::Service;
use crate::{imap, lmtp, managesieve, pop3, proxy, socket, web};

const REFRESH: Duration = Duration::from_secs(30);
/// For commands that are under way at a stop.
const GRACE: Duration = Duration::from_secs(10);
/// For the command that is under way when a login is revoked.
const REVOCATION_GRACE: Duration = Duration::from_secs(2);
const HANDSHAKE_START: Duration = Duration::from_secs(60);

/// Serves until it is told to stop.
pub async fn serve(gateway: Arc<Gateway>) -> anyhow::Result<()> {
    daemon::raise_file_limit();
    let signals = Signals::listen()?;
    let (listen, sessions) = (&gateway.settings.listen, TaskTracker::new());
    refresh(&gateway).await;
    if let Some(listener) = crate::postfix::listen(&gateway).await? {
        tokio::spawn(accept_postfix(gateway.clone(), listener, sessions.clone()));
    }
    crate::api::listen(&gateway, &sessions).await?;
    let bind = async |name, address| {
        socket::bind_tcp(address).await.with_context(|| format!("listen.{name}: {address}"))
    };
    for (service, address) in listen.services() {
        tokio::spawn(accept(
            gateway.clone(),
            bind(service.name(), address).await?,
            service,
            sessions.clone(),
        ));
    }
    if let Some(address) = listen.web {
        tokio::spawn(web::serve(gateway.clone(), bind("web", address).await?));
    }
    if let Some(address) = listen.password {
        let listener = bind("password", address).await?;
        tokio::spawn(crate::password::serve(gateway.clone(), listener, sessions.clone()));
    }
    let reviewer = gateway.clone();
    tokio::spawn(async move { reviewer.authenticator.review_sessions().await });
    tokio::spawn(crate::inventory::report(gateway.clone()));
    tokio::spawn(crate::members::learn(gateway.clone()));
    tokio::spawn(crate::outbox::pass_on(gateway.clone()));
    tracing::info!("listening");
    signals.serve(REFRESH, async |_| refresh(&gateway).await).await;
    gateway.stopping.cancel();
    sessions.close();
    if timeout(GRACE, sessions.wait()).await.is_err() {
        tracing::warn!(
            sessions = sessions.len(),
            "closing sessions that are still open at shutdown"
        );
    }
    crate::postfix::close(&gateway);
    Ok(())
}

async fn refresh(gateway: &Gateway) {
    if let Some(certificate) = &gateway.certificate {
        certificate.reload();
    }
    if let Some(tls) = &gateway.settings.nodes_tls {
        // A file that cannot be read does not replace the certificate in use, so its date stays.
        let expiry = |text: &[u8]| pem::expiry(&pem::chain(text)?[0]);
        if let Ok((_, expiry)) = pem::load("nodes_tls.certificate", &tls.certificate, expiry) {
            gateway.metrics.client_certificate_ends.set(expiry.as_secs() as i64);
        }
    }
    gateway.recent_mailboxes.forget_old();
    gateway.authenticator.refresh().await;
}

async fn accept(
    gateway: Arc<Gateway>,
    listener: TcpListener,
    service: Service,
    sessions: TaskTracker,
) {
    let open = gateway.metrics.connections.get_or_create(&[("listener", service.name())]).clone();
    let next = || {
        daemon::http::accept(
            &listener,
            |error| tracing::warn!(%error, "cannot accept a connection"),
        )
    };
    while let Some((mut stream, peer)) = gateway.stopping.run_until_cancelled(next()).await {
        let (gateway, open) = (gateway.clone(), open.clone());
        sessions.spawn(async move {
            open.inc();
            match client(&gateway, &mut stream, peer, service).await {
                Ok(client) => converse(&gateway, Connection::new(stream, client), service).await,
                Err(error) => tracing::debug!(%peer, %error, "a connection ended"),
            }
            open.dec();
        });
    }
}

/// Serves LMTP to this machine's Postfix, whatever `listen.lmtp` and `lmtp.senders` say.
async fn accept_postfix(gateway: Arc<Gateway>, listener: UnixListener, sessions: TaskTracker) {
    let open = gateway.metrics.connections.get_or_create(&[("listener", "lmtp")]).clone();
    while let Some(stream) = gateway.stopping.run_until_cancelled(socket::accept(&listener)).await {
        let (gateway, open) = (gateway.clone(), open.clone());
        sessions.spawn(async move {
            open.inc();
            converse(&gateway, Connection::local(stream), Service::Lmtp).await;
            open.dec();
        });
    }
}

/// The address of the client, which a load balancer must state and nobody else may.
async fn client(
    gateway: &Gateway,
    stream: &mut TcpStream,
    peer: IpAddr,
    service: Service,
) -> io::Result<IpAddr> {
    let balancers = &gateway.settings.proxy_protocol;
    if balancers.listeners.contains(&service) && balancers.from.contains(peer) {
        let named = proxy::read(stream).await.inspect_err(|error| {
            // A plain TCP health check just closes the connection.
            if error.kind() == io::ErrorKind::InvalidData {
                tracing::warn!(%peer, %error, "rejected a connection from proxy_protocol.from");
            }
        });
        return Ok(named?.unwrap_or(peer));
    }
    // On the other listeners the gateway speaks first, so the connection checks its first input.
    if service.has_implicit_tls() {
        let mut first = [0; 16];
        let count = timeout(HANDSHAKE_START, stream.peek(&mut first)).await??;
        if proxy::is_header(&first[..count]) {
            return Err(proxy::unexpected(peer));
        }
    }
    Ok(peer)
}

async fn converse(gateway: &Gateway, mut connection: Connection, service: Service) {
    let end = connection.end.clone();
    let _ended = end.drop_guard_ref();
    // A session notices at its next read that its login was revoked, but a slow download has none.
    let overdue = async {
        end.cancelled().await;
        sleep(REVOCATION_GRACE).await;
    };
    let result = tokio::select! {
        result = session(gateway, &mut connection, service) => result,
        () = overdue => return,
    };
    if let Err(error) = result {
        tracing::debug!(peer = %connection.peer, %error, "a connection ended");
    }
    connection.close().await;
}

async fn session(
    gateway: &Gateway,
    connection: &mut Connection,
    service: Service,
) -> io::Result<()> {
    if let Some(certificate) = gateway.certificate.as_ref().filter(|_| service.has_implicit_tls()) {
        connection.start_tls(certificate).await?;
    }
    match service {
        Service::Lmtp => Box::pin(lmtp::serve(gateway, connection)).await,
        Service::Imap | Service::Imaps | Service::ReadingRoom => {
            Box::pin(imap::serve(gateway, connection, service == Service::ReadingRoom)).await
        }
        Service::Pop3 | Service::Pop3s => Box::pin(pop3::serve(gateway, connection)).await,
        Service::Managesieve => Box::pin(managesieve::serve(gateway, connection)).await,
    }
}
