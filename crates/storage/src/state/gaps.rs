//! Reads a state past its bad bodies.

use std::sync::Arc;

use bytes::Bytes;
use dag_types::gap;

use super::{Row, StateError, StateRead};

/// A view in which every body that cannot be read is a [`gap`]. It is for readers that copy or check whole states, and
/// never for one that serves mail.
pub struct GapView<V: ?Sized = dyn StateRead>(pub Arc<V>);

impl<V: StateRead + ?Sized> StateRead for GapView<V> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        get_with_gaps(&*self.0, key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        scan_with_gaps(from, to, limit, |from, to, limit| self.0.scan(from, to, limit))
    }

    fn scan_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        scan_with_gaps(from, to, limit, |from, to, limit| self.0.scan_once(from, to, limit))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        self.0.scan_back(from, to, limit)
    }
}

/// The value of a key, or a gap if it is a body that cannot be read.
pub fn get_with_gaps<V: StateRead + ?Sized>(
    view: &V,
    key: &[u8],
) -> Result<Option<Bytes>, StateError> {
    match view.get(key) {
        Err(StateError::BadBody { key, .. }) => Ok(Some(gap::value(&key))),
        read => read,
    }
}

/// Runs a forward scan, and continues it behind each body that cannot be read.
pub fn scan_with_gaps(
    from: &[u8],
    to: &[u8],
    limit: usize,
    scan: impl Fn(&[u8], &[u8], usize) -> Result<Vec<Row>, StateError>,
) -> Result<Vec<Row>, StateError> {
    let (mut rows, mut from) = (Vec::new(), from.to_vec());
    // The bad bodies ahead, the nearest one last. A disk can fail on a body that it has just delivered.
    let mut ahead: Vec<Bytes> = Vec::new();
    while rows.len() < limit {
        match scan(&from, ahead.last().map_or(to, |key| key), limit - rows.len()) {
            Err(StateError::BadBody { key, .. }) => ahead.push(key),
            read => {
                rows.extend(read?);
                let Some(key) = ahead.pop().filter(|_| rows.len() < limit) else { break };
                from = [&key[..], &[0]].concat();
                rows.push((key.clone(), gap::value(&key)));
            }
        }
    }
    Ok(rows)
}
