//! Connections: how many there may be, and how long each may keep the console waiting.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use axum::extract::Request;
use daemon::http::{self, Limits};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::front::Front;
use crate::console::{Console, Route};
use crate::lock;
use crate::web::person::Presented;

const CONNECTIONS_MAX: u64 = 2_048;
const LIMITS: Limits = Limits {
    // Authenticating proxies forward large cookies.
    head_bytes: 32 << 10,
    idle: Duration::from_secs(30),
    stall: Duration::from_secs(20),
    is_single_use: false,
};
/// What the kernel and TLS each hold for a reader who does not read.
const SEND_BUFFERS: (u32, usize) = (64 << 10, 16 << 10);
/// It includes the time in which a person chooses a client certificate.
const HANDSHAKE: Duration = Duration::from_secs(30);
/// How long open requests may delay the end of the program.
const LAST_REQUESTS: Duration = Duration::from_secs(10);
/// The first byte of a TLS handshake (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// What the requests of a connection know about it.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) presented: Presented,
    pub(super) seat: Arc<Seat>,
}

/// A connection's place among those that are open.
#[derive(Default)]
pub(super) struct Seat {
    /// It has carried a request of somebody who has signed in.
    pub(super) is_known: AtomicBool,
    evicted: CancellationToken,
}

/// The open connections, oldest first.
#[derive(Default)]
struct Seats(BTreeMap<u64, Arc<Seat>>);

impl Seats {
    /// Closes one connection if there are `limit`. Strangers go first, so they cannot keep anybody out.
    fn make_room(&mut self, limit: usize) -> bool {
        if self.0.len() < limit {
            return false;
        }
        let oldest = self.0.iter().min_by_key(|(_, seat)| seat.is_known.load(Relaxed));
        let oldest = oldest.map(|(number, _)| *number);
        oldest.and_then(|number| self.0.remove(&number)).map(|seat| seat.evicted.cancel()).is_some()
    }
}

pub fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.set_send_buffer_size(SEND_BUFFERS.0)?;
        socket.bind(address)?;
        socket.listen(1_024)
    };
    listen().with_context(|| format!("cannot listen at {address}"))
}

/// Serves these routes until the console stops.
pub async fn serve(console: Arc<Console>, listener: TcpListener, routes: Vec<Route>) {
    let front = Front::new(console.clone(), routes);
    let limit = http::connection_limit(CONNECTIONS_MAX);
    let (seats, tasks) = (Arc::new(Mutex::new(Seats::default())), TaskTracker::new());
    for number in 0.. {
        let next =
            http::accept(&listener, |error| tracing::warn!(%error, "cannot accept a connection"));
        let Some((stream, _)) = console.stopping.run_until_cancelled(next).await else { break };
        if lock(&seats).make_room(limit) {
            console.metrics.evictions.inc();
        }
        let seat = Arc::new(Seat::default());
        lock(&seats).0.insert(number, seat.clone());
        let (console, front, seats) = (console.clone(), front.clone(), seats.clone());
        tasks.spawn(async move {
            console.metrics.connections.inc();
            seat.evicted.run_until_cancelled(greet(&console, front, stream, seat.clone())).await;
            console.metrics.connections.dec();
            lock(&seats).0.remove(&number);
        });
    }
    drop(listener);
    tasks.close();
    let _ = timeout(LAST_REQUESTS, tasks.wait()).await;
}

async fn greet(console: &Console, front: Front, mut stream: TcpStream, seat: Arc<Seat>) {
    let _ = stream.set_nodelay(true);
    let Some(tls) = console.credentials.service() else {
        let connection = Connection { presented: Presented::default(), seat };
        return converse(console, front, stream, connection).await;
    };
    let handshake = async {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE {
            let url = &console.settings.url;
            let text = format!("This console requires HTTPS. Open {url}\nCode: https-required\n");
            let head = "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain";
            let response = format!("{head}\r\nContent-Length: {}\r\n\r\n{text}", text.len());
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await?;
            // Closing with unread bytes would reset the connection before the response is read.
            tokio::io::copy(&mut stream.take(LIMITS.head_bytes as u64), &mut tokio::io::sink())
                .await?;
            return Err(std::io::Error::other("the client does not use TLS"));
        }
        TlsAcceptor::from(tls.server.clone()).accept(stream).await
    };
    match console.stopping.run_until_cancelled(timeout(HANDSHAKE, handshake)).await {
        Some(Ok(Ok(mut stream))) => {
            let session = stream.get_mut().1;
            session.set_buffer_limit(Some(SEND_BUFFERS.1));
            let presented = Presented::of(session.peer_certificates().unwrap_or_default());
            converse(console, front, stream, Connection { presented, seat }).await;
        }
        Some(Ok(Err(error))) => tracing::debug!(%error, "a handshake failed"),
        Some(Err(_)) | None => {}
    }
}

async fn converse(
    console: &Console,
    front: Front,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: Connection,
) {
    let respond = move |mut request: Request| {
        request.extensions_mut().insert(connection.clone());
        front.clone().respond(request)
    };
    let _ = http::serve(stream, LIMITS, console.stopping.cancelled(), respond).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_stranger_makes_room_before_anybody_who_has_signed_in() {
        let seat = |is_known: bool| Arc::new(Seat { is_known: is_known.into(), ..Seat::default() });
        let all = [seat(true), seat(false), seat(false), seat(true)];
        let mut seats = Seats((0..).zip(all.clone()).collect());
        assert!(!seats.make_room(5));
        for evicted in [1, 2, 0] {
            assert!(!all[evicted].evicted.is_cancelled());
            assert!(seats.make_room(1));
            assert!(all[evicted].evicted.is_cancelled());
        }
    }
}
