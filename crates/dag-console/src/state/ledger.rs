//! The list of operations, as it was last read for all pages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dag_api::admin::v1::Operation;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::words::ago;

/// A page has the list read again at this age.
const FRESH: Duration = Duration::from_millis(700);
/// How long a page waits for a new reading.
const PAGE_WAITS: Duration = Duration::from_millis(50);
/// How long a form waits for a reading that shows its effect.
const FORM_WAITS: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub struct Ledger {
    listing: watch::Sender<Arc<Listing>>,
    pub wanted: Notify,
}

/// The last list that any node gave.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// In the order of their numbers.
    pub operations: Vec<Operation>,
    /// The node, and when it was asked.
    pub read: Option<(String, Instant)>,
    /// Why the latest attempt failed, if it did.
    pub failure: Option<String>,
}

impl Listing {
    pub fn find(&self, number: u64) -> Option<&Operation> {
        let at = self.operations.binary_search_by_key(&number, |it| it.operation).ok()?;
        Some(&self.operations[at])
    }

    pub fn newest(&self) -> u64 {
        self.operations.last().map_or(0, |it| it.operation)
    }

    /// Where the list is from and how old it is, or why there is none.
    pub fn source(&self) -> Result<String, String> {
        let failure = self.failure.as_deref();
        let Some((node, asked)) = &self.read else {
            return Err(failure.unwrap_or("no node has been asked yet").to_owned());
        };
        let source = format!("As listed by {node}, {}.", ago(asked.elapsed().as_millis() as u64));
        Ok(failure.map_or(source.clone(), |why| format!("{source} It may have changed: {why}.")))
    }

    fn is_due(&self, number: u64) -> bool {
        let is_old = |(_, asked): &(_, Instant)| asked.elapsed() >= FRESH;
        number > self.newest() || self.read.as_ref().is_none_or(is_old)
    }
}

impl Ledger {
    pub fn current(&self) -> Arc<Listing> {
        self.listing.borrow().clone()
    }

    /// Gives a new reading a moment, if the list is old or operation `number` is not listed yet.
    pub async fn refresh(&self, number: u64) {
        let mut readings = self.listing.subscribe();
        let listing = self.current();
        if listing.is_due(number) || listing.failure.is_some() {
            self.wanted.notify_one();
            if listing.failure.is_none() {
                let _ = timeout(PAGE_WAITS, readings.changed()).await;
            }
        }
    }

    /// Waits a short time for a reading that begins after now and has operation `number`.
    pub async fn catch_up(&self, number: u64) {
        let (now, mut readings) = (Instant::now(), self.listing.subscribe());
        let is_enough = |it: &Listing| {
            it.newest() >= number && it.read.as_ref().is_some_and(|(_, asked)| *asked >= now)
        };
        let waiting = async {
            while !is_enough(&self.current()) {
                self.wanted.notify_one();
                let _ = readings.changed().await;
            }
        };
        let _ = timeout(FORM_WAITS, waiting).await;
    }

    pub fn note(&self, reading: Result<Listing, String>) {
        let failed = |why| Listing { failure: Some(why), ..(*self.current()).clone() };
        self.listing.send_replace(Arc::new(reading.unwrap_or_else(failed)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_reading_keeps_the_last_list_and_is_never_an_empty_one() {
        let ledger = Ledger::default();
        ledger.note(Err("no node responds".into()));
        assert_eq!(ledger.current().source(), Err("no node responds".into()));
        let operations = vec![Operation { operation: 7, ..Operation::default() }];
        ledger.note(Ok(Listing {
            operations,
            read: Some(("n1".into(), Instant::now())),
            failure: None,
        }));
        assert!(!ledger.current().source().unwrap().contains("may have changed"));
        ledger.note(Err("no node responds".into()));
        assert!(ledger.current().find(7).is_some());
        assert!(
            ledger.current().source().unwrap().ends_with("may have changed: no node responds.")
        );
    }
}
