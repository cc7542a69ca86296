//! Requests to other consoles, over mutual TLS.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use axum::http::header::HOST;
use axum::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::printable;
use crate::console::Console;
use crate::settings::Origin;

pub const PEER_BYTES_MAX: usize = 8 << 20;
const PATIENCE: Duration = Duration::from_secs(20);

/// Posts to a [peer route](super::Route::peer), and returns the body of a successful response.
pub async fn post(
    console: &Console,
    peer: &Origin,
    path: &str,
    body: impl Into<Bytes>,
) -> anyhow::Result<Bytes> {
    let tls = console.credentials.service().context("a personal console has no peers")?;
    let (address, body) = (format!("{}:{}", peer.host, peer.port), Full::new(body.into()));
    let exchange = async {
        let stream = TcpStream::connect(&address).await?;
        let name = peer.bare_host().to_owned().try_into()?;
        let stream = TlsConnector::from(tls.client.clone()).connect(name, stream).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = Request::post(path).header(HOST, &address).body(body)?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, PEER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| anyhow!(error))?.to_bytes();
        ensure!(
            head.status == StatusCode::OK,
            "{}: {}",
            head.status,
            printable(String::from_utf8_lossy(&body[..body.len().min(500)]))
        );
        Ok(body)
    };
    tokio::time::timeout(PATIENCE, exchange).await.context("it did not respond in time")?
}
