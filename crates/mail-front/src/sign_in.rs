//! The SASL exchange of IMAP, POP3 and ManageSieve, which differ only in how they frame it.

use std::io;
use std::time::Duration;

use base64::prelude::*;
use tokio::time::Instant;

use crate::auth::{Attempt, Denied, Identity, Origin, Service, Step};
use crate::connection::{Connection, GUEST_BYTES};
use crate::gateway::Gateway;
use crate::slots::Slot;
use crate::{login_result, managesieve_words};

/// The time from the greeting to the login.
pub const LOGIN_WITHIN: Duration = Duration::from_secs(180);
pub const TOO_MANY_GUESTS: &str = "too many unauthenticated connections from your address";

/// Why a client is not logged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    NeedsTls,
    Cancelled,
    Wrong,
    Unavailable,
    UnknownMechanism,
}

impl Refusal {
    pub fn text(self) -> &'static str {
        match self {
            Self::NeedsTls => "authentication requires TLS: use STARTTLS",
            Self::Cancelled => "authentication cancelled, or invalid base64",
            Self::Wrong => "invalid user name or password",
            Self::Unavailable => "authentication is temporarily unavailable; try again later",
            Self::UnknownMechanism => "unsupported authentication mechanism",
        }
    }
}

/// Counts a connection that has not logged in. None if its address has too many. A trusted proxy is not counted.
pub fn admit<'a>(
    gateway: &'a Gateway,
    connection: &Connection,
) -> Option<Option<Slot<'a, Origin>>> {
    match gateway.settings.imap.proxies.contains(connection.peer) {
        true => Some(None),
        false => gateway.guests.take(connection.peer.into()).map(Some),
    }
}

/// Takes the client's address from the arguments of a trusted proxy's XCLIENT, as Dovecot sends it. Returns whether it
/// had one.
pub fn take_client<'w>(
    connection: &mut Connection,
    mut words: impl Iterator<Item = &'w str>,
) -> bool {
    let address = words.find_map(|it| it.strip_prefix("ADDR=")?.parse::<std::net::IpAddr>().ok());
    address.inspect(|it| connection.peer = it.to_canonical()).is_some()
}

pub fn takes_passwords(gateway: &Gateway, connection: &Connection) -> bool {
    connection.has_tls || gateway.settings.insecure
}

/// After a success, the connection ends when the login is revoked.
pub async fn authenticate(
    gateway: &Gateway,
    connection: &mut Connection,
    attempt: Attempt,
    mechanism: &str,
    mut response: Option<Vec<u8>>,
) -> io::Result<Result<Identity, Refusal>> {
    if !takes_passwords(gateway, connection) {
        return Ok(Err(Refusal::NeedsTls));
    }
    let mut heard = Instant::now();
    let result = match gateway.authenticator.begin(mechanism, attempt).await {
        Err(denied) => Err(denied),
        Ok(mut exchange) => loop {
            heard = Instant::now();
            let (bytes, identity) = match exchange.step(response.as_deref()).await {
                Ok(Step::Done(identity, last)) if last.is_empty() => break Ok(identity),
                Ok(Step::Done(identity, last)) => (last, Some(identity)),
                Ok(Step::Challenge(bytes)) => (bytes, None),
                Err(denied) => break Err(denied),
            };
            response = challenge(connection, attempt.service, &bytes).await?;
            match (&response, identity) {
                (None, _) => return Ok(Err(Refusal::Cancelled)),
                (Some(_), Some(identity)) => break Ok(identity),
                (Some(_), None) => {}
            }
        },
    };
    login_result::conclude(gateway, attempt, heard, &result).await;
    if let Ok(identity) = &result {
        gateway.authenticator.watch(identity, attempt, &connection.end);
    }
    Ok(result.map_err(|denied| match denied {
        Denied::Wrong(_) => Refusal::Wrong,
        Denied::Unavailable(_) | Denied::Unproven(_) => Refusal::Unavailable,
        Denied::UnknownMechanism => Refusal::UnknownMechanism,
    }))
}

/// None if the client cancels.
async fn challenge(
    connection: &mut Connection,
    service: Service,
    bytes: &[u8],
) -> io::Result<Option<Vec<u8>>> {
    let encoded = BASE64_STANDARD.encode(bytes);
    let response = if service == Service::Sieve {
        connection.line(format_args!("\"{encoded}\""));
        managesieve_words::read_string(connection).await?
    } else {
        connection.line(format_args!("+ {encoded}"));
        Some(connection.read_line(GUEST_BYTES).await?.into())
    };
    Ok(response.and_then(|it| BASE64_STANDARD.decode(it).ok()))
}
