//! Posts a lesson to the controller of each Rspamd.

use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use daemon::http::{Connection, Request, StatusCode};
use futures::future::join_all;
use tokio::time::timeout;

use super::Verdict;
use crate::connection::printable;
use crate::settings::Outbox;

const PATIENCE: Duration = Duration::from_secs(20);
const RESPONSE_BYTES: usize = 64 << 10;

/// Succeeds if any controller accepts a connection.
pub async fn reach(settings: &Outbox) -> anyhow::Result<()> {
    let opened =
        settings.rspamd.iter().map(|it| timeout(PATIENCE, Connection::open(it.clone(), None)));
    let is_open = join_all(opened).await.iter().any(|it| matches!(it, Ok(Ok(_))));
    is_open.then_some(()).context("no Rspamd accepts a connection")
}

/// If one controller fails, all get the lesson again later. Those that have learned it then ignore it.
pub async fn teach(settings: &Outbox, path: &str, message: Bytes) -> anyhow::Result<Verdict> {
    let password = settings.rspamd_password()?;
    let post = async |address: &String| {
        let request =
            password.iter().fold(Request::post(path), |request, it| request.header("Password", it));
        let request = request.body(message.clone())?;
        let (status, body) =
            Connection::open(address.clone(), None).await?.send(request, RESPONSE_BYTES).await?;
        match status {
            // 208 is a repetition, and 204 a message that is too short to learn from.
            _ if status.is_success() => Ok(Verdict::Accepted),
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => {
                Ok(Verdict::Refused(status.to_string()))
            }
            _ => bail!("{status}: {}", printable(String::from_utf8_lossy(&body))),
        }
    };
    let mut verdict = Verdict::Accepted;
    let results = join_all(settings.rspamd.iter().map(|it| timeout(PATIENCE, post(it)))).await;
    for (address, result) in settings.rspamd.iter().zip(results) {
        let result = result.unwrap_or_else(|late| Err(late.into()));
        if let refused @ Verdict::Refused(_) =
            result.with_context(|| format!("Rspamd at {address}"))?
        {
            verdict = refused;
        }
    }
    Ok(verdict)
}
