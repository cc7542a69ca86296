//! What systemd is told, where it started the program as a service of `Type=notify`.
//!
//! A node that belongs to no DAG yet is ready as well: `dagctl dag create` has to find it.

use sd_notify::NotifyState;

/// The listeners serve.
pub fn ready() {
    tell(NotifyState::Ready);
}

/// It hands over what it serves, and ends.
pub fn stopping() {
    tell(NotifyState::Stopping);
}

fn tell(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the service manager of a start or stop");
    }
}
