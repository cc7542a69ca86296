//! Connections from anybody: how many there may be, and how long each may keep the server waiting.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use certificates::ServerCertificate;
use daemon::http::{self, Limits};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::client::Client;
use super::site::Site;
use crate::lock;

const CONNECTIONS_MAX: u64 = 4_096;
/// Of one client that is not a proxy. A whole office may share its address.
const CLIENT_CONNECTIONS_MAX: usize = 128;
/// What TLS holds for a reader who does not read.
const TLS_BUFFER: usize = 16 << 10;
/// For the TLS handshake, and for the head of each request.
const IDLE: Duration = Duration::from_secs(10);
const LIMITS: Limits = Limits {
    head_bytes: 16 << 10,
    idle: IDLE,
    stall: Duration::from_secs(20),
    is_single_use: false,
};

/// The open connections. A new one is never refused; an old one makes room, so idle ones keep nobody out.
#[derive(Default)]
struct Seats {
    by_age: BTreeMap<u64, (Client, CancellationToken)>,
    by_client: BTreeSet<(Client, u64)>,
}

impl Seats {
    /// A client that has `each` connections loses one of its own.
    fn take(
        &mut self,
        number: u64,
        client: Client,
        each: Option<usize>,
        total: usize,
    ) -> CancellationToken {
        let own = self.by_client.range((client, 0)..=(client, u64::MAX)).map(|(_, number)| *number);
        let oldest = if each.is_some_and(|each| own.clone().count() >= each) {
            own.min()
        } else {
            self.by_age.keys().next().copied().filter(|_| self.by_age.len() >= total)
        };
        if let Some(oldest) = oldest {
            self.free(oldest);
        }
        let evicted = CancellationToken::new();
        self.by_age.insert(number, (client, evicted.clone()));
        self.by_client.insert((client, number));
        evicted
    }

    fn free(&mut self, number: u64) {
        if let Some((client, evicted)) = self.by_age.remove(&number) {
            self.by_client.remove(&(client, number));
            evicted.cancel();
        }
    }
}

pub async fn serve(
    listener: TcpListener,
    certificate: Option<Arc<ServerCertificate>>,
    site: Arc<Site>,
) {
    let total = http::connection_limit(CONNECTIONS_MAX);
    let seats = Arc::new(Mutex::new(Seats::default()));
    for number in 0..u64::MAX {
        let (stream, peer) =
            http::accept(&listener, |error| tracing::warn!(%error, "cannot accept a connection"))
                .await;
        let each = (!site.proxies.contains(&peer)).then_some(CLIENT_CONNECTIONS_MAX);
        let evicted = lock(&seats).take(number, Client::at(peer), each, total);
        let tls = certificate.as_ref().map(|it| TlsAcceptor::from(it.config()));
        let served = greet(stream, peer, tls, site.clone());
        let seats = seats.clone();
        tokio::spawn(async move {
            evicted.run_until_cancelled(served).await;
            lock(&seats).free(number);
        });
    }
}

async fn greet(stream: TcpStream, peer: IpAddr, tls: Option<TlsAcceptor>, site: Arc<Site>) {
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else { return converse(stream, peer, site).await };
    if let Ok(Ok(mut stream)) = timeout(IDLE, tls.accept(stream)).await {
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER));
        converse(stream, peer, site).await;
    }
}

async fn converse(stream: impl AsyncRead + AsyncWrite + Unpin, peer: IpAddr, site: Arc<Site>) {
    let respond = move |request| site.clone().respond(peer, request);
    let _ = http::serve(stream, LIMITS, pending(), respond).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_many_connections_displaces_only_its_own() {
        let mut seats = Seats::default();
        let mut take =
            |number, client| seats.take(number, Client::at([192, 0, 2, client].into()), Some(2), 3);
        let first = take(0, 1);
        let flood: Vec<_> = (1..10).map(|number| take(number, 2)).collect();
        assert!(!first.is_cancelled());
        assert_eq!(flood.iter().filter(|it| !it.is_cancelled()).count(), 2);
        take(10, 3);
        assert!(first.is_cancelled());
        assert_eq!((seats.by_age.len(), seats.by_client.len()), (3, 3));
    }
}
