//! One request on a connection of its own. The caller sets the deadline.

use std::sync::Arc;

use anyhow::anyhow;
use axum::http::header::HOST;
use axum::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_util::task::AbortOnDropHandle;

/// A connection on which nothing has been requested yet. Dropping it closes it.
#[derive(Debug)]
pub struct Connection {
    address: String,
    sender: SendRequest<Full<Bytes>>,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

impl Connection {
    /// Connects to `HOST:PORT`. With TLS, the server's certificate must be valid for the host.
    pub async fn open(address: String, tls: Option<Arc<ClientConfig>>) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(&address).await?;
        let Some(tls) = tls else { return Self::over(stream, address).await };
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        let name = host.trim_matches(['[', ']']).to_owned().try_into()?;
        Self::over(TlsConnector::from(tls).connect(name, stream).await?, address).await
    }

    async fn over(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        address: String,
    ) -> anyhow::Result<Self> {
        let (sender, driver) = handshake(TokioIo::new(stream)).await?;
        Ok(Self { address, sender, _driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
    }

    /// Sends the request with its `Host` header, and reads a response whose body has at most `bytes_max`.
    pub async fn send(
        mut self,
        mut request: Request<Bytes>,
        bytes_max: usize,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        request.headers_mut().insert(HOST, self.address.parse()?);
        let (head, body) = self.sender.send_request(request.map(Full::new)).await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body =
            body.map_err(|error| anyhow!("the response is incomplete or too large: {error}"))?;
        Ok((head.status, body.to_bytes()))
    }
}
