//! Files that are read, replaced and copied whole, and names that last.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{Disk, DiskLock, OpenMode};

/// A whole file.
pub fn read_whole(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let length = usize::try_from(file.len()?).map_err(|_| ErrorKind::InvalidData)?;
    let mut bytes = vec![0; length];
    file.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Reads a whole file, or returns `None` if there is none.
pub fn read_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    disk.exists(path)?.then(|| read_whole(disk, path)).transpose()
}

/// Lists the names in a directory. One that does not exist counts as empty.
pub fn list_or_empty(disk: &dyn Disk, folder: &Path) -> io::Result<Vec<PathBuf>> {
    match disk.list(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}

/// Replaces a file, or makes it: after a crash it is the old one or the new one, whole; after the
/// return it is the new one. The new content is written beside it, synced, renamed over it, and the
/// folder is synced.
pub fn replace_whole(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let folder = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let mut beside = path.to_path_buf();
    beside.as_mut_os_string().push(".new");
    if disk.exists(&beside)? {
        disk.remove_file(&beside)?;
    }
    let file = disk.open(&beside, OpenMode::Create)?;
    file.write_at(bytes, 0)?;
    file.sync()?;
    drop(file);
    disk.rename(&beside, path)?;
    disk.sync_dir(folder)
}

/// Gives a file that never changes a second name, or copies it where the file system has none.
pub fn link_or_copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    use ErrorKind::{CrossesDevices, PermissionDenied, TooManyLinks, Unsupported};
    match disk.link(from, to) {
        Err(fault)
            if matches!(
                fault.kind(),
                CrossesDevices | PermissionDenied | TooManyLinks | Unsupported
            ) =>
        {
            copy_file(disk, from, to)
        }
        linked => linked,
    }
}

/// Copies a file; the copy is durable, but for its name.
pub fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    const PIECE_BYTES: u64 = 1 << 20;
    let source = disk.open(from, OpenMode::Read)?;
    let target = disk.open(to, OpenMode::Create)?;
    let (mut at, end) = (0, source.len()?);
    let mut buffer = vec![0; end.min(PIECE_BYTES) as usize];
    while at < end {
        let piece = &mut buffer[..(end - at).min(PIECE_BYTES) as usize];
        source.read_at(piece, at)?;
        target.write_at(piece, at)?;
        at += piece.len() as u64;
    }
    target.sync()
}

/// Makes the names in a folder durable, its own, and those of the folders above: any of them may be new.
pub fn sync_above(disk: &dyn Disk, folder: &Path) -> io::Result<()> {
    disk.sync_dir(folder)?;
    let Some(parent) = folder.parent() else { return Ok(()) };
    disk.sync_dir(parent)?;
    let above = parent.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty());
    for above in above {
        match disk.sync_dir(above) {
            // A folder that this process cannot read, or an automatic mount: it made no name there.
            Err(fault)
                if matches!(
                    fault.kind(),
                    ErrorKind::PermissionDenied | ErrorKind::InvalidInput
                ) => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// [`Disk::lock`] with an answer that names the folder instead of an error number.
pub fn take_lock(disk: &dyn Disk, path: &Path, owner: &str) -> io::Result<Option<DiskLock>> {
    match disk.lock(path, owner) {
        Ok(lock) => Ok(Some(lock)),
        Err(fault) if fault.kind() == ErrorKind::WouldBlock => Ok(None),
        Err(fault) => Err(fault),
    }
}
