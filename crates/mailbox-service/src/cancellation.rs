//! Stops a read when its caller has given up.
//!
//! The server drops a call when the caller cancels it, loses its connection or reaches its deadline. That does not
//! stop the thread that reads for the call, and each retry would occupy another one. The thread therefore reads
//! through a view that fails from then on.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use storage::state::{Row, StateError, StateRead};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Whether the caller of a read has given up.
pub struct Cancellation(CancellationToken);

impl Cancellation {
    /// Returns a cancellation that takes effect when the guard is dropped.
    pub fn new() -> (Self, DropGuard) {
        let token = CancellationToken::new();
        (Self(token.clone()), token.drop_guard())
    }

    /// Fails once the caller has given up. Work that computes for long without reading a row calls this itself.
    pub fn check(&self) -> Result<(), StateError> {
        if self.0.is_cancelled() {
            let detail = "the caller has given up".into();
            return Err(StateError::Engine { operation: "read", detail });
        }
        Ok(())
    }

    /// The same rows, until the caller gives up.
    pub fn guard<'a>(&'a self, rows: &'a dyn StateRead) -> GuardedRows<'a> {
        GuardedRows { cancellation: self, rows, bad_rows: Mutex::default() }
    }
}

/// The view of one read.
pub struct GuardedRows<'a> {
    cancellation: &'a Cancellation,
    rows: &'a dyn StateRead,
    bad_rows: Mutex<Vec<Bytes>>,
}

impl GuardedRows<'_> {
    /// The rows of bodies that could not be read, whether or not the reader has continued without them.
    pub fn into_bad_rows(self) -> Vec<Bytes> {
        self.bad_rows.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, error: &StateError) {
        if let StateError::BadBody { key, .. } = error {
            self.note_bad_body(key);
        }
    }

    fn rows(&self) -> Result<&dyn StateRead, StateError> {
        self.cancellation.check().map(|()| self.rows)
    }
}

impl StateRead for GuardedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.rows()?.get(key).inspect_err(|error| self.note(error))
    }

    fn get_range(&self, key: &[u8], range: Range<usize>) -> Result<Option<Bytes>, StateError> {
        self.rows()?.get_range(key, range).inspect_err(|error| self.note(error))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.rows()?.scan(from, to, limit)
    }

    fn scan_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.rows()?.scan_once(from, to, limit)
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.rows()?.scan_back(from, to, limit)
    }

    fn note_bad_body(&self, key: &Bytes) {
        let mut bad_rows = self.bad_rows.lock().unwrap_or_else(PoisonError::into_inner);
        if bad_rows.last() != Some(key) {
            bad_rows.push(key.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    fn successes(cancellation: &Cancellation) -> [bool; 5] {
        let empty = std::collections::BTreeMap::new();
        let rows = cancellation.guard(&empty);
        [
            rows.get(b"a").is_ok(),
            rows.get_range(b"a", 0..1).is_ok(),
            rows.scan(b"a", b"b", 1).is_ok(),
            rows.scan_once(b"a", b"b", 1).is_ok(),
            rows.scan_back(b"a", b"b", 1).is_ok(),
        ]
    }

    #[tokio::test]
    async fn every_kind_of_read_fails_once_the_call_is_dropped() {
        let (report_start, started) = oneshot::channel();
        let (report_drop, dropped) = oneshot::channel();
        let (report_end, ended) = oneshot::channel();
        let turn = crate::pools::Pool::of_test().turn(dag_types::MailboxId::NIL).await;
        let call = turn.run(|cancellation| {
            report_start.send(successes(cancellation)).unwrap();
            dropped.blocking_recv().unwrap();
            report_end.send(successes(cancellation)).unwrap();
        });
        tokio::select! {
            _ = call => panic!("the work ended early"),
            before = started => assert_eq!(before.unwrap(), [true; 5]),
        }
        report_drop.send(()).unwrap();
        assert_eq!(ended.await.unwrap(), [false; 5]);
    }
}
