//! The memory that the requests of all callers may fill together.

use std::sync::Arc;
use std::time::Duration;

use dag_client::{Problem, Reason};
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Requests above this size have a share of their own, so that the others never wait behind them.
const SMALL_REQUEST_BYTES: usize = 1 << 20;
const SMALL_SHARE_BYTES: usize = 32 << 20;
const LARGE_SHARE_BYTES: usize = 96 << 20;
/// What a call needs besides its request.
const CALL_BYTES: usize = 16 << 10;
/// For each share. A call that waits holds what its stream's window has let in.
const WAITERS_MAX: usize = 64;

pub struct Budget {
    small: Share,
    large: Share,
    patience: Duration,
    reserved: Gauge,
}

struct Share {
    bytes: Arc<Semaphore>,
    waiters: Semaphore,
}

/// Counts until it is dropped.
pub struct Reservation {
    bytes: OwnedSemaphorePermit,
    reserved: Gauge,
}

impl Budget {
    pub fn new(patience: Duration, reserved: Gauge) -> Self {
        let share = |bytes| Share {
            bytes: Arc::new(Semaphore::new(bytes)),
            waiters: Semaphore::new(WAITERS_MAX),
        };
        Self {
            small: share(SMALL_SHARE_BYTES),
            large: share(LARGE_SHARE_BYTES),
            patience,
            reserved,
        }
    }

    /// Waits in turn for room. The caller has checked the size against the limit of a request.
    pub async fn reserve(&self, request_bytes: usize) -> Result<Reservation, Problem> {
        let share = if request_bytes > SMALL_REQUEST_BYTES { &self.large } else { &self.small };
        let count = (request_bytes + CALL_BYTES) as u32;
        let acquire = async {
            if let Ok(bytes) = share.bytes.clone().try_acquire_many_owned(count) {
                return Some(bytes);
            }
            let _waiter = share.waiters.try_acquire().ok()?;
            timeout(self.patience, share.bytes.clone().acquire_many_owned(count)).await.ok()?.ok()
        };
        let bytes = acquire.await.ok_or_else(|| {
            let text = "other requests fill the gateway's memory budget; send fewer at a time";
            Problem::new(Reason::Overloaded, text).retry_after(Duration::from_millis(250))
        })?;
        self.reserved.inc_by(count.into());
        Ok(Reservation { bytes, reserved: self.reserved.clone() })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.reserved.dec_by(self.bytes.num_permits() as i64);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_requests_wait_in_a_bounded_line_and_small_ones_pass_them() {
        let reserved = Gauge::default();
        let budget = Budget::new(Duration::from_secs(60), reserved.clone());
        let first = budget.reserve(64 << 20).await.unwrap();
        let mut line: Vec<_> = (0..WAITERS_MAX).map(|_| budget.reserve(64 << 20).boxed()).collect();
        assert!(line.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let refusal = budget.reserve(2 << 20).now_or_never().and_then(Result::err);
        assert_eq!(refusal.map(|it| it.reason), Some(Reason::Overloaded));
        assert!(budget.reserve(4_096).now_or_never().is_some_and(|it| it.is_ok()));
        drop(first);
        let second = line.remove(0).await.unwrap();
        assert!(line.remove(0).await.is_err(), "the patience is over");
        drop((line, second));
        assert_eq!(reserved.get(), 0);
    }
}
