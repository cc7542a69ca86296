//! Requests to other consoles, over mutual TLS.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::http::{Request, StatusCode};
use bytes::Bytes;
use daemon::http::Connection;

use crate::console::Console;
use crate::settings::Origin;
use crate::web::printable;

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
    let request = Request::post(path).body(body.into())?;
    let exchange = async {
        let address = format!("{}:{}", peer.host, peer.port);
        let connection = Connection::open(address, Some(tls.client.clone())).await?;
        let (status, body) = connection.send(request, PEER_BYTES_MAX).await?;
        ensure!(
            status == StatusCode::OK,
            "{status}: {}",
            printable(String::from_utf8_lossy(&body[..body.len().min(500)]))
        );
        Ok(body)
    };
    tokio::time::timeout(PATIENCE, exchange).await.context("it did not respond in time")?
}
