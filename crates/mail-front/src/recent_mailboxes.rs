//! The mailboxes that a login has prepared within the last minute. A further login then needs only the directory.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dag_types::MailboxId;

const MEMORY: Duration = Duration::from_secs(60);

/// When each was prepared, and its limit for the size of a message. The node enforces the current limit.
#[derive(Default)]
pub struct RecentMailboxes(Mutex<HashMap<MailboxId, (Instant, u64)>>);

impl RecentMailboxes {
    pub fn size_limit(&self, mailbox: MailboxId) -> Option<u64> {
        self.lock().get(&mailbox).filter(|(at, _)| at.elapsed() < MEMORY).map(|(_, limit)| *limit)
    }

    pub fn add(&self, mailbox: MailboxId, size_limit: u64) {
        self.lock().insert(mailbox, (Instant::now(), size_limit));
    }

    pub fn forget_old(&self) {
        self.lock().retain(|_, (at, _)| at.elapsed() < MEMORY);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<MailboxId, (Instant, u64)>> {
        self.0.lock().expect("no panic while held")
    }
}
