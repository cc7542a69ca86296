//! What follows from the result of a login, in every protocol.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::auth::{Attempt, Denied, Identity};
use crate::connection::printable;
use crate::gateway::Gateway;
use crate::probe;

const PROBE_PENALTY: Duration = Duration::from_secs(1);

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
            let mailbox_id = identity.admission.map(|it| tracing::field::display(it.place.mailbox));
            let app_password = identity.app_password.as_ref().map(printable);
            tracing::info!(%peer, master = identity.master, mailbox_id, app_password, "logged in");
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
