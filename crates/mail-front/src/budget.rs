//! The memory that all sessions together may fill with messages that no client is reading yet.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const TOTAL_BYTES: usize = 128 << 20;
/// A page ends with the message that takes it beyond 1 MiB, which has at most 1 MiB of content.
const PAGE_BYTES: u32 = 2 << 20;

pub struct Budget(Arc<Semaphore>);

/// The share of one page.
pub struct Reservation(OwnedSemaphorePermit);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(TOTAL_BYTES)))
    }
}

impl Budget {
    /// Never waits: without room, messages are read when they are needed.
    pub fn reserve_page(&self) -> Option<Reservation> {
        self.0.clone().try_acquire_many_owned(PAGE_BYTES).ok().map(Reservation)
    }

    pub fn used_bytes(&self) -> usize {
        TOTAL_BYTES - self.0.available_permits()
    }
}

impl Reservation {
    /// Returns the excess once the size of the page is known.
    pub fn shrink_to(&mut self, bytes: usize) {
        drop(self.0.split(self.0.num_permits().saturating_sub(bytes)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_refused_until_others_shrink_or_end() {
        let budget = Budget::default();
        let mut pages: Vec<_> = std::iter::from_fn(|| budget.reserve_page()).collect();
        assert_eq!((pages.len(), budget.used_bytes()), (64, TOTAL_BYTES));
        pages[0].shrink_to(1 << 20);
        assert!(budget.reserve_page().is_none());
        pages[1].shrink_to(1 << 20);
        assert!(budget.reserve_page().is_some());
        drop(pages);
        assert_eq!(budget.used_bytes(), 0);
    }
}
