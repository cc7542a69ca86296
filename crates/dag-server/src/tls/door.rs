//! A listener with TLS: who comes in has shaken hands.
//!
//! The handshakes are made here and not inside tonic, so that each uses the certificates of its
//! moment, and so that somebody who speaks without TLS is told so instead of seeing a connection
//! that closes. One slow hand holds nobody else up.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::identity::identity;
use super::web::WebTls;
use super::{HANDSHAKE, Tls};
use crate::clock;
use crate::guard::{Guard, Guarded};
use crate::intake::{Intake, PacedStream};

/// Handshakes under way at one listener.
const HANDSHAKES_MAX: usize = 1024;
/// Connections that have shaken hands and were not taken yet.
const QUEUE: usize = 16;
/// How long somebody who was refused may take to read why.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// The first byte of TLS: a record with a handshake.
const HANDSHAKE_RECORD: u8 = 0x16;
/// What anybody without TLS is told.
const TLS_IS_SPOKEN: &str = "this listener of Holdfast speaks TLS: connect with https and the \
                             DAG's CA certificate (dagctl: --tls-authority)";

/// The same at the listener for HTTP.
const WEB_SPEAKS_TLS: &str = "this listener of Holdfast speaks TLS: connect with https";

/// Who has to show what.
#[derive(Clone)]
pub enum Door {
    /// Nothing is asked and nothing is hidden.
    Open,
    /// Other nodes and operators.
    Members(Arc<Tls>, Arc<Guard>),
    /// Front ends.
    Clients(Arc<Tls>, Arc<Guard>),
    /// Whoever asks by HTTP.
    Web(Arc<WebTls>),
}

impl Door {
    /// That of other nodes and of operators.
    pub fn for_members(tls: Option<Arc<Tls>>, guard: Arc<Guard>) -> Self {
        tls.map_or(Self::Open, |tls| Self::Members(tls, guard))
    }

    /// That of front ends.
    pub fn for_clients(tls: Option<Arc<Tls>>, guard: Arc<Guard>) -> Self {
        tls.map_or(Self::Open, |tls| Self::Clients(tls, guard))
    }

    /// That of Prometheus and load balancers.
    pub fn for_web(tls: Option<Arc<WebTls>>) -> Self {
        tls.map_or(Self::Open, Self::Web)
    }

    /// What anybody without TLS is told.
    fn words(&self) -> &'static str {
        match self {
            Self::Web(_) => WEB_SPEAKS_TLS,
            _ => TLS_IS_SPOKEN,
        }
    }

    /// With the certificates of this moment; `None` without TLS.
    fn acceptor(&self) -> Option<TlsAcceptor> {
        match self {
            Self::Open => None,
            Self::Members(tls, _) => Some(tls.current().members.clone().into()),
            Self::Clients(tls, _) => Some(tls.current().clients.clone().into()),
            Self::Web(tls) => Some(tls.server().into()),
        }
    }
}

/// Serves what comes through a door, until told to stop.
pub async fn serve(
    server: Server,
    routes: Routes,
    listener: TcpListener,
    door: Door,
    intake: Option<Intake>,
    stopping: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let (routes, stopped) = (routes.prepare(), stopping.clone().cancelled_owned());
    match door.clone() {
        Door::Open => {
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            let incoming = incoming.map_ok(move |it| PacedStream::new(it, intake.clone()));
            server.serve_with_incoming_shutdown(routes, incoming, stopped).await
        }
        Door::Web(_) => {
            let incoming = incoming(listener, door, stopping, Ok);
            let incoming = incoming.map_ok(move |it| PacedStream::new(it, intake.clone()));
            server.serve_with_incoming_shutdown(routes, incoming, stopped).await
        }
        Door::Members(tls, guard) | Door::Clients(tls, guard) => {
            let guarded = Guarded { guard: guard.clone(), routes };
            let incoming = incoming(listener, door, stopping, move |stream| {
                let (socket, session) = stream.get_ref();
                let (address, own) = (socket.peer_addr()?.ip(), socket.local_addr()?.ip());
                let chain = session.peer_certificates().unwrap_or_default();
                let identity = identity(&tls.current().files, chain, address, own);
                Ok(guard.accept(stream, identity))
            });
            let incoming = incoming.map_ok(move |it| PacedStream::new(it, intake.clone()));
            server.serve_with_incoming_shutdown(guarded, incoming, stopped).await
        }
    }
}

/// Serves the connections that other nodes relay. Their clients have no known address, so no certificate counts as a
/// node's or as local.
pub async fn serve_relayed(
    server: Server,
    routes: Routes,
    arrivals: mpsc::Receiver<DuplexStream>,
    door: Door,
    stopping: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let (routes, stopped) = (routes.prepare(), stopping.cancelled_owned());
    let arrivals = ReceiverStream::new(arrivals);
    let Door::Clients(tls, guard) = door.clone() else {
        return server
            .serve_with_incoming_shutdown(routes, arrivals.map(io::Result::Ok), stopped)
            .await;
    };
    let guarded = Guarded { guard: guard.clone(), routes };
    let handshakes = arrivals.map(move |stream| {
        let (acceptor, tls, guard) = (door.acceptor(), tls.clone(), guard.clone());
        async move {
            let stream = timeout(HANDSHAKE, acceptor?.accept(stream)).await.ok()?.ok()?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let (address, own) = (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::LOCALHOST.into());
            let identity = identity(&tls.current().files, chain, address, own);
            Some(io::Result::Ok(guard.accept(stream, identity)))
        }
    });
    let incoming = handshakes.buffer_unordered(HANDSHAKES_MAX).filter_map(std::future::ready);
    server.serve_with_incoming_shutdown(guarded, incoming, stopped).await
}

/// The connections that have shaken hands, each as `wrap` makes it.
fn incoming<S: Send + 'static>(
    listener: TcpListener,
    door: Door,
    stopping: CancellationToken,
    wrap: impl Fn(TlsStream<TcpStream>) -> io::Result<S> + Clone + Send + 'static,
) -> ReceiverStream<io::Result<S>> {
    let (sender, accepted) = mpsc::channel(QUEUE);
    tokio::spawn(accept(listener, door, sender, stopping, wrap));
    ReceiverStream::new(accepted)
}

async fn accept<S: Send + 'static>(
    listener: TcpListener,
    door: Door,
    accepted: mpsc::Sender<io::Result<S>>,
    stopping: CancellationToken,
    wrap: impl Fn(TlsStream<TcpStream>) -> io::Result<S> + Clone + Send + 'static,
) {
    let room = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let told = Arc::new(AtomicU64::new(0));
    loop {
        let permit = room.clone().acquire_owned().await.expect("never closed");
        let connection = tokio::select! {
            () = stopping.cancelled() => return,
            connection = listener.accept() => connection,
        };
        let Ok((stream, from)) = connection else {
            // No file handles are left, for instance: trying again at once would not help.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let (door, accepted, told, wrap) =
            (door.clone(), accepted.clone(), told.clone(), wrap.clone());
        tokio::spawn(async move {
            let admitted = timeout(HANDSHAKE, admit(stream, &door)).await;
            match admitted.map(|admitted| admitted?.map(wrap).transpose()) {
                Ok(Ok(Some(stream))) => drop(accepted.send(Ok(stream)).await),
                Ok(Ok(None)) => {
                    tracing::info!(peer = %from, "rejected a connection that does not use TLS")
                }
                Ok(Err(error)) => tell(from, &error, &told),
                Err(_) => tracing::debug!(peer = %from, "TLS handshake timed out"),
            }
            drop(permit);
        });
    }
}

/// A connection that was closed before anything was said is a probe, and no news. Who is turned
/// away comes back at once, so one line in ten seconds has to do for all.
fn tell(from: SocketAddr, error: &io::Error, told: &AtomicU64) {
    let now = clock::wall().0 / 10_000;
    match error.kind() {
        io::ErrorKind::InvalidData if told.swap(now, Ordering::Relaxed) != now => {
            tracing::warn!(peer = %from, %error, "TLS handshake failed")
        }
        _ => tracing::debug!(peer = %from, %error, "connection dropped during the TLS handshake"),
    }
}

/// Shakes hands; `None` with those who speak without TLS.
async fn admit(stream: TcpStream, door: &Door) -> io::Result<Option<TlsStream<TcpStream>>> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    match door.acceptor().filter(|_| first[0] == HANDSHAKE_RECORD) {
        Some(acceptor) => match acceptor.accept(stream).into_fallible().await {
            Ok(stream) => Ok(Some(stream)),
            Err((error, stream)) => {
                let _ = timeout(LAST_WORDS, hear_out(stream)).await;
                Err(error)
            }
        },
        None => turn_away(stream, door.words()).await.map(|()| None),
    }
}

/// Says in the caller's own protocol what is wrong.
async fn turn_away(mut stream: TcpStream, words: &str) -> io::Result<()> {
    let mut said = [0; 256];
    let length = stream.read(&mut said).await?;
    if said[..length].starts_with(b"PRI") {
        stream.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await?;
        // The call itself comes after the greeting; the answer has to find it.
        tokio::time::sleep(Duration::from_millis(50)).await;
        stream.write_all(&go_away(words)).await?;
    } else {
        let length = words.len() + 1;
        let head = format!("HTTP/1.1 400 Bad Request\r\nContent-Length: {length}\r\n");
        let text = format!("{head}Connection: close\r\n\r\n{words}\n");
        stream.write_all(text.as_bytes()).await?;
    }
    hear_out(stream).await
}

/// Ends a connection from this side and reads the other to its end: what is unread when a
/// connection closes would take the last answer with it, and a caller that was refused would see
/// no more than a broken pipe.
async fn hear_out(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut said = [0; 256];
    while stream.read(&mut said).await? > 0 {}
    Ok(())
}

/// Types of HTTP/2 frames (RFC 9113 section 6).
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
/// RFC 9113 section 7: what lies below the connection is not secure enough.
const INADEQUATE_SECURITY: u32 = 0xc;

/// The frame that ends a connection, with a reason for people (RFC 9113 section 6.8).
fn go_away(reason: &str) -> Vec<u8> {
    let length = (8 + reason.len()) as u32;
    let mut frame = length.to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[GOAWAY, 0]);
    // On stream 0, and none was worked on.
    frame.extend_from_slice(&[0; 8]);
    frame.extend_from_slice(&INADEQUATE_SECURITY.to_be_bytes());
    frame.extend_from_slice(reason.as_bytes());
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frame_that_ends_a_connection_has_its_length_and_its_reason() {
        let frame = go_away("no");
        let expected: [u8; 17] = [0, 0, 10, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12];
        assert_eq!(frame[..17], expected);
        assert_eq!(&frame[17..], b"no");
    }

    #[tokio::test]
    async fn whoever_speaks_http_without_tls_is_told_in_words() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let turned_away = async {
            {
                let stream = listener.accept().await.unwrap().0;
                turn_away(stream, TLS_IS_SPOKEN).await.unwrap();
            }
        };
        let asked = async {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            answer
        };
        let (answer, ()) = tokio::join!(asked, turned_away);
        assert!(answer.ends_with(&format!("{TLS_IS_SPOKEN}\n")), "{answer}");
    }
}
