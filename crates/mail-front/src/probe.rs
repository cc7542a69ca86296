//! What differs for the console's probes, which otherwise take the same path as users' mail.
//!
//! Probes are repeated every few seconds during an outage, and the console reports their results. They therefore stay
//! out of the log and the counters, and are not waited for longer than the console waits.

use std::time::Duration;

use dag_client::Place;
use dag_types::probe;

/// The longest wait for the mail store in a probe's delivery or login.
pub const PATIENCE: Duration = Duration::from_secs(10);

tokio::task_local! {
    static IS_PROBE: bool;
}

/// Whether this is the address, and the login name, of a probe mailbox.
pub fn is_address(address: &str) -> bool {
    probe::database_of_address(address).is_some()
}

pub fn is_place(place: Place) -> bool {
    probe::is_mailbox(&place.mailbox.0)
}

/// Runs a part of an IMAP session.
pub fn scope<F: Future>(is_probe: bool, work: F) -> impl Future<Output = F::Output> {
    IS_PROBE.scope(is_probe, work)
}

/// Whether the current task works for a probe's IMAP session.
pub fn is_current() -> bool {
    IS_PROBE.try_with(|is_probe| *is_probe).unwrap_or(false)
}
