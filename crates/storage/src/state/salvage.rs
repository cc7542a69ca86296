//! What the engines share when they make a new state from a damaged one; see [`super::StateEngine::salvage`].

use dag_types::Write;

use super::{StateError, StateRead, StateStore};

/// Is told how many more bytes were read, and breaks the work off by answering `false`.
pub type Pace<'a> = &'a dyn Fn(u64) -> bool;

/// Every key is below this one.
pub const END_KEY: &[u8] = &[0xff, 0xff];
/// Rows that are read at a time. States of early releases have whole bodies in rows.
const PAGE_ROWS: usize = 64;
const UNFLUSHED_MAX: u64 = 32 << 20;

/// Reports progress, and fails if the work is to end.
pub fn advance(pace: Pace<'_>, bytes: usize) -> Result<(), StateError> {
    if pace(bytes as u64) { Ok(()) } else { Err(StateError::engine("read", "it was interrupted")) }
}

/// Writes to a state that no flusher watches, and flushes it before it takes much memory.
pub fn write_bounded(state: &dyn StateStore, batch: Vec<Write>) -> Result<(), StateError> {
    state.write(batch)?;
    if state.unflushed_bytes() >= UNFLUSHED_MAX { state.flush() } else { Ok(()) }
}

/// Copies every row, and fails at the first one that is unreadable.
pub(super) fn copy_rows(
    from: &dyn StateRead,
    to: &dyn StateStore,
    pace: Pace<'_>,
) -> Result<(), StateError> {
    let mut next = vec![0];
    loop {
        let rows = from.scan_once(&next, END_KEY, PAGE_ROWS)?;
        let Some((last, _)) = rows.last() else { return to.flush() };
        next = [&last[..], &[0]].concat();
        advance(pace, rows.iter().map(|(key, value)| key.len() + value.len()).sum())?;
        write_bounded(
            to,
            rows.into_iter().map(|(key, value)| Write::Put { key, value }).collect(),
        )?;
    }
}
