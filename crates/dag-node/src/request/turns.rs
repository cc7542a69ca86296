//! Requests with the same ID run one after the other.
//!
//! After a double click both requests are under way at once. The second would pass the look-up of its ID, and then be
//! refused by a check that the first one has made fail. Once it has waited, it gets the first one's result instead.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::OwnedMutexGuard;

/// The requests that are in progress on a node.
#[derive(Debug, Default)]
pub struct Turns(Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl Turns {
    /// Waits until no other request with this ID is in progress. A request without an ID does not wait.
    pub async fn take(&self, request_id: &str) -> Option<OwnedMutexGuard<()>> {
        if request_id.is_empty() {
            return None;
        }
        let lock = {
            let mut all = self.0.lock().expect("no holder of this lock panics");
            all.retain(|_, lock| lock.strong_count() > 0);
            let entry = all.entry(request_id.to_owned()).or_default();
            let lock = entry.upgrade().unwrap_or_default();
            *entry = Arc::downgrade(&lock);
            lock
        };
        Some(lock.lock_owned().await)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn only_an_equal_id_waits_and_finished_ones_are_forgotten() {
        let turns = Turns::default();
        let runs = |id| turns.take(id).now_or_never().is_some();
        let first = turns.take("a").now_or_never();
        assert!(!runs("a") && runs("b") && runs(""));
        drop(first);
        assert!(runs("a"));
        assert_eq!(turns.0.lock().unwrap().len(), 1);
    }
}
