//! Whether the files that a state's manifest names are there, in their lengths.
//!
//! RocksDB looks at a few of them as it opens, and at none that holds bodies: a copy without one would
//! vote, and could become active, until somebody reads what is missing. It never looks at them again
//! while it runs.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rocksdb::{ColumnFamily, DB};

use super::super::StateError;
use super::fault;
use crate::disk::{Disk as _, FileFacts, FileLoss, LossKind, RealDisk, expect_file};

const BODIES: &str = "rocksdb.live-blob-file-size";
const CURRENT: &str = "CURRENT";

/// The directory of an open state.
pub(super) struct StateFiles {
    folder: PathBuf,
    /// The manifest at the previous check. RocksDB holds it open and only appends to it.
    manifest: Mutex<Option<(u64, FileFacts)>>,
}

/// The tables with their lengths, and the length of all files of bodies together.
type Named = (Vec<(String, u64)>, u64);

impl StateFiles {
    pub(super) fn new(folder: &Path) -> Self {
        let files = Self { folder: folder.to_path_buf(), manifest: Mutex::default() };
        // This only records the manifest. The next check reports any loss.
        drop(files.check_manifest());
        files
    }

    /// Refuses a state that was opened with a file missing or cut.
    pub(super) fn check_opened(
        &self,
        db: &DB,
        columns: &[&ColumnFamily],
    ) -> Result<(), StateError> {
        let Some(FileLoss { path, kind }) = self.lost_file(db, columns)? else { return Ok(()) };
        let path = path.display();
        Err(match kind {
            LossKind::Inaccessible(why) => StateError::engine("open", format!("{path}: {why}")),
            LossKind::Missing => StateError::damaged("open", format!("{path} is missing")),
            _ => StateError::damaged("open", format!("{path} is missing data")),
        })
    }

    /// Checks the files of a state that is in use.
    pub(super) fn check(&self, db: &DB, columns: &[&ColumnFamily]) -> Result<(), FileLoss> {
        self.check_manifest()?;
        // An engine that cannot list its files fails its next write or flush.
        self.lost_file(db, columns).ok().flatten().map_or(Ok(()), Err)
    }

    /// Files come and go beside the check, so a loss counts only while the state still names the file.
    fn lost_file(
        &self,
        db: &DB,
        columns: &[&ColumnFamily],
    ) -> Result<Option<FileLoss>, StateError> {
        loop {
            let before = named(db, columns)?;
            let Err(loss) = self.check_named(&before) else { return Ok(None) };
            if named(db, columns)? == before {
                return Ok(Some(loss));
            }
        }
    }

    fn check_named(&self, (tables, bodies): &Named) -> Result<(), FileLoss> {
        for (name, bytes) in tables {
            let path = self.folder.join(name.trim_start_matches('/'));
            expect_file(&RealDisk::new(), &path, None, *bytes)?;
        }
        if *bodies == 0 {
            return Ok(());
        }
        // RocksDB tells no names here; files that it does not need any more may hide one that is missing.
        match FileLoss::classify(&self.folder, blob_bytes(&self.folder))? {
            Some(found) if found < *bodies => {
                Err(FileLoss::new(&self.folder.join("*.blob"), LossKind::Missing))
            }
            _ => Ok(()),
        }
    }

    fn check_manifest(&self) -> Result<(), FileLoss> {
        let mut known = self.manifest.lock().expect("no panic while the manifest is checked");
        let Some((number, path)) = self.current()? else { return Ok(()) };
        let found = match FileLoss::classify(&path, RealDisk::new().inspect(&path)) {
            // RocksDB has started a new manifest in the meantime.
            Err(_) if self.current()?.is_none_or(|(now, _)| now > number) => return Ok(()),
            found => found?.flatten(),
        };
        let Some(found) = found else { return Ok(()) };
        if let Some((before, facts)) = *known {
            if number < before || (number == before && found.id != facts.id) {
                return Err(FileLoss::new(&path, LossKind::Replaced));
            }
            if number == before && found.bytes < facts.bytes {
                return Err(FileLoss::new(&path, LossKind::Overwritten));
            }
        }
        *known = Some((number, found));
        Ok(())
    }

    /// The number and the path of the manifest that the next opening would read.
    fn current(&self) -> Result<Option<(u64, PathBuf)>, FileLoss> {
        let path = self.folder.join(CURRENT);
        let Some(text) = FileLoss::classify(&path, fs::read_to_string(&path))? else {
            return Ok(None);
        };
        let name = text.trim_end();
        let number = name.strip_prefix("MANIFEST-").and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| FileLoss::new(&path, LossKind::Overwritten))?;
        Ok(Some((number, self.folder.join(name))))
    }
}

fn named(db: &DB, columns: &[&ColumnFamily]) -> Result<Named, StateError> {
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

fn blob_bytes(folder: &Path) -> std::io::Result<u64> {
    let mut found = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|kind| kind == "blob") {
            match fs::metadata(entry.path()) {
                Ok(file) => found += file.len(),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(found)
}
