//! `listen.password`: users change their own password from webmail, with `POST /password` and the old password.

#[cfg(test)]
mod fuzz_test;
mod http;

use std::net::IpAddr;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;

use crate::auth::{Attempt, ChangeError, Denied, Identity, Service};
use crate::connection::printable;
use crate::gateway::Gateway;
use crate::login_result;
use http::{Form, Reply};

pub async fn serve(gateway: Arc<Gateway>, listener: TcpListener, sessions: TaskTracker) {
    let open = gateway.metrics.connections.get_or_create(&[("listener", "password")]).clone();
    let next = || {
        daemon::http::accept(
            &listener,
            |error| tracing::warn!(%error, "cannot accept a connection"),
        )
    };
    while let Some((stream, peer)) = gateway.stopping.run_until_cancelled(next()).await {
        let gateway = gateway.clone();
        let open = open.clone();
        sessions.spawn(async move {
            open.inc();
            converse(&gateway, stream, peer).await;
            open.dec();
        });
    }
}

async fn converse(gateway: &Gateway, stream: TcpStream, peer: IpAddr) {
    // The slot is shared with IMAP logins and held during a penalty, which limits how fast an address can guess.
    let Some(_slot) = gateway.guests.take(peer.into()) else { return };
    let change = |form| change(gateway, peer, form);
    let Some(certificate) = &gateway.certificate else { return http::serve(stream, change).await };
    let handshake = TlsAcceptor::from(certificate.config()).accept(stream);
    if let Ok(Ok(stream)) = timeout(http::PATIENCE, handshake).await {
        http::serve(stream, change).await;
    }
}

async fn change(gateway: &Gateway, peer: IpAddr, form: Form) -> Reply {
    // The user is logged in to webmail, so the restrictions for IMAP apply.
    let attempt = Attempt::new(Service::Imap, peer);
    let heard = Instant::now();
    let verified = gateway.authenticator.verify_owner(&form.user, form.old.as_bytes(), attempt);
    let (directory, owner) = match verified.await {
        Ok(verified) => verified,
        Err(denied) => {
            let reply = match denied {
                Denied::Wrong(_) => Reply::WrongPassword,
                _ => Reply::Unavailable,
            };
            login_result::conclude(gateway, attempt, heard, &Err::<Identity, _>(denied)).await;
            return reply;
        }
    };
    let mailbox_id = owner.mailbox_id.clone();
    match directory.change_password(owner, form.new.into_bytes()).await {
        Ok(()) => {
            tracing::info!(%peer, mailbox_id, "a user changed their password");
            tracing::debug!(target: "logins", %peer, user = printable(&form.user), "changed");
            Reply::Changed
        }
        Err(ChangeError::Unsuitable(rule)) => Reply::Unsuitable(rule),
        Err(ChangeError::Overtaken) => Reply::Overtaken,
        Err(ChangeError::Unconfirmed(error)) => {
            tracing::error!(%peer, mailbox_id, error, "cannot confirm the change of a password");
            Reply::Unconfirmed
        }
    }
}
