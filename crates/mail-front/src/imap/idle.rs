//! IDLE (RFC 9051 6.3.13). It lasts as long as the client takes signs of life.

use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use super::failure::{Failure, Result};
use super::session::Session;

/// Keeps routers from forgetting the connection.
const KEEPALIVE: Duration = Duration::from_secs(120);
/// Sessions of a database that is down keep their turns; others do not wait for them longer than this.
const TURN: Duration = Duration::from_secs(5);
/// After an update that failed. No further notification may come for the changes that it missed.
const RETRY: Duration = Duration::from_secs(5);
/// Between two checks of the rights on a shared folder. No notification comes when the user leaves a group.
const RIGHTS: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub async fn idle(&mut self) -> Result {
        let gateway = self.gateway;
        let mut subscription = gateway.notifications.subscribe(self.account.place);
        self.connection.line("+ idling");
        (self.is_current, self.news) = (false, None);
        let mut keepalive = interval_at(Instant::now() + KEEPALIVE, KEEPALIVE);
        keepalive.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if !self.is_current {
                self.connection.flush().await?;
                let _turn = timeout(TURN, gateway.wakeups.acquire()).await;
                self.account.require_barrier();
                match Box::pin(self.tell_news(true)).await {
                    Ok(()) | Err(Failure::No(..)) => {}
                    Err(end) => return Err(end),
                }
                self.count_barriers();
            }
            tokio::select! {
                line = self.connection.read_line(1_024) => {
                    let is_done = line?.trim_ascii().eq_ignore_ascii_case(b"DONE");
                    return is_done.then_some(None).ok_or_else(|| Failure::bad("expected DONE"));
                }
                () = subscription.changed() => self.is_current = false,
                () = sleep(RETRY), if !self.is_current && self.selected.is_some() => {}
                () = sleep(RIGHTS), if self.account.sharer().is_some() => self.is_current = false,
                _ = keepalive.tick() => self.connection.line("* OK still here"),
                () = gateway.stopping.cancelled() => return Err(Failure::stopping()),
            }
        }
    }
}
