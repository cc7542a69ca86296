//! Accepting connections, and serving the requests of one.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, getrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use super::stall::StallLimit;

/// What one connection may use.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The size of a request's line and headers.
    pub head_bytes: usize,
    /// How long the head of the next request may take to arrive.
    pub idle: Duration,
    /// How long the client may take to read one response.
    pub stall: Duration,
    /// The connection has one request, which is completed even if the client disconnects.
    pub is_single_use: bool,
}

/// Reduces a number of connections so that half of the process's files remain for other uses.
pub fn connection_limit(wanted: u64) -> usize {
    wanted.min(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2) as usize
}

/// Returns the next connection and its peer. It reports each failure and pauses, since the usual cause is a lack of
/// file descriptors.
pub async fn accept(listener: &TcpListener, report: fn(io::Error)) -> (TcpStream, IpAddr) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => return (stream, peer.ip().to_canonical()),
            Err(error) => report(error),
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Serves a connection until it ends. Once `stop` is ready, only the current request is completed.
pub async fn serve<F: Future<Output = Response>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    limits: Limits,
    stop: impl Future<Output = ()>,
    respond: impl Fn(Request) -> F,
) -> hyper::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = respond(request.map(Body::new));
        async move { Ok::<_, Infallible>(response.await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.idle)
        .max_buf_size(limits.head_bytes)
        .keep_alive(!limits.is_single_use)
        .half_close(limits.is_single_use)
        .serve_connection(TokioIo::new(StallLimit::new(stream, limits.stall)), service);
    let mut served = pin!(served);
    tokio::select! {
        result = served.as_mut() => return result,
        () = stop => {}
    }
    served.as_mut().graceful_shutdown();
    served.await
}
