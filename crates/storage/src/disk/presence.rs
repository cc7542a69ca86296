//! Detects files that were deleted, replaced or unmounted while they are in use.
//!
//! The kernel keeps accepting writes and syncs for an open file that has lost its name. Only a lookup
//! by path shows what the next start would find.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use thiserror::Error;

use super::Disk;

/// Identifies a file for as long as some process holds it open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    /// The file system.
    pub device: u64,
    /// The inode number.
    pub inode: u64,
}

/// What a path currently leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileFacts {
    /// The file.
    pub id: FileId,
    /// Its length.
    pub bytes: u64,
}

/// What happened to a file.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LossKind {
    /// Its path leads nowhere.
    #[error("was deleted, moved or unmounted")]
    Missing,
    /// Its path leads to another file.
    #[error("was replaced")]
    Replaced,
    /// It no longer contains what was written to it.
    #[error("was overwritten or truncated")]
    Overwritten,
    /// The lookup failed with this error.
    #[error("became inaccessible ({0})")]
    Inaccessible(String),
}

/// A file that is in use is no longer stored under its path.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error(
    "{} {kind} while in use; if the original files still exist, put them back or mount their \
     volume, then restart holdfastd",
    path.display()
)]
pub struct FileLoss {
    /// The file.
    pub path: PathBuf,
    /// What happened to it.
    pub kind: LossKind,
}

impl FileLoss {
    /// The loss of the file at `path`.
    pub fn new(path: &Path, kind: LossKind) -> Self {
        Self { path: path.to_path_buf(), kind }
    }

    /// The loss that caused an I/O error, if any.
    pub fn behind(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Classifies the result of a lookup or read. A shortage of memory or file descriptors says nothing
    /// about the file and gives `None`, so that overload cannot fail every copy of a node.
    pub(crate) fn classify<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, Self> {
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
        {
            return Ok(None);
        }
        let kind = match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => LossKind::Missing,
            ErrorKind::UnexpectedEof => LossKind::Overwritten,
            _ => LossKind::Inaccessible(error.to_string()),
        };
        Err(Self::new(path, kind))
    }
}

/// Checks that `path` leads to a file of at least `bytes`, and to the file `id` if one is given.
///
/// A file that never changes needs no `id`, because a complete copy of it is as good as the original.
pub fn expect_file(
    disk: &dyn Disk,
    path: &Path,
    id: Option<FileId>,
    bytes: u64,
) -> Result<(), FileLoss> {
    match FileLoss::classify(path, disk.inspect(path))?.flatten() {
        Some(found) if id.is_some_and(|id| id != found.id) => {
            Err(FileLoss::new(path, LossKind::Replaced))
        }
        Some(found) if found.bytes < bytes => Err(FileLoss::new(path, LossKind::Overwritten)),
        _ => Ok(()),
    }
}
