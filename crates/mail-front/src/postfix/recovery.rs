//! Has Postfix reloaded at the end of an outage, because an smtpd process remembers a failed lookup of a domain.

use std::fs::{self, FileTimes};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;
use tokio::time::timeout;

use super::store::{Backend, Store as _};

/// The outage continues while lookups fail within this time of each other.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// The lookup of a foreign domain needs both the directory and the spool.
const FOREIGN_DOMAIN: &str = "holdfast.invalid";

/// The upkeep service reloads Postfix when the time of `socket` changes.
pub async fn request_reloads(backend: Arc<Backend>, socket: PathBuf) {
    loop {
        let probe = || async { backend.resolve(FOREIGN_DOMAIN).await.is_ok() };
        end_of_outage(&backend.failed_lookups, probe).await;
        let now = FileTimes::new().set_modified(SystemTime::now());
        if let Err(error) = fs::set_times(&socket, now) {
            tracing::warn!(%error, "Postfix may keep deferring some senders; run `postfix reload`");
        }
    }
}

/// A pause in the failures may only mean that no mail has arrived, so `probe` must succeed too.
async fn end_of_outage<F: Future<Output = bool>>(failures: &Notify, probe: impl Fn() -> F) {
    failures.notified().await;
    while timeout(QUIET_TIME, failures.notified()).await.is_ok() || !probe().await {}
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_outage_ends_when_a_lookup_succeeds_and_none_fails() {
        for (failure_count, back_at, expected) in
            [(0, 0, None), (1, 0, Some(2)), (1, 59, Some(60)), (4, 0, Some(5))]
        {
            let failures = Notify::new();
            let start = Instant::now();
            let seconds = || start.elapsed().as_secs();
            let fail = async {
                for _ in 0..failure_count {
                    failures.notify_one();
                    sleep(Duration::from_secs(1)).await;
                }
            };
            let end = async {
                end_of_outage(&failures, || async { seconds() >= back_at }).await;
                seconds()
            };
            let (ended, ()) = tokio::join!(timeout(Duration::from_secs(600), end), fail);
            assert_eq!(ended.ok(), expected, "{failure_count} failures, back at {back_at}");
        }
    }
}
