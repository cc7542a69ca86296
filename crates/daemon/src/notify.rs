//! What systemd is told, where it started the program as a service of `Type=notify`.

use sd_notify::NotifyState;

/// Reports that the listeners accept connections.
pub fn ready() {
    tell(NotifyState::Ready);
}

/// Reports that the program has begun to shut down.
pub fn stopping() {
    tell(NotifyState::Stopping);
}

/// Sends signs of life if the unit sets `WatchdogSec`. They stop when the process or its runtime is frozen.
pub async fn feed_watchdog() {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    loop {
        tell(NotifyState::Watchdog);
        tokio::time::sleep(limit / 4).await;
    }
}

fn tell(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        // Log filters that were written for the earlier name of this crate still match.
        tracing::warn!(target: "service_manager", %error, "cannot notify the service manager");
    }
}
