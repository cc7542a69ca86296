//! SIGTERM and SIGINT stop a service, and SIGHUP makes it reload.

use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::notify;

/// The signals that have arrived since [`Signals::listen`].
#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    /// Whether SIGHUP stops the program too, which suits one that belongs to a terminal.
    pub stops_on_hangup: bool,
}

impl Signals {
    /// Installs the handlers. From now on, these signals take effect only in [`Signals::serve`].
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            stops_on_hangup: false,
        })
    }

    /// Reports the service as ready, and returns when it has to stop. Until then, it calls `reload(true)` after
    /// SIGHUP, and `reload(false)` after each `interval` without one. A reload that waits does not delay the stop.
    pub async fn serve(mut self, interval: Duration, mut reload: impl AsyncFnMut(bool)) {
        notify::ready();
        tokio::spawn(notify::feed_watchdog());
        let reloading = async {
            loop {
                let is_requested = timeout(interval, self.hangup.recv()).await.is_ok();
                if is_requested && self.stops_on_hangup {
                    break;
                }
                reload(is_requested).await;
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            () = reloading => {}
        }
        notify::stopping();
    }
}
