//! Limits the calls that IMAP sessions make to the nodes, so that they hold up neither deliveries nor each other.

use dag_client::Queue;

pub struct Queues {
    pub logins: Queue,
    pub searches: Queue,
    /// These calls wait long on a slow link or for a full disk, while reading and deleting must continue.
    pub additions: Queue,
    pub others: Queue,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            logins: Queue::new(64, 32, 4),
            searches: Queue::new(64, 32, 4),
            additions: Queue::new(128, 64, 16),
            others: Queue::new(128, 64, 16),
        }
    }
}
