//! Writes one index file, which gets its name only when it is complete.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dag_types::MailboxId;
use mail_index::{Fault, Sink};
use storage::disk::{DiskFile, OpenMode};
use thiserror::Error;

use crate::store::index::IndexFolder;
use crate::store::index::name::FileName;
use crate::store::machine::ReadFault;

/// The name of the file that is being written.
const UNFINISHED: &str = "unfinished";
/// Indexing stops this far above the floor, so that it causes neither refused mail nor deleted snapshots.
const MARGIN_BYTES: u64 = 16 << 20;

/// Why a step of the indexer failed. None of these fails the copy.
#[derive(Debug, Error)]
pub(super) enum IndexError {
    #[error(
        "free disk space is too close to budget.snapshot_floor or budget.disk_reserve; free up \
         space"
    )]
    NoRoom,
    #[error("cannot access the index directory: {0}; check the disk")]
    Disk(#[from] io::Error),
    #[error("cannot read the mail: {0}")]
    Read(#[from] ReadFault),
    #[error(transparent)]
    Segment(#[from] Fault),
}

/// How many bytes may be written without taking the free space near `floor`.
pub(super) fn room(folder: &IndexFolder, floor: u64) -> Result<u64, IndexError> {
    let free = folder.disk.free_bytes(folder.path.parent().unwrap_or(&folder.path))?;
    free.checked_sub(floor.saturating_add(MARGIN_BYTES)).ok_or(IndexError::NoRoom)
}

/// A file that is being written. It is deleted unless it is published.
pub(super) struct Output<'a> {
    folder: &'a IndexFolder,
    is_stopped: &'a dyn Fn() -> bool,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    bytes: u64,
    room: u64,
    /// Distinguishes a fault of this file from a fault of a merge's input.
    error: Option<IndexError>,
}

impl<'a> Output<'a> {
    pub fn create(
        folder: &'a IndexFolder,
        mailbox: MailboxId,
        floor: u64,
        is_stopped: &'a dyn Fn() -> bool,
    ) -> Result<Self, IndexError> {
        let (room, directory) = (room(folder, floor)?, folder.path_of(mailbox));
        folder.disk.create_dir_all(&directory)?;
        let path = directory.join(UNFINISHED);
        let file = folder.disk.open(&path, OpenMode::Create)?;
        Ok(Self { folder, is_stopped, path, file, bytes: 0, room, error: None })
    }

    /// Has the content written, and gives the file this name, with its actual size. The directory is not synced,
    /// because a file that a crash takes away is built again.
    pub fn publish(
        mut self,
        name: FileName,
        write: impl FnOnce(&mut dyn Sink) -> Result<(), Fault>,
    ) -> Result<FileName, IndexError> {
        let written = write(&mut self);
        self.error.take().map_or(written.map_err(IndexError::from), Err)?;
        self.file.sync()?;
        let name = FileName { bytes: self.bytes, ..name };
        self.folder.disk.rename(&self.path, &self.path.with_file_name(name.to_string()))?;
        self.path.clear();
        Ok(name)
    }
}

impl Sink for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        if (self.is_stopped)() {
            return Err(Fault::Stopped);
        }
        let end = self.bytes + bytes.len() as u64;
        let written = match end <= self.room {
            true => self.file.write_at(bytes, self.bytes).map_err(IndexError::from),
            false => Err(IndexError::NoRoom),
        };
        self.bytes = end;
        written.map_err(|error| {
            self.error = Some(error);
            Fault::Stopped
        })
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            // If this fails, the next examination of the mailbox deletes it.
            let _ = self.folder.disk.remove_file(&self.path);
        }
    }
}
