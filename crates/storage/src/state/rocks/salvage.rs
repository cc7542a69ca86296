//! Makes a new state from the files of a damaged one.
//!
//! RocksDB reads them if it can, because only its manifest says which tables count. Otherwise all tables are read
//! without it, and the version of each row with the highest sequence number is taken.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs;
use std::io;
use std::path::Path;

use dag_types::Write;

use super::table::{RowVersion, Table};
use super::{RocksState, SharedResources};
use crate::state::salvage::{Pace, advance, copy_rows, write_bounded};
use crate::state::{StateError, StateStore};

const BATCH_BYTES: usize = 1 << 20;

pub(super) fn salvage(
    shared: &SharedResources,
    from: &Path,
    to: &Path,
    pace: Pace<'_>,
) -> Result<bool, StateError> {
    let copied = RocksState::open_read_only(shared, from)
        .and_then(|old| copy_rows(&old, &RocksState::create(shared, to)?, pace));
    let Err(fault) = copied else { return Ok(true) };
    tracing::warn!(state = %from.display(), %fault, "reading the tables of a state one by one");
    if to.exists() {
        fs::remove_dir_all(to).map_err(io_fault)?;
    }
    merge(tables(from).map_err(io_fault)?, &RocksState::create(shared, to)?, pace)
}

fn tables(folder: &Path) -> io::Result<Vec<Table>> {
    let mut tables = Vec::new();
    if !folder.try_exists()? {
        return Ok(tables);
    }
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|kind| kind == "sst") {
            tables.push(Table::open(path)?);
        }
    }
    Ok(tables)
}

fn merge(mut tables: Vec<Table>, to: &dyn StateStore, pace: Pace<'_>) -> Result<bool, StateError> {
    let mut heads = BinaryHeap::new();
    for (number, table) in tables.iter_mut().enumerate() {
        heads.extend(table.next_row().map_err(io_fault)?.map(|row| Reverse((row, number))));
    }
    let (mut batch, mut bytes, mut last) = (Vec::new(), 0, None);
    while let Some(Reverse((RowVersion { key, value, .. }, number))) = heads.pop() {
        heads.extend(tables[number].next_row().map_err(io_fault)?.map(|it| Reverse((it, number))));
        bytes += key.len() + value.as_ref().map_or(0, |value| value.len());
        if last.as_ref() != Some(&key) {
            last = Some(key.clone());
            batch.extend(value.map(|value| Write::Put { key, value }));
        }
        if bytes >= BATCH_BYTES {
            advance(pace, std::mem::take(&mut bytes))?;
            write_bounded(to, std::mem::take(&mut batch))?;
        }
    }
    to.write(batch)?;
    to.flush().map(|()| tables.iter().all(|table| table.is_whole))
}

fn io_fault(error: io::Error) -> StateError {
    StateError::io("salvage", &error)
}
