//! The circumstances of a login, and what follows from its result in every protocol.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::sasl::{Denied, Identity};
use crate::connection::printable;
use crate::gateway::Gateway;
use crate::probe;

/// Postfix gives up on a response after ten seconds.
const SMTP_PATIENCE: Duration = Duration::from_secs(8);
const PROBE_PENALTY: Duration = Duration::from_secs(1);

/// What a client logs in to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Imap,
    Smtp,
}

#[derive(Clone, Copy)]
pub struct Attempt {
    pub service: Service,
    pub peer: IpAddr,
    /// An outdated copy of the directory may decide, if no copy is active.
    pub is_reading_room: bool,
}

impl Service {
    /// The name in accounts, and in Dovecot's protocol.
    pub fn name(self) -> &'static str {
        match self {
            Self::Imap => "imap",
            Self::Smtp => "smtp",
        }
    }

    /// Shortens a wait to what this service's clients tolerate.
    pub(super) fn limit(self, wait: Duration) -> Duration {
        match self {
            Self::Imap => wait,
            Self::Smtp => wait.min(SMTP_PATIENCE),
        }
    }
}

impl Attempt {
    pub fn new(service: Service, peer: IpAddr) -> Self {
        Self { service, peer, is_reading_room: false }
    }
}

/// Counts and logs the result of a login, and delays a failure.
///
/// The delay starts at `heard`, before the check, whose duration would show whether the user exists.
pub async fn conclude(
    gateway: &Gateway,
    attempt: Attempt,
    heard: Instant,
    result: &Result<Identity, Denied>,
) {
    let peer = attempt.peer;
    let logins = &gateway.metrics.logins;
    match result {
        Ok(identity) if identity.is_probe => {}
        Ok(identity) => {
            logins.count("ok");
            tracing::info!(%peer, master = identity.master, "logged in");
            tracing::debug!(target: "logins", %peer, user = printable(&identity.user), "accepted");
        }
        // No penalty, and no line for tools that ban addresses: users may share the console's address.
        Err(Denied::Wrong(user)) if probe::is_address(user) => {
            sleep_until(heard + PROBE_PENALTY).await;
        }
        Err(Denied::Wrong(user)) => {
            logins.count("failed");
            tracing::warn!(%peer, "login failed");
            tracing::debug!(target: "logins", %peer, user = printable(user), "refused");
            let penalty = gateway.authenticator.penalties.next(peer);
            sleep_until(heard + attempt.service.limit(penalty)).await;
        }
        Err(Denied::Unavailable(error) | Denied::Unproven(error)) => {
            logins.count("unavailable");
            tracing::error!(%peer, error, "cannot verify a login");
        }
        Err(Denied::UnknownMechanism) => {}
    }
}
