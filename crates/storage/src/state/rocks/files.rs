//! Whether the files that a state's manifest names are there, in their lengths.
//!
//! RocksDB looks at a few of them as it opens, and at none that holds bodies: a copy without one would
//! vote, and could become active, until somebody reads what is missing.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rocksdb::{ColumnFamily, DB};

use super::super::StateError;
use super::fault;

const BODIES: &str = "rocksdb.live-blob-file-size";

/// Refuses an open state with a file missing or cut. Files come and go beside it, so what is not there
/// counts only while the state still names it.
pub(super) fn check<'a>(
    db: &DB,
    columns: impl Iterator<Item = &'a ColumnFamily>,
    folder: &Path,
) -> Result<(), StateError> {
    let columns: Vec<&ColumnFamily> = columns.collect();
    loop {
        let (tables, bodies) = named(db, &columns)?;
        let missing = missing_table(folder, &tables)?.or(missing_bodies(folder, bodies)?);
        let Some(missing) = missing else { return Ok(()) };
        if named(db, &columns)? == (tables, bodies) {
            return Err(StateError::damaged("open", missing));
        }
    }
}

/// The tables with their lengths, and the length of all files of bodies together.
fn named(db: &DB, columns: &[&ColumnFamily]) -> Result<(Vec<(String, u64)>, u64), StateError> {
    let live = db.live_files().map_err(|error| fault("open", error))?;
    let mut tables: Vec<_> = live.into_iter().map(|file| (file.name, file.size as u64)).collect();
    tables.sort();
    let mut bodies = 0;
    for column in columns {
        let bytes =
            db.property_int_value_cf(column, BODIES).map_err(|error| fault("open", error))?;
        bodies += bytes.unwrap_or(0);
    }
    Ok((tables, bodies))
}

fn missing_table(folder: &Path, tables: &[(String, u64)]) -> Result<Option<String>, StateError> {
    for (name, bytes) in tables {
        let name = name.trim_start_matches('/');
        match fs::metadata(folder.join(name)) {
            Ok(file) if file.len() == *bytes => {}
            Ok(file) => return Ok(Some(format!("{name} has {} of {bytes} bytes", file.len()))),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Some(format!("{name} is missing")));
            }
            Err(error) => return Err(StateError::io("open", &error)),
        }
    }
    Ok(None)
}

/// RocksDB tells no names here; files that it does not need any more may hide one that is missing.
fn missing_bodies(folder: &Path, expected: u64) -> Result<Option<String>, StateError> {
    let mut found = 0;
    for entry in fs::read_dir(folder).map_err(|error| StateError::io("open", &error))? {
        let entry = entry.map_err(|error| StateError::io("open", &error))?;
        if entry.path().extension().is_some_and(|kind| kind == "blob") {
            match entry.metadata() {
                Ok(file) => found += file.len(),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(StateError::io("open", &error)),
            }
        }
    }
    let missing = || format!("the body files (*.blob) have {found} of {expected} bytes");
    Ok((found < expected).then(missing))
}
