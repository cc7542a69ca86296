//! A copy's state as the pure crates read it.

use bytes::Bytes;
use dag_types::StateView;
use mailbox::view::MailboxView;
use storage::state::{Row, StateError, StateRead};
use thiserror::Error;

/// A copy's state as the pure crates read it.
#[derive(Clone, Copy)]
pub struct View<'s>(pub &'s dyn StateRead);

/// A fault met while reading a mailbox database.
#[derive(Debug, Clone, Error)]
pub enum ReadFault {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StateError),
    /// A record is not what it must be.
    #[error(transparent)]
    Record(#[from] mailbox::Fault),
}

impl StateView for View<'_> {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.0.scan(from, to, limit)
    }
}

impl MailboxView for View<'_> {
    type Error = ReadFault;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadFault> {
        Ok(self.0.get(key)?)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, ReadFault> {
        Ok(self.0.scan(from, to, limit)?)
    }
}
