//! Listeners, signals, and what is read again from time to time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use server_tls::pem;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use crate::connection::Connection;
use crate::gateway::Gateway;
use crate::{imap, lmtp, web};

const REFRESH: Duration = Duration::from_secs(30);
/// For commands that are under way at a stop.
const GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Service {
    Lmtp,
    Imap,
    Imaps,
    ReadingRoom,
}

/// Serves until it is told to stop.
pub async fn serve(gateway: Arc<Gateway>) -> anyhow::Result<()> {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })
        .context("cannot raise the open file limit")?;
    let (mut terminate, mut interrupt, mut hangup) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
        signal(SignalKind::hangup())?,
    );
    let (listen, sessions) = (&gateway.settings.listen, TaskTracker::new());
    refresh(&gateway).await;
    for (name, address, service) in [
        ("lmtp", listen.lmtp, Some(Service::Lmtp)),
        ("imap", listen.imap, Some(Service::Imap)),
        ("imaps", listen.imaps, Some(Service::Imaps)),
        ("reading_room", listen.reading_room, Some(Service::ReadingRoom)),
        ("web", listen.web, None),
    ] {
        let Some(address) = address else { continue };
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("listen.{name}: {address}"))?;
        match service {
            Some(service) => {
                tokio::spawn(accept(gateway.clone(), listener, name, service, sessions.clone()))
            }
            None => tokio::spawn(web::serve(gateway.clone(), listener)),
        };
    }
    sd_notify::notify(&[NotifyState::Ready]).context("cannot notify the service manager")?;
    tracing::info!("listening");
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            _ = timeout(REFRESH, hangup.recv()) => refresh(&gateway).await,
        }
    }
    gateway.stopping.cancel();
    sessions.close();
    if timeout(GRACE, sessions.wait()).await.is_err() {
        tracing::warn!(
            sessions = sessions.len(),
            "closing sessions that are still open at shutdown"
        );
    }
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
    gateway.authenticator.refresh().await;
}

async fn accept(
    gateway: Arc<Gateway>,
    listener: TcpListener,
    name: &'static str,
    service: Service,
    sessions: TaskTracker,
) {
    let open = gateway.metrics.connections.get_or_create(&[("listener", name)]).clone();
    while let Some(accepted) = gateway.stopping.run_until_cancelled(listener.accept()).await {
        let mut connection = match accepted {
            Ok((stream, peer)) => Connection::new(stream, peer.ip()),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(Duration::from_millis(500)).await;
                continue;
            }
        };
        let (gateway, open) = (gateway.clone(), open.clone());
        sessions.spawn(async move {
            open.inc();
            if let Err(error) = session(&gateway, &mut connection, service).await {
                tracing::debug!(peer = %connection.peer, %error, "a connection ended");
            }
            connection.close().await;
            open.dec();
        });
    }
}

async fn session(
    gateway: &Gateway,
    connection: &mut Connection,
    service: Service,
) -> io::Result<()> {
    if let (Service::Imaps, Some(certificate)) = (service, &gateway.certificate) {
        connection.start_tls(certificate).await?;
    }
    match service {
        Service::Lmtp => Box::pin(lmtp::serve(gateway, connection)).await,
        _ => Box::pin(imap::serve(gateway, connection, service == Service::ReadingRoom)).await,
    }
}
